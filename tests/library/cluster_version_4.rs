//! What nodes store from cluster version 4 on: entries with marks, commands of the cluster itself,
//! and a snapshot that knows the latest leader. `coordination/` in it has transactions, leases,
//! renewals and an import, in its log and in a snapshot with history.
//!
//! `backup.snapshot` was written by `paxos-ctl backup`, `coordination/` by a node at that version,
//! and the rest of `cluster_version_4/` by the functions below. The sample is never written again.

use crate::cluster_version_3::{CLUSTER, Stepped, ballot, files, members};
use crate::stored_node::{LOG, SNAPSHOTS, StoredNode, put, with_pattern};
use bytes::Bytes;
use paxos_ssh_client::{Event, LeaseId};
use paxos_ssh_core::codec::marks::{encode_upkeep, marked, revision_jump};
use paxos_ssh_core::paxos::ballot::{ClusterTime, Slot, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{Configuration, Genesis};
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::paxos::proposer::mark::{Leadership, Mark};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_core::store::command::SessionId;
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_core::store::upkeep::Upkeep;
use paxos_ssh_server::disk::files::Kernel;
use paxos_ssh_server::disk::snapshots::{Snapshot, SnapshotHead, Snapshots, thread};
use paxos_ssh_server::internal::node::encode_command;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use support::disk::owner;

/// The last slot of the snapshot, and of the log.
const TAKEN: u64 = 10;
const CHOSEN: u64 = 13;

/// Where revisions continue after the recovery.
const JUMP: u64 = 31_000_000_000_000;

/// The stamp of the first leader's entries that came back.
const FAR_AHEAD: u64 = 3_600_000_000_000;

fn configuration() -> Configuration {
    members(1, &[(1, 11)], &[])
}

fn entry(slot: u64) -> Arc<Entry<Bytes>> {
    let command = |operation| {
        encode_command(&Command {
            session: SessionId(slot.min(2) - 1),
            sequence: slot,
            acknowledged_below: 1,
            principal: "alice".to_owned(),
            requester: None,
            request_id: None,
            operation,
        })
    };
    let of_leader = |counter, command: &[u8]| {
        let leadership =
            Leadership { configuration: configuration().number, ballot: ballot(counter) };
        marked(Mark { leadership, applied: Slot(0) }, command)
    };
    let (stamp, bytes) = match slot {
        1 => (slot, command(Operation::OpenSession { nonce: 7 })),
        2..=4 => (slot, command(Operation::RaiseVersion { to: slot as u16 })),
        5 => (slot, encode_upkeep(Upkeep::Version(4))),
        6 => (slot, of_leader(1, &command(put("k", "first")))),
        7 => (0, of_leader(2, &[])),
        8 | 11 => (FAR_AHEAD, of_leader(1, &command(put("void", "abandoned")))),
        9 => (slot, of_leader(2, &[])),
        10 => (slot, of_leader(2, &encode_upkeep(Upkeep::DropRequestIds))),
        12 => (0, revision_jump(JUMP)),
        _ => (slot, of_leader(2, &command(put("k", "second")))),
    };
    Arc::new(Entry { stamp: ClusterTime(stamp), payload: Payload::Command(bytes) })
}

pub(crate) fn write_log(directory: &Path, chosen: u64) {
    fs::create_dir_all(directory.join(LOG)).unwrap();
    let genesis = Genesis { cluster: CLUSTER, configuration: configuration(), window: 8 };
    let mut records = vec![Record::Genesis { genesis, generation: Some(VoterGeneration(11)) }];
    records
        .extend((1..=chosen).map(|slot| Record::Learned { slot: Slot(slot), entry: entry(slot) }));
    records.extend([Record::Chosen(Slot(chosen)), Record::Promised(ballot(2))]);
    Stepped::new(&directory.join(LOG)).write(records);
}

fn write_directory(directory: &Path) {
    let earlier = tempfile::tempdir().unwrap();
    write_log(earlier.path(), TAKEN);
    let node = StoredNode::start(earlier.path(), &owner().cluster_name);
    write_log(directory, CHOSEN);
    write_snapshot(directory, &node);
}

pub(crate) fn write_snapshot(directory: &Path, node: &StoredNode) {
    let view = node.driver.store().unwrap().view();
    let point =
        SnapshotPoint { slot: view.applied(), configurations: vec![(Slot(1), configuration())] };
    let cluster_version = node.driver.store().unwrap().cluster_version();
    let (time, bundles) = (view.time(), Vec::new());
    let head = SnapshotHead {
        cluster: CLUSTER,
        point,
        time,
        cluster_version,
        bundles,
        counted: 0,
        entry_checksums: Bytes::new(),
    };
    let store = directory.join(SNAPSHOTS);
    fs::create_dir_all(&store).unwrap();
    let opened = thread::open_stepped(&store, CLUSTER, true, Arc::new(Kernel));
    let (mut snapshots, mut worker) = opened.unwrap();
    snapshots.take(Snapshot { head, store: Some(view) });
    while worker.is_wanted() {
        worker.step(Duration::ZERO);
    }
}

/// Copies a data directory; `segment` changes each file of the log.
pub(crate) fn copy(from: &Path, to: &Path, segment: fn(Vec<u8>) -> Vec<u8>) {
    for (folder, change) in [(LOG, segment), (SNAPSHOTS, |file| file)] {
        fs::create_dir_all(to.join(folder)).unwrap();
        for file in files(&from.join(folder)) {
            let copy = to.join(folder).join(file.file_name().unwrap());
            fs::write(copy, change(fs::read(&file).unwrap())).unwrap();
        }
    }
}

fn sample() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library/cluster_version_4")
}

