//! A write at a follower in one round trip, where two votes are a quorum.
//!
//! On long lines the leader sends its own votes to all acceptors with a store, and each of those
//! counts its own votes too. Both are ordinary pledges, so they count only once they are durable,
//! in one ballot, and under the generations that the slot's configuration names. A follower then
//! knows a slot chosen half a round trip before the leader, and a whole one before `Chosen` comes.
//!
//! So a client may see an outcome that the leader does not know yet. That is why a read index is
//! the highest slot that the leader has proposed.
//!
//! Nodes need not agree on whether lines are long: it only decides where votes are sent.

use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::message::Value;
use crate::paxos::replica::Replica;
use std::collections::BTreeSet;

/// The leader's vote and the follower's.
pub(crate) const SHARED_VOTES: usize = 2;

impl<V: Value> Replica<V> {
    /// Whether the leader's round trip to a quorum is worth more messages.
    #[doc(hidden)]
    pub fn expect_long_lines(&mut self, are_long: bool) {
        self.are_lines_long = are_long;
    }

    /// The nodes that count this node's vote for a batch of that leader, by its last slot.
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
