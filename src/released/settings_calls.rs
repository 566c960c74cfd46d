//! Functions about settings as they were released: with the released [`Failure`].

use super::wire_failure::Failure;
use crate::settings::{SettingsError, report};
use crate::wire::error;
use crate::wire::show::settings_report::SettingHelp;

/// Everything about one setting.
pub fn explain(key: &str) -> Result<SettingHelp, Failure> {
    Ok(report::help_for(key)?)
}

impl From<&SettingsError> for Failure {
    fn from(error: &SettingsError) -> Failure {
        error::Failure::from(error).into()
    }
}
