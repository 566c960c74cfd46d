//! Checks that every acknowledged write is stored on enough disks.
//!
//! A chosen entry starts out in the logs of a phase-2 quorum, whose size is Q2. Learners apply the
//! entry to their stores, while witnesses only keep a log. The rules are:
//!
//! * Witnesses may drop an entry once min(Q2, learners) learners have a durable snapshot that
//!   covers it. One snapshot is enough if a disk has been full.
//! * A learner may be removed once min(Q2, remaining learners) of the remaining learners have
//!   durably applied all dropped entries. One learner is enough if a store is damaged. Below
//!   cluster version 4, learners do not report durable progress, so an entry may be in either their
//!   store or their durable log.
//!
//! A copy still counts if its disk is lost later, because the redundancy exists to survive such
//! losses.
//!
//! The rules are adapted from Lamport and Massa, "Cheap Paxos" (2004), §3, where auxiliary
//! processors forget what the main processors have learned.

use super::members::Members;
use super::{Machine, violated};
use crate::world::CLONE_OFFSET;
use bytes::Bytes;
use paxos_ssh::paxos::ballot::{NodeId, Slot};
use paxos_ssh::paxos::configuration::Configuration;
use paxos_ssh::paxos::message::{Entry, Payload};
use std::collections::BTreeMap;

/// The first cluster version at which learners report how far their stores are durable.
const REPORTS_VERSION: u16 = 4;

/// The highest slots that a machine ever reached.
#[derive(Default, Clone, Copy)]
struct Reached {
    /// The slot of the newest durable snapshot that contains the store's data.
    snapshot: Slot,
    /// The highest slot applied to the store.
    applied: Slot,
    /// The highest slot that is applied or waiting to be applied.
    learned: Slot,
    /// The highest slot that the log durably marks as chosen.
    logged: Slot,
}

/// The progress of each machine, and how far logs may be truncated.
#[derive(Default)]
pub struct Copies {
    machines: BTreeMap<Machine, Reached>,
    /// The last slot that was checked.
    checked: Slot,
    /// Witnesses may drop entries up to this slot, according to a chosen truncation point.
    droppable: Slot,
    /// The highest slot up to which a leader has proposed dropping entries.
    proposed: Slot,
    version: u16,
    pub was_disk_full: bool,
    pub was_memory_damaged: bool,
    /// How many truncation points were checked.
    pub truncations: u64,
}

impl Copies {
    fn of(&self, machine: Machine) -> Reached {
        self.machines.get(&machine).copied().unwrap_or_default()
    }

    /// Records that a snapshot with the store's data became durable on this machine.
    pub fn snapshot(&mut self, machine: Machine, slot: Slot) {
        let reached = self.machines.entry(machine).or_default();
        reached.snapshot = reached.snapshot.max(slot);
    }

    /// Records a machine's applied slot, learned slot and cluster version.
    pub fn applied(&mut self, machine: Machine, slot: Slot, learned: Slot, version: u16) {
        let reached = self.machines.entry(machine).or_default();
        reached.applied = reached.applied.max(slot);
        reached.learned = reached.learned.max(learned);
        self.version = self.version.max(version);
    }

    /// Records that the machine's log durably marks `slot` as chosen.
    pub fn logged(&mut self, machine: Machine, slot: Slot) {
        let reached = self.machines.entry(machine).or_default();
        reached.logged = reached.logged.max(slot);
    }

    /// Records an entry that an acceptor voted for, if it is a truncation point.
    pub fn accepted(&mut self, entry: &Entry<Bytes>) {
        if let Payload::TruncationPoint(first) = entry.payload {
            self.proposed = self.proposed.max(first.previous());
        }
    }

    /// Returns whether this machine has the data of all entries that witnesses may have dropped.
    pub fn holds_all(&self, machine: Machine) -> bool {
        let Reached { snapshot, applied, .. } = self.of(machine);
        snapshot.max(applied) >= self.proposed
    }

    /// Checks a learned truncation point or membership change. Must be called before the entry is
    /// reported to `members`.
    pub fn learned(&mut self, slot: Slot, entry: &Entry<Bytes>, members: &Members) {
        if slot <= self.checked {
            return;
        }
        self.checked = slot;
        let now = members.governing(slot);
        match &entry.payload {
            Payload::TruncationPoint(first) if first.previous() > self.droppable => {
                self.droppable = first.previous();
                self.check_truncation(now);
            }
            Payload::Configuration(next) if next.number > members.newest().1.number => {
                self.check_change(now, next);
            }
            _ => {}
        }
    }

    fn check_truncation(&mut self, now: &Configuration) {
        self.truncations += 1;
        // A cloned node has a second disk, and either instance may have reported its snapshot to
        // the leader.
        let snapshot =
            |id: Machine| self.of(id).snapshot.max(self.of(NodeId(id.0 + CLONE_OFFSET)).snapshot);
        let holding = now.learners().filter(|id| snapshot(*id) >= self.droppable).count();
        let needed = now.quorums().phase2().min(now.learners().count());
        if holding < if self.was_disk_full { 1 } else { needed } {
            let slot = self.droppable;
            let what = format!("logs drop up to {slot}, which {holding} stores hold of {needed}");
            violated("copies", &what);
        }
    }

    fn check_change(&self, now: &Configuration, next: &Configuration) {
        let Some(leaves) = now.learners().find(|id| !next.keeps_store(*id)) else { return };
        let holds = |id: &Machine| {
            let Reached { snapshot, applied, learned, logged } = self.of(*id);
            let durable = if self.version < REPORTS_VERSION {
                applied.max(learned.min(logged))
            } else {
                applied.min(logged)
            };
            snapshot.max(durable) >= self.droppable
        };
        let staying = || next.learners().filter(|id| now.keeps_store(*id));
        let (holding, slot) = (staying().filter(holds).count(), self.droppable);
        let needed = next.quorums().phase2().min(staying().count());
        if holding < if self.was_memory_damaged { 1 } else { needed } {
            let what =
                format!("{leaves} leaves, and {holding} stores of {needed} hold slot {slot}");
            violated("copies", &what);
        }
    }

    /// Checks that the machine is allowed to drop its log entries up to `slot`.
    pub fn drops(&self, machine: Machine, slot: Slot) {
        if slot > self.droppable.max(self.of(machine).snapshot) {
            violated("copies", &format!("{machine} drops up to {slot}, and no snapshot allows it"));
        }
    }
}
