//! Exchanges snapshot digests between nodes, in order to detect *stores* (the nodes' copies of the
//! data) that have diverged.
//!
//! [`super::digests`] evaluates the digests. If the digests for a slot differ, and no digest is
//! shared by a majority of the stores, the stores are *in dispute*. [`super::dispute`] handles that
//! case.
//!
//! [`DigestExchange`] has four jobs:
//!
//! * It sends *reports* ([`StoreClaim`]) to the peers, and records theirs. A node reports the slot
//!   and digest of its newest snapshot, and its *durable slot*: the slot up to which it could
//!   recover its store after a crash.
//! * On the leader, it asks all stores for extra snapshots, so that stores are compared even when
//!   the log grows too slowly to trigger a snapshot.
//! * It decides which snapshots this node may send or accept while a store may be corrupted.
//! * It saves the results that must survive a restart ([`StoreNotes`]).

use super::digests::{HeldSnapshots, REPORT_INTERVAL};
use super::dispute::Dispute;
use super::own::OwnSnapshots;
use crate::disk::snapshots::store_notes::StoreNotes;
use crate::disk::snapshots::{Loaded, Snapshots};
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::store_claim::StoreClaim;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber};
use paxos_ssh_core::paxos::replica::Replica;
use paxos_ssh_interface::log::error;
use std::collections::BTreeSet;
use std::time::Duration;

/// The longest interval between two requests for a comparison. Stores should be compared every
/// hour, and five minutes of that hour are left for writing the snapshots.
const COMPARE_INTERVAL: Duration = Duration::from_secs(55 * 60);

/// The interval between comparisons during a dispute. It is about the time needed to write a large
/// snapshot.
///
/// Only digests for the same slot can be compared. A store that missed the latest snapshot
/// therefore cannot help to form a majority. The leader keeps requesting new snapshots until all
/// up-to-date stores have reported a digest for the same slot.
const DISPUTE_INTERVAL: Duration = Duration::from_secs(60);

/// Sends this node's reports about its store, handles the peers' reports, and requests comparisons.
#[derive(Debug)]
pub(super) struct DigestExchange {
    /// The digests of this node's snapshots, and those that the peers have reported.
    held: HeldSnapshots,
    dispute: Dispute,
    /// When the last periodic report was sent.
    reported_at: Duration,
    /// The number of the configuration from which `held` got its list of learners (the nodes that
    /// have a store).
    learners_from: Option<ConfigurationNumber>,
    /// The state that was last written to disk.
    saved: StoreNotes,
    /// The last report sent about this node's newest snapshot.
    reported_snapshot: Option<StoreClaim>,
    /// The durable slot that was last reported to the peers.
    reported_durable: Option<Slot>,
    /// The slot of the last log entry that asked all stores for a snapshot.
    requested_slot: Slot,
    /// When this node applied the entry at `requested_slot`.
    requested_at: Duration,
    /// The highest slot for which a peer has requested a snapshot. A snapshot at that slot or a
    /// later slot satisfies the request.
    wanted: Option<Slot>,
}

impl DigestExchange {
    /// Restores the state at startup, from the persisted state `saved` and the loaded snapshot, if
    /// any.
    pub(super) fn new(me: NodeId, saved: StoreNotes, loaded: Option<&Loaded>) -> DigestExchange {
        let mut held = HeldSnapshots::new(me, saved.clone());
        if let Some(loaded) = loaded.filter(|loaded| loaded.store.is_some()) {
            held.taken(loaded.head.point.slot, loaded.digest);
        }
        DigestExchange {
            dispute: Dispute::new(held.is_in_doubt()),
            held,
            reported_at: Duration::ZERO,
            learners_from: None,
            saved,
            reported_snapshot: None,
            reported_durable: None,
            requested_slot: Slot(0),
            requested_at: Duration::ZERO,
            wanted: None,
        }
    }

    pub(super) fn held(&self) -> &HeldSnapshots {
        &self.held
    }

    pub(super) fn dispute(&self) -> &Dispute {
        &self.dispute
    }

    /// Records that the store is about to be replaced by the snapshot at `slot` from `source`.
    pub(super) fn begin_copy(&mut self, slot: Slot, source: NodeId, disk: &mut dyn Snapshots) {
        self.held.begin_copy(slot, source);
        self.persist(disk);
    }

    /// Records that a peer's snapshot has replaced the store.
    pub(super) fn copied(&mut self) {
        self.held.copied();
    }

