//! Tests snapshots in a real directory: writing, corruption, transfers and full disks.

use bytes::Bytes;
use paxos_ssh::disk::engine::MemoryEngine;
use paxos_ssh::disk::files::{Handle, Kernel, Storage};
use paxos_ssh::disk::snapshots::reader::{SnapshotError, check};
use paxos_ssh::disk::snapshots::thread::{DiskSnapshots, open, open_stepped};
use paxos_ssh::disk::snapshots::worker::SnapshotWorker;
use paxos_ssh::disk::snapshots::*;
use paxos_ssh::internal::store::{Command, Operation, apply};
use paxos_ssh::paxos::ballot::{ClusterId, ClusterTime, NodeId, Slot};
use paxos_ssh::paxos::record::Record;
use paxos_ssh::paxos::snapshot::SnapshotPoint;
use paxos_ssh::store::Store;
use paxos_ssh::store::bundles::BUNDLES_VERSION;
use paxos_ssh::store::command::{Condition, SessionId};
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::telemetry::watchdog::Watchdog;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::time::Duration;
use support::disk::{Faults, WAIT_TIMEOUT, beat_of, faulty, genesis};

const CLUSTER: ClusterId = ClusterId(5);

/// Twelve values of this size fill three blocks.
const LARGE: usize = 256 * 1024;

/// A store at the first cluster version with snapshots, filled by one client.
struct Filled {
    store: Store<MemoryEngine>,
    session: SessionId,
    sequence: u64,
}

impl Filled {
    fn new() -> Filled {
        let store = Store::new(MemoryEngine::new());
        let mut filled = Filled { store, session: SessionId::NONE, sequence: 0 };
        let Outcome::SessionOpened(session) = filled.run(Operation::OpenSession { nonce: 1 })
        else {
            panic!("the session did not open");
        };
        filled.session = session;
        (2..=BUNDLES_VERSION).for_each(|to| _ = filled.run(Operation::RaiseVersion { to }));
        filled.run(Operation::PublishBundle { epoch: 7, signed: Bytes::from_static(b"signed") });
        filled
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

    fn put(&mut self, keys: std::ops::Range<u64>, bytes: usize) {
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
    }
}

fn path(directory: &Path, slot: Slot) -> PathBuf {
    directory.join(format!("{:020}.snapshot", slot.0))
}

/// A node's snapshot storage, with a worker that the test steps manually.
struct Stepped {
    directory: tempfile::TempDir,
    snapshots: DiskSnapshots,
    worker: SnapshotWorker,
    now: Duration,
}

impl Stepped {
    fn new(keeps_store: bool) -> Stepped {
        Stepped::on(Arc::new(Kernel), keeps_store)
    }

    fn on(storage: Arc<dyn Storage>, keeps_store: bool) -> Stepped {
        let directory = tempfile::tempdir().unwrap();
        let opened = open_stepped(directory.path(), CLUSTER, keeps_store, storage);
        let (snapshots, worker) = opened.unwrap();
        Stepped { directory, snapshots, worker, now: Duration::ZERO }
    }

    /// Takes steps until there is nothing to do.
    fn run(&mut self) -> Vec<SnapshotEvent> {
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
        match self.run()[..] {
            [SnapshotEvent::Taken { slot, digest, bytes, .. }] if slot == taken => {
                assert_eq!(fs::metadata(path(self.directory.path(), slot)).unwrap().len(), bytes);
                digest
            }
            ref other => panic!("the snapshot was not taken: {other:?}"),
        }
    }

    fn piece(&mut self, slot: Option<Slot>, offset: u64) -> SnapshotPiece {
        self.snapshots.read_for_peer(PieceWanted { to: NodeId(9), slot, offset });
        match self.run().into_iter().next() {
            Some(SnapshotEvent::Piece(NodeId(9), piece)) => piece,
            other => panic!("no piece came: {other:?}"),
        }
    }

