//! Tests the transfer of a snapshot to a node that is too far behind to catch up from a log.
//!
//! The node downloads the snapshot in chunks (`Piece` messages) from one peer at a time, its
//! source. The test plays the peers and the node's snapshot storage.

use super::{ClusterLog, LEADER, ME, MINUTE, Node, PEER, SECOND, WITNESS, start_node};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::message::Statement;
use paxos_ssh_server::disk::snapshots::{PieceWanted, SnapshotEvent, SnapshotPiece};
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::formats::peer::snapshot_call::SnapshotMessage;
use paxos_ssh_server::formats::peer::store_call::{Query, StoreCall};
use paxos_ssh_server::node::state::events::{Event, Read};
use paxos_ssh_server::node::state::world::{TICK, World};
use std::time::Duration;

/// Returns the chunks requested since the last call, as (peer, snapshot slot, offset). A slot of
/// `None` requests the peer's newest snapshot.
fn take_requests(node: &mut Node) -> Vec<(NodeId, Option<Slot>, u64)> {
    let requests =
        node.take_snapshot_messages().into_iter().filter_map(|(to, message)| match message {
            SnapshotMessage::Ask { slot, offset } => Some((to[0], slot, offset)),
            _ => None,
        });
    requests.collect()
}

/// Delivers a chunk of a peer's 60-byte snapshot of `slot`.
fn receive_chunk(node: &mut Node, from: NodeId, slot: Slot, offset: u64, bytes: &'static [u8]) {
    let checksum = crc32c::crc32c(bytes);
    let (file_bytes, bytes) = (60, Bytes::from_static(bytes));
    let chunk = SnapshotMessage::Piece {
        slot,
        file_bytes,
        offset,
        checksum,
        bytes,
        entry_checksums: Bytes::new(),
    };
    node.handle(Event::SnapshotMessage(from, chunk));
}

#[test]
fn a_node_with_entries_looks_for_the_missing_ones_before_it_downloads_a_snapshot() {
    let (mut node, _) = start_node();
    node.advance(TICK);
    node.fall_behind(Slot(100));
    node.advance(TICK);
    assert_eq!(take_requests(&mut node), [], "a peer may still have the entries");
    node.advance(SECOND);
    assert_eq!(take_requests(&mut node), [(LEADER, None, 0)]);
}

/// The sender has agreed with this node, but may have followed another history since.
#[test]
fn a_node_sets_its_data_aside_if_a_snapshot_has_no_checksum_in_common_with_it() {
    for (checksums, copies) in [(100, 0), (1, 1)] {
        let (mut node, _) = start_node();
        node.advance(TICK);
        node.fall_behind(Slot(100));
        node.advance(TICK);
        node.advance(SECOND);
        let bytes = Bytes::from_static(b"0123456789");
        let chunk = SnapshotMessage::Piece {
            slot: Slot(100),
            file_bytes: 60,
            offset: 0,
            checksum: crc32c::crc32c(&bytes),
            bytes,
            entry_checksums: Bytes::from(vec![0_u8; 4 * checksums]),
        };
        node.handle(Event::SnapshotMessage(LEADER, chunk));
        let requests = node.storage.0.lock().unwrap();
        assert_eq!((requests.received.len(), requests.copies), (1, copies));
    }
}

#[test]
fn a_new_learner_downloads_a_snapshot_at_once() {
    let mut node = Node::start(ME);
    node.advance(TICK);
    node.fall_behind(Slot(100));
    node.advance(TICK);
    assert_eq!(take_requests(&mut node), [(LEADER, None, 0)]);
}

/// The entries in a witness's log may be the only second copy of recent writes.
#[test]
fn a_new_witness_looks_for_the_entries_before_it_downloads_a_snapshot() {
    let mut node = Node::start(WITNESS);
    node.advance(TICK);
    node.fall_behind(Slot(100));
    node.advance(TICK);
    assert_eq!(take_requests(&mut node), []);
    node.advance(SECOND);
    assert_eq!(take_requests(&mut node), [(LEADER, None, 0)]);
}

