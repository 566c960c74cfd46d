//! The queue of chosen slots that have not been applied to the store yet.
//!
//! The node's event loop does only a limited amount of work in each iteration, called a *turn*, so
//! that it stays responsive to its peers.
//!
//! A slot is *large* if applying it takes several milliseconds or more. Another thread applies such
//! a slot to a copy-on-write fork of the store. The event loop keeps using the old store, and
//! switches to the fork when the slot is done. Readers therefore never see a partly applied slot,
//! and a large slot never delays heartbeats or votes.

use super::world::{AppliedSlot, SlotTask};
use crate::disk::engine::MemoryEngine;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::message::Entry;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::cost::BYTES_PER_UNIT;
use paxos_ssh_core::store::machine::Contents;
use paxos_ssh_core::store::outcome::Outcome;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

/// A turn stops applying slots after this many units of work, which take about 20 ms.
pub const TURN_WORK_MAX: u64 = 16 * 1024;

/// When the backlog reaches this many bytes, the node stops accepting values from its peers.
const BYTES_MAX: usize = 32 << 20;

/// The size that the backlog is never expected to exceed. It is larger than `BYTES_MAX` because the
/// backlog can keep growing after the node stops accepting values. Entries that the node has
/// already voted for, or has received in the current turn, may still be chosen.
const BYTES_BOUND: usize = 32 * BYTES_MAX;

/// Work for another thread.
pub(crate) type Task = Box<dyn FnOnce() + Send>;

/// Controls how the work of applying slots is split up. Only tests change it, in order to reach the
/// limits with small stores.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pacing {
    pub(crate) work_max: u64,
    /// If this is `Some(n)`, every `n`th slot is treated as large, regardless of its cost.
    pub(crate) large_every: Option<u64>,
}

impl Default for Pacing {
    fn default() -> Pacing {
        Pacing { work_max: TURN_WORK_MAX, large_every: None }
    }
}

/// The chosen entries that wait to be applied, in slot order.
#[derive(Default)]
pub(crate) struct Backlog {
    pub(crate) pacing: Pacing,
    entries: VecDeque<(Slot, Arc<Entry<Bytes>>)>,
    bytes: usize,
    /// The units of work done in the current turn.
    work: u64,
    has_yielded: bool,
}

