//! Checks that no entry that needs cluster version 5 is chosen while the cluster is at a lower
//! version. An older release would skip such an entry, and its store would diverge.

use super::{Machine, violated};
use bytes::Bytes;
use paxos_ssh_protocol::paxos::ballot::Slot;
use paxos_ssh_protocol::paxos::message::{Entry, Payload};
use paxos_ssh_protocol::store::operation::Operation;
use paxos_ssh_protocol::wire::log::command::decode_command;
use paxos_ssh_protocol::wire::log::marks::split_mark;

/// The cluster version that adds storage budgets, lease holders, and a replicated size limit for
/// the revision history.
pub const BUDGETS: u16 = 5;

/// The first two bytes (format and kind) of the entries that version 5 adds: a request with its
/// client's scope, and the history limit.
const VERSION_5_KINDS: [[u8; 2]; 2] = [[1, 10], [2, 8]];

/// The first two bytes of a request to raise the cluster version.
const RAISE_KIND: [u8; 2] = [1, 4];

/// The slots of the first raise to version 5 and of the first entry that needs version 5.
#[derive(Default)]
pub struct Versions {
    raised_in: Option<Slot>,
    first_entry: Option<Slot>,
}

impl Versions {
    /// Checks a learned entry. Relies on slots being first learned in order.
    pub fn check_learned(&mut self, slot: Slot, entry: &Entry<Bytes>) {
        let Payload::Command(bytes) = &entry.payload else { return };
        // Skip the header that identifies the leader (the mark). An empty command has no kind.
        let Some(kind) = split_mark(bytes).1.first_chunk() else { return };
        if *kind == RAISE_KIND
            && decode_command(bytes)
                .is_ok_and(|command| command.operation == Operation::RaiseVersion { to: BUDGETS })
        {
            self.raised_in.get_or_insert(slot);
        } else if VERSION_5_KINDS.contains(kind) {
            self.first_entry.get_or_insert(slot);
            if self.raised_in.is_none_or(|raised_in| slot < raised_in) {
                violated("versions", &format!("slot {slot} holds {kind:?} before any raise to 5"));
            }
        }
    }

    /// Checks a store's actual version after `slot`, because a chosen raise may have had no effect.
    pub fn check_store(&self, machine: Machine, slot: Slot, version: u16) {
        // A store that has applied the slot before the first such entry must be at version 5.
        if let Some(first) =
            self.first_entry.filter(|first| version < BUDGETS && slot.next() >= *first)
        {
            let message = format!("slot {first} needs version 5, and {machine} is at {version}");
            violated("versions", &message);
        }
    }
}
