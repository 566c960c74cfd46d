//! Reads `paxos_settings`, which holds node settings in the same format as a node's settings file:
//!
//! ```yaml
//! all:
//!   vars:
//!     paxos_settings:
//!       election_timeout: {min: 500ms, max: 10s}
//!       log_level: debug
//! ```
//!
//! The values are validated with the node's own setting definitions. Settings that are derived from
//! other inventory variables are rejected here, so that they cannot be defined twice.

use super::groups::{Host, Setting};
use super::listing::MASK;
use super::problem::Fault;
use super::values::unusable;
use super::yaml::Value;
use super::{Checker, NodeSpec};
use paxos_ssh_interface::files::yaml::{Entry, Node};
use paxos_ssh_server::config::{Location, read_some};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The variable that holds the settings.
pub(super) const SETTINGS: &str = "paxos_settings";

pub(super) const QUOTAS: &str = "paxos_quotas";
pub(super) const LIMITS: &str = "paxos_limits";

/// The settings whose values are YAML mappings, as (setting, inventory variable). An inventory may
/// set either the variable or the entry in `paxos_settings`, but not both.
const MAPPINGS: [(&str, &str); 2] = [("quotas", QUOTAS), ("limits", LIMITS)];

/// A setting that can also be set with the variable `paxos_connections_max`.
const CONNECTIONS: &str = "connections_max";

/// The `dials_out` setting and its inventory variable. The setting is written to a node's settings
/// file only if the variable is true.
pub(super) const DIALS_OUT: (&str, &str) = ("dials_out", "paxos_dials_out");

/// The setting that lists every node's zone. A node needs this list if it sets `autopilot.mode` or
/// `leader.zone`.
const ZONES: &str = "autopilot.zones";
const AUTOPILOT: &str = "autopilot.mode";
const LEADER_ZONE: &str = "leader.zone";

/// The settings that are not allowed in `paxos_settings`, because they are derived from the rest of
/// the inventory. Each is paired with the variable that the error message tells the user to set
/// instead.
const DERIVED: [(&str, &str); 11] = [
    ("cluster", "paxos_cluster"),
    ("node", "the host's name"),
    ("id", "paxos_id"),
    ("listen", "paxos_listen"),
    DIALS_OUT,
    ("data_dir", "paxos_data_dir"),
    ("keys_dir", "paxos_data_dir"),
    ("peers", "paxos_address of each host"),
    ("members", "paxos_address of each host"),
    ("http", "paxos_http"),
    ("quorum", "paxos_quorum_phase1 and paxos_quorum_phase2"),
];

/// Maps setting keys, such as `election_timeout.min`, to their values as written in a settings
/// file.
pub type Tuning = BTreeMap<&'static str, String>;

/// Inserts the settings into `tree`, turning dotted keys into nested mappings.
pub fn put(tuning: &Tuning, tree: &mut serde_json::Value) {
    for (key, text) in tuning {
        let entry = key.split('.').fold(&mut *tree, |entry, part| &mut entry[part]);
        if MAPPINGS.iter().any(|(mapping, _)| mapping == key)
            && let Ok(mapping) = serde_json::from_str(text)
        {
            *entry = mapping;
            continue;
        }
        // Store integers as numbers, so that they are written without quotes.
        *entry = text.parse::<u64>().map_or_else(|_| json!(text), |number| json!(number));
    }
}

