//! Checks that all stores take snapshots at the same slots, and that snapshots of the same slot are
//! identical files.
//!
//! Two features rely on this: resuming a partial snapshot transfer from a different node, and
//! comparing two stores by a single digest.

use super::{Machine, digest, violated};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::message::{Entry, Payload};
use std::collections::{BTreeMap, BTreeSet};

/// The snapshots taken so far, and the sizes of the entries between them.
#[derive(Default)]
pub struct Snapshots {
    /// The minimum total size of the entries between two snapshots, in bytes.
    min_bytes_apart: u64,
    /// The size of each learned entry, in bytes.
    entries: BTreeMap<Slot, u64>,
    /// For each slot, the digest of the first snapshot file and the node that wrote it.
    taken: BTreeMap<Slot, (u64, Machine)>,
    /// The nodes that have sent a part of a snapshot to a peer.
    senders: BTreeSet<Machine>,
}

/// While a peer downloads its snapshot, a node may skip this many snapshots in a row, to keep the
/// log entries that the peer needs next.
const SKIPPED_MAX: usize = 4;

/// The bytes counted for each slot in addition to its command.
pub const SLOT_BYTES: u64 = 64;

impl Snapshots {
    /// Creates the check for snapshots that are at least `min_bytes_apart` bytes of entries apart.
    pub fn new(min_bytes_apart: u64) -> Snapshots {
        Snapshots { min_bytes_apart, ..Snapshots::default() }
    }

    /// Records the size of a learned entry.
    pub fn record_learned(&mut self, slot: Slot, entry: &Entry<Bytes>) {
        let command = match &entry.payload {
            Payload::Command(command) => command.len() as u64,
            // A truncation point at slot 1 drops nothing. It forces a snapshot, and so counts as a
            // whole interval.
            Payload::TruncationPoint(Slot(1)) => self.min_bytes_apart,
            _ => 0,
        };
        self.entries.insert(slot, SLOT_BYTES + command);
    }

    pub fn record_sender(&mut self, machine: Machine) {
        self.senders.insert(machine);
    }

    /// Returns how many snapshots a node may have skipped for a peer since its `newest` one. A node
    /// that has sent a snapshot counts as a sender for the rest of the run.
    pub fn skipped_by(&self, machine: Machine, newest: Slot) -> u64 {
        if !self.senders.contains(&machine) {
            return 0;
        }
        self.taken.range(newest.next()..).take(SKIPPED_MAX).count() as u64
    }

    /// Checks a snapshot file that a learner wrote.
    pub fn check_file(&mut self, machine: Machine, slot: Slot, file: &[u8]) {
        let file = digest(&file);
        let (known, first) = *self.taken.entry(slot).or_insert((file, machine));
        if known != file {
            let message = format!("{machine} and {first} have different snapshots of slot {slot}");
            violated("snapshots", &message);
        }
        // If all stores use the same slots, neighbouring snapshots are a full interval apart.
        let before = self.taken.range(..slot).next_back().map(|(before, _)| (*before, slot));
        let after = self.taken.range(slot.next()..).next().map(|(after, _)| (slot, *after));
        for (first, second) in [before, after].into_iter().flatten() {
            let between: u64 = self.entries.range(first.next()..=second).map(|(_, b)| b).sum();
            if between < self.min_bytes_apart {
                let message = format!(
                    "{machine} took a snapshot at slot {slot}, and those at {first} and {second} \
                     are only {between} bytes apart"
                );
                violated("snapshots", &message);
            }
        }
    }
}

/// The check of a log's size allows for a limited number of skipped snapshots.
pub fn only_a_sender_may_skip_snapshots_and_only_four() {
    let sender = NodeId(1);
    let other = NodeId(2);
    let mut snapshots = Snapshots::new(0);
    snapshots.record_sender(sender);
    for slot in 1..=9 {
        snapshots.check_file(NodeId(3), Slot(slot), b"the same data");
    }
    for (newest, skipped) in [(9, 0), (8, 1), (5, 4), (1, 4)] {
        assert_eq!(snapshots.skipped_by(sender, Slot(newest)), skipped);
        assert_eq!(snapshots.skipped_by(other, Slot(newest)), 0);
    }
}
