//! Builds the reports of `paxos config`.

use super::definitions::{DEFINITIONS, Definition, Otherwise, named};
use super::given::suggest_setting;
use super::kind::Kind;
use super::live::{Change, LiveSettings};
use super::{Environment, Loaded, SettingsError};
use paxos_ssh_interface::command::show::settings_report::{
    ChangeReport, ChangesReport, SettingHelp, SettingReport, SettingsReport,
};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::Path;

/// Returns the text to show to a client for a setting's value. The rate limits contain the names of
/// users (*tenants*), so they are hidden unless the client is an admin.
fn shown(definition: &Definition, value: String, is_admin: bool) -> String {
    let lists_tenants = matches!(definition.kind, Kind::Rates) && value != "{}";
    if lists_tenants && !is_admin { "(shown only to admins)".to_owned() } else { value }
}

/// Lists the value in effect for each setting, and any new value that is waiting for a restart.
pub(crate) fn show(live: &LiveSettings, is_admin: bool) -> SettingsReport {
    let standing = live.standing();
    let setting = |definition: &Definition| {
        let waiting = standing.waiting.iter().find(|c| c.definition.key == definition.key);
        SettingReport {
            key: definition.key.to_owned(),
            value: shown(definition, standing.loaded.value(definition), is_admin),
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

/// Builds a report that lists each change and when it takes effect. `was_reloaded` is true if the
/// file has been reloaded, and false if it was only compared with the settings in effect.
pub(crate) fn changes(
    live: &LiveSettings,
    changes: &[Change],
    was_reloaded: bool,
    is_admin: bool,
) -> ChangesReport {
    let change = |change: &Change| ChangeReport {
        key: change.definition.key.to_owned(),
        before: shown(change.definition, change.before.clone(), is_admin),
        after: shown(change.definition, change.after.clone(), is_admin),
        in_force: match (change.definition.reloads, was_reloaded) {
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

/// Describes one setting for `paxos config explain`.
///
/// # Errors
/// Returns `not_found` for an unknown key. The hint suggests a similar key if there is one.
pub fn explain(key: &str) -> Result<SettingHelp, Failure> {
    let Some(definition) = named(key) else {
        let hint = match suggest_setting(key) {
            Some(definition) => format!("did you mean {}?", definition.key),
            None => paxos_hint!(
                "docs/reference/settings.md and \"{}\" list all settings",
                "config show"
            ),
        };
        let message = format!("unknown setting \"{}\"", key.escape_debug());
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

/// Validates a settings file without contacting a node. Environment variables of this process
/// override the file's values. Returns a success message with the names of the nodes that the file
/// is for.
///
/// # Errors
/// Fails if the file is unreadable or invalid. The error lists each problem with its location.
pub fn check(path: &Path) -> Result<String, SettingsError> {
    let settings = Loaded::read(path, &Environment::of_no_host())?.settings;
    let members: Vec<&str> = settings.members.iter().map(|member| member.name.as_str()).collect();
    let nodes = if members.is_empty() { settings.node.clone() } else { members.join(", ") };
    Ok(format!("{} is valid for {nodes} of cluster {}", path.display(), settings.cluster))
}
