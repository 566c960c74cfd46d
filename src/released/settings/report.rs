//! The reports of `paxos config`.

use super::SettingsError;
use super::live::{Change, LiveSettings, today};
use crate::config::report;
use crate::released::wire_failure::Failure;
use crate::wire::error;
use crate::wire::show::settings_report::{ChangesReport, SettingHelp, SettingsReport};
use std::path::Path;

/// The values in force, and differing values in the file.
pub fn show(live: &LiveSettings) -> SettingsReport {
    report::show(&live.today())
}

/// The changes that the file would make, or made if it was applied.
pub fn changes(live: &LiveSettings, changes: &[Change], taken_up: bool) -> ChangesReport {
    report::changes(&live.today(), &today(changes), taken_up)
}

/// Everything about one setting.
pub fn explain(key: &str) -> Result<SettingHelp, Failure> {
    Ok(report::explain(key)?)
}

/// Validates a file without a node, with the variables of this process.
pub fn check(path: &Path) -> Result<String, SettingsError> {
    report::check(path)
}

impl From<&SettingsError> for Failure {
    fn from(error: &SettingsError) -> Failure {
        error::Failure::from(error).into()
    }
}