    fn receive(&mut self, piece: SnapshotPiece) -> SnapshotEvent {
        self.snapshots.receive(piece);
        self.run().pop().expect("a piece has an answer")
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.directory.path()).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

#[test]
fn a_store_goes_on_from_its_snapshot_as_if_it_had_applied_everything() {
    let mut filled = Filled::new();
    filled.put(0..12, LARGE);
    filled.put(0..500, 10);
    filled.put(20..32, LARGE);
    let slot = filled.store.applied();
    let mut node = Stepped::new(true);
    let digest = node.take(filled.snapshot());
    let checked = check(&path(node.directory.path(), slot)).unwrap();
    assert_eq!((checked.digest, checked.keys), (digest, 500));
    assert_eq!(checked.revision, Some(524), "one for each put");
    assert_eq!((checked.row_bytes, &checked.head), (filled.store.bytes(), &head(&filled.store)));

    assert!(node.snapshots.load_newest(Slot(slot.0 - 1)).unwrap().is_none());
    let loaded = node.snapshots.load_newest(slot).unwrap().unwrap();
    assert_eq!(loaded.head, head(&filled.store));
    let store = loaded.store.expect("the node keeps a store");
    let (session, sequence) = (filled.session, filled.sequence);
    let mut again = Filled { store, session, sequence };
    // In both stores, a retry gets its original outcome and a new write gets the next revision.
    for filled in [&mut filled, &mut again] {
        filled.put(3..7, 100);
        let epoch = filled.store.revision();
        filled.run(Operation::PublishBundle { epoch, signed: Bytes::from_static(b"next") });
    }
    assert_eq!(filled.store.digest(), again.store.digest());
    assert_eq!(filled.store.bytes(), again.store.bytes());
    assert_eq!(filled.store.bundles(), again.store.bundles());
    let mut other = Stepped::new(true);
    assert_eq!(node.take(again.snapshot()), other.take(filled.snapshot()));
    let files = [&node, &other]
        .map(|node| fs::read(path(node.directory.path(), filled.store.applied())).unwrap());
    assert!(files[0] == files[1], "equal stores have equal files");
}

#[test]
fn a_transfer_goes_on_from_another_node() {
    let mut filled = Filled::new();
    filled.put(0..12, LARGE);
    let slot = filled.store.applied();
    let mut peers = [Stepped::new(true), Stepped::new(true)];
    peers.iter_mut().for_each(|peer| _ = peer.take(filled.snapshot()));
    let mut node = Stepped::new(true);
    let (mut next, mut turns) = (0, 0);
    let loaded = loop {
        let piece = peers[turns % 2].piece((turns > 0).then_some(slot), next);
        turns += 1;
        if turns == 2 {
            let late = peers[0].piece(None, 5);
            match node.receive(late) {
                SnapshotEvent::Received { next: missing, .. } => assert_eq!(missing, next),
                other => panic!("a piece was taken that does not come next: {other:?}"),
            }
        }
        match node.receive(piece.clone()) {
            SnapshotEvent::Received { slot: of, next: missing } => {
                assert_eq!((of, missing), (slot, next + piece.bytes.len() as u64));
                next = missing;
            }
            SnapshotEvent::Loaded(loaded) => break loaded,
            other => panic!("the transfer ended: {other:?}"),
        }
    };
    assert!(turns > 3, "that was no transfer of several pieces");
    assert_eq!(loaded.store.unwrap().digest(), filled.store.digest());
    // The received snapshot can be served to peers, and a late chunk does not restart the transfer.
    let late = node.piece(None, 0);
    assert_eq!((late.slot, late.bytes.len()), (slot, PIECE_BYTES));
    assert!(matches!(node.receive(late), SnapshotEvent::Received { .. }));
    assert_eq!(node.names().len(), 1);
}

#[test]
fn a_node_without_a_store_receives_the_beginning_and_no_more() {
    let mut filled = Filled::new();
    filled.put(0..12, LARGE);
    let (mut peer, mut witness) = (Stepped::new(true), Stepped::new(false));
    peer.take(filled.snapshot());
    let SnapshotEvent::Loaded(loaded) = witness.receive(peer.piece(None, 0)) else {
        panic!("the first piece was not enough");
    };
    assert_eq!(loaded.head, head(&filled.store));
    assert!(loaded.store.is_none());
    let again = witness.snapshots.load_newest(Slot(u64::MAX)).unwrap().unwrap();
    assert_eq!(again.head, loaded.head);
    // A witness's snapshot has no data, so only another witness can use it.
    let small = witness.piece(None, 0);
    assert!(small.bytes.len() < 1000);
    let mut second = Stepped::new(false);
    assert!(matches!(second.receive(small.clone()), SnapshotEvent::Loaded(_)));
    let mut learner = Stepped::new(true);
    match learner.receive(small) {
        SnapshotEvent::Refused { why, .. } => assert!(why.contains("stores no data"), "{why}"),
        other => panic!("a store was made of nothing: {other:?}"),
    }
    assert_eq!(learner.names(), Vec::<String>::new());
}

#[test]
fn damage_is_found_wherever_it_is() {
    let mut filled = Filled::new();
    let mut node = Stepped::new(true);
    node.take(filled.snapshot());
    let first = filled.store.applied();
    filled.put(0..3, 20);
    node.take(filled.snapshot());
    let path = path(node.directory.path(), filled.store.applied());
    let whole = fs::read(&path).unwrap();
    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        fs::write(&path, &bytes).unwrap();
        assert!(check(&path).is_err(), "byte {at} of {}", whole.len());
        fs::write(&path, &whole[..at]).unwrap();
        assert!(check(&path).is_err(), "cut at byte {at} of {}", whole.len());
    }
    fs::write(&path, [&whole[..], b"x"].concat()).unwrap();
    let error = check(&path).unwrap_err().to_string();
    let expected = format!("{} is damaged at byte {}", path.display(), whole.len());
    assert!(error.starts_with(&expected), "{error}");

