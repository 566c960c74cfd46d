//! How many disks hold the data that logs have dropped.
//!
//! Two decisions rest on it. The leader lets nodes without a store drop entries once min(Q2,
//! configured learners) hold a snapshot of them; and it lets a learner leave once min(Q2, learners
//! that stay) have durably applied all that was dropped (`member_checks`).

use super::NodeSnapshots;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::world::{Peers, World};
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::configuration::Configuration;
use crate::paxos::message::DiskHealth;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tracing::{error, warn};

/// A truncation point that is not chosen within this time is proposed again.
const PROPOSE_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// What the learners have said of their disks.
#[derive(Debug, Default)]
pub(crate) struct StoreCopies {
    /// The last slot that a log may have dropped, or is about to.
    dropped: Slot,
    /// The last slot that each store would include after a crash.
    durable: BTreeMap<NodeId, Slot>,
    /// The nodes whose link came up since this one last told what it holds.
    pub(crate) untold: BTreeSet<NodeId>,
    /// The learners whose stores are in dispute.
    pub(crate) disputed: BTreeSet<NodeId>,
    /// Whether learners report more than their snapshots: they do from cluster version 4 on.
    pub(crate) are_reported: bool,
}

impl StoreCopies {
    /// The last slot that some log may have dropped, as far as this node knows.
    pub(crate) fn dropped(&self, node: &Node<impl World>) -> Slot {
        self.dropped.max(node.applied.droppable()).max(node.dropped())
    }

    /// The last slot that the store of this learner is known to hold durably.
    pub(crate) fn durable(&self, learner: NodeId) -> Slot {
        self.durable.get(&learner).copied().unwrap_or_default()
    }

    pub(super) fn set_durable(&mut self, learner: NodeId, slot: Slot) {
        self.durable.insert(learner, slot);
    }

    /// A learner holds a snapshot of this slot, and so its log drops the entries.
    pub(super) fn has_snapshot(&mut self, learner: NodeId, slot: Slot) {
        self.dropped = self.dropped.max(slot);
        self.set_durable(learner, self.durable(learner).max(slot));
    }

    /// The link to a peer stands. It may have started anew, over another disk.
    pub(crate) fn link_up(&mut self, peer: NodeId) {
        self.durable.remove(&peer);
        self.untold.insert(peer);
    }
}

/// How many stores must hold what the logs drop.
pub(crate) fn copies_needed(members: &Configuration, learners: usize) -> usize {
    members.quorums().phase2().min(learners).max(1)
}

impl NodeSnapshots {
    /// Has the log say, if this node leads, up to where nodes without a store may drop entries: as
    /// far as enough stores hold an equal snapshot. `has_room` is about this node's log.
    pub(super) fn release_entries(
        &mut self,
        has_room: bool,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let (me, droppable) = (node.id(), node.applied.droppable());
        let Some(replica) = node.replica().filter(|replica| replica.is_leading()) else {
            self.numbers.single_store.set(0);
            self.too_few_copies = None;
            return;
        };
        let (governing, followers) = (replica.governing(), replica.followed_by());
        // A node that became a learner while it ran may keep no store yet.
        let keeps_store = |id: &NodeId| {
            if *id == me { node.applied.store().is_some() } else { !network.lacks_store(*id) }
        };
        let mut stores: BTreeSet<NodeId> = governing.learners().filter(keeps_store).collect();
        let waiting: Vec<NodeId> =
            governing.participants().filter(|id| !stores.contains(id)).collect();
        stores.retain(|id| *id == me || followers.contains(id));
        let configured = governing.learners().count();
        let counted = if planted!(OnlyLiveStoresCount) { stores.len() } else { configured };
        let safe = self.held.agreed(&stores, copies_needed(governing, counted));
        let on_any = self.held.agreed(&stores, 1);
        let is_full = |id: &NodeId| if *id == me { !has_room } else { is_full(*id, node, network) };
        let forced = on_any.filter(|_| on_any > safe && waiting.iter().any(is_full));
        self.too_few_copies.take_if(|slot| safe >= Some(*slot));
        let has_dropped = droppable.max(replica.truncation_point()) > Slot(0);
        let is_single =
            !waiting.is_empty() && stores.len() < 2 && (on_any.is_some() || has_dropped);
        // The members that the copies were counted for must be those that will have them.
        let may_move = !waiting.is_empty() && !replica.is_changing() && !self.dispute.is_open();
        let (proposed, when) = self.proposed;
        let is_due = |slot: &Slot| *slot > proposed || node.now() >= when + PROPOSE_AGAIN_AFTER;
        if let Some(slot) = forced.or(safe).filter(|at| may_move && *at > droppable && is_due(at)) {
            self.proposed = (slot, node.now());
            if forced.is_some() {
                self.too_few_copies = Some(slot);
                error!(%slot, "{TOO_FEW_COPIES}; {MORE_COPIES}");
            } else if is_single {
                warn!(%slot, "only one store will hold the data up to this slot; {MORE_COPIES}");
            }
            network.copies.dropped = network.copies.dropped.max(slot);
            if let Some((replica, effects)) = node.protocol() {
                replica.propose_truncation(slot, effects);
            }
        }
        self.numbers.single_store.set(i64::from(is_single || self.too_few_copies.is_some()));
    }
}

pub(super) const TOO_FEW_COPIES: &str =
    "a node without a store has no room for its log, and drops entries that too few stores hold";

pub(super) const MORE_COPIES: &str = "make a backup, and start or add another learner";

/// Whether a peer said that its log has no room left.
fn is_full(peer: NodeId, node: &Node<impl World>, network: &Network<impl Peers>) -> bool {
    network.outlook.peer(peer).is_some_and(|peer| peer.disk == DiskHealth::Full)
        || network.outlook.spaces(node.now()).any(|(id, space)| id == peer && !space.has_disk)
}
