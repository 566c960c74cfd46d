//! Heartbeats and catch-up for *clients*, which here means cluster members without a Paxos role.
//! There may be hundreds of them, so they must add almost no load to the leader.
//!
//! A client neither votes nor keeps a log. It receives no proposals, no `Chosen` messages and none
//! of the heartbeats that confirm reads. It only needs to know which node is the leader, and that
//! the leader is alive.
//!
//! At first, the leader sends a client every regular heartbeat. The client then confirms that it
//! follows this leader, by putting the leader's ballot in the `hears` field of its acknowledgement.
//! From then on, it gets about one heartbeat per second. Clients of older releases would time out
//! at that rate, but they never confirm, so they keep receiving every heartbeat.
//!
//! Fewer heartbeats mean that a client takes longer to notice a lost leader. If it cannot reach the
//! new leader, it may send its requests to the old leader for another two seconds. If the old
//! leader is alive, it forwards them.

use super::ballot::{Ballot, NodeId};
use super::effects::Effects;
use super::message::Value;
use super::proposer::Proposer;
use super::replica::Replica;
use super::timing::CLIENT_HEARTBEAT;

impl<V: Value> Replica<V> {
    /// Returns whether this node has no role, as far as it knows.
    pub fn is_client(&self) -> bool {
        self.election.is_client()
    }

    /// Updates whether this node is a client. It is a client if it has no role in the current
    /// configuration or in any pending configuration.
    pub(super) fn look_for_role(&mut self) {
        let first = self.learner.chosen().next();
        let takes_part = self.configurations.from(first).any(|open| open.takes_part(self.id));
        self.election.set_client(!takes_part);
    }

    /// Sends the periodic heartbeat to all members with a role, and to the clients that are due for
    /// one. Clients are spread over successive heartbeats by their IDs.
    pub(super) fn regular_heartbeat(&mut self, effects: &mut Effects<V>) {
        let every = u64::from(self.election.timing().heartbeats_per_client());
        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else { return };
        (leading.quiet, leading.regular) = (0, leading.regular.wrapping_add(1));
        let turn = u64::from(leading.regular) % every;
        let is_due = |id: &NodeId| {
            let has_turn = !leading.following_clients.contains(id) || id.0 % every == turn;
            has_turn && !self.unreachable.contains(id)
        };
        let clients = self.configurations.clients().iter().copied().filter(is_due);
        let to = self.configurations.participants().iter().copied().chain(clients).collect();
        self.heartbeat_to(to, effects);
    }

    /// Handles a client's acknowledgement of a heartbeat sent under `ballot`. `hears` is the ballot
    /// of the leader that the client follows.
    pub(super) fn on_client_ack(&mut self, from: NodeId, ballot: Ballot, hears: Option<Ballot>) {
        let leading = self.proposer.as_mut().and_then(Proposer::leading_mut);
        let Some(leading) = leading.filter(|leading| leading.ballot == ballot) else { return };
        if hears == Some(ballot) {
            leading.following_clients.insert(from)
        } else {
            leading.following_clients.remove(&from)
        };
    }

    /// Ensures that the next regular heartbeat goes to `peer`, even if it is a client. The peer may
    /// have restarted, or may have information to report in its next acknowledgement.
    pub fn greet(&mut self, peer: NodeId) {
        if let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) {
            leading.following_clients.remove(&peer);
        }
    }

    /// Returns whether this client should delay fetching chosen entries. All clients fetch after a
    /// membership change, so their requests are spread over one second by their IDs.
    pub(super) fn asks_later(&self, waited: u32) -> bool {
        self.is_client() && u64::from(waited) <= self.id.0 % u64::from(CLIENT_HEARTBEAT)
    }

    /// Returns the node to fetch chosen entries from, given that node `reported` has them. Clients
    /// avoid the leader, and spread their requests over the other nodes.
    pub(super) fn source_for_client(&self, reported: NodeId) -> NodeId {
        let is_leader = self.election.leader().is_some_and(|(leader, _)| leader == reported);
        if !self.is_client() || !is_leader {
            return reported;
        }
        let others: Vec<NodeId> = self.holders().filter(|id| *id != reported).collect();
        let turn = usize::try_from(self.id.0).unwrap_or(0) % others.len().max(1);
        others.get(turn).copied().unwrap_or(reported)
    }
}
