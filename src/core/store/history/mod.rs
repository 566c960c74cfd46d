//! The history: every change to a key since the last compaction, in order.
//!
//! The history is a single append-only list. Each change refers to the key's old and new *row* (its
//! encoded value). Rows are reference-counted, and the history shares them with the store's table
//! of current values. Recording a write therefore appends one element and copies no value.
//!
//! The list is replicated state, and is included in snapshots. Recording starts when the cluster
//! reaches version 4. See `docs/decisions/0023-history.md`.

pub mod key_order;
pub mod lookback;
mod pages;
pub mod undo;

use super::engine::{ReadEngine, Row, Space};
use super::leases::scope::LoginName;
use super::outcome::Refusal;
use super::rows::has_layout;
use crate::paxos::ballot::ClusterTime;
use bytes::BufMut;
use std::collections::VecDeque;
use std::sync::Arc;

/// The number of changes in a chunk of the list. If a reader holds a clone of the history, a write
/// must copy the last chunk before appending to it. Small chunks keep that copy cheap.
const CHUNK_CHANGES: usize = 128;

/// The memory that a change uses in addition to its key and the replaced row: its list element and
/// the allocator's overhead.
pub const CHANGE_OVERHEAD: u64 = 128;

/// The maximum number of chunks freed in one step, which takes less than a millisecond.
pub(super) const CHUNKS_FREED_MAX: usize = 32;

/// Each time `push` has added this many bytes to the history, it frees twice the added amount of
/// *garbage* (memory that compacted changes still hold). This keeps garbage from accumulating
/// during log replay, when no periodic cleanup runs.
const FREED_AFTER_BYTES: u64 = 64 << 10;

/// The flag that is set in an encoded change if the change includes a login name.
const HAS_LOGIN: u8 = 2;

/// When the history exceeds its memory limit, compaction shrinks it until `1 / FREED_DIVISOR` of
/// the limit is free.
pub const FREED_DIVISOR: u64 = 8;

/// Checks that `revision` is within the readable range `oldest..=newest`.
pub(super) fn check_revision(revision: u64, oldest: u64, newest: u64) -> Result<(), Refusal> {
    if revision < oldest {
        Err(Refusal::Compacted { oldest })
    } else if revision > newest {
        Err(Refusal::Future { newest })
    } else {
        Ok(())
    }
}

/// One change of one key.
#[derive(Debug, Clone, Default)]
pub struct KeyChange {
    pub revision: u64,
    pub time: ClusterTime,
    pub key: Arc<[u8]>,
    /// The user who made the change. Empty for a lease expiry.
    pub user: Arc<str>,
    /// The client's unverified login name. Recorded at cluster version 5 and later.
    pub login: Option<LoginName>,
    /// The replaced row, or `None` if the key did not exist.
    pub(crate) before: Option<Row>,
    /// The new row, or `None` for a deletion.
    pub(crate) after: Option<Row>,
}

impl KeyChange {
    fn bytes(&self) -> u64 {
        (self.key.len() + self.before.as_ref().map_or(0, |row| row.len())) as u64
    }
}

/// The cumulative size of all earlier changes, and the change itself.
type Counted = (u64, KeyChange);

/// The changes since the last compaction. A clone is cheap, and is unaffected by later writes.
#[derive(Debug, Clone)]
pub struct History {
    chunks: Arc<VecDeque<Arc<Vec<Counted>>>>,
    /// `compacted` is the number of compacted changes that are still at the front of `chunks`. The
    /// first `freed` of them have already released their keys and rows.
    compacted: usize,
    freed: usize,
    /// The number of changes in `chunks`, including compacted changes.
    length: usize,
    /// The total size of all changes that were ever appended.
    bytes_appended: u64,
    /// The memory added since `push` last freed compacted changes.
    bytes_since_free: u64,
    /// The oldest revision that can be read.
    oldest: u64,
    /// The first revision whose changes are retained. This is `oldest`, or `oldest + 1` if the
    /// state at `oldest` is readable but the changes that produced it are not in the history.
    first: u64,
    /// The changes from this revision on are complete and not freed, even if they are compacted.
    intact: u64,
}

