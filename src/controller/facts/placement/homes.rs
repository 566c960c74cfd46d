//! Detects local nodes whose data or process is not where the controller (`paxos-ctl`) expects it.
//!
//! A *local* node is one that the controller manages on its own machine, without SSH. It keeps its
//! data under the home directory of the user who deployed it. If the controller later runs with a
//! different `HOME`, for example under `sudo` or cron, the node appears to be missing. The
//! controller must not change or delete anything on that basis. Before it treats a node as missing,
//! it therefore checks:
//!
//! * which process holds the node's port,
//! * which data directory was recorded at deployment, and
//! * whether the node responds at its address.
//!
//! [`elsewhere`] also includes the results of [`mismatch()`], which applies to all nodes.

use super::locate::recorded_members;
use super::mismatch::{HOW_TO_MOVE, Mismatch, RESPONSE_TIMEOUT, mismatch};
use crate::desired::{Connection, NodeSpec};
use crate::facts::cluster::Cluster;
use crate::facts::journal;
use crate::facts::observe::client::NodeClient;
use crate::facts::state::{REMOVED, STATE};
use crate::host::agent::ownership;
use crate::host::found::OtherNode;
use crate::host::wait::in_parallel;
use crate::host::{HostState, names, program};
use crate::keys;
use crate::keys::ca_stages::new_ca_file;
use crate::keys::{issued, issuer};
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{self, PublicKey};
use paxos_ssh_interface::transport::pki::{identity, no_follow};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

/// The file that records a local node's data directory. It is stored in `nodes/NAME/` in the keys
/// directory.
const RECORD_FILE: &str = "directory";

/// A set of nodes that were found at the same unexpected location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Elsewhere {
    pub nodes: Vec<String>,
    pub place: Location,
}

/// The unexpected location at which a node was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    Directory {
        at: PathBuf,
        /// The directory in which the controller expected the node.
        expected: PathBuf,
        /// The owner of the process or directory, if known.
        user: Option<String>,
        runs: bool,
    },
    /// The node is in the expected directory, but runs as this other user.
    User(String),
    /// The node responds at its address, but its process is not visible. It runs on another machine
    /// or in another container.
    Unseen,
    /// The inventory gives another host, login or data directory than the node's.
    Mismatch(Mismatch),
}

/// Fails if any of these nodes is at an unexpected location or runs as another user. A node whose
/// directory cannot be read passes this check, because the caller reports that error later.
pub(crate) fn must_be_here(cluster: &Cluster, nodes: &[&NodeSpec]) -> Result<(), Failure> {
    let mut on_hosts = nodes.to_vec();
    on_hosts.retain(|node| node.connection.pod().is_none());
    must_be_found(cluster, &on_hosts, |_found| true)
}

/// Like [`must_be_here`], but checks only local nodes, and accepts those that run as another user.
/// It logs in nowhere, so a host that hangs cannot delay an urgent command such as a revocation.
pub(crate) fn must_not_be_elsewhere(cluster: &Cluster, nodes: &[&NodeSpec]) -> Result<(), Failure> {
    let mut local = nodes.to_vec();
    local.retain(|node| node.connection == Connection::Local);
    must_be_found(cluster, &local, |found| found.other_user.is_none())
}

/// Fails if a node was found at an unexpected location. `is_checked` receives the state of each
/// node's host, and returns whether to check that node.
fn must_be_found(
    cluster: &Cluster,
    nodes: &[&NodeSpec],
    is_checked: fn(&HostState) -> bool,
) -> Result<(), Failure> {
    let found = in_parallel(nodes, |node| cluster.inspect(node).ok().filter(is_checked));
    let seen = nodes.iter().zip(&found);
    let seen: Vec<_> = seen.filter_map(|(node, found)| Some((*node, found.as_ref()?))).collect();
    let first = elsewhere(cluster, &seen).into_iter().find(Elsewhere::is_certain);
    first.map_or(Ok(()), |elsewhere| Err(elsewhere.failure()))
}

