//! Upgrades a cluster to another binary, or rolls it back.
//!
//! The target binary is first recorded in the state file of `paxos-ctl`. An ordinary deployment
//! then sends the binary to all hosts and restarts the nodes one by one, the leader last. If
//! `paxos-ctl` is killed, `resume` or the same command finishes the work.
//!
//! The *cluster version* determines which data formats the nodes may write. It is stored in the log
//! and raised separately (see [`raise`](super::raise)). A binary that does not support the cluster
//! version must never be sent to the hosts, so a rollback is possible only until the version is
//! raised.
//!
//! The state file also records whether the last change was an upgrade or a rollback. Without that
//! record, repeating a failed `rollback` would undo the rollback and return to the newer binary.

use super::raise::reported_or_stored_version;
use super::replaced::{FetchedBinary, download_sources};
use crate::apply::runs::operation::Operation;
use crate::facts::cluster::Cluster;
use crate::facts::found::Facts;
use crate::facts::old_releases::why_too_old;
use crate::host::program::Program;
use crate::host::wait::in_parallel;
use crate::host::{NodePaths, release};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Upgrade,
    Rollback,
}

/// An upgrade or rollback that has been validated but not yet applied.
pub struct ProgramChange {
    direction: Direction,
    /// The target binary.
    pub program: Program,
    /// Local path of the target binary.
    pub binary: PathBuf,
    /// The result of downloading the old binary from the hosts. `None` if no download was needed.
    replaced: Option<Result<FetchedBinary, String>>,
}

impl ProgramChange {
    /// Validates an upgrade to `binary`, which must support the current cluster version.
    pub fn upgrade(cluster: &Cluster, binary: &Path) -> Result<Self, Failure> {
        let binary = std::fs::canonicalize(binary).map_err(|error| {
            let message = format!("cannot find the binary {}: {error}", binary.display());
            Failure::new(
                Code::NotFound,
                message,
                "specify the path of a paxos binary: --binary FILE",
            )
        })?;
        let program = Program::of(&binary)?;
        must_support_version(cluster, &program)?;
        must_fit_hosts(cluster, &binary)?;
        Ok(ProgramChange { direction: Direction::Upgrade, program, binary, replaced: None })
    }

    /// Validates a rollback to the [`previous`] binary.
    pub fn rollback(cluster: &Cluster) -> Result<Self, Failure> {
        let program = previous(cluster)?;
        let binary = program.path(&cluster.keys_dir);
        must_fit_hosts(cluster, &binary)?;
        Ok(ProgramChange { direction: Direction::Rollback, program, binary, replaced: None })
    }

    /// Downloads the old binary from the hosts, to keep it for a later rollback. `facts` must have
    /// been gathered for the target binary, so that they show on which hosts the installed binary
    /// differs from the target.
    pub fn fetch_replaced(&mut self, cluster: &Cluster, facts: &Facts) -> Result<(), Failure> {
        let nodes = download_sources(cluster, facts);
        self.replaced =
            if nodes.is_empty() { None } else { Some(FetchedBinary::from_hosts(cluster, nodes)?) };
        Ok(())
    }

    /// Returns why the old binary could not be downloaded, if the download failed. Without that
    /// binary, this change cannot be rolled back.
    pub fn why_irreversible(&self) -> Option<&str> {
        self.replaced.as_ref()?.as_ref().err().map(String::as_str)
    }

    /// Saves a copy of the target binary and records it in the state file and in `facts`. From then
    /// on, new hosts get it. On failure, the cluster is unchanged.
    pub fn commit(&self, cluster: &Cluster, facts: &mut Facts) -> Result<(), Failure> {
        let program = &self.program;
        let file = &self.binary;
        let keys_dir = &cluster.keys_dir;
        let replaced = self.replaced.as_ref().and_then(|fetched| fetched.as_ref().ok());
        // Keeps another `paxos-ctl` process from writing the state at the same time.
        let _lock = cluster.open_or_make_keys()?;
        let now = cluster.deployed_state()?;
        let state =
            facts.state.as_mut().filter(|it| **it == now).ok_or_else(super::stale_plan_error)?;
        // The target is already recorded, as in a repeated command, so keep `previous` as it is.
        if state.program.as_ref() == Some(program) {
            return program.store_copy(file, keys_dir);
        }
        program.store_copy(file, keys_dir)?;
        // Record the binary that is being replaced, for a later rollback. Use the first of these
        // that exists: the previously recorded target, the binary just downloaded from the hosts,
        // or the binary that was saved earlier.
        let replaced =
            replaced.map(|fetched| fetched.keep(cluster, program)).transpose()?.flatten();
        state.previous = state.program.take().or(replaced).or(state.previous.take());
        state.program = Some(program.clone());
        state.is_back = self.direction == Direction::Rollback;
        // Cancel any pending automatic version raise, which could prevent a rollback.
        state.raise_to = None;
        state.save(keys_dir)?;
        let kept: Vec<&Program> = state.program.iter().chain(&state.previous).collect();
        // Delete the other saved binaries. A failure is ignored, because it only wastes disk space.
        let _ = Program::forget_others(keys_dir, &kept);
        Ok(())
    }

