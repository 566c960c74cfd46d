//! Tests that a single vote under a higher ballot cannot stall a leader.
//!
//! A learner counts only the votes with a slot's highest ballot. Normally a quorum has promised
//! that ballot, and tells the old leader so. If disks were rolled back, the voter may be the only
//! node that remembers the ballot, and may never be heard again.

use super::manual_network::{ManualNetwork, Request};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::message::{Message, Pledge};
use paxos_ssh_core::paxos::replica::Replica;

/// Enough ticks for many elections.
const TICKS: u64 = 2_000;

fn led_by_n1() -> ManualNetwork {
    let mut network = ManualNetwork::new();
    network.apply(1, Replica::campaign);
    network.deliver(|_, _, _| true);
    assert!(network.nodes[&1].replica.is_leading());
    network
}

/// Returns the vote that n5 sends for its first entry, after it has replaced n1 as the leader.
fn vote_from_another_history() -> Message<Request> {
    let is_vote = |message: &_| matches!(message, Message::Pledge(Pledge::Accepted { .. }));
    let mut network = led_by_n1();
    network.apply(5, Replica::campaign);
    network.deliver(|_, _, message| !is_vote(message));
    let vote = network.in_flight.iter().find(|(from, _, message)| *from == 5 && is_vote(message));
    vote.expect("the new leader has voted").2.clone()
}

#[test]
fn writes_resume_after_a_vote_under_a_ballot_that_no_other_node_has_promised() {
    for receivers in [1..=1, 1..=4, 2..=4] {
        let mut network = led_by_n1();
        let slot = network.nodes[&1].replica.status().chosen.next();
        for id in receivers.clone() {
            let vote = vote_from_another_history();
            network.apply(id, |replica, effects| replica.step(NodeId(5), vote, effects));
        }

        network.propose(1, 111);
        for _ in 0..TICKS {
            network.deliver(|from, to, _| from != 5 && to != 5);
            network.in_flight.clear();
            for id in 1..=4 {
                network.apply(id, Replica::tick);
            }
        }
        for id in 1..=4 {
            let is_chosen = network.nodes[&id].chosen.contains_key(&slot);
            assert!(is_chosen, "n{id} is stalled after the vote has reached {receivers:?}");
        }
    }
}
