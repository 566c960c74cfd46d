//! Explains why a node is not at its inventory location, so that its log is not mistaken for lost.
//!
//! An edit of the inventory can make a healthy node look empty, for example a new `paxos_data_dir`
//! or a missing `ansible_become`. Three sources show where the node really is:
//!
//! * the settings file of a system-wide installation, which is outside the data directory;
//! * the [record](super::host_records) of the node's last deployment;
//! * the running node, which reports its data directory.
//!
//! These checks work whichever release a host runs. They only ask the agent (the controller's
//! helper process on the host) to inspect files, which every release supports.

use super::host_records::recorded_paths;
use super::locate::{Owner, describe, owner};
use crate::desired::{Connection, NodeSpec};
use crate::facts::cluster::Cluster;
use crate::facts::observe::client::{Contact, NodeClient};
use crate::facts::state::KnownMember;
use crate::host::agent::ports::SettingsOwner;
use crate::host::node_command::run_on_node;
use crate::host::{HostState, Layout, NodePaths, Wanted, names};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The timeout for checking whether an apparently missing node responds at its address.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The advice for an operator who wants another data directory.
pub(super) const HOW_TO_MOVE: &str =
    "to move the data, follow docs/repair/recovery.md#move-a-data-directory";

/// How a node's installation differs from the inventory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mismatch {
    /// The node uses another directory on the same host.
    Directory { at: PathBuf, expected: PathBuf, runs: bool },
    /// The stopped node has a log in its previous directory and another in the inventory's. If it
    /// started from the older one, it would forget its votes.
    TwoLogs { at: PathBuf, expected: PathBuf },
    /// The node was installed on another host, or through another login. `place` describes where.
    Host { place: String, runs: bool },
    /// The node runs as this user, whose files the login account cannot read.
    NoAccess(String),
    /// The inventory's location has no log, and the node's previous location cannot be inspected.
    Unchecked { place: String, why: String },
}

impl Mismatch {
    /// Returns whether `deploy --replace` may abandon the node's previous location.
    pub(crate) fn is_replaceable(&self) -> bool {
        match self {
            Mismatch::Directory { runs, .. } | Mismatch::Host { runs, .. } => !runs,
            Mismatch::Unchecked { .. } => true,
            Mismatch::TwoLogs { .. } | Mismatch::NoAccess(_) => false,
        }
    }

    pub(super) fn message(&self, nodes: &[String]) -> String {
        let names = nodes.join(", ");
        let run = if nodes.len() == 1 { "runs" } else { "run" };
        match self {
            Mismatch::Directory { at, expected, runs: true } => {
                format!("{names} {run} from {}, not from {}", at.display(), expected.display())
            }
            Mismatch::Directory { at, expected, runs: false } => {
                format!("the data of {names} is in {}, not in {}", at.display(), expected.display())
            }
            Mismatch::TwoLogs { at, expected } => format!(
                "there are two logs of {names}, in {} and in {}, and one may be outdated",
                at.display(),
                expected.display()
            ),
            Mismatch::Host { place, runs: true } => {
                format!("{names} {run} {place}, which does not match the inventory")
            }
            Mismatch::Host { place, runs: false } => {
                format!("the data of {names} is {place}, which does not match the inventory")
            }
            Mismatch::NoAccess(user) => format!(
                "{names} {run} as user {user}, and the login account may not read that user's files"
            ),
            Mismatch::Unchecked { place, why } => format!(
                "the inventory's location has no log of {names}; the last deployment was {place}, \
                 which cannot be inspected: {why}"
            ),
        }
    }

    pub(super) fn hint(&self, nodes: &[String]) -> String {
        let names = nodes.join(", ");
        let list = nodes.join(",");
        let restore = format!(
            "give {names} the ansible_host, ansible_user, ansible_become and paxos_data_dir of the \
             last deployment"
        );
        match self {
            Mismatch::Directory { at, .. } => {
                format!("set paxos_data_dir of {names} to {}; {HOW_TO_MOVE}", at.display())
            }
            Mismatch::TwoLogs { at, expected } => format!(
                "the last deployment used {0}. If you have copied it since the node stopped, \
                 rename {0}/log to continue with {1}; otherwise set paxos_data_dir to {0}",
                at.display(),
                expected.display()
            ),
            Mismatch::Host { runs: true, .. } => format!("{restore}; {HOW_TO_MOVE}"),
            Mismatch::Host { runs: false, .. } | Mismatch::Unchecked { .. } => ctl_hint!(
                "{restore}. To give up that data and rejoin with an empty log: {}; if the quorum \
                 is lost for good: {}",
                "deploy --replace {list}",
                "recover"
            ),
            Mismatch::NoAccess(_) => {
                format!("set ansible_become: true for {names}, or log in as in the last deployment")
            }
        }
    }
}

