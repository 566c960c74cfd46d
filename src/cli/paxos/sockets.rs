//! Selects the Unix sockets of a cluster on this machine, and determines the caller's login name.

use paxos_ssh_client::endpoint::{NodeEndpoint, claim_login};
use paxos_ssh_controller::host::agent::installed::{self, InstalledCluster};
use paxos_ssh_core::store::leases::scope::LoginName;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::wire::error::Failure;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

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
    let mut clusters = installed::clusters();
    clusters.retain(|cluster| wanted.is_none_or(|wanted| cluster.name == wanted));
    match &clusters[..] {
        [] => {
            let of = wanted.map(|name| format!(" of cluster {name:?}")).unwrap_or_default();
            Err(Failure::usage(
                format!("found no node or sidecar{of} in the default directories of this machine"),
                "specify a node: paxos -F SSH_CONFIG --to NODE COMMAND, or paxos --socket PATH \
                 COMMAND",
            ))
        }
        [found] => Ok(found.sockets.iter().cloned().map(NodeEndpoint::Socket).collect()),
        _ => {
            let flag = |cluster: &InstalledCluster| {
                let is_name_unique =
                    clusters.iter().filter(|other| other.name == cluster.name).count() == 1;
                if is_name_unique {
                    format!("--cluster {}", cluster.name)
                } else {
                    format!("--socket {}", cluster.sockets[0].display())
                }
            };
            let flags = Vec::from_iter(clusters.iter().map(flag)).join(", or ");
            Err(Failure::usage(
                "nodes or sidecars of several clusters are installed on this machine",
                format!("set PAXOS_CLUSTER, or select one before the command: {flags}"),
            ))
        }
    }
}

/// Returns whether `socket` is known to belong to `cluster`. That is so for the sockets of its
/// installed nodes. It is also so for a deployed sidecar's socket and a node's public socket, whose
/// directories have the cluster's name.
pub(super) fn belongs_to(socket: &Path, cluster: &str) -> bool {
    let directory_of = |socket: &Path| socket.parent()?.canonicalize().ok();
    let Some(directory) = directory_of(socket) else { return false };
    let installed = installed::clusters();
    let owner = installed
        .iter()
        .find(|it| it.sockets.iter().any(|own| directory_of(own).as_ref() == Some(&directory)));
    match owner {
        Some(owner) => owner.name == cluster,
        None => directory.ends_with(cluster),
    }
}