    /// Returns the operation to record in the journal.
    pub fn operation(&self) -> Operation {
        let program = self.program.name();
        let binary = self.binary.clone();
        match self.direction {
            Direction::Upgrade => Operation::Upgrade { program, binary },
            Direction::Rollback => Operation::Rollback { program, binary: Some(binary) },
        }
    }
}

/// Returns the binary that the cluster ran before its last upgrade. After a rollback this is still
/// the same binary, so a second rollback never undoes the first.
pub(crate) fn previous(cluster: &Cluster) -> Result<Program, Failure> {
    let state = cluster.deployed_state()?;
    // `is_back` means that the last change was a rollback, whose target is in `program`.
    let previous = if state.is_back { state.program } else { state.previous };
    let previous = previous.ok_or_else(|| {
        let name = &cluster.topology.cluster;
        let message = format!("no previous binary is recorded for cluster {name}");
        let hint = ctl_hint!("specify the binary instead: {}", "upgrade --binary FILE");
        Failure::new(Code::NotFound, message, hint)
    })?;
    previous.verify_copy(&cluster.keys_dir)?;
    must_support_version(cluster, &previous)?;
    Ok(previous)
}

/// Checks that the release has a binary for every host's architecture.
fn must_fit_hosts(cluster: &Cluster, binary: &Path) -> Result<(), Failure> {
    let nodes = &cluster.topology.nodes;
    let architectures = in_parallel(nodes, |node| cluster.host.architecture(&NodePaths::of(node)));
    for (node, architecture) in nodes.iter().zip(architectures) {
        let Some(architecture) = architecture else { continue };
        let program = release::for_architecture(binary, Some(&architecture));
        if let Some(why) = release::incompatibility(&program, &architecture) {
            let message = format!("{}: {} {why}; nothing was changed", node.name, binary.display());
            let hint = format!(
                "put {} from that release in the same directory",
                release::file_name(&architecture)
            );
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
    }
    Ok(())
}

/// Checks that the binary is recent enough, and supports the current cluster version.
fn must_support_version(cluster: &Cluster, program: &Program) -> Result<(), Failure> {
    if let Some(node) = cluster.topology.nodes.iter().find(|node| node.binary.is_some()) {
        let message = format!("the inventory sets the binary of {} with paxos_binary", node.name);
        let hint = "change paxos_binary and deploy, or remove it from the inventory";
        return Err(Failure::new(Code::BadSettings, message, hint));
    }
    if let Some(why) = why_too_old(&program.version) {
        let message = format!("the binary {} {why}; nothing was changed", program.name());
        let hint = ctl_hint!("specify a newer binary: {}", "upgrade --binary FILE");
        return Err(Failure::new(Code::BadSettings, message, hint));
    }
    let version = reported_or_stored_version(cluster)?;
    let (oldest, newest) = program.cluster_versions;
    if (oldest..=newest).contains(&version) {
        return Ok(());
    }
    let message = format!(
        "{} supports cluster versions {oldest} to {newest}, but cluster {} is at version {version}",
        program.name(),
        cluster.topology.cluster
    );
    let hint = if version > newest {
        format!(
            "the cluster version cannot be lowered, so a rollback is no longer possible: use a \
             binary that supports version {version}"
        )
    } else {
        "upgrade to an intermediate release first".to_owned()
    };
    Err(Failure::new(Code::BadSettings, message, hint))
}
