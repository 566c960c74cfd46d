//! Submits client requests to the leader, and retries them until they complete or time out.
//!
//! Writes carry this node's session id and a sequence number, so that a retry is not executed
//! twice. The *write window* limits how many writes are in flight.

use super::late_writes::LateWrites;
use super::removal;
use super::session::NodeSession;
use super::waiting::{Requests, overloaded};
use super::write_window::Demand;
use crate::formats::peer::store_call::{SEQUENCES_MAX, StoreCall};
use crate::node::state::applied::Applied;
use crate::node::state::arrivals::Arrivals;
use crate::node::state::events::{Reply, RequestError, Write};
use crate::node::state::node::Node;
use crate::node::state::peer_health::PeerTable;
use crate::node::state::world::World;
use paxos_ssh_core::codec::command::{encode_command, encode_dated_command};
use paxos_ssh_core::codec::marks::mark_exclusive;
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId};
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::effects::Rejection;
use paxos_ssh_core::store::command::SessionId;
use paxos_ssh_core::store::leases::scope::Requester;
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::code::OutcomeCode;
use paxos_ssh_core::store::outcome::{Outcome, Refusal};
use paxos_ssh_core::store::request::Request;
use std::collections::BTreeSet;
use std::time::Duration;

/// Returns the client's identity to record in the log entry. The client's permissions (its scope)
/// are included only for requests about leases, which the store authorizes when it applies them.
fn requester_in_log(write: &Write) -> Requester {
    let Requester { user, scope, login } = write.caller.requester();
    let is_about_leases = write.operation.request().is_some_and(Request::is_about_leases);
    let scope = if is_about_leases { scope.clone() } else { None };
    Requester { user: user.clone(), scope, login: login.clone() }
}

/// The pending requests of this node's clients, and the session under which writes are submitted.
pub(crate) struct ProposalQueue {
    pub(crate) requests: Requests,
    pub(crate) arrivals: Arrivals,
    session: NodeSession,
    late: LateWrites,
    /// The leader and ballot to which requests were last submitted.
    leadership: Option<(NodeId, Ballot)>,
    /// Completed writes whose clients have not had a reply yet. The replies wait until the writes
    /// are visible to readers.
    completed: Vec<(Reply<Outcome>, Outcome)>,
}

impl ProposalQueue {
    /// Creates an empty queue with no session. `base` is a random starting point for request
    /// tokens.
    pub(crate) fn new(principal: String, base: u64) -> ProposalQueue {
        ProposalQueue {
            requests: Requests::new(base),
            arrivals: Arrivals::default(),
            session: NodeSession::new(principal),
            late: LateWrites::default(),
            leadership: None,
            completed: Vec::new(),
        }
    }

    /// Returns whether this node knows neither a leader nor a peer that can relay requests to a
    /// leader.
    pub(super) fn is_leaderless(&self) -> bool {
        self.leadership.is_none()
    }

    /// Returns how many sequence numbers are in use, and the limit.
    pub(crate) fn depth(&self) -> Depth {
        self.session.depth()
    }

    fn open_session(&mut self, node: &mut Node<impl World>) {
        let nonce = u128::from(node.random()) << 64 | u128::from(node.random());
        let command = encode_command(&self.session.open(nonce, node.now()), None);
        node.propose(0, command);
    }

    /// Handles the expiry of the session under which the pending writes were submitted.
    ///
    /// A node with a store learns the outcome of every executed write, either by applying its slot
    /// or from a snapshot. So a write that is still pending was not executed, and can be
    /// resubmitted under a new session.
    ///
    /// A node without a store gets outcomes from a peer, and may have missed some while it was
    /// disconnected. The outcomes were deleted with the session, so the node cannot find out
    /// whether its pending writes were executed.
    fn on_session_lost(&mut self, node: &mut Node<impl World>) {
        let is_certain = node.applied.store().is_some();
        self.change_session(is_certain, node);
    }

