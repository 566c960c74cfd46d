//! Everything that a plan depends on, from the disk here, the hosts and the nodes. Looking changes
//! nothing.

use super::cluster::Cluster;
use super::facts::{Facts, FileState, MemberOptions, NodeFacts};
use super::homes::{elsewhere, must_not_be_elsewhere};
use super::host::ports::SettingsOwner;
use super::host::{HostError, HostState, Layout, NodePaths, Wanted, names};
use super::host_notes::{left_at, noted_paths};
use super::inventory::settings::settings_text;
use super::inventory::{Connection, NodeSpec};
use super::keys::install::in_keys;
use super::keys::newest::{discount, newer};
use super::keys::{ClusterKeys, SshTarget};
use super::membership::{Membership, voteless};
use super::observe::{ASK_LIMIT, NodeClient, leader};
use super::plan::blocker;
use super::state::ClusterState;
use super::wait::in_parallel;
use crate::settings::{Environment, Loaded};
use crate::wire::build::{Build, knows_new_settings, knows_newest_settings};
use crate::wire::failure::{Code, Failure};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Looks at everything that a plan depends on. Fails when something is there and cannot be read.
pub fn facts(cluster: &Cluster) -> Result<Facts, Failure> {
    facts_for(cluster, MemberOptions::default())
}

/// As [`facts`], for a deployment that does more than the inventory says.
pub fn facts_for(cluster: &Cluster, options: MemberOptions) -> Result<Facts, Failure> {
    let keys = cluster.keys().or_else(|failure| {
        // A user who may not read them may be the wrong one, and then looks in another home.
        must_not_be_elsewhere(cluster, &cluster.named(&[])?).and(Err(failure))
    })?;
    let state = cluster.state()?;
    let leaving = look_at_leaving(cluster, &options);
    let mut facts = Facts { state, keys: keys.is_some(), options, leaving, ..Facts::default() };
    if facts.state.is_none() {
        // Before there is a cluster that no client could reach.
        SshTarget::check_all(&cluster.keys_dir, &cluster.ssh_targets())?;
    }
    if let Some(keys) = &keys {
        facts.operator = keys.operator_is_current(SystemTime::now())?;
    }
    let looked = look(cluster, facts.state.as_ref());
    let seen = cluster.inventory.nodes.iter().zip(&looked);
    let seen: Vec<(&NodeSpec, &HostState)> =
        seen.filter_map(|(node, found)| Some((node, found.as_ref().ok()?))).collect();
    facts.elsewhere = elsewhere(cluster, &seen);
    let mut uncertified = Vec::new();
    for (node, found) in cluster.inventory.nodes.iter().zip(looked) {
        let (found, certified) = match found {
            Ok(found) => {
                let wait = settings_wait(cluster, facts.state.as_ref(), node, &found);
                let settings = settings(cluster, facts.state.as_ref(), node, wait)?;
                let (mut of_node, certified) = with_keys(cluster, keys.as_ref(), node, &found)?;
                of_node.settings_wait = wait;
                let there = found.files.last().and_then(Option::as_deref);
                of_node.occupant = SettingsOwner::other_than(&node.name, there);
                of_node.settings = compare(found.files.last(), &settings);
                of_node.settings_reload = of_node.settings == FileState::Differs
                    && has_fixed_values(&found, &settings)
                    && found.executable == FileState::Same
                    && knows_settings(cluster, &cluster.executable(facts.state.as_ref(), node));
                if node.layout == Layout::Image {
                    // Both come to the pod without us, and another image restarts it.
                    (of_node.executable, of_node.settings) = (FileState::Same, FileState::Same);
                    (of_node.settings_outdated, of_node.settings_wait) = (false, false);
                }
                (of_node, certified)
            }
            Err(error) if node.connection != Connection::Local => {
                let why = format!("cannot {}: {}", error.what, error.reason);
                let out_of_reach = Some((why, error.hint));
                (NodeFacts { out_of_reach, ..NodeFacts::default() }, false)
            }
            Err(error) => return Err(Failure::from(error)),
        };
        uncertified.extend((!certified).then_some(node));
        facts.nodes.insert(node.name.clone(), found);
    }
    // Of those that could be looked at.
    let looked = facts.nodes.values_mut().filter(|found| found.out_of_reach.is_none());
    discount(looked.map(|found| &mut found.newer_bundle));
    if let Some(keys) = keys.filter(|_| facts.operator) {
        ask_running_nodes(cluster, &keys, &mut facts)?;
    }
    // One that is not seen to gets no certificates either.
    let is_due = |node: &&NodeSpec| blocker(node, &facts.nodes[&node.name], &facts).is_none();
    if uncertified.iter().any(is_due) {
        // Each node gets the peer certificates of all, so a new one changes the files of the
        // others as well.
        let told = facts.nodes.values_mut().filter(|found| found.keys == FileState::Same);
        told.for_each(|found| found.keys = FileState::Differs);
    }
    Ok(facts)
}

