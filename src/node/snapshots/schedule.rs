//! At which slots this node takes a snapshot, and what the snapshot says beside the store's rows.
//!
//! All nodes with a store take theirs at the same slots: so one can be compared with another, and a
//! node that gets a snapshot from a peer can go on at any other peer. The rule therefore uses only
//! what is replicated. From cluster version [`SNAPSHOTS_VERSION`] on the sizes of the entries are
//! added up, and when the sum reaches the store's size, a snapshot is due and the sum
//! starts from 0, whether or not the snapshot can be written. A snapshot that is taken at another
//! slot, in place of a damaged one, holds the sum, so that its next one is due with all others.
//!
//! A node without a store may drop entries once enough stores hold a snapshot of them. An entry of
//! the log says so, and then the node takes a snapshot that has no rows.
//!
//! From cluster version [`COORDINATION_VERSION`] on, such an entry that drops nothing makes a
//! snapshot due on all stores. The leader proposes it to have a quiet cluster compare its stores.

use crate::disk::engine::MemoryEngine;
use crate::disk::snapshots::{Snapshot, SnapshotHead};
use crate::paxos::ballot::{ClusterTime, Slot};
use crate::paxos::configuration::{Configurations, Genesis};
use crate::paxos::message::{Entry, Payload};
use crate::paxos::snapshot::SnapshotPoint;
use crate::store::Store;
use crate::store::bundles::{BUNDLES_MAX, place_to_drop};
use crate::store::versions::{COORDINATION_VERSION, SNAPSHOTS_VERSION};
use bytes::Bytes;
use std::collections::VecDeque;

/// A snapshot covers entries of so many bytes at least. A small store would else be written again
/// and again, and a node applies so many in less than a second when it starts.
pub const SNAPSHOT_AFTER: u64 = 64 << 20;

/// And of what the store and its history take, rounded down to a multiple of the above, so that a
/// store which lost a few bytes is still compared at the same slots. Snapshots then write about as
/// much as the log does. Below cluster version 4 only one part in so many of the store counts.
const STORE_PARTS: u64 = 4;

/// Counted for each slot beside its command. All nodes must count alike, so this never changes.
const SLOT_BYTES: u64 = 64;

/// A snapshot to be written now.
pub(crate) struct Due {
    pub(crate) snapshot: Snapshot,
    /// Once the snapshot is durable, the log needs no entry up to this slot.
    pub(crate) covers: Slot,
}

/// Counts the entries until the next snapshot is due.
pub(crate) struct DueSnapshots {
    genesis: Genesis,
    configurations: Configurations,
    /// Replicated time.
    time: ClusterTime,
    /// As far as a node without a store knows it.
    cluster_version: u16,
    /// Those that a store would keep; only on a node without a store.
    bundles: VecDeque<(u64, Bytes)>,
    /// Bytes of entries since the last snapshot.
    counted: u64,
    counted_min: u64,
    due: Option<Due>,
    /// Nodes without a store may drop entries up to here, as the log says.
    droppable: Slot,
    /// The last entry that asked all stores for a snapshot.
    compared_at: Slot,
}

impl DueSnapshots {
    /// Before the first slot. A snapshot covers at least `after` bytes of entries.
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

    /// The same rule, before the first slot.
    pub(crate) fn anew(&self) -> DueSnapshots {
        DueSnapshots::new(&self.genesis, self.counted_min)
    }

    /// Everything that this snapshot includes is applied.
    pub(crate) fn go_on_from(&mut self, head: SnapshotHead) {
        self.configurations = Configurations::of(self.genesis.window, head.point.configurations);
        self.time = head.time;
        self.cluster_version = head.cluster_version;
        self.bundles = head.bundles.into();
        self.counted =
            if planted!(SnapshotsAtOwnSlots) { self.counted_min / 2 } else { head.counted };
        self.due = None;
    }

    /// From now on this node keeps no store: what only the store knew is remembered here.
    pub(crate) fn go_on_without(&mut self, store: &Store<MemoryEngine>) {
        self.cluster_version = store.cluster_version();
        self.bundles = store.bundles().into();
    }

