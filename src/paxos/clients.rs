//! Clients: members without a role. There may be hundreds, and the leader must not notice them.
//!
//! A client neither votes nor keeps a log, so it gets no proposals, no news of chosen slots and no
//! rounds of reads. It needs to know which node leads, and that this node lives. A leader sends it
//! heartbeats until it answers that it follows, and from then on about one a second.
//!
//! A client says so by answering with the leader's own ballot as the one that it hears. An older
//! program never does, and gets every regular heartbeat: after an election timeout of silence it
//! would take the leader for dead.
//!
//! The cost: a client that is cut off from the next leader alone may send its requests to the last
//! one for two seconds more. If that node lives, it passes them on.

use super::ballot::{Ballot, NodeId};
use super::effects::Effects;
use super::message::Value;
use super::proposer::Proposer;
use super::replica::Replica;
use super::timing::CLIENT_HEARTBEAT;

impl<V: Value> Replica<V> {
    /// Whether this node has no role, as far as it knows.
    pub fn is_client(&self) -> bool {
        self.election.is_client()
    }

    /// Looks whether this node has a role in the configuration of any slot that it does not know
    /// chosen.
    pub(super) fn look_for_role(&mut self) {
        let first = self.learner.chosen().next();
        let takes_part = self.configurations.from(first).any(|open| open.takes_part(self.id));
        self.election.set_client(!takes_part);
    }

    /// The heartbeat that is due after some time: to all nodes that take part, and to the clients
    /// whose turn it is. Their turns are spread over the heartbeats by their ids.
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

    /// A client answered a heartbeat under this ballot, and hears a leader under that one.
    pub(super) fn on_client_ack(&mut self, from: NodeId, ballot: Ballot, hears: Option<Ballot>) {
        let leading = self.proposer.as_mut().and_then(Proposer::leading_mut);
        let Some(leading) = leading.filter(|leading| leading.ballot == ballot) else { return };
        if hears == Some(ballot) {
            leading.following_clients.insert(from)
        } else {
            leading.following_clients.remove(&from)
        };
    }

    /// The next regular heartbeat goes to this node, also if it is a client: it may have started
    /// anew, or has something to tell that its next answer carries.
    pub fn greet(&mut self, peer: NodeId) {
        if let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) {
            leading.following_clients.remove(&peer);
        }
    }

    /// Whether this client waits with its question for chosen entries. After a change of the
    /// members all clients have one, and they are spread over a second by their ids.
    pub(super) fn asks_later(&self, waited: u32) -> bool {
        self.is_client() && u64::from(waited) <= self.id.0 % u64::from(CLIENT_HEARTBEAT)
    }

    /// The node from which a client fetches chosen entries, when `reported` has some: clients spare
    /// the leader, and spread over the others.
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
