//! Decides which settings to write to a node's settings file.
//!
//! A node refuses to start if the file contains an unknown key. A newer setting is therefore
//! *deferred*: it is left out of the file until the node runs a version that supports it.

use super::cluster::Cluster;
use super::settings_file::settings_text;
use super::state::ClusterState;
use crate::config::{Environment, Loaded, tenant_name};
use crate::desired::{NodeSpec, tuning};
use crate::host::HostState;
use crate::host::found::FileState;
use crate::host::{Layout, NodePaths};
use crate::wire::build::{Capabilities, Capability};
use crate::wire::error::{Code, Failure};
use std::path::Path;

/// The top-level keys that the first release of `paxos` supports. That release rejects a file with
/// any other key.
const FIRST_RELEASE_KEYS: [&str; 8] =
    ["cluster", "node", "id", "listen", "data_dir", "keys_dir", "peers", "election_timeout"];

/// Returns a copy of `node` with only the settings that the first release supports.
fn with_first_keys(node: &NodeSpec) -> NodeSpec {
    let mut node = NodeSpec { http: None, connections_max: None, ..node.clone() };
    // The first release accepts these two settings only as a pair.
    let bounds = ["election_timeout.min", "election_timeout.max"];
    let has_both = bounds.iter().all(|key| node.tuning.contains_key(key));
    node.tuning.retain(|key, _| has_both && bounds.contains(key));
    node
}

/// Returns a copy of `node` with only the settings that a binary with these capabilities accepts.
fn with_known_keys(node: &NodeSpec, program: &Capabilities) -> NodeSpec {
    if !program.has(Capability::LiveSettings) {
        return with_first_keys(node);
    }
    let mut node = node.clone();
    node.tuning.retain(|key, _| match *key {
        "store_bytes_max" => program.has(Capability::StoreLimit),
        "history_bytes_max" => program.has(Capability::History),
        "history_keep" => program.has(Capability::HistoryKeep),
        "quotas" | "limits" => program.has(Capability::Limits),
        "probe_slow_after" => program.has(Capability::Probes),
        "quota_metrics_by_prefix" => program.has(Capability::QuotaMetrics),
        "dials_out" => program.has(Capability::DialsOut),
        "log_file_bytes_max" => program.has(Capability::LogFile),
        key if key.starts_with("leader.") => program.has(Capability::Leader),
        key if key.starts_with("autopilot.") => program.has(Capability::Autopilot),
        _ => true,
    });
    if program.has(Capability::TenantNames) { node } else { with_old_tenant_names(node) }
}

/// Removes each rate limit whose tenant (user) name has a newer form, such as `ca:CA/KEY_ID`. A
/// binary without [`Capability::TenantNames`] rejects such names.
fn with_old_tenant_names(mut node: NodeSpec) -> NodeSpec {
    let mut limits = tuning::entries(&node.tuning, "limits");
    if limits.keys().any(|name| tenant_name::needs_capability(name)) {
        limits.retain(|name, _| !tenant_name::needs_capability(name));
        node.tuning.insert("limits", serde_json::Value::Object(limits).to_string());
    }
    node
}

/// Returns whether it is safe to write the newer forms of tenant names to the node's settings file.
///
/// It is safe if the node is stopped, already runs the desired binary, or already has such a name
/// in its file. In any other case, the node may still be running an older binary. That binary could
/// reload the file before the planned restart, and would reject the file.
fn accepts_new_tenant_names(found: &HostState) -> bool {
    let has_such_name = || {
        // The last of the inspected files is the installed settings file.
        let file = found.files.last().and_then(Option::as_deref).unwrap_or_default();
        Loaded::parse(file, &Environment::default()).is_ok_and(|loaded| {
            loaded.settings.tenants.rates.keys().any(|name| tenant_name::needs_capability(name))
        })
    };
    let is_current = found.executable == FileState::Same;
    found.running.is_none() || is_current || has_such_name()
}

/// Returns the capabilities of an executable. An unreadable file has no capabilities.
fn capabilities(cluster: &Cluster, executable: &Path) -> Capabilities {
    if executable == cluster.own_binary {
        return Capabilities::own();
    }
    crate::files::bounded::read_executable(executable)
        .map(|bytes| Capabilities::of(&bytes))
        .unwrap_or_default()
}

/// Returns a copy of `node` without the settings that must be deferred, because either the desired
/// binary or the binary that is still running might reject them.
pub(crate) fn without_deferred(
    cluster: &Cluster,
    state: Option<&ClusterState>,
    node: &NodeSpec,
    found: &HostState,
) -> NodeSpec {
    let first = with_first_keys(node);
    if first == *node {
        return first;
    }
    let known = with_known_keys(node, &capabilities(cluster, &cluster.executable(state, node)));
    if known == *node && !accepts_new_keys(found) {
        // The desired binary supports every setting, but the node is not running that binary yet.
        // Assume the worst, which is that it runs the first release.
        first
    } else if let Some(running) = replaced_capabilities(cluster, &known, found) {
        with_known_keys(&known, &running)
    } else if accepts_new_tenant_names(found) {
        known
    } else {
        with_old_tenant_names(known)
    }
}

