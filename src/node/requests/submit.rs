//! Handing requests out to the leader, again and again, until they have their outcome.

use super::late_writes::LateWrites;
use super::removal;
use super::session::NodeSession;
use super::waiting::{Requests, overloaded};
use super::write_window::Demand;
use crate::node::state::applied::Applied;
use crate::node::state::events::{Reply, RequestError, Write};
use crate::node::state::node::Node;
use crate::node::state::peer_health::PeerTable;
use crate::node::state::world::World;
use crate::paxos::ballot::{Ballot, NodeId};
use crate::paxos::depths::Depth;
use crate::paxos::effects::Rejection;
use crate::store::command::SessionId;
use crate::store::leases::scope::{Requester, Scope};
use crate::store::operation::{Command, Operation};
use crate::store::outcome::Outcome;
use crate::store::outcome::code::OutcomeCode;
use crate::store::request::Request;
use crate::store::versions::BUDGET_VERSION;
use crate::wire::log::command::encode_command;
use crate::wire::log::marks::alone;
use crate::wire::peer::store_call::{SEQUENCES_MAX, StoreCall};
use std::collections::BTreeSet;
use std::time::Duration;

/// The client of a write as its entry names it: with its scope only if the store needs that, and
/// with nothing that a node cannot read.
fn requester_in_log(write: &Write, node: &Node<impl World>) -> Requester {
    let Requester { user, scope, login } = write.caller.requester();
    let is_judged = |_: &&Scope| {
        (node.applied.writable_version() >= BUDGET_VERSION || planted!(ScopeLoggedEarly))
            && write.operation.request().is_some_and(Request::is_about_leases)
    };
    let login = login.clone().filter(|_| node.applied.writable_version() >= BUDGET_VERSION);
    Requester { user: user.clone(), scope: scope.as_ref().filter(is_judged).cloned(), login }
}

/// Below cluster version 5 a grant loses its note, for which a node would skip the entry.
fn operation_in_log(write: &Write, node: &Node<impl World>) -> Operation {
    let mut operation = write.operation.clone();
    if let Operation::Request(request) = &mut operation
        && node.applied.writable_version() < BUDGET_VERSION
    {
        request.drop_note();
    }
    operation
}

/// The requests of this node's clients, and the session under which they go.
pub(crate) struct Handout {
    pub(crate) requests: Requests,
    session: NodeSession,
    late: LateWrites,
    /// The leadership under which requests were last handed out.
    leadership: Option<(NodeId, Ballot)>,
    /// Writes that have their outcome, to be answered once the view shows it.
    answers: Vec<(Reply<Outcome>, Outcome)>,
}

impl Handout {
    /// Nothing waits, and there is no session. `base` is random.
    pub(crate) fn new(principal: String, base: u64) -> Handout {
        Handout {
            requests: Requests::new(base),
            session: NodeSession::new(principal),
            late: LateWrites::default(),
            leadership: None,
            answers: Vec::new(),
        }
    }

    /// Whether this node knows neither a leader nor a relay.
    pub(super) fn is_leaderless(&self) -> bool {
        self.leadership.is_none()
    }

    /// How many numbers of the session are in use.
    pub(crate) fn depth(&self) -> Depth {
        self.session.depth()
    }

    fn open_session(&mut self, node: &mut Node<impl World>) {
        let nonce = u128::from(node.random()) << 64 | u128::from(node.random());
        let command = encode_command(&self.session.open(nonce, node.now()), None);
        node.propose(0, command);
    }

    /// The session that the waiting writes went under is gone. A node with a store applied every
    /// slot itself, or found the outcomes of the others in a snapshot, so it would know the outcome
    /// of what was executed: whatever still waits was not, and gets a number in the next session. A
    /// node without a store may have missed an outcome while it was cut off, and no node keeps it
    /// any more.
    fn on_session_lost(&mut self, node: &mut Node<impl World>) {
        let is_certain = node.applied.store().is_some();
        self.change_session(is_certain, node);
    }

    /// Opens the next session. Unless it is certain that no waiting write was executed under the
    /// last one, only those go on that were never handed out. How long ago a write was handed out
    /// proves nothing: clocks stand still while a machine is suspended, and a session ends early
    /// when there are too many.
    fn change_session(&mut self, is_certain: bool, node: &mut Node<impl World>) {
        self.session.lost();
        if !is_certain {
            for waiting in self.requests.take_handed_out() {
                let why = "this node's session with the cluster expired while the write was in \
                           flight";
                (waiting.write.reply)(Err(RequestError::unknown_outcome(why)));
            }
        }
        self.requests.unnumber();
        self.open_session(node);
    }

