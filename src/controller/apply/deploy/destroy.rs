//! Destroys a cluster: stops its processes and deletes its data and keys.
//!
//! Only files that a node or `paxos-ctl` created are deleted. Unknown files, and keys that the
//! operator supplied, are kept and reported.
//!
//! Before deleting anything, the command checks that the directories belong to this cluster and
//! that the inventory describes it; see `destroy_check`.

use super::destroy_check::check_destroy_target;
use super::sidecars::remove_from_host;
use crate::apply::nodes::exclusive::ClusterLock;
use crate::apply::nodes::stop::halt;
use crate::desired::{Connection, NodeSpec};
use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::placement::homes::{key_names, must_be_here};
use crate::facts::sidecars::{Sidecar, folder};
use crate::facts::state::STATE;
use crate::host::remove::remove_known;
use crate::host::{Halt, NodePaths};
use crate::keys::{self, KeysError, supplied};
use paxos_ssh_interface::transport::pki::identity;
use paxos_ssh_interface::transport::pki::no_follow::Confined;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Returns the parent of `node`'s data directory, if `node` is a local node whose directory has the
/// default form `…/paxos/CLUSTER/NODE`.
fn default_folder<'a>(node: &'a NodeSpec, cluster: &str) -> Option<&'a Path> {
    let folder = node.data_dir.parent()?;
    let is_default = node.connection == Connection::Local
        && folder.ends_with(Path::new("paxos").join(cluster))
        && node.data_dir.ends_with(&node.name);
    is_default.then_some(folder)
}

/// What `destroy` did not remove.
pub struct NotRemoved {
    /// Files that neither a node nor `paxos-ctl` created.
    pub files: Vec<PathBuf>,
    /// A description of each node that was left in place because the inventory does not give its
    /// location. A former member is an example.
    pub nodes: Vec<String>,
    /// Why sidecars were not removed.
    pub sidecars: Vec<Failure>,
}

/// Destroys the cluster and returns what was not removed. It is safe to call this again.
///
/// Fails if `confirm` does not match the cluster name, the keys directory or the inventory belongs
/// to another cluster, a process cannot be stopped, or a file cannot be deleted.
pub fn destroy_and_report(
    cluster: &Cluster,
    confirm: &str,
    on_step: StepCallback<'_>,
) -> Result<NotRemoved, Failure> {
    let name = &cluster.topology.cluster;
    // `confirm` is `NAME` or `NAME:MARK`. The module `destroy_check` explains the mark.
    let (confirmed, mark) = confirm.split_once(':').unwrap_or((confirm, ""));
    if confirmed != name {
        let message = format!("--confirm {confirm} does not match the cluster name, {name}");
        let hint = format!("to destroy it and all its data: --confirm {name}");
        return Err(Failure::usage(message, hint));
    }
    let nodes = cluster.named_nodes(&[])?;
    must_be_here(cluster, &nodes)?;
    must_own_keys(cluster)?;
    let strays = check_destroy_target(cluster, mark)?;

    let _lock = match cluster.open_keys() {
        Ok(Some(_)) => Some(cluster.open_or_make_keys()?),
        // Opening the keys also locks their directory. If they cannot be opened, delete them
        // without that lock.
        _ => None,
    };
    let _exclusive = ClusterLock::of_all(cluster, "destroy")?;
    let may_have_revoked = may_have_revoked(cluster, &nodes);

    on_step("stop the nodes")?;
    if halt(cluster, &nodes, Halt::Gently).is_err() {
        // The graceful stop failed, so kill the nodes. If a host is unreachable, killing fails too,
        // and the command exits before it deletes anything. A supervisor may restart a killed node.
        // That is harmless, because `host.remove` below stops the node permanently.
        halt(cluster, &nodes, Halt::AtOnce)?;
    }

    // Remove the sidecars only after all nodes have stopped. If a node is unreachable, the command
    // then fails before it has changed any sidecar.
    let mut kept_files = Vec::new();
    let sidecar_failures = remove_sidecars(cluster, &mut kept_files, on_step)?;
    for node in &nodes {
        on_step(&format!("{}: remove {}", node.name, node.data_dir.display()))?;
        kept_files.extend(cluster.host.remove(&NodePaths::of(node))?);
        if let Some(folder) = default_folder(node, name) {
            // This fails while the folder still holds other nodes.
            let _ = fs::remove_dir(folder);
        }
    }
    on_step(&format!("remove {}", cluster.keys_dir.display()))?;
    let remove_error = |error| {
        let message = format!("cannot remove {}: {error}", cluster.keys_dir.display());
        Failure::new(Code::Internal, message, "fix its permissions and run destroy again")
    };
    // Rename the CA keys that the operator supplied, so that a new cluster in this directory does
    // not adopt them. A new cluster starts without revocations, so with the same CAs it would
    // accept the revoked certificates again.
    if may_have_revoked {
        supplied::retire_cas(&cluster.keys_dir, name).map_err(remove_error)?;
    }
    kept_files.extend(remove_keys(&cluster.keys_dir, name).map_err(remove_error)?);
    // The keys directory has a folder with one record per installed sidecar. If a sidecar could not
    // be removed, its record is kept so that the next `destroy` can retry. Do not report the folder
    // as an unknown file in that case.
    kept_files.retain(|path| sidecar_failures.is_empty() || *path != folder(cluster));
    let nodes = strays.iter().map(ToString::to_string).collect();
    Ok(NotRemoved { files: kept_files, nodes, sidecars: sidecar_failures })
}