#[test]
fn a_node_skips_void_entries_and_continues_at_the_raised_revision() {
    let [stored, fresh] = [(), ()].map(|()| tempfile::tempdir().unwrap());
    write_directory(fresh.path());
    copy(&sample(), stored.path(), |sample| with_pattern(&sample));
    let snapshot = |directory: &Path| fs::read(&files(&directory.join(SNAPSHOTS))[0]).unwrap();
    assert!(snapshot(stored.path()) == snapshot(fresh.path()), "the snapshot's layout changed");
    for directory in [stored, fresh] {
        let mut node = StoredNode::start(directory.path(), &owner().cluster_name);
        let view = node.driver.store().unwrap().view();
        let rows = view.list(b"", None, usize::MAX).into_iter();
        let rows: Vec<_> =
            rows.map(|(key, found)| (key, found.value, found.mod_revision)).collect();
        assert_eq!(rows, [("k".into(), "second".into(), JUMP + 1)]);
        assert_eq!(view.time(), ClusterTime(CHOSEN));
        assert_eq!(node.write(None, put("k", "third")), Outcome::Written { revision: JUMP + 2 });
    }
}

#[test]
fn transactions_leases_and_history_are_read_from_the_log_and_from_a_snapshot() {
    let sample = sample().join("coordination");
    let digests = [true, false].map(|has_snapshot| {
        let directory = tempfile::tempdir().unwrap();
        copy(&sample, directory.path(), |sample| with_pattern(&sample));
        if !has_snapshot {
            fs::remove_dir_all(directory.path().join(SNAPSHOTS)).unwrap();
        }
        let mut node =
            StoredNode::start(directory.path(), &owner().cluster_name).with_new_session();
        let digest = node.driver.store().unwrap().digest();
        let Response::Leases { leases, .. } = node.ask(Request::ListLeases) else { panic!() };
        let leases: Vec<_> = leases.iter().map(|lease| (lease.id.0, lease.ttl_seconds)).collect();
        assert_eq!(leases, [(7, 900)]);
        let store = node.driver.store().unwrap();
        assert_eq!(store.view().get(b"imported").unwrap().mod_revision, 2);
        let lease = |event: &Event| event.item.as_ref().map(|item| item.lease);
        let changes: Vec<_> = store
            .changes_after(0)
            .map(|event| (event.revision, lease(&event), event.key))
            .collect();
        let expected = [
            (101, Some(Some(LeaseId(7))), "leased".into()),
            (101, Some(None), "gone/1".into()),
            (102, None, "gone/1".into()),
            (103, Some(None), "last".into()),
        ];
        assert_eq!(changes, expected);
        digest
    });
    assert_eq!(digests[0], digests[1]);
}

#[test]
fn a_backup_tells_when_it_was_taken() {
    let mut info = std::process::Command::new(env!("CARGO_BIN_EXE_paxos"));
    info.args(["snapshot", "info", "-o", "json"]).arg(sample().join("backup.snapshot"));
    let found: serde_json::Value = serde_json::from_slice(&info.output().unwrap().stdout).unwrap();
    assert_eq!((&found["time"], &found["keys"]), (&"2026-12-27T05:41:58Z".into(), &1.into()));
}
