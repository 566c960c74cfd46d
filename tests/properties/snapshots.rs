//! Checks that a snapshot that was reported as complete survives kills and power cuts.
//!
//! The snapshot worker runs without a thread, so that a crash can be placed between any two of its
//! steps.

use crate::power_cut_disk::PowerCutDisk;
use bytes::Bytes;
use paxos_ssh_core::internal::apply;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::configuration::*;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::bundles::BUNDLES_VERSION;
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::files::Storage;
use paxos_ssh_server::disk::snapshots::thread::{DiskSnapshots, open_stepped};
use paxos_ssh_server::disk::snapshots::worker::SnapshotWorker;
use paxos_ssh_server::disk::snapshots::*;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// One step of a generated test.
#[derive(Debug, Clone)]
enum Action {
    /// Changes the store and requests a snapshot.
    RequestSnapshot,
    /// Runs the snapshot worker for this many steps.
    RunWorker(usize),
    /// Allows the deletion of snapshots older than the last one reported as complete.
    ReleaseOldSnapshots,
    /// Kills and restarts the process.
    Kill,
    /// Cuts the power. The random numbers decide which unsynced writes survive.
    PowerCut(Vec<u16>),
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => Just(Action::RequestSnapshot),
        6 => (1_usize..12).prop_map(Action::RunWorker),
        2 => Just(Action::ReleaseOldSnapshots),
        1 => Just(Action::Kill),
        3 => vec(any::<u16>(), 0..20).prop_map(Action::PowerCut),
    ]
}

/// Returns the membership of a cluster with one node.
fn configuration() -> Configuration {
    let proposer = Some(ProposerId::new(1).unwrap());
    let roles = Roles { proposer, acceptor: Some(VoterGeneration(1)), learner: true };
    let member = Member { name: "node1".into(), address: "a:1".into(), roles };
    let members = BTreeMap::from([(NodeId(1), member)]);
    Configuration::new(ConfigurationNumber(1), members, QuorumSystem::majority(1).unwrap()).unwrap()
}

/// A store with one open session, at the first cluster version that supports snapshots.
struct StoreFixture {
    store: Store<MemoryEngine>,
    session: SessionId,
    sequence: u64,
}

impl StoreFixture {
    fn new() -> StoreFixture {
        let store = Store::new(MemoryEngine::new());
        let mut fixture = StoreFixture { store, session: SessionId::NONE, sequence: 0 };
        fixture.apply(Operation::OpenSession { nonce: 1 });
        fixture.session = SessionId(1);
        (2..=BUNDLES_VERSION).for_each(|to| fixture.apply(Operation::RaiseVersion { to }));
        fixture
    }

    fn apply(&mut self, operation: Operation) {
        self.sequence += 1;
        let command = Command {
            session: self.session,
            sequence: self.sequence,
            acknowledged_below: 0,
            principal: "alice".to_owned(),
            requester: None,
            request_id: None,
            operation,
        };
        let slot = self.store.applied().next();
        apply(&mut self.store, slot, ClusterTime(slot.0), Some(command));
    }

    fn write_and_snapshot(&mut self) -> Snapshot {
        let value = Bytes::from(self.sequence.to_string());
        self.apply(Operation::put(value.clone(), value, Condition::Always));
        let configurations = vec![(Slot(1), configuration())];
        let head = SnapshotHead {
            cluster: ClusterId(1),
            point: SnapshotPoint { slot: self.store.applied(), configurations },
            time: self.store.time(),
            cluster_version: self.store.cluster_version(),
            bundles: self.store.bundles(),
            counted: 0,
            entry_checksums: Bytes::new(),
        };
        Snapshot { head, store: Some(self.store.view()) }
    }
}

fn open(disk: &PowerCutDisk) -> (DiskSnapshots, SnapshotWorker) {
    let keeps_store = true;
    open_stepped(Path::new("store"), ClusterId(1), keeps_store, Arc::new(disk.clone())).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn a_completed_snapshot_survives_a_crash(actions in vec(action(), 1..60)) {
        let disk = PowerCutDisk::default();
        let mut fixture = StoreFixture::new();
        // The store's digest at each slot where a snapshot was requested.
        let mut digests = BTreeMap::new();
        let mut last_reported = Slot(0);
        let (mut snapshots, mut worker) = open(&disk);
        for action in actions {
            match action {
                Action::RequestSnapshot => {
                    snapshots.take(fixture.write_and_snapshot());
                    digests.insert(fixture.store.applied(), fixture.store.digest());
                }
                Action::RunWorker(count) => {
                    for _ in 0..count {
                        match worker.step(Duration::ZERO) {
                            Some(SnapshotEvent::Taken { slot, .. }) => last_reported = slot,
                            None => {}
                            Some(other) => panic!("unexpected event: {other:?}"),
                        }
                    }
                }
                Action::ReleaseOldSnapshots => snapshots.keep_from(last_reported),
                Action::Kill | Action::PowerCut(_) => {
                    drop((snapshots, worker));
                    if let Action::PowerCut(numbers) = action {
                        let mut numbers = numbers.into_iter();
                        disk.cut_power(|| numbers.next().unwrap_or(0));
                    }
                    (snapshots, worker) = open(&disk);
                    // Reopening removes the partly written files.
                    let names = disk.list(Path::new("store")).unwrap();
                    let is_complete = |name: &std::ffi::OsString| {
                        name.to_string_lossy().ends_with(".snapshot")
                    };
                    prop_assert!(names.iter().all(is_complete), "{:?}", names);
                    let loaded = snapshots.load_newest(Slot(u64::MAX)).unwrap();
                    let Some(loaded) = loaded else {
                        prop_assert_eq!(last_reported, Slot(0));
                        continue;
                    };
                    let slot = loaded.head.point.slot;
                    prop_assert!(slot >= last_reported, "slot {} < {}", slot, last_reported);
                    prop_assert_eq!(loaded.store.unwrap().digest(), digests[&slot]);
                }
            }
        }
    }
}