/// Returns how the node's installation differs from the inventory, if it does. `found` is the state
/// at the inventory's location, and `members` lists the members that may have been started.
pub(super) fn mismatch(
    cluster: &Cluster,
    members: &[KnownMember],
    node: &NodeSpec,
    found: &HostState,
) -> Option<Mismatch> {
    if let Some(user) = &found.other_user {
        return Some(Mismatch::NoAccess(user.clone()));
    }
    let expected = NodePaths::of(node);
    // Check a system-wide node's installed settings first. Its process is found even if the
    // inventory gives the wrong directory, so a running process proves nothing.
    if let Some(installed) = other_installed_paths(cluster, &expected)
        && let Some(mismatch) = compare(cluster, node, found, &installed)
    {
        return Some(mismatch);
    }

    let is_member = members.iter().any(|it| it.name == node.name && it.id == node.id.0);
    if found.running.is_some() || !is_member {
        return None;
    }
    let recorded = recorded_paths(cluster, &node.name);
    let is_as_recorded = recorded.as_ref().is_some_and(|it| is_same_location(it, &expected));
    let is_pod = node.connection.pod().is_some();
    // Check the location of the last deployment. Skip this if the inventory lists a different pod
    // than the record: that indicates a second cluster, which `gather` reports.
    if let Some(recorded) = &recorded
        && !is_as_recorded
        && (!is_pod || recorded.connection == node.connection)
        && let Some(mismatch) = compare(cluster, node, found, recorded)
    {
        return Some(mismatch);
    }

    // Finally, ask the running node for its directory, because the record is missing or outdated if
    // the node was deployed by an operator with a separate copy of the keys directory. Skip this
    // for a pod. Also skip it if the inventory's location has data, and no other process uses the
    // node's listen addresses (`held`).
    if is_pod || (has_data(found) && found.held.is_empty()) {
        return None;
    }
    let at = reported_directory(cluster, node)?;
    if !is_same_directory(&node.connection, &at, &node.data_dir) {
        return Some(Mismatch::Directory { at, expected: expected.directory, runs: true });
    }
    // The directory is right, so the node seems to run on another host. One exception is an
    // installation without root, whose binary is in the data directory. If that directory is
    // deleted, no agent can start on the host, so the node's process is not found although the
    // inventory is right.
    let was_deleted = is_as_recorded && node.layout == Layout::Own && !found.log;
    if was_deleted || node.connection == Connection::Local {
        return None;
    }
    Some(Mismatch::Host { place: format!("at {}", node.address()), runs: true })
}

fn has_data(found: &HostState) -> bool {
    found.log || found.genesis
}

/// Inspects `other`, a previous location of the node, and compares it with what was `found` at the
/// inventory's location.
fn compare(
    cluster: &Cluster,
    node: &NodeSpec,
    found: &HostState,
    other: &NodePaths,
) -> Option<Mismatch> {
    let there = match owner(cluster, &NodePaths { listen: Vec::new(), ..other.clone() }) {
        Ok((there, Owner::ThisNode)) => there,
        Ok(_) => return None,
        Err(_) if has_data(found) => return None,
        Err(error) => {
            return Some(Mismatch::Unchecked { place: describe(other), why: error.reason });
        }
    };
    // Compare the node ID too, because the files may belong to a former member that had the same
    // name. The settings are the last of the files that `owner` reads.
    let settings = SettingsOwner::of(there.files.last().and_then(Option::as_deref));
    let runs = there.running.is_some();
    if settings.is_some_and(|it| it.id != node.id.0) || !(runs || has_data(&there)) {
        return None;
    }

    let is_same_host = other.connection == node.connection && other.directory != node.data_dir;
    let at = other.directory.clone();
    let expected = node.data_dir.clone();
    let is_stopped_with_two_logs = !runs && has_data(found);
    match (is_same_host, is_stopped_with_two_logs) {
        (true, true) => Some(Mismatch::TwoLogs { at, expected }),
        (true, false) => Some(Mismatch::Directory { at, expected, runs }),
        // Both locations have a log, but that proves no mismatch. The two logins may lead to the
        // same host, and so to the same log.
        (false, true) => None,
        (false, false) => Some(Mismatch::Host { place: describe(other), runs }),
    }
}

/// Returns the paths of a system-wide node according to its installed settings, if those give
/// another data directory than `expected`.
fn other_installed_paths(cluster: &Cluster, expected: &NodePaths) -> Option<NodePaths> {
    let Layout::System { .. } = expected.layout else { return None };
    let paths = NodePaths { listen: Vec::new(), ..expected.clone() };
    let files = [names::SETTINGS.to_owned()];
    let found = cluster.host.find(&paths, &Wanted { executable: None, files: &files }).ok()?;
    let directory = SettingsOwner::of(found.files.first()?.as_deref())?.data_dir?;
    (directory != expected.directory).then_some(NodePaths { directory, ..paths })
}

/// Returns the data directory of the node that responds at the inventory's address with a host
/// certificate of this cluster.
fn reported_directory(cluster: &Cluster, node: &NodeSpec) -> Option<PathBuf> {
    let client = NodeClient::new(&cluster.open_keys().ok()??, &cluster.topology.cluster).ok()?;
    let endpoint = client.endpoint(&Contact::of(node));
    let output = client.run(run_on_node(&endpoint, "paxos config show -o json", RESPONSE_TIMEOUT));
    let report: Value = serde_json::from_slice(&output.ok()?.stdout).ok()?;
    let setting = report["settings"].as_array()?.iter().find(|it| it["key"] == "data_dir")?;
    setting["value"].as_str().map(PathBuf::from)
}

fn is_same_location(recorded: &NodePaths, expected: &NodePaths) -> bool {
    recorded.connection == expected.connection
        && recorded.layout == expected.layout
        && is_same_directory(&expected.connection, &recorded.directory, &expected.directory)
}

/// Returns whether `at` is the directory that the inventory calls `expected`. Only the host knows
/// what a leading `~` stands for, and only local symlinks can be resolved here.
fn is_same_directory(connection: &Connection, at: &Path, expected: &Path) -> bool {
    let is_in_home =
        at.is_absolute() && expected.strip_prefix("~").is_ok_and(|it| at.ends_with(it));
    let is_link = || match (fs::canonicalize(at), fs::canonicalize(expected)) {
        (Ok(at), Ok(expected)) => at == expected,
        _ => false,
    };
    at == expected || is_in_home || (*connection == Connection::Local && is_link())
}
