//! What nodes store from cluster version 3 on: a log that was truncated and begins with a
//! checkpoint, and a snapshot. The current program reads all of it and goes on from there.
//!
//! `cluster_version_3/` was written by the functions below, in the first program that knew this
//! version. It is released: data like this lies on disks, so the files never change. The same
//! functions write the same again for each test; a test that fails for the stored files alone has
//! found a change of a format. A new format gets a sample of its own, beside this one:
//!
//! ```sh
//! WRITE_SAMPLES=1 cargo test --release --test library a_sample_is_written_once -- --ignored
//! ```
//!
//! The story: node1 was one of three voters. Its log was fenced, then it went on from a snapshot of
//! a peer, and voted again as another voter, alone. It took a snapshot while node4 was being
//! registered, and accepted one more entry.

use crate::stored_node::{LOG, SNAPSHOTS, StoredNode, delete, put, with_pattern, without_pattern};
use bytes::Bytes;
use paxos_ssh_core::internal::apply;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::configuration::*;
use paxos_ssh_core::paxos::message::{Entry, Payload, Vote};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::command::SessionId;
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::files::Kernel;
use paxos_ssh_server::disk::log::writer::{Step, Writer};
use paxos_ssh_server::disk::log::{DiskLog, LogSettings, open_stepped, survey};
use paxos_ssh_server::disk::snapshots::reader::check;
use paxos_ssh_server::disk::snapshots::{Snapshot, SnapshotEvent, SnapshotHead, Snapshots, thread};
use paxos_ssh_server::disk::{Log, watched};
use paxos_ssh_server::internal::node::encode_command;
use paxos_ssh_server::telemetry::metrics::LogMetrics;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use support::disk::owner;
use support::skip::skip;
use tempfile::TempDir;

pub(crate) const CLUSTER: ClusterId = ClusterId(0x30);

/// A configuration governs so many slots after its own.
const WINDOW: u32 = 8;

/// As small as segments may be.
const SETTINGS: LogSettings = LogSettings { segment_bytes: 8 * 1024 };

/// Where a segment says which layout it has.
const LAYOUT_AT: usize = 8;

/// The last slot of the deleted segment, of the peer's snapshot, and of the node's own.
const DELETED: Slot = Slot(20);
const INSTALLED: Slot = Slot(40);
const TAKEN: Slot = Slot(47);

/// The next configuration is chosen here, and does not govern before slot 53.
const CHANGED: Slot = Slot(45);

/// The last slot known chosen. One more was accepted.
const CHOSEN: Slot = Slot(50);

/// The snapshot's one client.
const CLIENT: &str = "alice";
const NONCE: u128 = 7;
const SESSION: SessionId = SessionId(1);

fn sample() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library/cluster_version_3")
}

/// Some nodes with all roles, each in one life of its log, and some clients.
pub(crate) fn members(number: u64, voters: &[(u64, u64)], clients: &[u64]) -> Configuration {
    let member = |id: u64, roles| {
        let (name, address) = (format!("node{id}"), format!("host{id}.example.net:7022"));
        (NodeId(id), Member { name, address, roles })
    };
    let voter = |(id, life): &(u64, u64)| {
        let (proposer, acceptor) = (ProposerId::new(*id).ok(), Some(VoterGeneration(*life)));
        member(*id, Roles { proposer, acceptor, learner: true })
    };
    let clients = clients.iter().map(|id| member(*id, Roles::default()));
    let quorums = QuorumSystem::majority(u16::try_from(voters.len()).unwrap()).unwrap();
    let members = voters.iter().map(voter).chain(clients).collect();
    Configuration::new(ConfigurationNumber(number), members, quorums).unwrap()
}

fn genesis() -> Genesis {
    let configuration = members(1, &[(1, 11), (2, 22), (3, 33)], &[]);
    Genesis { cluster: CLUSTER, configuration, window: WINDOW }
}

/// Governs from slot 33 on.
fn alone() -> (Slot, Configuration) {
    (Slot(33), members(5, &[(1, 12)], &[2]))
}

/// Node4 is registered.
fn next() -> (Slot, Configuration) {
    (Slot(CHANGED.0 + u64::from(WINDOW)), members(6, &[(1, 12)], &[2, 4]))
}

fn operation(slot: u64) -> Option<Operation> {
    let publish = |epoch, signed: &'static str| Operation::PublishBundle {
        epoch,
        signed: Bytes::from_static(signed.as_bytes()),
    };
    Some(match slot {
        1 => Operation::OpenSession { nonce: NONCE },
        2 | 3 => Operation::RaiseVersion { to: slot as u16 },
        4 => publish(1, "the first bundle"),
        5 => put("app/config", "v1"),
        6 => put("app/old", "x"),
        41 => publish(2, "the second bundle"),
        42 => put("app/config", "v2"),
        43 => delete("app/old"),
        44 => put("counter", "1"),
        48 => put("counter", "2"),
        49 => delete("app/nothing"),
        51 => put("app/accepted", "1"),
        _ => return None,
    })
}

