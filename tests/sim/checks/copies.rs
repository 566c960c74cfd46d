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
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::message::{Entry, Payload};
use std::collections::BTreeMap;

/// The highest slots that a machine ever reached.
#[derive(Default, Clone, Copy)]
struct Progress {
    /// The slot of the newest durable snapshot that contains the store's data.
    snapshot: Slot,
    /// The highest slot applied to the store.
    applied: Slot,
    /// The highest slot that the log durably marks as chosen.
    logged: Slot,
}

/// The progress of each machine, and how far logs may be truncated.
#[derive(Default)]
pub struct Copies {
    machines: BTreeMap<Machine, Progress>,
    /// The last slot that was checked.
    checked: Slot,
    /// Witnesses may drop entries up to this slot, according to a chosen truncation point.
    droppable: Slot,
    /// The highest slot up to which a leader has proposed dropping entries.
    proposed_droppable: Slot,
    /// This field and the next record the two exceptions under which one copy is enough.
    pub was_disk_full: bool,
    pub was_memory_damaged: bool,
    /// How many truncation points were checked.
    pub truncations: u64,
}

impl Copies {
    fn progress(&self, machine: Machine) -> Progress {
        self.machines.get(&machine).copied().unwrap_or_default()
    }

    /// Records that a snapshot with the store's data became durable on this machine.
    pub fn record_snapshot(&mut self, machine: Machine, slot: Slot) {
        let progress = self.machines.entry(machine).or_default();
        progress.snapshot = progress.snapshot.max(slot);
    }

    /// Records a machine's applied slot.
    pub fn record_applied(&mut self, machine: Machine, slot: Slot) {
        let progress = self.machines.entry(machine).or_default();
        progress.applied = progress.applied.max(slot);
    }

    /// Records that the machine's log durably marks `slot` as chosen.
    pub fn record_durably_chosen(&mut self, machine: Machine, slot: Slot) {
        let progress = self.machines.entry(machine).or_default();
        progress.logged = progress.logged.max(slot);
    }

    /// Records an entry that an acceptor voted for, if it is a truncation point.
    pub fn record_vote(&mut self, entry: &Entry<Bytes>) {
        if let Payload::TruncationPoint(first) = entry.payload {
            self.proposed_droppable = self.proposed_droppable.max(first.previous());
        }
    }

    /// Returns whether this machine has the data of all entries that witnesses may have dropped.
    pub fn has_all_dropped_entries(&self, machine: Machine) -> bool {
        let Progress { snapshot, applied, .. } = self.progress(machine);
        snapshot.max(applied) >= self.proposed_droppable
    }

    /// Checks a learned truncation point or membership change. Must be called before the entry is
    /// reported to `members`.
    pub fn check_learned(&mut self, slot: Slot, entry: &Entry<Bytes>, members: &Members) {
        if slot <= self.checked {
            return;
        }
        self.checked = slot;
        let current = members.governing(slot);
        match &entry.payload {
            Payload::TruncationPoint(first) if first.previous() > self.droppable => {
                self.droppable = first.previous();
                self.check_truncation(current);
            }
            Payload::Configuration(next) if next.number > members.newest().1.number => {
                self.check_learner_removal(current, next);
            }
            _ => {}
        }
    }

    fn check_truncation(&mut self, current: &Configuration) {
        self.truncations += 1;
        // A cloned node has a second disk, and either instance may have reported its snapshot to
        // the leader.
        let snapshot = |id: Machine| {
            self.progress(id).snapshot.max(self.progress(NodeId(id.0 + CLONE_OFFSET)).snapshot)
        };
        let copies = current.learners().filter(|id| snapshot(*id) >= self.droppable).count();
        let needed = current.quorums().phase2().min(current.learners().count());
        if copies < if self.was_disk_full { 1 } else { needed } {
            let slot = self.droppable;
            let message =
                format!("logs drop slot {slot} with {copies} of {needed} required copies");
            violated("copies", &message);
        }
    }

    fn check_learner_removal(&self, current: &Configuration, next: &Configuration) {
        let Some(removed) = current.learners().find(|id| !next.keeps_store(*id)) else { return };
        let has_copy = |id: &Machine| {
            let Progress { snapshot, applied, logged } = self.progress(*id);
            snapshot.max(applied.min(logged)) >= self.droppable
        };
        let remaining = || next.learners().filter(|id| current.keeps_store(*id));
        let (copies, slot) = (remaining().filter(has_copy).count(), self.droppable);
        let needed = next.quorums().phase2().min(remaining().count());
        if copies < if self.was_memory_damaged { 1 } else { needed } {
            let message =
                format!("{removed} is removed with {copies} of {needed} copies of slot {slot}");
            violated("copies", &message);
        }
    }

    /// Checks that the machine is allowed to drop its log entries up to `slot`.
    pub fn check_log_drop(&self, machine: Machine, slot: Slot) {
        if slot > self.droppable.max(self.progress(machine).snapshot) {
            violated("copies", &format!("{machine} drops slot {slot} without a snapshot"));
        }
    }
}