    /// The node went on from a peer's snapshot. It did not see what became of its writes in the
    /// slots between, but the store keeps the outcome of each write that waits, for as long as the
    /// session is there. So a write without an outcome was not executed, and goes on under its
    /// number: under another one it could be executed twice.
    pub(crate) fn installed(&mut self, node: &mut Node<impl World>) {
        // A node without a store asks others for outcomes, whatever it applied itself.
        let Some(store) = node.applied.store() else { return };
        if planted!(InstallRenumbers) {
            self.requests.unnumber();
        }
        let nonce = self.session.nonce();
        let found = store.session_of(self.session.principal(), nonce);
        match (self.session.id(), found) {
            (Some(id), Some(found)) if found == id => {
                let outcome = |sequence| {
                    let outcome = store.kept_outcome(self.session.principal(), id, sequence)?;
                    Some((sequence, outcome))
                };
                let outcomes: Vec<_> = self.requests.numbered().filter_map(outcome).collect();
                for (sequence, outcome) in outcomes {
                    self.settle_by_code(id, sequence, outcome, node);
                }
            }
            (Some(_), _) => self.change_session(false, node),
            (None, Some(id)) => _ = self.session_opened(id, nonce, node),
            // None was asked for, or that is still on its way. No write goes without a session.
            (None, None) => {}
        }
    }

    /// The session to hand a write out under, if it may be handed out now. A node without a store
    /// could not tell what became of a write under a session that ended, and neither could one that
    /// is about to go on from a peer's snapshot. So they hand out nothing more under a session that
    /// may have ended: once no write that was handed out waits, they open the next one.
    fn session_for_write(
        &mut self,
        has_left: bool,
        node: &mut Node<impl World>,
    ) -> Option<SessionId> {
        let Some(session) = self.session.id() else {
            if self.session.tried().is_none() {
                self.open_session(node);
            }
            return None;
        };
        let applies_all = node.applied.store().is_some() && !node.lacks_entries();
        let is_safe = applies_all || !self.session.is_doubtful(node.now());
        if is_safe || has_left {
            // What may have been executed under this session can go under no other.
            return Some(session);
        }
        if !self.requests.is_any_handed_out() {
            self.requests.unnumber();
            self.open_session(node);
        }
        None
    }

    /// A client of this node writes.
    pub(crate) fn write(
        &mut self,
        write: Write,
        demand: Demand,
        now: Duration,
        node: &mut Node<impl World>,
    ) {
        if !self.is_leaderless() && self.requests.would_be_late(&write, now) {
            return (write.reply)(Err(overloaded(&write.caller)));
        }
        if let Some(token) = self.requests.push_write(write, demand, now) {
            self.hand_out_write(token, node);
        }
    }

    /// Hands out the writes for which the window has room now.
    pub(crate) fn hand_out_held(&mut self, node: &mut Node<impl World>) {
        let now = node.now();
        while let Some(token) = self.requests.next_held(now) {
            self.hand_out_write(token, node);
        }
    }

    /// The protocol gave a request back. A write that the leader had no time for is refused, unless
    /// another copy may still be proposed.
    pub(crate) fn rejected(&mut self, token: u64, why: Rejection, now: Duration) {
        self.requests.returned(token);
        let waiting = self.requests.writes.get(&token).filter(|_| why == Rejection::QueueFull);
        if waiting.is_some_and(|waiting| waiting.handed_out == 0 && waiting.is_late(now))
            && let Some(late) = self.requests.take_write(token)
        {
            if let Some(sequence) = late.sequence {
                self.session.settle(sequence);
            }
            (late.write.reply)(Err(overloaded(&late.write.caller)));
        }
    }

    /// The log holds a void copy of a command. If its write still waits here, it goes again.
    pub(crate) fn void(&mut self, command: &Command) {
        let is_own = self.session.id() == Some(command.session);
        if let Some(token) = self.requests.by_sequence(command.sequence).filter(|_| is_own) {
            self.requests.refused(token);
        }
    }

