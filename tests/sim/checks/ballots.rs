//! Checks that each ballot is issued once, has at most one leader, and proposes at most one value
//! per slot.
//!
//! Source: Lamport, "Paxos Made Simple" (2001), §2.2: different proposers choose their numbers from
//! disjoint sets. The paper's invariant P2c relies on each number identifying a single proposal.

use super::{EntryDigest, Machine, violated};
use paxos_ssh_core::paxos::ballot::{Ballot, Slot};
use std::collections::BTreeMap;

/// A machine, and the number of times that a process has started on it.
type Process = (Machine, u64);

/// The issuer, the leader and the proposals of each ballot.
#[derive(Default)]
pub struct Ballots {
    issued: BTreeMap<Ballot, Process>,
    /// The process that uses each incarnation, a random id that is part of its ballots.
    incarnations: BTreeMap<u64, Process>,
    leaders: BTreeMap<Ballot, Process>,
    proposals: BTreeMap<(Ballot, Slot), EntryDigest>,
}

impl Ballots {
    /// Checks a ballot for which a process starts phase 1. `process_id` counts the machine's
    /// process starts.
    pub fn check_issued(&mut self, ballot: Ballot, machine: Machine, process_id: u64) {
        if let Some((other, _)) = self.issued.insert(ballot, (machine, process_id)) {
            violated("ballots", &format!("{ballot} was issued by {other} and now by {machine}"));
        }
        if *self.incarnations.entry(ballot.incarnation.0).or_insert((machine, process_id))
            != (machine, process_id)
        {
            violated("ballots", &format!("{ballot} has the incarnation of another process"));
        }
    }

    /// Checks that a new leader issued its ballot itself, and is the only leader of that ballot.
    pub fn check_leader(&mut self, ballot: Ballot, machine: Machine, process_id: u64) {
        if self.issued.get(&ballot) != Some(&(machine, process_id)) {
            violated("ballots", &format!("{machine} leads under {ballot}, which it never issued"));
        }
        if let Some((other, _)) = self.leaders.insert(ballot, (machine, process_id)) {
            violated("ballots", &format!("{other} and {machine} lead under {ballot}"));
        }
    }

    /// Checks a proposal that was seen in a message or in a log.
    pub fn check_proposal(&mut self, ballot: Ballot, slot: Slot, entry: EntryDigest) {
        let known = *self.proposals.entry((ballot, slot)).or_insert(entry);
        if known != entry {
            let message = format!("{ballot} proposed two values for slot {slot}");
            violated("ballots", &message);
        }
    }
}
