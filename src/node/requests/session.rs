//! The session under which a node proposes what plain ssh requests ask.
//!
//! A node opens one session through the log when it has its first write, and again when that one
//! expired. Sequence numbers rise; everything below the oldest request still waiting is
//! acknowledged. A request keeps its number for as long as it waits, however often it is proposed,
//! so it is executed at most once.

use super::waiting::WRITES_WAITING_MAX;
use crate::paxos::depths::Depth;
use crate::store::command::SessionId;
use crate::store::leases::scope::Requester;
use crate::store::operation::{Command, Operation};
use crate::store::sessions::SESSION_TTL;
use std::collections::BTreeSet;
use std::time::Duration;

/// A session is taken for doubtful when it is not known to have been there for so long: half of
/// what it lives unused, so that it is still there when the next command arrives.
const DOUBTFUL_AFTER: Duration = Duration::from_nanos(SESSION_TTL / 2);

/// Where the node's session stands.
#[derive(Debug)]
enum SessionState {
    Closed,
    Opening { nonce: u128 },
    Open { nonce: u128, id: SessionId },
}

/// This node's session and its sequence numbers.
#[derive(Debug)]
pub(crate) struct NodeSession {
    principal: String,
    state: SessionState,
    next: u64,
    waiting: BTreeSet<u64>,
    /// When a session was asked for last.
    tried: Option<Duration>,
    /// On this node's clock: it was there after this.
    proven: Duration,
}

impl NodeSession {
    pub(crate) fn new(principal: String) -> NodeSession {
        let (state, waiting, proven) = (SessionState::Closed, BTreeSet::new(), Duration::ZERO);
        NodeSession { principal, state, next: 1, waiting, tried: None, proven }
    }

    /// How many of its numbers are in use.
    pub(crate) fn depth(&self) -> Depth {
        Depth::new("numbers of the session in use", self.waiting.len(), WRITES_WAITING_MAX)
    }

    /// The open session.
    pub(crate) fn id(&self) -> Option<SessionId> {
        match self.state {
            SessionState::Open { id, .. } => Some(id),
            SessionState::Closed | SessionState::Opening { .. } => None,
        }
    }

    /// The command that opens a session, with `nonce` if none was drawn for this attempt yet.
    pub(crate) fn open(&mut self, nonce: u128, now: Duration) -> Command {
        self.tried = Some(now);
        let nonce = match self.state {
            SessionState::Opening { nonce } => nonce,
            SessionState::Closed | SessionState::Open { .. } => nonce,
        };
        self.state = SessionState::Opening { nonce };
        Command {
            session: SessionId::NONE,
            sequence: 0,
            acknowledged_below: 0,
            principal: self.principal.clone(),
            request_id: None,
            requester: None,
            operation: Operation::OpenSession { nonce },
        }
    }

    /// The name under which the node opens its sessions.
    pub(crate) fn principal(&self) -> &str {
        &self.principal
    }

    /// Whether this is the name under which the node opens its sessions.
    pub(super) fn is_of(&self, principal: &str) -> bool {
        principal == self.principal
    }

    /// Under which the session was opened, or is being opened; 0 while there is none.
    pub(crate) fn nonce(&self) -> u128 {
        match self.state {
            SessionState::Closed => 0,
            SessionState::Opening { nonce } | SessionState::Open { nonce, .. } => nonce,
        }
    }

    /// When the command that opens a session was made last, if it ever was.
    pub(crate) fn tried(&self) -> Option<Duration> {
        self.tried
    }

    /// A session was opened under this nonce. If it is the one that the node waits for, numbers
    /// start over.
    pub(crate) fn opened(&mut self, id: SessionId, nonce: u128) -> bool {
        let is_awaited =
            matches!(self.state, SessionState::Opening { nonce: mine } if mine == nonce);
        if id == SessionId::NONE || !is_awaited {
            return false;
        }
        self.state = SessionState::Open { nonce, id };
        self.proven = self.tried.unwrap_or_default();
        self.next = 1;
        self.waiting.clear();
        true
    }

    /// A command that was first sent at `sent` was executed under the open session.
    pub(crate) fn used(&mut self, sent: Duration) {
        self.proven = self.proven.max(sent);
    }

    /// Whether the session may have ended unseen. This node's clock may be wrong about it, so
    /// nothing may rest on a no.
    pub(super) fn is_doubtful(&self, now: Duration) -> bool {
        now.saturating_sub(self.proven) > DOUBTFUL_AFTER
    }

    /// The session is gone; whatever waits needs a number in the next one.
    pub(crate) fn lost(&mut self) {
        self.state = SessionState::Closed;
        self.waiting.clear();
    }

    /// A number for one more request.
    pub(super) fn issue(&mut self) -> u64 {
        let sequence = self.next;
        self.next += 1;
        self.waiting.insert(sequence);
        sequence
    }

    /// The request no longer waits: it has its outcome, or its time is up.
    pub(super) fn settle(&mut self, sequence: u64) {
        self.waiting.remove(&sequence);
    }

    /// A command of the open session.
    pub(crate) fn command(
        &self,
        id: SessionId,
        sequence: u64,
        requester: Requester,
        request_id: Option<String>,
        operation: Operation,
    ) -> Command {
        Command {
            session: id,
            sequence,
            acknowledged_below: self.waiting.first().copied().unwrap_or(self.next),
            principal: self.principal.clone(),
            request_id,
            requester: Some(requester),
            operation,
        }
    }
}
