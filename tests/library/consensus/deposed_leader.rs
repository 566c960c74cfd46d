//! Tests that a deposed leader cannot make a follower learn a wrong value.
//!
//! Among five nodes, messages are delayed and dropped but never forged. One acceptor holds the old
//! leader's proposal, while the new leader gets another value chosen in that slot. The old leader
//! learns that value indirectly, without learning of the new leader. When it then announces that
//! the slot is chosen, the acceptor must not conclude that the old proposal won.

use super::manual_network::{ManualNetwork, Request, is_statement};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::paxos::replica::Replica;

#[test]
fn a_deposed_leader_cannot_make_a_follower_learn_a_wrong_value() {
    let mut network = ManualNetwork::new();

    // Hold back a pre-vote request from n1 to n3.
    let is_pre_vote_to_n3 = |(_, to, message): &(u64, u64, Message<Request>)| {
        *to == 3
            && is_statement(message, |statement| {
                matches!(statement, Statement::PreVoteRequest { .. })
            })
    };
    while !network.in_flight.iter().any(is_pre_vote_to_n3) {
        network.apply(1, Replica::tick);
    }
    let index = network.in_flight.iter().position(is_pre_vote_to_n3).unwrap();
    let (_, _, delayed) = network.in_flight.remove(index);
    network.in_flight.clear();

    // n1 becomes the leader of all five nodes.
    network.apply(1, Replica::campaign);
    network.deliver(|_, _, _| true);
    assert!(network.nodes[&1].replica.is_leading());
    let contested_slot = network.nodes[&1].replica.status().chosen.next();

    // Its next proposal reaches only n4.
    network.propose(1, 111);
    network.deliver(|from, to, message| {
        (from, to) == (1, 4)
            && is_statement(message, |statement| matches!(statement, Statement::Accept { .. }))
    });
    network.in_flight.clear();

    // n2 becomes the leader of n3 and n5, fills that slot with its first entry, and proposes more.
    let others = [2, 3, 5];
    let among_others = |from, to, _: &_| others.contains(&from) && others.contains(&to);
    network.apply(2, Replica::campaign);
    network.deliver(among_others);
    network.propose(2, 222);
    network.deliver(among_others);
    assert!(network.nodes[&2].chosen.contains_key(&contested_slot));
    network.in_flight.clear();

    // The delayed pre-vote request arrives. The response shows n1 that more slots are chosen, and
    // n1 fetches them from n3.
    network.apply(3, |replica, effects| replica.step(NodeId(1), delayed, effects));
    // n1 waits a few ticks before it fetches, because the missing entries might be in flight.
    for _ in 0..16 {
        network.deliver(|from, to, message| {
            [(1, 3), (3, 1)].contains(&(from, to))
                && is_statement(message, |statement| {
                    matches!(
                        statement,
                        Statement::PreVoteAnswer { .. }
                            | Statement::Fetch { .. }
                            | Statement::Fetched { .. }
                    )
                })
        });
        network.apply(1, Replica::tick);
    }
    assert!(network.nodes[&1].chosen.contains_key(&contested_slot), "n1 did not catch up");

    // Deliver n1's messages to n4, which holds n1's old proposal for the slot.
    network.deliver(|from, to, _| (from, to) == (1, 4));

    // All nodes must agree on every chosen slot.
    for (id, node) in &network.nodes {
        for (slot, entry) in &node.chosen {
            for other in network.nodes.values() {
                let theirs = other.chosen.get(slot).unwrap_or(entry);
                assert_eq!(theirs, entry, "n{id} disagrees with another node about slot {slot}");
            }
        }
    }
}
