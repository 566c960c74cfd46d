//! Finds the Unix sockets of the nodes on this machine, and determines the caller's login name.
//!
//! A node has a private socket in its data directory. It may also have a public socket under
//! `ACCOUNTS_ROOT` for the host's other users.

use crate::client::endpoint::{NodeEndpoint, claim_login};
use crate::files::environment;
use crate::host::system::STATE;
use crate::store::leases::scope::LoginName;
use crate::wire::error::Failure;
use crate::wire::local::{ACCOUNTS_ROOT, SOCKET_NAME};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The sockets of one cluster.
struct Found {
    cluster: String,
    sockets: Vec<PathBuf>,
}

/// Sets the login name that this client sends to nodes, which record it in the change history.
/// Under `sudo`, this is the name of the user who ran `sudo`. If the name is "root", no name is
/// sent.
pub(super) fn claim_own_login() {
    let is_root = rustix::process::geteuid().is_root();
    let variables: &[&str] = if is_root { &["SUDO_USER"] } else { &["LOGNAME", "USER"] };
    let name =
        variables.iter().copied().find_map(environment::variable).filter(|name| name != "root");
    if let Some(name) = name.and_then(|name| LoginName::new(name.as_bytes())) {
        claim_login(name);
    }
}

/// Searches the default locations for the sockets of the cluster named `wanted`, or of any cluster
/// if `wanted` is `None`. Fails if several clusters match, because the user must choose between
/// them.
pub(super) fn local_endpoints(wanted: Option<&str>) -> Result<Vec<NodeEndpoint>, Failure> {
    let is_wanted = |found: &Found| wanted.is_none_or(|wanted| found.cluster == wanted);
    let mut clusters: Vec<Found> = in_data_directories().into_iter().filter(is_wanted).collect();
    // Add the public sockets only if no private socket was found, for backward compatibility.
    // Public sockets have a fixed location, so this also finds nodes that have a custom data
    // directory.
    if clusters.iter().all(|found| found.sockets[0].starts_with(ACCOUNTS_ROOT)) {
        let mut public = directories(Path::new(ACCOUNTS_ROOT));
        public.retain(|directory| clusters.iter().all(|found| found.cluster != name(directory)));
        let found = |it: PathBuf| Found { cluster: name(&it), sockets: vec![it.join(SOCKET_NAME)] };
        clusters.extend(public.into_iter().map(found).filter(is_wanted));
    }
    match &clusters[..] {
        [] => {
            let of = wanted.map(|name| format!(" of cluster {name:?}")).unwrap_or_default();
            Err(Failure::usage(
                format!("found no node{of} in the default directories of this machine"),
                "specify a node: paxos -F SSH_CONFIG --to NODE COMMAND, or paxos --socket PATH \
                 COMMAND",
            ))
        }
        [found] => Ok(found.sockets.iter().cloned().map(NodeEndpoint::Socket).collect()),
        _ => {
            let is_unique =
                |it: &Found| clusters.iter().filter(|c| c.cluster == it.cluster).count() == 1;
            let flag = |found: &Found| match is_unique(found) {
                true => format!("--cluster {}", found.cluster),
                false => format!("--socket {}", found.sockets[0].display()),
            };
            let flags: Vec<String> = clusters.iter().map(flag).collect();
            let message = "nodes of several clusters run on this machine";
            Err(Failure::usage(
                message,
                format!("select one before the command: {}", flags.join(", or ")),
            ))
        }
    }
}

/// Finds sockets in the system-wide state directory, and in the per-user state directory that local
/// clusters use.
fn in_data_directories() -> Vec<Found> {
    let home = environment::path("HOME");
    let state = environment::path("XDG_STATE_HOME");
    let state = state.or(home.map(|home| home.join(".local/state")));
    let roots = std::iter::once(PathBuf::from(STATE)).chain(state.map(|it| it.join("paxos")));
    let mut clusters = Vec::new();
    for directory in roots.flat_map(|root| directories(&root)) {
        let (cluster, nodes) = (name(&directory), directories(&directory));
        let public = Path::new(ACCOUNTS_ROOT).join(&cluster);
        let has_public = directory.starts_with(STATE) && public.is_dir();
        let socket_in = |directory: &PathBuf| match directory.join(SOCKET_NAME).try_exists() {
            Ok(exists) => exists.then(|| directory.join(SOCKET_NAME)),
            // The user cannot access this directory, so use the public socket. If there is no
            // public socket, keep the private path, so that connecting reports the permission
            // error.
            Err(_) => Some(if has_public { &public } else { directory }.join(SOCKET_NAME)),
        };
        let sockets: Vec<PathBuf> =
            [directory].iter().chain(&nodes).filter_map(socket_in).collect();
        if !sockets.is_empty() {
            clusters.push(Found { cluster, sockets });
        }
    }
    clusters
}

fn name(directory: &Path) -> String {
    directory.file_name().map(OsStr::to_string_lossy).unwrap_or_default().into_owned()
}

/// Returns the sorted subdirectories of `path`, or an empty list if `path` cannot be read.
fn directories(path: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> =
        entries.map(|entry| entry.path()).filter(|p| p.is_dir()).collect();
    found.sort();
    found
}
