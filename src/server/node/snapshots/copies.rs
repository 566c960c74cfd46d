//! Ensures that enough disks hold the data before logs are truncated.
//!
//! Only learners have a *store*, which is a copy of the key-value data. A node without a store
//! cannot write a snapshot of the data. Before such a node may truncate its log, enough learners
//! must therefore hold a snapshot that covers the entries. The leader checks this. The required
//! number is the size of a phase-2 quorum, or all configured learners if there are fewer. As an
//! exception, one learner is enough if a node without a store is out of disk space.
//!
//! `members/checks.rs` applies a similar rule before a learner is removed: the required number of
//! remaining learners must have durably applied all truncated entries.

use super::comparison::DigestExchange;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::store_copies::copies_needed;
use crate::node::state::world::World;
use crate::telemetry::snapshot_metrics::SnapshotMetrics;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::message::DiskHealth;
use paxos_ssh_interface::log::{error, warn};
use std::collections::BTreeSet;
use std::time::Duration;

/// If the leader's proposal to truncate the logs is not chosen within this time, the leader
/// proposes it again.
const PROPOSE_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// How often the leader checks whether nodes without a store may truncate their logs. The interval
/// is short because a node that reports low disk space has only half a log segment left to write
/// to.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Decides, on the leader, when nodes without a store may truncate their logs.
#[derive(Debug, Default)]
pub(super) struct TruncationPolicy {
    /// When the last check ran.
    checked_at: Duration,
    /// The slot of the last proposed truncation, and the time of the proposal.
    proposed: (Slot, Duration),
    /// The slot of the last *forced* truncation. If a node without a store runs out of disk space,
    /// the leader lets it truncate its log even though too few stores hold a snapshot. This field
    /// is cleared once enough stores hold a snapshot that covers the slot.
    too_few_copies: Option<Slot>,
}

impl TruncationPolicy {
    /// Returns a warning and a hint while too few stores hold the truncated data.
    pub(super) fn problem(&self) -> Option<(String, String)> {
        self.too_few_copies.map(|_| (TOO_FEW_COPIES.into(), MORE_COPIES.into()))
    }

    /// On the leader, finds the newest slot for which enough stores hold identical snapshots, and
    /// proposes truncating the logs up to that slot. `has_space` is whether this node has free disk
    /// space for its own log.
    pub(super) fn tick(
        &mut self,
        has_space: bool,
        comparison: &DigestExchange,
        metrics: &SnapshotMetrics,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        if node.now().saturating_sub(self.checked_at) < POLL_INTERVAL {
            return;
        }
        self.checked_at = node.now();
        let me = node.id();
        let droppable = node.applied.droppable();
        let Some(replica) = node.replica().filter(|replica| replica.is_leading()) else {
            metrics.single_store.set(0);
            self.too_few_copies = None;
            return;
        };

        let governing = replica.governing();
        let followers = replica.followed_by();
        // A recently promoted learner may not have a store yet.
        let keeps_store = |id: &NodeId| {
            if *id == me { node.applied.store().is_some() } else { !network.lacks_store(*id) }
        };
        let mut stores: BTreeSet<NodeId> = governing.learners().filter(keeps_store).collect();
        // The nodes without a store, which need the leader's permission to truncate.
        let storeless: Vec<NodeId> =
            governing.participants().filter(|id| !stores.contains(id)).collect();
        stores.retain(|id| *id == me || followers.contains(id));
        let configured = governing.learners().count();
        let counted = if planted!(OnlyLiveStoresCount) { stores.len() } else { configured };

        // `safe` is the newest snapshot slot that enough stores hold, and `on_any` is the newest
        // that at least one store holds. `on_any` is used only if a node without a store has run
        // out of disk space.
        let safe = comparison.held().agreed(&stores, copies_needed(governing, counted));
        let on_any = comparison.held().agreed(&stores, 1);
        let is_full =
            |id: &NodeId| if *id == me { !has_space } else { is_full(*id, node, network) };
        let forced = if on_any > safe && storeless.iter().any(is_full) { on_any } else { None };
        self.too_few_copies.take_if(|slot| safe >= Some(*slot));
        let has_dropped = droppable.max(replica.truncation_point()) > Slot(0);
        // Warn if the data that these nodes truncate is held by fewer than two live stores.
        let has_single_copy =
            !storeless.is_empty() && stores.len() < 2 && (on_any.is_some() || has_dropped);

        // Do not truncate during a membership change. The change could remove the learners whose
        // snapshots make the truncation safe.
        let may_truncate =
            !storeless.is_empty() && !replica.is_changing() && !comparison.dispute().is_open();
        let (proposed, when) = self.proposed;
        let is_due = |slot: &Slot| *slot > proposed || node.now() >= when + PROPOSE_AGAIN_AFTER;
        if let Some(slot) =
            forced.or(safe).filter(|at| may_truncate && *at > droppable && is_due(at))
        {
            self.proposed = (slot, node.now());
            if forced.is_some() {
                self.too_few_copies = Some(slot);
                error!(%slot, "{TOO_FEW_COPIES}; {MORE_COPIES}");
            } else if has_single_copy {
                warn!(%slot, "only one store will hold the data up to this slot; {MORE_COPIES}");
            }
            network.copies.will_drop(slot);
            if let Some((replica, effects)) = node.protocol() {
                replica.propose_truncation(slot, effects);
            }
        }
        metrics.single_store.set(i64::from(has_single_copy || self.too_few_copies.is_some()));
    }
}

const TOO_FEW_COPIES: &str = "a node that stores no data is out of space for its log, and is \
    dropping entries that too few learners hold";

const MORE_COPIES: &str = "make a backup, and start or add another learner";

/// Returns whether a peer has reported that its log is out of disk space.
fn is_full(peer: NodeId, node: &Node<impl World>, network: &Network<impl Peers>) -> bool {
    network.peers.peer(peer).is_some_and(|peer| peer.disk == DiskHealth::Full)
        || network.peers.spaces(node.now()).any(|(id, space)| id == peer && !space.has_disk)
}
