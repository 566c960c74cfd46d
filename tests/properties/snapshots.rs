//! Checks that a snapshot that was reported as complete survives kills and power cuts.

use crate::power_disk::PowerDisk;
use bytes::Bytes;
use paxos_ssh::disk::engine::MemoryEngine;
use paxos_ssh::disk::files::Storage;
use paxos_ssh::disk::snapshots::thread::{DiskSnapshots, open_stepped};
use paxos_ssh::disk::snapshots::worker::SnapshotWorker;
use paxos_ssh::disk::snapshots::*;
use paxos_ssh::internal::store::{Command, Operation, apply};
use paxos_ssh::paxos::ballot::*;
use paxos_ssh::paxos::configuration::*;
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::snapshot::SnapshotPoint;
use paxos_ssh::store::Store;
use paxos_ssh::store::bundles::BUNDLES_VERSION;
use paxos_ssh::store::command::{Condition, SessionId};
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// One step of a generated test.
#[derive(Debug, Clone)]
enum Deed {
    /// Changes the store and requests a snapshot.
    Take,
    /// Runs the snapshot worker for this many steps.
    Steps(usize),
    /// Allows the deletion of snapshots older than the last one reported as complete.
    Keep,
    /// Kills and restarts the process.
    Kill,
    /// Cuts the power. The random numbers decide which unsynced writes survive.
    PowerCut(Vec<u16>),
}

fn deed() -> impl Strategy<Value = Deed> {
    prop_oneof![
        4 => Just(Deed::Take),
        6 => (1_usize..12).prop_map(Deed::Steps),
        2 => Just(Deed::Keep),
        1 => Just(Deed::Kill),
        3 => vec(any::<u16>(), 0..20).prop_map(Deed::PowerCut),
    ]
}

fn configuration() -> Configuration {
    let proposer = Some(ProposerId::new(1).unwrap());
    let roles = Roles { proposer, acceptor: Some(VoterGeneration(1)), learner: true };
    let member = Member { name: "node1".into(), address: "a:1".into(), roles };
    let members = BTreeMap::from([(NodeId(1), member)]);
    Configuration::new(ConfigurationNumber(1), members, QuorumSystem::majority(1).unwrap()).unwrap()
}

struct Client {
    store: Store<MemoryEngine>,
    session: SessionId,
    sequence: u64,
}

impl Client {
    fn new() -> Client {
        let store = Store::new(MemoryEngine::new());
        let mut client = Client { store, session: SessionId::NONE, sequence: 0 };
        client.run(Operation::OpenSession { nonce: 1 });
        client.session = SessionId(1);
        (2..=BUNDLES_VERSION).for_each(|to| client.run(Operation::RaiseVersion { to }));
        client
    }

    fn run(&mut self, operation: Operation) {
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

    fn snapshot(&mut self) -> Snapshot {
        let value = Bytes::from(self.sequence.to_string());
        self.run(Operation::put(value.clone(), value, Condition::Always));
        let configurations = vec![(Slot(1), configuration())];
        let head = SnapshotHead {
            cluster: ClusterId(1),
            point: SnapshotPoint { slot: self.store.applied(), configurations },
            time: self.store.time(),
            cluster_version: self.store.cluster_version(),
            bundles: self.store.bundles(),
            counted: 0,
        };
        Snapshot { head, store: Some(self.store.view()) }
    }
}

fn open(disk: &PowerDisk) -> (DiskSnapshots, SnapshotWorker) {
    open_stepped(Path::new("store"), ClusterId(1), true, Arc::new(disk.clone())).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn a_snapshot_that_was_reported_is_there_after_a_crash(deeds in vec(deed(), 1..60)) {
        let disk = PowerDisk::default();
        let mut client = Client::new();
        // The store's digest at each slot where a snapshot was requested.
        let mut digests = BTreeMap::new();
        let mut reported = Slot(0);
        let (mut snapshots, mut worker) = open(&disk);
        for deed in deeds {
            match deed {
                Deed::Take => {
                    snapshots.take(client.snapshot());
                    digests.insert(client.store.applied(), client.store.digest());
                }
                Deed::Steps(count) => {
                    for _ in 0..count {
                        match worker.step(Duration::ZERO) {
                            Some(SnapshotEvent::Taken { slot, .. }) => reported = slot,
                            None => {}
                            Some(other) => panic!("nothing fails here: {other:?}"),
                        }
                    }
                }
                Deed::Keep => snapshots.keep_from(reported),
                Deed::Kill | Deed::PowerCut(_) => {
                    drop((snapshots, worker));
                    if let Deed::PowerCut(draws) = deed {
                        let mut draws = draws.into_iter();
                        disk.cut_power(|| draws.next().unwrap_or(0));
                    }
                    (snapshots, worker) = open(&disk);
                    let names = disk.list(Path::new("store")).unwrap();
                    let is_whole = |name: &std::ffi::OsString| {
                        name.to_string_lossy().ends_with(".snapshot")
                    };
                    prop_assert!(names.iter().all(is_whole), "{:?}", names);
                    let loaded = snapshots.load_newest(Slot(u64::MAX)).unwrap();
                    let Some(loaded) = loaded else {
                        prop_assert_eq!(reported, Slot(0));
                        continue;
                    };
                    let slot = loaded.head.point.slot;
                    prop_assert!(slot >= reported, "{} of {}", slot, reported);
                    prop_assert_eq!(loaded.store.unwrap().digest(), digests[&slot]);
                }
            }
        }
    }
}
