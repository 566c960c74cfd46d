//! Tests how a node initialises its log from a backup, including crashes, damaged backups and wrong
//! backups.

use crate::storage::disk::directory;
use bytes::Bytes;
use paxos_ssh::disk::engine::MemoryEngine;
use paxos_ssh::disk::files::{Kernel, Storage};
use paxos_ssh::disk::log::{DiskLog, open_with};
use paxos_ssh::disk::snapshots::backup::{SnapshotStream, digest_text};
use paxos_ssh::disk::snapshots::reader::check;
use paxos_ssh::disk::snapshots::thread::open_stepped;
use paxos_ssh::disk::snapshots::{Loaded, Snapshot, SnapshotHead};
use paxos_ssh::disk::{Log, LogEvent};
use paxos_ssh::internal::node::failure_code;
use paxos_ssh::internal::store::{Command, Operation, apply};
use paxos_ssh::node::start::genesis::{FoundingError, GENESIS_FILE, found};
use paxos_ssh::paxos::ballot::{ClusterId, NodeId, Slot};
use paxos_ssh::paxos::record::{Record, Recovered};
use paxos_ssh::paxos::snapshot::SnapshotPoint;
use paxos_ssh::store::Store;
use paxos_ssh::store::command::{Condition, SessionId};
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::telemetry::metrics::LogMetrics;
use paxos_ssh::telemetry::watchdog::Watchdog;
use paxos_ssh::wire::error::Code;
use paxos_ssh::wire::log::genesis::{BACKUP_FILE, GenesisFile, Restored, encode_genesis};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use support::disk::{SMALL, WAIT_TIMEOUT, beat_of, genesis, owner};

const ME: NodeId = NodeId(1);

/// A store of another cluster, at its first version.
fn old_store() -> Store<MemoryEngine> {
    let mut store = Store::new(MemoryEngine::new());
    let mut session = SessionId::NONE;
    let put = |key: &'static [u8]| {
        let (key, value) = (Bytes::from_static(key), Bytes::from_static(b"value"));
        Operation::put(key, value, Condition::Always)
    };
    let operations = [Operation::OpenSession { nonce: 1 }, put(b"a"), put(b"b"), put(b"a")];
    for (slot, operation) in (1..).zip(operations) {
        let command = Command {
            session,
            sequence: slot,
            acknowledged_below: 0,
            principal: "alice".to_owned(),
            requester: None,
            request_id: Some(slot.to_string()),
            operation,
        };
        let time = paxos_ssh::paxos::ballot::ClusterTime(slot);
        if let Some(Outcome::SessionOpened(id)) = apply(&mut store, Slot(slot), time, Some(command))
        {
            session = id;
        }
    }
    store
}

fn founder() -> GenesisFile {
    let Record::Genesis { genesis, generation } = genesis() else { unreachable!() };
    GenesisFile { genesis, generation, restored: None }
}

/// Writes a backup, and a genesis file that refers to it, into a node's directory.
fn hand_over(directory: &Path) -> Restored {
    let store = old_store();
    let configurations = vec![(Slot(1), founder().genesis.configuration)];
    let head = SnapshotHead {
        cluster: ClusterId(77),
        point: SnapshotPoint { slot: store.applied(), configurations },
        time: store.time(),
        cluster_version: store.cluster_version(),
        bundles: Vec::new(),
        counted: 0,
    };
    let parts: Vec<Bytes> =
        SnapshotStream::new(Snapshot { head, store: Some(store.view()) }).collect();
    let path = directory.join(BACKUP_FILE);
    fs::write(&path, parts.concat()).unwrap();
    let digest = digest_text(check(&path).unwrap().digest);
    let restored = Restored { slot: 4, time: 4, cluster_version: 3, digest };
    give_genesis(directory, &restored);
    restored
}

fn give_genesis(directory: &Path, restored: &Restored) {
    let file = GenesisFile { restored: Some(restored.clone()), ..founder() };
    fs::write(directory.join(GENESIS_FILE), encode_genesis(&file).unwrap()).unwrap();
}

