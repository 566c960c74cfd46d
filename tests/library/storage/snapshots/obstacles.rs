//! Tests that a lack of file descriptors, memory or permissions is not taken for a damaged file.

use super::{CLUSTER, SnapshotNode, StoreFixture};
use crate::storage::refusing_disk::{Call, RefusingDisk, SHORTAGES};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_server::disk::snapshots::thread::open_stepped;
use paxos_ssh_server::disk::snapshots::{RebuildStep, SnapshotEvent, Snapshots};
use rustix::io::Errno;
use std::fs;
use std::sync::Arc;
use std::time::Duration;
use support::disk::faulty;

fn shortages() -> impl Iterator<Item = (Call, Errno)> {
    [Call::Open, Call::Read].into_iter().flat_map(|call| SHORTAGES.map(|errno| (call, errno)))
}

/// Returns a node with one snapshot, its disk, and the slot of the snapshot.
fn node_with_snapshot() -> (SnapshotNode, Arc<RefusingDisk>, Slot) {
    let disk = Arc::new(RefusingDisk::default());
    let mut node = SnapshotNode::on_disk(faulty(Arc::clone(&disk)));
    let mut source = StoreFixture::new();
    source.put_keys(0..3, 100);
    node.take(source.snapshot());
    (node, disk, source.store.applied())
}

/// Lets time pass, and returns the events of the worker.
fn wait(node: &mut SnapshotNode, seconds: u64) -> Vec<SnapshotEvent> {
    let mut events = Vec::new();
    for _ in 0..seconds {
        node.now += Duration::from_secs(1);
        events.extend(node.worker.step(node.now));
        events.extend(node.run_worker());
    }
    events
}

#[test]
fn a_shortage_postpones_the_verification_of_a_snapshot() {
    for (call, errno) in shortages() {
        let (mut node, disk, slot) = node_with_snapshot();
        disk.refuse(call, errno);
        let events = wait(&mut node, 35);
        assert!(events.is_empty(), "{events:?}");
        disk.recover();
        assert!(!node.read_chunk(None, 0).bytes.is_empty(), "peers still get the file");
        // The postponed verification runs before the next regular one is due.
        fs::write(node.snapshot_path(slot), "damage").unwrap();
        let events = wait(&mut node, 10);
        assert!(matches!(events[..], [SnapshotEvent::Damaged { .. }]), "{events:?}");
    }
}

#[test]
fn a_shortage_at_startup_changes_no_file_and_ends_no_verification() {
    for (call, errno) in shortages() {
        let (mut node, disk, slot) = node_with_snapshot();
        let names = node.file_names();
        disk.refuse(call, errno);
        assert!(node.snapshots.load_newest(slot).is_err());
        wait(&mut node, 1);
        assert_eq!(node.file_names(), names);
        disk.recover();
        wait(&mut node, 1);
        disk.refuse(Call::Read, Errno::IO);
        let events = wait(&mut node, 35);
        assert!(matches!(events[..], [SnapshotEvent::Damaged { .. }]), "{events:?}");
    }
}

#[test]
fn a_rebuild_loads_its_own_snapshot_once_a_shortage_has_ended() {
    for (call, errno) in shortages() {
        let (mut node, disk, slot) = node_with_snapshot();
        disk.refuse(call, errno);
        node.snapshots.rebuild(RebuildStep::LoadOwn { from: slot });
        assert!(wait(&mut node, 15).is_empty());
        disk.recover();
        let events = wait(&mut node, 25);
        assert!(matches!(events[..], [SnapshotEvent::Loaded(_)]), "{events:?}");
    }
}

#[test]
fn notes_that_cannot_be_read_now_are_not_replaced_with_a_guess() {
    let disk = Arc::new(RefusingDisk::default());
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("comparison"), "notes").unwrap();
    let opens = || open_stepped(directory.path(), CLUSTER, true, faulty(Arc::clone(&disk))).is_ok();
    for (call, errno) in shortages() {
        disk.refuse(call, errno);
        assert!(!opens(), "{call:?}, {errno}");
    }
    disk.refuse(Call::Read, Errno::IO);
    assert!(opens(), "damaged notes do not keep a node from starting");
}
