//! A leader that was overruled misleads no follower.
//!
//! Five nodes; messages are delayed and dropped, none is invented. The old leader's proposal lies
//! with one acceptor, the new leader has something else chosen in that slot, and the old one hears
//! of it by a roundabout way without hearing of the new leader. What it then says is chosen must
//! not be taken for a word about its own proposal.

use super::replicas::{Cluster, Request, is};
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::message::{Message, Statement};
use paxos_ssh::paxos::replica::Replica;

#[test]
fn an_overruled_leader_misleads_no_follower() {
    let mut cluster = Cluster::new();

    // n1 once asked whether it should campaign; its question to n3 is still under way.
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

    // n2 leads n3 and n5, fills that slot with its opening, and goes on.
    let others = [2, 3, 5];
    let among_others = |from, to, _: &_| others.contains(&from) && others.contains(&to);
    cluster.with(2, Replica::campaign);
    cluster.deliver(among_others);
    cluster.propose(2, 222);
    cluster.deliver(among_others);
    assert!(cluster.nodes[&2].chosen.contains_key(&contested));
    cluster.wire.clear();

    // The late question arrives. From the answer n1 knows that more is chosen, and fetches it from
    // n3.
    cluster.with(3, |replica, effects| replica.step(NodeId(1), late, effects));
    // Not at once: what it misses might be on its way.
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

    // Whatever n1 has to say reaches n4, which holds n1's own proposal for the slot.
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