impl History {
    /// Creates an empty history that starts after `revision`.
    pub(crate) fn after(revision: u64) -> History {
        History {
            chunks: Arc::default(),
            compacted: 0,
            freed: 0,
            length: 0,
            bytes_appended: 0,
            bytes_since_free: 0,
            oldest: revision,
            first: revision.saturating_add(1),
            intact: revision.saturating_add(1),
        }
    }

    /// Returns the oldest revision that can be read.
    pub fn oldest(&self) -> u64 {
        self.oldest
    }

    /// Returns the first revision whose changes are retained.
    pub fn first(&self) -> u64 {
        self.first
    }

    pub fn len(&self) -> usize {
        self.length - self.compacted
    }

    fn counted(&self, index: usize) -> Option<&Counted> {
        let at = self.compacted + index;
        self.chunks.get(at / CHUNK_CHANGES)?.get(at % CHUNK_CHANGES)
    }

    pub fn get(&self, index: usize) -> Option<&KeyChange> {
        self.counted(index).map(|(_, change)| change)
    }

    /// Returns the changes starting at `index`.
    pub fn from(&self, index: usize) -> impl Iterator<Item = &KeyChange> {
        (index..).map_while(|index| self.get(index))
    }

    /// Returns the first index for which `is_before` is false.
    pub fn partition(&self, is_before: impl Fn(usize, &KeyChange) -> bool) -> usize {
        let holds = |index| self.get(index).is_some_and(|change| is_before(index, change));
        // Search backwards in doubling steps, because most queries are for recent changes.
        let mut low = 0;
        let mut high = self.len();
        let mut step = 1;
        while low < high {
            let at = high.saturating_sub(step).max(low.midpoint(high));
            if holds(at) {
                low = at + 1;
            } else {
                high = at;
            }
            step = step.saturating_mul(2);
        }
        low
    }

    /// Returns the index of the first change at or after `revision`.
    pub(crate) fn index_of(&self, revision: u64) -> usize {
        self.partition(|_, change| change.revision < revision)
    }

    /// Returns the total size of the keys and replaced rows from `index` onwards.
    #[inline]
    pub fn bytes_from(&self, index: usize) -> u64 {
        self.counted(index).map_or(0, |(before, _)| self.bytes_appended - before)
    }

    /// Returns the memory used by the changes from `index` onwards. All nodes compute the same
    /// value at the same slot.
    #[inline]
    pub fn memory_from(&self, index: usize) -> u64 {
        self.bytes_from(index) + self.len().saturating_sub(index) as u64 * CHANGE_OVERHEAD
    }

    pub(super) fn push(&mut self, mut change: KeyChange) {
        if self.length.is_multiple_of(CHUNK_CHANGES) {
            Arc::make_mut(&mut self.chunks).push_back(Arc::new(Vec::with_capacity(CHUNK_CHANGES)));
        }
        let chunk =
            Arc::make_mut(&mut self.chunks).back_mut().expect("there is at least one chunk");
        let chunk = Arc::make_mut(chunk);
        // To save memory, share the names with the previous change if they are the same.
        if let Some((_, previous)) = chunk.last()
            && previous.user == change.user
        {
            change.user = Arc::clone(&previous.user);
            if previous.login == change.login {
                change.login.clone_from(&previous.login);
            }
        }
        let appended = self.bytes_appended;
        self.bytes_appended += change.bytes();
        self.bytes_since_free += change.bytes() + CHANGE_OVERHEAD;
        self.length += 1;
        chunk.push((appended, change));

        if self.bytes_since_free >= FREED_AFTER_BYTES {
            let goal =
                self.garbage().saturating_sub(2 * std::mem::take(&mut self.bytes_since_free));
            while self.garbage() > goal {
                self.free(1);
            }
        }
    }

