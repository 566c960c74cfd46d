//! Checks which new entries a leader proposes, and when.
//!
//! From cluster version 4, each command has a *mark*: a header with the ballot of the leader that
//! first proposed it. These checks need the marks to distinguish new entries from entries recovered
//! in phase 1, so they do not apply to earlier versions. A mark also holds `applied`, a slot that
//! the leader had applied when it proposed the entry.

use super::{Input, Step};
use crate::checks::digest;
use crate::scenarios::members::addresses::is_correct_address;
use bytes::Bytes;
use paxos_ssh_core::codec::marks::{split_mark, split_sent_after};
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::message::{Entry, Payload, Statement, Value};
use std::collections::HashMap;

/// The first byte of an encoded command that belongs to a session.
const SESSION_LAYOUT: u8 = 1;

/// The state of a leader during one ballot.
#[derive(Default)]
struct Term {
    /// The last slot for which the leader has sent an `Accept`.
    sent: Slot,
    /// Whether the leader may have proposed a batch without sending it to any peer.
    may_have_unsent_batches: bool,
    /// The slot of the no-op with which the leader began this ballot.
    first_noop: Option<Slot>,
    /// Whether the leader has proposed a membership change.
    has_changed_members: bool,
    /// The difference between the leader's entry timestamps and its clock, in nanoseconds.
    clock_offset: Option<i128>,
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

    pub(super) fn check(&mut self, step: &Step<'_>) {
        if let Input::Statement(_, Statement::Forward { commands, hops }) = step.observed.input {
            for command in commands {
                let Some(request) = command.request() else { continue };
                // Ignore the deadline of a relayed request. It may have originated at this node,
                // which then holds other copies of it.
                let ticks_left = command.clone().take_ticks_left().filter(|_| *hops == 0);
                let last = self.deadlines.entry(request).or_default();
                *last = ticks_left.map_or(u64::MAX, |left| step.ticks + left).max(*last);
            }
        }
        let Some(own_ballot) = step.after.status.leading else { return };
        if !step.stays_leader() {
            self.term = Term::default();
        }
        // If the leader alone is a quorum, a retransmission may be the first time that a batch is
        // sent.
        self.term.may_have_unsent_batches |= step.replica.governing().quorums().phase2() == 1;
        let may_be_retransmission =
            self.term.may_have_unsent_batches && matches!(step.observed.input, Input::Tick);
        for (_, statement) in step.statements() {
            if let Statement::Accept { ballot, first, entries, chosen, .. } = statement
                && *ballot == own_ballot
                && *first > self.term.sent
            {
                for (slot, entry) in (first.0..).map(Slot).zip(entries) {
                    self.term.sent = slot;
                    if !may_be_retransmission {
                        self.check_entry(step, own_ballot, (slot, entry), *chosen);
                    }
                }
            }
        }
    }

    /// Checks an entry that is sent for the first time. `chosen` is the leader's chosen slot.
    fn check_entry(
        &mut self,
        step: &Step<'_>,
        own_ballot: Ballot,
        (slot, entry): (Slot, &Entry<Bytes>),
        chosen: Slot,
    ) {
        let term = &mut self.term;
        let bytes = match &entry.payload {
            Payload::Command(bytes) => bytes,
            Payload::Configuration(next) => {
                return term.check_membership_change(step, next, chosen);
            }
            Payload::Noop | Payload::TruncationPoint(_) => return,
        };
        let (mark, command) = split_mark(bytes);
        let request_id = bytes.request();
        let request = request_id.map_or_else(|| digest(&command), |request_id| digest(&request_id));
        let Some(mark) = mark.filter(|mark| mark.leadership.ballot == own_ballot) else { return };
        // This is the no-op with which a leader begins its ballot.
        if command.is_empty() && mark.applied == Slot(0) {
            term.first_noop.get_or_insert(slot);
            return;
        }
        if Some(mark.applied) < term.first_noop {
            step.fail(&format!("proposes slot {slot} before applying its first no-op"));
        }
        // Within one ballot, timestamps must keep a constant offset from the leader's clock.
        let clock_offset =
            i128::from(entry.stamp.0) - step.observed.driver.now().as_nanos().cast_signed();
        if term.clock_offset.replace(clock_offset).is_some_and(|before| before != clock_offset) {
            step.fail(&format!("gives slot {slot} a timestamp that does not follow its clock"));
        }
        // The remaining rules only apply to commands that belong to a session.
        if split_sent_after(command).1.first() != Some(&SESSION_LAYOUT) {
            return;
        }
        if mark.applied < step.before.status.chosen {
            step.fail(&format!("proposes slot {slot} before applying all chosen slots"));
        }
        if step.before.has_pending_configuration && step.stays_leader() {
            step.fail(&format!("proposes a command in slot {slot} during a membership change"));
        }
        // The request is in flight if it was last proposed in a slot that is not chosen yet.
        let is_in_flight = term.requests.insert(request, slot) > Some(chosen);
        if is_in_flight && !term.may_have_unsent_batches {
            step.fail(&format!("proposes in slot {slot} a request that is in flight"));
        }
        if request_id.and_then(|id| self.deadlines.get(&id)).is_some_and(|last| *last < step.ticks)
        {
            step.fail(&format!("proposes in slot {slot} a request whose client has given up"));
        }
    }
}

impl Term {
    fn check_membership_change(&mut self, step: &Step<'_>, next: &Configuration, chosen: Slot) {
        let Some(first_noop) = self.first_noop else { return };
        if chosen < first_noop {
            step.fail("changes the members before its first no-op is chosen");
        }
        if std::mem::replace(&mut self.has_changed_members, true) {
            step.fail("changes the members twice under one ballot");
        }
        // Counts the acceptors of `next` that have their correct address in `members`.
        let count_reachable = |members: &Configuration| {
            let is_reachable = |id: &NodeId| {
                members
                    .member(*id)
                    .is_some_and(|member| is_correct_address(&member.name, &member.address))
            };
            next.acceptors().filter(is_reachable).count()
        };
        // The change must keep a quorum reachable, or at least as many acceptors as before.
        let needed = count_reachable(step.replica.governing()).min(next.quorums().campaign());
        if count_reachable(next) < needed && next.participants().count() > 1 {
            step.fail("proposes an address with which no quorum can be reached");
        }
    }
}
