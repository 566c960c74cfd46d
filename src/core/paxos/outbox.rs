//! Routes the outgoing messages of a Paxos role, either to peers or to another role on this node.
//!
//! Roles communicate only through messages, even within a node. The timing of a local delivery
//! depends on the kind of message:
//!
//! * A *pledge* (a promise or a vote) is delivered only after it is durable in the log. Otherwise a
//!   leader could count its own vote towards a quorum, and then lose that vote in a crash.
//! * Any other message, called a *statement*, is delivered in the current *step*, that is, before
//!   the replica finishes handling its current input.

use super::ballot::NodeId;
use super::depths::Depth;
use super::effects::{Effects, Note, Rejection, Token};
use super::message::{Message, Pledge, Statement};
use super::record::{LogPosition, Record};
use std::collections::VecDeque;

/// The maximum number of pledges from this node to itself that may wait for a disk sync. Further
/// pledges are dropped. This is safe because the proposer repeats its request, as it would after
/// any lost message. Normal operation stays far below the limit.
const HELD_MAX: usize = 16 * 1024;

/// The messages that a node sends to itself.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Loopback<V> {
    /// Messages to deliver within the current step.
    pub(super) now: VecDeque<Message<V>>,
    /// Pledges to deliver once the log is durable up to the given position.
    pub(super) held: VecDeque<(LogPosition, Pledge<V>)>,
}

impl<V> Default for Loopback<V> {
    fn default() -> Self {
        Loopback { now: VecDeque::new(), held: VecDeque::new() }
    }
}

impl<V> Loopback<V> {
    /// Returns how many pledges are waiting for a disk sync, and how many are allowed.
    pub(super) fn depth(&self) -> Depth {
        Depth::new("pledges to itself", self.held.len(), HELD_MAX)
    }
}

/// Collects a role's output for the duration of one call.
pub(crate) struct Outbox<'a, V> {
    pub(super) me: NodeId,
    pub(super) loopback: &'a mut Loopback<V>,
    pub(super) effects: &'a mut Effects<V>,
}

impl<V: Clone + PartialEq> Outbox<'_, V> {
    pub(super) fn append(&mut self, record: Record<V>) {
        self.effects.append(record);
    }

    pub(super) fn send(&mut self, to: NodeId, statement: Statement<V>) {
        if to == self.me {
            self.loopback.now.push_back(statement.into());
        } else {
            self.effects.send(to, statement);
        }
    }

    /// Sends one statement to several nodes, so that its frame is encoded only once.
    pub(super) fn broadcast(
        &mut self,
        to: impl IntoIterator<Item = NodeId>,
        statement: Statement<V>,
    ) {
        let (peers, to_itself) = self.split(to);
        if to_itself {
            self.loopback.now.push_back(statement.clone().into());
        }
        self.effects.broadcast(peers, statement);
    }

    /// Sends a pledge to the nodes in `to` once the log is durable.
    pub(super) fn pledge(&mut self, to: impl IntoIterator<Item = NodeId>, pledge: Pledge<V>) {
        let (peers, to_itself) = self.split(to);
        if to_itself {
            let mut after = self.effects.await_end();
            if planted!(OwnVoteBeforeDurable) {
                after = LogPosition(0);
            }
            // A repeated request produces the same pledge, which needs to be held only once.
            let is_new = || self.loopback.held.iter().all(|(_, held)| *held != pledge);
            if self.loopback.held.len() < HELD_MAX && is_new() {
                self.loopback.held.push_back((after, pledge.clone()));
            }
        }
        self.effects.pledge(peers, pledge);
    }

    /// Returns the receivers other than this node, and whether this node is also a receiver.
    fn split(&self, to: impl IntoIterator<Item = NodeId>) -> (Vec<NodeId>, bool) {
        let mut peers: Vec<NodeId> = to.into_iter().collect();
        let mine = peers.iter().position(|peer| *peer == self.me);
        if let Some(at) = mine {
            peers.swap_remove(at);
            peers.sort_unstable();
        }
        (peers, mine.is_some())
    }

    pub(super) fn reject(&mut self, token: Token, why: Rejection) {
        self.effects.reject(token, why);
    }

    pub(super) fn emit(&mut self, note: Note) {
        self.effects.emit(note);
    }
}
