//! Reads one page of past changes for the `history` command.

use super::lookback::{Change, Changes, Lookback, NodeContext};
use super::{FREED_DIVISOR, History, KeyChange};
use crate::paxos::ballot::ClusterTime;
use crate::store::events::key_work;
use crate::store::outcome::Refusal;
use crate::store::range::{Item, Position};
use crate::store::tenant::Tenant;
use bytes::Bytes;
use std::sync::Arc;

/// A page ends once it has `PAGE_CHANGES` changes or `PAGE_BYTES` bytes. The last change may take
/// the page over the byte limit, but the page still fits in one network frame.
const PAGE_CHANGES: usize = 1024;
const PAGE_BYTES: usize = 256 << 10;

/// The maximum number of changes examined for one page, including those that do not match the
/// request. Examining this many takes about a millisecond. Fewer are examined if the requested key
/// is long, because comparing keys then takes longer.
const PAGE_WORK_MAX: usize = 64 * 1024;

/// The cost of adding a [`Change`] to a page, where examining one change costs 1.
const CHANGE_WORK: usize = 8;

/// A page reports how much free space the history has. The figure is rounded down to a multiple of
/// `bytes_max / FREE_SPACE_STEPS`, because an exact figure would reveal the size of other users'
/// changes.
const FREE_SPACE_STEPS: u64 = 64;

impl Change {
    fn of(change: &KeyChange, query: &Lookback, now: ClusterTime) -> Change {
        let item = |row, has_value: bool| {
            let item = Item::of_shared(&change.key, row);
            if has_value { item } else { Item { value: Bytes::new(), ..item } }
        };
        Change {
            key: Bytes::from_owner(Arc::clone(&change.key)),
            revision: change.revision,
            age_millis: age(change, now),
            user: Arc::clone(&change.user),
            login: change.login.as_ref().map(|login| login.as_str().to_owned()),
            item: change.after.as_ref().map(|row| item(row, query.values)),
            previous: change.before.as_ref().map(|row| item(row, query.previous_values)),
        }
    }
}

/// Returns the age of `change` in milliseconds.
fn age(change: &KeyChange, now: ClusterTime) -> u64 {
    now.0.saturating_sub(change.time.0) / 1_000_000
}

impl History {
    /// Returns one page of changes. `revision` is the store's current revision. `allows` is called
    /// with the cost of each step, and returns false to cancel the read. The caller must discard
    /// the page of a cancelled read.
    pub(crate) fn read_page(
        &self,
        query: &Lookback,
        (revision, context): (u64, NodeContext),
        allows: impl Fn(u64) -> bool,
    ) -> Result<Changes, Refusal> {
        let from = query.from.unwrap_or(Position::at(self.first));
        let last = query.last.unwrap_or(revision);
        let now = context.time;
        if from.revision < self.first {
            return Err(Refusal::Compacted { oldest: self.first });
        } else if last > revision || from.revision > revision.saturating_add(1) {
            return Err(Refusal::Future { newest: revision });
        }
        let is_old =
            |change: &KeyChange| query.since_millis.is_some_and(|it| age(change, now) > it);
        let start = self.index_at(from).max(self.partition(|_, change| is_old(change)));

        let mut changes = Vec::new();
        let mut bytes = 0;
        let mut work = 0;
        let mut next = None;
        let key_cost = key_work(query.keys.start());
        for (index, change) in (start..).zip(self.from(start).take_while(|it| it.revision <= last))
        {
            if changes.len() >= PAGE_CHANGES || bytes >= PAGE_BYTES || work >= PAGE_WORK_MAX {
                let offset = (index - self.index_of(change.revision)) as u64;
                next = Some(Position { revision: change.revision, offset });
                break;
            }
            let is_wanted = query.keys.contains(&change.key)
                && query.user.as_deref().is_none_or(|user| {
                    Tenant::of(&change.user, change.login.as_ref()).matches_search(user)
                });
            let cost = if is_wanted { key_cost + CHANGE_WORK } else { key_cost };
            if !allows(cost as u64) {
                break;
            }
            work += key_cost;
            if is_wanted {
                changes.push(Change::of(change, query, now));
                bytes += changes.last().map_or(0, Change::bytes);
            }
        }

        let first_age_millis = self.get(0).map_or(0, |oldest| age(oldest, now));
        let step = (context.bytes_max / FREE_SPACE_STEPS).max(1);
        // `room` is the free space under the history's own memory limit, and `store_room` is the
        // free space under the memory limit of the whole store.
        let [room, store_room] = [context.bytes_max, context.free_bytes]
            .map(|bytes_max| self.headroom_from(start, bytes_max) / step * step);
        Ok(Changes { changes, next, last, first: self.first, first_age_millis, room, store_room })
    }

    /// Returns how many bytes the history can grow before the change at `index` is compacted.
    /// Compaction starts when the history reaches `bytes_max`, and drops the oldest changes until
    /// `bytes_max / FREED_DIVISOR` bytes are free.
    fn headroom_from(&self, index: usize, bytes_max: u64) -> u64 {
        let goal = bytes_max - bytes_max / FREED_DIVISOR;
        // The change is safe until a compaction begins, and also for as long as it lies within the
        // `goal` bytes that a compaction keeps.
        let until_compaction = bytes_max.saturating_sub(self.memory_from(0));
        until_compaction.max(goal.saturating_sub(self.memory_from(index)))
    }
}
