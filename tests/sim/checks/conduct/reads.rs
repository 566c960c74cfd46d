//! Checks that a leader returns a valid read index, and that a follower repeats its read index
//! request while reads are waiting.
//!
//! A *read index* is the slot that a node must apply before it serves a linearizable read. The node
//! requests it from the leader under a *token*. The leader first confirms that it still leads,
//! usually with a round of heartbeats.

use super::{Input, Step};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::message::Statement;
use paxos_ssh_server::node::state::world::TICK;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

/// This bit is set in the `round` of a `HeartbeatAck` that serves as a read index request.
pub(super) const READ_REQUEST_BIT: u64 = 1 << 63;

/// The deadline for repeating a request, in election timeouts. A correct node repeats it after two.
const RETRY_WITHIN_ELECTIONS: u32 = 3;

/// Identifies a read index request by the reading node and its token.
type RequestId = (NodeId, u64);

/// For each read index request, the highest slot that was chosen when the request was first sent.
pub(super) type MinReadIndexes = HashMap<RequestId, Slot>;

struct WaitingRead {
    requested_at: Duration,
    deadline: Duration,
    /// The lowest read index received for this read, or `u64::MAX` if none has arrived.
    index: Slot,
}

#[derive(Default)]
pub(super) struct Reads {
    /// The deadline of a read that arrived in the current event loop iteration.
    new_read_deadline: Option<Duration>,
    /// The node's own reads that are not served yet, by token.
    waiting: BTreeMap<u64, WaitingRead>,
    /// The number of heartbeat rounds that the node has started.
    rounds: u64,
    /// The value of `rounds` when each request first arrived.
    rounds_at_arrival: HashMap<RequestId, u64>,
}

/// Returns the id of the read index request in `statement`, if it contains one.
fn request_id(from: NodeId, statement: &Statement<Bytes>) -> Option<RequestId> {
    match *statement {
        Statement::ReadIndexRequest { origin, token, .. } => Some((origin, token)),
        Statement::HeartbeatAck { round, .. } if round >= READ_REQUEST_BIT => {
            Some((from, round - READ_REQUEST_BIT))
        }
        _ => None,
    }
}

impl Reads {
    pub(super) fn check(&mut self, step: &Step<'_>, min_indexes: &mut MinReadIndexes) {
        match step.observed.input {
            Input::Read { deadline } => self.new_read_deadline = Some(*deadline),
            Input::Statement(_, Statement::ReadIndex { token, index, .. }) => {
                self.waiting.entry(*token).and_modify(|read| read.index = read.index.min(*index));
            }
            Input::Statement(from, statement) => {
                if let Some(request) = request_id(*from, statement) {
                    self.rounds_at_arrival.entry(request).or_insert(self.rounds);
                }
            }
            _ => {}
        }
        // A node that receives a read index and sends one only relays the leader's response.
        let relays =
            matches!(step.observed.input, Input::Statement(_, Statement::ReadIndex { .. }));
        let mut new_tokens = Vec::new();
        for (_, statement) in step.statements() {
            self.rounds += u64::from(matches!(statement, Statement::Heartbeat { .. }));
            if let Statement::ReadIndex { origin, token, index } = *statement
                && !relays
            {
                self.check_leadership_confirmed(step, (origin, token));
                if let Some(min_index) =
                    min_indexes.get(&(origin, token)).filter(|min_index| index < **min_index)
                {
                    step.fail(&format!(
                        "returns read index {index}, but {min_index} was already chosen"
                    ));
                }
            } else if let Some(request @ (_, token)) = request_id(step.observed.id, statement) {
                self.waiting
                    .entry(token)
                    .and_modify(|read| read.requested_at = step.observed.driver.now());
                min_indexes.entry(request).or_insert_with(|| {
                    new_tokens.push(token);
                    step.checks.chosen.highest()
                });
            }
        }
        self.check_retries(step, &new_tokens);
    }

    /// Checks that a leader confirmed its leadership before it responded to `request`.
    fn check_leadership_confirmed(&self, step: &Step<'_>, request: RequestId) {
        if step.before.has_pending_configuration && step.stays_leader() {
            step.fail("confirms a read while the members change");
        }
        // The leader counts itself, and the reader if the request came with a heartbeat response.
        let mut confirmations = 1;
        if let Input::Statement(from, statement @ Statement::HeartbeatAck { promised, .. }) =
            step.observed.input
            && request_id(*from, statement) == Some(request)
        {
            confirmations += usize::from(Some(*promised) <= step.before.status.leading);
        }
        // This only checks that a new round has started, not that a quorum has responded.
        let needs_round = confirmations < step.replica.governing().quorums().confirmation();
        if needs_round
            && step.stays_leader()
            && self.rounds_at_arrival.get(&request) == Some(&self.rounds)
        {
            step.fail("confirms a read without a round that began after it");
        }
    }

    /// Checks that the node repeats its requests for waiting reads. `new_tokens` holds the tokens
    /// first sent in this step.
    fn check_retries(&mut self, step: &Step<'_>, new_tokens: &[u64]) {
        let (status, now) = (step.after.status, step.observed.driver.now());
        // Track a new read only if its token is certain, because exactly one new token was sent.
        if matches!(step.observed.input, Input::EndOfIteration)
            && let (Some(deadline), [token]) = (self.new_read_deadline.take(), new_tokens)
        {
            self.waiting
                .insert(*token, WaitingRead { requested_at: now, deadline, index: Slot(u64::MAX) });
        }
        // A leader or candidate handles its own reads, and a node without a leader has nowhere to
        // send requests. A removed node rejects its reads, even if it is added again later.
        let (id, newest) = (step.observed.id, step.replica.configurations().newest());
        let is_removed = newest.member(id).is_none() && !newest.keeps_store(id);
        if status.campaigning || status.leading.is_some() || status.leader.is_none() || is_removed {
            self.waiting.clear();
        }
        if matches!(step.observed.input, Input::Tick) && newest.keeps_store(id) {
            self.waiting.retain(|_, read| now < read.deadline && step.after.applied < read.index);
            let retry_limit =
                || TICK * step.observed.driver.timing().election * RETRY_WITHIN_ELECTIONS;
            if self.waiting.values().any(|read| now > read.requested_at + retry_limit()) {
                step.fail("does not repeat the read index request of a waiting read");
            }
        }
    }
}