    /// Drops the changes before revision `first`. `revision` is the store's current revision. The
    /// memory is freed later.
    pub(super) fn compact(&mut self, first: u64, revision: u64) {
        self.first = self.first.max(first.min(revision.saturating_add(1)));
        self.oldest = self.oldest.max(first.min(revision));
        self.compacted += self.index_of(self.first + u64::from(planted!(CompactsTooMuch)));
    }

    /// If the history uses more than `bytes_max`, returns the first revision that compaction should
    /// keep.
    #[inline]
    pub fn first_within(&self, bytes_max: u64) -> Option<u64> {
        if self.memory_from(0) <= bytes_max {
            return None;
        }
        let newest_start = self.index_of(self.get(self.len() - 1)?.revision);
        let newest_fits = self.memory_from(newest_start) <= bytes_max;
        let goal = bytes_max - bytes_max / FREED_DIVISOR;
        let excess_changes = self.partition(|index, _| self.memory_from(index) > goal);
        let last_excess = self.get(excess_changes.checked_sub(1)?)?.revision;
        // Keep the newest revision, unless it exceeds the limit on its own.
        let spares_newest = excess_changes > newest_start && newest_fits;
        Some(if spares_newest { last_excess } else { last_excess + 1 })
    }

    /// Returns a copy without the changes before revision `first`, so that holding the copy does
    /// not keep those changes in memory. `revision` is the store's current revision.
    pub(super) fn since(&self, first: u64, revision: u64) -> History {
        let mut rest = self.clone();
        rest.compact(first, revision);
        let whole = rest.compacted / CHUNK_CHANGES;
        if whole > 0 {
            rest.chunks = Arc::new(self.chunks.range(whole..).cloned().collect());
            rest.dropped_chunks(whole);
        }
        rest.free(0);
        rest
    }

    /// Copies the compacted changes from revision `first` on. The copy starts at a later revision
    /// if some of those changes are already freed, or if they would use more than `bytes_max`.
    /// Returns the copy and its size.
    pub fn copy_compacted(&self, first: u64, bytes_max: u64) -> (History, u64) {
        let change = |at: usize| &self.chunks[at / CHUNK_CHANGES][at % CHUNK_CHANGES].1;
        let mut first = first.max(self.intact);
        let mut bytes = 0;
        let mut start = self.compacted;
        while start > self.freed && change(start - 1).revision >= first {
            let older = change(start - 1);
            let value = older.after.as_ref().map_or(0, |row| row.len() as u64);
            bytes += older.bytes() + value + CHANGE_OVERHEAD;
            if bytes > bytes_max {
                first = older.revision + 1;
                bytes = bytes_max;
            }
            start -= 1;
        }
        let mut copy = History::after(first.saturating_sub(1));
        let copied = (start..self.compacted).map(change).filter(|it| it.revision >= first);
        copied.for_each(|change| copy.push(change.clone()));
        (copy, bytes)
    }

    /// Prevents `copy_compacted` from returning any of the changes that are compacted now.
    pub(super) fn invalidate_compacted(&mut self) {
        self.intact = self.first;
    }

    /// Returns the memory that compacted changes still hold.
    pub(crate) fn garbage(&self) -> u64 {
        let appended_before = |at: usize| {
            let counted =
                self.chunks.get(at / CHUNK_CHANGES).and_then(|it| it.get(at % CHUNK_CHANGES));
            counted.map_or(self.bytes_appended, |(before, _)| *before)
        };
        let bytes = appended_before(self.compacted) - appended_before(self.freed);
        bytes + (self.compacted - self.freed) as u64 * CHANGE_OVERHEAD
    }

    /// Returns whether compacted changes still hold memory.
    pub fn has_garbage(&self) -> bool {
        self.freed < self.compacted
    }