fn command(slot: u64) -> Option<Command> {
    let operation = operation(slot)?;
    let opens = matches!(operation, Operation::OpenSession { .. });
    Some(Command {
        session: if opens { SessionId::NONE } else { SESSION },
        sequence: slot,
        acknowledged_below: 1,
        principal: CLIENT.to_owned(),
        requester: None,
        request_id: Some(format!("operator\nid-{slot}")),
        operation,
    })
}

fn entry(slot: u64) -> Arc<Entry<Bytes>> {
    let payload = match command(slot) {
        Some(command) => Payload::Command(encode_command(&command)),
        None if slot == CHANGED.0 => Payload::Configuration(next().1),
        None => Payload::Noop,
    };
    Arc::new(Entry { stamp: ClusterTime(slot * 1_000_000), payload })
}

pub(crate) fn ballot(counter: u64) -> Ballot {
    let number = ProposalNumber::from_raw(counter * PROPOSERS_PER_COUNTER + 1);
    Ballot { number, incarnation: Incarnation(7) }
}

fn store() -> Store<MemoryEngine> {
    let mut store = Store::new(MemoryEngine::new());
    for slot in 1..=TAKEN.0 {
        apply(&mut store, Slot(slot), entry(slot).stamp, command(slot));
    }
    store
}

fn head() -> SnapshotHead {
    let store = store();
    SnapshotHead {
        cluster: CLUSTER,
        point: SnapshotPoint { slot: TAKEN, configurations: vec![alone(), next()] },
        time: store.time(),
        cluster_version: 3,
        bundles: store.bundles(),
        counted: 0,
        entry_checksums: Bytes::new(),
    }
}

/// A log whose steps are taken here.
pub(crate) struct Stepped {
    log: DiskLog,
    writer: Writer,
}

impl Stepped {
    pub(crate) fn new(directory: &Path) -> Stepped {
        let (metrics, beat) = (LogMetrics::default(), Watchdog::default().watch(watched()));
        let opened = open_stepped(directory, owner(), SETTINGS, Arc::new(Kernel), metrics, beat);
        let (log, writer, _) = opened.unwrap();
        Stepped { log, writer }
    }

    pub(crate) fn write(&mut self, records: Vec<Record<Bytes>>) {
        self.log.append(records);
        while self.writer.step().unwrap() != Step::Idle {}
    }
}

pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap_or_else(|error| {
        panic!("{}: {error}; see how samples are written", directory.display())
    });
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

fn write_log(directory: &Path) {
    let mut log = Stepped::new(directory);
    let genesis = Record::Genesis { genesis: genesis(), generation: Some(VoterGeneration(11)) };
    let learned =
        (1..=DELETED.0).map(|slot| Record::Learned { slot: Slot(slot), entry: entry(slot) });
    log.write(std::iter::once(genesis).chain(learned).collect());
    log.write(vec![Record::Chosen(DELETED), Record::TruncationPoint(DELETED.next())]);
    log.write(vec![Record::Fenced]);
    while files(directory).len() == 1 {
        log.write(vec![Record::Promised(ballot(1))]);
    }
    let point = SnapshotPoint { slot: INSTALLED, configurations: vec![alone()] };
    log.write(vec![Record::Installed(point), Record::Voter(VoterGeneration(12))]);
    log.write(vec![Record::Promised(ballot(3))]);
    log.write((INSTALLED.0 + 1..=CHOSEN.0 + 1).map(|slot| Record::Accepted(vote(slot))).collect());
    log.write(vec![Record::Chosen(CHOSEN), Record::TruncationPoint(TAKEN.next())]);
    let mut removal = log.writer.removal().expect("the first segment is not needed any more");
    while removal.step().unwrap() {}
}

fn vote(slot: u64) -> Vote<Bytes> {
    Vote { slot: Slot(slot), ballot: ballot(3), entry: entry(slot) }
}

fn write_snapshot(directory: &Path) {
    let opened = thread::open_stepped(directory, CLUSTER, true, Arc::new(Kernel));
    let (mut snapshots, mut worker) = opened.unwrap();
    snapshots.take(Snapshot { head: head(), store: Some(store().view()) });
    let mut events = Vec::new();
    while worker.is_wanted() {
        events.extend(worker.step(Duration::ZERO));
    }
    assert!(matches!(events[..], [SnapshotEvent::Taken { slot: TAKEN, .. }]), "{events:?}");
}

/// A data directory with the stored files, and one that was written just now.
fn directories() -> [TempDir; 2] {
    let [stored, fresh] = [(), ()].map(|()| {
        let directory = tempfile::tempdir().unwrap();
        for folder in [LOG, SNAPSHOTS] {
            fs::create_dir(directory.path().join(folder)).unwrap();
        }
        directory
    });
    for file in files(&sample().join(LOG)) {
        let segment = with_pattern(&fs::read(&file).unwrap());
        fs::write(stored.path().join(LOG).join(file.file_name().unwrap()), segment).unwrap();
    }
    for file in files(&sample().join(SNAPSHOTS)) {
        let copy = stored.path().join(SNAPSHOTS).join(file.file_name().unwrap());
        fs::copy(&file, copy).unwrap();
    }
    write_log(&fresh.path().join(LOG));
    write_snapshot(&fresh.path().join(SNAPSHOTS));
    [stored, fresh]
}

