//! Tests writing and loading snapshot files, including damaged files and disk errors.

use super::{CLUSTER, LARGE_VALUE, SnapshotNode, StoreFixture, head};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId, Slot};
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_server::disk::files::{Handle, Kernel};
use paxos_ssh_server::disk::snapshots::reader::{SnapshotError, check};
use paxos_ssh_server::disk::snapshots::thread::open;
use paxos_ssh_server::disk::snapshots::*;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::fs;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::time::Duration;
use support::disk::{Faults, WAIT_TIMEOUT, beat_of, faulty};

#[test]
fn a_store_loaded_from_a_snapshot_behaves_like_the_original() {
    let mut source = StoreFixture::new();
    source.put_keys(0..12, LARGE_VALUE);
    source.put_keys(0..500, 10);
    source.put_keys(20..32, LARGE_VALUE);
    let slot = source.store.applied();
    let mut node = SnapshotNode::with_store();
    let digest = node.take(source.snapshot());
    let checked = check(&node.snapshot_path(slot)).unwrap();
    assert_eq!((checked.digest, checked.keys), (digest, 500));
    assert_eq!(checked.revision, Some(524), "each put created a revision");
    assert_eq!((checked.row_bytes, &checked.head), (source.store.bytes(), &head(&source.store)));

    // `load_newest` considers only snapshots up to the given slot.
    assert!(node.snapshots.load_newest(Slot(slot.0 - 1)).unwrap().is_none());
    let loaded = node.snapshots.load_newest(slot).unwrap().unwrap();
    assert_eq!(loaded.head, head(&source.store));
    let store = loaded.store.expect("the node keeps a store");
    let (session, sequence) = (source.session, source.sequence);
    let mut restored = StoreFixture { store, session, sequence };
    // In both stores, a retry gets its original outcome and a new write gets the next revision.
    for source in [&mut source, &mut restored] {
        source.put_keys(3..7, 100);
        let epoch = source.store.revision();
        source.run(Operation::PublishBundle { epoch, signed: Bytes::from_static(b"next") });
    }
    assert_eq!(source.store.digest(), restored.store.digest());
    assert_eq!(source.store.bytes(), restored.store.bytes());
    assert_eq!(source.store.bundles(), restored.store.bundles());
    let mut other = SnapshotNode::with_store();
    assert_eq!(node.take(restored.snapshot()), other.take(source.snapshot()));
    let files =
        [&node, &other].map(|node| fs::read(node.snapshot_path(source.store.applied())).unwrap());
    assert!(files[0] == files[1], "equal stores have equal files");
}

#[test]
fn damage_at_any_byte_is_detected_and_an_older_snapshot_is_used() {
    let mut source = StoreFixture::new();
    let mut node = SnapshotNode::with_store();
    node.take(source.snapshot());
    let first = source.store.applied();
    source.put_keys(0..3, 20);
    node.take(source.snapshot());
    let path = node.snapshot_path(source.store.applied());
    let original = fs::read(&path).unwrap();
    for at in 0..original.len() {
        let mut bytes = original.clone();
        bytes[at] ^= 1 << (at % 8);
        fs::write(&path, &bytes).unwrap();
        assert!(check(&path).is_err(), "byte {at} of {}", original.len());
        fs::write(&path, &original[..at]).unwrap();
        assert!(check(&path).is_err(), "cut at byte {at} of {}", original.len());
    }
    fs::write(&path, [&original[..], b"x"].concat()).unwrap();
    let error = check(&path).unwrap_err().to_string();
    let expected = format!("{} is damaged at byte {}", path.display(), original.len());
    assert!(error.starts_with(&expected), "{error}");

    // The node falls back to an older snapshot, and sends no peer the damaged one.
    let loaded = node.snapshots.load_newest(Slot(u64::MAX)).unwrap().unwrap();
    assert_eq!(loaded.head.point.slot, first);
    assert!(node.file_names().iter().any(|name| name.ends_with(".damaged")));
    assert_eq!(node.read_chunk(None, 0).bytes.len(), 0);
    assert_eq!(node.read_chunk(None, 0).slot, first);
}