    fn hand_out_write(&mut self, token: u64, node: &mut Node<impl World>) {
        let now = node.now();
        let waiting = self.requests.writes.get(&token).filter(|waiting| waiting.may_leave(now));
        let Some(waiting) = waiting else { return };
        let has_left = waiting.handed_out > 0;
        let Some(session) = self.session_for_write(has_left, node) else { return };
        let leaderless = node.replica().is_some_and(|replica| replica.passes_on_to().is_none());
        let Some(waiting) = self.requests.writes.get_mut(&token) else { return };
        waiting.awaits_election = leaderless;
        waiting.tried = Some(now);
        waiting.first_tried.get_or_insert(now);
        waiting.handed_out += 1;
        let request_id = waiting.write.scoped_id();
        // Older programs would take the time for a part of the command.
        let left = node.applied.has_marks().then(|| waiting.last_chance().saturating_sub(now));
        let left = left.map(|left| if has_left { left } else { self.late.shorten(left) });
        let (requester, operation) =
            (requester_in_log(&waiting.write, node), operation_in_log(&waiting.write, node));
        let goes_alone =
            waiting.demand.fills_window() && node.applied.writable_version() >= BUDGET_VERSION;
        let numbered = waiting.sequence.filter(|_| !planted!(RetryIsNew));
        let sequence = numbered.unwrap_or_else(|| self.session.issue());
        self.requests.number(token, sequence);
        let command = self.session.command(session, sequence, requester, request_id, operation);
        let command = encode_command(&command, left);
        node.propose(token, if goes_alone { alone(command) } else { command });
    }

    /// Asks the leader for the reads that arrived since the last call.
    pub(crate) fn hand_out_new_reads(&mut self, node: &mut Node<impl World>) {
        if let Some(token) = self.requests.group_reads() {
            self.hand_out_reads(token, node);
        }
    }

    fn hand_out_reads(&mut self, token: u64, node: &mut Node<impl World>) {
        if self.requests.try_reads(token, node.now()) {
            node.read(token);
        }
    }

    /// Hands out writes that no leader has yet, and again those that have waited for `retry` or
    /// longer. A write counts as lost later each time, and never while this node leads, where its
    /// own proposer has it, or while messages to the leader still wait to be sent.
    pub(crate) fn hand_out_again(
        &mut self,
        retry: Duration,
        backlogged: &BTreeSet<NodeId>,
        node: &mut Node<impl World>,
    ) {
        let now = node.now();
        let Some(replica) = node.replica() else { return };
        let is_held = replica.is_leading()
            || replica.passes_on_to().is_some_and(|leader| backlogged.contains(&leader));
        let patience = Some(retry).filter(|_| !is_held || planted!(ForwardedTwiceAtOnce));
        // A stalled lane has not delivered the write, which is to go around it at once.
        let is_stalled = replica.passes_on_to().and_then(|to| replica.stalled_for(to)).is_some();
        let copies = if is_stalled { 0 } else { replica.configurations().participants().len() };
        let writes = self.requests.lost_writes(patience, copies as u32, now);
        self.hand_out_these(writes, now.saturating_sub(retry), node);
    }

    /// The link to a peer stands again: what was sent over the one before may be lost.
    pub(crate) fn send_anew(&mut self, peer: NodeId, node: &mut Node<impl World>) {
        let Some((replica, _)) = node.protocol() else { return };
        replica.linked(peer);
        if replica.passes_on_to() == Some(peer) {
            self.hand_out_all(node.now(), node);
        }
    }

    /// Hands out all reads, and all writes but those that a leader has since `stale`.
    fn hand_out_all(&mut self, stale: Duration, node: &mut Node<impl World>) {
        let now = node.now();
        let writes = self.requests.due_writes(stale, now);
        self.hand_out_these(writes, now, node);
    }

    /// Hands out these writes, and reads that were handed out before `stale`, if there is a way to
    /// the leader.
    fn hand_out_these(&mut self, writes: Vec<u64>, stale: Duration, node: &mut Node<impl World>) {
        if node.replica().is_none_or(|replica| replica.passes_on_to().is_none()) {
            return;
        }
        if self.session.id().is_none() && !writes.is_empty() {
            if self.session.tried().is_none_or(|tried| tried <= stale) {
                self.open_session(node);
            }
        } else {
            writes.into_iter().for_each(|token| self.hand_out_write(token, node));
        }
        let reads = self.requests.due_reads(stale);
        reads.into_iter().for_each(|token| self.hand_out_reads(token, node));
    }

    /// Another leader, or the same one under another ballot, may never have received the requests
    /// that wait here. The same holds while this node reaches the leader only through a relay.
    ///
    /// This comes before a batch is sent, so that what waited for a leader is in its first batch,
    /// and shares the first sync.
    pub(crate) fn follow_leadership(
        &mut self,
        node: &mut Node<impl World>,
        outlook: &mut PeerTable,
    ) {
        let Some(replica) = node.replica() else { return };
        let status = replica.status();
        let relay = replica.passes_on_to().map(|relay| (relay, Ballot::ZERO));
        let leadership = status.leader.map(|leader| (leader, status.ballot)).or(relay);
        if leadership == self.leadership {
            return;
        }
        self.leadership = leadership;
        if status.leader.is_some_and(|leader| leader != node.id()) {
            outlook.follow();
        }
        if leadership.is_some() {
            // Commands that were not sent yet go to the new leader by themselves, but not to this
            // node.
            let sent = if status.leading.is_some() { node.now() } else { node.flushed() };
            self.hand_out_all(sent, node);
            self.requests.elected(node.now());
        }
    }