/// Returns how many chunks of 1 MiB a node reads in one second for `peer`, which always wants more.
/// `clients` runs at every tenth tick.
fn chunks_per_second(peer: NodeId, clients: impl Fn(&mut Node, &mut ClusterLog)) -> usize {
    let (mut node, mut cluster_log) = start_node();
    node.advance(TICK);
    node.advance(MINUTE);
    let chunks_read = |node: &Node| node.storage.0.lock().unwrap().wanted.len();
    let mut requested = 0;
    for tick in 0..SECOND.as_millis() / TICK.as_millis() {
        if tick % 10 == 0 {
            clients(&mut node, &mut cluster_log);
        }
        while requested < chunks_read(&node) + 4 {
            let request = SnapshotMessage::Ask { slot: None, offset: requested as u64 };
            node.handle(Event::SnapshotMessage(peer, request));
            requested += 1;
        }
        node.advance(TICK);
    }
    chunks_read(&node)
}

#[test]
fn a_snapshot_is_sent_slowly_only_while_clients_write_or_read() {
    let idle = chunks_per_second(PEER, |_, _| {});
    assert!((240..=270).contains(&idle), "{idle} chunks without clients");

    let with_writes = chunks_per_second(PEER, |node, cluster_log| {
        cluster_log.append_puts(1);
        node.catch_up(cluster_log);
    });
    assert!((30..=36).contains(&with_writes), "{with_writes} chunks beside writes");

    let with_reads = chunks_per_second(PEER, |node, _| {
        let deadline = node.clock.now() + MINUTE;
        node.handle(Event::Read(Read { deadline, reply: Box::new(drop) }));
    });
    assert!((30..=36).contains(&with_reads), "{with_reads} chunks beside reads");

    // A node without a store forwards its clients' reads.
    let with_forwarded_reads = chunks_per_second(PEER, |node, _| {
        let call = StoreCall::Read {
            token: node.clock.now().as_millis() as u64,
            page: 0,
            linearizable: true,
            patience: MINUTE,
            query: Query::Get { key: Bytes::from_static(b"key") },
        };
        node.handle(Event::StoreCall(WITNESS, call));
    });
    assert!((30..=36).contains(&with_forwarded_reads), "{with_forwarded_reads} chunks");
}

/// Hundreds of such members may ask at once, and the chunks for all of them would fill the memory.
#[test]
fn a_snapshot_is_always_sent_slowly_to_a_node_without_a_role() {
    let chunks = chunks_per_second(NodeId(9), |_, _| {});
    assert!((30..=36).contains(&chunks), "{chunks} chunks");
}

#[test]
fn a_download_resumes_from_another_peer_at_the_same_offset() {
    const CHUNK: &[u8] = &[1; 10];
    let (mut node, slot) = (Node::start(ME), Slot(100));
    node.advance(TICK);
    node.fall_behind(slot);
    node.advance(TICK);
    assert_eq!(take_requests(&mut node), [(LEADER, None, 0)]);
    receive_chunk(&mut node, LEADER, slot, 0, CHUNK);
    let from_leader = |offset| (LEADER, Some(slot), offset);
    assert_eq!(take_requests(&mut node), [10, 20, 30].map(from_leader));
    // Whenever a chunk has been written to disk, the node requests another.
    node.handle(Event::Snapshot(SnapshotEvent::Received { slot, next: 10 }));
    assert_eq!(take_requests(&mut node), [from_leader(40)]);
    receive_chunk(&mut node, LEADER, slot, 10, CHUNK);
    receive_chunk(&mut node, LEADER, slot, 30, CHUNK);
    node.handle(Event::Snapshot(SnapshotEvent::Received { slot, next: 20 }));
    assert_eq!(take_requests(&mut node), [from_leader(50)]);
    // One chunk is lost, and no more arrive.
    node.advance(3 * SECOND);
    let from_peer = |offset| (PEER, Some(slot), offset);
    assert_eq!(take_requests(&mut node), [20, 30, 40, 50].map(from_peer));
    receive_chunk(&mut node, PEER, slot, 20, CHUNK);
    let received = node.storage.0.lock().unwrap().received.clone();
    let offsets: Vec<u64> = received.iter().map(|chunk| chunk.offset).collect();
    assert_eq!(offsets, [0, 10, 20]);
    // Both peers report, with an empty chunk, that they have only a newer snapshot. The download
    // then restarts.
    receive_chunk(&mut node, PEER, Slot(200), 30, &[]);
    assert_eq!(take_requests(&mut node).first(), Some(&(LEADER, Some(slot), 20)));
    receive_chunk(&mut node, LEADER, Slot(200), 20, &[]);
    node.advance(2 * SECOND);
    assert_eq!(take_requests(&mut node), [(PEER, None, 0)]);
    // The transfer stops once the node gets the missing entries from a peer's log.
    let mut cluster_log = ClusterLog::default();
    cluster_log.append_puts(120);
    node.catch_up_in_batches(&cluster_log, 1000);
    node.advance(10 * SECOND);
    assert_eq!(take_requests(&mut node), []);
}

