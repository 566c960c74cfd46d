//! Tests that a deposed leader cannot make a follower learn a wrong value.
//!
//! Among five nodes, messages are delayed and dropped but never forged. One acceptor holds the old
//! leader's proposal, while the new leader gets another value chosen in that slot. The old leader
//! learns that value indirectly, without learning of the new leader. When it then announces that
//! the slot is chosen, the acceptor must not conclude that the old proposal won.

use super::replicas::{Cluster, Request, is};
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::message::{Message, Statement};
use paxos_ssh::paxos::replica::Replica;

#[test]
fn an_overruled_leader_misleads_no_follower() {
    let mut cluster = Cluster::new();

    // Hold back a pre-vote request from n1 to n3.
    let question = |(_, to, m): &(u64, u64, Message<Request>)| {
        *to == 3 && is(m, |s| matches!(s, Statement::PreVoteRequest { .. }))
    };
    while !cluster.wire.iter().any(question) {
        cluster.with(1, Replica::tick);
    }
    let at = cluster.wire.iter().position(question).expect("it was asked");
    let (_, _, late) = cluster.wire.remove(at);
    cluster.wire.clear();

    // n1 leads all five.
    cluster.with(1, Replica::campaign);
    cluster.deliver(|_, _, _| true);
    assert!(cluster.nodes[&1].replica.is_leading());
    let contested = cluster.nodes[&1].replica.status().chosen.next();

    // Its next proposal reaches only n4.
    cluster.propose(1, 111);
    cluster.deliver(|from, to, m| {
        (from, to) == (1, 4) && is(m, |s| matches!(s, Statement::Accept { .. }))
    });
    cluster.wire.clear();

    // n2 becomes the leader of n3 and n5, fills that slot with its first entry, and proposes more.
    let others = [2, 3, 5];
    let among_others = |from, to, _: &_| others.contains(&from) && others.contains(&to);
    cluster.with(2, Replica::campaign);
    cluster.deliver(among_others);
    cluster.propose(2, 222);
    cluster.deliver(among_others);
    assert!(cluster.nodes[&2].chosen.contains_key(&contested));
    cluster.wire.clear();

    // The delayed pre-vote request arrives. The response shows n1 that more slots are chosen, and
    // n1 fetches them from n3.
    cluster.with(3, |replica, effects| replica.step(NodeId(1), late, effects));
    // n1 waits a few ticks before it fetches, because the missing entries might be in flight.
    for _ in 0..16 {
        cluster.deliver(|from, to, m| {
            [(1, 3), (3, 1)].contains(&(from, to))
                && is(m, |s| {
                    matches!(
                        s,
                        Statement::PreVoteAnswer { .. }
                            | Statement::Fetch { .. }
                            | Statement::Fetched { .. }
                    )
                })
        });
        cluster.with(1, Replica::tick);
    }
    assert!(cluster.nodes[&1].chosen.contains_key(&contested), "n1 did not catch up");

    // Deliver n1's messages to n4, which holds n1's old proposal for the slot.
    cluster.deliver(|from, to, _| (from, to) == (1, 4));

    for (id, node) in &cluster.nodes {
        for (slot, entry) in &node.chosen {
            for other in cluster.nodes.values() {
                let theirs = other.chosen.get(slot).unwrap_or(entry);
                assert_eq!(theirs, entry, "slot {slot} on n{id} is not what it is elsewhere");
            }
        }
    }
}
