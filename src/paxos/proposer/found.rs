//! Turns the votes found in phase 1 into a new leader's first proposals.

use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::message::{Entry, Value, Vote};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Returns the entries to propose from slot `start` onwards: the values in `found`, with no-ops in
/// the gaps, followed by one final no-op.
///
/// Valid votes leave fewer than `window` empty slots in total. A proposer proposes at most `window`
/// slots beyond its chosen prefix. Every slot in that prefix was accepted by a phase-2 quorum,
/// which includes an acceptor that has promised. That acceptor reports either its vote or that the
/// slot is chosen, so the slot is not a gap.
///
/// A vote that would need more gaps is therefore invalid, and is left in `found`. Filling the gaps
/// below it could exhaust memory.
pub(super) fn fill_gaps<V: Value>(
    start: Slot,
    found: &mut BTreeMap<Slot, (NodeId, Vote<V>)>,
    window: u64,
) -> VecDeque<Arc<Entry<V>>> {
    let mut entries = VecDeque::new();
    let mut room = window;
    let mut next = start;
    while let Some(first) = found.first_entry() {
        let gap = first.key().0 - next.0;
        let Some(left) = room.checked_sub(gap) else { break };
        room = left;
        if !planted!(GapsClosed) {
            entries.extend((0..gap).map(|_| Arc::new(Entry::noop())));
        }
        next = first.key().next();
        entries.push_back(first.remove().1.entry);
    }
    if planted!(NoopOverVote)
        && let Some(last) = entries.back_mut()
    {
        *last = Arc::new(Entry::noop());
    }
    entries.push_back(Arc::new(Entry::noop()));
    entries
}