/// Returns the nodes that exist, or may exist, at an unexpected location. `seen` holds the state
/// found at each node's expected location.
pub(crate) fn elsewhere(cluster: &Cluster, seen: &[(&NodeSpec, &HostState)]) -> Vec<Elsewhere> {
    let mut all: Vec<Elsewhere> = Vec::new();
    let mut add = |node: &NodeSpec, place: Location| {
        let name = node.name.clone();
        match all.iter_mut().find(|known| known.place == place) {
            Some(known) => known.nodes.push(name),
            None => all.push(Elsewhere { nodes: vec![name], place }),
        }
    };
    let members = recorded_members(cluster);
    let is_local = |node: &NodeSpec| node.connection == Connection::Local;
    let places = in_parallel(seen, |&(node, found)| {
        let in_other_home = if is_local(node) { place(cluster, node, found) } else { None };
        in_other_home.or_else(|| mismatch(cluster, &members, node, found).map(Location::Mismatch))
    });
    let mut missing = Vec::new();
    for (&(node, found), place) in seen.iter().zip(places) {
        match place {
            Some(place) => add(node, place),
            None if is_local(node) && found.running.is_none() && is_unexplained(found) => {
                missing.push(node);
            }
            None => {}
        }
    }
    responding(cluster, &missing).into_iter().for_each(|node| add(node, Location::Unseen));
    all
}

/// Removes the `replaced` nodes from `all`, if `deploy --replace` may abandon their locations.
pub(crate) fn drop_replaced(all: &mut Vec<Elsewhere>, replaced: &[String]) {
    for one in all.iter_mut() {
        if matches!(&one.place, Location::Mismatch(mismatch) if mismatch.is_replaceable()) {
            one.nodes.retain(|node| !replaced.contains(node));
        }
    }
    all.retain(|one| !one.nodes.is_empty());
}

/// Returns the node's unexpected location, or `None` if this machine shows no sign of one.
fn place(cluster: &Cluster, node: &NodeSpec, found: &HostState) -> Option<Location> {
    if let Some(user) = &found.other_user {
        return Some(Location::User(user.clone()));
    }
    // The node's process or write-ahead log is at the expected location, so the node has been
    // found. If a different process holds the node's port, that is an ordinary port conflict.
    if found.running.is_some() || found.log {
        return None;
    }
    let is_this_node =
        |other: &&OtherNode| other.cluster == cluster.topology.cluster && other.name == node.name;
    if let Some(other) =
        found.held.iter().filter_map(|holder| holder.node.as_ref()).find(is_this_node)
    {
        let (at, expected) = without_common_name(&other.directory, &node.data_dir);
        let user = Some(other.user.clone());
        return Some(Location::Directory { at, expected, user, runs: true });
    }

    let recorded = recorded_directory(cluster, &node.name);
    let recorded = recorded.or_else(|| usual_directory(cluster, &node.name));
    let recorded = recorded.filter(|recorded| *recorded != node.data_dir)?;
    let user = match fs::symlink_metadata(&recorded) {
        Ok(_) => ownership::user_of_directory(&recorded),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => None,
        // The recorded directory has since been moved or deleted.
        Err(_) => return None,
    };
    let (at, expected) = without_common_name(&recorded, &node.data_dir);
    Some(Location::Directory { at, expected, user, runs: false })
}

/// Returns the nodes that respond with a host certificate of this cluster.
fn responding<'a>(cluster: &Cluster, nodes: &[&'a NodeSpec]) -> Vec<&'a NodeSpec> {
    let keys = if nodes.is_empty() { None } else { cluster.open_keys().ok().flatten() };
    let client = keys.and_then(|keys| NodeClient::new(&keys, &cluster.topology.cluster).ok());
    let Some(client) = client else { return Vec::new() };
    let responses = client.query(nodes, RESPONSE_TIMEOUT);
    let has_responded = |node: &&&NodeSpec| responses.get(&node.name).is_some_and(Result::is_ok);
    nodes.iter().filter(has_responded).copied().collect()
}

fn record_path(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.keys_dir.join("nodes").join(node).join(RECORD_FILE)
}

/// Returns the recorded data directory of a local node, if there is a record.
pub(crate) fn recorded_directory(cluster: &Cluster, node: &str) -> Option<PathBuf> {
    let text = fs::read_to_string(record_path(cluster, node)).ok()?;
    Some(PathBuf::from(text.trim_end_matches('\n')))
}

/// Changes the owner of root-owned files in the keys directory to the user who owns the directory.
/// Running `paxos-ctl` under `sudo` creates such files.
pub fn restore_keys_owner(cluster: &Cluster) {
    let names = key_names();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    ownership::restore_owner(&cluster.keys_dir, &names);
}

