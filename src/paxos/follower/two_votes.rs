//! Completes a write at a follower in one round trip, when two votes form a quorum.
//!
//! On high-latency links, the leader sends its own votes to all acceptors that are also learners.
//! Each of them counts the leader's vote together with its own. The usual rules apply: both votes
//! must be durable, have the same ballot, and come from voters in the slot's configuration. A
//! follower then knows that a slot is chosen half a round trip before the leader does, and a full
//! round trip before the `Chosen` message arrives.
//!
//! A client may therefore see a result that the leader does not know yet. This is why the read
//! index is the highest slot that the leader has proposed, rather than the highest chosen slot.
//!
//! Nodes need not agree on whether latency is high, because that only affects where votes are sent.

use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::message::Value;
use crate::paxos::replica::Replica;
use std::collections::BTreeSet;

/// The number of votes that a follower can count: the leader's and its own.
pub(crate) const SHARED_VOTES: usize = 2;

impl<V: Value> Replica<V> {
    /// Sets whether the latency from the leader to a quorum is high enough to justify the extra
    /// messages.
    #[doc(hidden)]
    pub fn expect_long_lines(&mut self, are_long: bool) {
        self.are_lines_long = are_long;
    }

    /// Returns the nodes that should receive this node's vote for the batch from `leader` that ends
    /// at slot `last`.
    pub(in crate::paxos) fn vote_counters(&self, leader: NodeId, last: Slot) -> BTreeSet<NodeId> {
        let governing = self.configurations.governing(last);
        let mut counters: BTreeSet<NodeId> = governing.counting_learners().collect();
        counters.insert(leader);
        if self.are_lines_long && governing.quorums().phase2() <= SHARED_VOTES {
            counters.extend(governing.learners().filter(|id| [leader, *id].contains(&self.id)));
        }
        counters
    }
}
