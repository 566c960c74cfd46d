//! Versions: no entry of cluster version 5 is chosen while the cluster is at a lower one.
//!
//! Source: ours. An older program would skip such an entry, and its store would differ.

use super::{Machine, violated};
use bytes::Bytes;
use paxos_ssh::internal::store::Operation;
use paxos_ssh::internal::wire::decode_command;
use paxos_ssh::paxos::ballot::Slot;
use paxos_ssh::paxos::message::{Entry, Payload};
use paxos_ssh::wire::log::marks::split_mark;

/// The first cluster version with budgets, holders of leases and a limit of the history in the log.
pub const BUDGETS: u16 = 5;

/// Layout and kind of its entries: a request with its client's scope, and the history's limit.
const ENTRIES: [[u8; 2]; 2] = [[1, 10], [2, 8]];

/// The same of a request to raise the version.
const RAISE: [u8; 2] = [1, 4];

/// The first slots that matter.
#[derive(Default)]
pub struct Versions {
    raised_in: Option<Slot>,
    first_entry: Option<Slot>,
}

impl Versions {
    /// A node learned that the slot holds this. No slot is first learned before an earlier one.
    pub fn learned(&mut self, slot: Slot, entry: &Entry<Bytes>) {
        let Payload::Command(bytes) = &entry.payload else { return };
        let Some(kind) = split_mark(bytes).1.first_chunk() else { return };
        if *kind == RAISE
            && decode_command(bytes)
                .is_ok_and(|it| it.operation == Operation::RaiseVersion { to: BUDGETS })
        {
            self.raised_in.get_or_insert(slot);
        } else if ENTRIES.contains(kind) {
            self.first_entry.get_or_insert(slot);
            if self.raised_in.is_none_or(|raised_in| slot < raised_in) {
                violated("versions", &format!("slot {slot} holds {kind:?} before any raise to 5"));
            }
        }
    }

    /// A store is at this version after this slot. A raise may be chosen and have no effect.
    pub fn applied(&self, machine: Machine, slot: Slot, version: u16) {
        if let Some(first) = self.first_entry.filter(|it| version < BUDGETS && slot.next() >= *it) {
            let what = format!("slot {first} needs version 5, and {machine} is at {version}");
            violated("versions", &what);
        }
    }
}
