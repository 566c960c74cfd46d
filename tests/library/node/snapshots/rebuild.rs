//! Tests when a node discards a damaged store, and how it handles client writes during the rebuild.
//!
//! Nodes compare the digests (hashes of the data) of their snapshots at the same slot. A node that
//! disagrees with a majority discards its store, and rebuilds it from a peer's snapshot and its own
//! log. `cluster_log` holds the entries that the cluster has chosen.

use super::{
    AFTER_SESSION_EXPIRY, ClusterLog, DIGEST, LEADER, ME, Node, PEER, SECOND, WITNESS, start_node,
};
use bytes::Bytes;
use paxos_ssh_core::internal::outcome_code;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::store::command::SessionId;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::disk::ReadBack;
use paxos_ssh_server::disk::snapshots::{Loaded, SnapshotEvent, SnapshotPiece};
use paxos_ssh_server::formats::peer::snapshot_call::SnapshotMessage;
use paxos_ssh_server::formats::peer::store_call::StoreAnswer;
use paxos_ssh_server::node::state::events::Event;
use paxos_ssh_server::node::state::world::TICK;

/// The slot at which snapshot digests are compared.
const COMPARED_SLOT: Slot = Slot(2);

/// Two different digests of damaged stores. A healthy store has `DIGEST`.
const DAMAGED: u64 = 6;
const ALSO_DAMAGED: u64 = 7;

impl Node {
    /// Delivers a peer's report of its snapshot's digest.
    fn receive_digest(&mut self, from: NodeId, digest: u64) {
        self.handle(Event::SnapshotMessage(
            from,
            SnapshotMessage::Held { slot: COMPARED_SLOT, digest },
        ));
    }

    /// Makes the node discard its store, by having two peers disagree with its digest.
    fn discard_store(&mut self) {
        self.finish_snapshot(COMPARED_SLOT, DAMAGED);
        self.receive_digest(LEADER, DIGEST);
        self.receive_digest(PEER, DIGEST);
        assert!(self.driver.store().is_none());
        self.handle(Event::Snapshot(SnapshotEvent::Cleared));
    }

    /// Delivers the entries between the snapshot and `last`, as if read from the node's own log.
    fn replay_log(&mut self, cluster_log: &ClusterLog, last: Slot) {
        let entries = cluster_log.entries[COMPARED_SLOT.0 as usize..last.0 as usize].to_vec();
        let read =
            ReadBack { to: ME, first: COMPARED_SLOT.next(), entries, chosen: last, more: false };
        self.handle(Event::ReadBack(read));
    }

    fn rebuild_store(&mut self, cluster_log: &ClusterLog) {
        self.install_snapshot(cluster_log.snapshot(COMPARED_SLOT));
        self.replay_log(cluster_log, self.driver.applied());
        assert!(self.driver.store().is_some());
    }
}

#[test]
fn a_store_is_discarded_only_if_a_majority_of_stores_agree_on_another_digest() {
    let (mut node, _) = start_node();
    node.finish_snapshot(COMPARED_SLOT, DAMAGED);
    // The witness has no store, so its report does not count.
    for (from, digest) in [(LEADER, DIGEST), (WITNESS, DIGEST), (PEER, ALSO_DAMAGED)] {
        node.receive_digest(from, digest);
        assert!(node.driver.store().is_some(), "{from}");
    }
    node.receive_digest(PEER, DIGEST);
    assert!(node.driver.views().load().is_none());
}

#[test]
fn a_damaged_snapshot_is_neither_sent_nor_used() {
    let (mut node, cluster_log) = start_node();
    node.discard_store();
    node.take_snapshot_messages();
    // A chunk that was already read for a peer is replaced by an empty one.
    let bytes = Bytes::from_static(b"damaged");
    let chunk = SnapshotPiece {
        slot: COMPARED_SLOT,
        file_bytes: 7,
        offset: 0,
        bytes,
        entry_checksums: Bytes::new(),
    };
    node.handle(Event::Snapshot(SnapshotEvent::Piece(PEER, chunk)));
    let sent = node.take_snapshot_messages();
    assert!(matches!(&sent[..], [(_, SnapshotMessage::Piece { bytes, .. })] if bytes.is_empty()));
    // A downloaded snapshot with the wrong digest is not installed.
    node.install_snapshot(Loaded { digest: ALSO_DAMAGED, ..cluster_log.snapshot(COMPARED_SLOT) });
    node.replay_log(&cluster_log, cluster_log.last_slot());
    assert!(node.driver.store().is_none());
    node.handle(Event::Snapshot(SnapshotEvent::Cleared));
    node.rebuild_store(&cluster_log);
}

