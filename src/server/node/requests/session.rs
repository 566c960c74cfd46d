//! The session under which a node proposes writes on behalf of its clients, such as users of plain
//! `ssh`. The store uses the session to detect duplicate writes.
//!
//! Before its first write, a node opens a session by proposing an `OpenSession` command. It opens a
//! new session whenever the previous session has expired. Each write gets the next sequence number
//! and keeps that number across retries, so the store executes it at most once.
//!
//! Each command also carries the sequence number of the node's oldest pending write. Earlier writes
//! will not be retried, so the store can forget their outcomes.

use super::waiting::WRITES_WAITING_MAX;
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::store::command::SessionId;
use paxos_ssh_core::store::leases::scope::Requester;
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::sessions::SESSION_TTL;
use std::collections::BTreeSet;
use std::time::Duration;

/// A session that has been idle for this long is treated as possibly expired. The store expires a
/// session only after twice this time. The margin allows for the time that a command takes to reach
/// the store.
const IDLE_MAX: Duration = Duration::from_nanos(SESSION_TTL / 2);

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
    /// The next sequence number to issue.
    next: u64,
    /// The sequence numbers of the pending writes.
    waiting: BTreeSet<u64>,
    /// When this node last tried to open a session.
    tried: Option<Duration>,
    /// The latest local time at which the session is known to have been alive.
    alive_at: Duration,
}

impl NodeSession {
    pub(crate) fn new(principal: String) -> NodeSession {
        let state = SessionState::Closed;
        let waiting = BTreeSet::new();
        let alive_at = Duration::ZERO;
        NodeSession { principal, state, next: 1, waiting, tried: None, alive_at }
    }

    /// Returns how many sequence numbers are in use, and the limit.
    pub(crate) fn depth(&self) -> Depth {
        Depth::new("session sequence numbers in use", self.waiting.len(), WRITES_WAITING_MAX)
    }

    /// Returns the session's id, if it is open.
    pub(crate) fn id(&self) -> Option<SessionId> {
        match self.state {
            SessionState::Open { id, .. } => Some(id),
            SessionState::Closed | SessionState::Opening { .. } => None,
        }
    }

    /// Builds the command that opens a session. `nonce` is a random number by which this node later
    /// recognizes the session as its own. If an earlier attempt is still pending, the command
    /// reuses that attempt's nonce, and the argument is ignored.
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

    /// Returns the name under which this node opens its sessions.
    pub(crate) fn principal(&self) -> &str {
        &self.principal
    }

    /// Returns whether `principal` is the name under which this node opens its sessions.
    pub(super) fn has_principal(&self, principal: &str) -> bool {
        principal == self.principal
    }

    /// Returns the nonce of the session that is open or being opened, or 0 if there is none.
    pub(crate) fn nonce(&self) -> u128 {
        match self.state {
            SessionState::Closed => 0,
            SessionState::Opening { nonce } | SessionState::Open { nonce, .. } => nonce,
        }
    }

    /// Returns when this node last tried to open a session, if ever.
    pub(crate) fn tried(&self) -> Option<Duration> {
        self.tried
    }

    /// Handles a newly opened session. If `nonce` matches this node's attempt, adopts the session,
    /// restarts the sequence numbers and returns true.
    pub(crate) fn opened(&mut self, id: SessionId, nonce: u128) -> bool {
        let is_awaited =
            matches!(self.state, SessionState::Opening { nonce: mine } if mine == nonce);
        if id == SessionId::NONE || !is_awaited {
            return false;
        }
        self.state = SessionState::Open { nonce, id };
        // The session was alive when it was opened. The time of the last attempt approximates that.
        self.alive_at = self.tried.unwrap_or_default();
        self.next = 1;
        self.waiting.clear();
        true
    }

    /// Records that a command was executed under this session. `sent` is the time at which the
    /// command was first sent. The session must have been alive at that time, because it was still
    /// alive when the command was executed.
    pub(crate) fn used(&mut self, sent: Duration) {
        self.alive_at = self.alive_at.max(sent);
    }

    /// Returns whether the session may have expired unnoticed. The local clock can be wrong, so
    /// correctness must not depend on a result of `false`.
    pub(super) fn may_have_expired(&self, now: Duration) -> bool {
        now.saturating_sub(self.alive_at) > IDLE_MAX
    }

    /// Marks the session as closed. Pending writes need new sequence numbers in the next session.
    pub(crate) fn lost(&mut self) {
        self.state = SessionState::Closed;
        self.waiting.clear();
    }

    /// Allocates the next sequence number.
    pub(super) fn issue(&mut self) -> u64 {
        let sequence = self.next;
        self.next += 1;
        self.waiting.insert(sequence);
        sequence
    }

    /// Releases the sequence number of a write that has completed or timed out.
    pub(super) fn settle(&mut self, sequence: u64) {
        self.waiting.remove(&sequence);
    }

    /// Builds a command under the open session.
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
