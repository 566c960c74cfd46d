//! Copies: no acknowledged write rests on fewer disks than the rules allow.
//!
//! A chosen entry is in the logs of a phase-2 quorum until those drop it. Nodes without a store may
//! do so once min(Q2, learners) hold a durable snapshot of it, or one does and a disk was full. A
//! learner may leave once min(Q2, learners that stay) have durably applied all that was dropped;
//! one is enough if a store is damaged. Below cluster version 4, where learners do not report that,
//! their store or their durable log will do. A disk that was lost later still counts here: it is
//! one of the losses that the copies are for.
//!
//! Source: ours, after Lamport and Massa, "Cheap Paxos" (2004), §3, where auxiliary processors
//! forget what the main ones have learned.

use super::members::Members;
use super::{Machine, violated};
use crate::world::CLONE;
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
    /// With a durable snapshot that has rows.
    snapshot: Slot,
    /// With its store.
    applied: Slot,
    /// With its store and the slots that wait for it.
    learned: Slot,
    /// With the durable part of its log.
    logged: Slot,
}

/// See the module's documentation.
#[derive(Default)]
pub struct Copies {
    machines: BTreeMap<Machine, Reached>,
    /// The last slot that was checked.
    checked: Slot,
    /// Up to here the log lets nodes without a store drop entries.
    droppable: Slot,
    /// Up to here a leader proposed that they do.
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

    /// A snapshot with rows is durable on this machine.
    pub fn snapshot(&mut self, machine: Machine, slot: Slot) {
        let reached = self.machines.entry(machine).or_default();
        reached.snapshot = reached.snapshot.max(slot);
    }

    /// The store of this machine is at this slot and cluster version, and its log at `learned`.
    pub fn applied(&mut self, machine: Machine, slot: Slot, learned: Slot, version: u16) {
        let reached = self.machines.entry(machine).or_default();
        reached.applied = reached.applied.max(slot);
        reached.learned = reached.learned.max(learned);
        self.version = self.version.max(version);
    }

    /// The log of this machine says durably that this slot is chosen.
    pub fn logged(&mut self, machine: Machine, slot: Slot) {
        let reached = self.machines.entry(machine).or_default();
        reached.logged = reached.logged.max(slot);
    }

    /// An acceptor voted for this entry.
    pub fn accepted(&mut self, entry: &Entry<Bytes>) {
        if let Payload::TruncationPoint(first) = entry.payload {
            self.proposed = self.proposed.max(first.previous());
        }
    }

    /// Whether this machine could bring back all that nodes without a store may have dropped.
    pub fn holds_all(&self, machine: Machine) -> bool {
        let Reached { snapshot, applied, .. } = self.of(machine);
        snapshot.max(applied) >= self.proposed
    }

    /// A node learned that the slot holds this; `members` do not know of it yet.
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
        // A node that runs twice has a second disk, and either copy may have told the leader.
        let snapshot =
            |id: Machine| self.of(id).snapshot.max(self.of(NodeId(id.0 + CLONE)).snapshot);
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

    /// The log of this machine drops the entries up to this slot.
    pub fn drops(&self, machine: Machine, slot: Slot) {
        if slot > self.droppable.max(self.of(machine).snapshot) {
            violated("copies", &format!("{machine} drops up to {slot}, and no snapshot allows it"));
        }
    }
}