    /// Something that claims to be a trust bundle was published, and no store remembers it.
    pub(crate) fn published(&mut self, epoch: u64, signed: &Bytes) {
        if self.bundles.len() == BUNDLES_MAX {
            let kept = self.bundles.iter().map(|(_, signed)| signed.clone());
            self.bundles.remove(place_to_drop(kept));
        }
        // A copy: the entry may lie in a much larger buffer.
        self.bundles.push_back((epoch, Bytes::copy_from_slice(signed)));
    }

    /// Replicated time and the cluster version as of the next slot.
    pub(crate) fn reached(&mut self, time: ClusterTime, cluster_version: u16) {
        self.time = time;
        self.cluster_version = self.cluster_version.max(cluster_version);
    }

    /// The next slot was applied, to the store if there is one; `before` is the cluster version
    /// before that.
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
        let is_asked = entry.payload == Payload::TruncationPoint(Slot(1));
        if is_asked {
            self.compared_at = slot;
        }
        match (store, &entry.payload) {
            (Some(_), _) if before < SNAPSHOTS_VERSION => {}
            (Some(store), payload) => {
                self.counted = self.counted.saturating_add(SLOT_BYTES + command_bytes(payload));
                let parts = if before < COORDINATION_VERSION { STORE_PARTS } else { 1 };
                let size = store.bytes() / parts + store.history().bytes_from(0);
                let times = size / self.counted_min.max(1);
                if self.counted >= self.counted_min * times.max(1)
                    || (is_asked && before >= COORDINATION_VERSION)
                {
                    self.counted = 0;
                    self.due =
                        Some(Due { snapshot: self.snapshot(slot, Some(store)), covers: slot });
                }
            }
            (None, Payload::TruncationPoint(first_kept)) if !is_asked => {
                // No node may drop what it has not applied, whatever the entry says.
                let covers = first_kept.previous().min(slot);
                self.due = Some(Due { snapshot: self.snapshot(slot, None), covers });
            }
            (None, _) => {}
        }
    }

    /// The last slot whose entry nodes without a store may drop, as far as the entries say that
    /// this process applied.
    pub(crate) fn droppable(&self) -> Slot {
        self.droppable
    }

    pub(crate) fn compared_at(&self) -> Slot {
        self.compared_at
    }

    /// Bytes of entries since the last snapshot.
    pub(crate) fn counted(&self) -> u64 {
        self.counted
    }

    pub(crate) fn snapshot(&self, slot: Slot, store: Option<&Store<MemoryEngine>>) -> Snapshot {
        let mut configurations = self.configurations.after(slot);
        if planted!(SnapshotWithoutNextMembers) {
            configurations.truncate(1);
        }
        let head = SnapshotHead {
            cluster: self.genesis.cluster,
            point: SnapshotPoint { slot, configurations },
            time: self.time,
            cluster_version: store.map_or(self.cluster_version, Store::cluster_version),
            bundles: store.map_or_else(|| self.bundles.iter().cloned().collect(), Store::bundles),
            counted: 0,
        };
        Snapshot { head, store: store.map(Store::view) }
    }

    /// The snapshot that became due since the last call; the newest, if there were several.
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
    use crate::paxos::ballot::{ClusterId, NodeId, ProposerId, VoterGeneration};
    use crate::paxos::configuration::{Configuration, ConfigurationNumber, Member, Roles};
    use crate::paxos::quorum::QuorumSystem;
    use crate::store::command::SessionId;
    use crate::store::machine::Contents;
    use crate::store::operation::{Command, Operation};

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
        let (mut due, store) = (DueSnapshots::new(&genesis(), 1), store());
        assert_eq!(store.bundles().len(), 1);
        due.go_on_without(&store);
        let payload = Payload::TruncationPoint(Slot(99));
        due.applied(Slot(3), &Entry { payload, ..Entry::noop() }, None, 0);
        let Due { snapshot, covers } = due.take().expect("the log asks for one");
        assert_eq!(snapshot.head.bundles, store.bundles());
        assert_eq!(covers, Slot(3), "the node has applied no more");
        assert!(snapshot.store.is_none() && due.take().is_none());
    }
}
