//! Maintenance commands that the nodes themselves propose, at cluster version 4 and later. Unlike
//! client commands, they have no session or outcome, and are safe to apply twice.

use super::engine::{Engine, Space};
use super::rows::{HISTORY_LIMIT_KEY, decode_pair, pair};
use super::versions::{BUDGET_VERSION, REVISION_JUMP_VERSION};
use super::writer::Writer;
use crate::paxos::ballot::NodeId;

/// A maintenance command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Upkeep {
    /// Announces the cluster version to the nodes that store no data.
    Version(u16),
    /// Frees memory by dropping request IDs that are past their minimum retention period.
    DropRequestIds,
    /// Raises the revision to at least this value after a recovery from quorum loss, so that the
    /// revisions of lost writes are not reused.
    RevisionJump(u64),
    /// Drops the changes before this revision, because the history is too old or too large.
    Compact(u64),
    /// A no-op that lets more leases expire. The store removes only a limited number of expired
    /// leases per log entry, so extra entries are needed when many leases expire at once.
    EndLeases,
    /// Sets the history's memory limit. Before the store applies a slot, it compacts the history if
    /// the history exceeds this limit. Requires cluster version 5.
    HistoryLimit(HistoryLimit),
}

/// The history's memory limit, which is the lowest limit configured on any learner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct HistoryLimit {
    /// The node that set the limit. While this node remains a learner, no other node may raise the
    /// limit.
    pub node: NodeId,
    /// The limit in bytes.
    pub bytes: u64,
}

/// Reads the history's memory limit, if a log entry has set one.
pub(super) fn history_limit(engine: &impl Engine) -> Option<HistoryLimit> {
    let (node, bytes) = engine.peek(Space::Meta, &HISTORY_LIMIT_KEY, decode_pair)?;
    Some(HistoryLimit { node: NodeId(node), bytes })
}

impl<E: Engine> Writer<'_, E> {
    pub(super) fn apply_upkeep(&mut self, upkeep: Upkeep) {
        match upkeep {
            Upkeep::Version(_) | Upkeep::EndLeases => {}
            Upkeep::Compact(keep_from) => self.compact(keep_from),
            Upkeep::HistoryLimit(_) if self.meta.cluster_version < BUDGET_VERSION => {}
            Upkeep::HistoryLimit(HistoryLimit { node, bytes }) => {
                self.put(Space::Meta, &HISTORY_LIMIT_KEY, &pair(node.0, bytes));
            }
            Upkeep::DropRequestIds => self.drop_old_request_ids(),
            Upkeep::RevisionJump(_) if planted!(RevisionsRepeat) => {}
            // Below cluster version `REVISION_JUMP_VERSION`, some nodes may run an older release
            // that ignores this command. All other nodes must then ignore it too, or the stores
            // would diverge.
            //
            // This case can occur if the recovery ran on a node that stores no data, because such a
            // node may not know the cluster version.
            Upkeep::RevisionJump(_) if self.meta.cluster_version < REVISION_JUMP_VERSION => {}
            Upkeep::RevisionJump(to) if to <= self.meta.revision => {}
            Upkeep::RevisionJump(to) => {
                self.meta.revision = to;
                self.clear_history();
                self.restart_leases();
            }
        }
    }
}
