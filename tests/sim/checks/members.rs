//! Tracks the configuration in effect for each slot, and the voter generation of each machine.
//! Other checks use this to count votes. A *voter generation* identifies an acceptor's log, and
//! changes when the log is replaced.
//!
//! This module also checks two rules:
//!
//! * A proposed configuration lists only generations that are durable in their voters' logs. A
//!   generation that was lost in a power cut would never vote.
//! * An installed snapshot includes the configurations that were chosen up to its slot and apply to
//!   later slots, because the node never sees the entries that the snapshot covers.
//!
//! Source: Lamport, Malkhi, Zhou, "Reconfiguring a State Machine" (2010), §3: a configuration that
//! is chosen at slot *i* takes effect at slot *i* + α.

use super::{Machine, violated};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{Slot, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{Configuration, Genesis};
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use std::collections::{BTreeMap, BTreeSet};

/// A machine and the generation of its log.
pub type Voter = (Machine, VoterGeneration);

/// The chosen configurations and the known voters.
#[derive(Default)]
pub struct Members {
    /// The number of slots after which a chosen configuration takes effect (α).
    window: u64,
    /// Each chosen configuration, by the slot at which it takes effect.
    by_first_slot: BTreeMap<Slot, Configuration>,
    /// The current generation of each machine, according to its durable records.
    generations: BTreeMap<Machine, VoterGeneration>,
    /// Every voter whose generation has ever been durable.
    voters: BTreeSet<Voter>,
}

impl Members {
    /// Records the initial configuration.
    pub fn record_genesis(&mut self, genesis: &Genesis) {
        self.window = u64::from(genesis.window);
        self.by_first_slot.insert(Slot(1), genesis.configuration.clone());
    }

    /// Records a learned membership change, and checks that the previous one has taken effect.
    pub fn check_learned(&mut self, slot: Slot, entry: &Entry<Bytes>) {
        let Payload::Configuration(configuration) = &entry.payload else { return };
        let first = Slot(slot.0 + self.window);
        let (previous_first, previous) =
            self.by_first_slot.range(..first).next_back().expect("genesis exists");
        if configuration.number <= previous.number {
            // This change has no effect, because a competing change was chosen first.
            return;
        }
        if slot < *previous_first {
            violated("members", &format!("slot {slot} changes the members during another change"));
        }
        self.by_first_slot.insert(first, configuration.clone());
    }

    /// Checks that every voter in a proposed configuration has a durable generation.
    pub fn check_proposal(&self, machine: Machine, configuration: &Configuration) {
        if let Some(voter) = configuration.voters().find(|voter| !self.voters.contains(voter)) {
            let number = configuration.number.0;
            let message =
                format!("{machine} proposes configuration {number} before {voter:?} is durable");
            violated("members", &message);
        }
    }

    /// Checks that an installed snapshot contains the expected configurations.
    pub fn check_installed_snapshot(&self, machine: Machine, point: &SnapshotPoint) {
        // The snapshot's list must begin with the configuration in effect for the next slot.
        let governing = self.by_first_slot.range(..=point.slot.next()).next_back();
        let (first, _) = governing.expect("the genesis governs slot 1");
        // The snapshot cannot contain configurations that were chosen after its slot.
        let last = Slot(point.slot.0 + self.window);
        let expected = self.by_first_slot.range(*first..=last);
        if !expected.eq(point.configurations.iter().map(|(first, config)| (first, config))) {
            let message = format!("{machine} installs {point:?} with the wrong configurations");
            violated("members", &message);
        }
    }

    /// Records the generation that became durable in the machine's log.
    pub fn record_generation(&mut self, machine: Machine, generation: Option<VoterGeneration>) {
        self.voters.extend(generation.map(|generation| (machine, generation)));
        match generation {
            Some(generation) => _ = self.generations.insert(machine, generation),
            None => _ = self.generations.remove(&machine),
        }
    }

    /// Returns whether this voter's generation has ever been durable.
    pub fn was_durable(&self, voter: Voter) -> bool {
        self.voters.contains(&voter)
    }

    /// Returns the machine's current voter identity.
    pub fn voter(&self, machine: Machine) -> Option<Voter> {
        self.generations.get(&machine).map(|generation| (machine, *generation))
    }

    /// Returns the configuration in effect for `slot`.
    pub fn governing(&self, slot: Slot) -> &Configuration {
        self.by_first_slot.range(..=slot).next_back().expect("the genesis governs slot 1").1
    }

    /// Returns the newest configuration and its predecessor, which may still be in effect.
    pub fn last_two(&self) -> impl Iterator<Item = &Configuration> {
        self.by_first_slot.values().rev().take(2)
    }

    /// Returns the slot at which the newest configuration takes effect, and that configuration.
    pub fn newest(&self) -> (Slot, &Configuration) {
        let (first, newest) = self.by_first_slot.last_key_value().expect("genesis exists");
        (*first, newest)
    }
}
