//! Plans an undo: determines which values to restore, and builds the transactions that write them.
//!
//! This module sends no requests; `recipes::undo` and the simulator do that. An undo must never
//! write a key that has a lease, or that has changed since the plan read it.

use super::CHANGE_OVERHEAD;
use super::lookback::{Change, Changes, Lookback};
use crate::store::events::Position;
use crate::store::parts::PART_BYTES;
use crate::store::range::{Detail, Item, KeyRange, RangeRead};
use crate::store::request::TXN_BYTES_MAX;
use crate::store::txn::{Attach, Compare, Op, OpResult, TXN_OPERATIONS_MAX, Txn};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The size of a history row without its value: two revisions, a version and a lease ID.
const ROW_BYTES: usize = 32;

/// The bytes that each key adds to the plan's size, apart from its name and value. This is roughly
/// the overhead of one line in the output of `paxos export`.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The changes to undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// The changes of this revision.
    Revision(u64),
    /// All changes after this revision.
    To(u64),
}

/// The action that an undo takes for a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Restore the key's old value.
    Restore,
    /// Delete the key, because it did not exist before.
    Delete,
    /// Do nothing, because the key is already in the target state.
    Done,
    /// Skip the key, because it has or had a lease.
    Leased,
    /// Skip the key, because it changed again after the revision that is being undone.
    Changed,
}

/// The plan for one key.
#[derive(Debug, Clone)]
pub struct Step {
    /// The state to restore, or `None` if the key should not exist.
    pub wanted: Option<Item>,
    /// The key's current revision and value length, or `None` if it does not exist.
    pub present: Option<(u64, usize)>,
    /// The action to take.
    pub verdict: Verdict,
}

/// An undo plan, which is built incrementally from pages of the history.
#[derive(Debug)]
pub struct Undo {
    goal: Goal,
    read: Option<Lookback>,
    steps: BTreeMap<Bytes, Step>,
    bytes: usize,
    /// The free memory in bytes, as reported with the first page of history: first for the history
    /// alone, then for history and data together. If the undo's writes need more, compaction
    /// discards the changes that are being undone.
    headroom: Option<(u64, u64)>,
    /// Who made the first of the changes to undo: the user, and the login name if one was recorded.
    author: Option<(String, Option<String>)>,
}

impl Undo {
    /// Creates an empty plan for the keys under `prefix`.
    pub fn new(goal: Goal, prefix: Bytes) -> Undo {
        let mut read = Lookback::new(KeyRange::Prefix(prefix));
        read.values = true;
        read.previous_values = true;
        (read.from, read.last) = match goal {
            Goal::Revision(revision) => (Some(Position::at(revision)), Some(revision)),
            Goal::To(revision) => (Some(Position::at(revision.saturating_add(1))), None),
        };
        Undo {
            goal,
            read: Some(read),
            steps: BTreeMap::new(),
            bytes: 0,
            headroom: None,
            author: None,
        }
    }

    /// Returns the next history request to send, or `None` once the plan is complete.
    pub fn read(&self) -> Option<&Lookback> {
        self.read.as_ref()
    }

    /// Adds the response to the request from [`Undo::read`].
    pub fn take(&mut self, page: Changes) {
        let Some(read) = self.read.take() else { return };
        self.headroom.get_or_insert((page.room, page.store_room));
        self.read = read.after(&page);
        page.changes.into_iter().for_each(|change| self.add_change(change));
        // After the revision's own changes, run a second query for later changes. Only the first
        // query sets `previous_values`, so this happens once.
        if let Goal::Revision(revision) = self.goal
            && self.read.is_none()
            && read.previous_values
        {
            self.read = self.later_changes(revision);
        }
    }

    /// Returns the history request that finds out whether the plan's keys changed again after
    /// `revision`. The request covers all keys under the longest common prefix of the plan's keys.
    /// If the plan has a single key, it covers only that key.
    fn later_changes(&self, revision: u64) -> Option<Lookback> {
        let first = self.steps.keys().next()?;
        let last = self.steps.keys().next_back()?;
        let shared = first.iter().zip(last).take_while(|(one, other)| one == other).count();
        let mut read = Lookback::new(match first == last {
            true => KeyRange::Key(first.clone()),
            false => KeyRange::Prefix(first.slice(..shared)),
        });
        read.from = Some(Position::at(revision + 1));
        read.values = true;
        Some(read)
    }

    /// Updates the plan for a key. Its first change in the undone range gives the state to restore,
    /// and its last change gives the current state.
    fn add_change(&mut self, Change { key, revision, user, login, item, previous, .. }: Change) {
        self.author.get_or_insert_with(|| (user.to_string(), login));
        let is_later = matches!(self.goal, Goal::Revision(undone) if revision > undone);
        if !is_later && !self.steps.contains_key(&key) {
            // Copy the key and value, so that they do not keep the whole page in memory.
            let key = Bytes::copy_from_slice(&key);
            let copy_item =
                |it: Item| Item { key: key.clone(), value: it.value.to_vec().into(), ..it };
            let step =
                Step { wanted: previous.map(copy_item), present: None, verdict: Verdict::Done };
            let value = step.wanted.as_ref().map_or(0, |wanted| wanted.value.len());
            self.bytes += key.len() + value + KEY_OVERHEAD_BYTES;
            self.steps.insert(key, step);
        }

        let Some(step) = self.steps.get_mut(&key) else { return };
        let value = |item: &Option<Item>| item.as_ref().map(|item| item.value.clone());
        step.present = item.as_ref().map(|item| (item.revision, item.value.len()));
        step.verdict = match &step.wanted {
            _ if item.iter().chain(&step.wanted).any(|it| it.lease.is_some()) => Verdict::Leased,
            wanted if value(wanted) == value(&item) => Verdict::Done,
            _ if is_later => Verdict::Changed,
            Some(_) => Verdict::Restore,
            None => Verdict::Delete,
        };
    }