/// Opens the node's log and initialises it.
fn begin(directory: &Path) -> (Recovered<Bytes>, Result<(), FoundingError>) {
    let (mut log, mut recovered, events) = open(directory);
    let disk: Arc<dyn Storage> = Arc::new(Kernel);
    let begun = found((directory, ME), &mut log, &mut recovered, &events, &disk);
    (recovered, begun)
}

fn open(directory: &Path) -> (DiskLog, Recovered<Bytes>, Receiver<LogEvent>) {
    let (sender, events) = sync_channel(8);
    let beat = beat_of(&Watchdog::default(), WAIT_TIMEOUT);
    let on_event = move |event| _ = sender.try_send(event);
    let (path, metrics) = (directory.join("log"), LogMetrics::default());
    let opened = open_with(&path, owner(), SMALL, Arc::new(Kernel), metrics, beat, on_event);
    let (log, recovered) = opened.unwrap();
    (log, recovered, events)
}

/// Loads the snapshot that the node would start from.
fn load(directory: &Path) -> Loaded {
    let (path, cluster) = (directory.join("store"), founder().genesis.cluster);
    let (snapshots, _worker) = open_stepped(&path, cluster, true, Arc::new(Kernel)).unwrap();
    snapshots.load_newest(Slot(4)).unwrap().expect("there is a snapshot")
}

#[test]
fn a_node_begins_with_the_keys_of_a_backup_and_nothing_else_of_it() {
    let directory = directory();
    let here = directory.path();
    hand_over(here);
    let (recovered, begun) = begin(here);
    begun.unwrap();
    assert_eq!((recovered.chosen, recovered.truncation_point), (Slot(4), Slot(5)));
    assert!(!here.join(GENESIS_FILE).exists() && !here.join(BACKUP_FILE).exists());
    let (again, nothing_to_do) = begin(here);
    nothing_to_do.unwrap();
    assert_eq!(again, recovered, "the log says the same when it is read back");

    let mut store = load(here).store.unwrap();
    let view = store.view();
    let (old, found) = (old_store().view(), |key: &[u8]| view.get(key));
    assert_eq!((found(b"a"), found(b"b")), (old.get(b"a"), old.get(b"b")));
    assert_eq!((store.revision(), store.cluster_version(), view.sessions()), (3, 3, 0));
    let command = Command {
        session: SessionId(1),
        sequence: 9,
        acknowledged_below: 0,
        principal: "alice".to_owned(),
        requester: None,
        request_id: None,
        operation: Operation::CloseSession,
    };
    let time = store.time();
    let closed = apply(&mut store, Slot(5), time, Some(command));
    assert_eq!(closed, Some(Outcome::SessionUnknown));
}

#[test]
fn a_crash_between_the_first_two_records_leaves_no_node_that_begins_with_nothing() {
    let directory = directory();
    hand_over(directory.path());
    let (mut log, recovered, events) = open(directory.path());
    assert!(recovered.genesis.is_none());
    log.append(vec![genesis()]);
    log.sync();
    events.recv_timeout(WAIT_TIMEOUT).unwrap();
    drop(log);
    let (recovered, begun) = begin(directory.path());
    begun.unwrap();
    assert_eq!(recovered.chosen, Slot(4));
    assert_eq!(load(directory.path()).store.unwrap().revision(), 3);
}

#[test]
fn a_backup_that_is_damaged_or_another_one_is_refused() {
    let directory = directory();
    let here = directory.path();
    let restored = hand_over(here);
    let refuses = |code: Code| {
        let (recovered, begun) = begin(here);
        assert!(recovered.genesis.is_none(), "the log began");
        assert_eq!(failure_code(&begun.unwrap_err()), code);
    };
    give_genesis(here, &Restored { digest: "0".repeat(16), ..restored.clone() });
    refuses(Code::Corrupt);
    give_genesis(here, &restored);
    let path = here.join(BACKUP_FILE);
    let whole = fs::read(&path).unwrap();
    fs::write(&path, &whole[..whole.len() - 1]).unwrap();
    refuses(Code::Corrupt);
    fs::remove_file(&path).unwrap();
    refuses(Code::BadSettings);
    fs::write(&path, &whole).unwrap();
    begin(here).1.unwrap();
}