/// What is on the hosts of nodes that are to go, as far as these are known.
fn look_at_leaving(
    cluster: &Cluster,
    options: &MemberOptions,
) -> BTreeMap<String, Result<HostState, String>> {
    let known = options.remove.iter().filter_map(|name| noted_paths(cluster, name));
    let known: Vec<NodePaths> = known.collect();
    let found = in_parallel(&known, |paths| match paths.connection {
        Connection::Kubectl(_) => Err("Kubernetes starts its pod again".to_owned()),
        _ => left_at(cluster, paths)
            .map(Option::unwrap_or_default)
            .map_err(|error| error.to_string()),
    });
    known.into_iter().map(|paths| paths.node).zip(found).collect()
}

/// What lies on each node's host, asked at once: the key files first, then the settings.
fn look(cluster: &Cluster, state: Option<&ClusterState>) -> Vec<Result<HostState, HostError>> {
    let settings = names::SETTINGS.to_owned();
    let files: Vec<String> = names::KEY_FILES.map(in_keys).into_iter().chain([settings]).collect();
    in_parallel(&cluster.inventory.nodes, |node| {
        let executable = cluster.executable(state, node);
        let executable = (node.layout != Layout::Image).then_some(executable.as_path());
        let wanted = Wanted { executable, files: &files };
        cluster.host.find(&NodePaths::of(node), &wanted)
    })
}

fn compare(found: Option<&Option<Vec<u8>>>, wanted: &str) -> FileState {
    match found {
        Some(Some(bytes)) if bytes == wanted.as_bytes() => FileState::Same,
        Some(Some(_)) => FileState::Differs,
        _ => FileState::Absent,
    }
}

/// What a node's host shows, but for its settings, and whether the node's certificates serve.
fn with_keys(
    cluster: &Cluster,
    keys: Option<&ClusterKeys>,
    node: &NodeSpec,
    found: &HostState,
) -> Result<(NodeFacts, bool), Failure> {
    let mut facts = NodeFacts::from(found);
    facts.newer_bundle = keys.and_then(|keys| newer(keys, found));
    let Some(line) = &found.node_key else { return Ok((facts, false)) };
    facts.keys = FileState::Differs;
    let Some(keys) = keys else { return Ok((facts, false)) };
    facts.revoked = keys.is_revoked(line);
    let certified = keys.node_is_current(&node.name, node.id, line, SystemTime::now())?;
    if certified {
        let wanted = keys.node_files(&node.name, &cluster.inventory.people)?;
        if wanted.iter().all(|file| file.is_in(found)) {
            facts.keys = FileState::Same;
        }
    }
    Ok((facts, certified))
}

/// Adds what the running nodes answer.
fn ask_running_nodes(
    cluster: &Cluster,
    keys: &ClusterKeys,
    facts: &mut Facts,
) -> Result<(), Failure> {
    let node_client = NodeClient::new(keys, &cluster.inventory.cluster)?;
    let mut running = cluster.contacts();
    running.retain(|node| facts.nodes.get(&node.name).is_some_and(|n| n.running.is_some()));
    let answers = node_client.ask_all(&running, ASK_LIMIT);
    facts.leader = leader(&answers);
    facts.told = Membership::told(&answers);
    facts.voteless = voteless(&answers, facts.leader.as_deref());
    let epoch = keys.bundle().epoch;
    for (name, found) in &mut facts.nodes {
        let answer = answers.get(name).and_then(|answer| answer.as_ref().ok());
        let active = answer.and_then(|status| status.bundle.as_ref());
        found.behind =
            active.is_some_and(|bundle| bundle.epoch < epoch || bundle.problem.is_some());
    }
    let version = answers.values().flatten().filter_map(|status| status.cluster_version);
    facts.version = version.max();
    if let Some(version) = facts.version {
        find_unfit(cluster, facts, version);
    }
    Ok(())
}

