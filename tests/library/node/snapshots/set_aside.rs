//! Tests when a node replaces or removes the log and store that it has set aside.

use super::{ClusterLog, MINUTE, Node, PEER, SECOND, start_node};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_server::formats::peer::history::{ComparedSlots, HistoryMessage};
use paxos_ssh_server::node::state::events::Event;
use paxos_ssh_server::node::state::world::TICK;

/// Gives the node a new entry, and then a peer that is too far ahead to be compared. Returns how
/// many copies the node has made so far.
fn meet_distant_peer(node: &mut Node, cluster_log: &mut ClusterLog) -> usize {
    cluster_log.append_puts(1);
    node.catch_up(cluster_log);
    let last = node.driver.applied();
    let slots = ComparedSlots { first: Slot(1_000_000), last, is_search: false };
    let response =
        HistoryMessage::Response { slots, digest: 0, stopped_at: None, differs_at: None };
    // Unlike `Node::handle`, this leaves the node's own requests without a response.
    node.driver.step(Event::LinkUp(PEER));
    node.driver.step(Event::History(PEER, response));
    for _ in 0..3_000 {
        node.clock.advance(TICK);
        node.driver.step(Event::Tick);
        node.driver.finish();
    }
    node.take_sent();
    node.storage.0.lock().unwrap().copies
}

#[test]
fn the_copy_is_replaced_only_after_the_node_has_caught_up() {
    let (mut node, mut cluster_log) = start_node();
    assert_eq!(meet_distant_peer(&mut node, &mut cluster_log), 1);
    assert_eq!(meet_distant_peer(&mut node, &mut cluster_log), 1);
    // The leader's heartbeat shows that the node lacks nothing.
    node.advance(TICK);
    assert_eq!(meet_distant_peer(&mut node, &mut cluster_log), 2);
}

#[test]
fn data_that_was_set_aside_is_removed_after_seven_days() {
    let (mut node, _) = start_node();
    for (time, is_removed) in [(7 * 24 * 60 * MINUTE - SECOND, false), (SECOND, true)] {
        node.advance(time);
        assert_eq!(node.storage.0.lock().unwrap().is_copy_removed, is_removed);
    }
}
