//! Identifies the binary that an upgrade replaces, and downloads it from the hosts.
//! The download is saved in the controller's keys directory, so that `rollback` can reinstall it.
//!
//! The hosts may have the only copy of the old binary. The first deployment installs the running
//! `paxos-ctl` binary on the hosts without saving a copy, and a package manager may since have
//! replaced that `paxos-ctl` with a newer version.

use crate::desired::NodeSpec;
use crate::facts::cluster::Cluster;
use crate::facts::found::{Facts, NodeFacts};
use crate::facts::programs::{is_managed, is_older};
use crate::host::found::FileState;
use crate::host::program::{PROGRAMS, Program};
use crate::host::{NodePaths, release};
use paxos_ssh_interface::wire::build::Build;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

type Node<'a> = (&'a NodeSpec, &'a NodeFacts);

/// Returns the nodes whose binary is not set by the inventory or by a container image.
fn managed_nodes<'a>(cluster: &'a Cluster, facts: &'a Facts) -> Vec<Node<'a>> {
    let nodes = cluster.topology.nodes.iter();
    let nodes = nodes.filter(|node| is_managed(node));
    let found = nodes.filter_map(|node| Some((node, facts.nodes.get(&node.name)?)));
    // Skip nodes without a Paxos log. Any binary on their hosts may be left over from another
    // cluster or from `paxos-ctl check`.
    found.filter(|(_, found)| found.log).collect()
}

/// Returns the nodes from `managed_nodes` whose binary will be replaced.
fn changing<'a>(cluster: &'a Cluster, facts: &'a Facts) -> Vec<Node<'a>> {
    let mut nodes = managed_nodes(cluster, facts);
    nodes.retain(|(_, found)| found.executable == FileState::Differs);
    nodes
}

/// Returns whether the binary of any node in `names` will be replaced.
pub fn changes_any(cluster: &Cluster, facts: &Facts, names: &[String]) -> bool {
    changing(cluster, facts).iter().any(|(node, _)| names.contains(&node.name))
}

/// Describes the change of binary for the plan output. Returns `None` if no binary changes.
pub fn change_of_program(cluster: &Cluster, facts: &Facts) -> Option<String> {
    let state = facts.state.as_ref()?;
    let nodes = changing(cluster, facts);
    let new = Program::of(&cluster.executable(Some(state), nodes.first()?.0)).ok()?.name();
    let versions = nodes.iter().filter_map(|(_, found)| found.version.as_deref());
    let versions: Vec<&str> = versions.collect::<BTreeSet<_>>().into_iter().collect();
    let old = if versions.is_empty() {
        "the version on the stopped nodes".to_owned()
    } else {
        versions.join(" and ")
    };
    Some(format!("the binary changes from {old} to {new}"))
}

/// Describes the hosts that keep a binary other than the desired one, if there are any.
pub fn kept_programs(facts: &Facts) -> Option<String> {
    let mut hosts = Vec::new();
    for (name, found) in facts.nodes.iter().filter(|(_, found)| found.keeps_binary) {
        hosts.extend(found.other_binary.as_ref().map(|it| format!("{name} ({})", it.version)));
    }
    for one in facts.sidecars.iter().flatten() {
        let name = one.sidecar.name();
        hosts.extend(one.kept_binary.as_ref().map(|it| format!("sidecar {name} ({})", it.version)));
    }
    if hosts.is_empty() {
        return None;
    }
    Some(format!(
        "these keep a binary that this keys directory did not select: {}; only `upgrade` and \
         `rollback` replace it",
        hosts.join(", ")
    ))
}

/// Returns a note if `paxos-ctl` is newer than the binary that a node keeps.
pub fn available_upgrade(cluster: &Cluster, facts: &Facts) -> Option<String> {
    let own = &Build::own().version;
    let is_outdated = |(_, found): &Node<'_>| {
        let kept = found.other_binary.as_ref().map(|it| &it.version);
        let version = kept.or(found.version.as_ref());
        found.executable == FileState::Same && version.is_some_and(|it| is_older(it, own))
    };
    (cluster.binary.is_none() && managed_nodes(cluster, facts).iter().any(is_outdated))
        .then(|| ctl_hint!("release {own} is available; to install it, run: {}", "upgrade"))
}