/// Returns whether the cluster has revoked anything, or whether that is unknown. The hosts are
/// asked too, because another operator may have revoked something using a separate copy of the keys
/// directory.
fn may_have_revoked(cluster: &Cluster, nodes: &[&NodeSpec]) -> bool {
    if matches!(cluster.open_keys(), Ok(None)) {
        return false;
    }
    let current = cluster.current_trust(nodes);
    !current.is_ok_and(|keys| keys.trust_bundle().revocations.is_empty())
}

/// Deletes what `paxos-ctl` created in the keys directory, and returns the paths that remain.
fn remove_keys(directory: &Path, cluster: &str) -> io::Result<Vec<PathBuf>> {
    let kept = supplied::files(directory, cluster);
    let remove_except_kept = |folder: &Path, names: Vec<String>| {
        let is_kept = |name: &&String| kept.iter().any(|file| file.starts_with(folder.join(name)));
        let ours = Vec::from_iter(names.iter().filter(|it| !is_kept(it)).map(String::as_str));
        remove_known(Confined::open_own(folder), &ours)
    };
    let people = directory.join(supplied::PEOPLE);
    let mut left = Vec::new();
    if kept.iter().any(|file| file.starts_with(&people)) {
        let entries = fs::read_dir(&people)?.flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        left = remove_except_kept(&people, names.collect())?;
    }
    left.extend(remove_except_kept(directory, key_names())?);
    // Do not list the folder `people` itself, because `left` already lists the files in it.
    left.retain(|path| *path != people);
    keys::ignored::forget(directory, &mut left)?;
    Ok(left)
}

/// Checks that the keys directory belongs to this cluster, according to its trust bundle or state
/// file. A directory without any `paxos-ctl` files also passes.
fn must_own_keys(cluster: &Cluster) -> Result<(), Failure> {
    let name = &cluster.topology.cluster;
    if let Err(error) = fs::read_dir(&cluster.keys_dir)
        && error.kind() != io::ErrorKind::NotFound
    {
        let directory = cluster.keys_dir.display();
        let message = format!("cannot read {directory}: {error}; nothing was removed");
        let hint =
            "run paxos-ctl as the owner of that directory, or specify another with --keys-dir";
        return Err(Failure::new(Code::BadSettings, message, hint));
    }
    // Ignore the keys that the operator supplied, because an earlier `destroy` leaves them behind.
    let kept = supplied::files(&cluster.keys_dir, name);
    let is_ours = |path: &Path| path.exists() && !kept.iter().any(|file| file.starts_with(path));
    let has_our_files = key_names().iter().any(|name| is_ours(&cluster.keys_dir.join(name)));
    let is_owned_by_bundle = match keys::owner(&cluster.keys_dir) {
        Ok(Some(found)) if found != *name => {
            let directory = cluster.keys_dir.clone();
            let wanted = name.clone();
            return Err(Failure::from(KeysError::OtherCluster { directory, found, wanted }));
        }
        owner => matches!(owner, Ok(Some(_))),
    };
    let is_owned_by_state = || matches!(cluster.state(), Ok(Some(_)));
    if !has_our_files || is_owned_by_bundle || is_owned_by_state() {
        return Ok(());
    }
    let message = format!(
        "neither {} nor {STATE} in {} shows that the directory belongs to cluster {name}; \
         nothing was removed",
        identity::BUNDLE,
        cluster.keys_dir.display()
    );
    let hint = format!(
        "specify the directory of {name} with --keys-dir; if this is the right one but it is \
         damaged, manually remove the files that you no longer need"
    );
    Err(Failure::new(Code::BadSettings, message, hint))
}

/// Removes all sidecars. Failed removals do not stop the others, and their errors are returned in
/// `Ok`. Returns `Err` only if the command is interrupted.
fn remove_sidecars(
    cluster: &Cluster,
    kept_files: &mut Vec<PathBuf>,
    on_step: StepCallback<'_>,
) -> Result<Vec<Failure>, Failure> {
    // Continue even if the cluster's keys cannot be opened. They serve only to check that a sidecar
    // belongs to this cluster, and the sidecar's installation record can also show that.
    let keys = cluster.open_keys().ok().flatten();
    let mut failures = Vec::new();
    for sidecar in Sidecar::all(cluster).map_err(|why| failures.push(why)).unwrap_or_default() {
        on_step(&format!("sidecar {}: stop it and delete its files", sidecar.name()))?;
        let removed = remove_from_host(cluster, &sidecar, keys.as_ref());
        kept_files.extend(removed.iter().flatten().map(PathBuf::from));
        failures.extend(removed.and_then(|_| sidecar.forget(cluster)).err());
    }
    Ok(failures)
}
