//! Lets a follower complete its client's write in one round trip to the leader, if two votes form a
//! quorum (as in a three-node cluster).
//!
//! On high-latency links, the leader sends its own votes to all acceptors that are also learners.
//! Such a follower then has two votes: the leader's and its own. The usual rules apply: both votes
//! must be durable, have the same ballot, and come from voters in the slot's configuration. The
//! follower thus learns that the slot is chosen half a round trip before the leader does, and a
//! full round trip before the `Chosen` message arrives.
//!
//! A client may therefore see the result of a write before the leader knows that the write is
//! chosen. A later linearizable read must still include that write. This is why the leader uses its
//! highest proposed slot as the read index, rather than its highest chosen slot.
//!
//! Nodes need not agree on whether latency is high, because that only affects where votes are sent.

use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::message::Value;
use crate::paxos::replica::Replica;
use std::collections::BTreeSet;

/// The number of votes that a follower can count: the leader's and its own.
pub const SHARED_VOTES: usize = 2;

impl<V: Value> Replica<V> {
    /// Sets whether the latency from the leader to a quorum is high. Only then is it worth sending
    /// the leader's votes to the followers.
    pub fn expect_long_lines(&mut self, are_long: bool) {
        self.high_latency = are_long;
    }

    /// Returns the nodes to which this node should send its vote for a batch. `leader` proposed the
    /// batch, and `last` is the batch's last slot.
    pub(in crate::paxos) fn vote_counters(&self, leader: NodeId, last: Slot) -> BTreeSet<NodeId> {
        let governing = self.configurations.governing(last);
        let mut counters: BTreeSet<NodeId> = governing.counting_learners().collect();
        counters.insert(leader);
        if self.high_latency && governing.quorums().phase2() <= SHARED_VOTES {
            // The leader sends its vote to every learner. A follower adds only itself.
            counters.extend(governing.learners().filter(|id| [leader, *id].contains(&self.id)));
        }
        counters
    }
}
