//! Which read index a leader gives, and that a follower asks again while its reads wait.

use super::{Input, Step};
use bytes::Bytes;
use paxos_ssh::node::state::world::TICK;
use paxos_ssh::paxos::ballot::{NodeId, Slot};
use paxos_ssh::paxos::message::Statement;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

/// In the round of a `HeartbeatAck` that asks for a read index.
pub(super) const QUESTION: u64 = 1 << 63;

/// A node asks again after two election timeouts.
const ASKED_WITHIN_ELECTIONS: u32 = 3;

/// The node that reads, and its token.
type Question = (NodeId, u64);

/// The highest slot that a quorum had voted for when each question was first sent.
pub(super) type Floors = HashMap<Question, Slot>;

struct Waiting {
    asked: Duration,
    deadline: Duration,
    /// The lowest one that it was given.
    index: Slot,
}

#[derive(Default)]
pub(super) struct Reads {
    /// The deadline of a read that came in this turn.
    arrived: Option<Duration>,
    waiting: BTreeMap<u64, Waiting>,
    /// How many rounds of heartbeats it has begun, and had when each question first came.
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
            // What it sends in this step, it only relays.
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
        // The round must have begun. Whether a quorum answered it is not judged here.
        let needs_round = witnesses < step.replica.governing().quorums().confirmation();
        if needs_round && step.leads_on() && self.came.get(&answered) == Some(&self.rounds) {
            step.breaks("confirms a read without a round that began after it");
        }
    }

    /// `new` are the tokens that it has sent for the first time.
    fn judge_waiting(&mut self, step: &Step<'_>, new: &[u64]) {
        let (status, now) = (step.after.status, step.seen.driver.now());
        if matches!(step.seen.input, Input::EndOfTurn)
            && let (Some(deadline), [token]) = (self.arrived.take(), new)
        {
            self.waiting.insert(*token, Waiting { asked: now, deadline, index: Slot(u64::MAX) });
        }
        // Then it asks itself, or has no node to ask.
        if status.campaigning || status.leading.is_some() || status.leader.is_none() {
            self.waiting.clear();
        }
        // A node that was removed refuses its reads.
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