/// Another thread verifies the file while its rows are loaded.
#[test]
fn a_large_snapshot_is_loaded_completely_or_rejected() {
    let mut source = StoreFixture::new();
    source.put_keys(0..80, LARGE_VALUE);
    let (mut node, slot) = (SnapshotNode::with_store(), source.store.applied());
    let digest = node.take(source.snapshot());
    let store = node.snapshots.load_newest(slot).unwrap().unwrap().store.unwrap();
    assert_eq!(
        SnapshotNode::with_store().take(StoreFixture { store, ..source }.snapshot()),
        digest
    );

    let path = node.snapshot_path(slot);
    let mut bytes = fs::read(&path).unwrap();
    bytes[70 * LARGE_VALUE] ^= 1;
    fs::write(&path, bytes).unwrap();
    let error = node.snapshots.load_newest(slot).unwrap_err().to_string();
    assert!(error.contains("the checksum of a block does not match"), "{error}");
}

/// A disk that records the size of its largest write.
#[derive(Default)]
struct LargestWrite(AtomicUsize);

impl Faults for LargestWrite {
    fn write(&self, file: &dyn Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.fetch_max(bytes.len(), Ordering::Relaxed);
        file.write(bytes, offset)
    }
}

#[test]
fn writes_are_small_unless_the_log_is_very_busy_or_idle() {
    let mut source = StoreFixture::new();
    source.put_keys(0..12, LARGE_VALUE);
    // Writes the snapshot after `logged` bytes were added to the log, with each step taking
    // `step_time`. Returns the size of the largest write, and the file.
    let write = |logged, step_time: Duration| {
        let largest = Arc::new(LargestWrite::default());
        let mut node = SnapshotNode::on_disk(faulty(Arc::clone(&largest)));
        node.snapshots.logged(logged);
        node.snapshots.take(source.snapshot());
        while node.worker.step(node.now).is_none() {
            node.now += step_time;
        }
        let file = fs::read(node.snapshot_path(source.store.applied())).unwrap();
        (largest.0.load(Ordering::Relaxed), file)
    };
    let (largest, file) = write(0, Duration::ZERO);
    assert_eq!(largest, 128 << 10);
    let (busy_log, quiet_log) = (write(8 << 20, Duration::ZERO), write(0, Duration::from_secs(1)));
    for (largest, other) in [busy_log, quiet_log] {
        assert!(largest > PIECE_BYTES && other == file, "{largest} bytes");
    }
}

#[test]
fn a_snapshot_of_another_cluster_or_an_unknown_version_is_rejected() {
    let source = StoreFixture::new();
    let mut node = SnapshotNode::with_store();
    let mut snapshot = source.snapshot();
    snapshot.head.cluster = ClusterId(6);
    node.take(snapshot.clone());
    let load = |node: &SnapshotNode| node.snapshots.load_newest(Slot(u64::MAX)).unwrap_err();
    assert!(matches!(load(&node), SnapshotError::Foreign { .. }));
    (snapshot.head.cluster, snapshot.head.cluster_version) = (CLUSTER, 10);
    node.take(snapshot);
    let error = load(&node);
    assert!(matches!(error, SnapshotError::ClusterVersion { found: 10, .. }), "{error}");
}

/// A disk that is full, or whose syncs fail.
#[derive(Default)]
struct FailingDisk {
    is_full: AtomicBool,
    fails_to_sync: AtomicBool,
}

impl Faults for FailingDisk {
    fn write(&self, file: &dyn Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        match self.is_full.load(Ordering::Relaxed) && offset > 0 {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => file.write(bytes, offset),
        }
    }

    fn sync(&self, file: &dyn Handle) -> io::Result<()> {
        match self.fails_to_sync.load(Ordering::Relaxed) {
            true => Err(io::Error::other("input/output error")),
            false => file.sync(),
        }
    }
}