    /// What a node without a store asks another about its writes.
    pub(crate) fn ask_outcomes(&self) -> StoreCall {
        StoreCall::AskOutcomes {
            nonce: self.session.nonce(),
            session: self.session.id().unwrap_or(SessionId::NONE),
            sequences: self.requests.numbered().take(SEQUENCES_MAX).collect(),
        }
    }

    /// A command was applied on this node, with this outcome.
    pub(crate) fn applied(
        &mut self,
        command: &Command,
        outcome: Outcome,
        node: &mut Node<impl World>,
    ) {
        if let Operation::OpenSession { nonce } = command.operation {
            if let Outcome::SessionOpened(id) = outcome
                && self.session.is_of(&command.principal)
            {
                self.session_opened(id, nonce, node);
            }
        } else {
            self.settle(command.session, command.sequence, outcome, node);
        }
    }

    /// A session of this node was opened; says whether it is the one that the node waits for.
    pub(super) fn session_opened(
        &mut self,
        id: SessionId,
        nonce: u128,
        node: &mut Node<impl World>,
    ) -> bool {
        let opened = self.session.opened(id, nonce);
        if opened {
            self.hand_out_all(node.now(), node);
        }
        opened
    }

    /// Settles a write by an outcome that a store has kept or sent.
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

    /// A write has its outcome, if it is one of this node's session.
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
        let Some(token) = self.requests.by_sequence(sequence) else {
            return self.late.applied(sequence);
        };
        match outcome {
            Outcome::SessionUnknown => self.on_session_lost(node),
            Outcome::WindowFull => self.requests.refused(token),
            outcome => {
                self.session.settle(sequence);
                if let Some(waiting) = self.requests.end_write(token, node.now()) {
                    self.session.used(waiting.first_tried.unwrap_or_default());
                    self.answers.push((waiting.write.reply, outcome));
                }
            }
        }
    }

    /// Answers the writes that have their outcome. The view comes first: it must be as new as the
    /// answer, so that clients read their own writes.
    pub(crate) fn answer(&mut self, applied: &Applied) {
        if self.answers.is_empty() {
            return;
        }
        applied.publish();
        for (reply, outcome) in self.answers.drain(..) {
            reply(Ok(outcome));
        }
    }

    /// This node was removed: ends all requests.
    pub(crate) fn give_up(&mut self) {
        for waiting in self.requests.take_all_writes() {
            if let Some(sequence) = waiting.sequence {
                self.session.settle(sequence);
            }
            let has_left = waiting.handed_out > 0;
            let error = if has_left { removal::unknown_outcome() } else { removal::refusal() };
            (waiting.write.reply)(Err(error));
        }
        for read in self.requests.overdue_reads(Duration::MAX) {
            (read.reply)(Err(removal::refusal()));
        }
    }

    /// Refuses the requests whose time is up. `is_own_fault` if other nodes may serve them.
    pub(crate) fn expire(&mut self, now: Duration, why: &str, is_own_fault: bool) {
        for waiting in self.requests.overdue_writes(now) {
            if let Some(sequence) = waiting.sequence {
                self.session.settle(sequence);
                self.late.give_up(sequence, waiting.timeout());
            }
            let limit = if waiting.write.deadline <= now {
                "before its deadline"
            } else {
                "within a minute, the most that a write with a request id may wait"
            };
            let error = if waiting.is_held() && !self.is_leaderless() {
                overloaded(&waiting.write.caller)
            } else if waiting.handed_out == 0 {
                RequestError::NoQuorum(format!(
                    "the write found no leader {limit} ({why}); it was not applied: try again \
                     once `paxos status` shows a leader"
                ))
            } else {
                let why = format!("the write was on its way when its deadline passed ({why})");
                RequestError::unknown_outcome(&why)
            };
            (waiting.write.reply)(Err(error));
        }
        let (what, next) = if is_own_fault {
            ("the read was not served", "ask another node")
        } else {
            ("no quorum confirmed the read", "try again")
        };
        for read in self.requests.overdue_reads(now) {
            (read.reply)(Err(RequestError::NoQuorum(format!(
                "{what} before its deadline ({why}); {next}, or read with --consistency local"
            ))));
        }
    }
}