/// Returns the entries of the setting `quotas` or `limits`.
pub(crate) fn entries(tuning: &Tuning, key: &str) -> serde_json::Map<String, serde_json::Value> {
    tuning.get(key).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Returns a node's zone, with commas replaced so that it can appear in a comma-separated list.
fn zone_of(node: &NodeSpec) -> Option<String> {
    Some(node.zone.as_ref()?.replace(',', " ").trim().to_owned()).filter(|zone| !zone.is_empty())
}

/// Adds the list of all nodes' zones to the settings of each node that sets `autopilot.mode` or
/// `leader.zone`.
///
/// Other nodes do not need the list.
pub(super) fn add_zones(nodes: &mut [NodeSpec]) {
    let zone = |node: &NodeSpec| Some(format!("{}={}", node.name, zone_of(node)?));
    let zones: Vec<String> = nodes.iter().filter_map(zone).collect();
    if zones.is_empty() {
        return;
    }
    for node in nodes
        .iter_mut()
        .filter(|node| [AUTOPILOT, LEADER_ZONE].iter().any(|key| node.tuning.contains_key(key)))
    {
        node.tuning.insert(ZONES, zones.join(", "));
    }
}

impl Checker {
    /// Checks that `leader.zone`, the preferred zone for the leader, contains a proposer. Also
    /// checks that all proposers prefer the same zone, because leadership would otherwise move back
    /// and forth. `nodes` must be in the same order as `hosts`.
    pub(super) fn leader_zones(&mut self, hosts: &[&Host], nodes: &[NodeSpec]) {
        let proposers = || nodes.iter().filter(|node| node.proposer.is_some());
        let zones: BTreeSet<String> = proposers().filter_map(zone_of).collect();
        let preferred: BTreeSet<_> = proposers().map(|node| node.tuning.get(LEADER_ZONE)).collect();
        for (host, node) in hosts.iter().zip(nodes) {
            let given = node.tuning.get(LEADER_ZONE).zip(host.variables.get(SETTINGS));
            let Some((zone, setting)) = given else { continue };
            let wanted = if !zones.contains(zone) {
                "the paxos_zone of a proposer"
            } else if preferred.len() > 1 {
                "the same for all proposers"
            } else {
                continue;
            };
            let variable = LEADER_ZONE.to_owned();
            let value = zone.clone();
            self.problem(
                (setting.file.clone(), setting.line),
                Fault::Value { variable, value, wanted },
            );
        }
    }

    /// Returns a host's node settings and, separately, its `connections_max` limit.
    pub(super) fn tuning(&mut self, host: &Host) -> (Tuning, Option<u64>) {
        let mut tuning = self.settings(host);
        self.add_mappings(host, &mut tuning);
        let (dials_out_key, dials_out_variable) = DIALS_OUT;
        if let Some((scalar, at)) = self.single(host, dials_out_variable) {
            match scalar.truth() {
                Some(true) => _ = tuning.insert(dials_out_key, true.to_string()),
                Some(false) => {}
                None => self.invalid(at, dials_out_variable, scalar.text, "true or false"),
            }
        }

        let from_settings: Option<u64> =
            tuning.remove(CONNECTIONS).and_then(|text| text.parse().ok());
        let variable = "paxos_connections_max";
        let wanted = "a number of connections, 16 to 1000000";
        let Some((from_variable, at)) = self.number(host, variable, 16..=1_000_000, wanted) else {
            return (tuning, from_settings);
        };
        if from_settings.is_some_and(|from_settings| from_settings != from_variable) {
            let wanted = "the same as connections_max in paxos_settings; remove one of them";
            self.invalid(at, variable, from_variable.to_string(), wanted);
        }
        (tuning, Some(from_variable))
    }

    /// Adds the values of `paxos_quotas` and `paxos_limits` to `tuning`.
    fn add_mappings(&mut self, host: &Host, tuning: &mut Tuning) {
        for (key, variable) in MAPPINGS {
            let Some(setting) = host.variables.get(variable) else { continue };
            let Setting { file, line, value } = &**setting;
            let node = Node { line: *line, value: value.clone() };
            let read = read_some(&[Entry { key: key.to_owned(), line: *line, node }]);
            let fault = match (find_unusable(variable, *line, value), read) {
                (Some((_, fault)), _) => fault,
                _ if tuning.contains_key(key) => {
                    Fault::SetElsewhere { key: key.to_owned(), instead: variable }
                }
                (None, Err(problems)) => Fault::Setting(
                    problems.into_iter().map(|it| format!("{variable}: {}", it.what)).collect(),
                ),
                (None, Ok(read)) => {
                    tuning.extend(read);
                    continue;
                }
            };
            self.problem((file.clone(), *line), fault);
        }
    }

    /// Reads and validates the host's `paxos_settings`.
    fn settings(&mut self, host: &Host) -> Tuning {
        let Some(setting) = host.variables.get(SETTINGS) else { return Tuning::new() };
        let Setting { file, line, value } = &**setting;
        let entries = match value {
            Value::Map(entries) => entries,
            // The value is null if all its entries are commented out.
            Value::Null => return Tuning::new(),
            other => {
                let shape = Fault::Shape {
                    what: SETTINGS.to_owned(),
                    found: other.kind(),
                    wanted: "a mapping from settings to values",
                };
                let (line, fault) = find_unusable(SETTINGS, *line, other).unwrap_or((*line, shape));
                self.problem((file.clone(), line), fault);
                return Tuning::new();
            }
        };

        let mut usable = Vec::new();
        for entry in entries {
            let first = entry.key.split('.').next().unwrap_or_default();
            let name = format!("{SETTINGS}: {}", entry.key);
            if let Some((_, instead)) = DERIVED.into_iter().find(|(key, _)| *key == first) {
                let fault = Fault::SetElsewhere { key: entry.key.clone(), instead };
                self.problem((file.clone(), entry.line), fault);
            } else if let Some((line, fault)) = find_unusable(&name, entry.line, &entry.node.value)
            {
                self.problem((file.clone(), line), fault);
            } else {
                usable.push(entry.clone());
            }
        }

        let read = read_some(&usable);
        if read.as_ref().is_ok_and(|tuning| tuning.contains_key(ZONES)) {
            let fault = Fault::SetElsewhere { key: ZONES.to_owned(), instead: "paxos_zone" };
            self.problem((file.clone(), *line), fault);
        }
        read.unwrap_or_else(|problems| {
            for problem in problems {
                let at = if let Location::Line(line) = problem.place { line } else { *line };
                self.problem(
                    (file.clone(), at),
                    Fault::Setting(format!("{SETTINGS}: {}", problem.what)),
                );
            }
            Tuning::new()
        })
    }
}

/// Searches `value` recursively for a template or an encrypted value, which only Ansible can
/// evaluate. Returns the line and the error for the first match.
pub(super) fn find_unusable(name: &str, line: u64, value: &Value) -> Option<(u64, Fault)> {
    match value {
        Value::Null => None,
        Value::Scalar(scalar) => unusable(name, scalar).map(|fault| (line, fault)),
        Value::List(items) => {
            items.iter().find_map(|item| find_unusable(name, item.line, &item.value))
        }
        Value::Map(entries) => entries.iter().find_map(|entry| {
            if entry.key.contains(MASK) {
                return Some((entry.line, Fault::Masked(name.to_owned())));
            }
            find_unusable(&format!("{name}.{}", entry.key), entry.line, &entry.node.value)
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_written_in_their_sections() {
        let tuning = Tuning::from([
            ("log_level", "debug".to_owned()),
            ("ssh.logins_max", "300".to_owned()),
            ("ssh.redial_pause.min", "1s".to_owned()),
        ]);
        let mut tree = json!({"ssh": {"sessions_max": 9}});
        put(&tuning, &mut tree);
        let ssh = json!({"sessions_max": 9, "logins_max": 300, "redial_pause": {"min": "1s"}});
        assert_eq!(tree, json!({"log_level": "debug", "ssh": ssh}));
    }
}