    /// Forgets this node's digests, because its store is gone.
    pub(super) fn forget_own(&mut self) {
        self.held.forget_own();
    }

    /// Handles a peer's report about its store. Returns whether the known digests may have changed.
    pub(super) fn on_claim(
        &mut self,
        from: NodeId,
        claim: StoreClaim,
        disk: &mut dyn Snapshots,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> bool {
        if !node.is_member(from) {
            return false;
        }
        self.update_learners(node, disk);
        match claim {
            StoreClaim::Durable(slot) => {
                network.copies.set_durable(from, slot);
                return false;
            }
            StoreClaim::Wanted(slot) => {
                self.wanted = self.wanted.max(Some(slot));
                return false;
            }
            StoreClaim::Nothing => {
                self.held.forget(from);
                network.copies.set_durable(from, Slot(0));
            }
            StoreClaim::Snapshot(held) => {
                network.copies.has_snapshot(from, held.slot);
                if self.held.on_report(from, held) {
                    log_difference(&node.name(from), held.slot);
                }
            }
        }
        true
    }

    /// Records this node's digest at `slot`, and logs an error for each peer whose digest differs.
    pub(super) fn compare(
        &mut self,
        slot: Slot,
        digest: u64,
        node: &Node<impl World>,
        disk: &mut dyn Snapshots,
    ) {
        self.update_learners(node, disk);
        for peer in self.held.taken(slot, digest) {
            log_difference(&node.name(peer), slot);
        }
    }

    /// Tells `held` which nodes are learners, if the configuration has changed.
    fn update_learners(&mut self, node: &Node<impl World>, disk: &mut dyn Snapshots) {
        let Some(newest) = node.newest() else { return };
        if self.learners_from.replace(newest.number) != Some(newest.number) {
            self.held.set_stores(newest.learners().collect());
            self.update_dispute(node, disk);
        }
    }

    /// Re-evaluates the dispute after the digests have changed, and persists the result.
    pub(super) fn update_dispute(&mut self, node: &Node<impl World>, disk: &mut dyn Snapshots) {
        self.dispute.update(&self.held, node.now());
        self.persist(disk);
    }

    fn persist(&mut self, disk: &mut dyn Snapshots) {
        let saved = self.held.saved_state();
        if saved != self.saved {
            self.saved = saved.clone();
            disk.note(saved);
        }
    }

    /// Updates the dispute, and reports any change to the peers. The log is durable up to slot
    /// `durable`.
    pub(super) fn tick(
        &mut self,
        durable: Slot,
        own: &OwnSnapshots,
        disk: &mut dyn Snapshots,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        self.update_learners(node, disk);
        // A peer that has discarded its store no longer differs from any other store.
        let differing = self.held.differing().keys().chain(self.dispute.parties());
        let discarded: Vec<NodeId> =
            differing.copied().filter(|id| network.lacks_store(*id)).collect();
        for peer in &discarded {
            self.held.forget(*peer);
        }
        if self.dispute.is_open() || !discarded.is_empty() {
            self.update_dispute(node, disk);
        }
        if node.applied.compared_at() > self.requested_slot {
            self.requested_slot = node.applied.compared_at();
            self.requested_at = node.now();
        }
        let recoverable = if node.applied.store().is_some() { durable } else { Slot(0) };
        network.copies.set_durable(node.id(), recoverable);
        network.copies.disputed.clone_from(self.dispute.parties());
        self.report_changes(own, node, network);
    }

    /// Sends the reports that should not wait for the next periodic report.
    fn report_changes(
        &mut self,
        own: &OwnSnapshots,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let dropped = network.copies.dropped(node);
        // Report at once when this store's durable slot passes the slots that other nodes may have
        // truncated, because removing a learner has to wait for that.
        let has_caught_up = self.durable_slot(node, network).is_some_and(|durable| {
            self.reported_durable.is_none_or(|reported| reported < dropped && dropped <= durable)
        });
        if has_caught_up || self.snapshot_report(own, node) != self.reported_snapshot {
            self.report(own, node, network);
        } else if !network.copies.unnotified.is_empty() {
            let newly_connected = std::mem::take(&mut network.copies.unnotified);
            self.report_to(|id| newly_connected.contains(&id), own, node, network);
        }
    }

    /// Returns the report to send about this node's newest snapshot, if any.
    fn snapshot_report(&self, own: &OwnSnapshots, node: &Node<impl World>) -> Option<StoreClaim> {
        let has_store = node.applied.store().is_some();
        let newest = if has_store { self.held.newest() } else { None };
        match newest {
            // A crash could still undo the installation of this snapshot.
            Some(_) if own.is_install_unlogged() => None,
            Some(held) => Some(StoreClaim::Snapshot(held)),
            None => {
                // `Nothing` withdraws the previous report, or tells the peers that the store is
                // missing or outdated.
                let must_withdraw = matches!(self.reported_snapshot, Some(StoreClaim::Snapshot(_)));
                let needs_store = node.lacks_store() || (has_store && node.lacks_entries());
                (must_withdraw || needs_store).then_some(StoreClaim::Nothing)
            }
        }
    }

    /// Returns the durable slot to report, if this node has a store.
    fn durable_slot(&self, node: &Node<impl World>, network: &Network<impl Peers>) -> Option<Slot> {
        node.applied.store().map(|_| network.copies.durable(node.id()))
    }

    /// Sends the periodic report if it is due, and returns whether it was due.
    ///
    /// Other reports, such as the one after each new snapshot, must not reset the timer. The caller
    /// also uses this timer to run `request_snapshots`, which frequent snapshots would otherwise
    /// postpone forever.
    pub(super) fn report_if_due(
        &mut self,
        own: &OwnSnapshots,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> bool {
        let is_due = node.now().saturating_sub(self.reported_at) >= REPORT_INTERVAL;
        if is_due {
            self.reported_at = node.now();
            self.report(own, node, network);
        }
        is_due
    }

    /// Reports this node's newest snapshot and durable slot to all other nodes with a role.
    pub(super) fn report(
        &mut self,
        own: &OwnSnapshots,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        network.copies.unnotified.clear();
        self.report_to(|_| true, own, node, network);
        self.reported_snapshot = self.snapshot_report(own, node);
        self.reported_durable = self.durable_slot(node, network);
    }

    fn report_to(
        &self,
        is_recipient: impl Fn(NodeId) -> bool,
        own: &OwnSnapshots,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let members = node.newest().into_iter().flat_map(Configuration::participants);
        let others: Vec<NodeId> =
            members.filter(|id| *id != node.id() && is_recipient(*id)).collect();
        if others.is_empty() {
            return;
        }
        let durable = self.durable_slot(node, network).map(StoreClaim::Durable);
        for claim in self.snapshot_report(own, node).into_iter().chain(durable) {
            network.send(&others, PeerMessage::Snapshot(claim.message()));
        }
    }

    /// On the leader, makes all stores take a snapshot at the same slot, if a comparison is due or
    /// some node needs a snapshot.
    ///
    /// `wanted_here` is set if this node itself needs a snapshot, and gives the lowest acceptable
    /// slot. On a follower, this function only passes that request on to the leader.
    pub(super) fn request_snapshots(
        &mut self,
        wanted_here: Option<Slot>,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let wanted = self.wanted.take().max(wanted_here);
        let leader = node.replica().and_then(|replica| replica.status().leader);
        let Some(leader) = leader else { return };
        if leader != node.id() {
            if let Some(slot) = wanted_here {
                network.send(&[leader], PeerMessage::Snapshot(StoreClaim::Wanted(slot).message()));
            }
            return;
        }
        let elapsed = node.now().saturating_sub(self.requested_at);
        let is_comparison_due = elapsed >= COMPARE_INTERVAL && self.held.stores().len() > 1;
        // A node needs a snapshot at `slot` or later. Request one if the last requested snapshot is
        // older than that, and a snapshot at the next slot would be recent enough.
        let is_wanted = wanted
            .is_some_and(|slot| self.requested_slot < slot && slot <= node.applied.slot().next());
        let dispute_needs_digests = elapsed >= DISPUTE_INTERVAL && self.lacks_digest(node, network);
        let is_due = is_comparison_due || is_wanted || dispute_needs_digests;
        if is_due && let Some((replica, effects)) = node.protocol() {
            replica.propose_snapshot(effects);
        }
    }

    /// Returns whether there is a dispute, and some up-to-date store has not reported a digest for
    /// the newest snapshot slot.
    fn lacks_digest(&self, node: &Node<impl World>, network: &Network<impl Peers>) -> bool {
        if !self.dispute.is_open() {
            return false;
        }
        let newest = self.held.all().map(|(_, held)| held.slot).max();
        let Some(newest) = newest else { return false };
        let keeps_up = |id: NodeId| {
            let chosen = network.peers.peer(id).and_then(|peer| peer.chosen);
            if id == node.id() {
                return node.applied.store().is_some();
            }
            network.responds(id, node.now()) && !network.lacks_store(id) && chosen >= Some(newest)
        };
        let has_reported =
            |id| self.held.all().any(|(holder, held)| holder == id && held.slot == newest);
        self.held.stores().iter().any(|id| keeps_up(*id) && !has_reported(*id))
    }

    /// Returns whether this node may send peer `to` only *confirmed* snapshots, whose digest is
    /// shared by a majority of the stores. This restriction applies while this node's store is
    /// suspected of being corrupted. It does not apply if the peer needs no store, because such a
    /// peer uses only the snapshot's header.
    pub(super) fn withholds(
        &self,
        to: NodeId,
        node: &Node<impl World>,
        network: &Network<impl Peers>,
    ) -> bool {
        let is_learner = node.newest().is_some_and(|newest| newest.keeps_store(to));
        let is_contested =
            self.dispute.is_open() || self.held.is_in_doubt() || self.held.outvoted_at().is_some();
        let needs_rows = is_learner || !network.lacks_store(to);
        is_contested && needs_rows && !planted!(DisputedSnapshotSent)
    }

    /// Returns the members from which this node must not accept a snapshot with data.
    ///
    /// During a dispute, a recent snapshot may be corrupted. But this node must still be able to
    /// catch up, because its digest may be needed to form a majority. So it accepts snapshots only
    /// from peers whose reports show that they know about the dispute (`is_disputed`). Such a peer
    /// sends only snapshots that a majority has confirmed; see `withholds`.
    ///
    /// As an exception, a node with an outdated configuration ignores the dispute, because it
    /// cannot know whether the dispute has been resolved. It relies on the sender to withhold a
    /// disputed snapshot.
    pub(super) fn excluded_sources(&self, node: &Node<impl World>) -> BTreeSet<NodeId> {
        let mut excluded = self.held.outvoted_peers();
        if self.dispute.is_open()
            && has_current_configuration(node)
            && !planted!(DisputedSnapshotSent)
        {
            let knows_of_dispute =
                |id| self.held.all().any(|(holder, held)| holder == id && held.is_disputed);
            let members = node.newest().into_iter().flat_map(|newest| newest.members().keys());
            excluded.extend(members.filter(|id| **id == node.id() || !knows_of_dispute(**id)));
        }
        excluded
    }

    /// Returns whether the received snapshot `loaded` is in doubt: another store has reported a
    /// different digest for the same slot, and the snapshot's digest is not shared by a majority.
    pub(super) fn contests(&self, loaded: &Loaded, node: &Node<impl World>) -> bool {
        let slot = loaded.head.point.slot;
        loaded.store.is_some()
            && slot > node.applied.slot()
            && has_current_configuration(node)
            && self.held.is_contested((slot, loaded.digest))
            && !planted!(DisputedSnapshotSent)
    }

    /// Returns whether a connected learner might still report a conflicting digest for `slot`.
    pub(super) fn awaits_digests(
        &self,
        slot: Slot,
        node: &Node<impl World>,
        network: &Network<impl Peers>,
    ) -> bool {
        let may_report = |id| network.peers.link(id) == Some(true) && !network.lacks_store(id);
        node.applied.store().is_some()
            && self.held.undecided(slot).any(may_report)
            && !planted!(DisputedEntriesDropped)
    }

    /// Returns whether this node has lost its learner role while its store was disputed. The node
    /// is then about to discard that store.
    pub(super) fn leaves_in_doubt(&self, node: &Node<impl World>) -> bool {
        self.held.is_in_doubt() && !self.held.stores().contains(&node.id())
    }

    /// Records that a peer's snapshot was discarded instead of installed. If this node still has
    /// its original store, undoes `begin_copy`, which marked that store as a copy of the peer's
    /// store.
    pub(super) fn not_installed(&mut self, node: &Node<impl World>, disk: &mut dyn Snapshots) {
        if node.applied.store().is_some() {
            self.held.cancel_copy();
            self.persist(disk);
        }
    }
}

fn has_current_configuration(node: &Node<impl World>) -> bool {
    !node.replica().is_some_and(Replica::is_outdated)
}

/// Logs that a peer's store differs from this node's store.
fn log_difference(peer: &str, slot: Slot) {
    error!(
        peer, %slot,
        "the store of this peer differs from the local store: one of them is damaged; see `paxos \
         status`"
    );
}
