//! Lists the settings, quotas and rate limits that a plan changes, by comparing each installed
//! settings file with the file that replaces it.

use super::access::{Change, changes};
use super::step::{Action, SidecarAction, Step};
use crate::facts::found::Facts;
use crate::host::sidecar::call::{Setup, SidecarState};
use paxos_ssh_interface::files::yaml::{self, Value};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Maps the name of each setting, such as `election_timeout.min`, to its value.
type Settings = BTreeMap<String, String>;

/// For each step that replaces a settings file, returns the settings that change. The map's key is
/// the step's description. A first installation is omitted, because it has no old file to compare
/// with.
pub(super) fn changed_settings(steps: &[Step], facts: &Facts) -> BTreeMap<String, Vec<Change>> {
    let sidecars: BTreeMap<_, _> =
        facts.sidecars.iter().flatten().map(|one| (one.sidecar.name(), &one.found)).collect();
    let of_step = |step: &Step| match &step.action {
        Action::Install { settings: Some(_), .. } | Action::Move(_) => {
            let node = facts.nodes.get(step.nodes.first()?)?;
            // A `Move` step installs the settings only if the node restarts at its new address.
            if matches!(step.action, Action::Move(_)) && !node.restarts_to_move() {
                return None;
            }
            Some(changes(&parse(node.installed_settings.as_ref()?), &parse(&node.settings_text)))
        }
        Action::Sidecar(sidecar, SidecarAction::Start { setup, .. }, _) => {
            of_sidecar(sidecars.get(sidecar.name())?.as_ref().ok()?, setup)
        }
        _ => None,
    };
    steps.iter().filter_map(|step| Some((step.to_string(), of_step(step)?))).collect()
}

fn of_sidecar(found: &SidecarState, setup: &Setup) -> Option<Vec<Change>> {
    let mut before = parse(found.settings.as_ref()?);
    let mut after = parse(&setup.settings);
    if let Some(sources) = &found.sources {
        add_sources(&mut before, found.users.as_deref(), sources);
        add_sources(&mut after, setup.users.as_deref(), &setup.copies);
    }
    Some(changes(&before, &after))
}

/// Adds the original paths of a sidecar's TLS and password files to `settings`, so that the plan
/// shows when the inventory changes such a path.
///
/// The sidecar's settings file does not contain these paths. A deployment copies the files to fixed
/// names, and the settings file refers only to the copies.
fn add_sources(settings: &mut Settings, users: Option<&str>, sources: &BTreeMap<String, PathBuf>) {
    for (copy, source) in sources {
        if let Some(setting) = copy.strip_suffix(".pem") {
            settings.insert(setting.to_owned(), source.display().to_string());
        }
    }
    for (name, copy) in users.map(parse).unwrap_or_default() {
        if let Some(source) = sources.get(&copy) {
            settings.insert(format!("users.{name}"), source.display().to_string());
        }
    }
}

fn parse(text: &str) -> Settings {
    let mut settings = Settings::new();
    match yaml::parse(text).map(|root| root.value) {
        Ok(Value::Map(entries)) => {
            for entry in entries {
                flatten(entry.key, &entry.node.value, &mut settings);
            }
        }
        _ => _ = settings.insert("file".to_owned(), "not a valid YAML mapping".to_owned()),
    }
    settings
}

fn flatten(name: String, value: &Value, settings: &mut Settings) {
    let Value::Map(entries) = value else {
        settings.insert(name, inline(value));
        return;
    };
    for entry in entries {
        let key = if entry.key.is_empty() { "\"\"" } else { &entry.key };
        flatten(format!("{name}.{key}"), &entry.node.value, settings);
    }
}

/// Formats a value on one line.
fn inline(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Scalar(scalar) => scalar.text.clone(),
        Value::List(items) => {
            let items: Vec<_> = items.iter().map(|item| inline(&item.value)).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Map(entries) => {
            let entries =
                entries.iter().map(|it| format!("{}: {}", it.key, inline(&it.node.value)));
            format!("{{{}}}", entries.collect::<Vec<_>>().join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_added_removed_or_changed_value_is_listed_alone() {
        for (name, line) in [
            ("connections_max", "connections_max: N"),
            ("ssh.logins_max", "ssh: {logins_max: N}"),
            ("quotas.jobs/", "quotas:\n  jobs/: N"),
            ("limits.ci.writes_per_second", "limits: {ci: {writes_per_second: N}}"),
        ] {
            let file = |value: Option<&str>| {
                let line = value.map(|value| line.replace('N', value)).unwrap_or_default();
                parse(&format!("peers: [{{name: n2}}]\n{line}\n"))
            };
            let values = [None, Some("1"), Some("2")];
            for (old, new) in values.into_iter().flat_map(|old| values.map(|new| (old, new))) {
                let [before, after] = [old, new].map(|value| value.map(str::to_owned));
                let expected = (old != new).then_some(Change { who: name.into(), before, after });
                assert_eq!(changes(&file(old), &file(new)), expected.as_slice());
            }
        }
    }
}