    /// Frees up to `chunks_max` whole chunks of compacted changes. If the remaining compacted
    /// changes fill only part of a chunk, frees them too.
    pub(super) fn free(&mut self, chunks_max: usize) {
        self.invalidate_compacted();
        let whole = (self.compacted / CHUNK_CHANGES).min(chunks_max);
        if whole > 0 {
            Arc::make_mut(&mut self.chunks).drain(..whole);
            self.dropped_chunks(whole);
        }
        if self.has_garbage() && self.compacted < CHUNK_CHANGES {
            let chunk = Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[0]);
            chunk[self.freed..self.compacted].fill(Counted::default());
            self.freed = self.compacted;
        }
    }

    fn dropped_chunks(&mut self, count: usize) {
        self.compacted -= count * CHUNK_CHANGES;
        self.length -= count * CHUNK_CHANGES;
        self.freed = 0;
    }

    /// Appends snapshot row `index` to `out`, or returns false if there is no such row. Row 0 holds
    /// the revision bounds, and each later row holds one change. All numbers are big-endian.
    ///
    /// ```text
    /// bounds   oldest u64 | first u64
    /// change   revision u64 | time u64 | is a put u8 | user's length u16 | key's length u16
    ///          | user | key | the replaced row, if there was one
    /// ```
    ///
    /// If [`HAS_LOGIN`] is set in the "is a put" byte, a `u8` length and a login name precede the
    /// user.
    pub fn encode_row(&self, index: usize, out: &mut Vec<u8>) -> bool {
        let Some(at) = index.checked_sub(1) else {
            out.put_u64(self.oldest);
            out.put_u64(self.first);
            return true;
        };
        let Some(change) = self.get(at) else { return false };
        out.put_u64(change.revision);
        out.put_u64(change.time.0);
        out.put_u8(u8::from(change.after.is_some()) + HAS_LOGIN * u8::from(change.login.is_some()));
        for length in [change.user.len(), change.key.len()] {
            out.put_u16(u16::try_from(length).expect("names and keys are at most a few KiB"));
        }
        if let Some(login) = &change.login {
            out.put_u8(u8::try_from(login.as_str().len()).expect("login names are short"));
            out.put_slice(login.as_str().as_bytes());
        }
        out.put_slice(change.user.as_bytes());
        out.put_slice(&change.key);
        out.put_slice(change.before.as_deref().unwrap_or_default());
        true
    }
}

/// Decodes and validates the rows written by [`History::encode_row`].
#[derive(Debug, Default)]
pub struct HistoryLoader {
    bounds: Option<(u64, u64)>,
    last_revision: u64,
    changes: Vec<KeyChange>,
}

fn number<const N: usize>(row: &mut &[u8]) -> Option<[u8; N]> {
    row.split_off(..N)?.try_into().ok()
}

impl HistoryLoader {
    /// Validates the next row, and stores it if `is_kept` is true. Returns `None` if the row is
    /// invalid.
    pub fn add(&mut self, mut row: &[u8], is_kept: bool) -> Option<()> {
        // In the first row, these are the bounds. In later rows, they are a revision and a time.
        let [first, second] = [number(&mut row)?, number(&mut row)?].map(u64::from_be_bytes);
        if self.bounds.is_none() {
            self.bounds = Some((first, second));
            self.last_revision = second;
            return (row.is_empty() && second.checked_sub(first)? <= 1).then_some(());
        }

        let revision = first;
        let time = ClusterTime(second);
        let [flags] = number(&mut row)?;
        let has_login = flags & HAS_LOGIN > 0;
        let is_put = flags & !HAS_LOGIN;
        let user_length = u16::from_be_bytes(number(&mut row)?);
        let key_length = u16::from_be_bytes(number(&mut row)?);
        let login = match has_login {
            true => {
                let [length] = number(&mut row)?;
                Some(LoginName::new(row.split_off(..usize::from(length))?)?)
            }
            false => None,
        };
        let user = std::str::from_utf8(row.split_off(..usize::from(user_length))?).ok()?;
        let key = row.split_off(..usize::from(key_length))?;

        // The remaining bytes are the replaced row. Only a put that created its key has none.
        let has_row = has_layout(Space::Keys, key, row);
        let creates_key = is_put == 1 && row.is_empty();
        if revision < self.last_revision || is_put > 1 || !(has_row || creates_key) {
            return None;
        }
        self.last_revision = revision;
        if is_kept {
            // `after` is only a placeholder here, which `finish` replaces.
            let before = has_row.then(|| row.into());
            let after = (is_put == 1).then(Row::default);
            let key = key.into();
            let user = user.into();
            self.changes.push(KeyChange { revision, time, key, user, login, before, after });
        }
        Some(())
    }

