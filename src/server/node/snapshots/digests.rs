//! Compares the snapshot digests of all stores, to detect a corrupted store.
//!
//! All stores take snapshots at the same slots, and each node reports the digest of its snapshot's
//! data. Different digests for the same slot mean that a store was corrupted by faulty memory, a
//! faulty disk or a bug. This raises an alert, and a node that disagrees with a majority of the
//! stores rebuilds its store. Paxos voting is unaffected, because it does not depend on the store.
//!
//! A store that was installed from a peer's snapshot is a *copy*, and that peer is its *source*. A
//! copy inherits any corruption of its source, so agreement between the two proves nothing. A copy
//! therefore does not count towards a majority. Once it matches a store other than its source, the
//! copy is *confirmed*, and is treated as an ordinary store from then on.

use crate::disk::snapshots::store_notes::StoreNotes;
use crate::formats::peer::store_claim::HeldSnapshot;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// How often a node repeats the report of its newest snapshot. Peers may have missed the last
/// report, or restarted since.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// How many of its own digests this node keeps, for comparison with peers that write their
/// snapshots more slowly.
const OWN_REMEMBERED: usize = 8;

/// The snapshots that each store has reported, with their digests.
#[derive(Debug)]
pub(crate) struct HeldSnapshots {
    me: NodeId,
    /// The learners of the newest configuration.
    stores: BTreeSet<NodeId>,
    /// The slots and digests of this node's recent snapshots, oldest first.
    own: VecDeque<(Slot, u64)>,
    /// The newest snapshot reported by each other learner.
    peers: BTreeMap<NodeId, HeldSnapshot>,
    /// The peers whose store differs from this node's, each with the latest slot at which the
    /// digests differed.
    differing: BTreeMap<NodeId, Slot>,
    /// The peers in `differing` whose store was not a copy when the difference was found. If such a
    /// peer later reports that its store is a copy, it must have replaced the differing store.
    originals: BTreeSet<NodeId>,
    /// The slot and source of the snapshot that this store was copied from. Cleared once another
    /// store confirms the copy.
    copy: Option<(Slot, NodeId)>,
    /// The previous value of `copy`, to be restored if a downloaded snapshot is not installed.
    copy_before: Option<Option<(Slot, NodeId)>>,
    /// The latest slot at which a majority of the stores had the same digest.
    settled_at: Slot,
    /// The latest slot at which a majority of the stores had the same digest as this node.
    confirmed_at: Slot,
}

impl HeldSnapshots {
    /// Creates the state at startup. `saved` is what `saved_state` returned before the restart.
    pub(crate) fn new(me: NodeId, saved: StoreNotes) -> HeldSnapshots {
        let StoreNotes { copy, differing, originals } = saved;
        HeldSnapshots {
            me,
            stores: BTreeSet::new(),
            own: VecDeque::new(),
            peers: BTreeMap::new(),
            differing: if planted!(DisputeForgotten) { BTreeMap::new() } else { differing },
            originals,
            copy,
            copy_before: None,
            settled_at: Slot(0),
            confirmed_at: Slot(0),
        }
    }

    /// Returns the state that must survive a restart.
    pub(crate) fn saved_state(&self) -> StoreNotes {
        let differing = self.differing.iter().filter(|(_, slot)| **slot > self.confirmed_at);
        let differing: BTreeMap<_, _> = differing.map(|(id, at)| (*id, *at)).collect();
        let originals =
            differing.keys().filter(|id| self.originals.contains(id)).copied().collect();
        StoreNotes { copy: self.copy, differing, originals }
    }

    pub(crate) fn stores(&self) -> &BTreeSet<NodeId> {
        &self.stores
    }

    /// Sets the current learners, and forgets the reports of former learners.
    pub(super) fn set_stores(&mut self, stores: BTreeSet<NodeId>) {
        self.peers.retain(|id, _| stores.contains(id));
        self.differing.retain(|id, _| stores.contains(id));
        self.stores = stores;
        self.update_majorities();
    }

    /// Returns this node's newest snapshot.
    pub(crate) fn newest(&self) -> Option<HeldSnapshot> {
        let is_copy = self.copy.is_some();
        let is_disputed = self.is_in_doubt();
        self.own.back().map(|&(slot, digest)| HeldSnapshot { slot, digest, is_copy, is_disputed })
    }

    /// Returns the newest known snapshot of each learner, including this node.
    pub(crate) fn all(&self) -> impl Iterator<Item = (NodeId, HeldSnapshot)> {
        let own = if self.stores.contains(&self.me) { self.newest() } else { None };
        self.peers.iter().map(|(id, held)| (*id, *held)).chain(own.map(|own| (self.me, own)))
    }

