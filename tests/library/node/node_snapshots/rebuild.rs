//! Tests when a node discards a damaged store, and how it handles client writes during the rebuild.

use super::{Chosen, LEADER, ME, Node, PEER, SECOND, WITNESS, is_done, is_unknown, told};
use bytes::Bytes;
use paxos_ssh::disk::ReadBack;
use paxos_ssh::disk::snapshots::{Loaded, SnapshotEvent, SnapshotPiece};
use paxos_ssh::internal::node::Event;
use paxos_ssh::internal::store::{Operation, outcome_code};
use paxos_ssh::node::state::world::TICK;
use paxos_ssh::paxos::ballot::{ClusterTime, NodeId, Slot};
use paxos_ssh::store::command::SessionId;
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::wire::peer::snapshot_call::SnapshotMessage;
use paxos_ssh::wire::peer::store_call::StoreAnswer;

/// The slot at which snapshot digests are compared. Snapshots from [`Chosen`] have the digest 5.
const AT: Slot = Slot(2);

fn started() -> (Node, Chosen) {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    chosen.raise();
    node.learn(&chosen, 1);
    (node, chosen)
}

impl Node {
    fn is_told(&mut self, from: NodeId, digest: u64) {
        self.hear(Event::SnapshotMessage(from, SnapshotMessage::Held { slot: AT, digest }));
    }

    fn discard(&mut self) {
        self.taken(AT, 6);
        self.is_told(LEADER, 5);
        self.is_told(PEER, 5);
        assert!(self.driver.store().is_none());
        self.hear(Event::Snapshot(SnapshotEvent::Cleared));
    }

    /// Delivers the entries between the snapshot and `last`, as if read from the node's own log.
    fn read_back(&mut self, chosen: &Chosen, last: Slot) {
        let entries = chosen.entries[AT.0 as usize..last.0 as usize].to_vec();
        let read = ReadBack { to: ME, first: AT.next(), entries, chosen: last, more: false };
        self.hear(Event::ReadBack(read));
    }

    fn rebuild(&mut self, chosen: &Chosen) {
        self.go_on_from(chosen.snapshot(AT));
        self.read_back(chosen, self.driver.applied());
        assert!(self.driver.store().is_some());
    }
}

#[test]
fn only_a_majority_of_stores_that_agree_costs_a_node_its_store() {
    let (mut node, _) = started();
    node.taken(AT, 6);
    for (from, digest) in [(LEADER, 5), (WITNESS, 5), (PEER, 7)] {
        node.is_told(from, digest);
        assert!(node.driver.store().is_some(), "{from}");
    }
    node.is_told(PEER, 5);
    assert!(node.driver.views().load().is_none());
}

#[test]
fn a_damaged_snapshot_is_neither_sent_nor_used() {
    let (mut node, chosen) = started();
    node.discard();
    node.said();
    let bytes = Bytes::from_static(b"damaged");
    let piece = SnapshotPiece { slot: AT, file_bytes: 7, offset: 0, bytes };
    node.hear(Event::Snapshot(SnapshotEvent::Piece(PEER, piece)));
    let said = node.said();
    assert!(matches!(&said[..], [(_, SnapshotMessage::Piece { bytes, .. })] if bytes.is_empty()));
    node.go_on_from(Loaded { digest: 7, ..chosen.snapshot(AT) });
    node.read_back(&chosen, chosen.last());
    assert!(node.driver.store().is_none());
    node.hear(Event::Snapshot(SnapshotEvent::Cleared));
    node.rebuild(&chosen);
}

#[test]
fn a_node_that_starts_from_a_damaged_snapshot_finds_out() {
    let (mut node, chosen) = started();
    node.sync();
    let loaded = Loaded { digest: 6, ..chosen.snapshot(AT) };
    let mut node = Node::restart(ME, node.disk, Some(loaded)).unwrap();
    node.is_told(LEADER, 5);
    node.is_told(PEER, 5);
    assert!(node.driver.store().is_none());
}

#[test]
fn the_new_store_catches_up_while_clients_write_and_has_their_outcomes() {
    let (mut node, mut chosen) = started();
    let ([a, b], commands) = node.write_in_session(&mut chosen, ["a", "b"]);
    node.discard();
    node.go_on_from(chosen.snapshot(AT));
    let asked = chosen.last();
    chosen.execute(&commands[0]);
    node.learn(&chosen, 1);
    node.read_back(&chosen, asked);
    assert!(is_done(&a) && told(&b).is_none());
    node.pass(5 * SECOND);
    let again: Vec<_> = node.forwarded().iter().map(|c| (c.session, c.sequence)).collect();
    assert_eq!(again, [(commands[1].session, commands[1].sequence)]);
}

#[test]
fn a_write_whose_session_ended_meanwhile_may_have_run() {
    let (mut node, mut chosen) = started();
    let ([write], [command]) = node.write_in_session(&mut chosen, ["a"]);
    node.discard();
    chosen.execute(&command);
    chosen.time = ClusterTime(11 * 60 * 1_000_000_000);
    chosen.fill(2);
    node.learn(&chosen, 1);
    node.rebuild(&chosen);
    assert!(is_unknown(&write), "{:?}", told(&write));
}

#[test]
fn an_upstream_that_is_ahead_of_the_new_store_neither_fails_a_write_nor_repeats_it() {
    let (mut node, mut chosen) = started();
    node.discard();
    node.pass(TICK);
    let write = node.write("a");
    let opens = node.forwarded().remove(0);
    let Operation::OpenSession { nonce } = opens.operation else { panic!("{opens:?}") };
    chosen.execute(&opens);
    let session = SessionId(chosen.last().0);
    let answer =
        |outcomes| Event::StoreResponse(PEER, StoreAnswer::Outcomes { nonce, session, outcomes });
    node.hear(answer(Vec::new()));
    let put = node.forwarded().remove(0);
    chosen.execute(&put);
    node.rebuild(&chosen);
    // Much later in the log, a duplicate of the write fails because its session has expired.
    node.hear(answer(vec![(put.sequence, outcome_code(Outcome::SessionUnknown))]));
    assert_eq!(node.forwarded(), []);
    node.learn(&chosen, 1);
    assert!(is_done(&write), "{:?}", told(&write));
}

#[test]
fn nothing_is_written_while_no_majority_says_which_store_is_right() {
    let ends: [fn(&mut Node); 2] = [|node| node.is_told(PEER, 6), |node| node.pass(31 * SECOND)];
    for end in ends {
        let (mut node, _) = started();
        node.taken(AT, 6);
        node.is_told(LEADER, 5);
        node.pass(11 * SECOND);
        let refused = format!("{:?}", told(&node.write("a")));
        assert!(refused.contains("no majority to decide which is correct"), "{refused}");
        assert_eq!(node.forwarded(), []);
        end(&mut node);
        node.pass(TICK);
        assert!(told(&node.write("a")).is_none(), "it waits for its outcome");
    }
}
