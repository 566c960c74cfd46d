//! Checks the rules for promises and votes:
//!
//! * An acceptor never lowers its promise, even across restarts, and accepts nothing below it.
//! * An acceptor sends a promise or a vote only after it is durable.
//! * A promise reports all of the acceptor's earlier votes.
//! * A leader has promises from a quorum.
//!
//! The state is tracked per machine, across restarts.
//!
//! Source: Lamport, "Paxos Made Simple" (2001): P1a in §2.2 (an acceptor accepts a proposal
//! numbered n iff it has not responded to a prepare request numbered above n), P2c (the contents of
//! a promise), and §2.5 (an acceptor records its response in stable storage before sending it).
//! Quorum sizes follow Howard, Malkhi, Spiegelman, "Flexible Paxos" (2016), §4.

use super::members::Voter;
use super::{EntryDigest, Machine, violated};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{Ballot, Slot};
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::message::Pledge;
use paxos_ssh_core::paxos::record::Recovered;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
struct Acceptor {
    /// The highest promise in durable records.
    durable: Ballot,
    /// The highest ballot in any promise or vote that was sent.
    highest_sent: Ballot,
    /// The last durable vote for each slot that is not yet known to be chosen.
    votes: BTreeMap<Slot, (Ballot, EntryDigest)>,
    /// Everything up to here is durably known to be chosen.
    chosen: Slot,
    /// The votes reported so far by a promise that is being sent in several parts.
    reported_votes: BTreeMap<Slot, (Ballot, EntryDigest)>,
    /// Whether the process has a new voter identity that is not durable yet. The other fields still
    /// describe the old identity, to which the machine may return after a crash.
    is_being_replaced: bool,
}

impl Acceptor {
    /// Returns the promise that binds the running process.
    fn binding_promise(&self) -> Ballot {
        if self.is_being_replaced { Ballot::ZERO } else { self.durable.max(self.highest_sent) }
    }
}

/// The promises and votes of all acceptors.
#[derive(Default)]
pub struct Promises {
    acceptors: BTreeMap<Machine, Acceptor>,
    /// The voters that have durably promised each ballot.
    promised: BTreeMap<Ballot, BTreeSet<Voter>>,
    /// The first slot in each ballot's `Prepare`.
    prepared_from: BTreeMap<Ballot, Slot>,
    /// The promise that each machine had made when it was restored from a recognisable copy.
    lost: BTreeMap<Machine, Ballot>,
}

impl Promises {
    /// Records that a promise became durable. `voter` is the machine's current voter identity.
    pub fn record_promise(&mut self, machine: Machine, ballot: Ballot, voter: Option<Voter>) {
        let acceptor = self.acceptors.entry(machine).or_default();
        acceptor.durable = acceptor.durable.max(ballot);
        self.promised.entry(ballot).or_default().extend(voter);
    }

    /// Records that a vote became durable.
    pub fn record_vote(
        &mut self,
        machine: Machine,
        slot: Slot,
        ballot: Ballot,
        entry: EntryDigest,
    ) {
        let acceptor = self.acceptors.entry(machine).or_default();
        acceptor.durable = acceptor.durable.max(ballot);
        if slot > acceptor.chosen {
            acceptor.votes.insert(slot, (ballot, entry));
        }
    }

    /// Records that the machine durably marked all slots up to `up_to` as chosen.
    pub fn record_durably_chosen(&mut self, machine: Machine, up_to: Slot) {
        let acceptor = self.acceptors.entry(machine).or_default();
        acceptor.chosen = acceptor.chosen.max(up_to);
        acceptor.votes = acceptor.votes.split_off(&acceptor.chosen.next());
    }

    /// Checks that a starting process recovered exactly the promise and the votes that were seen to
    /// become durable.
    pub fn check_recovered(&self, machine: Machine, recovered: &Recovered<Bytes>) {
        let Some(acceptor) = self.acceptors.get(&machine) else { return };
        let votes = recovered
            .votes
            .iter()
            .map(|(slot, vote)| (*slot, (vote.ballot, super::entry_digest(&vote.entry))));
        let votes: BTreeMap<_, _> = votes.collect();
        if recovered.promised != acceptor.durable || votes != acceptor.votes {
            let message = format!(
                "{machine} recovered promise {} and votes {votes:?}, but expected {} and {:?}",
                recovered.promised, acceptor.durable, acceptor.votes
            );
            violated("promises", &message);
        }
    }

    /// Records a `Prepare` message.
    pub fn record_prepare(&mut self, ballot: Ballot, first: Slot) {
        self.prepared_from.insert(ballot, first);
    }

    /// Records whether the machine's process has a new voter identity that is not durable yet.
    pub fn set_being_replaced(&mut self, machine: Machine, is_being_replaced: bool) {
        if let Some(acceptor) = self.acceptors.get_mut(&machine) {
            acceptor.is_being_replaced = is_being_replaced;
        }
    }

    /// Clears the machine's promises and votes when its new voter identity becomes durable.
    pub fn on_new_generation(&mut self, machine: Machine) {
        let chosen = self.acceptors.get(&machine).map_or(Slot(0), |acceptor| acceptor.chosen);
        self.acceptors.insert(machine, Acceptor { chosen, ..Acceptor::default() });
    }

