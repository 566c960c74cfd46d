//! Wakes the watches that cover a changed key. Only *quiet* watches, which have no unread events,
//! need to be woken.
//!
//! The quiet watches are kept in an index by key range. A woken watch is removed from the index
//! until it has read its events, so no work is spent on waking it again for further changes.
//!
//! The work per *turn* (iteration of the event loop) is limited. If some changes must wait for a
//! later turn, the matcher adds a clone of the store's change history to a *backlog*. The clone
//! preserves the unmatched changes even if the store compacts its history in the meantime.

use super::watch_index::{Index, Span};
use paxos_ssh_core::store::events::{Position, SortedRuns, key_work};
use paxos_ssh_core::store::history::History;
use paxos_ssh_core::store::history::key_order::KeyOrder;
use paxos_ssh_core::store::range::KeyRange;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The number of work units that a `Budget` allows per turn. One unit is the cost of examining one
/// change. A full budget takes about a millisecond.
pub(super) const ITERATION_WORK: usize = 32 * 1024;

/// The number of work units charged for waking one watch or responding to it.
pub(super) const WATCH_WORK: usize = 32;

/// The number of work units charged for one search of the index.
const SEARCH_WORK: usize = 4;

/// The maximum number of history clones in the backlog.
///
/// Normally the backlog has one clone, which is replaced as new changes arrive. However, compaction
/// may remove unmatched changes from the store's history. Only the old clone then has them, so it
/// is kept and another clone is added. To bound memory use, a backlog that exceeds this limit is
/// shortened at once by matching its oldest clone, regardless of the budget.
const BACKLOG_MAX: usize = 4;

/// The work units spent on one activity, such as matching, in the current turn. The budget is
/// checked before each step, so the last step may take the total above [`ITERATION_WORK`].
#[derive(Default)]
pub(super) struct Budget(pub(super) usize);

impl Budget {
    pub(super) fn is_left(&self) -> bool {
        self.0 < ITERATION_WORK
    }

    pub(super) fn spend(&mut self, work: usize) {
        self.0 += work;
    }
}

/// Changes that are not matched yet.
struct Unmatched {
    history: History,
    /// The revisions to match in this clone are `first..=last`.
    first: u64,
    last: u64,
}

/// A woken watch, and the position of the first change that matched it.
pub(super) struct Hit {
    pub(super) id: u64,
    pub(super) at: Position,
}

#[derive(Default)]
pub(super) struct Matcher {
    index: Index,
    /// Quiet watches that start at a future revision, keyed by that revision and the watch id.
    future: BTreeMap<(u64, u64), Arc<Span>>,
    /// The changes up to this revision were matched.
    matched: u64,
    /// How many changes of revision `matched + 1` have been matched. `None` if matching of that
    /// revision has not begun.
    begun: Option<u64>,
    /// The changes up to this revision were matched, or are in the backlog.
    seen: u64,
    backlog: VecDeque<Unmatched>,
    /// A history clone whose changes have all been matched. Dropping it could free many changes at
    /// once and stall the event loop, so it is freed a little in each turn.
    spent: Option<History>,
    /// `runs` and `order` are indexes of the history, with which a watch finds its keys quickly.
    pub(super) runs: SortedRuns,
    pub(super) order: KeyOrder,
    pub(super) budget: Budget,
    /// The watches that were woken, until the caller takes them.
    pub(super) hits: Vec<Hit>,
}

impl Matcher {
    pub(super) fn matched(&self) -> u64 {
        self.matched
    }

    pub(super) fn seen(&self) -> u64 {
        self.seen
    }

    pub(super) fn has_work(&self) -> bool {
        !self.backlog.is_empty() || self.spent.is_some()
    }

    /// Forgets all watches, and resumes matching after `revision`.
    pub(super) fn restart(&mut self, revision: u64) {
        self.matched = revision;
        self.seen = revision;
        self.begun = None;
        self.index = Index::default();
        self.future.clear();
        self.backlog.clear();
        self.runs.clear();
        self.order = KeyOrder::default();
    }

