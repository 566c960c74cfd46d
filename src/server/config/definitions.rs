//! The types that define a node setting. [`DEFINITIONS`] lists all settings.

use super::kind::Kind;

pub use super::table::DEFINITIONS;

/// The default of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Otherwise {
    /// A fixed default, in the syntax of the settings file.
    Is(&'static str),
    /// A default that is derived from other settings. The string describes it for users.
    Follows(&'static str),
    /// No default: the setting is required.
    Needed,
}

/// The definition of one setting.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Definition {
    /// The setting's name, prefixed with its section, such as `ssh.dial_timeout`.
    pub key: &'static str,
    /// The setting's type and bounds, and the field of `Settings` that holds its value.
    pub kind: Kind,
    /// The default.
    pub otherwise: Otherwise,
    /// Whether a running node applies a new value. If false, a change needs a restart.
    pub reloads: bool,
    /// A one-sentence description for users.
    pub meaning: &'static str,
}

/// The prefix of the environment variables that override settings.
pub const VARIABLE_PREFIX: &str = "PAXOS_CFG__";

impl Definition {
    /// Returns the name of the environment variable that overrides this setting.
    pub fn variable(&self) -> String {
        format!("{VARIABLE_PREFIX}{}", self.key.replace('.', "__").to_uppercase())
    }

    /// Returns whether a reloaded value affects only new connections.
    pub fn is_for_new_connections(&self) -> bool {
        self.reloads && self.key.starts_with("ssh.")
    }

    /// Returns whether the node only compares this setting with the value in the replicated log.
    /// This is true only for the quorum sizes. A node always uses the sizes in the log, and reports
    /// a mismatch if its settings differ.
    pub fn is_only_compared(&self) -> bool {
        self.key.starts_with("quorum.")
    }
}

/// Looks up a setting by its name.
pub fn named(key: &str) -> Option<&'static Definition> {
    DEFINITIONS.iter().find(|definition| definition.key == key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;
    use std::collections::BTreeSet;

    #[test]
    fn every_default_parses_and_is_shown_as_written() {
        let mut settings = Settings::default();
        for definition in DEFINITIONS {
            if let Otherwise::Is(text) = definition.otherwise {
                assert_eq!(definition.kind.show(&mut settings), text, "{}", definition.key);
            }
        }
    }

    #[test]
    fn keys_are_plain_and_unique() {
        let keys: BTreeSet<&str> = DEFINITIONS.iter().map(|definition| definition.key).collect();
        assert_eq!(keys.len(), DEFINITIONS.len());
        for definition in DEFINITIONS {
            let key = definition.key;
            assert!(key.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_' | '.')), "{key}");
            assert!(!key.contains("__"), "{key} could not be distinguished from a section");
            assert!(
                keys.range(&*format!("{key}.")..)
                    .next()
                    .is_none_or(|k| !k.starts_with(&format!("{key}.")))
            );
            assert!(
                definition.meaning.ends_with('.') && !definition.meaning.contains(". "),
                "{key}"
            );
        }
        assert_eq!(named("ssh.dial_timeout").unwrap().variable(), "PAXOS_CFG__SSH__DIAL_TIMEOUT");
    }
}