/// Guesses a node's data directory, for clusters deployed by versions that did not record it.
///
/// The guess is the default path in the home directory of the user who owns the keys. Returns
/// `None` unless that path holds a node of this cluster.
fn usual_directory(cluster: &Cluster, node: &str) -> Option<PathBuf> {
    let home = ownership::home_of_owner(&cluster.keys_dir)?;
    let below = Path::new(".local/state/paxos").join(&cluster.topology.cluster).join(node);
    let directory = home.join(below);
    let root = no_follow::read(&directory.join(names::KEYS).join(identity::ROOT)).ok()?;
    let root = PublicKey::from_openssh(std::str::from_utf8(&root).ok()?.trim()).ok()?;
    cluster.open_keys().ok()??.had_root(&root).then_some(directory)
}

/// Records the data directories of local nodes, so that a controller with a different `HOME` can
/// find them.
pub(crate) fn record_directories(cluster: &Cluster) {
    let nodes = cluster.topology.nodes.iter();
    for node in nodes.filter(|node| node.connection == Connection::Local) {
        let path = record_path(cluster, &node.name);
        let has_node = [names::LOG, names::GENESIS].iter().any(|n| node.data_dir.join(n).exists());
        let is_there = path.parent().is_some_and(Path::is_dir) && has_node;
        if is_there && recorded_directory(cluster, &node.name).as_ref() != Some(&node.data_dir) {
            let text = format!("{}\n", node.data_dir.display());
            // Ignore errors. The record is needed only to find a stopped node from a different
            // `HOME`.
            let _ = certify::write_file(&path, text.as_bytes(), 0o600);
        }
    }
}

/// Returns whether a node might be running even though its process was not found. If the expected
/// directory has no write-ahead log, the node may be running from another directory. If an
/// unidentified process holds the node's port, that process may be the node.
fn is_unexplained(found: &HostState) -> bool {
    !found.log || found.held.iter().any(|holder| holder.process.is_none())
}

/// Removes the last component from both paths if it is the same in both. That component is normally
/// the node's name. Removing it lets one message cover several nodes: for example, the nodes in
/// `/a/n1` and `/a/n2` are both reported as being in `/a`.
fn without_common_name(directory: &Path, wanted: &Path) -> (PathBuf, PathBuf) {
    if directory.file_name() != wanted.file_name() {
        return (directory.to_owned(), wanted.to_owned());
    }
    let parent = |path: &Path| path.parent().unwrap_or(path).to_owned();
    (parent(directory), parent(wanted))
}

/// Returns the `HOME` or `XDG_STATE_HOME` assignment that makes the controller use the directory
/// `at` instead of `expected`.
fn environment(at: &Path, expected: &Path) -> Option<String> {
    // Both paths must end in the same `paxos/CLUSTER`. What precedes it is the state directory.
    let tail = |path: &Path| -> Option<PathBuf> {
        let cluster = path.file_name()?;
        let above = path.parent()?;
        (above.file_name()? == "paxos").then(|| Path::new("paxos").join(cluster))
    };
    let tail = tail(at).filter(|found| Some(found) == tail(expected).as_ref())?;
    let state = at.ancestors().nth(tail.components().count())?;
    let uses_home = environment::variable("XDG_STATE_HOME").is_none();
    let quoted = |path: &Path| shell_words::quote(&path.to_string_lossy()).into_owned();
    Some(match state.ancestors().nth(2) {
        Some(home) if uses_home && state.ends_with(".local/state") => {
            format!("HOME={}", quoted(home))
        }
        _ => format!("XDG_STATE_HOME={}", quoted(state)),
    })
}

impl Elsewhere {
    pub fn concerns(&self, node: &str) -> bool {
        self.nodes.iter().any(|name| name == node)
    }

    /// Returns whether the nodes were observed at the other location.
    pub(crate) fn is_certain(&self) -> bool {
        !matches!(self.place, Location::Mismatch(Mismatch::Unchecked { .. }))
    }

    pub fn hint(&self) -> String {
        let me = ownership::this_user();
        let as_user = |user: &Option<String>| match user {
            Some(user) if *user != me => format!(", as user {user}"),
            _ => String::new(),
        };
        match &self.place {
            Location::Directory { at, expected, user, .. } => match environment(at, expected) {
                Some(variable) => {
                    format!("run paxos-ctl with {variable}{}", as_user(user))
                }
                None => format!(
                    "set paxos_data_dir to the data's current location, and run paxos-ctl \
                     again{}; {HOW_TO_MOVE}",
                    as_user(user)
                ),
            },
            Location::User(user) => format!(
                "run paxos-ctl as user {user}; to have {} run as {me} again, stop it as {user} and \
                 deploy as {me}",
                self.nodes.join(", ")
            ),
            Location::Unseen => {
                "run paxos-ctl on the machine, or in the container, where the node \
                              runs"
                    .to_owned()
            }
            Location::Mismatch(mismatch) => mismatch.hint(&self.nodes),
        }
    }

