//! Checks which new entries a leader proposes, and when.
//!
//! From cluster version 4, each command has a *mark*: a header with the ballot of the leader that
//! first proposed it. These checks need the marks to distinguish new entries from entries recovered
//! in phase 1, so they do not apply to earlier versions.

use super::{Input, Step};
use crate::checks::digest;
use crate::scenarios::members::addresses::is_correct_address;
use bytes::Bytes;
use paxos_ssh::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh::paxos::configuration::Configuration;
use paxos_ssh::paxos::message::{Entry, Payload, Statement, Value};
use paxos_ssh::wire::log::marks::split_mark;
use std::collections::HashMap;

/// The first byte of an encoded command that belongs to a session.
const SESSION_LAYOUT: u8 = 1;

/// The state of a leader during one ballot.
#[derive(Default)]
struct Term {
    /// The last slot for which the leader has sent an `Accept`.
    sent: Slot,
    /// Whether the leader may have proposed a batch without sending it to any peer.
    has_gaps: bool,
    first_noop: Option<Slot>,
    has_changed_members: bool,
    /// The difference between the leader's entry timestamps and its clock, in nanoseconds.
    offset: Option<i128>,
    /// For each request, the last slot in which the leader proposed it.
    requests: HashMap<u64, Slot>,
}

#[derive(Default)]
pub(super) struct Proposals {
    term: Term,
    /// For each forwarded request, the last tick at which its client is still waiting.
    deadlines: HashMap<(u64, u64), u64>,
}

impl Proposals {
    pub(super) fn first_noop(&self) -> Option<Slot> {
        self.term.first_noop
    }

    pub(super) fn judge(&mut self, step: &Step<'_>) {
        if let Input::Statement(_, Statement::Forward { commands, hops }) = step.seen.input {
            for command in commands {
                let Some(request) = command.request() else { continue };
                // Ignore the deadline of a relayed request. It may have originated at this node,
                // which then holds other copies of it.
                let left = command.clone().take_ticks_left().filter(|_| *hops == 0);
                let last = self.deadlines.entry(request).or_default();
                *last = left.map_or(u64::MAX, |left| step.ticks + left).max(*last);
            }
        }
        let Some(own) = step.after.status.leading else { return };
        if !step.leads_on() {
            self.term = Term::default();
        }
        // If the leader alone is a quorum, a retransmission may be the first time that a batch is
        // sent.
        self.term.has_gaps |= step.replica.governing().quorums().phase2() == 1;
        let may_be_old = self.term.has_gaps && matches!(step.seen.input, Input::Tick);
        for (_, said) in step.statements() {
            if let Statement::Accept { ballot, first, entries, chosen, .. } = said
                && *ballot == own
                && *first > self.term.sent
            {
                for (slot, entry) in (first.0..).map(Slot).zip(entries) {
                    self.term.sent = slot;
                    if !may_be_old {
                        self.judge_entry(step, own, (slot, entry), *chosen);
                    }
                }
            }
        }
    }

    fn judge_entry(
        &mut self,
        step: &Step<'_>,
        own: Ballot,
        (slot, entry): (Slot, &Entry<Bytes>),
        chosen: Slot,
    ) {
        let term = &mut self.term;
        let bytes = match &entry.payload {
            Payload::Command(bytes) => bytes,
            Payload::Configuration(next) => return term.judge_change(step, next, chosen),
            Payload::Noop | Payload::TruncationPoint(_) => return,
        };
        let (mark, command) = split_mark(bytes);
        let number = bytes.request();
        let request = number.map_or_else(|| digest(&command), |number| digest(&number));
        let Some(mark) = mark.filter(|mark| mark.leadership.ballot == own) else { return };
        if command.is_empty() && mark.applied == Slot(0) {
            term.first_noop.get_or_insert(slot);
            return;
        }
        if Some(mark.applied) < term.first_noop {
            step.breaks(&format!("stamps slot {slot} before it has applied its first no-op"));
        }
        let offset = i128::from(entry.stamp.0) - step.seen.driver.now().as_nanos().cast_signed();
        if term.offset.replace(offset).is_some_and(|before| before != offset) {
            step.breaks(&format!("stamps slot {slot} out of step with its clock"));
        }
        if command.first() != Some(&SESSION_LAYOUT) {
            return;
        }
        if mark.applied < step.before.status.chosen {
            step.breaks(&format!("stamps slot {slot} while chosen slots wait for its store"));
        }
        if step.before.awaits_members && step.leads_on() {
            step.breaks(&format!("puts a command in slot {slot}, behind a change of the members"));
        }
        let is_in_flight = term.requests.insert(request, slot) > Some(chosen);
        if is_in_flight && !term.has_gaps {
            step.breaks(&format!("proposes in slot {slot} a request that is in flight"));
        }
        if number.and_then(|it| self.deadlines.get(&it)).is_some_and(|last| *last < step.ticks) {
            step.breaks(&format!("proposes in slot {slot} a request whose client has given up"));
        }
    }
}

impl Term {
    fn judge_change(&mut self, step: &Step<'_>, next: &Configuration, chosen: Slot) {
        let Some(first_noop) = self.first_noop else { return };
        if chosen < first_noop {
            step.breaks("changes the members before its first no-op is chosen");
        }
        if std::mem::replace(&mut self.has_changed_members, true) {
            step.breaks("changes the members twice under one ballot");
        }
        let found_in = |members: &Configuration| {
            let is_found = |id: &NodeId| {
                members.member(*id).is_some_and(|it| is_correct_address(&it.name, &it.address))
            };
            next.acceptors().filter(is_found).count()
        };
        let needed = found_in(step.replica.governing()).min(next.quorums().campaign());
        if found_in(next) < needed && next.participants().count() > 1 {
            step.breaks("proposes an address with which no quorum can be reached");
        }
    }
}