/// Notes the nodes that would get a program that does not know the version that the cluster is at.
/// Programs that cannot be read here are reported when they are to be sent.
fn find_unfit(cluster: &Cluster, facts: &mut Facts, version: u16) {
    let mut known: BTreeMap<PathBuf, Option<Build>> = BTreeMap::new();
    for node in &cluster.inventory.nodes {
        let executable = cluster.executable(facts.state.as_ref(), node);
        let Some(found) = facts.nodes.get_mut(&node.name) else { continue };
        if found.executable == FileState::Same || found.out_of_reach.is_some() {
            continue;
        }
        let read = |path: &PathBuf| Build::of(&std::fs::read(path).ok()?);
        let build = known.entry(executable.clone()).or_insert_with(|| read(&executable));
        found.unfit = build.as_ref().filter(|build| !build.runs(version)).map(|build| {
            let (oldest, newest) = build.cluster_versions;
            format!(
                "runs clusters of version {oldest} to {newest} ({}), and the cluster is at \
                 version {version}",
                build.version
            )
        });
    }
}

/// The top-level keys that programs of the first release know. They refuse a file with any other.
const FIRST_KEYS: [&str; 8] =
    ["cluster", "node", "id", "listen", "data_dir", "keys_dir", "peers", "election_timeout"];

/// A node with those settings only that programs of the first release know.
fn with_first_keys(node: &NodeSpec) -> NodeSpec {
    let mut node = NodeSpec { http: None, connections_max: None, ..node.clone() };
    // They refuse one of these without the other.
    let bounds = ["election_timeout.min", "election_timeout.max"];
    let has_both = bounds.iter().all(|key| node.tuning.contains_key(key));
    node.tuning.retain(|key, _| has_both && bounds.contains(key));
    node
}

/// A node without the settings that were added last.
fn without_newest_keys(node: &NodeSpec) -> NodeSpec {
    let mut node = node.clone();
    node.tuning.retain(|key, _| *key != "store_bytes_max" && !key.starts_with("autopilot."));
    node
}

/// A node of which some settings wait, with those only that this program knows.
fn with_known_keys(cluster: &Cluster, executable: &Path, node: &NodeSpec) -> NodeSpec {
    let knows_some = knows_settings(cluster, executable);
    if knows_some && !knows_settings_of(cluster, executable, node) {
        without_newest_keys(node)
    } else {
        with_first_keys(node)
    }
}

/// Whether a program that may read a node's settings file next does not know all that the inventory
/// gives. It is the one that the node is to run, or, until its restart, the one that it runs.
fn settings_wait(
    cluster: &Cluster,
    state: Option<&ClusterState>,
    node: &NodeSpec,
    found: &HostState,
) -> bool {
    let knows = || knows_settings_of(cluster, &cluster.executable(state, node), node);
    with_first_keys(node) != *node && !(runs_with_new_keys(found) && knows())
}

/// Whether a program knows more settings than the first release, and reloads them.
fn knows_settings(cluster: &Cluster, executable: &Path) -> bool {
    let knows = || std::fs::read(executable).is_ok_and(|bytes| knows_new_settings(&bytes));
    executable == cluster.tool || knows()
}

/// Whether a program also knows the newest settings, if this node has any of them.
fn knows_settings_of(cluster: &Cluster, executable: &Path, node: &NodeSpec) -> bool {
    let knows = || std::fs::read(executable).is_ok_and(|bytes| knows_newest_settings(&bytes));
    let needs_newest = without_newest_keys(node) != *node && executable != cluster.tool;
    knows_settings(cluster, executable) && (!needs_newest || knows())
}

/// Whether the settings on a node's host differ from these only in values that a node reloads.
fn has_fixed_values(found: &HostState, wanted: &str) -> bool {
    let fixed = |bytes: &[u8]| {
        let loaded = Loaded::parse(bytes, &Environment::default());
        loaded.ok().map(|loaded| loaded.fixed_values())
    };
    let there = found.files.last().and_then(Option::as_deref).and_then(fixed);
    there.is_some() && there == fixed(wanted.as_bytes())
}

