//! What `paxos config` says, as types with the JSON field names of the contract, and as tables for
//! people.

use super::report::table;
use serde::Serialize;
use std::fmt::Write as _;

/// The answer to `paxos config show`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SettingsReport {
    /// The settings file.
    pub file: String,
    /// Why the file as it is now was refused; null if it is in force.
    pub problem: Option<String>,
    /// Every setting.
    pub settings: Vec<SettingReport>,
}

/// One setting of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SettingReport {
    /// Its name, behind that of its section.
    pub key: String,
    /// The value in force, as it can be written.
    pub value: String,
    /// default, file or environment.
    pub source: String,
    /// The value in the file that waits for the next start; null if none does.
    pub next_start: Option<String>,
}

/// The answer to `paxos config diff` and `paxos config reload`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChangesReport {
    /// The settings file.
    pub file: String,
    /// Settings whose value in the file was another than the one in force.
    pub changes: Vec<ChangeReport>,
}

/// A setting whose value in the file is another than the one in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChangeReport {
    /// Its name, behind that of its section.
    pub key: String,
    /// The value in force before.
    pub before: String,
    /// The value in the file.
    pub after: String,
    /// Since when it is in force: now, for new connections, after a reload, after a restart, or
    /// "never: the log decides".
    pub in_force: String,
}

/// The answer to `paxos config explain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SettingHelp {
    /// Its name, behind that of its section.
    pub key: String,
    /// What it is for.
    pub meaning: String,
    /// What can be written.
    pub value: String,
    /// The default, or what it follows from; null if the setting is required.
    pub default: Option<String>,
    /// The least value; null where there are no bounds.
    pub least: Option<String>,
    /// The greatest value.
    pub most: Option<String>,
    /// The reason of the bounds.
    pub bounds_reason: Option<String>,
    /// The variable that overrules the file.
    pub variable: String,
    /// Whether a running node takes up a new value.
    pub reloads: bool,
}

impl SettingsReport {
    /// The text for people.
    pub fn to_table(&self) -> String {
        let rows = self.settings.iter().map(|setting| {
            let SettingReport { key, value, source, next_start } = setting.clone();
            [key, value, source, next_start.unwrap_or_default()]
        });
        let mut text = table(["KEY", "VALUE", "SOURCE", "AFTER A RESTART"], rows);
        let _ = writeln!(text, "\nfile: {}", self.file);
        if let Some(problem) = &self.problem {
            let _ = writeln!(text, "refused, the values above stay in force: {problem}");
        }
        text
    }
}

impl ChangesReport {
    /// The text for people.
    pub fn to_table(&self) -> String {
        if self.changes.is_empty() {
            return format!("{} has the values in force\n", self.file);
        }
        let rows = self.changes.iter().map(|change| {
            let ChangeReport { key, before, after, in_force } = change.clone();
            [key, before, after, in_force]
        });
        table(["KEY", "BEFORE", "IN THE FILE", "IN FORCE"], rows)
    }
}

impl SettingHelp {
    /// The text for people.
    pub fn to_text(&self) -> String {
        let mut text = format!("{}: {}\n\n", self.key, self.meaning);
        let bounds = match (&self.least, &self.most, &self.bounds_reason) {
            (Some(least), Some(most), Some(why)) => format!("{least} to {most}: {why}"),
            _ => String::new(),
        };
        let default = self.default.as_deref().unwrap_or("none: it must be given");
        let reloads = if self.reloads { "while the node runs" } else { "at the node's next start" };
        for (name, value) in [
            ("value", self.value.as_str()),
            ("bounds", &bounds),
            ("default", default),
            ("variable", &self.variable),
            ("taken up", reloads),
        ] {
            if !value.is_empty() {
                let _ = writeln!(text, "  {name:<9} {value}");
            }
        }
        text
    }
}
