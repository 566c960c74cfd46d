//! Checks that stores which have applied the same slots are identical, by comparing their digests.
//! A digest covers everything that the store has ever applied.
//!
//! Source: Schneider, "Implementing Fault-Tolerant Services Using the State Machine Approach"
//! (1990), §2: a deterministic machine that is given the same requests in the same order goes
//! through the same states.

use super::{Machine, violated};
use paxos_ssh_core::paxos::ballot::Slot;
use std::collections::BTreeMap;

/// The digests seen so far, and the progress of each store.
#[derive(Default)]
pub struct Digests {
    /// For each slot, the first digest seen and the node that had it.
    digests: BTreeMap<Slot, (u64, Machine)>,
    /// The last applied slot and the digest of each store.
    applied: BTreeMap<Machine, (Slot, u64)>,
}

impl Digests {
    /// Resets a machine's progress, because a restarted process rebuilds its store.
    pub fn on_start(&mut self, machine: Machine) {
        self.applied.remove(&machine);
    }

    /// Checks the digest of a store that has applied all slots up to `slot`.
    pub fn check_store(&mut self, machine: Machine, slot: Slot, digest: u64) {
        let before = self.applied.insert(machine, (slot, digest));
        if before == Some((slot, digest)) {
            return;
        }
        let (before, _) = before.unwrap_or_default();
        if slot < before {
            violated("digests", &format!("{machine} went back from slot {before} to {slot}"));
        }
        let (known, first) = *self.digests.entry(slot).or_insert((digest, machine));
        if known != digest {
            violated("digests", &format!("{machine} and {first} differ after slot {slot}"));
        }
    }
}
