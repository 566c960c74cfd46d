//! Decides at which slots this node takes a snapshot, and builds the snapshot's header.
//!
//! All stores take their snapshots at the same slots, so that snapshots can be compared and a
//! download can resume from any peer. The schedule therefore depends only on replicated state. From
//! cluster version [`SNAPSHOTS_VERSION`] on, each node sums the sizes of the entries that it
//! applies. When the sum reaches the size of the store, a snapshot is due and the sum is reset,
//! even if writing the snapshot fails.
//!
//! A node may also write an unscheduled snapshot, to replace a damaged file. Such a snapshot
//! records the current sum. A node that loads the snapshot continues from that sum, and so stays on
//! schedule.
//!
//! A node without a store may truncate its log once enough stores hold a snapshot. The leader
//! announces this with a `TruncationPoint` entry, and the node then takes a header-only snapshot.
//!
//! From cluster version [`COORDINATION_VERSION`] on, the entry `TruncationPoint(Slot(1))` has a
//! special meaning. It truncates nothing, and instead asks all stores to take a snapshot. The
//! leader uses it to compare the stores of an idle cluster, where no snapshot would otherwise
//! become due.

use crate::disk::engine::MemoryEngine;
use crate::disk::snapshots::{Snapshot, SnapshotHead};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh_core::paxos::configuration::{Configurations, Genesis};
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::bundles::{BUNDLES_MAX, FEW_BUNDLES_VERSION, obsolete, place_to_drop};
use paxos_ssh_core::store::versions::{COORDINATION_VERSION, SNAPSHOTS_VERSION};
use std::collections::VecDeque;

/// The minimum bytes of entries between two snapshots. Without it, a small store would be rewritten
/// constantly. Replaying this much at startup takes less than a second.
pub const SNAPSHOT_AFTER: u64 = 64 << 20;

/// Below cluster version 4, the interval between snapshots is `store size / STORE_DIVISOR` bytes of
/// entries. From version 4 on, the interval is the full size of the store and its history. A node
/// then writes about as many bytes to snapshots as to its log.
///
/// The interval is rounded down to a multiple of `SNAPSHOT_AFTER`. Rounding keeps a corrupted store
/// on the common schedule even if its size is slightly wrong, so that comparing snapshots can
/// reveal the corruption.
const STORE_DIVISOR: u64 = 4;

/// The overhead counted for each slot, in addition to its command. This must never change, because
/// all nodes have to compute the same sum.
const SLOT_BYTES: u64 = 64;

/// A snapshot to be written now.
pub(crate) struct Due {
    pub(crate) snapshot: Snapshot,
    /// The log can be truncated up to this slot once the snapshot is durable.
    pub(crate) covers: Slot,
}

/// Counts the entries until the next snapshot is due.
pub(crate) struct DueSnapshots {
    genesis: Genesis,
    configurations: Configurations,
    /// Replicated time.
    time: ClusterTime,
    /// The cluster version to put in the header if this node has no store.
    cluster_version: u16,
    /// The trust bundles (signed lists of CAs and revocations) to put in the header if this node
    /// has no store. They are the same bundles that a store would retain.
    bundles: VecDeque<(u64, Bytes)>,
    /// Bytes of entries since the last snapshot.
    counted: u64,
    /// The minimum bytes of entries between two snapshots.
    counted_min: u64,
    due: Option<Due>,
    /// The slot up to which nodes without a store may truncate their logs, according to the applied
    /// `TruncationPoint` entries.
    droppable: Slot,
    /// The slot of the last entry that requested a snapshot from all stores.
    compared_at: Slot,
}

impl DueSnapshots {
    /// Creates the schedule for an empty log. `after` is the minimum bytes of entries between
    /// snapshots.
    pub(crate) fn new(genesis: &Genesis, after: u64) -> DueSnapshots {
        DueSnapshots {
            genesis: genesis.clone(),
            configurations: Configurations::new(genesis),
            time: ClusterTime(0),
            cluster_version: SNAPSHOTS_VERSION,
            bundles: VecDeque::new(),
            counted: 0,
            counted_min: after,
            due: None,
            droppable: Slot(0),
            compared_at: Slot(0),
        }
    }

    /// Creates a schedule with the same parameters, starting again from an empty log.
    pub(crate) fn restarted(&self) -> DueSnapshots {
        DueSnapshots::new(&self.genesis, self.counted_min)
    }