impl Backlog {
    #[inline]
    pub(crate) fn push(&mut self, slot: Slot, entry: Arc<Entry<Bytes>>) {
        self.bytes += entry.weight();
        self.entries.push_back((slot, entry));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    pub(crate) fn depth(&self) -> Depth {
        Depth::new("bytes of chosen slots waiting", self.bytes, BYTES_BOUND)
    }

    pub(crate) fn last(&self) -> Option<Slot> {
        self.entries.back().map(|(slot, _)| *slot)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Arc<Entry<Bytes>>> {
        self.entries.iter().map(|(_, entry)| entry)
    }

    /// Returns the next entry, unless the current turn has reached its work limit.
    #[inline]
    pub(crate) fn next(&self) -> Option<&Arc<Entry<Bytes>>> {
        let has_time =
            (self.work < self.pacing.work_max && !self.has_yielded) || planted!(LargeSlotBlocks);
        if !has_time {
            return None;
        }
        self.entries.front().map(|(_, entry)| entry)
    }

    /// Takes the next entry, and counts the work of decoding it.
    pub(crate) fn pop(&mut self) -> Option<(Slot, Arc<Entry<Bytes>>)> {
        let (slot, entry) = self.entries.pop_front()?;
        self.bytes -= entry.weight();
        self.work += 1 + entry.weight() as u64 / BYTES_PER_UNIT;
        Some((slot, entry))
    }

    pub(crate) fn count_work(&mut self, work: u64) {
        self.work = self.work.saturating_add(work);
    }

    /// Makes the current turn apply no more slots, even if it has not reached its work limit.
    pub(crate) fn yield_early(&mut self) {
        self.has_yielded = true;
    }

    /// Starts a new turn, and returns the work done in the previous turn.
    pub(crate) fn next_iteration(&mut self) -> u64 {
        self.has_yielded = false;
        std::mem::take(&mut self.work)
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }
}

/// The decoded contents of the next slot. If the slot is large, another thread has already applied
/// it to a fork of the store. `applied` then holds that fork and the slot's outcome.
pub(crate) struct Prepared {
    /// Boxed because it is moved several times.
    pub(super) contents: Box<Contents>,
    pub(super) applied: Option<Box<(Store<MemoryEngine>, Option<Outcome>)>>,
}

/// A slot that another thread applies.
pub(super) struct LargeSlot(Arc<Mutex<Option<Prepared>>>);

impl LargeSlot {
    /// Returns a handle for the result, and the task that applies the slot.
    pub(super) fn new(
        store: &Store<MemoryEngine>,
        stamp: ClusterTime,
        contents: Box<Contents>,
    ) -> (LargeSlot, SlotTask) {
        let done = Arc::default();
        let mut copy = store.fork();
        let large = LargeSlot(Arc::clone(&done));
        let work = move || {
            let before = copy.work();
            let outcome = copy.apply_slot(copy.applied().next(), stamp, &contents);
            let work = copy.work() - before;
            let prepared = Prepared { contents, applied: Some(Box::new((copy, outcome))) };
            let deliver =
                move || *done.lock().unwrap_or_else(PoisonError::into_inner) = Some(prepared);
            AppliedSlot { work, deliver: Box::new(deliver) }
        };
        (large, Box::new(work))
    }

    pub(super) fn is_done(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    pub(super) fn take(self) -> Option<Prepared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::store::command::SessionId;
    use paxos_ssh_core::store::operation::{Command, Operation};
    use paxos_ssh_core::store::range::KeyRange;
    use paxos_ssh_core::store::request::Request;
    use paxos_ssh_core::store::txn::{Compare, Op, Relation, Target, Txn};

    fn apply(store: &mut Store<MemoryEngine>, operation: Operation) -> Option<Outcome> {
        let slot = store.applied().next();
        let command = Command {
            session: SessionId(slot.0.min(2) - 1),
            sequence: slot.0,
            acknowledged_below: slot.0,
            principal: String::new(),
            requester: None,
            request_id: None,
            operation,
        };
        let contents = Contents { command: Some(command), ..Contents::default() };
        store.apply_slot(slot, ClusterTime(0), &contents)
    }

    #[test]
    fn an_entry_of_version_4_beyond_the_budget_keeps_its_outcome_and_takes_one_pass() {
        let write = |operations| Operation::Request(Request::txn(Txn::of(operations)));
        let keys = KeyRange::prefix("app/");
        let relation = Relation::Greater;
        let compares = vec![Compare { keys, relation, target: Target::Version(0) }; 42];
        let inner = Op::Txn(Txn { compares, ..Txn::default() });
        let mut outer = vec![Op::Txn(Txn::of(vec![inner; 42])); 41];
        outer.push(Op::put("done", ""));
        for (version, is_applied) in [(4, true), (5, false)] {
            let mut store = Store::new(MemoryEngine::new()).begin_anew(version);
            apply(&mut store, Operation::OpenSession { nonce: 1 });
            for txn in 0..30 {
                let puts = (0..100).map(|at| Op::put(format!("app/{txn}/{at}"), ""));
                apply(&mut store, write(puts.collect()));
            }
            let before = store.work();
            let outcome = apply(&mut store, write(outer.clone()));
            assert_eq!(matches!(outcome, Some(Outcome::Txn(_))), is_applied, "{outcome:?}");
            assert_eq!(store.view().get(b"done").is_some(), is_applied);
            let work = store.work() - before;
            assert!(work < 2 * 75_000 + 3_000, "{work} for 72,324 compares of 3,000 keys");
        }
    }
}
