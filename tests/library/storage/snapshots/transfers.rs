//! Tests how a node sends a snapshot to a peer that has fallen behind. The peer requests the file
//! in chunks, which the API calls pieces.

use super::{LARGE_VALUE, SnapshotNode, StoreFixture, head};
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_server::disk::snapshots::*;
use std::fs;
use std::time::Duration;

#[test]
fn a_transfer_can_take_its_chunks_from_different_peers() {
    let mut source = StoreFixture::new();
    source.put_keys(0..12, LARGE_VALUE);
    let slot = source.store.applied();
    let mut peers = [SnapshotNode::with_store(), SnapshotNode::with_store()];
    peers.iter_mut().for_each(|peer| _ = peer.take(source.snapshot()));
    let mut node = SnapshotNode::with_store();
    let (mut next, mut chunks) = (0, 0);
    let loaded = loop {
        let chunk = peers[chunks % 2].read_chunk((chunks > 0).then_some(slot), next);
        chunks += 1;
        // A chunk with the wrong offset is ignored.
        if chunks == 2 {
            let out_of_order = peers[0].read_chunk(None, 5);
            match node.receive(out_of_order) {
                SnapshotEvent::Received { next: next_offset, .. } => assert_eq!(next_offset, next),
                other => panic!("a chunk was accepted out of order: {other:?}"),
            }
        }
        match node.receive(chunk.clone()) {
            SnapshotEvent::Received { slot: received_slot, next: next_offset } => {
                assert_eq!((received_slot, next_offset), (slot, next + chunk.bytes.len() as u64));
                next = next_offset;
            }
            SnapshotEvent::Loaded(loaded) => break loaded,
            other => panic!("the transfer ended: {other:?}"),
        }
    };
    assert!(chunks > 3, "the transfer took several chunks");
    assert_eq!(loaded.store.unwrap().digest(), source.store.digest());
    // The received snapshot can be served to peers, and a late chunk does not restart the transfer.
    let late = node.read_chunk(None, 0);
    assert_eq!((late.slot, late.bytes.len()), (slot, PIECE_BYTES));
    assert!(matches!(node.receive(late), SnapshotEvent::Received { .. }));
    assert_eq!(node.file_names().len(), 1);
}

#[test]
fn a_witness_receives_only_the_head_of_a_snapshot() {
    let mut source = StoreFixture::new();
    source.put_keys(0..12, LARGE_VALUE);
    let (mut peer, mut witness) = (SnapshotNode::with_store(), SnapshotNode::witness());
    peer.take(source.snapshot());
    let SnapshotEvent::Loaded(loaded) = witness.receive(peer.read_chunk(None, 0)) else {
        panic!("the witness did not load the first chunk");
    };
    assert_eq!(loaded.head, head(&source.store));
    assert!(loaded.store.is_none());
    let reloaded = witness.snapshots.load_newest(Slot(u64::MAX)).unwrap().unwrap();
    assert_eq!(reloaded.head, loaded.head);
    // A witness's snapshot has no data, so only another witness can use it.
    let small = witness.read_chunk(None, 0);
    assert!(small.bytes.len() < 1000);
    let mut second = SnapshotNode::witness();
    assert!(matches!(second.receive(small.clone()), SnapshotEvent::Loaded(_)));
    let mut learner = SnapshotNode::with_store();
    match learner.receive(small) {
        SnapshotEvent::Refused { why, .. } => assert!(why.contains("stores no data"), "{why}"),
        other => panic!("the learner accepted a snapshot without data: {other:?}"),
    }
    assert_eq!(learner.file_names(), Vec::<String>::new());
}

#[test]
fn a_file_is_checked_when_a_transfer_starts_and_withheld_once_it_is_known_to_be_damaged() {
    let mut source = StoreFixture::new();
    source.put_keys(0..12, LARGE_VALUE);
    let (mut node, slot) = (SnapshotNode::with_store(), source.store.applied());
    node.take(source.snapshot());
    let file = node.snapshot_path(slot);
    let original = fs::read(&file).unwrap();
    let mut damaged = original.clone();
    damaged[original.len() / 2] ^= 1;
    // Starts a transfer. Returns whether the peer gets data, and whether damage is reported.
    let start = |node: &mut SnapshotNode| {
        node.snapshots.read_for_peer(PieceWanted { to: NodeId(9), slot: None, offset: 0 });
        match &node.run_worker()[..] {
            [SnapshotEvent::Piece(_, chunk)] => (!chunk.bytes.is_empty(), false),
            [SnapshotEvent::Piece(..), SnapshotEvent::Damaged { why, .. }] => {
                (true, why.contains("is damaged at byte"))
            }
            other => panic!("{other:?}"),
        }
    };
    let (sent, sent_and_reported, withheld) = ((true, false), (true, true), (false, false));
    assert_eq!([start(&mut node), start(&mut node)], [sent; 2]);
    fs::write(&file, &damaged).unwrap();
    assert_eq!([start(&mut node), start(&mut node)], [sent_and_reported, withheld]);
    node.now += Duration::from_secs(60);
    assert_eq!(start(&mut node), sent_and_reported, "the damage is reported again after a while");
    // A new snapshot replaces the damaged file.
    node.take(source.snapshot());
    assert!(fs::read(&file).unwrap() == original && start(&mut node) == sent);
}

#[test]
fn an_old_snapshot_is_kept_while_a_peer_downloads_it() {
    let mut source = StoreFixture::new();
    let mut node = SnapshotNode::with_store();
    let mut slots = Vec::new();
    for _ in 0..3 {
        source.put_keys(0..1, 10);
        slots.push(source.store.applied());
        node.take(source.snapshot());
    }
    // A peer starts downloading the second snapshot, and then the log is truncated to the third.
    assert_eq!(node.read_chunk(Some(slots[1]), 0).slot, slots[1]);
    node.snapshots.keep_from(slots[2]);
    assert!(node.run_worker().is_empty());
    assert_eq!(node.file_names().len(), 2, "the first snapshot was deleted");
    assert_eq!(node.read_chunk(Some(slots[1]), 8).slot, slots[1]);
    // A request for a deleted snapshot gets an empty chunk with the slot of the newest snapshot.
    let deleted = node.read_chunk(Some(slots[0]), 0);
    assert_eq!((deleted.slot, deleted.bytes.len()), (slots[2], 0));
    // The second snapshot is deleted once the download has been idle for a long time.
    node.now = Duration::from_secs(3600);
    node.worker.step(node.now);
    assert_eq!(node.file_names().len(), 1);
}

/// A transfer is abandoned if the node gets the missing entries from a peer's log instead.
#[test]
fn the_file_of_an_abandoned_transfer_is_deleted() {
    let mut source = StoreFixture::new();
    source.put_keys(0..12, LARGE_VALUE);
    let (mut peer, mut node) = (SnapshotNode::with_store(), SnapshotNode::with_store());
    peer.take(source.snapshot());
    let event = node.receive(peer.read_chunk(None, 0));
    assert!(matches!(event, SnapshotEvent::Received { .. }), "{event:?}");
    assert_eq!(node.file_names(), ["snapshot-received"]);
    node.now = Duration::from_secs(300);
    assert!(node.worker.step(node.now).is_none());
    assert_eq!(node.file_names().len(), 1, "the transfer may still resume");
    node.now = Duration::from_secs(3600);
    assert!(node.worker.step(node.now).is_none());
    assert_eq!(node.file_names(), Vec::<String>::new());
}
