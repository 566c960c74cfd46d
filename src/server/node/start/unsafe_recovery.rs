//! Applies an *unsafe recovery* to this node's log. Such a recovery restarts a cluster from its
//! surviving nodes after a permanent loss of quorum. See
//! [`paxos_ssh_core::paxos::members::unsafe_recovery`].
//!
//! The recovery is described by a file in the data directory. The node applies the file durably at
//! startup, before it responds to any message, and then removes the file. Applying is idempotent,
//! so a crash before the removal is harmless.

use super::genesis::{FoundingError, append, consumed, read_optional};
use crate::disk::LogEvent;
use crate::disk::log::DiskLog;
use crate::formats::log::recovery_file::{RECOVERY_FILE, decode_recovery};
use crate::node::rollback::identity;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::members::unsafe_recovery::{
    UnsafeRecovery, UnsafeRecoveryError, recovery_records,
};
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_interface::log::warn;
use std::path::Path;
use std::sync::mpsc::Receiver;

/// Applies the recovery file in `data_dir`, if there is one, to the log of node `me`.
///
/// # Errors
/// Fails if the file is unusable or does not match this log. The log is then unchanged.
pub fn take_up(
    data_dir: &Path,
    me: NodeId,
    log: &mut DiskLog,
    recovered: &mut Recovered<Bytes>,
    durable: &Receiver<LogEvent>,
) -> Result<(), FoundingError> {
    let path = data_dir.join(RECOVERY_FILE);
    let Some(text) = read_optional(&path)? else { return Ok(()) };
    let recovery = decode_recovery(&text)
        .map_err(|source| FoundingError::RecoveryFile { path: path.clone(), source })?;
    let records = records(recovered, me, &recovery)
        .map_err(|source| FoundingError::UnsafeRecovery { path: path.clone(), source })?;
    if !records.is_empty() {
        append(records, log, recovered, durable)?;
        warn!(
            taken_over_to = %recovery.last, configuration = recovery.configuration.number.0,
            "unsafe recovery: the cluster continues with the surviving nodes"
        );
    }
    // Delete the file `log/identity`, from which the node could conclude that its log may have been
    // rolled back. The node would then wait to check the log with its peers, which may be lost. The
    // operator has chosen this log, so that check is not needed.
    let directory = data_dir.join("log");
    identity::forget(&directory).map_err(|source| FoundingError::Io {
        action: "delete the identity of",
        path: directory,
        source,
    })?;
    consumed(&path)
}

/// Returns the log records that apply the recovery.
///
/// This node may be unable to vote, because its log has lost promises or because it was never a
/// voter. If the recovery lists such a node as a voter, the first records make it a voter. These
/// records contain the voter generation (log ID) that the recovery assigns to the node.
fn records(
    recovered: &Recovered<Bytes>,
    me: NodeId,
    recovery: &UnsafeRecovery<Bytes>,
) -> Result<Vec<Record<Bytes>>, UnsafeRecoveryError> {
    let listed_generation =
        recovery.configuration.member(me).and_then(|member| member.roles.acceptor);
    let has_no_vote = recovered.fenced || recovered.generation.is_none();
    let generation = match listed_generation {
        Some(generation) if has_no_vote && listed_generation != recovered.generation => generation,
        _ => return recovery_records(recovered, me, recovery),
    };
    let voter = Record::Voter(generation);
    let promise = Record::Promised(recovered.promised);
    // Compute the recovery's own records from the state in which this node is already a voter.
    let mut as_voter = recovered.clone();
    as_voter.replay(voter.clone()).map_err(|_| UnsafeRecoveryError::NoGenesis)?;
    Ok([vec![voter, promise], recovery_records(&as_voter, me, recovery)?].concat())
}

/// Returns whether a recovery file in `data_dir` makes node `me` a learner. An unusable file is
/// ignored here, and reported later by `take_up`.
pub(crate) fn makes_learner(data_dir: &Path, me: NodeId) -> bool {
    let text = read_optional(&data_dir.join(RECOVERY_FILE)).ok().flatten();
    let recovery = text.and_then(|text| decode_recovery(&text).ok());
    recovery.is_some_and(|recovery| recovery.configuration.keeps_store(me))
}
