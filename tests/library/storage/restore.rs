//! Tests how a node initialises its log from a backup, including crashes, damaged backups and wrong
//! backups.
//!
//! For a restore, a node's data directory gets the backup and a *genesis file*, which holds the
//! initial membership of the new cluster and the digest of the backup. At its first start, the node
//! turns the backup into a snapshot, writes the first records of its log, and deletes both files.

use super::temp_dir;
use bytes::Bytes;
use paxos_ssh_core::internal::apply;
use paxos_ssh_core::paxos::ballot::{ClusterId, ClusterTime, NodeId, Slot};
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_interface::wire::error::Code;
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::files::{Kernel, Storage};
use paxos_ssh_server::disk::log::{DiskLog, open_with};
use paxos_ssh_server::disk::snapshots::backup::{SnapshotStream, digest_text};
use paxos_ssh_server::disk::snapshots::reader::check;
use paxos_ssh_server::disk::snapshots::thread::open_stepped;
use paxos_ssh_server::disk::snapshots::{Loaded, Snapshot, SnapshotHead};
use paxos_ssh_server::disk::{Log, LogEvent};
use paxos_ssh_server::formats::log::genesis::{BACKUP_FILE, GenesisFile, Restored, encode_genesis};
use paxos_ssh_server::internal::node::failure_code;
use paxos_ssh_server::node::start::genesis::{FoundingError, GENESIS_FILE, found};
use paxos_ssh_server::telemetry::metrics::LogMetrics;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use support::disk::{SMALL, WAIT_TIMEOUT, beat_of, genesis, owner};

const NODE: NodeId = NodeId(1);

/// Returns the store of the old cluster, at cluster version 1. Its four slots open a session and
/// write three times.
fn backed_up_store() -> Store<MemoryEngine> {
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
        let time = ClusterTime(slot);
        if let Some(Outcome::SessionOpened(id)) = apply(&mut store, Slot(slot), time, Some(command))
        {
            session = id;
        }
    }
    store
}

fn genesis_file() -> GenesisFile {
    let Record::Genesis { genesis, generation } = genesis() else { unreachable!() };
    GenesisFile { genesis, generation, restored: None }
}

/// Writes a backup, and a genesis file that refers to it, into a node's directory.
fn write_backup(directory: &Path) -> Restored {
    let store = backed_up_store();
    let configurations = vec![(Slot(1), genesis_file().genesis.configuration)];
    let head = SnapshotHead {
        cluster: ClusterId(77),
        point: SnapshotPoint { slot: store.applied(), configurations },
        time: store.time(),
        cluster_version: store.cluster_version(),
        bundles: Vec::new(),
        counted: 0,
        entry_checksums: Bytes::new(),
    };
    let parts: Vec<Bytes> =
        SnapshotStream::new(Snapshot { head, store: Some(store.view()) }).collect();
    let path = directory.join(BACKUP_FILE);
    fs::write(&path, parts.concat()).unwrap();
    let digest = digest_text(check(&path).unwrap().digest);
    let restored = Restored { slot: 4, time: 4, cluster_version: 3, digest };
    write_genesis(directory, &restored);
    restored
}

fn write_genesis(directory: &Path, restored: &Restored) {
    let file = GenesisFile { restored: Some(restored.clone()), ..genesis_file() };
    fs::write(directory.join(GENESIS_FILE), encode_genesis(&file, None).unwrap()).unwrap();
}

/// Opens the node's log and initialises it, as a starting node does. Returns the state of the log,
/// and the result of the initialisation.
fn initialise(directory: &Path) -> (Recovered<Bytes>, Result<(), FoundingError>) {
    let (mut log, mut recovered, events) = open_log(directory);
    let disk: Arc<dyn Storage> = Arc::new(Kernel);
    let result = found((directory, NODE), &mut log, &mut recovered, &events, &disk);
    (recovered, result)
}

fn open_log(directory: &Path) -> (DiskLog, Recovered<Bytes>, Receiver<LogEvent>) {
    let (sender, events) = sync_channel(8);
    let beat = beat_of(&Watchdog::default(), WAIT_TIMEOUT);
    let on_event = move |event| _ = sender.try_send(event);
    let (path, metrics) = (directory.join("log"), LogMetrics::default());
    let opened = open_with(&path, owner(), SMALL, Arc::new(Kernel), metrics, beat, on_event);
    let (log, recovered) = opened.unwrap();
    (log, recovered, events)
}

/// Loads the snapshot that the node would start from.
fn load_snapshot(directory: &Path) -> Loaded {
    let (path, cluster) = (directory.join("store"), genesis_file().genesis.cluster);
    let keeps_store = true;
    let (snapshots, _worker) = open_stepped(&path, cluster, keeps_store, Arc::new(Kernel)).unwrap();
    snapshots.load_newest(Slot(4)).unwrap().expect("there is a snapshot")
}

#[test]
fn a_restore_keeps_the_keys_of_the_backup_and_drops_its_sessions() {
    let directory = temp_dir();
    let data_dir = directory.path();
    write_backup(data_dir);
    let (recovered, result) = initialise(data_dir);
    result.unwrap();
    assert_eq!((recovered.chosen, recovered.truncation_point), (Slot(4), Slot(5)));
    assert!(!data_dir.join(GENESIS_FILE).exists() && !data_dir.join(BACKUP_FILE).exists());
    let (reopened, result) = initialise(data_dir);
    result.unwrap();
    assert_eq!(reopened, recovered, "a second start recovers the same state");

    let mut store = load_snapshot(data_dir).store.unwrap();
    let view = store.view();
    let old = backed_up_store().view();
    assert_eq!((view.get(b"a"), view.get(b"b")), (old.get(b"a"), old.get(b"b")));
    assert_eq!((store.revision(), store.cluster_version(), view.sessions()), (3, 3, 0));
    // The old cluster's session does not exist in the restored store.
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
fn a_restore_resumes_after_a_crash_that_left_only_the_genesis_record() {
    let directory = temp_dir();
    write_backup(directory.path());
    let (mut log, recovered, events) = open_log(directory.path());
    assert!(recovered.genesis.is_none());
    log.append(vec![genesis()]);
    log.sync();
    events.recv_timeout(WAIT_TIMEOUT).unwrap();
    drop(log);
    let (recovered, result) = initialise(directory.path());
    result.unwrap();
    assert_eq!(recovered.chosen, Slot(4));
    assert_eq!(load_snapshot(directory.path()).store.unwrap().revision(), 3);
}

#[test]
fn a_wrong_truncated_or_missing_backup_is_rejected() {
    let directory = temp_dir();
    let data_dir = directory.path();
    let restored = write_backup(data_dir);
    let assert_rejected = |code: Code| {
        let (recovered, result) = initialise(data_dir);
        assert!(recovered.genesis.is_none(), "the log was initialised despite the error");
        assert_eq!(failure_code(&result.unwrap_err()), code);
    };
    write_genesis(data_dir, &Restored { digest: "0".repeat(16), ..restored.clone() });
    assert_rejected(Code::Corrupt);
    write_genesis(data_dir, &restored);
    let path = data_dir.join(BACKUP_FILE);
    let original = fs::read(&path).unwrap();
    fs::write(&path, &original[..original.len() - 1]).unwrap();
    assert_rejected(Code::Corrupt);
    fs::remove_file(&path).unwrap();
    assert_rejected(Code::BadSettings);
    fs::write(&path, &original).unwrap();
    initialise(data_dir).1.unwrap();
}
