//! Tests the file that keeps the checksums of a snapshot's last log entries.

use super::{SnapshotNode, StoreFixture};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_server::disk::snapshots::{SnapshotPiece, Snapshots};
use std::fs;

const CHECKSUMS: Bytes = Bytes::from_static(b"sum1sum2");

fn loaded_checksums(node: &SnapshotNode, slot: Slot) -> Bytes {
    node.snapshots.load_newest(slot).unwrap().expect("the snapshot is valid").head.entry_checksums
}

fn take_with_checksums(node: &mut SnapshotNode, source: &StoreFixture) -> Slot {
    let mut snapshot = source.snapshot();
    snapshot.head.entry_checksums = CHECKSUMS;
    node.take(snapshot);
    source.store.applied()
}

#[test]
fn checksums_stay_with_a_snapshot_and_do_not_change_its_file() {
    let (mut node, mut plain) = (SnapshotNode::with_store(), SnapshotNode::with_store());
    let source = StoreFixture::new();
    let slot = take_with_checksums(&mut node, &source);
    assert_eq!(loaded_checksums(&node, slot), CHECKSUMS);
    plain.take(source.snapshot());
    assert_eq!(node.read_chunk(None, 0), plain.read_chunk(None, 0));

    for mut receiver in [SnapshotNode::with_store(), SnapshotNode::witness()] {
        receiver.receive(SnapshotPiece { entry_checksums: CHECKSUMS, ..node.read_chunk(None, 0) });
        assert_eq!(loaded_checksums(&receiver, slot), CHECKSUMS);
    }

    fs::write(node.snapshot_path(slot).with_extension("checksums"), "damage").unwrap();
    assert!(loaded_checksums(&node, slot).is_empty());
}

#[test]
fn checksums_are_removed_with_their_snapshot() {
    let (mut node, mut source) = (SnapshotNode::with_store(), StoreFixture::new());
    take_with_checksums(&mut node, &source);
    source.put_keys(0..1, 10);
    let slot = take_with_checksums(&mut node, &source);
    node.snapshots.keep_from(slot);
    node.run_worker();
    assert_eq!(
        node.file_names(),
        ["checksums", "snapshot"].map(|it| format!("{:020}.{it}", slot.0))
    );

    node.snapshots.remove_after(Slot(0)).unwrap();
    assert!(node.file_names().is_empty());
}