    // The node falls back to an older snapshot, and sends no peer the damaged one.
    let loaded = node.snapshots.load_newest(Slot(u64::MAX)).unwrap().unwrap();
    assert_eq!(loaded.head.point.slot, first);
    assert!(node.names().iter().any(|name| name.ends_with(".damaged")));
    assert_eq!(node.piece(None, 0).bytes.len(), 0);
    assert_eq!(node.piece(None, 0).slot, first);
}

/// Another thread verifies the file while its rows are loaded.
#[test]
fn a_large_snapshot_is_loaded_whole_or_refused() {
    let mut filled = Filled::new();
    filled.put(0..80, LARGE);
    let (mut node, slot) = (Stepped::new(true), filled.store.applied());
    let digest = node.take(filled.snapshot());
    let store = node.snapshots.load_newest(slot).unwrap().unwrap().store.unwrap();
    assert_eq!(Stepped::new(true).take(Filled { store, ..filled }.snapshot()), digest);

    let path = path(node.directory.path(), slot);
    let mut bytes = fs::read(&path).unwrap();
    bytes[70 * LARGE] ^= 1;
    fs::write(&path, bytes).unwrap();
    let error = node.snapshots.load_newest(slot).unwrap_err().to_string();
    assert!(error.contains("the checksum of a block does not match"), "{error}");
}

#[test]
fn a_file_is_checked_when_a_peer_begins_anew_and_a_damaged_one_is_not_sent() {
    let mut filled = Filled::new();
    filled.put(0..12, LARGE);
    let (mut node, slot) = (Stepped::new(true), filled.store.applied());
    node.take(filled.snapshot());
    let file = path(node.directory.path(), slot);
    let sound = fs::read(&file).unwrap();
    let mut damaged = sound.clone();
    damaged[sound.len() / 2] ^= 1;
    // Returns whether the peer gets a chunk, and whether the file is then reported as damaged.
    let begin = |node: &mut Stepped| {
        node.snapshots.read_for_peer(PieceWanted { to: NodeId(9), slot: None, offset: 0 });
        match &node.run()[..] {
            [SnapshotEvent::Piece(_, piece)] => (!piece.bytes.is_empty(), false),
            [SnapshotEvent::Piece(..), SnapshotEvent::Damaged { why, .. }] => {
                (true, why.contains("is damaged at byte"))
            }
            other => panic!("{other:?}"),
        }
    };
    assert_eq!([begin(&mut node), begin(&mut node)], [(true, false); 2]);
    fs::write(&file, &damaged).unwrap();
    assert_eq!([begin(&mut node), begin(&mut node)], [(true, true), (false, false)]);
    node.now += Duration::from_secs(60);
    assert_eq!(begin(&mut node), (true, true), "it is reported until it is replaced");
    node.take(filled.snapshot());
    assert!(fs::read(&file).unwrap() == sound && begin(&mut node) == (true, false));
}

/// A disk that records the size of its largest write.
#[derive(Default)]
struct Longest(AtomicUsize);

impl Faults for Longest {
    fn write(&self, file: &dyn Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.fetch_max(bytes.len(), Ordering::Relaxed);
        file.write(bytes, offset)
    }
}

#[test]
fn a_snapshot_is_written_in_small_pieces_unless_it_is_in_a_hurry() {
    let mut filled = Filled::new();
    filled.put(0..12, LARGE);
    let write = |logged, step: Duration| {
        let longest = Arc::new(Longest::default());
        let mut node = Stepped::on(faulty(Arc::clone(&longest)), true);
        node.snapshots.logged(logged);
        node.snapshots.take(filled.snapshot());
        while node.worker.step(node.now).is_none() {
            node.now += step;
        }
        let file = fs::read(path(node.directory.path(), filled.store.applied())).unwrap();
        (longest.0.load(Ordering::Relaxed), file)
    };
    let (longest, file) = write(0, Duration::ZERO);
    assert_eq!(longest, 128 << 10);
    let (busy_log, quiet_log) = (write(8 << 20, Duration::ZERO), write(0, Duration::from_secs(1)));
    for (longest, other) in [busy_log, quiet_log] {
        assert!(longest > PIECE_BYTES && other == file, "{longest} bytes");
    }
}

#[test]
fn a_snapshot_of_others_is_refused() {
    let filled = Filled::new();
    let mut node = Stepped::new(true);
    let mut snapshot = filled.snapshot();
    snapshot.head.cluster = ClusterId(6);
    node.take(snapshot.clone());
    let load = |node: &Stepped| node.snapshots.load_newest(Slot(u64::MAX)).unwrap_err();
    assert!(matches!(load(&node), SnapshotError::Foreign { .. }));
    (snapshot.head.cluster, snapshot.head.cluster_version) = (CLUSTER, 9);
    node.take(snapshot);
    let error = load(&node);
    assert!(matches!(error, SnapshotError::ClusterVersion { found: 9, .. }), "{error}");
}

/// A disk that is full, or whose syncs fail.
#[derive(Default)]
struct Failing {
    is_full: AtomicBool,
    fails_to_sync: AtomicBool,
}

impl Faults for Failing {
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
fn a_disk_that_fails_costs_one_snapshot() {
    let faults = Arc::new(Failing::default());
    let mut node = Stepped::on(faulty(Arc::clone(&faults)), true);
    let mut filled = Filled::new();
    node.take(filled.snapshot());
    let (first, mut peer) = (filled.store.applied(), Stepped::new(true));
    for fault in [&faults.is_full, &faults.fails_to_sync] {
        filled.put(0..1, 10);
        fault.store(true, Ordering::Relaxed);
        node.snapshots.take(filled.snapshot());
        match &node.run()[..] {
            [SnapshotEvent::Failed { slot, why }] => {
                assert_eq!(*slot, filled.store.applied());
                assert!(why.contains("snapshot-written"), "{why}");
            }
            other => panic!("the disk fails: {other:?}"),
        }
        fault.store(false, Ordering::Relaxed);
        assert_eq!(node.names().len(), 1);
    }
    faults.fails_to_sync.store(true, Ordering::Relaxed);
    peer.take(filled.snapshot());
    let refused = node.receive(peer.piece(None, 0));
    assert!(matches!(refused, SnapshotEvent::Refused { .. }), "{refused:?}");
    faults.fails_to_sync.store(false, Ordering::Relaxed);
    let newest = node.snapshots.load_newest(Slot(u64::MAX)).unwrap().unwrap();
    assert_eq!(newest.head.point.slot, first);
    assert!(matches!(node.receive(peer.piece(None, 0)), SnapshotEvent::Loaded(_)));
}

/// Without a retry, the node would stay degraded until the next snapshot, which can take days.
#[test]
fn a_snapshot_without_room_is_written_once_there_is_some() {
    let faults = Arc::new(Failing::default());
    let mut node = Stepped::on(faulty(Arc::clone(&faults)), true);
    let mut filled = Filled::new();
    filled.put(0..1, 10);
    faults.is_full.store(true, Ordering::Relaxed);
    node.snapshots.take(filled.snapshot());
    let later = |node: &mut Stepped| {
        node.now += Duration::from_secs(10);
        let begun = node.worker.step(node.now);
        begun.into_iter().chain(node.run()).collect::<Vec<_>>()
    };
    for events in [node.run(), later(&mut node)] {
        assert!(matches!(events[..], [SnapshotEvent::Failed { .. }]), "{events:?}");
    }
    faults.is_full.store(false, Ordering::Relaxed);
    assert!(node.worker.step(node.now).is_none(), "it waits a while");
    match &later(&mut node)[..] {
        [SnapshotEvent::Taken { slot, .. }] => assert_eq!(*slot, filled.store.applied()),
        other => panic!("there is room: {other:?}"),
    }
    assert!(later(&mut node).is_empty());
}

#[test]
fn an_old_snapshot_stays_while_a_peer_gets_it() {
    let mut filled = Filled::new();
    let mut node = Stepped::new(true);
    let mut slots = Vec::new();
    for _ in 0..3 {
        filled.put(0..1, 10);
        slots.push(filled.store.applied());
        node.take(filled.snapshot());
    }
    assert_eq!(node.piece(Some(slots[1]), 0).slot, slots[1]);
    node.snapshots.keep_from(slots[2]);
    assert!(node.run().is_empty());
    assert_eq!(node.names().len(), 2, "nobody needs the first");
    assert_eq!(node.piece(Some(slots[1]), 8).slot, slots[1]);
    let gone = node.piece(Some(slots[0]), 0);
    assert_eq!((gone.slot, gone.bytes.len()), (slots[2], 0));
    node.now = Duration::from_secs(3600);
    node.worker.step(node.now);
    assert_eq!(node.names().len(), 1);
}

/// A transfer is abandoned if the node gets the missing entries from a peer's log instead.
#[test]
fn a_transfer_that_ends_in_the_middle_leaves_nothing() {
    let mut filled = Filled::new();
    filled.put(0..12, LARGE);
    let (mut peer, mut node) = (Stepped::new(true), Stepped::new(true));
    peer.take(filled.snapshot());
    let begun = node.receive(peer.piece(None, 0));
    assert!(matches!(begun, SnapshotEvent::Received { .. }), "{begun:?}");
    assert_eq!(node.names(), ["snapshot-received"]);
    node.now = Duration::from_secs(300);
    assert!(node.worker.step(node.now).is_none());
    assert_eq!(node.names().len(), 1, "it may go on");
    node.now = Duration::from_secs(3600);
    assert!(node.worker.step(node.now).is_none());
    assert_eq!(node.names(), Vec::<String>::new());
}

#[test]
fn a_thread_writes_the_newest_snapshot_and_reports_it() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().join("data").join("store");
    let (sender, events) = channel();
    let beat = beat_of(&Watchdog::default(), WAIT_TIMEOUT);
    let on_event = move |event| _ = sender.send(event);
    let opened = open(&directory, CLUSTER, true, Arc::new(Kernel), beat, on_event);
    let mut snapshots = opened.unwrap();
    let mut filled = Filled::new();
    for _ in 0..9 {
        filled.put(0..1, 10);
        snapshots.take(filled.snapshot());
    }
    loop {
        match events.recv_timeout(WAIT_TIMEOUT).unwrap() {
            SnapshotEvent::Taken { slot, .. } if slot == filled.store.applied() => break,
            SnapshotEvent::Taken { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    snapshots.read_for_peer(PieceWanted { to: NodeId(2), slot: None, offset: 0 });
    let piece = events.recv_timeout(WAIT_TIMEOUT).unwrap();
    assert!(matches!(piece, SnapshotEvent::Piece(NodeId(2), _)), "{piece:?}");
    drop(snapshots);
    assert!(events.recv_timeout(WAIT_TIMEOUT).is_err(), "the thread has ended");
}