/// Whether the program that a node runs can be started again with newer keys in its settings: there
/// is none, it is the one that the node is to run, or the file has such a key already. Otherwise a
/// crash before the restart would keep the node down.
fn runs_with_new_keys(found: &HostState) -> bool {
    let file = found.files.last().and_then(Option::as_deref).unwrap_or_default();
    let file = String::from_utf8_lossy(file);
    let mut keys = file.lines().filter_map(|line| Some(line.split_once(':')?.0));
    let is_new =
        |key: &str| key.starts_with(|c: char| c.is_ascii_lowercase()) && !FIRST_KEYS.contains(&key);
    keys.any(is_new) || found.running.is_none() || found.executable == FileState::Same
}

/// The settings file of a node; without those that have to wait, if there are any.
pub(super) fn settings(
    cluster: &Cluster,
    state: Option<&ClusterState>,
    node: &NodeSpec,
    some_wait: bool,
) -> Result<String, Failure> {
    let known = some_wait.then(|| with_known_keys(cluster, &cluster.executable(state, node), node));
    let written = known.as_ref().unwrap_or(node);
    settings_text(&cluster.inventory, state, written).map_err(|error| {
        let message = format!("the settings of {} cannot be written down: {error}", node.name);
        let hint = "use a data directory whose path is plain text";
        Failure::new(Code::BadSettings, message, hint)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::plan::tests::three_nodes;

    #[test]
    fn a_program_that_is_about_to_be_replaced_gets_no_key_that_it_may_not_know() {
        let host = |running, executable, settings: &str| HostState {
            running,
            executable,
            files: vec![None, Some(settings.as_bytes().to_vec())],
            ..HostState::default()
        };
        let old = "cluster: c\nlisten:\n- h:1\n";
        let new = format!("{old}http: off\n");
        for (found, expected) in [
            (host(Some(7), FileState::Differs, old), false),
            (host(Some(7), FileState::Differs, &new), true),
            (host(Some(7), FileState::Differs, &format!("{old}connections_max: 99\n")), true),
            (host(Some(7), FileState::Same, old), true),
            (host(None, FileState::Differs, old), true),
        ] {
            assert_eq!(runs_with_new_keys(&found), expected, "{found:?}");
        }
    }

    #[test]
    fn settings_that_differ_in_other_values_need_a_restart() {
        let text = "cluster: c\nnode: n1\nid: 1\nlisten: ['h:1']\ndata_dir: /d\n";
        let with = |more: &str| format!("{text}{more}");
        let found = |file: Option<String>| HostState {
            files: vec![None, file.map(String::into_bytes)],
            ..HostState::default()
        };
        for (there, wanted, expected) in [
            (Some(with("")), with("log_level: debug\n"), true),
            (Some(with("connections_max: 99\n")), with("# anew\n"), true),
            (Some(with("")), with("http: 0.0.0.0:80\n"), false),
            (Some("cluster: c\n".to_owned()), with(""), false),
            (None, with(""), false),
        ] {
            assert_eq!(has_fixed_values(&found(there), &wanted), expected, "{wanted}");
        }
    }

    #[test]
    fn the_first_release_gets_an_election_timeout_with_both_bounds_and_nothing_newer() {
        let mut node = three_nodes().nodes.remove(0);
        assert_eq!(with_first_keys(&node), node);
        let set = |node: &mut NodeSpec, key| node.tuning.insert(key, "1s".to_owned());
        set(&mut node, "election_timeout.min");
        assert!(with_first_keys(&node).tuning.is_empty());
        set(&mut node, "election_timeout.max");
        assert_eq!(with_first_keys(&node), node);
        let first = node.clone();
        set(&mut node, "heartbeat_interval");
        (node.connections_max, node.http) = (Some(99), Some("off".to_owned()));
        assert_eq!(with_first_keys(&node), first);
    }

    #[test]
    fn programs_without_an_autopilot_get_all_other_settings() {
        let mut node = three_nodes().nodes.remove(0);
        node.tuning.insert("log_level", "debug".to_owned());
        node.http = Some("off".to_owned());
        let others = node.clone();
        assert_eq!(without_newest_keys(&node), others);
        node.tuning.insert("store_bytes_max", "1GiB".to_owned());
        node.tuning.insert("autopilot.mode", "on".to_owned());
        assert_eq!(without_newest_keys(&node), others);
    }
}
