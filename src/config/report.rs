//! Builds the reports of `paxos config`.

use super::definitions::{DEFINITIONS, Definition, Otherwise, named};
use super::given::meant;
use super::live::{Change, LiveSettings};
use super::{Environment, Loaded, SettingsError};
use crate::wire::error::{Code, Failure};
use crate::wire::show::settings_report::{
    ChangeReport, ChangesReport, SettingHelp, SettingReport, SettingsReport,
};
use std::path::Path;

/// The values in force, and differing values in the file.
pub(crate) fn show(live: &LiveSettings) -> SettingsReport {
    let standing = live.standing();
    let setting = |definition: &Definition| {
        let waiting = standing.waiting.iter().find(|c| c.definition.key == definition.key);
        SettingReport {
            key: definition.key.to_owned(),
            value: standing.loaded.value(definition),
            source: standing.loaded.source(definition).name().to_owned(),
            next_start: waiting.map(|change| change.after.clone()),
        }
    };
    SettingsReport {
        file: live.path().display().to_string(),
        problem: standing.refused.clone(),
        settings: DEFINITIONS.iter().map(setting).collect(),
    }
}

/// The changes that the file would make, or made if it was applied.
pub(crate) fn changes(live: &LiveSettings, changes: &[Change], taken_up: bool) -> ChangesReport {
    let change = |change: &Change| ChangeReport {
        key: change.definition.key.to_owned(),
        before: change.before.clone(),
        after: change.after.clone(),
        in_force: match (change.definition.reloads, taken_up) {
            _ if change.definition.is_only_compared() => "never: the log decides",
            (true, true) if change.definition.is_for_new_connections() => "for new connections",
            (true, true) => "now",
            (true, false) => "after a reload",
            (false, _) => "after a restart",
        }
        .to_owned(),
    };
    let file = live.path().display().to_string();
    ChangesReport { file, changes: changes.iter().map(change).collect() }
}

/// Everything about one setting.
///
/// # Errors
/// `not_found`, with the setting that may be meant.
pub(crate) fn explain(key: &str) -> Result<SettingHelp, Failure> {
    let Some(definition) = named(key) else {
        let hint = match meant(key) {
            Some(definition) => format!("did you mean {}?", definition.key),
            None => paxos_hint!("docs/reference/settings.md and \"{}\" list them", "config show"),
        };
        let message = format!("there is no setting \"{}\"", key.escape_debug());
        return Err(Failure::new(Code::NotFound, message, hint));
    };
    let (least, most, why) = match definition.kind.bounds() {
        Some((least, most, why)) => (Some(least), Some(most), Some(why.to_owned())),
        None => (None, None, None),
    };
    Ok(SettingHelp {
        key: definition.key.to_owned(),
        meaning: definition.meaning.to_owned(),
        value: definition.kind.wanted().to_owned(),
        default: match definition.otherwise {
            Otherwise::Is(text) | Otherwise::Follows(text) => Some(text.to_owned()),
            Otherwise::Needed => None,
        },
        least,
        most,
        bounds_reason: why,
        variable: definition.variable(),
        reloads: definition.reloads,
    })
}

/// Validates a file without a node, with the variables of this process. Returns which nodes it is
/// for.
///
/// # Errors
/// Names everything that is wrong, and where.
pub(crate) fn check(path: &Path) -> Result<String, SettingsError> {
    let settings = Loaded::read(path, &Environment::of_no_host())?.settings;
    let members: Vec<&str> = settings.members.iter().map(|member| member.name.as_str()).collect();
    let nodes = if members.is_empty() { settings.node.clone() } else { members.join(", ") };
    Ok(format!("{} is in order; it is for {nodes} of cluster {}", path.display(), settings.cluster))
}
