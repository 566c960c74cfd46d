//! Applies the chosen entries to a separate store, one slot at a time.
//!
//! A node that catches up can apply many slots in a single step, and compact their changes before
//! any check has seen them. The replay recovers these changes. It runs only in that rare case.

use bytes::Bytes;
use paxos_ssh_core::codec::command::decode_command;
use paxos_ssh_core::codec::marks::{decode_renewal, decode_upkeep, split_mark, split_sent_after};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::machine::Contents;
use paxos_ssh_server::disk::engine::MemoryEngine;
use std::sync::Arc;

/// The chosen entries, and a store that has applied some of them.
pub struct Replay {
    /// The entries of all slots that any node has learned, starting with slot 1.
    pub entries: Vec<Arc<Entry<Bytes>>>,
    store: Store<MemoryEngine>,
}

impl Default for Replay {
    fn default() -> Replay {
        Replay { entries: Vec::new(), store: Store::new(MemoryEngine::new()) }
    }
}

impl Replay {
    /// Records the entry of a slot, unless another node has learned the slot before.
    pub fn record_learned(&mut self, slot: Slot, entry: &Arc<Entry<Bytes>>) {
        if slot.0 == self.entries.len() as u64 + 1 {
            self.entries.push(Arc::clone(entry));
        }
    }

    /// Applies the next slot and returns the store, unless that slot is beyond `last`.
    pub fn apply_next(&mut self, last: Slot) -> Option<&Store<MemoryEngine>> {
        let applied = self.store.applied();
        let entry = self.entries.get(applied.0 as usize).filter(|_| applied < last)?;
        self.store.apply_slot(applied.next(), entry.stamp, &decode(entry));
        Some(&self.store)
    }
}

fn decode(entry: &Entry<Bytes>) -> Contents {
    let Payload::Command(bytes) = &entry.payload else { return Contents::default() };
    let (mark, inner) = split_mark(bytes);
    let inner = bytes.slice_ref(inner);
    Contents {
        mark,
        command: decode_command(&inner).ok(),
        upkeep: decode_upkeep(&inner).ok(),
        renewal: decode_renewal(&inner),
        sent_after: split_sent_after(&inner).0,
    }
}