    /// Opens a new session. Pass true for `is_certain` only if no pending write was executed under
    /// the old session. Otherwise, all writes that were already submitted fail with an unknown
    /// outcome.
    ///
    /// This includes a write that was submitted only a moment ago, because even that write may have
    /// been executed before the session ended:
    ///
    /// - The store can evict an active session if there are too many sessions.
    /// - The write may be much older than it seems, because the local clock stops while the machine
    ///   is suspended.
    fn change_session(&mut self, is_certain: bool, node: &mut Node<impl World>) {
        self.session.lost();
        if !is_certain {
            for waiting in self.requests.take_submitted() {
                let why = "this node's session with the cluster expired while the write was in \
                           flight";
                (waiting.write.reply)(Err(RequestError::unknown_outcome(why)));
            }
        }
        self.requests.clear_sequences();
        self.open_session(node);
    }

    /// Looks up the outcomes of the pending writes after this node has installed a snapshot. The
    /// writes may have been executed in slots that the node has skipped.
    ///
    /// As long as the session exists, the store keeps the outcome of every write that is pending
    /// here. A write with no stored outcome has therefore not been executed yet. It may still be in
    /// flight, so it must keep its sequence number. Under a new number, it could be executed twice.
    pub(crate) fn installed(&mut self, node: &mut Node<impl World>) {
        // A node without a store always gets its outcomes from other nodes.
        let Some(store) = node.applied.store() else { return };
        if planted!(InstallRenumbers) {
            self.requests.clear_sequences();
        }
        let nonce = self.session.nonce();
        let stored_id = store.session_of(self.session.principal(), nonce);
        match (self.session.id(), stored_id) {
            (Some(id), Some(stored_id)) if stored_id == id => {
                let outcome = |sequence| {
                    let outcome = store.kept_outcome(self.session.principal(), id, sequence)?;
                    Some((sequence, outcome))
                };
                let outcomes: Vec<_> = self.requests.numbered().filter_map(outcome).collect();
                for (sequence, outcome) in outcomes {
                    self.settle_by_code(id, sequence, outcome, node);
                }
            }
            // The session has expired, and the outcomes of its writes are gone.
            (Some(_), _) => self.change_session(false, node),
            // The session that this node was opening was created in a skipped slot.
            (None, Some(id)) => _ = self.session_opened(id, nonce, node),
            // No session has been opened yet, so no write has been submitted.
            (None, None) => {}
        }
    }

    /// Returns the session under which to submit a write, or `None` if the write must wait.
    /// `was_sent` is true if the write was submitted before.
    ///
    /// A node that has no store, or is about to install a snapshot, does not see the outcome of
    /// every slot. If its session expires, its writes in flight fail with an unknown outcome. Such
    /// a node therefore submits no new writes under a session that may have expired. It waits for
    /// the writes in flight to finish, and then opens a new session.
    fn session_for_write(
        &mut self,
        was_sent: bool,
        node: &mut Node<impl World>,
    ) -> Option<SessionId> {
        let Some(session) = self.session.id() else {
            if self.session.tried().is_none() {
                self.open_session(node);
            }
            return None;
        };
        let applies_all = node.applied.store().is_some() && !node.lacks_entries();
        let is_safe = applies_all || !self.session.may_have_expired(node.now());
        if is_safe || was_sent {
            // A retry always uses the same session as the first attempt. Under a new session, the
            // store would not recognize it as a duplicate.
            return Some(session);
        }
        if !self.requests.has_submitted() {
            self.requests.clear_sequences();
            self.open_session(node);
        }
        None
    }

    /// Checks that the write can be queued, and that it is likely to meet its deadline.
    #[inline]
    pub(crate) fn check_backlog(
        &self,
        write: &Write,
        demand: Demand,
        now: Duration,
    ) -> Result<(), RequestError> {
        if !self.is_leaderless() && self.requests.would_be_late(write, now) {
            return Err(overloaded(&write.caller));
        }
        self.requests.check_capacity(demand)
    }

    /// Queues a write that has passed `check_backlog`, and submits it if the write window has
    /// capacity.
    pub(crate) fn write(
        &mut self,
        write: Write,
        demand: Demand,
        now: Duration,
        node: &mut Node<impl World>,
    ) {
        if let Some(token) = self.requests.push_write(write, demand, now) {
            self.submit_write(token, node);
        }
    }

