//! Turns the votes found in phase 1 into a new leader's first proposals.

use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::message::{Entry, Value, Vote};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Returns the entries to propose from slot `start` onwards: the values in `found`, with no-ops in
/// the gaps, followed by one final no-op.
///
/// At most `window` empty slots are filled. A vote that would need more is invalid, and is left in
/// `found`. Without this limit, one vote with a huge slot number could exhaust memory.
///
/// Valid votes never exceed the limit, for two reasons:
///
/// * A chosen slot is never a gap. Quorums intersect, so at least one promise comes from an
///   acceptor that voted for the slot.
/// * Earlier leaders proposed at most `window` slots beyond the slots that were already chosen.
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
