//! Checks that a leader returns a valid read index, and that a follower repeats its read index
//! request while reads are waiting.

use super::{Input, Step};
use bytes::Bytes;
use paxos_ssh::node::state::world::TICK;
use paxos_ssh::paxos::ballot::{NodeId, Slot};
use paxos_ssh::paxos::message::Statement;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

/// This bit is set in the `round` of a `HeartbeatAck` that serves as a read index request.
pub(super) const QUESTION: u64 = 1 << 63;

/// The deadline for repeating a request, in election timeouts. A correct node repeats it after two.
const ASKED_WITHIN_ELECTIONS: u32 = 3;

/// Identifies a read index request by the reading node and its token.
type Question = (NodeId, u64);

/// For each read index request, the highest slot that was chosen when the request was first sent.
pub(super) type Floors = HashMap<Question, Slot>;

struct Waiting {
    asked: Duration,
    deadline: Duration,
    /// The lowest read index received for this read.
    index: Slot,
}

#[derive(Default)]
pub(super) struct Reads {
    /// The deadline of a read that arrived in the current event loop iteration.
    arrived: Option<Duration>,
    waiting: BTreeMap<u64, Waiting>,
    /// The number of heartbeat rounds that the node has started. `came` holds this number at the
    /// first arrival of each request.
    rounds: u64,
    came: HashMap<Question, u64>,
}

fn question(from: NodeId, said: &Statement<Bytes>) -> Option<Question> {
    match *said {
        Statement::ReadIndexRequest { origin, token, .. } => Some((origin, token)),
        Statement::HeartbeatAck { round, .. } if round >= QUESTION => {
            Some((from, round - QUESTION))
        }
        _ => None,
    }
}

impl Reads {
    pub(super) fn judge(&mut self, step: &Step<'_>, floors: &mut Floors) {
        match step.seen.input {
            Input::Read { deadline } => self.arrived = Some(*deadline),
            // Any message sent in this step is only relayed, so it is not checked.
            Input::Statement(_, Statement::ReadIndex { token, index, .. }) => {
                self.waiting.entry(*token).and_modify(|it| it.index = it.index.min(*index));
                return;
            }
            Input::Statement(from, said) => {
                if let Some(question) = question(*from, said) {
                    self.came.entry(question).or_insert(self.rounds);
                }
            }
            _ => {}
        }
        let mut new = Vec::new();
        for (_, said) in step.statements() {
            self.rounds += u64::from(matches!(said, Statement::Heartbeat { .. }));
            if let Statement::ReadIndex { origin, token, index } = *said {
                self.judge_answer(step, (origin, token));
                if let Some(floor) = floors.get(&(origin, token)).filter(|floor| index < **floor) {
                    step.breaks(&format!(
                        "gives read index {index}, and {floor} was chosen before"
                    ));
                }
            } else if let Some(question @ (_, token)) = question(step.seen.id, said) {
                self.waiting.entry(token).and_modify(|it| it.asked = step.seen.driver.now());
                floors.entry(question).or_insert_with(|| {
                    new.push(token);
                    step.checks.chosen.highest()
                });
            }
        }
        self.judge_waiting(step, &new);
    }

    fn judge_answer(&self, step: &Step<'_>, answered: Question) {
        if step.before.awaits_members && step.leads_on() {
            step.breaks("confirms a read while the members change");
        }
        let mut witnesses = 1;
        if let Input::Statement(from, said @ Statement::HeartbeatAck { promised, .. }) =
            step.seen.input
            && question(*from, said) == Some(answered)
        {
            witnesses += usize::from(Some(*promised) <= step.before.status.leading);
        }
        // This only checks that a new round has started, not that a quorum has responded.
        let needs_round = witnesses < step.replica.governing().quorums().confirmation();
        if needs_round && step.leads_on() && self.came.get(&answered) == Some(&self.rounds) {
            step.breaks("confirms a read without a round that began after it");
        }
    }

    /// Checks that the node repeats its requests for waiting reads. `new` holds the tokens first
    /// sent in this step.
    fn judge_waiting(&mut self, step: &Step<'_>, new: &[u64]) {
        let (status, now) = (step.after.status, step.seen.driver.now());
        if matches!(step.seen.input, Input::EndOfTurn)
            && let (Some(deadline), [token]) = (self.arrived.take(), new)
        {
            self.waiting.insert(*token, Waiting { asked: now, deadline, index: Slot(u64::MAX) });
        }
        // A leader or candidate handles its own reads, and a node without a leader has nowhere to
        // send requests.
        if status.campaigning || status.leading.is_some() || status.leader.is_none() {
            self.waiting.clear();
        }
        // Skip a removed node, because it rejects its reads.
        if matches!(step.seen.input, Input::Tick)
            && step.replica.configurations().newest().keeps_store(step.seen.id)
        {
            self.waiting.retain(|_, it| now < it.deadline && step.after.applied < it.index);
            let patience = || TICK * step.seen.driver.timing().election * ASKED_WITHIN_ELECTIONS;
            if self.waiting.values().any(|it| now > it.asked + patience()) {
                step.breaks("lets a read wait, and does not ask its leader again");
            }
        }
    }
}