    /// Returns whether this node's store has differed from another store, and no majority has
    /// agreed with this node since then.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.differing.values().any(|slot| *slot > self.confirmed_at)
    }

    /// Returns the latest slot at which a majority of the stores agreed with this node, if any.
    pub(super) fn confirmed(&self) -> Option<Slot> {
        Some(self.confirmed_at).filter(|slot| *slot > Slot(0) && !planted!(AgreedSnapshotWithheld))
    }

    /// Returns the other learners that have not yet reported `slot` or a later slot. Empty if a
    /// majority already agrees with this node.
    pub(super) fn undecided(&self, slot: Slot) -> impl Iterator<Item = NodeId> {
        let has_reported =
            move |id: &NodeId| self.peers.get(id).is_some_and(|held| held.slot >= slot);
        let others = self.stores.iter().copied().filter(|id| *id != self.me);
        others.filter(move |id| self.confirmed_at < slot && !has_reported(id))
    }

    /// Records that the store is about to be replaced by the snapshot at `slot` from `source`.
    pub(crate) fn begin_copy(&mut self, slot: Slot, source: NodeId) {
        self.copy_before.get_or_insert(self.copy);
        self.copy = if planted!(CopyIsSecondOpinion) { None } else { Some((slot, source)) };
    }

    /// Records that the peer's snapshot has replaced the store.
    pub(crate) fn copied(&mut self) {
        self.copy_before = None;
    }

    /// Undoes `begin_copy`, because the peer's snapshot was not installed.
    pub(super) fn cancel_copy(&mut self) {
        if let Some(before) = self.copy_before.take() {
            self.copy = before;
        }
    }

    /// Forgets this node's digests, because its store is gone.
    pub(super) fn forget_own(&mut self) {
        self.own.clear();
        self.copy_before = None;
        self.differing.clear();
        self.confirmed_at = Slot(0);
    }

    /// Forgets a peer's digests, because its store is gone.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
        self.differing.remove(&peer);
    }

    /// Returns whether more than half of all stores hold this snapshot. Stores that are unconfirmed
    /// copies do not count towards the majority.
    fn has_majority(&self, held: (Slot, u64)) -> bool {
        let agrees = |peer: &&HeldSnapshot| !peer.is_copy && (peer.slot, peer.digest) == held;
        let is_own =
            self.copy.is_none() && self.stores.contains(&self.me) && self.own.contains(&held);
        let holders = self.peers.values().filter(agrees).count() + usize::from(is_own);
        holders > self.stores.len() / 2
    }

    /// Returns the peers' snapshots that have the same slot but a different digest.
    fn rivals(&self, (slot, digest): (Slot, u64)) -> impl Iterator<Item = (Slot, u64)> {
        let rivals = self.peers.values().filter(move |p| p.slot == slot && p.digest != digest);
        rivals.map(|rival| (rival.slot, rival.digest))
    }

    /// Returns whether a majority has a different digest for the same slot.
    fn is_outvoted(&self, held: (Slot, u64)) -> bool {
        self.rivals(held).any(|rival| self.has_majority(rival))
    }

    /// Returns whether a peer has a different digest for this slot, and the given digest has no
    /// majority.
    pub(super) fn is_contested(&self, held: (Slot, u64)) -> bool {
        self.rivals(held).next().is_some() && !self.has_majority(held)
    }

    /// Returns a slot at which this node's store differs from a majority of the stores, if any.
    pub(super) fn outvoted_at(&self) -> Option<Slot> {
        if !self.stores.contains(&self.me) {
            return None;
        }
        self.own.iter().find(|held| self.is_outvoted(**held)).map(|(slot, _)| *slot)
    }

    /// Returns the peers that differ from a majority of the stores.
    pub(super) fn outvoted_peers(&self) -> BTreeSet<NodeId> {
        let peers = self.peers.iter().filter(|(_, p)| self.is_outvoted((p.slot, p.digest)));
        peers.map(|(id, _)| *id).collect()
    }

    /// Returns the learners that are in dispute. Two learners are in dispute if their stores differ
    /// at some slot, and no majority has agreed at that slot or a later one.
    pub(super) fn disputing(&self) -> BTreeSet<NodeId> {
        let is_open = |slot| slot > self.settled_at;
        let open: Vec<_> = self.all().filter(|(_, held)| is_open(held.slot)).collect();
        let is_party = |(id, held): &&(NodeId, HeldSnapshot)| {
            (held.is_disputed && *id != self.me)
                || open
                    .iter()
                    .any(|(_, other)| other.slot == held.slot && other.digest != held.digest)
        };
        let mut parties: BTreeSet<NodeId> =
            open.iter().filter(is_party).map(|(id, _)| *id).collect();
        if self.stores.contains(&self.me) {
            let differing = self.differing.iter().filter(|(_, slot)| is_open(**slot));
            parties.extend(differing.flat_map(|(id, _)| [*id, self.me]));
        }
        parties
    }

    /// Updates `copy`, `settled_at` and `confirmed_at` from the current digests.
    fn update_majorities(&mut self) {
        if self.copy.is_some_and(|copy| self.is_confirmed(copy)) {
            self.copy = None;
        }
        let reported: BTreeSet<(Slot, u64)> =
            self.all().map(|(_, held)| (held.slot, held.digest)).collect();
        for (slot, digest) in reported {
            if self.has_majority((slot, digest)) {
                self.settled_at = self.settled_at.max(slot);
                if self.own.contains(&(slot, digest)) {
                    self.confirmed_at = self.confirmed_at.max(slot);
                }
            }
        }
    }

    /// Returns whether this node's copy is confirmed, meaning that it matches a store other than
    /// its source.
    ///
    /// There is one exception. If the matching store or the source is itself a copy, the match may
    /// come from a common corrupted ancestor. This node's copy must then match all other stores.
    fn is_confirmed(&self, (copied, source): (Slot, NodeId)) -> bool {
        let agrees = |id: &NodeId| {
            let peer = self.peers.get(id);
            peer.is_some_and(|p| p.slot >= copied && self.own.contains(&(p.slot, p.digest)))
        };
        let is_copy = |id: &NodeId| self.peers.get(id).is_some_and(|peer| peer.is_copy);
        let others = || self.stores.iter().filter(|id| **id != self.me);
        let is_unanimous = others().all(agrees);
        let is_independent = |id: &NodeId| is_unanimous || !(is_copy(id) || is_copy(&source));
        others().any(|id| *id != source && agrees(id) && is_independent(id))
    }

    /// Records a new snapshot of this node. Returns the peers that are newly found to differ.
    pub(crate) fn taken(&mut self, slot: Slot, digest: u64) -> Vec<NodeId> {
        if self.own.len() == OWN_REMEMBERED {
            self.own.pop_front();
        }
        self.own.push_back((slot, digest));
        let at_slot = self.peers.iter().filter(|(_, held)| held.slot == slot);
        let peers: Vec<(NodeId, u64)> = at_slot.map(|(id, held)| (*id, held.digest)).collect();
        let differs = |(peer, theirs): (NodeId, u64)| {
            self.compare(peer, slot, theirs == digest).then_some(peer)
        };
        let differing = peers.into_iter().filter_map(differs).collect();
        self.update_majorities();
        differing
    }

    /// Records a peer's report. Returns whether its store is newly found to differ.
    pub(crate) fn on_report(&mut self, peer: NodeId, held: HeldSnapshot) -> bool {
        if !self.stores.contains(&peer) || self.peers.insert(peer, held) == Some(held) {
            return false;
        }
        // Detect a peer that has replaced its differing store, in case this node missed the report
        // of that. The sign is that the peer's store is a copy now, but was not when it differed.
        // The recorded difference then concerns the old store, so forget it.
        let is_later = self.differing.get(&peer).is_some_and(|slot| *slot < held.slot);
        if is_later && held.is_copy && !held.is_disputed && self.originals.contains(&peer) {
            self.differing.remove(&peer);
        }
        let own = self.own.iter().find(|(slot, _)| *slot == held.slot).copied();
        let differs = own.is_some_and(|(slot, own)| self.compare(peer, slot, own == held.digest));
        self.update_majorities();
        differs
    }

    /// Records the result of a comparison. Returns true if the peer differs and was not known to
    /// differ.
    fn compare(&mut self, peer: NodeId, slot: Slot, is_equal: bool) -> bool {
        match self.differing.get(&peer) {
            // Ignore a delayed report about an older slot.
            Some(later) if *later > slot => false,
            _ if is_equal => {
                self.differing.remove(&peer);
                false
            }
            _ => {
                self.originals.remove(&peer);
                self.originals.retain(|id| self.differing.contains_key(id));
                if self.peers.get(&peer).is_some_and(|held| !held.is_copy) {
                    self.originals.insert(peer);
                }
                self.differing.insert(peer, slot).is_none()
            }
        }
    }

    /// Returns the peers whose store differs from this node's, each with the latest slot at which
    /// the digests differed.
    pub(crate) fn differing(&self) -> &BTreeMap<NodeId, Slot> {
        &self.differing
    }

    /// Returns the newest slot at which at least `needed` of `stores` have the same digest, and
    /// none of them has a different digest.
    pub(super) fn agreed(&self, stores: &BTreeSet<NodeId>, needed: usize) -> Option<Slot> {
        let held = self.all().filter(|(id, _)| stores.contains(id));
        let held: Vec<(Slot, u64)> = held.map(|(_, held)| (held.slot, held.digest)).collect();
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

    fn among(stores: u64) -> HeldSnapshots {
        let mut held = HeldSnapshots::new(ME, StoreNotes::default());
        held.set_stores((1..=stores).map(NodeId).collect());
        held
    }

    fn at(slot: u64, digest: u64) -> HeldSnapshot {
        HeldSnapshot { slot: Slot(slot), digest, is_copy: false, is_disputed: false }
    }

    fn copy_at(slot: u64, digest: u64) -> HeldSnapshot {
        HeldSnapshot { is_copy: true, ..at(slot, digest) }
    }

    #[test]
    fn digests_of_one_slot_are_compared_whichever_comes_first() {
        let mut held = among(3);
        assert!(!held.on_report(PEER, at(10, 7)), "there is nothing to compare it with");
        assert_eq!(held.taken(Slot(10), 8), [PEER]);
        assert!(!held.on_report(PEER, at(10, 7)), "the difference is already known");
        assert!(held.on_report(OTHER, at(10, 9)));
        assert_eq!(held.taken(Slot(20), 5), []);
        assert!(!held.on_report(PEER, at(20, 5)));
        assert_eq!(held.differing(), &BTreeMap::from([(OTHER, Slot(10))]), "it is equal again");
    }

    #[test]
    fn a_late_message_ends_no_dispute() {
        let mut held = among(3);
        held.taken(Slot(10), 7);
        held.taken(Slot(20), 8);
        held.on_report(PEER, at(20, 9));
        held.on_report(PEER, at(10, 7));
        assert_eq!(held.disputing(), BTreeSet::from([ME, PEER]));
    }

    #[test]
    fn a_copy_makes_no_majority_until_another_store_has_agreed_with_it() {
        let mut held = among(3);
        held.taken(Slot(10), 7);
        held.on_report(PEER, at(10, 9));
        held.on_report(OTHER, copy_at(10, 9));
        assert_eq!((held.outvoted_at(), held.disputing().len()), (None, 3));
        held.on_report(OTHER, at(10, 9));
        assert_eq!((held.outvoted_at(), held.disputing().len()), (Some(Slot(10)), 0));
    }

    #[test]
    fn a_dispute_ends_when_the_other_store_was_replaced_while_this_node_was_down() {
        for (differed, is_open) in [(at(10, 9), false), (copy_at(10, 9), true)] {
            let mut before = among(3);
            before.taken(Slot(10), 7);
            before.on_report(PEER, differed);
            let mut held = HeldSnapshots::new(ME, before.saved_state());
            held.set_stores(BTreeSet::from([ME, PEER, OTHER]));
            held.taken(Slot(10), 7);
            held.on_report(OTHER, at(20, 5));
            assert!(held.is_in_doubt());
            held.on_report(PEER, copy_at(20, 5));
            assert_eq!(!held.disputing().is_empty(), is_open, "{differed:?}");
        }
    }

    #[test]
    fn a_snapshot_that_is_not_installed_makes_no_copy() {
        let mut held = among(3);
        held.begin_copy(Slot(10), PEER);
        held.cancel_copy();
        assert_eq!(held.saved_state().copy, None);
        held.begin_copy(Slot(10), PEER);
        held.copied();
        held.begin_copy(Slot(20), OTHER);
        held.cancel_copy();
        assert_eq!(held.saved_state().copy, Some((Slot(10), PEER)));
    }

    #[test]
    fn copies_confirm_each_other_only_when_all_stores_agree() {
        let mut held = among(4);
        held.begin_copy(Slot(10), PEER);
        held.taken(Slot(10), 7);
        for (peer, report) in [(PEER, at(10, 7)), (OTHER, copy_at(10, 7)), (NodeId(4), at(10, 8))] {
            held.on_report(peer, report);
            assert!(held.saved_state().copy.is_some(), "{peer}");
        }
        held.on_report(NodeId(4), copy_at(10, 7));
        assert_eq!(held.saved_state(), StoreNotes::default());
    }

    #[test]
    fn stores_agree_when_enough_hold_an_equal_snapshot_and_none_another() {
        let stores = BTreeSet::from([ME, PEER, OTHER]);
        let mut held = among(3);
        held.taken(Slot(10), 7);
        assert_eq!(held.agreed(&stores, 2), None);
        held.on_report(PEER, at(10, 7));
        assert_eq!(held.agreed(&stores, 2), Some(Slot(10)));
        assert_eq!(held.agreed(&stores, 3), None);
        held.on_report(OTHER, at(10, 8));
        assert_eq!(held.agreed(&stores, 2), None, "one of them is damaged");
        let without = BTreeSet::from([ME, PEER]);
        assert_eq!(held.agreed(&without, 2), Some(Slot(10)), "the damaged node is down");
        // Only one of the stores has taken the next snapshot so far.
        held.on_report(PEER, at(20, 9));
        assert_eq!(held.agreed(&without, 2), None);
        held.taken(Slot(20), 9);
        assert_eq!(held.agreed(&without, 2), Some(Slot(20)));
    }
}
