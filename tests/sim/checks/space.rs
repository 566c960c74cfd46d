//! Checks the store's space limits, which `docs/reference/limits.md` describes: the revision
//! history stays within the limit set in the log, and no request id is dropped early.
//!
//! It also checks that void entries write no keys. An entry is *void* if it comes from an old
//! leader but follows an entry of a newer leader in the log.

use super::violated;
use bytes::Bytes;
use paxos_ssh_core::codec::marks::decode_upkeep;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::sessions::{REQUEST_ID_KEPT_MIN, REQUEST_IDS_MAX};
use paxos_ssh_core::store::upkeep::Upkeep;
use paxos_ssh_server::disk::engine::MemoryEngine;
use std::collections::{BTreeSet, VecDeque};

/// The minimum size of a change in the revision history.
const CHANGE_BYTES_MIN: u64 = 128;

/// The limits set in the log, and the last observed state of the most advanced store.
#[derive(Default)]
pub struct Space {
    /// The first slot that set a history limit, and the highest limit set so far.
    history_limit: Option<(Slot, u64)>,
    /// The highest slot that any store has applied. The next two fields describe the store at this
    /// slot.
    slot: Slot,
    revision: u64,
    request_ids: u64,
    /// The learned slots after `slot` that are not void.
    unapplied: VecDeque<Slot>,
}

impl Space {
    /// Records a learned entry that is not void.
    pub fn record_learned(&mut self, slot: Slot, entry: &Entry<Bytes>) {
        self.unapplied.push_back(slot);
        if let Payload::Command(command) = &entry.payload
            && let Ok(Upkeep::HistoryLimit(limit)) = decode_upkeep(command)
        {
            let (_, bytes) = self.history_limit.get_or_insert((slot, 0));
            *bytes = limit.bytes.max(*bytes);
        }
    }

    /// Checks a store, if it has applied more slots than any store before it.
    pub fn check_store(&mut self, store: &Store<MemoryEngine>) {
        let (slot, request_ids) = (store.applied(), store.request_ids().0);
        if slot <= self.slot {
            return;
        }
        // Each entry that is not void can create at most one revision that contains a put. If there
        // are more such revisions than entries, a void entry has written a key.
        let applied = self.unapplied.partition_point(|pending| *pending <= slot);
        self.unapplied.drain(..applied);
        if store.revision() > self.revision + applied as u64 {
            let puts = store.changes_after(self.revision).filter(|change| change.item.is_some());
            if puts.map(|change| change.revision).collect::<BTreeSet<_>>().len() > applied {
                violated("space", &format!("a void entry before slot {slot} has written a key"));
            }
        }
        // No id may be dropped before the cluster is `REQUEST_ID_KEPT_MIN` old. The exception is
        // cluster version 1, which keeps at most `REQUEST_IDS_MAX` ids regardless of their age.
        if request_ids < self.request_ids.min(REQUEST_IDS_MAX)
            && store.time().0 < REQUEST_ID_KEPT_MIN
        {
            violated("space", &format!("slot {slot} drops request ids too early"));
        }
        if let Some((_, limit)) = self.history_limit.filter(|(since, _)| *since < slot)
            && store.history_memory() > limit
            && let Some(oldest) = store.changes_after(0).next()
            // The newest changes may exceed the limit, so count only earlier revisions. Each
            // revision has at least one change.
            && self.revision.saturating_sub(oldest.revision) * CHANGE_BYTES_MIN > limit
        {
            violated("space", &format!("at slot {slot} the history exceeds {limit} bytes"));
        }
        (self.slot, self.revision, self.request_ids) = (slot, store.revision(), request_ids);
    }
}