#[test]
fn a_disk_error_fails_only_the_current_snapshot() {
    let faults = Arc::new(FailingDisk::default());
    let mut node = SnapshotNode::on_disk(faulty(Arc::clone(&faults)));
    let mut source = StoreFixture::new();
    node.take(source.snapshot());
    let (first, mut peer) = (source.store.applied(), SnapshotNode::with_store());
    for fault in [&faults.is_full, &faults.fails_to_sync] {
        source.put_keys(0..1, 10);
        fault.store(true, Ordering::Relaxed);
        node.snapshots.take(source.snapshot());
        match &node.run_worker()[..] {
            [SnapshotEvent::Failed { slot, why }] => {
                assert_eq!(*slot, source.store.applied());
                assert!(why.contains("snapshot-written"), "{why}");
            }
            other => panic!("the snapshot did not fail: {other:?}"),
        }
        fault.store(false, Ordering::Relaxed);
        assert_eq!(node.file_names().len(), 1);
    }
    faults.fails_to_sync.store(true, Ordering::Relaxed);
    peer.take(source.snapshot());
    let refused = node.receive(peer.read_chunk(None, 0));
    assert!(matches!(refused, SnapshotEvent::Refused { .. }), "{refused:?}");
    faults.fails_to_sync.store(false, Ordering::Relaxed);
    let newest = node.snapshots.load_newest(Slot(u64::MAX)).unwrap().unwrap();
    assert_eq!(newest.head.point.slot, first);
    assert!(matches!(node.receive(peer.read_chunk(None, 0)), SnapshotEvent::Loaded(_)));
}

/// Without a retry, the node would stay degraded until the next snapshot, which can take days.
#[test]
fn a_snapshot_that_failed_on_a_full_disk_is_retried() {
    let faults = Arc::new(FailingDisk::default());
    let mut node = SnapshotNode::on_disk(faulty(Arc::clone(&faults)));
    let mut source = StoreFixture::new();
    source.put_keys(0..1, 10);
    faults.is_full.store(true, Ordering::Relaxed);
    node.snapshots.take(source.snapshot());
    let retry_later = |node: &mut SnapshotNode| {
        node.now += Duration::from_secs(10);
        let first_event = node.worker.step(node.now);
        first_event.into_iter().chain(node.run_worker()).collect::<Vec<_>>()
    };
    for events in [node.run_worker(), retry_later(&mut node)] {
        assert!(matches!(events[..], [SnapshotEvent::Failed { .. }]), "{events:?}");
    }
    faults.is_full.store(false, Ordering::Relaxed);
    assert!(node.worker.step(node.now).is_none(), "the retry is delayed");
    match &retry_later(&mut node)[..] {
        [SnapshotEvent::Taken { slot, .. }] => assert_eq!(*slot, source.store.applied()),
        other => panic!("the retry did not succeed: {other:?}"),
    }
    assert!(retry_later(&mut node).is_empty());
}

#[test]
fn the_worker_thread_writes_the_newest_snapshot_and_exits_when_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().join("data").join("store");
    let (sender, events) = channel();
    let beat = beat_of(&Watchdog::default(), WAIT_TIMEOUT);
    let on_event = move |event| _ = sender.send(event);
    let keeps_store = true;
    let opened = open(&directory, CLUSTER, keeps_store, Arc::new(Kernel), beat, on_event);
    let mut snapshots = opened.unwrap();
    let mut source = StoreFixture::new();
    for _ in 0..9 {
        source.put_keys(0..1, 10);
        snapshots.take(source.snapshot());
    }
    loop {
        match events.recv_timeout(WAIT_TIMEOUT).unwrap() {
            SnapshotEvent::Taken { slot, .. } if slot == source.store.applied() => break,
            SnapshotEvent::Taken { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    snapshots.read_for_peer(PieceWanted { to: NodeId(2), slot: None, offset: 0 });
    let chunk = events.recv_timeout(WAIT_TIMEOUT).unwrap();
    assert!(matches!(chunk, SnapshotEvent::Piece(NodeId(2), _)), "{chunk:?}");
    drop(snapshots);
    assert!(events.recv_timeout(WAIT_TIMEOUT).is_err(), "the thread has exited");
}
