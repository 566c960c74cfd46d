//! Turns the votes found in phase 1 into a new leader's first proposals.

use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::message::{Entry, Value, Vote};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Returns the entries that a new leader proposes from slot `start` onwards: the values of the
/// votes in `found`, a no-op for each *gap* (a slot without a vote) before or between them, and one
/// final no-op.
///
/// At most `window` gaps are filled, so that one vote with a huge slot number cannot exhaust
/// memory. A vote with more than `window` gaps before it is not proposed, and stays in `found`.
///
/// A correct leader cannot have caused such a vote:
///
/// * A leader proposes at most `window` slots beyond the chosen prefix. So at most `window`
///   unchosen slots precede any of its proposals.
/// * Only an unchosen slot can be a gap. Quorums intersect, so phase 1 finds at least one vote for
///   every chosen slot.
pub(super) fn fill_gaps<V: Value>(
    start: Slot,
    found: &mut BTreeMap<Slot, (NodeId, Vote<V>)>,
    window: u64,
) -> VecDeque<Arc<Entry<V>>> {
    let mut entries = VecDeque::new();
    let mut gaps_left = window;
    let mut next = start;
    while let Some(first) = found.first_entry() {
        let gap = first.key().0 - next.0;
        let Some(left) = gaps_left.checked_sub(gap) else { break };
        gaps_left = left;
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