    /// Returns the plan for each affected key.
    pub fn steps(&self) -> &BTreeMap<Bytes, Step> {
        &self.steps
    }

    /// Returns the plan's current size in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn author(&self) -> Option<(&str, Option<&str>)> {
        self.author.as_ref().map(|(user, login)| (user.as_str(), login.as_deref()))
    }

    fn writes(&self) -> impl Iterator<Item = (&Bytes, &Step)> {
        self.steps.iter().filter(|(_, it)| matches!(it.verdict, Verdict::Restore | Verdict::Delete))
    }

    /// Returns whether the undo's own writes could fill the history, so that compaction discards
    /// the changes that are being undone.
    pub fn may_compact_its_source(&self) -> bool {
        let history_growth = |(key, step): (&Bytes, &Step)| {
            let row = step.present.map_or(0, |(_, bytes)| bytes + ROW_BYTES);
            (key.len() + row) as u64 + CHANGE_OVERHEAD
        };
        let data_growth = |(key, step): (&Bytes, &Step)| {
            let added = |it: &Item| (key.len() + it.value.len()) as u64 + CHANGE_OVERHEAD;
            step.wanted.as_ref().map_or(0, added)
        };
        let history: u64 = self.writes().map(history_growth).sum();
        let (room, store_room) = self.headroom.unwrap_or_default();
        history > room || history + self.writes().map(data_growth).sum::<u64>() > store_room
    }

    /// Splits the keys to write into parts that each fit in one transaction.
    pub fn parts(&self) -> Vec<Part> {
        let mut parts = Vec::<Part>::new();
        let mut bytes = 0;
        for (key, step) in self.writes() {
            // The transaction contains the key three times: in the comparison, in the write, and in
            // the read that runs if the comparison fails. Count it four times to leave a margin.
            let value = step.wanted.as_ref().map_or(0, |it| it.value.len());
            let step_bytes = 4 * (PART_BYTES + key.len()) + value;
            let fits =
                |it: &Part| it.0.len() < TXN_OPERATIONS_MAX && bytes + step_bytes <= TXN_BYTES_MAX;
            if !parts.last().is_some_and(fits) {
                parts.push(Part(Vec::new()));
                bytes = 0;
            }
            bytes += step_bytes;
            let Part(steps) = parts.last_mut().expect("there is at least one part");
            steps.push((key.clone(), step.clone()));
        }
        parts
    }
}

/// The keys of one transaction.
#[derive(Debug, Clone)]
pub struct Part(pub Vec<(Bytes, Step)>);

impl Part {
    /// Builds a transaction that writes all keys if none has changed since the plan was made.
    pub fn txn_without_reads(&self) -> Txn {
        let compare = |(key, step): &(Bytes, Step)| match step.present {
            Some((revision, _)) => Compare::revision(key, revision),
            None => Compare::absent(key),
        };
        let write = |(key, step): &(Bytes, Step)| match &step.wanted {
            Some(wanted) => {
                let key = key.clone();
                let value = Some(wanted.value.clone());
                Op::Put { key, value, lease: Attach::None, previous: false }
            }
            None => Op::delete(key),
        };
        let compares = if planted!(UndoWithoutCompare) {
            Vec::new()
        } else {
            self.0.iter().map(compare).collect()
        };
        Txn { compares, ..Txn::of(self.0.iter().map(write).collect()) }
    }

    /// Like `txn_without_reads`, but if a key has changed, the transaction reads the revisions of
    /// all keys, so that `remove_changed` can find the changed ones.
    pub fn txn(&self) -> Txn {
        let read = |(key, _): &(Bytes, Step)| {
            Op::Get(RangeRead::new(KeyRange::Key(key.clone())).with_detail(Detail::Keys))
        };
        Txn { otherwise: self.0.iter().map(read).collect(), ..self.txn_without_reads() }
    }

    /// Removes and returns the keys that have changed, according to the results of a failed
    /// transaction.
    pub fn remove_changed(&mut self, results: &[OpResult]) -> Vec<Bytes> {
        let mut revisions = results.iter().map(|result| match result {
            OpResult::Get(found) => found.items.first().map(|item| item.revision),
            _ => None,
        });
        let has_changed = |(_, step): &mut (Bytes, Step)| {
            revisions.next().is_some_and(|now| now != step.present.map(|(revision, _)| revision))
        };
        self.0.extract_if(.., has_changed).map(|(key, _)| key).collect()
    }
}
