//! Snapshots: all stores take theirs at the same slots, and those of one slot are the same files.
//!
//! Source: ours. A transfer goes on from another node in the middle of a file, and one digest
//! compares two stores. Both rest on this.

use super::{Machine, digest, violated};
use bytes::Bytes;
use paxos_ssh::paxos::ballot::Slot;
use paxos_ssh::paxos::message::{Entry, Payload};
use std::collections::BTreeMap;

/// See the module's documentation.
#[derive(Default)]
pub struct Snapshots {
    /// A snapshot covers entries of so many bytes at least.
    after: u64,
    /// The bytes of each entry that any node learned.
    entries: BTreeMap<Slot, u64>,
    /// What the first node that took a snapshot wrote, and which node that was.
    taken: BTreeMap<Slot, (u64, Machine)>,
}

/// What each slot counts beside its command.
pub const SLOT_BYTES: u64 = 64;

impl Snapshots {
    /// For a cluster whose snapshots cover entries of so many bytes at least.
    pub fn new(after: u64) -> Snapshots {
        Snapshots { after, ..Snapshots::default() }
    }

    /// A node learned that the slot holds this.
    pub fn learned(&mut self, slot: Slot, entry: &Entry<Bytes>) {
        let command = match &entry.payload {
            Payload::Command(command) => command.len() as u64,
            // It makes a snapshot due.
            Payload::TruncationPoint(Slot(1)) => self.after,
            _ => 0,
        };
        self.entries.insert(slot, SLOT_BYTES + command);
    }

    /// A node with a store wrote this snapshot.
    pub fn taken(&mut self, machine: Machine, slot: Slot, file: &[u8]) {
        let file = digest(&file);
        let (known, first) = *self.taken.entry(slot).or_insert((file, machine));
        if known != file {
            violated("snapshots", &format!("{machine} and {first} differ in that of slot {slot}"));
        }
        let before = self.taken.range(..slot).next_back().map(|(before, _)| (*before, slot));
        let after = self.taken.range(slot.next()..).next().map(|(after, _)| (slot, *after));
        for (first, second) in [before, after].into_iter().flatten() {
            let between: u64 = self.entries.range(first.next()..=second).map(|(_, b)| b).sum();
            if between < self.after {
                let what = format!(
                    "{machine} took one at slot {slot}; there are some at {first} and {second}, \
                     {between} bytes apart"
                );
                violated("snapshots", &what);
            }
        }
    }
}