#[test]
fn a_node_that_starts_from_a_damaged_snapshot_discards_its_store() {
    let (mut node, cluster_log) = start_node();
    node.sync();
    let loaded = Loaded { digest: DAMAGED, ..cluster_log.snapshot(COMPARED_SLOT) };
    let mut node = Node::restart(ME, node.disk, Some(loaded)).unwrap();
    node.receive_digest(LEADER, DIGEST);
    node.receive_digest(PEER, DIGEST);
    assert!(node.driver.store().is_none());
}

#[test]
fn a_write_that_is_applied_during_the_rebuild_gets_its_outcome() {
    let (mut node, mut cluster_log) = start_node();
    let ([a, b], commands) = node.begin_puts_in_session(&mut cluster_log, ["a", "b"]);
    node.discard_store();
    node.install_snapshot(cluster_log.snapshot(COMPARED_SLOT));
    // Write `a` is chosen while the node reads the older entries from its log.
    let read_up_to = cluster_log.last_slot();
    cluster_log.append_command(&commands[0]);
    node.catch_up(&cluster_log);
    node.replay_log(&cluster_log, read_up_to);
    assert!(a.is_written() && b.result().is_none());
    node.advance(5 * SECOND);
    let retried: Vec<_> =
        node.peers.take_forwarded().iter().map(|retry| (retry.session, retry.sequence)).collect();
    assert_eq!(retried, [(commands[1].session, commands[1].sequence)]);
}

#[test]
fn a_write_whose_session_expired_during_the_rebuild_has_an_unknown_outcome() {
    let (mut node, mut cluster_log) = start_node();
    let ([write], [command]) = node.begin_puts_in_session(&mut cluster_log, ["a"]);
    node.discard_store();
    cluster_log.append_command(&command);
    cluster_log.time = AFTER_SESSION_EXPIRY;
    cluster_log.append_puts(2);
    node.catch_up(&cluster_log);
    node.rebuild_store(&cluster_log);
    assert!(write.has_unknown_outcome(), "{:?}", write.result());
}

/// While the node has no store, `PEER` reports the outcomes of its writes. That peer may be further
/// ahead in the log than the rebuilt store.
#[test]
fn a_failure_that_a_peer_reports_from_later_in_the_log_neither_fails_nor_repeats_a_write() {
    let (mut node, mut cluster_log) = start_node();
    node.discard_store();
    node.advance(TICK);
    let write = node.begin_put("a");
    let open_session = node.peers.take_forwarded().remove(0);
    let Operation::OpenSession { nonce } = open_session.operation else {
        panic!("{open_session:?}")
    };
    cluster_log.append_command(&open_session);
    let session = SessionId(cluster_log.last_slot().0);
    let report =
        |outcomes| Event::StoreResponse(PEER, StoreAnswer::Outcomes { nonce, session, outcomes });
    node.handle(report(Vec::new()));
    let put = node.peers.take_forwarded().remove(0);
    cluster_log.append_command(&put);
    node.rebuild_store(&cluster_log);
    // Much later in the log, a duplicate of the write fails because its session has expired.
    node.handle(report(vec![(put.sequence, outcome_code(Outcome::SessionUnknown))]));
    assert_eq!(node.peers.take_forwarded(), []);
    node.catch_up(&cluster_log);
    assert!(write.is_written(), "{:?}", write.result());
}

#[test]
fn writes_are_refused_while_stores_differ_and_there_is_no_majority() {
    // The dispute ends when a majority agrees, or when the peer withdraws its digest.
    let resolutions: [fn(&mut Node); 2] = [
        |node| node.receive_digest(PEER, DAMAGED),
        |node| {
            let withdrawal = SnapshotMessage::Held { slot: Slot(0), digest: 0 };
            node.handle(Event::SnapshotMessage(LEADER, withdrawal));
        },
    ];
    for resolve in resolutions {
        let (mut node, _) = start_node();
        node.finish_snapshot(COMPARED_SLOT, DAMAGED);
        node.receive_digest(LEADER, DIGEST);
        node.advance(11 * SECOND);
        let refused = format!("{:?}", node.begin_put("a").result());
        assert!(refused.contains("no majority to decide which is correct"), "{refused}");
        assert_eq!(node.peers.take_forwarded(), []);
        resolve(&mut node);
        node.advance(TICK);
        assert!(node.begin_put("a").result().is_none(), "the write should be admitted");
    }
}
