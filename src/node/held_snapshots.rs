//! Which snapshots the nodes with a store hold, and whether the stores are equal.
//!
//! All stores take their snapshots at the same slots, and each node tells the others the digest of
//! its rows. Two digests of one slot that differ mean that a store is damaged: memory or a disk
//! changed data, or a program has a defect. That is an alarm, and a node that differs from a
//! majority of the stores rebuilds its own. Votes do not depend on a store.

use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::configuration::Configuration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// So many of this node's own digests are remembered, for peers that write their snapshots more
/// slowly.
const OWN_REMEMBERED: usize = 8;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct HeldSnapshots {
    /// Of this node, the oldest first.
    own: VecDeque<(Slot, u64)>,
    /// The one that the store was loaded from. It is compared, and not told.
    loaded: Option<(Slot, u64)>,
    /// The newest of each peer.
    peers: BTreeMap<NodeId, (Slot, u64)>,
    /// The peers whose store differs from this node's, and the last slot at which it did.
    differing: BTreeMap<NodeId, Slot>,
}

impl HeldSnapshots {
    /// The newest one of this node in this life of its process.
    pub(super) fn newest(&self) -> Option<(Slot, u64)> {
        self.own.back().copied()
    }

    /// The store was loaded from this snapshot.
    pub(super) fn loaded(&mut self, slot: Slot, digest: u64) {
        self.loaded = Some((slot, digest));
    }

    /// This node's store is gone.
    pub(super) fn forget_own(&mut self) {
        *self =
            HeldSnapshots { peers: std::mem::take(&mut self.peers), ..HeldSnapshots::default() };
    }

    /// Forgets the peers that differed, and have discarded their store since.
    pub(super) fn forget_discarded(&mut self, lacks_store: impl Fn(NodeId) -> bool) {
        for (peer, _) in self.differing.extract_if(.., |peer, _| lacks_store(*peer)) {
            self.peers.remove(&peer);
        }
    }

    /// Whether more than half of the stores agree on another digest for this slot.
    fn is_outvoted(&self, (slot, digest): (Slot, u64), stores: &BTreeSet<NodeId>) -> bool {
        let told = || stores.iter().filter_map(|id| self.peers.get(id));
        let mut others = told().filter(|other| other.0 == slot && other.1 != digest);
        others.any(|other| told().filter(|held| *held == other).count() > stores.len() / 2)
    }

    /// A slot at which this node, which is one of these stores, differs from a majority of them.
    pub(super) fn outvoted_at(&self, stores: &BTreeSet<NodeId>) -> Option<Slot> {
        let mut own = self.own.iter().chain(&self.loaded);
        own.find(|held| self.is_outvoted(**held, stores)).map(|(slot, _)| *slot)
    }

    /// Whether two learners hold different snapshots of one slot, and no majority holds an equal
    /// one of that slot or a later one.
    pub(super) fn is_disputed(
        &self,
        me: NodeId,
        members: &Configuration,
        is_current: impl Fn(NodeId) -> bool,
    ) -> bool {
        let of = |id| if id == me { self.newest() } else { self.peers.get(&id).copied() };
        let all = || members.learners().filter_map(|id| Some((id, of(id)?)));
        let has_majority = |held| {
            all().filter(|(_, other)| *other == held).count() > members.learners().count() / 2
        };
        let counts = |id| id == me || is_current(id);
        all().any(|(one, (slot, digest))| {
            all().any(|(other, held)| held.0 == slot && held.1 != digest && counts(other))
                && counts(one)
                && !all().any(|(_, held)| held.0 >= slot && has_majority(held))
        })
    }

    /// The peers that differ from a majority of these stores.
    pub(super) fn outvoted_peers(&self, stores: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let peers = self.peers.iter().filter(|(_, held)| self.is_outvoted(**held, stores));
        peers.map(|(id, _)| *id).collect()
    }

