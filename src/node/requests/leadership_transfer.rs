//! Passing leadership on, as a client or a stopping node asks for it.
//!
//! The request goes to the leader; it succeeds when this node sees another leader, and fails at its
//! deadline. Nothing is undone then: leadership may still move a moment later.

use crate::node::state::event::{RequestError, Transfer};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::ballot::NodeId;
use crate::paxos::depths::Depth;
use crate::paxos::leadership_transfer::Stays;
use std::time::Duration;

/// Requests that may wait at one node. Each succeeds or fails within its deadline of seconds, and a
/// cluster has one leader to move: more than a few mean that a client asks in a loop.
const TRANSFERS_WAITING_MAX: usize = 64;

/// See the module's documentation.
#[derive(Default)]
pub(crate) struct Transfers {
    /// With the leader at the time of the request.
    waiting: Vec<(Transfer, Option<NodeId>)>,
}

impl Transfers {
    /// How many wait.
    pub(crate) fn depth(&self) -> Depth {
        Depth::new("wishes for a leader", self.waiting.len(), TRANSFERS_WAITING_MAX)
    }

    /// A client, or the stop of this node, wants another leader.
    pub(crate) fn request(&mut self, transfer: Transfer, node: &mut Node<impl World>) {
        let Some(replica) = node.replica() else {
            (transfer.reply)(Err(RequestError::no_genesis()));
            return;
        };
        let leader = replica.status().leader;
        if let Some(to) = transfer.to {
            if leader == Some(to) {
                (transfer.reply)(Ok(to));
                return;
            }
            let member = replica.configurations().newest().member(to);
            if member.is_none_or(|member| member.roles.proposer.is_none()) {
                (transfer.reply)(Err(RequestError::Internal(format!(
                    "{} is no proposer and cannot lead; name one of the proposers that \
                     `paxos members` lists",
                    node.name(to)
                ))));
                return;
            }
        }
        if self.waiting.len() >= TRANSFERS_WAITING_MAX {
            (transfer.reply)(Err(RequestError::Busy(format!(
                "{TRANSFERS_WAITING_MAX} wishes for another leader wait at this node already; \
                 leadership was not asked to move: try again shortly"
            ))));
            return;
        }
        let Some((replica, effects)) = node.protocol() else { return };
        match replica.request_transfer(transfer.to, effects) {
            Err(Stays::Unelectable { heard, needed }) => {
                (transfer.reply)(Err(RequestError::NoQuorum(format!(
                    "an election takes {needed} acceptors and {heard} answer, so no node could \
                     take over; this node keeps leading: bring acceptors back first"
                ))));
            }
            // A leader or a successor may show up before the deadline.
            Ok(()) | Err(Stays::NoLeader | Stays::NoSuccessor) => {
                self.waiting.push((transfer, leader));
            }
        }
    }

    /// A transfer is done when another node leads: the one named, if one was.
    pub(crate) fn answer(&mut self, node: &Node<impl World>) {
        let Some(replica) = node.replica().filter(|_| !self.waiting.is_empty()) else { return };
        let Some(leader) = replica.status().leader else { return };
        for at in (0..self.waiting.len()).rev() {
            let (transfer, before) = &self.waiting[at];
            let done = transfer.to.map_or(*before != Some(leader), |to| to == leader);
            if done {
                let (transfer, _) = self.waiting.swap_remove(at);
                (transfer.reply)(Ok(leader));
            }
        }
    }

    /// Refuses the requests whose time is up.
    pub(crate) fn expire(&mut self, now: Duration, why: &str) {
        for at in (0..self.waiting.len()).rev() {
            if self.waiting[at].0.deadline <= now {
                let (transfer, _) = self.waiting.swap_remove(at);
                (transfer.reply)(Err(RequestError::NoQuorum(format!(
                    "leadership did not move before the deadline ({why}); try again"
                ))));
            }
        }
    }
}