#[test]
#[ignore = "not in CI: it writes the sample of a new format"]
fn a_sample_is_written_once() {
    if std::env::var_os("WRITE_SAMPLES").is_none() {
        return skip("WRITE_SAMPLES is not set");
    }
    let sample = sample();
    assert!(
        !sample.exists(),
        "{} is released, and programs go on reading it; write a new format to a directory of its \
         own",
        sample.display()
    );
    let [log, store] = [LOG, SNAPSHOTS].map(|folder| sample.join(folder));
    fs::create_dir_all(&log).unwrap();
    fs::create_dir_all(&store).unwrap();
    write_log(&log);
    for file in files(&log) {
        fs::write(&file, without_pattern(fs::read(&file).unwrap())).unwrap();
    }
    write_snapshot(&store);
}

#[test]
fn a_truncated_log_with_a_checkpoint_is_read_whole() {
    for directory in directories() {
        let log = directory.path().join(LOG);
        let [segment] = &files(&log)[..] else { panic!("the log has one segment") };
        assert_eq!(fs::read(segment).unwrap()[LAYOUT_AT], 2);
        let found = survey(&log, &owner()).unwrap();
        let expected = Recovered {
            genesis: Some(genesis()),
            generation: Some(VoterGeneration(12)),
            fenced: false,
            promised: ballot(3),
            chosen: CHOSEN,
            truncation_point: TAKEN.next(),
            is_cut: true,
            missing: None,
            votes: [(CHOSEN.next(), vote(CHOSEN.0 + 1))].into(),
            configurations: vec![alone(), next()],
            learned: Default::default(),
            end: found.end,
        };
        assert_eq!(found, expected);
    }
}

#[test]
fn a_snapshot_is_read_whole_and_written_the_same() {
    let [stored, fresh] = directories();
    let name = format!("{:020}.snapshot", TAKEN.0);
    let [stored, fresh] = [stored, fresh].map(|directory| {
        let path = directory.path().join(SNAPSHOTS).join(&name);
        let checked = check(&path).unwrap();
        assert_eq!((checked.head, checked.revision, checked.keys), (head(), Some(5), 2));
        let opened = thread::open_stepped(path.parent().unwrap(), CLUSTER, true, Arc::new(Kernel));
        let loaded = opened.unwrap().0.load_newest(TAKEN).unwrap().unwrap();
        let store = loaded.store.expect("it has rows");
        assert_eq!(store.session_of(CLIENT, NONCE), Some(SESSION));
        let outcome =
            |sequence| store.kept_outcome(CLIENT, SESSION, sequence).map(|code| code.read(None));
        assert_eq!(outcome(42), Some(Outcome::Written { revision: 3 }));
        assert_eq!(outcome(43), Some(Outcome::Deleted { revision: 4 }));
        let bundles = [(1, "the first bundle"), (2, "the second bundle")];
        assert_eq!(store.bundles(), bundles.map(|(epoch, signed)| (epoch, signed.into())));
        fs::read(path).unwrap()
    });
    // Nodes compare their files, and a transfer goes on at another node.
    assert!(stored == fresh, "this program writes another snapshot of the same store");
}

#[test]
fn a_node_goes_on_from_a_snapshot_and_the_log_behind_it() {
    for directory in directories() {
        let start = || StoredNode::start(directory.path(), &owner().cluster_name);
        let keys = |node: &StoredNode| {
            let rows = node.driver.store().unwrap().view().list(b"", None, usize::MAX);
            let rows = rows.into_iter().map(|(key, found)| (key, found.value, found.mod_revision));
            rows.collect::<Vec<_>>()
        };
        let mut node = start();
        let row = |key: &'static str, value: &'static str, revision| {
            (Bytes::from(key), Bytes::from(value), revision)
        };
        assert_eq!(keys(&node), [row("app/config", "v2", 3), row("counter", "2", 6)]);
        // Retries of what the snapshot holds, and of what the log holds behind it.
        let known = [
            ("id-42", put("app/config", "v2"), Outcome::Written { revision: 3 }),
            ("id-43", delete("app/old"), Outcome::Deleted { revision: 4 }),
            ("id-49", delete("app/nothing"), Outcome::NotFound),
            ("id-48", put("counter", "3"), Outcome::RequestIdReused),
            // It was accepted; this node is all there is to a quorum, so it was chosen.
            ("id-51", put("app/accepted", "1"), Outcome::Written { revision: 7 }),
        ];
        for (id, operation, outcome) in known {
            assert_eq!(node.write(Some(id), operation), outcome, "{id}");
        }
        // Past the slot from which the next configuration governs.
        for revision in 8..20 {
            assert_eq!(node.write(None, put("counter", "3")), Outcome::Written { revision });
        }
        let replica = node.driver.replica().unwrap();
        assert_eq!(replica.governing(), &next().1);
        let (after, digest) = (keys(&node), node.driver.store().unwrap().digest());
        drop(node);
        let node = start();
        assert_eq!((keys(&node), node.driver.store().unwrap().digest()), (after, digest));
    }
}