    /// Builds the history. A snapshot stores only the old row (`before`) of each change, so the new
    /// row (`after`) must be reconstructed:
    ///
    /// * If the key changed again later, `after` is the `before` of that next change.
    /// * Otherwise, `after` is the key's current row in `keys`.
    pub(crate) fn finish(
        mut self,
        keys: &impl ReadEngine,
        revision: u64,
    ) -> Result<History, &'static str> {
        const MISMATCH: &str = "the history does not match the keys";
        let Some((oldest, first)) = self.bounds else { return Ok(History::after(revision)) };
        if oldest > revision || self.changes.last().is_some_and(|last| last.revision > revision) {
            return Err(MISMATCH);
        }
        #[expect(clippy::disallowed_types, reason = "the map is never iterated")]
        let mut later = std::collections::HashMap::<&[u8], &Option<Row>>::new();
        for KeyChange { key, before, after, .. } in self.changes.iter_mut().rev() {
            let written = later.insert(key, before).cloned();
            let written = written.unwrap_or_else(|| keys.shared(Space::Keys, key));
            if written.is_some() != after.is_some() {
                return Err(MISMATCH);
            }
            *after = written;
        }
        let mut history = History { oldest, first, intact: first, ..History::after(0) };
        self.changes.into_iter().for_each(|change| history.push(change));
        Ok(history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compacted_changes_are_freed_as_new_ones_come_without_any_tick() {
        const LIMIT: u64 = 4 << 20;
        let [small, large]: [Row; 2] = [30, 1 << 20].map(|bytes| vec![0; bytes].into());
        let mut history = History::after(0);
        for revision in 1..=30_200 {
            if let Some(first) = history.first_within(LIMIT) {
                history.compact(first, revision - 1);
            }
            let before = Some(Arc::clone(if revision <= 30_000 { &small } else { &large }));
            history.push(KeyChange { revision, before, ..KeyChange::default() });
            let held = Arc::strong_count(&small) as u64 * 158
                + ((Arc::strong_count(&large) as u64 - 1) << 20);
            assert!(held <= LIMIT + (2 << 20), "{held} bytes at revision {revision}");
        }
    }

    #[test]
    fn a_compaction_holds_at_once_and_memory_follows() {
        let row: Row = Arc::from(&[0; 30][..]);
        let mut history = History::after(0);
        for revision in 1..=10_000 {
            let before = Some(Arc::clone(&row));
            history.push(KeyChange { revision, before, ..KeyChange::default() });
        }
        let view = history.clone();
        history.compact(9_991, 10_000);
        assert_eq!((history.len(), history.get(0).unwrap().revision), (10, 9_991));
        assert_eq!(history.memory_from(0), 10 * (30 + CHANGE_OVERHEAD));
        assert_eq!((view.len(), view.index_of(5_000)), (10_000, 4_999));
        drop(view);
        while history.has_garbage() {
            history.free(CHUNKS_FREED_MAX);
        }
        assert_eq!(Arc::strong_count(&row), 11);
        history.compact(10_001, 10_000);
        assert_eq!((history.len(), history.oldest(), history.first()), (0, 10_000, 10_001));
    }
}
