//! Tests when a node takes snapshots, and how it then truncates its log.
//!
//! `cluster_log` holds the entries that the cluster has chosen, and the node sees them only when
//! the test delivers them. A snapshot counts as written once the test calls `finish_snapshot`. A
//! witness is a node that votes but has no store (no copy of the data).

use super::{ClusterLog, DIGEST, LEADER, ME, Node, PEER, SECOND, WITNESS, put};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::message::Payload;
use paxos_ssh_server::disk::snapshots::{Loaded, SnapshotEvent, SnapshotHead, SnapshotPiece};
use paxos_ssh_server::formats::peer::snapshot_call::SnapshotMessage;
use paxos_ssh_server::node::state::events::Event;
use paxos_ssh_server::node::state::world::TICK;

#[test]
fn all_stores_take_their_snapshots_at_the_same_slots() {
    let mut cluster_log = ClusterLog::default();
    cluster_log.append_puts(300);
    let mut nodes = [Node::start(ME), Node::start(PEER)];
    nodes[0].catch_up_in_batches(&cluster_log, 7);
    assert_eq!(nodes[0].snapshots_taken(), [], "cluster version 1 has no snapshots");
    cluster_log.enable_snapshots();
    let enabled_at = cluster_log.last_slot();
    cluster_log.append_puts(400);
    nodes[0].catch_up_in_batches(&cluster_log, 7);
    nodes[1].catch_up(&cluster_log);
    let snapshots = nodes[0].snapshots_taken();
    assert_eq!(snapshots, nodes[1].snapshots_taken());
    assert!(snapshots.len() > 4, "{} snapshots", snapshots.len());
    let first = snapshots[0].point.slot;
    assert!(first > enabled_at);
    let entry_checksums = snapshots[0].entry_checksums.clone();
    assert_eq!(entry_checksums.len() as u64, 4 * first.0, "each entry has a checksum");
    assert_eq!(snapshots[0], SnapshotHead { entry_checksums, ..cluster_log.snapshot(first).head });
    // A node that began from a snapshot continues in the same way.
    let mut third = Node::start(ME);
    third.install_snapshot(cluster_log.snapshot(first));
    third.catch_up_in_batches(&cluster_log, 100);
    let after: Vec<Slot> = third.snapshots_taken().iter().map(|head| head.point.slot).collect();
    // If several snapshots are due in one batch of entries, only the newest is written.
    assert!(!after.is_empty());
    assert!(after.iter().all(|slot| snapshots.iter().any(|head| head.point.slot == *slot)));
}

/// Otherwise, after a crash, the only node with a store could lack slots that its peers had
/// truncated because of its snapshot.
#[test]
fn a_snapshot_is_taken_only_after_its_slots_are_durable_in_the_log() {
    let (mut node, mut cluster_log) = (Node::start(ME), ClusterLog::default());
    cluster_log.enable_snapshots();
    cluster_log.append_puts(200);
    node.receive_entries(&cluster_log.entries, cluster_log.last_slot(), Slot(1));
    assert_eq!(node.snapshots_taken(), []);
    node.sync();
    assert_eq!(node.snapshots_taken().len(), 1);
}

#[test]
fn the_log_is_truncated_after_a_durable_snapshot_which_a_restart_then_needs() {
    let (mut node, mut cluster_log) = (Node::start(ME), ClusterLog::default());
    cluster_log.enable_snapshots();
    while node.snapshots_taken().is_empty() {
        cluster_log.append_puts(1);
        node.catch_up(&cluster_log);
    }
    let slot = node.snapshots_taken()[0].point.slot;
    cluster_log.append_puts(3);
    node.catch_up(&cluster_log);
    node.sync();
    node.advance(TICK);
    assert_eq!(node.first_log_slot(), Slot(1), "the snapshot is not durable yet");
    node.finish_snapshot(slot, DIGEST);
    assert_eq!(node.first_log_slot(), slot.next());
    assert_eq!(node.kept_from(), [], "the truncation is not durable yet");
    node.sync();
    assert_eq!(node.kept_from(), [slot]);
    // The node announces the snapshot to its peers.
    let held = SnapshotMessage::Held { slot, digest: DIGEST };
    assert!(node.take_snapshot_messages().contains(&(vec![LEADER, PEER, WITNESS], held)));

    let digest = node.driver.store().unwrap().digest();
    let disk = node.disk.clone();
    drop(node);
    let error = Node::restart(ME, disk.clone(), None)
        .err()
        .expect("a restart without the snapshot should fail");
    assert!(error.to_string().contains(&format!("begins at slot {}", slot.next())), "{error}");
    let restarted = Node::restart(ME, disk, Some(cluster_log.snapshot(slot))).unwrap();
    assert_eq!(restarted.driver.applied(), cluster_log.last_slot());
    assert_eq!(restarted.driver.store().unwrap().digest(), digest);
}

/// The node crashed after the snapshot became durable, but before the log recorded it.
#[test]
fn a_node_that_starts_from_a_snapshot_truncates_its_log() {
    let (mut node, mut cluster_log) = (Node::start(ME), ClusterLog::default());
    cluster_log.enable_snapshots();
    cluster_log.append_puts(10);
    node.catch_up(&cluster_log);
    node.sync();
    let slot = Slot(cluster_log.last_slot().0 - 3);
    let mut node = Node::restart(ME, node.disk, Some(cluster_log.snapshot(slot))).unwrap();
    assert_eq!(node.driver.applied(), cluster_log.last_slot());
    node.advance(TICK);
    assert_eq!(node.first_log_slot(), slot.next());
    node.sync();
    assert_eq!(node.kept_from(), [slot]);
}

