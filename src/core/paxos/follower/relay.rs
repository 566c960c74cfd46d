//! Selects the *relay*: a peer that forwards this node's requests while the direct connection
//! between this node and the leader is not working.
//!
//! A node needs a relay in two cases:
//!
//! * It receives no heartbeats. It then sends pre-votes, and the responses show which peers can
//!   still reach the leader (see `election`).
//! * It receives heartbeats, but other traffic to or from the leader is stalled, for example
//!   because the network drops large packets. The node keeps probing the connection with full-size
//!   packets, and stops using the relay once they get through.
//!
//! In the other direction, the relay forwards each entry to the node as soon as the entry is
//! chosen. A relayed request therefore takes only one extra hop to the leader, and one extra hop
//! back. Proposals and votes are never relayed, because the relay could forge them.

use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::effects::Effects;
use crate::paxos::learner::Tail;
use crate::paxos::message::{Statement, Value};
use crate::paxos::replica::Replica;

impl<V: Value> Replica<V> {
    /// Returns the node to send requests to. That is normally the leader, which may be this node
    /// itself. If this node cannot reach the leader directly, returns the relay.
    pub fn passes_on_to(&self) -> Option<NodeId> {
        match self.election.leader() {
            _ if self.is_leading() => Some(self.id),
            Some((leader, _)) => Some(self.lanes.detour.unwrap_or(leader)),
            None => self.election.relay().map(|(relay, _)| relay),
        }
    }

    /// Returns the current relay, or `None` if this node is not using one.
    pub fn relay(&self) -> Option<NodeId> {
        let leader = self.status().leader.or_else(|| self.relayed_leader());
        self.passes_on_to().filter(|next| Some(*next) != leader)
    }

    /// Returns the leader according to the relay. This is known only while this node receives no
    /// heartbeats itself.
    pub fn relayed_leader(&self) -> Option<NodeId> {
        self.governing().proposer(self.election.relay()?.1.number.proposer())
    }

    /// Returns whether `peer` has working connections to both this node and the leader.
    pub(in crate::paxos) fn is_good_relay(&self, peer: NodeId) -> bool {
        !self.is_cut_off_from(peer)
            && !self.unreachable.contains(&peer)
            && !self.lanes.reported.poor_relays.contains(&peer)
    }

    /// Selects a relay if heartbeats arrive but other traffic with the leader is stalled. Keeps the
    /// current relay if it works, because switching relays means resending all pending requests.
    pub(in crate::paxos) fn select_detour(&mut self) {
        let leader = self.election.leader().filter(|(leader, _)| self.is_cut_off_from(*leader));
        self.lanes.detour = leader.and_then(|_| {
            let good = self.log_peers().filter(|peer| self.is_good_relay(*peer));
            // `false` sorts first, so the current relay wins if it is still good.
            good.min_by_key(|peer| Some(*peer) != self.lanes.detour)
        });
    }

    /// Sends the newly chosen entries, from `first` on, to the peers that use this node as their
    /// relay. A peer that misses some of them fetches those as usual.
    pub(in crate::paxos) fn relay_chosen(&self, mut first: Slot, effects: &mut Effects<V>) {
        let chosen = self.learner.chosen();
        let truncation_point = self.truncation_point;
        while !self.lanes.reported.relayed.is_empty()
            && first <= chosen
            && let Tail::Entries(entries) = self.learner.tail(first, chosen)
        {
            let next = Slot(first.0 + entries.len() as u64);
            // `Fetched` is also the response to a `Fetch` request, where `more: false` marks the
            // last chunk. Set `more: true`, so that a receiver with a fetch in progress does not
            // consider that fetch finished.
            let fetched =
                Statement::Fetched { first, entries, chosen, truncation_point, more: true };
            effects.broadcast(self.lanes.reported.relayed.iter().copied().collect(), fetched);
            first = next;
        }
    }
}