/// Otherwise the node would wait for those entries forever.
#[test]
fn entries_after_a_snapshot_are_fetched_immediately_from_its_sender() {
    let (mut node, mut cluster_log) = (Node::start(ME), ClusterLog::default());
    cluster_log.enable_snapshots();
    cluster_log.append_puts(10);
    let slot = cluster_log.last_slot();
    node.receive_entries(&[], Slot(slot.0 + 5), slot.next());
    node.advance(2 * SECOND);
    let (sender, ..) = take_requests(&mut node)[0];
    receive_chunk(&mut node, sender, slot, 0, b"ab");
    node.install_snapshot(cluster_log.snapshot(slot));
    let fetch = PeerMessage::Paxos(Statement::Fetch { first: slot.next() }.into());
    assert!(node.take_sent().contains(&(vec![sender], fetch)));
}

#[test]
fn broken_links_do_not_lengthen_the_wait_for_a_silent_peer() {
    let mut node = Node::start(ME);
    node.advance(TICK);
    node.fall_behind(Slot(100));
    node.advance(SECOND + TICK);
    for _ in 0..5 {
        let (peer, ..) = take_requests(&mut node)[0];
        node.handle(Event::LinkDown { peer, refused: false, error: "reset".to_owned() });
        node.advance(TICK);
        node.handle(Event::LinkUp(peer));
    }
    assert_eq!(take_requests(&mut node).len(), 1);
    node.advance(3 * SECOND);
    assert_eq!(take_requests(&mut node).len(), 1, "the node should repeat its request");
}

#[test]
fn a_download_restarts_if_its_source_is_silent_and_other_peers_have_only_newer_snapshots() {
    let (mut node, slot) = (Node::start(ME), Slot(100));
    node.advance(TICK);
    node.fall_behind(slot);
    node.advance(TICK);
    receive_chunk(&mut node, LEADER, slot, 0, &[1; 10]);
    node.handle(Event::Snapshot(SnapshotEvent::Received { slot, next: 10 }));
    node.advance(3 * SECOND);
    assert_eq!(take_requests(&mut node).last(), Some(&(PEER, Some(slot), 40)));
    // The empty chunk reports that the peer has only a newer snapshot.
    receive_chunk(&mut node, PEER, Slot(200), 10, &[]);
    assert_eq!(take_requests(&mut node).first(), Some(&(LEADER, Some(slot), 10)));
    node.advance(MINUTE);
    node.advance(2 * SECOND);
    assert_eq!(take_requests(&mut node), [(PEER, None, 0)], "the node should request any snapshot");
}

