//! Packs a node's report on its key-value store into a [`SnapshotMessage::Held`]. Nodes compare the
//! digests in these reports to detect a corrupt store.
//!
//! A `Held` message has only two fields: a log slot and a digest. Slot 0 means that the sender has
//! no snapshot of the store. The four highest bits of the slot are used as flags. Real slot numbers
//! never grow large enough to need those bits.

use super::snapshot_call::SnapshotMessage;
use paxos_ssh_core::paxos::ballot::Slot;

// The first two flags are fields of `HeldSnapshot`. The other two select a `StoreClaim`.
const COPY: u64 = 1 << 63;
const DISPUTED: u64 = 1 << 62;
const DURABLE: u64 = 1 << 61;
const WANTED: u64 = 1 << 60;
const FLAGS: u64 = COPY | DISPUTED | DURABLE | WANTED;

/// Describes a durable snapshot of the sender's store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldSnapshot {
    pub slot: Slot,
    pub digest: u64,
    /// Whether the sender's store was installed from a peer's snapshot, and so may have inherited
    /// corruption from that peer. The flag is cleared once a third node has reported the same
    /// digest.
    pub is_copy: bool,
    /// Whether the digest differs from another node's digest, and is not confirmed by a majority.
    pub is_disputed: bool,
}

/// What a node reports about its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreClaim {
    /// The sender has no snapshot of the store. This withdraws its earlier reports.
    Nothing,
    /// The sender's newest snapshot.
    Snapshot(HeldSnapshot),
    /// The sender could recover its store up to this slot after a crash.
    Durable(Slot),
    /// The sender asks the learners to take a snapshot at this slot or a later slot.
    Wanted(Slot),
}

impl StoreClaim {
    /// Decodes a report from the slot and digest of a `Held` message.
    pub fn of(Slot(word): Slot, digest: u64) -> StoreClaim {
        let slot = Slot(word & !FLAGS);
        let has = |flag| word & flag != 0;
        if has(WANTED) {
            StoreClaim::Wanted(slot)
        } else if has(DURABLE) {
            StoreClaim::Durable(slot)
        } else if slot == Slot(0) {
            StoreClaim::Nothing
        } else {
            let is_copy = has(COPY);
            let is_disputed = has(DISPUTED);
            StoreClaim::Snapshot(HeldSnapshot { slot, digest, is_copy, is_disputed })
        }
    }

    fn fields(self) -> (u64, u64) {
        match self {
            StoreClaim::Nothing => (0, 0),
            StoreClaim::Snapshot(HeldSnapshot { slot, digest, is_copy, is_disputed }) => {
                let flag = |is_set, flag| if is_set { flag } else { 0 };
                (slot.0 | flag(is_copy, COPY) | flag(is_disputed, DISPUTED), digest)
            }
            StoreClaim::Durable(slot) => (slot.0 | DURABLE, 0),
            StoreClaim::Wanted(slot) => (slot.0 | WANTED, 0),
        }
    }

    pub fn message(self) -> SnapshotMessage {
        let (slot, digest) = self.fields();
        SnapshotMessage::Held { slot: Slot(slot), digest }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_round_trip_and_keep_their_layout() {
        let holding = |is_copy, is_disputed| {
            StoreClaim::Snapshot(HeldSnapshot { slot: Slot(7), digest: 6, is_copy, is_disputed })
        };
        for (claim, slot, digest) in [
            (StoreClaim::Nothing, 0, 0),
            (holding(false, false), 7, 6),
            (holding(true, false), 0x8000_0000_0000_0007, 6),
            (holding(true, true), 0xc000_0000_0000_0007, 6),
            (StoreClaim::Durable(Slot(7)), 0x2000_0000_0000_0007, 0),
            (StoreClaim::Wanted(Slot(7)), 0x1000_0000_0000_0007, 0),
        ] {
            assert_eq!(claim.message(), SnapshotMessage::Held { slot: Slot(slot), digest });
            assert_eq!(StoreClaim::of(Slot(slot), digest), claim);
        }
    }
}
