//! Goes through each change once, and wakes the quiet watches of its key.
//!
//! A woken watch leaves the index until it has read its events, so further changes of its keys
//! cost nothing. What one turn cannot match waits in a clone of the history, which no compaction
//! changes.

use super::watch_index::{Index, Span};
use crate::store::events::{Position, SortedRuns, key_work};
use crate::store::history::History;
use crate::store::history::key_order::KeyOrder;
use crate::store::range::KeyRange;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Work of one kind in one turn, in looks at a change: about a millisecond.
pub(super) const TURN_WORK: usize = 32 * 1024;

/// Waking or answering one watch, in the same unit.
pub(super) const WATCH_WORK: usize = 32;

/// A search in the index, in looks at a change.
const SEARCH_WORK: usize = 4;

/// Clones of the history that wait; each further one means a compaction that overtook the one
/// before. They hold memory, so beyond this number the oldest is matched at once.
const BACKLOG_MAX: usize = 4;

/// The work of one kind that this turn has done. The last step may pass [`TURN_WORK`].
#[derive(Default)]
pub(super) struct Budget(pub(super) usize);

impl Budget {
    pub(super) fn is_left(&self) -> bool {
        self.0 < TURN_WORK
    }

    pub(super) fn spend(&mut self, work: usize) {
        self.0 += work;
    }
}

/// Changes that are not matched yet.
struct Unmatched {
    history: History,
    /// The revisions that it is kept for, both included.
    first: u64,
    last: u64,
}

/// A watch, and the first change of its keys.
pub(super) struct Hit {
    pub(super) id: u64,
    pub(super) at: Position,
}

#[derive(Default)]
pub(super) struct Matcher {
    index: Index,
    /// Quiet watches that begin at a later revision, by that revision and their ids.
    future: BTreeMap<(u64, u64), Arc<Span>>,
    /// The changes up to this revision were matched.
    matched: u64,
    /// If the next revision is matched in part: the offset at which to go on.
    begun: Option<u64>,
    /// The changes up to this revision were matched, or are in the backlog.
    seen: u64,
    backlog: VecDeque<Unmatched>,
    /// A clone that may be the last owner of many changes, and so is freed in steps.
    spent: Option<History>,
    pub(super) runs: SortedRuns,
    pub(super) order: KeyOrder,
    pub(super) budget: Budget,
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

    /// Forgets all watches, and goes on after this revision.
    pub(super) fn restart(&mut self, revision: u64) {
        (self.matched, self.seen, self.begun) = (revision, revision, None);
        self.index = Index::default();
        self.future.clear();
        self.backlog.clear();
        self.runs.clear();
        self.order = KeyOrder::default();
    }

    /// Whether all changes from this revision on are still to be matched.
    pub(super) fn is_before(&self, revision: u64) -> bool {
        revision > self.matched + u64::from(self.begun.is_some())
    }

    /// Wakes the watch at the first change of its keys from this revision on.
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

    /// Takes in the changes up to `revision`, and matches as many as the budget allows.
    pub(super) fn follow(&mut self, history: &History, revision: u64) {
        let first = std::mem::replace(&mut self.seen, revision) + 1;
        if self.backlog.is_empty() && self.advance(history, revision) {
            return;
        }
        match self.backlog.back_mut() {
            Some(newest) if newest.first >= history.first() => {
                (newest.history, newest.last) = (history.clone(), revision);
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

    /// Goes on with the backlog, once in a turn.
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
            // Keeps the larger one; a small one is freed at once.
            if self.spent.as_ref().is_none_or(|spent| spent.len() < oldest.history.len()) {
                self.spent = Some(oldest.history);
            }
        } else {
            self.backlog.push_front(Unmatched { first: self.matched + 1, ..oldest });
        }
    }

    /// Matches the changes up to revision `last`. False if the budget ends before.
    fn advance(&mut self, history: &History, last: u64) -> bool {
        let mut at = Position { revision: self.matched + 1, offset: self.begun.unwrap_or(0) };
        let start = history.index_at(at);
        let mut before = start.checked_sub(1).and_then(|index| history.get(index));
        for change in history.from(start) {
            if change.revision > at.revision {
                (at, self.matched) = (Position::at(change.revision), change.revision - 1);
                self.begun = None;
            }
            if !self.match_key(&change.key, at) {
                return false;
            }
            let ascends = at.offset > 0 && before.is_some_and(|before| before.key <= change.key);
            self.runs.note(at, ascends);
            at.offset += 1;
            (before, self.begun) = (Some(change), Some(at.offset));
        }
        (self.matched, self.begun) = (last, None);
        true
    }

    /// False if the budget ends before all watches of the key are woken.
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