    /// Submits the queued writes that now fit into the write window.
    pub(crate) fn submit_held(&mut self, node: &mut Node<impl World>) {
        let now = node.now();
        while let Some(token) = self.requests.next_held(now) {
            self.submit_write(token, node);
        }
    }

    /// Handles a request that the Paxos core has rejected. The request is normally retried, but a
    /// write fails with `busy` if all of these hold:
    ///
    /// - The leader's queue was full.
    /// - Half of the write's timeout has passed.
    /// - Any earlier attempts were rejected too, so the write cannot be executed later.
    pub(crate) fn rejected(&mut self, token: u64, why: Rejection, now: Duration) {
        // This subtracts the rejected attempt from `attempts`, so a count of 0 below means that
        // every attempt was rejected.
        self.requests.returned(token);
        if why == Rejection::QueueFull
            && let Some(waiting) = self.requests.writes.get(&token)
            && waiting.attempts == 0
            && waiting.is_late(now)
            && let Some(late) = self.requests.take_write(token)
        {
            if let Some(sequence) = late.sequence {
                self.session.settle(sequence);
            }
            (late.write.reply)(Err(overloaded(&late.write.caller)));
        }
    }

    /// Handles a command that was chosen but ignored, because a deposed leader proposed it. If its
    /// write is still pending here, schedules a retry.
    pub(crate) fn on_ignored(&mut self, command: &Command) {
        let is_own = self.session.id() == Some(command.session);
        if is_own && let Some(token) = self.requests.by_sequence(command.sequence) {
            self.requests.refused(token);
        }
    }

    fn submit_write(&mut self, token: u64, node: &mut Node<impl World>) {
        let now = node.now();
        let waiting = self.requests.writes.get(&token).filter(|waiting| waiting.may_submit(now));
        let Some(waiting) = waiting else { return };
        let was_sent = waiting.attempts > 0;
        let Some(session) = self.session_for_write(was_sent, node) else { return };

        let leaderless = node.replica().is_some_and(|replica| replica.passes_on_to().is_none());
        let Some(waiting) = self.requests.writes.get_mut(&token) else { return };
        waiting.awaits_election = leaderless;
        waiting.tried = Some(now);
        waiting.first_tried.get_or_insert(now);
        waiting.attempts += 1;

        let request_id = waiting.write.scoped_id();
        let time_left = waiting.propose_by().saturating_sub(now);
        let time_left = if was_sent { time_left } else { self.late.shorten(time_left) };
        let requester = requester_in_log(&waiting.write);
        let operation = waiting.write.operation.clone();
        // The leader proposes an exclusive write only after the previous one has been applied.
        let is_exclusive = waiting.demand.fills_window();
        let sent_after = waiting.write.sent_after;
        let sequence = match waiting.sequence {
            Some(sequence) if !planted!(RetryIsNew) => sequence,
            _ => self.session.issue(),
        };
        self.requests.set_sequence(token, sequence);
        let command = self.session.command(session, sequence, requester, request_id, operation);
        let command = encode_dated_command(&command, Some(time_left), sent_after);
        node.propose(token, if is_exclusive { mark_exclusive(command) } else { command });
    }

    /// Requests one read index for all reads that arrived since the last call.
    pub(crate) fn submit_new_reads(&mut self, node: &mut Node<impl World>) {
        if let Some(token) = self.requests.group_reads() {
            self.submit_reads(token, node);
        }
    }

    fn submit_reads(&mut self, token: u64, node: &mut Node<impl World>) {
        if self.requests.try_reads(token, node.now()) {
            node.read(token);
        }
    }

    /// Submits the writes that no leader has received yet. Also retries the writes that have had no
    /// response for the duration `retry`. This interval doubles with each retry of a write.
    ///
    /// A submitted write is not retried in two cases, because it cannot be assumed lost:
    ///
    /// - This node is the leader, so the local proposer still has the write.
    /// - Messages to the leader are still queued, and the write may be among them.
    pub(crate) fn resubmit(
        &mut self,
        retry: Duration,
        backlogged: &BTreeSet<NodeId>,
        node: &mut Node<impl World>,
    ) {
        let now = node.now();
        let Some(replica) = node.replica() else { return };
        let is_held = replica.is_leading()
            || replica.passes_on_to().is_some_and(|leader| backlogged.contains(&leader));
        let timeout = if is_held && !planted!(ForwardedTwiceAtOnce) { None } else { Some(retry) };
        let copies = replica.configurations().participants().len();
        let writes = self.requests.lost_writes(timeout, copies as u32, now);
        self.submit(writes, now.saturating_sub(node.resend_after(retry)), node);
    }