    pub(crate) fn failure(&self) -> Failure {
        let message = format!("{self}; nothing was changed");
        Failure::new(Code::BadSettings, message, self.hint())
    }
}

impl fmt::Display for Elsewhere {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.nodes.join(", ");
        let one = self.nodes.len() == 1;
        match &self.place {
            Location::Directory { at, expected, user, runs } => {
                match (runs, one) {
                    (true, true) => write!(f, "{names} runs from {}", at.display())?,
                    (true, false) => write!(f, "{names} run from {}", at.display())?,
                    (false, _) => write!(f, "the data of {names} is in {}", at.display())?,
                }
                if let Some(user) = user {
                    write!(f, " (user {user})")?;
                }
                write!(f, ", not in {}", expected.display())
            }
            Location::User(user) => {
                let run = if one { "runs" } else { "run" };
                write!(f, "{names} {run} as user {user}, but you are {}", ownership::this_user())
            }
            Location::Unseen => {
                let respond = if one { "responds" } else { "respond" };
                write!(f, "{names} {respond}, but no matching process was found on this machine")
            }
            Location::Mismatch(mismatch) => f.write_str(&mismatch.message(&self.nodes)),
        }
    }
}

/// Returns the names of the entries that the controller creates in the keys directory, in the order
/// in which to delete them. The files that identify the cluster come last, because a retry of an
/// interrupted deletion still needs them.
pub(crate) fn key_names() -> Vec<String> {
    let mut names: Vec<String> = [
        "ssh_config",
        "ssh_config.orig",
        keys::KNOWN_HOSTS,
        "people",
        "nodes",
        journal::RUNS,
        program::PROGRAMS,
        issuer::ISSUED,
        issued::REVOKED,
        keys::archive::ARCHIVE,
        keys::SERIAL,
        keys::ca_stages::PAUSED,
        keys::ca_stages::ROTATING_ALL,
        REMOVED,
        crate::facts::state::UNPACKED_BACKUP,
    ]
    .map(str::to_owned)
    .into();
    for role in CaRole::ALL.into_iter().filter(|role| *role != CaRole::Root) {
        for key in [issuer::ca_file(role), new_ca_file(role)] {
            names.push(format!("{key}.pub"));
            names.push(key);
        }
    }
    names.extend([issuer::LOCK, STATE].map(str::to_owned));
    let root = [new_ca_file(CaRole::Root), issuer::ca_file(CaRole::Root)];
    names.extend(root.clone());
    names.push(identity::BUNDLE.to_owned());
    names.extend(root.map(|key| format!("{key}.pub")));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_names_the_home_that_the_nodes_were_deployed_with() {
        let variable =
            |at: &str| environment(Path::new(at), Path::new("/h/bob/.local/state/paxos/c"));
        // The result depends on whether `XDG_STATE_HOME` is set in the test environment.
        let home = variable("/h/ana/.local/state/paxos/c").unwrap();
        assert!(["HOME=/h/ana", "XDG_STATE_HOME=/h/ana/.local/state"].contains(&&*home), "{home}");
        assert_eq!(variable("/srv/x y/paxos/c").as_deref(), Some("XDG_STATE_HOME='/srv/x y'"));
        for other in ["/srv/data", "/srv/paxos/d", "/"] {
            assert_eq!(variable(other), None, "{other}");
        }
    }

    #[test]
    fn nodes_of_one_home_are_reported_together() {
        let place = Location::Directory {
            at: "/a/paxos/c".into(),
            expected: "/b/paxos/c".into(),
            user: Some("ana".to_owned()),
            runs: true,
        };
        let elsewhere = Elsewhere { nodes: vec!["n1".to_owned(), "n2".to_owned()], place };
        let failure = elsewhere.failure();
        let message =
            "n1, n2 run from /a/paxos/c (user ana), not in /b/paxos/c; nothing was changed";
        assert_eq!(failure.message, message);
        assert!(failure.hint.contains("XDG_STATE_HOME=/a"), "{}", failure.hint);
        assert!(elsewhere.concerns("n2") && !elsewhere.concerns("n3"));
    }
}