    /// Resumes the schedule from the header of a loaded snapshot.
    pub(crate) fn resume_from(&mut self, head: SnapshotHead) {
        self.configurations = Configurations::of(self.genesis.window, head.point.configurations);
        self.time = head.time;
        self.cluster_version = head.cluster_version;
        self.bundles = head.bundles.into();
        self.counted =
            if planted!(SnapshotsAtOwnSlots) { self.counted_min / 2 } else { head.counted };
        self.due = None;
    }

    /// Copies the fields needed for snapshot headers out of a store that is being dropped.
    pub(crate) fn on_store_dropped(&mut self, store: &Store<MemoryEngine>) {
        self.cluster_version = store.cluster_version();
        self.bundles = store.bundles().into();
    }

    /// Remembers a published trust bundle, valid or not, on a node without a store.
    pub(crate) fn published(&mut self, epoch: u64, signed: &Bytes) {
        if self.bundles.len() == BUNDLES_MAX {
            let kept = self.bundles.iter().map(|(_, signed)| signed.clone());
            self.bundles.remove(place_to_drop(kept));
        }
        // Copy the bytes, so that they do not keep a much larger buffer alive.
        self.bundles.push_back((epoch, Bytes::copy_from_slice(signed)));
        self.drop_obsolete_bundles();
    }

    fn drop_obsolete_bundles(&mut self) {
        if self.cluster_version >= FEW_BUNDLES_VERSION {
            for index in obsolete(self.bundles.make_contiguous()) {
                self.bundles.remove(index);
            }
        }
    }

    /// Records the replicated time and the cluster version for the slot about to be passed to
    /// `applied`.
    #[inline]
    pub(crate) fn reached(&mut self, time: ClusterTime, cluster_version: u16) {
        self.time = time;
        if cluster_version > self.cluster_version {
            self.cluster_version = cluster_version;
            self.drop_obsolete_bundles();
        }
    }

    /// Counts an applied slot, and takes a snapshot if one is due. `before` is the cluster version
    /// before the slot was applied.
    pub(crate) fn applied(
        &mut self,
        slot: Slot,
        entry: &Entry<Bytes>,
        store: Option<&Store<MemoryEngine>>,
        before: u16,
    ) {
        if let Payload::Configuration(configuration) = &entry.payload {
            self.configurations.chosen(slot, configuration.clone());
        }
        if let Payload::TruncationPoint(first_kept) = &entry.payload {
            self.droppable = self.droppable.max(first_kept.previous());
        }
        // This value truncates nothing, and asks all stores for a snapshot.
        let is_requested = entry.payload == Payload::TruncationPoint(Slot(1));
        if is_requested {
            self.compared_at = slot;
        }
        match (store, &entry.payload) {
            // The cluster version does not allow snapshots yet.
            (Some(_), _) if before < SNAPSHOTS_VERSION => {}
            (Some(store), payload) => {
                self.counted = self.counted.saturating_add(SLOT_BYTES + command_bytes(payload));
                // See `STORE_DIVISOR` for how the interval is computed.
                let divisor = if before < COORDINATION_VERSION { STORE_DIVISOR } else { 1 };
                let size = store.bytes() / divisor + store.history().bytes_from(0);
                let multiple = size / self.counted_min.max(1);
                let interval = self.counted_min * multiple.max(1);
                if self.counted >= interval || (is_requested && before >= COORDINATION_VERSION) {
                    self.counted = 0;
                    self.due =
                        Some(Due { snapshot: self.snapshot(slot, Some(store)), covers: slot });
                }
            }
            (None, Payload::TruncationPoint(first_kept)) if !is_requested => {
                // Never truncate past the applied slot, even if the entry allows it.
                let covers = first_kept.previous().min(slot);
                self.due = Some(Due { snapshot: self.snapshot(slot, None), covers });
            }
            (None, _) => {}
        }
    }

    /// Returns the slot up to which nodes without a store may truncate, according to the entries
    /// applied since startup.
    pub(crate) fn droppable(&self) -> Slot {
        self.droppable
    }

    pub(crate) fn compared_at(&self) -> Slot {
        self.compared_at
    }

    /// Returns the bytes of entries since the last snapshot.
    pub(crate) fn counted(&self) -> u64 {
        self.counted
    }

