//! Finds the clusters that are installed in the default locations of this machine. A node counts
//! even while it is stopped. Otherwise `paxos` would turn to another cluster during a restart.
//!
//! A node has a private socket in its data directory. In a system-wide installation, it also has a
//! public socket under `ACCOUNTS_ROOT` for the host's other users.

use crate::files::environment;
use crate::host::sidecar::paths::SETTINGS as SIDECAR_SETTINGS;
use crate::host::{names, system};
use crate::wire::local::{ACCOUNTS_ROOT, SOCKET_NAME};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// A cluster that has a node on this machine.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InstalledCluster {
    pub(crate) name: String,
    /// The sockets of its nodes, of which there is at least one. Those that exist come first.
    pub(crate) sockets: Vec<PathBuf>,
}

/// Returns the clusters that are installed system-wide, followed by this user's local clusters.
pub(crate) fn clusters() -> Vec<InstalledCluster> {
    let [state, public, settings] = [system::STATE, ACCOUNTS_ROOT, system::SETTINGS].map(Path::new);
    let mut clusters = system_wide(state, public, settings);
    let home = || Some(environment::path("HOME")?.join(".local/state"));
    if let Some(state) = environment::path("XDG_STATE_HOME").or_else(home) {
        clusters.extend(in_data_directories(&state.join("paxos")));
    }
    clusters
}

fn system_wide(state: &Path, public: &Path, settings: &Path) -> Vec<InstalledCluster> {
    let public_socket = |cluster: &str| public.join(cluster).join(SOCKET_NAME);
    let mut clusters = in_data_directories(state);
    for cluster in &mut clusters {
        // If there is no public socket, keep the private path, so that connecting reports the
        // permission error.
        if cluster.sockets[0].try_exists().is_err() && public.join(&cluster.name).is_dir() {
            cluster.sockets = vec![public_socket(&cluster.name)];
        }
    }
    // A node may have a custom data directory. Its public directory is missing between a boot and
    // its start, but the record of its last start is always there.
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
fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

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
