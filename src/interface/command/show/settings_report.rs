//! The output of `paxos config`, as JSON and as text. The JSON field names are a stable interface.

use super::report::table;
use serde::Serialize;
use std::fmt::Write as _;

/// The output of `paxos config show`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SettingsReport {
    /// The path of the settings file.
    pub file: String,
    /// Why the node rejected the current file, or null if the file was accepted.
    pub problem: Option<String>,
    /// All settings of the node.
    pub settings: Vec<SettingReport>,
}

/// One setting of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SettingReport {
    /// The setting's name, prefixed with its section, such as `ssh.dial_timeout`.
    pub key: String,
    /// The value in effect, in the syntax of the settings file.
    pub value: String,
    /// Where the value comes from: `default`, `file` or `environment`.
    pub source: String,
    /// A new value in the file that takes effect at the next restart, or null if there is none.
    pub next_start: Option<String>,
}

/// The output of `paxos config diff` and `paxos config reload`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChangesReport {
    /// The path of the settings file.
    pub file: String,
    /// The settings whose value in the file differs from the value that was in effect.
    pub changes: Vec<ChangeReport>,
}

/// A setting whose value in the file differs from the value that was in effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChangeReport {
    /// The setting's name, prefixed with its section, such as `ssh.dial_timeout`.
    pub key: String,
    /// The value in effect before the change.
    pub before: String,
    /// The value in the file.
    pub after: String,
    /// When the new value takes effect: `now`, `for new connections`, `after a reload` or
    /// `after a restart`. For a quorum size, the text is `never: the log decides`, because a node
    /// takes the quorum sizes from the replicated log and ignores changes to them in the file.
    pub in_force: String,
}

/// The output of `paxos config explain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SettingHelp {
    /// The setting's name, prefixed with its section, such as `ssh.dial_timeout`.
    pub key: String,
    /// A description of the setting.
    pub meaning: String,
    /// A description of the accepted values.
    pub value: String,
    /// The default value or how it is derived, or null if the setting is required.
    pub default: Option<String>,
    /// The minimum value, or null if the setting has no bounds.
    pub least: Option<String>,
    /// The maximum value, or null if the setting has no bounds.
    pub most: Option<String>,
    /// The reason for the bounds.
    pub bounds_reason: Option<String>,
    /// The environment variable that overrides the file.
    pub variable: String,
    /// Whether a new value takes effect without a restart.
    pub reloads: bool,
}

impl SettingsReport {
    /// Formats the report as human-readable text.
    pub fn to_table(&self) -> String {
        let rows = self.settings.iter().map(|setting| {
            let SettingReport { key, value, source, next_start } = setting.clone();
            [key, value, source, next_start.unwrap_or_default()]
        });
        let mut text = table(["KEY", "VALUE", "SOURCE", "AFTER A RESTART"], rows);
        let _ = writeln!(text, "\nfile: {}", self.file);
        if let Some(problem) = &self.problem {
            let _ = writeln!(
                text,
                "the file was refused, so the values above stay in effect: {problem}"
            );
        }
        text
    }
}

impl ChangesReport {
    /// Formats the report as human-readable text.
    pub fn to_table(&self) -> String {
        if self.changes.is_empty() {
            return format!("{} matches the current settings\n", self.file);
        }
        let rows = self.changes.iter().map(|change| {
            let ChangeReport { key, before, after, in_force } = change.clone();
            [key, before, after, in_force]
        });
        table(["KEY", "BEFORE", "IN THE FILE", "IN FORCE"], rows)
    }
}

impl SettingHelp {
    /// Formats the report as human-readable text.
    pub fn to_text(&self) -> String {
        let mut text = format!("{}: {}\n\n", self.key, self.meaning);
        let bounds = match (&self.least, &self.most, &self.bounds_reason) {
            (Some(least), Some(most), Some(why)) => format!("{least} to {most}: {why}"),
            _ => String::new(),
        };
        let default = self.default.as_deref().unwrap_or("none (required)");
        let reloads = if self.reloads { "while the node runs" } else { "at the node's next start" };
        for (name, value) in [
            ("value", self.value.as_str()),
            ("bounds", &bounds),
            ("default", default),
            ("variable", &self.variable),
            ("applied", reloads),
        ] {
            if !value.is_empty() {
                let _ = writeln!(text, "  {name:<9} {value}");
            }
        }
        text
    }
}
