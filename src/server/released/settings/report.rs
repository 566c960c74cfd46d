//! Backward-compatible wrappers for the functions that build the output of `paxos config`.

use super::SettingsError;
use super::live::{Change, LiveSettings, current};
use crate::config::report;
use crate::released::wire_failure::Failure;
use crate::wire::error;
use crate::wire::show::settings_report::{ChangesReport, SettingHelp, SettingsReport};
use std::path::Path;

/// Reports the settings in effect, and any values in the settings file that differ from them.
pub fn show(live: &LiveSettings) -> SettingsReport {
    report::show(&live.current(), true)
}

/// Builds the report for `changes`, the settings that were edited in the settings file. `taken_up`
/// is true if the node has applied the changes.
pub fn changes(live: &LiveSettings, changes: &[Change], taken_up: bool) -> ChangesReport {
    report::changes(&live.current(), &current(changes), taken_up, true)
}

/// Returns the help for one setting.
pub fn explain(key: &str) -> Result<SettingHelp, Failure> {
    Ok(report::explain(key)?)
}

/// Validates a settings file together with this process's environment variables. No running node is
/// needed.
pub fn check(path: &Path) -> Result<String, SettingsError> {
    report::check(path)
}

impl From<&SettingsError> for Failure {
    fn from(error: &SettingsError) -> Failure {
        error::Failure::from(error).into()
    }
}
