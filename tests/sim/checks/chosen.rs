//! Checks that a chosen value is final: a slot never has two chosen values, no higher ballot
//! proposes a different value, and nodes only learn values that a quorum chose.
//!
//! The check does not rely on what nodes believe. It counts the votes that become durable in the
//! acceptors' logs, and treats a value as chosen once a phase-2 quorum has voted for it in one
//! ballot.
//!
//! Source: Lamport, "Paxos Made Simple" (2001), §2.2 (P2b: if a proposal with value v is chosen,
//! then every higher-numbered proposal issued by any proposer has value v). Quorum sizes follow
//! Howard, Malkhi, Spiegelman, "Flexible Paxos" (2016), §4.

use super::members::Voter;
use super::{EntryDigest, Machine, violated};
use paxos_ssh_core::paxos::ballot::{Ballot, Slot};
use paxos_ssh_core::paxos::configuration::Configuration;
use std::collections::{BTreeMap, BTreeSet};

/// The hash of a proposed value, and the ballot that proposed it.
type Proposal = (EntryDigest, Ballot);

/// Takes the chosen proposal of a slot and another proposal for that slot. If the other proposal
/// has a higher ballot, it must have the chosen value.
fn check_against_chosen(slot: Slot, (value, chosen_in): Proposal, (proposed, ballot): Proposal) {
    if ballot > chosen_in && proposed != value {
        let message =
            format!("{ballot} proposes another value for slot {slot}, chosen in {chosen_in}");
        violated("chosen", &message);
    }
}

/// The proposals, the durable votes and the chosen value of each slot.
#[derive(Default)]
pub struct Chosen {
    votes: BTreeMap<(Slot, Ballot), BTreeSet<Voter>>,
    values: BTreeMap<Slot, Proposal>,
    proposals: BTreeMap<Slot, BTreeMap<Ballot, EntryDigest>>,
}

impl Chosen {
    /// Counts a vote that became durable. `governing` is the configuration in effect for the slot.
    pub fn count_vote(
        &mut self,
        voter: Voter,
        (slot, ballot): (Slot, Ballot),
        entry: EntryDigest,
        governing: &Configuration,
    ) {
        let voters = self.votes.entry((slot, ballot)).or_default();
        voters.insert(voter);
        // A vote counts only if the configuration lists the voter with the same log (generation).
        let counted =
            voters.iter().filter(|(id, generation)| governing.is_voter(*id, *generation)).count();
        if counted < governing.quorums().phase2() {
            return;
        }
        let (value, first) = *self.values.entry(slot).or_insert((entry, ballot));
        if value != entry {
            let message = format!("slot {slot} was chosen twice, under {first} and under {ballot}");
            violated("chosen", &message);
        }
        // Also check the proposals that were made before the value was seen to be chosen.
        let higher = self.proposals.get(&slot).into_iter().flat_map(|all| all.range(first..));
        for (ballot, proposed) in higher {
            check_against_chosen(slot, (value, first), (*proposed, *ballot));
        }
    }

    /// Returns the highest chosen slot, even if no node has learned it yet.
    pub fn highest(&self) -> Slot {
        self.values.last_key_value().map_or(Slot(0), |(slot, _)| *slot)
    }

    /// Checks a proposal that was seen in a message or in a log.
    pub fn check_proposal(&mut self, slot: Slot, ballot: Ballot, entry: EntryDigest) {
        self.proposals.entry(slot).or_default().insert(ballot, entry);
        if let Some(chosen) = self.values.get(&slot) {
            check_against_chosen(slot, *chosen, (entry, ballot));
        }
    }

    /// Checks that the entry that a node learned is the chosen entry.
    pub fn check_learned(&self, machine: Machine, slot: Slot, entry: EntryDigest) {
        match self.values.get(&slot) {
            None => violated("chosen", &format!("{machine} learned unchosen slot {slot}")),
            Some((value, ballot)) if *value != entry => {
                let message = format!(
                    "{machine} learned a value for slot {slot} that {ballot} did not choose"
                );
                violated("chosen", &message);
            }
            Some(_) => {}
        }
    }
}