#[test]
fn entries_after_a_snapshot_are_kept_while_a_peer_downloads_it() {
    let (mut node, mut cluster_log) = (Node::start(ME), ClusterLog::default());
    cluster_log.enable_snapshots();
    cluster_log.append_puts(250);
    node.catch_up(&cluster_log);
    let heads = node.snapshots_taken();
    let slots: Vec<Slot> = heads.iter().map(|head| head.point.slot).collect();
    node.finish_snapshot(slots[0], 1);
    node.take_snapshot_messages();
    let request = SnapshotMessage::Ask { slot: None, offset: 0 };
    node.handle(Event::SnapshotMessage(PEER, request));
    let wanted = PieceWanted { to: PEER, slot: None, offset: 0 };
    assert_eq!(node.storage.0.lock().unwrap().wanted, [wanted]);
    let bytes = Bytes::from_static(b"piece");
    let chunk = SnapshotPiece {
        slot: slots[0],
        file_bytes: 9,
        offset: 0,
        bytes: bytes.clone(),
        entry_checksums: Bytes::new(),
    };
    node.handle(Event::Snapshot(SnapshotEvent::Piece(PEER, chunk)));
    let checksum = crc32c::crc32c(&bytes);
    let sent = SnapshotMessage::Piece {
        slot: slots[0],
        file_bytes: 9,
        offset: 0,
        checksum,
        bytes,
        entry_checksums: heads[0].entry_checksums.clone(),
    };
    assert_eq!(node.take_snapshot_messages(), [(vec![PEER], sent)]);
    // Despite a newer snapshot, the log keeps the entries that the peer will need.
    node.finish_snapshot(slots[1], 2);
    assert_eq!(node.first_log_slot(), slots[0].next());
    // The entries are not kept indefinitely.
    node.finish_snapshot(slots[2], 3);
    assert_eq!(node.first_log_slot(), slots[2].next());
    node.advance(2 * MINUTE);
    node.finish_snapshot(slots[3], 4);
    assert_eq!(node.first_log_slot(), slots[3].next(), "the peer has stopped downloading");
}

/// Downloads a snapshot of 60 chunks, and returns how many come from the leader and how many from
/// the peer. `ms_per_chunk` gives the speed of each of these sources.
fn chunks_by_source(ms_per_chunk: [u64; 2]) -> [u32; 2] {
    let (mut node, slot) = (Node::start(ME), Slot(100));
    node.advance(TICK);
    node.fall_behind(slot);
    node.advance(SECOND + TICK);
    let (mut source, mut chunks) = (LEADER, [0, 0]);
    for offset in 0..60 {
        source = take_requests(&mut node).last().map_or(source, |(peer, ..)| *peer);
        let index = usize::from(source == PEER);
        node.advance(Duration::from_millis(ms_per_chunk[index]));
        receive_chunk(&mut node, source, slot, offset, b"x");
        node.handle(Event::Snapshot(SnapshotEvent::Received { slot, next: offset + 1 }));
        chunks[index] += 1;
    }
    assert_eq!(node.storage.0.lock().unwrap().received.len(), 60);
    chunks
}

#[test]
fn a_slow_source_is_replaced_after_sixteen_chunks() {
    assert_eq!(chunks_by_source([50, 10]), [60, 0], "the leader is fast enough");
    assert_eq!(chunks_by_source([1_500, 50]), [16, 44]);
    assert_eq!(chunks_by_source([1_000, 1_500]), [16, 44], "the leader is not twice as fast");
    assert_eq!(chunks_by_source([500, 1_500]), [44, 16], "the node returns to the leader");
}

#[test]
fn a_chunk_is_not_requested_again_while_its_bytes_are_arriving() {
    let mut node = Node::start(ME);
    node.advance(TICK);
    node.fall_behind(Slot(100));
    node.advance(SECOND + TICK);
    assert_eq!(take_requests(&mut node).len(), 1);
    for _ in 0..10 {
        // The connection reports that more bytes of the chunk have arrived.
        node.peers.lane.lock().unwrap().get_or_insert_default().snapshot_bytes += 100_000;
        node.advance(SECOND);
    }
    assert_eq!(take_requests(&mut node), []);
    node.advance(3 * SECOND);
    assert_eq!(take_requests(&mut node).len(), 1, "no more bytes arrive");
}
