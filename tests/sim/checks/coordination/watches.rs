//! Checks that a watch receives every change to its keys exactly once and in order, and that the
//! changes of one revision arrive together.
//!
//! Source: etcd's API guarantees for `Watch` (ordered, unique, reliable, atomic, resumable).

use super::model::Row;
use super::{Change, Truth};
use crate::checks::violated;
use paxos_ssh::store::events::{Events, Poll};

/// Checks one page of watch events. Pages in the simulator never grow large enough to split a
/// revision.
pub fn answered(truth: &Truth, poll: &Poll, page: &Events) {
    let (from, next) = (poll.from.revision, page.next.revision);
    if next < from || next > from.max(truth.revision + 1) || page.next.offset > 0 {
        violated("watches", &format!("one goes from {from} to {:?}", page.next));
    }
    let due: Vec<(u64, &Change)> = (truth.changes.range(from..next))
        .flat_map(|(revision, changes)| changes.iter().map(|change| (*revision, change)))
        .filter(|(_, (key, _))| poll.keys.contains(key))
        .collect();
    let is_right = due.len() == page.events.len()
        && due.iter().zip(&page.events).all(|((revision, (key, row)), event)| {
            let before = truth.row_at(key, revision - 1).filter(|_| poll.previous);
            (*revision, key, row) == (event.revision, &event.key, &event.item.as_ref().map(Row::of))
                && before == event.previous.as_ref().map(Row::of).as_ref()
        });
    if !is_right {
        let got = &page.events;
        violated("watches", &format!("from {from} to {next} {due:?} happened; it got {got:?}"));
    }
}