    /// Returns true if matching of `revision` has not begun yet.
    pub(super) fn is_before(&self, revision: u64) -> bool {
        let last_begun = if self.begun.is_some() { self.matched + 1 } else { self.matched };
        revision > last_begun
    }

    /// Registers a watch, to be woken by the first change to its keys at or after `revision`.
    pub(super) fn add(&mut self, span: &Arc<Span>, revision: u64) {
        if planted!(PrefixWatchNotWoken) && !matches!(span.keys, KeyRange::Key(_)) {
            return;
        }
        if revision > self.matched + 1 {
            self.future.insert((revision, span.id), Arc::clone(span));
        } else {
            self.index.insert(Arc::clone(span));
        }
    }

    /// Undoes [`Matcher::add`].
    pub(super) fn remove(&mut self, span: &Span, revision: u64) {
        if self.future.remove(&(revision, span.id)).is_none() {
            self.index.remove(span);
        }
    }

    /// Matches the new changes up to `revision` as far as the budget allows, and queues the rest.
    pub(super) fn follow(&mut self, history: &History, revision: u64) {
        let first = std::mem::replace(&mut self.seen, revision) + 1;
        if self.backlog.is_empty() && self.advance(history, revision) {
            return;
        }
        match self.backlog.back_mut() {
            // The current history still has the newest clone's unmatched changes, so replace it.
            Some(newest) if newest.first >= history.first() => {
                newest.history = history.clone();
                newest.last = revision;
            }
            _ => self.backlog.push_back(Unmatched {
                history: history.clone(),
                first,
                last: revision,
            }),
        }
        while self.backlog.len() > BACKLOG_MAX {
            self.budget = Budget::default();
            self.match_oldest();
        }
    }

    /// Continues matching the backlog. Called once per turn.
    pub(super) fn catch_up(&mut self, history: &History) {
        while !self.backlog.is_empty() && self.budget.is_left() {
            self.match_oldest();
        }
        self.spent.take_if(|spent| !spent.free_some());
        self.runs.forget_before(history.first());
    }

    fn match_oldest(&mut self) {
        let Some(oldest) = self.backlog.pop_front() else { return };
        if self.advance(&oldest.history, oldest.last) {
            // `spent` holds only one clone. Keep the larger clone there, to be freed over several
            // turns, and drop the smaller clone now.
            if self.spent.as_ref().is_none_or(|spent| spent.len() < oldest.history.len()) {
                self.spent = Some(oldest.history);
            }
        } else {
            self.backlog.push_front(Unmatched { first: self.matched + 1, ..oldest });
        }
    }

    /// Matches the changes up to revision `last`. Returns false if the budget runs out first.
    fn advance(&mut self, history: &History, last: u64) -> bool {
        let mut at = Position { revision: self.matched + 1, offset: self.begun.unwrap_or(0) };
        let start = history.index_at(at);
        let mut previous = start.checked_sub(1).and_then(|index| history.get(index));
        for change in history.from(start) {
            if change.revision > at.revision {
                at = Position::at(change.revision);
                self.matched = change.revision - 1;
                self.begun = None;
            }
            if !self.match_key(&change.key, at) {
                return false;
            }
            let ascends =
                at.offset > 0 && previous.is_some_and(|previous| previous.key <= change.key);
            self.runs.record(at, ascends);
            at.offset += 1;
            previous = Some(change);
            self.begun = Some(at.offset);
        }
        self.matched = last;
        self.begun = None;
        true
    }

    /// Wakes all watches that cover `key`. Returns false if the budget runs out first.
    fn match_key(&mut self, key: &[u8], at: Position) -> bool {
        while self.budget.is_left() {
            if let Some(due) = self.future.first_entry().filter(|it| it.key().0 <= at.revision) {
                self.index.insert(due.remove());
            } else if let Some(id) = self.index.take(key) {
                self.hits.push(Hit { id, at });
                self.begun = Some(at.offset);
            } else {
                self.budget.spend(SEARCH_WORK * key_work(key));
                return true;
            }
            self.budget.spend(WATCH_WORK * key_work(key));
        }
        false
    }
}