/// Returns the nodes from which to download the binary for a later rollback. The list is empty if
/// no download is needed.
pub(super) fn download_sources<'a>(cluster: &'a Cluster, facts: &'a Facts) -> Vec<Node<'a>> {
    // If an upgrade has recorded its target in `state.program`, that binary is already saved.
    match &facts.state {
        Some(state) if state.program.is_none() => changing(cluster, facts),
        _ => Vec::new(),
    }
}

/// A downloaded binary, in a temporary directory that is deleted on drop.
pub(super) struct FetchedBinary {
    program: Program,
    folder: DownloadDir,
}

struct DownloadDir(PathBuf);

impl Drop for DownloadDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
        // Remove the parent too, unless it holds saved binaries.
        let _ = self.0.parent().map(fs::remove_dir);
    }
}

impl FetchedBinary {
    /// Downloads the binary from one host of each architecture.
    ///
    /// If every download fails, returns `Ok(Err(reason))`. This is not a fatal error, because the
    /// deployment must be able to continue and repair the hosts.
    pub(super) fn from_hosts(
        cluster: &Cluster,
        mut nodes: Vec<Node<'_>>,
    ) -> Result<Result<FetchedBinary, String>, Failure> {
        // If this process is killed, the directory is deleted by the next upgrade.
        let folder = cluster.keys_dir.join(PROGRAMS).join(format!(".new-{}", std::process::id()));
        DirBuilder::new().recursive(true).mode(0o700).create(&folder).map_err(|error| {
            let message =
                format!("cannot create {}: {error}; nothing was changed", folder.display());
            Failure::new(Code::Internal, message, "free up disk space for the keys directory")
        })?;
        let folder = DownloadDir(folder);

        // Try the local nodes first. The first successful download is saved as the main binary,
        // which a rollback installs on local nodes without checking its architecture. It must
        // therefore match this machine.
        nodes.sort_by_key(|(node, found)| {
            (node.connection.login().is_some(), found.running.is_none())
        });
        // `first` is the first successful download, or the latest error if none has succeeded.
        let mut first = Err("no host has one".to_owned());
        let mut architectures = BTreeSet::new();
        for (node, found) in nodes {
            let paths = NodePaths::of(node);
            let architecture = cluster.host.architecture(&paths);
            let architecture = architecture.unwrap_or_else(|| std::env::consts::ARCH.to_owned());
            if architectures.contains(&architecture) {
                continue;
            }
            let name =
                if first.is_ok() { release::file_name(&architecture) } else { "paxos".into() };
            let file = folder.0.join(name);
            let fetched = cluster.host.fetch_executable(&paths, found.running, &file);
            let program = fetched.map_err(Failure::from).and_then(|()| Program::of(&file));
            if program.is_ok() {
                architectures.insert(architecture);
            } else {
                let _ = fs::remove_file(&file);
            }
            first = first.or(program.map_err(|failure| failure.message));
        }
        Ok(first.map(|program| FetchedBinary { program, folder }))
    }

    /// Saves the downloaded binary in the keys directory. Returns `None` and saves nothing if the
    /// download equals `new`, the binary that is being deployed.
    ///
    /// The two are equal if a node already runs `new`, but its binary on disk is damaged. The
    /// damaged file makes the node appear to have another version. The download reads the
    /// executable of the running process instead of that file, and so yields `new`.
    pub(super) fn keep(
        &self,
        cluster: &Cluster,
        new: &Program,
    ) -> Result<Option<Program>, Failure> {
        if self.program == *new {
            return Ok(None);
        }
        self.program.store_copy(&self.folder.0.join("paxos"), &cluster.keys_dir)?;
        Ok(Some(self.program.clone()))
    }
}