/// At startup, a long log is read on another thread while its entries are applied.
#[test]
fn a_long_log_gives_the_same_store_after_a_restart() {
    let mut cluster_log = ClusterLog::default();
    (0..40_000).for_each(|key| cluster_log.append_operation(put(&(key % 999).to_string())));
    let mut node = Node::start(ME);
    node.catch_up_in_batches(&cluster_log, 1_000);
    let state = |node: &Node| node.driver.store().map(|store| (store.revision(), store.digest()));
    let before = state(&node);
    assert_eq!(state(&Node::restart(ME, node.disk, None).unwrap()), before);
    assert_eq!(before.map(|(revision, _)| revision), Some(40_000));
}

/// If the entries after a snapshot were truncated during its transfer, a slow peer would need one
/// snapshot after another.
#[test]
fn at_most_four_snapshots_are_skipped_while_a_peer_downloads_one() {
    // Both nodes apply the same entries, but only `node` serves a download.
    let (mut node, mut control) = (Node::start(ME), Node::start(ME));
    let mut cluster_log = ClusterLog::default();
    cluster_log.enable_snapshots();
    while node.snapshots_taken().len() < 2 {
        cluster_log.append_puts(1);
        node.catch_up(&cluster_log);
        control.catch_up(&cluster_log);
        // A peer keeps reading the first snapshot until the second one is due.
        if let (1, [head]) = (control.snapshots_taken().len(), &node.snapshots_taken()[..]) {
            let (slot, bytes) = (head.point.slot, Bytes::from_static(b"piece"));
            let chunk = SnapshotPiece {
                slot,
                file_bytes: 10,
                offset: 0,
                bytes,
                entry_checksums: Bytes::new(),
            };
            node.handle(Event::Snapshot(SnapshotEvent::Piece(PEER, chunk)));
        }
    }
    assert_eq!(control.snapshots_taken().len(), 6, "four snapshots should be skipped");
    assert_eq!(node.snapshots_taken()[1].point.slot, control.snapshots_taken()[5].point.slot);
}

#[test]
fn a_witness_truncates_its_log_only_when_a_log_entry_allows_it() {
    let (mut node, mut cluster_log) = (Node::start(WITNESS), ClusterLog::default());
    cluster_log.enable_snapshots();
    cluster_log.append_puts(200);
    node.catch_up_in_batches(&cluster_log, 10);
    assert_eq!(node.snapshots_taken(), []);
    cluster_log.push(Payload::TruncationPoint(Slot(101)));
    let slot = cluster_log.last_slot();
    cluster_log.append_puts(5);
    node.catch_up_in_batches(&cluster_log, 100);
    let heads = node.snapshots_taken();
    assert_eq!((heads.len(), heads[0].point.slot), (1, slot));
    assert!(node.storage.0.lock().unwrap().taken[0].store.is_none());
    node.finish_snapshot(slot, 0);
    assert_eq!(node.first_log_slot(), Slot(101), "later entries should be kept");
    assert!(node.take_snapshot_messages().is_empty(), "a snapshot without data is not announced");
    node.sync();
    assert_eq!(node.kept_from(), [slot]);
    let loaded = Loaded { head: heads[0].clone(), store: None, digest: 0 };
    let restarted = Node::restart(WITNESS, node.disk, Some(loaded)).unwrap();
    assert_eq!(
        (restarted.driver.applied(), restarted.first_log_slot()),
        (cluster_log.last_slot(), Slot(101))
    );
}

/// Otherwise the logs of nodes without a store would grow without bound under heavy writes.
#[test]
fn a_leader_lets_witnesses_truncate_their_logs_even_if_snapshots_are_frequent() {
    let (mut node, mut cluster_log) = (Node::start(ME), ClusterLog::default());
    cluster_log.enable_snapshots();
    cluster_log.append_puts(400);
    node.catch_up(&cluster_log);
    let slots: Vec<Slot> = node.snapshots_taken().iter().map(|head| head.point.slot).collect();
    let mut proposed = Vec::new();
    for slot in slots[..4].iter().copied() {
        node.finish_snapshot(slot, DIGEST);
        for peer in [LEADER, PEER] {
            let held = SnapshotMessage::Held { slot, digest: DIGEST };
            node.handle(Event::SnapshotMessage(peer, held));
        }
        proposed.extend(node.run_as_leader(6 * SECOND));
    }
    assert!(proposed.contains(&Payload::Noop), "the node never became the leader");
    let is_truncation = |payload: &Payload<Bytes>| matches!(payload, Payload::TruncationPoint(_));
    assert!(proposed.iter().any(is_truncation), "the leader should propose a truncation");
}

#[test]
fn a_snapshot_digest_that_differs_from_a_peers_is_reported() {
    let (mut node, mut cluster_log) = (Node::start(ME), ClusterLog::default());
    cluster_log.enable_snapshots();
    cluster_log.append_puts(200);
    node.catch_up(&cluster_log);
    let slot = node.snapshots_taken()[0].point.slot;
    let report_digest = |node: &mut Node, from, digest| {
        let held = SnapshotMessage::Held { slot, digest };
        node.handle(Event::SnapshotMessage(from, held));
    };
    report_digest(&mut node, PEER, DIGEST);
    node.finish_snapshot(slot, DIGEST);
    assert!(!node.status_reason().contains("differs"), "{}", node.status_reason());
    report_digest(&mut node, LEADER, DIGEST + 1);
    assert!(node.status_reason().contains("the store of this node differs from that of n2"));
}
