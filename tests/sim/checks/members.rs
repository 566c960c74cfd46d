//! Members: which configuration governs each slot, as the log says, and as which voter each machine
//! votes. The other checks count votes by this.
//!
//! A configuration that is proposed names only voters whose logs say durably that they are these
//! voters: one that a power cut could take would never vote. A snapshot that a node goes on from
//! names every configuration that governs a later slot: the node never sees the entries before.
//!
//! Source: Lamport, Malkhi, Zhou, "Reconfiguring a State Machine" (2010), §3: a configuration that
//! is chosen at slot *i* governs the slots from *i* + α on.

use super::{Machine, violated};
use bytes::Bytes;
use paxos_ssh::paxos::ballot::{Slot, VoterGeneration};
use paxos_ssh::paxos::configuration::{Configuration, Genesis};
use paxos_ssh::paxos::message::{Entry, Payload};
use paxos_ssh::paxos::snapshot::SnapshotPoint;
use std::collections::{BTreeMap, BTreeSet};

/// A machine, in one life of its log.
pub type Voter = (Machine, VoterGeneration);

/// See the module's documentation.
#[derive(Default)]
pub struct Members {
    window: u64,
    by_first_slot: BTreeMap<Slot, Configuration>,
    /// As the records say that are durable.
    generations: BTreeMap<Machine, VoterGeneration>,
    /// All that ever were.
    voters: BTreeSet<Voter>,
}

impl Members {
    /// The cluster is founded.
    pub fn begin(&mut self, genesis: &Genesis) {
        self.window = u64::from(genesis.window);
        self.by_first_slot.insert(Slot(1), genesis.configuration.clone());
    }

    /// A node learned that the slot holds this.
    pub fn learned(&mut self, slot: Slot, entry: &Entry<Bytes>) {
        let Payload::Configuration(configuration) = &entry.payload else { return };
        let first = Slot(slot.0 + self.window);
        let (governs, before) = self.by_first_slot.range(..first).next_back().expect("the genesis");
        if configuration.number <= before.number {
            // Another change came first.
            return;
        }
        if slot < *governs {
            violated("members", &format!("slot {slot} changes them while a change is under way"));
        }
        self.by_first_slot.insert(first, configuration.clone());
    }

    /// A node proposes these members.
    pub fn proposed(&self, machine: Machine, configuration: &Configuration) {
        if let Some(voter) = configuration.voters().find(|voter| !self.voters.contains(voter)) {
            let number = configuration.number.0;
            let what =
                format!("{machine} proposes configuration {number} with {voter:?}, undurably");
            violated("members", &what);
        }
    }

    /// A machine goes on from a snapshot.
    pub fn installed(&self, machine: Machine, point: &SnapshotPoint) {
        let governing = self.by_first_slot.range(..=point.slot.next()).next_back();
        let (first, _) = governing.expect("the genesis governs slot 1");
        // Those that are chosen later are not part of it.
        let last = Slot(point.slot.0 + self.window);
        let due = self.by_first_slot.range(*first..=last);
        if !due.eq(point.configurations.iter().map(|(first, governs)| (first, governs))) {
            let what = format!("{machine} goes on from {point:?}, and lacks configurations");
            violated("members", &what);
        }
    }

    /// The log of this machine is the memory of this voter.
    pub fn votes_as(&mut self, machine: Machine, generation: Option<VoterGeneration>) {
        self.voters.extend(generation.map(|generation| (machine, generation)));
        match generation {
            Some(generation) => _ = self.generations.insert(machine, generation),
            None => _ = self.generations.remove(&machine),
        }
    }

    /// Whether a log ever said durably that it is this voter's.
    pub fn was_durable(&self, voter: Voter) -> bool {
        self.voters.contains(&voter)
    }

    /// As which voter the machine votes.
    pub fn voter(&self, machine: Machine) -> Option<Voter> {
        self.generations.get(&machine).map(|generation| (machine, *generation))
    }

    pub fn governing(&self, slot: Slot) -> &Configuration {
        self.by_first_slot.range(..=slot).next_back().expect("the genesis governs slot 1").1
    }

    /// The newest configuration and the one before, which may still govern.
    pub fn last_two(&self) -> impl Iterator<Item = &Configuration> {
        self.by_first_slot.values().rev().take(2)
    }

    /// The newest configuration, and the first slot that it governs.
    pub fn newest(&self) -> (Slot, &Configuration) {
        let (first, newest) = self.by_first_slot.last_key_value().expect("there is the genesis");
        (*first, newest)
    }
}
