//! Heartbeats and catch-up for *clients*, which here means cluster members without a Paxos role.
//! There may be hundreds of them, so they must add almost no load to the leader.
//!
//! A client neither votes nor keeps a log. It only needs to know which node is the leader, and that
//! the leader is alive. It therefore receives *regular* (periodic) heartbeats, but no proposals, no
//! `Chosen` messages, and none of the extra heartbeats that the leader sends for linearizable
//! reads.
//!
//! At first, the leader sends a client every regular heartbeat. The client then confirms that it
//! follows this leader, by putting the leader's ballot in the `hears` field of its acknowledgement.
//! From then on, it gets only about one heartbeat per second.
//!
//! With fewer heartbeats, a client takes longer to notice a change of leader. A client that cannot
//! reach the new leader may keep sending requests to the old leader for two seconds. If the old
//! leader is alive, it forwards those requests.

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
    pub(super) fn update_is_client(&mut self) {
        let first = self.learner.chosen().next();
        let takes_part = self.configurations.from(first).any(|open| open.takes_part(self.id));
        self.election.set_client(!takes_part);
    }

    /// Sends the regular heartbeat to all members with a role, and to the clients that are due for
    /// one. A client's ID determines which heartbeats it gets, so that the clients are not all due
    /// at once.
    pub(super) fn regular_heartbeat(&mut self, effects: &mut Effects<V>) {
        let every = u64::from(self.election.timing().heartbeats_per_client());
        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else { return };
        (leading.since_heartbeat, leading.heartbeats) = (0, leading.heartbeats.wrapping_add(1));
        let index = u64::from(leading.heartbeats) % every;
        let is_due = |id: &NodeId| {
            let is_scheduled = !leading.following_clients.contains(id) || id.0 % every == index;
            is_scheduled && !self.unreachable.contains(id)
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

    /// Ensures that the next regular heartbeat goes to `peer`, even if it is a client. Call this if
    /// the peer may have restarted, or if the leader needs information from the peer's
    /// acknowledgement.
    pub fn greet(&mut self, peer: NodeId) {
        if let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) {
            leading.following_clients.remove(&peer);
        }
    }

    /// Returns whether this client should postpone fetching chosen entries. `waited` is the number
    /// of ticks that it has waited so far. After a membership change, all clients need to fetch at
    /// once. To spread the load, each waits for up to one second, depending on its ID.
    pub(super) fn delays_fetch(&self, waited: u32) -> bool {
        self.is_client() && u64::from(waited) <= self.id.0 % u64::from(CLIENT_HEARTBEAT)
    }

    /// Returns the node to fetch chosen entries from. This is normally `reported`, a node that is
    /// known to have them. If `reported` is the leader, a client picks another node instead, using
    /// its own ID to spread the load.
    pub(super) fn source_for_client(&self, reported: NodeId) -> NodeId {
        let is_leader = self.election.leader().is_some_and(|(leader, _)| leader == reported);
        if !self.is_client() || !is_leader {
            return reported;
        }
        let others: Vec<NodeId> = self.log_peers().filter(|id| *id != reported).collect();
        let index = usize::try_from(self.id.0).unwrap_or(0) % others.len().max(1);
        others.get(index).copied().unwrap_or(reported)
    }
}
