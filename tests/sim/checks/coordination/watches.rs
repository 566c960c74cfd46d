//! Checks that a watch receives every change to its keys exactly once and in order, and that the
//! changes of one revision arrive together.
//!
//! Source: etcd's API guarantees for `Watch` (ordered, unique, reliable, atomic, resumable).

use super::model::Row;
use super::{Change, ChangeLog};
use crate::checks::violated;
use paxos_ssh_core::store::events::{Events, Poll};

/// Checks one page of watch events. Pages in the simulator never grow large enough to split a
/// revision. `change_log` is the reference list of all changes, and `poll` is the request for this
/// page.
pub fn check_page(change_log: &ChangeLog, poll: &Poll, page: &Events) {
    let (from, next) = (poll.from.revision, page.next.revision);
    // The watch must not move backwards, past the newest revision, or to the middle of one.
    if next < from || next > from.max(change_log.revision + 1) || page.next.offset > 0 {
        violated("watches", &format!("a watch moves from {from} to {:?}", page.next));
    }
    let expected: Vec<(u64, &Change)> = (change_log.changes.range(from..next))
        .flat_map(|(revision, changes)| changes.iter().map(|change| (*revision, change)))
        .filter(|(_, (key, _))| poll.keys.contains(key))
        .collect();
    let is_correct = expected.len() == page.events.len()
        && expected.iter().zip(&page.events).all(|((revision, (key, row)), event)| {
            // An event has the key's previous row only if the poll asked for it.
            let before = change_log.row_at(key, revision - 1).filter(|_| poll.previous);
            (*revision, key, row) == (event.revision, &event.key, &event.item.as_ref().map(Row::of))
                && before == event.previous.as_ref().map(Row::of).as_ref()
        });
    if !is_correct {
        let actual = &page.events;
        violated("watches", &format!("{from}..{next}: expected {expected:?}, got {actual:?}"));
    }
}
