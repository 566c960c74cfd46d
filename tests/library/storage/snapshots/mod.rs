//! Tests snapshots of the store in a real directory. This file has the fixtures that the tests
//! share.

mod checksums;
mod files;
mod obstacles;
mod set_aside;
mod transfers;

use bytes::Bytes;
use paxos_ssh_core::internal::apply;
use paxos_ssh_core::paxos::ballot::{ClusterId, ClusterTime, NodeId, Slot};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::bundles::BUNDLES_VERSION;
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::files::{Kernel, Storage};
use paxos_ssh_server::disk::snapshots::thread::{DiskSnapshots, open_stepped};
use paxos_ssh_server::disk::snapshots::worker::SnapshotWorker;
use paxos_ssh_server::disk::snapshots::*;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use support::disk::genesis;

const CLUSTER: ClusterId = ClusterId(5);

/// Twelve values of this size fill three blocks of a snapshot file.
const LARGE_VALUE: usize = 256 * 1024;

/// A store with one open session, at the first cluster version that supports snapshots.
struct StoreFixture {
    store: Store<MemoryEngine>,
    session: SessionId,
    sequence: u64,
}

impl StoreFixture {
    fn new() -> StoreFixture {
        let store = Store::new(MemoryEngine::new());
        let mut source = StoreFixture { store, session: SessionId::NONE, sequence: 0 };
        let Outcome::SessionOpened(session) = source.run(Operation::OpenSession { nonce: 1 })
        else {
            panic!("the session did not open");
        };
        source.session = session;
        (2..=BUNDLES_VERSION).for_each(|to| _ = source.run(Operation::RaiseVersion { to }));
        source.run(Operation::PublishBundle { epoch: 7, signed: Bytes::from_static(b"signed") });
        source
    }

    fn run(&mut self, operation: Operation) -> Outcome {
        self.sequence += 1;
        let command = Command {
            session: self.session,
            sequence: self.sequence,
            acknowledged_below: self.sequence,
            principal: "alice".to_owned(),
            requester: None,
            request_id: Some(self.sequence.to_string()),
            operation,
        };
        let slot = self.store.applied().next();
        apply(&mut self.store, slot, ClusterTime(slot.0), Some(command)).unwrap()
    }

    /// Writes a value of `bytes` bytes to the key `keyN`, for each N in `keys`.
    fn put_keys(&mut self, keys: std::ops::Range<u64>, bytes: usize) {
        for key in keys {
            let value = Bytes::from(vec![key as u8; bytes]);
            let key = Bytes::from(format!("key{key}"));
            self.run(Operation::put(key, value, Condition::Always));
        }
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot { head: head(&self.store), store: Some(self.store.view()) }
    }
}

/// Returns the *head* of a snapshot: its metadata, which precedes the rows in the file.
fn head(store: &Store<MemoryEngine>) -> SnapshotHead {
    let Record::Genesis { genesis, .. } = genesis() else { unreachable!() };
    let configurations = vec![(Slot(1), genesis.configuration)];
    SnapshotHead {
        cluster: CLUSTER,
        point: SnapshotPoint { slot: store.applied(), configurations },
        time: store.time(),
        cluster_version: store.cluster_version(),
        bundles: store.bundles(),
        counted: 0,
        entry_checksums: Bytes::new(),
    }
}

/// A node's snapshot storage, with a worker that the test steps manually.
struct SnapshotNode {
    directory: tempfile::TempDir,
    snapshots: DiskSnapshots,
    worker: SnapshotWorker,
    now: Duration,
}

impl SnapshotNode {
    fn with_store() -> SnapshotNode {
        SnapshotNode::on_disk(Arc::new(Kernel))
    }

    /// A node that votes but stores no data. Its snapshots have only the head.
    fn witness() -> SnapshotNode {
        SnapshotNode::open(Arc::new(Kernel), false)
    }

    fn on_disk(storage: Arc<dyn Storage>) -> SnapshotNode {
        SnapshotNode::open(storage, true)
    }

    fn open(storage: Arc<dyn Storage>, keeps_store: bool) -> SnapshotNode {
        let directory = tempfile::tempdir().unwrap();
        let opened = open_stepped(directory.path(), CLUSTER, keeps_store, storage);
        let (snapshots, worker) = opened.unwrap();
        SnapshotNode { directory, snapshots, worker, now: Duration::ZERO }
    }

    /// Runs the worker until it is idle, and returns its events.
    fn run_worker(&mut self) -> Vec<SnapshotEvent> {
        let mut events = Vec::new();
        while self.worker.is_wanted() {
            events.extend(self.worker.step(self.now));
        }
        events
    }

    /// Writes a snapshot and returns its digest.
    fn take(&mut self, snapshot: Snapshot) -> u64 {
        let taken = snapshot.head.point.slot;
        self.snapshots.take(snapshot);
        match self.run_worker()[..] {
            [SnapshotEvent::Taken { slot, digest, bytes, .. }] if slot == taken => {
                assert_eq!(fs::metadata(self.snapshot_path(slot)).unwrap().len(), bytes);
                digest
            }
            ref other => panic!("the snapshot was not taken: {other:?}"),
        }
    }

    /// Reads a chunk of the snapshot at `slot` for a peer. `None` selects the newest snapshot.
    fn read_chunk(&mut self, slot: Option<Slot>, offset: u64) -> SnapshotPiece {
        self.snapshots.read_for_peer(PieceWanted { to: NodeId(9), slot, offset });
        match self.run_worker().into_iter().next() {
            Some(SnapshotEvent::Piece(NodeId(9), chunk)) => chunk,
            other => panic!("no chunk was read: {other:?}"),
        }
    }

    /// Receives a chunk from a peer.
    fn receive(&mut self, chunk: SnapshotPiece) -> SnapshotEvent {
        self.snapshots.receive(chunk);
        self.run_worker().pop().expect("a received chunk produces an event")
    }

    fn snapshot_path(&self, slot: Slot) -> PathBuf {
        self.directory.path().join(format!("{:020}.snapshot", slot.0))
    }

    fn file_names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.directory.path()).unwrap();
        let mut file_names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        file_names.sort();
        file_names
    }
}