    /// Handles a reconnect. If requests are sent through `peer`, resubmits them, because they may
    /// have been lost with the old connection.
    pub(crate) fn on_reconnect(&mut self, peer: NodeId, node: &mut Node<impl World>) {
        let Some((replica, _)) = node.protocol() else { return };
        replica.linked(peer);
        if replica.passes_on_to() == Some(peer) {
            self.submit_all(node.now(), node);
        }
    }

    /// Submits all reads, and all writes except those submitted after the time `stale`.
    fn submit_all(&mut self, stale: Duration, node: &mut Node<impl World>) {
        let now = node.now();
        let writes = self.requests.due_writes(stale, now);
        self.submit(writes, now, node);
    }

    /// Submits the given writes, and the reads not submitted since the time `stale`. Does nothing
    /// if there is no route to a leader.
    fn submit(&mut self, writes: Vec<u64>, stale: Duration, node: &mut Node<impl World>) {
        if node.replica().is_none_or(|replica| replica.passes_on_to().is_none()) {
            return;
        }
        if self.session.id().is_none() && !writes.is_empty() {
            if self.session.tried().is_none_or(|tried| tried <= stale) {
                self.open_session(node);
            }
        } else {
            writes.into_iter().for_each(|token| self.submit_write(token, node));
        }
        let reads = self.requests.due_reads(stale);
        reads.into_iter().for_each(|token| self.submit_reads(token, node));
    }

    /// Resubmits the pending requests if the leader or its ballot has changed, because the new
    /// leader may never have received them. The same applies if a different peer now relays this
    /// node's requests to the leader.
    ///
    /// This must run before the next batch of commands is sent. Requests that waited for an
    /// election then get into the new leader's first batch, and need no additional disk sync.
    pub(crate) fn follow_leadership(&mut self, node: &mut Node<impl World>, peers: &mut PeerTable) {
        let Some(replica) = node.replica() else { return };
        let status = replica.status();
        // While no leader is known, a change of ballot is no reason to resubmit.
        let ballot = status.leader.map_or(Ballot::ZERO, |_| status.ballot);
        let leadership = replica.passes_on_to().map(|next| (next, ballot));
        if leadership == self.leadership {
            return;
        }
        self.leadership = leadership;
        if status.leader.is_some_and(|leader| leader != node.id()) {
            peers.follow();
        }
        if leadership.is_some() {
            // If this node is the new leader, resubmit all writes. Otherwise, skip the writes that
            // were submitted after the local replica last flushed its outgoing messages. The
            // replica still has those writes, and will forward them to the new leader.
            let sent = if status.leading.is_some() { node.now() } else { node.flushed() };
            self.submit_all(sent, node);
            self.requests.elected(node.now());
        }
    }

    /// Builds the request with which a node without a store polls for the outcomes of its writes.
    pub(crate) fn outcomes_request(&self) -> StoreCall {
        StoreCall::AskOutcomes {
            nonce: self.session.nonce(),
            session: self.session.id().unwrap_or(SessionId::NONE),
            sequences: self.requests.numbered().take(SEQUENCES_MAX).collect(),
        }
    }

    /// Handles the outcome of a command that this node has applied.
    pub(crate) fn applied(
        &mut self,
        command: &Command,
        outcome: Outcome,
        node: &mut Node<impl World>,
    ) {
        if let Operation::OpenSession { nonce } = command.operation {
            if let Outcome::SessionOpened(id) = outcome
                && self.session.has_principal(&command.principal)
            {
                self.session_opened(id, nonce, node);
            }
        } else {
            self.settle(command.session, command.sequence, outcome, node);
        }
    }