    /// This node holds one more. Answers the peers whose store turns out to differ.
    pub(super) fn taken(&mut self, slot: Slot, digest: u64) -> Vec<NodeId> {
        if self.own.len() == OWN_REMEMBERED {
            self.own.pop_front();
        }
        self.own.push_back((slot, digest));
        let at_slot = self.peers.iter().filter(|(_, (held, _))| *held == slot);
        let peers: Vec<(NodeId, u64)> = at_slot.map(|(id, (_, digest))| (*id, *digest)).collect();
        let differs = |(peer, theirs): (NodeId, u64)| {
            self.compare(peer, slot, theirs == digest).then_some(peer)
        };
        peers.into_iter().filter_map(differs).collect()
    }

    /// A peer tells what it holds. Answers whether its store turns out to differ.
    pub(super) fn told(&mut self, peer: NodeId, slot: Slot, digest: u64) -> bool {
        self.peers.insert(peer, (slot, digest));
        let own = self.own.iter().find(|(held, _)| *held == slot).copied();
        own.is_some_and(|(_, own)| self.compare(peer, slot, own == digest))
    }

    /// Answers whether it is news that the two differ.
    fn compare(&mut self, peer: NodeId, slot: Slot, is_equal: bool) -> bool {
        if is_equal {
            self.differing.remove(&peer);
            return false;
        }
        self.differing.insert(peer, slot).is_none()
    }

    /// The peers whose store differs from this node's, and the last slot at which it did.
    pub(super) fn differing(&self) -> &BTreeMap<NodeId, Slot> {
        &self.differing
    }

    /// The newest slot at which at least `needed` of these stores hold an equal snapshot, and none
    /// of them holds another. `me` is this node.
    pub(super) fn agreed(
        &self,
        me: NodeId,
        stores: &BTreeSet<NodeId>,
        needed: usize,
    ) -> Option<Slot> {
        let own = self.newest().map(|held| (me, held));
        let held = self.peers.iter().map(|(id, held)| (*id, *held)).chain(own);
        let held: Vec<(Slot, u64)> =
            held.filter(|(id, _)| stores.contains(id)).map(|(_, held)| held).collect();
        let is_agreed = |(slot, digest): &&(Slot, u64)| {
            let at_slot = || held.iter().filter(|(other, _)| other == slot);
            at_slot().all(|(_, other)| other == digest) && at_slot().count() >= needed
        };
        held.iter().filter(is_agreed).map(|(slot, _)| *slot).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);
    const OTHER: NodeId = NodeId(3);

    #[test]
    fn digests_of_one_slot_are_compared_whichever_comes_first() {
        let mut held = HeldSnapshots::default();
        assert!(!held.told(PEER, Slot(10), 7), "there is nothing to compare it with");
        assert_eq!(held.taken(Slot(10), 8), [PEER]);
        assert!(!held.told(PEER, Slot(10), 7), "that is known");
        assert!(held.told(OTHER, Slot(10), 9));
        assert_eq!(held.taken(Slot(20), 5), []);
        assert!(!held.told(PEER, Slot(20), 5));
        assert_eq!(held.differing(), &BTreeMap::from([(OTHER, Slot(10))]), "it is equal again");
    }

    #[test]
    fn stores_agree_when_enough_hold_an_equal_snapshot_and_none_another() {
        let stores = BTreeSet::from([ME, PEER, OTHER]);
        let mut held = HeldSnapshots::default();
        held.taken(Slot(10), 7);
        assert_eq!(held.agreed(ME, &stores, 2), None);
        held.told(PEER, Slot(10), 7);
        assert_eq!(held.agreed(ME, &stores, 2), Some(Slot(10)));
        assert_eq!(held.agreed(ME, &stores, 3), None);
        held.told(OTHER, Slot(10), 8);
        assert_eq!(held.agreed(ME, &stores, 2), None, "one of them is damaged");
        let without = BTreeSet::from([ME, PEER]);
        assert_eq!(held.agreed(ME, &without, 2), Some(Slot(10)), "it does not live");
        // The next one is not everywhere yet.
        held.told(PEER, Slot(20), 9);
        assert_eq!(held.agreed(ME, &without, 2), None);
        held.taken(Slot(20), 9);
        assert_eq!(held.agreed(ME, &without, 2), Some(Slot(20)));
    }
}