    pub(crate) fn snapshot(&self, slot: Slot, store: Option<&Store<MemoryEngine>>) -> Snapshot {
        let mut configurations = self.configurations.after(slot);
        if planted!(SnapshotWithoutNextMembers) {
            configurations.truncate(1);
        }
        // `counted` is 0 because the sum is reset at a scheduled snapshot. For an unscheduled
        // snapshot, `repair::from_memory` replaces it with the current sum.
        let head = SnapshotHead {
            cluster: self.genesis.cluster,
            point: SnapshotPoint { slot, configurations },
            time: self.time,
            cluster_version: store.map_or(self.cluster_version, Store::cluster_version),
            bundles: store.map_or_else(|| self.bundles.iter().cloned().collect(), Store::bundles),
            counted: 0,
            entry_checksums: Bytes::new(),
        };
        Snapshot { head, store: store.map(Store::view) }
    }

    /// Removes and returns the newest snapshot that has become due since the last call.
    pub(crate) fn take(&mut self) -> Option<Due> {
        self.due.take()
    }
}

fn command_bytes(payload: &Payload<Bytes>) -> u64 {
    match payload {
        Payload::Command(command) => command.len() as u64,
        Payload::Noop | Payload::Configuration(_) | Payload::TruncationPoint(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId, ProposerId, VoterGeneration};
    use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber, Member, Roles};
    use paxos_ssh_core::paxos::quorum::QuorumSystem;
    use paxos_ssh_core::store::command::SessionId;
    use paxos_ssh_core::store::machine::Contents;
    use paxos_ssh_core::store::operation::{Command, Operation};

    fn genesis() -> Genesis {
        let proposer = Some(ProposerId::new(1).unwrap());
        let roles = Roles { proposer, acceptor: Some(VoterGeneration(1)), learner: true };
        let member = Member { name: "node1".into(), address: "a:1".into(), roles };
        let members = [(NodeId(1), member)].into_iter().collect();
        let quorums = QuorumSystem::majority(1).unwrap();
        let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
        Genesis { cluster: ClusterId(1), configuration, window: 10 }
    }

    /// A store with one trust bundle.
    fn store() -> Store<MemoryEngine> {
        let mut store = Store::new(MemoryEngine::new());
        let signed = Bytes::from_static(b"signed");
        let operations =
            [Operation::OpenSession { nonce: 7 }, Operation::PublishBundle { epoch: 4, signed }];
        for (session, operation) in (0..).zip(operations) {
            let command = Command {
                session: SessionId(session),
                sequence: session,
                acknowledged_below: 0,
                principal: "operator".to_owned(),
                requester: None,
                request_id: None,
                operation,
            };
            let contents = Contents { command: Some(command), ..Contents::default() };
            store.apply_slot(Slot(session + 1), ClusterTime(9), &contents);
        }
        store
    }

    #[test]
    fn a_node_that_lost_its_store_by_a_change_of_members_remembers_the_trust_bundles() {
        let mut due = DueSnapshots::new(&genesis(), 1);
        let store = store();
        assert_eq!(store.bundles().len(), 1);
        due.on_store_dropped(&store);
        let payload = Payload::TruncationPoint(Slot(99));
        due.applied(Slot(3), &Entry { payload, ..Entry::noop() }, None, 0);
        let Due { snapshot, covers } = due.take().expect("a snapshot is due");
        assert_eq!(snapshot.head.bundles, store.bundles());
        assert_eq!(covers, Slot(3), "the last applied slot");
        assert!(snapshot.store.is_none() && due.take().is_none());
    }

    #[test]
    fn a_node_without_a_store_forgets_obsolete_trust_bundles_too() {
        let mut due = DueSnapshots::new(&genesis(), 1);
        let epochs = |due: &DueSnapshots| Vec::from_iter(due.bundles.iter().map(|it| it.0));
        let signed = Bytes::from_static(b"signed");
        (1..=5).for_each(|epoch| due.published(epoch, &signed));
        assert_eq!(epochs(&due), [1, 2, 3, 4, 5]);
        due.reached(ClusterTime(1), FEW_BUNDLES_VERSION);
        assert_eq!(epochs(&due), [3, 4, 5]);
        due.published(6, &signed);
        assert_eq!(epochs(&due), [4, 5, 6]);
        for epoch in [6, 6, 4, 6] {
            due.published(epoch, &signed);
            assert_eq!(epochs(&due), [4, 5, 6], "a copy has displaced a bundle");
        }
    }
}