    /// Handles a newly opened session. Returns whether it is the session that this node was waiting
    /// for.
    pub(super) fn session_opened(
        &mut self,
        id: SessionId,
        nonce: u128,
        node: &mut Node<impl World>,
    ) -> bool {
        let opened = self.session.opened(id, nonce);
        if opened {
            self.submit_all(node.now(), node);
        }
        opened
    }

    /// Completes a write from an encoded outcome, found in the store or received from a peer.
    pub(super) fn settle_by_code(
        &mut self,
        session: SessionId,
        sequence: u64,
        code: OutcomeCode,
        node: &mut Node<impl World>,
    ) {
        let waiting =
            self.requests.by_sequence(sequence).and_then(|it| self.requests.writes.get(&it));
        if let Some(outcome) = waiting.map(|waiting| code.read(waiting.write.operation.request())) {
            self.settle(session, sequence, outcome, node);
        }
    }

    /// Handles a write's outcome, if the write belongs to this node's session.
    fn settle(
        &mut self,
        session: SessionId,
        sequence: u64,
        outcome: Outcome,
        node: &mut Node<impl World>,
    ) {
        if self.session.id() != Some(session) {
            return;
        }
        // A write that is not pending has usually timed out, and was thus applied late.
        let Some(token) = self.requests.by_sequence(sequence) else {
            return self.late.applied(sequence);
        };
        match outcome {
            Outcome::SessionUnknown => self.on_session_lost(node),
            // The sequence number is too far ahead of this node's oldest pending write. Retry.
            Outcome::WindowFull => self.requests.refused(token),
            outcome => {
                self.session.settle(sequence);
                if let Some(waiting) = self.requests.end_write(token, node.now()) {
                    self.session.used(waiting.first_tried.unwrap_or_default());
                    self.completed.push((waiting.write.reply, outcome));
                }
            }
        }
    }

    /// Replies to the completed writes. The store's new state is made visible to readers first, so
    /// that a client that reads after the reply sees its own write.
    pub(crate) fn respond(&mut self, applied: &Applied) {
        if self.completed.is_empty() {
            return;
        }
        applied.publish();
        for (reply, outcome) in self.completed.drain(..) {
            reply(match outcome {
                Outcome::Refused(Refusal::TooLate) => Err(RequestError::TooLate),
                outcome => Ok(outcome),
            });
        }
    }

    /// Fails all requests, because this node has been removed from the cluster.
    pub(crate) fn fail_all(&mut self) {
        for waiting in self.requests.take_all_writes() {
            if let Some(sequence) = waiting.sequence {
                self.session.settle(sequence);
            }
            let was_sent = waiting.attempts > 0;
            let error = if was_sent { removal::unknown_outcome() } else { removal::refusal() };
            (waiting.write.reply)(Err(error));
        }
        for read in self.requests.overdue_reads(Duration::MAX) {
            (read.reply)(Err(removal::refusal()));
        }
    }

    /// Fails the requests whose deadline has passed. `is_own_fault` means that the delay is local
    /// to this node, so another node may be able to serve them.
    pub(crate) fn expire(&mut self, now: Duration, why: &str, is_own_fault: bool) {
        for waiting in self.requests.overdue_writes(now) {
            if let Some(sequence) = waiting.sequence {
                self.session.settle(sequence);
                self.late.on_timeout(sequence, waiting.timeout());
            }
            let limit = if waiting.write.deadline <= now {
                "timed out"
            } else {
                "reached the one-minute limit for writes with a request id while"
            };
            let error = if waiting.is_held() && !self.is_leaderless() {
                overloaded(&waiting.write.caller)
            } else if waiting.attempts == 0 {
                RequestError::NoQuorum(format!(
                    "the write {limit} waiting for a leader ({why}); it was not applied"
                ))
            } else {
                let why = format!("the write timed out ({why})");
                RequestError::unknown_outcome(&why)
            };
            (waiting.write.reply)(Err(error));
        }
        let (what, next) = if is_own_fault {
            ("the read timed out", "; use another node")
        } else {
            ("the read timed out waiting for a quorum", "")
        };
        for read in self.requests.overdue_reads(now) {
            (read.reply)(Err(RequestError::NoQuorum(format!("{what} ({why}){next}"))));
        }
    }
}