    /// Checks that a new leader has promises from a phase-1 quorum of `governing`.
    pub fn check_leader(&self, machine: Machine, ballot: Ballot, governing: &Configuration) {
        let promised = self.promised.get(&ballot).into_iter().flatten();
        let count =
            promised.filter(|(id, generation)| governing.is_voter(*id, *generation)).count();
        if count < governing.quorums().phase1() {
            let message = format!("{machine} leads under {ballot}, with only {count} promises");
            violated("promises", &message);
        }
    }

    /// Notes that the machine is about to lose its promise, which still binds it.
    pub fn remember_lost_promise(&mut self, machine: Machine) {
        self.lost.insert(machine, self.highest(machine).0);
    }

    /// Returns whether a logged vote is below a promise that the machine has lost. The machine may
    /// adopt such a vote from a peer, but no node may count it.
    pub fn is_below_lost_promise(&self, machine: Machine, ballot: Ballot) -> bool {
        self.lost.get(&machine).is_some_and(|promised| ballot < *promised)
    }

    /// Discards the machine's state after a data loss that the quorums can tolerate.
    pub fn on_data_loss(&mut self, machine: Machine) {
        self.acceptors.remove(&machine);
    }

    /// Returns whether the acceptor has sent a promise or a vote. Messages from before a data loss
    /// do not count.
    pub fn has_pledged(&self, machine: Machine) -> bool {
        self.acceptors.get(&machine).is_some_and(|acceptor| acceptor.highest_sent > Ballot::ZERO)
    }

    /// The highest ballot and the highest slot in the durable records of a machine.
    pub fn highest(&self, machine: Machine) -> (Ballot, Slot) {
        let Some(acceptor) = self.acceptors.get(&machine) else { return Default::default() };
        (acceptor.durable, acceptor.votes.keys().next_back().copied().unwrap_or(acceptor.chosen))
    }

    /// Checks that an appended vote is not below the acceptor's promise.
    pub fn check_appended_vote(&mut self, machine: Machine, ballot: Ballot) {
        let acceptor = self.acceptors.entry(machine).or_default();
        let promised = acceptor.binding_promise();
        if ballot < promised {
            let message = format!("{machine} accepts under {ballot} though it promised {promised}");
            violated("promises", &message);
        }
    }

    /// Checks a *pledge*, that is, a promise or a vote, that is being sent.
    pub fn check_sent_pledge(&mut self, machine: Machine, pledge: &Pledge<Bytes>) {
        let (Pledge::Promise { ballot, .. } | Pledge::Accepted { ballot, .. }) = pledge;
        let acceptor = self.acceptors.entry(machine).or_default();
        if acceptor.is_being_replaced {
            violated(
                "promises",
                &format!("{machine} sends {ballot} before its identity is durable"),
            );
        }
        if *ballot > acceptor.durable {
            let message =
                format!("{machine} sends {ballot}, but only {} is durable", acceptor.durable);
            violated("promises", &message);
        }
        if *ballot < acceptor.highest_sent {
            let message = format!("{machine} sends {ballot} after {}", acceptor.highest_sent);
            violated("promises", &message);
        }
        acceptor.highest_sent = *ballot;
        match pledge {
            Pledge::Promise { first_unchosen, votes, part, parts, .. } => {
                if *part == 0 {
                    acceptor.reported_votes.clear();
                }
                let reported =
                    votes.iter().map(|v| (v.slot, (v.ballot, super::entry_digest(&v.entry))));
                acceptor.reported_votes.extend(reported);
                // A promise may omit slots that were not requested, or that it reports as chosen.
                let requested = self.prepared_from.get(ballot).copied().unwrap_or_default();
                let first = requested.max(*first_unchosen);
                let is_last_part = part + 1 == *parts;
                for (slot, vote) in acceptor.votes.range(first..) {
                    // Only votes under lower ballots must be reported. Other votes may have been
                    // cast after the promise.
                    let must_report = is_last_part && vote.0 < *ballot;
                    if must_report && acceptor.reported_votes.get(slot) != Some(vote) {
                        let message = format!("{machine} promises {ballot}, but omits slot {slot}");
                        violated("promises", &message);
                    }
                }
            }
            Pledge::Accepted { first, last, .. } => {
                // A vote under a higher ballot may already have replaced this vote on disk.
                let mut slot = (*first).max(acceptor.chosen.next());
                while slot <= *last {
                    if acceptor.votes.get(&slot).is_none_or(|(voted, _)| voted < ballot) {
                        let message =
                            format!("{machine} sends unsynced vote {ballot} for slot {slot}");
                        violated("promises", &message);
                    }
                    slot = slot.next();
                }
            }
        }
    }

    /// Checks that the promised ballot of a running acceptor has not decreased.
    pub fn check_reported_promise(&mut self, machine: Machine, promised: Ballot) {
        let Some(acceptor) = self.acceptors.get(&machine) else { return };
        let highest = acceptor.binding_promise();
        if promised < highest {
            let message = format!("{machine} lowers its promise from {highest} to {promised}");
            violated("promises", &message);
        }
    }
}
