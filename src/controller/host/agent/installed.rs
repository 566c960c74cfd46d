//! Finds the clusters that are installed in the default locations of this machine, so that the
//! `paxos` command can pick a local socket. A node or a sidecar counts even while it is stopped.
//! Otherwise, while it restarts, `paxos` could send commands to another cluster on this machine.
//!
//! A node has a private socket in its data directory. In a system-wide installation, it also has a
//! public socket under `ACCOUNTS_ROOT` for the host's other users.

use crate::host::sidecar::paths::{self as sidecar, SETTINGS as SIDECAR_SETTINGS};
use crate::host::{names, system};
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::wire::local::{ACCOUNTS_ROOT, SOCKET_NAME};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// A cluster that has a node or a sidecar on this machine.
#[derive(Debug, PartialEq, Eq)]
pub struct InstalledCluster {
    pub name: String,
    /// The sockets to use, of which there is at least one. Those that exist come first.
    pub sockets: Vec<PathBuf>,
}

/// Returns the clusters that are installed system-wide, followed by this user's local clusters.
pub fn clusters() -> Vec<InstalledCluster> {
    let [state, public, settings] = [system::STATE, ACCOUNTS_ROOT, system::SETTINGS].map(Path::new);
    let mut clusters = system_wide(state, public, settings);
    let [settings, run] = ["/etc", "/run"].map(|top| Path::new(top).join(sidecar::ACCOUNT));
    add_sidecars(&mut clusters, &settings, &run);
    let home = || Some(environment::path("HOME")?.join(".local/state"));
    if let Some(state) = environment::path("XDG_STATE_HOME").or_else(home) {
        clusters.extend(in_data_directories(&state.join("paxos")));
    }
    if let Some(own) = sidecar_of_this_binary()
        && clusters.iter().all(|cluster| cluster.name != own.name)
    {
        clusters.push(own);
    }
    clusters
}

/// Adds the system-wide sidecars to the `clusters` of the system-wide nodes.
///
/// If a cluster has both, only the node is used. The two sockets act as different users, so a write
/// that was retried on the other socket could be applied twice.
fn add_sidecars(clusters: &mut Vec<InstalledCluster>, settings: &Path, run: &Path) {
    for directory in entries(settings).into_iter().filter(|directory| is_installed(directory)) {
        let name = file_name(&directory);
        if clusters.iter().all(|cluster| cluster.name != name) {
            let sockets = vec![run.join(&name).join(sidecar::SOCKET)];
            clusters.push(InstalledCluster { name, sockets });
        }
    }
}

/// Returns the sidecar that was installed without root together with the running binary, in
/// `DIR/CLUSTER/sidecar@HOST/`.
fn sidecar_of_this_binary() -> Option<InstalledCluster> {
    let binary = std::env::current_exe().ok()?;
    let directory = binary.parent()?;
    let name = file_name(directory.parent()?);
    let is_deployed =
        [SIDECAR_SETTINGS, sidecar::OWNER].iter().all(|it| directory.join(it).exists());
    is_deployed.then(|| InstalledCluster { name, sockets: vec![directory.join(sidecar::SOCKET)] })
}

/// Returns the clusters of the system-wide nodes. The arguments are the directories that hold the
/// nodes' data directories, public sockets and settings.
fn system_wide(state: &Path, public: &Path, settings: &Path) -> Vec<InstalledCluster> {
    let public_socket = |cluster: &str| public.join(cluster).join(SOCKET_NAME);
    let mut clusters = in_data_directories(state);
    for cluster in &mut clusters {
        // Use the public socket if this user cannot access the private socket. If there is no
        // public socket, keep the private path, so that connecting reports the permission error.
        if cluster.sockets[0].try_exists().is_err() && public.join(&cluster.name).is_dir() {
            cluster.sockets = vec![public_socket(&cluster.name)];
        }
    }

    // Also find the nodes that have a custom data directory. Such a node's directory in `public` is
    // missing from a reboot until the node starts, but its `CLUSTER.started` file always exists.
    let mut others = entries(settings);
    others.retain(|path| path.extension() == Some(OsStr::new(names::STARTED)));
    others.iter_mut().for_each(|path| _ = path.set_extension(""));
    others.extend(entries(public).into_iter().filter(|path| path.is_dir()));
    for name in others.iter().map(|path| file_name(path)) {
        if clusters.iter().all(|cluster| cluster.name != name) {
            clusters.push(InstalledCluster { sockets: vec![public_socket(&name)], name });
        }
    }
    clusters
}

/// Finds the data directories `root/CLUSTER` and `root/CLUSTER/NODE`.
fn in_data_directories(root: &Path) -> Vec<InstalledCluster> {
    let mut clusters = Vec::new();
    for directory in entries(root) {
        let nodes = [directory.clone()].into_iter().chain(entries(&directory));
        let nodes = nodes.filter(|node| is_installed(node));
        let mut sockets = Vec::from_iter(nodes.map(|node| node.join(SOCKET_NAME)));
        sockets.sort_by_key(|socket| !socket.exists());
        if !sockets.is_empty() {
            clusters.push(InstalledCluster { name: file_name(&directory), sockets });
        }
    }
    clusters
}

/// Returns whether `directory` belongs to a node or a sidecar, or cannot be examined.
fn is_installed(directory: &Path) -> bool {
    let files = [SOCKET_NAME, names::LOG, names::GENESIS, names::SETTINGS, SIDECAR_SETTINGS];
    directory.is_dir() && files.iter().any(|name| directory.join(name).try_exists().unwrap_or(true))
}

fn file_name(path: &Path) -> String {
    path.file_name().map(OsStr::to_string_lossy).unwrap_or_default().into_owned()
}

/// Returns the sorted entries of `directory`, or an empty list if it cannot be read.
pub(super) fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sidecar_counts_as_a_cluster_unless_the_cluster_has_a_node() {
        let root = tempfile::tempdir().unwrap();
        let [settings, run] = ["etc", "run"].map(|it| root.path().join(it));
        for cluster in ["both", "stopped"] {
            std::fs::create_dir_all(settings.join(cluster)).unwrap();
            std::fs::write(settings.join(cluster).join(SIDECAR_SETTINGS), "").unwrap();
        }
        std::fs::create_dir_all(run.join("both")).unwrap();
        let node = InstalledCluster { name: "both".to_owned(), sockets: vec!["node".into()] };
        let mut clusters = vec![node];
        add_sidecars(&mut clusters, &settings, &run);
        let sockets = Vec::from_iter(clusters.into_iter().map(|cluster| cluster.sockets));
        assert_eq!(sockets, [[PathBuf::from("node")], [run.join("stopped/paxos.sock")]]);
    }

    #[test]
    fn stopped_nodes_count_wherever_their_data_is() {
        let root = tempfile::tempdir().unwrap();
        let [state, public, settings] = ["state", "run", "etc"].map(|it| root.path().join(it));
        for directory in ["state/usual/log", "state/emptied", "run/usual", "run/moved", "etc"] {
            std::fs::create_dir_all(root.path().join(directory)).unwrap();
        }
        for file in ["usual.started", "rebooted.started", "inventory.yaml"] {
            std::fs::write(settings.join(file), "").unwrap();
        }
        let expected = [("usual", &state), ("rebooted", &public), ("moved", &public)];
        let expected = expected.map(|(name, parent)| InstalledCluster {
            name: name.to_owned(),
            sockets: vec![parent.join(name).join(SOCKET_NAME)],
        });
        assert_eq!(system_wide(&state, &public, &settings), expected);
    }
}