/// Returns the capabilities of a running binary that is about to be replaced. If the node crashed
/// before its planned restart, that binary would read the new settings file.
///
/// The binary has to be downloaded, so this is done only if `node` adds a setting to the installed
/// file. Returns `None` otherwise, or if the download fails.
fn replaced_capabilities(
    cluster: &Cluster,
    node: &NodeSpec,
    found: &HostState,
) -> Option<Capabilities> {
    let installed = String::from_utf8_lossy(found.files.last()?.as_deref()?);
    let is_installed = |key: &&str| key.split('.').all(|it| installed.contains(&format!("{it}:")));
    let is_replaced = found.running.is_some() && found.executable == FileState::Differs;
    if !is_replaced || node.layout == Layout::Image || node.tuning.keys().all(is_installed) {
        return None;
    }
    let folder = tempfile::tempdir().ok()?;
    let copy = folder.path().join("paxos");
    cluster.host.fetch_executable(&NodePaths::of(node), found.running, &copy).ok()?;
    Some(Capabilities::of(&crate::files::bounded::read_executable(&copy).ok()?))
}

/// Generates the settings file of a stopped node during a recovery. Omits the settings that the
/// node's binary does not support. If the controller cannot determine the binary's capabilities, it
/// keeps all settings.
pub(crate) fn settings_for_recovery(
    cluster: &Cluster,
    state: &ClusterState,
    node: &NodeSpec,
) -> Result<String, Failure> {
    let program = capabilities(cluster, &cluster.executable(Some(state), node));
    let known = (program != Capabilities::default()).then(|| with_known_keys(node, &program));
    settings(cluster, Some(state), known.as_ref().unwrap_or(node))
}

/// Returns whether an executable can reload its settings while it runs. Such an executable also
/// accepts more settings than the first release.
pub(crate) fn supports_reload(cluster: &Cluster, executable: &Path) -> bool {
    capabilities(cluster, executable).has(Capability::LiveSettings)
}

/// Returns an error message if a node sets `paxos_dials_out` but `executable` does not support it.
///
/// A node with this setting opens its connections itself, because its peers cannot connect to it.
/// Unlike other settings, this one cannot be deferred, because the node would be cut off from its
/// peers until the setting took effect.
pub(crate) fn lacks_call_backs(cluster: &Cluster, executable: &Path) -> Option<String> {
    let marked = &cluster.topology.nodes.iter().find(|node| node.dials_out())?.name;
    let is_known = capabilities(cluster, executable).has(Capability::DialsOut);
    (!is_known).then(|| format!("does not support paxos_dials_out, which is set for {marked}"))
}

/// Returns whether the installed settings and the `wanted` settings agree on every value that
/// requires a restart.
pub(crate) fn can_reload_to(found: &HostState, wanted: &str) -> bool {
    let fixed = |bytes: &[u8]| {
        let loaded = Loaded::parse(bytes, &Environment::default());
        loaded.ok().map(|loaded| loaded.fixed_values())
    };
    let there = found.files.last().and_then(Option::as_deref).and_then(fixed);
    there.is_some() && there == fixed(wanted.as_bytes())
}

/// Returns whether it is safe to write settings that the first release does not support.
///
/// It is safe if the node is stopped, already runs the desired binary, or already has such a
/// setting in its file. In any other case, the node may still be running the first release. If the
/// node then crashed before its binary was replaced, it would reject the file at startup and stay
/// down.
fn accepts_new_keys(found: &HostState) -> bool {
    let file = found.files.last().and_then(Option::as_deref).unwrap_or_default();
    let file = String::from_utf8_lossy(file);
    let mut keys = file.lines().filter_map(|line| Some(line.split_once(':')?.0));
    let is_new = |key: &str| {
        key.starts_with(|c: char| c.is_ascii_lowercase()) && !FIRST_RELEASE_KEYS.contains(&key)
    };
    keys.any(is_new) || found.running.is_none() || found.executable == FileState::Same
}

/// Generates a node's settings file.
pub(crate) fn settings(
    cluster: &Cluster,
    state: Option<&ClusterState>,
    node: &NodeSpec,
) -> Result<String, Failure> {
    settings_text(&cluster.topology, state, node).map_err(|error| {
        let message = format!("cannot generate the settings of {}: {error}", node.name);
        let hint = "use a data directory whose path is plain text";
        Failure::new(Code::BadSettings, message, hint)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::planner::tests::three_nodes;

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
            assert_eq!(accepts_new_keys(&found), expected, "{found:?}");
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
            (Some(with("connections_max: 99\n")), with("# comment\n"), true),
            (Some(with("")), with("http: 0.0.0.0:80\n"), false),
            (Some("cluster: c\n".to_owned()), with(""), false),
            (None, with(""), false),
        ] {
            assert_eq!(can_reload_to(&found(there), &wanted), expected, "{wanted}");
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
        assert_eq!(with_known_keys(&node, &Capabilities::of(b"paxos-settings/1 http;")), others);
        node.tuning.insert("store_bytes_max", "1GiB".to_owned());
        node.tuning.insert("log_file_bytes_max", "1GiB".to_owned());
        node.tuning.insert("autopilot.mode", "on".to_owned());
        assert_eq!(with_known_keys(&node, &Capabilities::of(b"paxos-settings/1 http;")), others);
    }
}
