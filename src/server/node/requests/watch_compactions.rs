//! Briefly keeps compacted changes that open watches have not read yet.
//!
//! Even a watch whose client keeps up is slightly behind the current revision, because the node
//! delays events to batch them, and the client needs a round trip to poll again. Without the kept
//! changes, a compaction at the current revision would cancel such a watch.

use paxos_ssh_core::store::events::{EventQuery, Events, SortedRuns};
use paxos_ssh_core::store::history::History;
use paxos_ssh_core::store::history::key_order::KeyOrder;
use std::collections::VecDeque;
use std::time::Duration;

/// How long compacted changes are kept. A client that needs longer to poll does not keep up.
const KEPT_FOR: Duration = Duration::from_secs(1);

/// The limit on the memory of all kept changes. Copying this much takes about a millisecond.
const BYTES_MAX: u64 = 2 << 20;

/// Each copy counts as at least this large, because it allocates room for many changes.
const COPY_BYTES_MIN: u64 = 16 << 10;

/// The unread changes that one compaction has removed.
struct Removed {
    changes: History,
    /// The first revision that remained in the history after the compaction.
    end: u64,
    bytes: u64,
    /// When the changes are dropped. It is set on the next tick.
    until: Option<Duration>,
}

#[derive(Default)]
pub(super) struct CompactedChanges {
    removed: VecDeque<Removed>,
    /// The first revision of the history when it was last seen.
    first: u64,
}

impl CompactedChanges {
    /// If `history` was compacted since the last call, copies the removed changes that a watch may
    /// still need. `unread` returns the lowest revision that some watch has not read.
    #[inline]
    pub(super) fn follow(&mut self, history: &History, unread: impl FnOnce() -> u64) {
        let before = std::mem::replace(&mut self.first, history.first());
        let end = history.first();
        if end <= before {
            return;
        }
        let first = unread().max(before);
        if first < end {
            let (changes, bytes) = history.copy_compacted(first, BYTES_MAX);
            let bytes = bytes.max(COPY_BYTES_MIN);
            self.removed.push_back(Removed { changes, end, bytes, until: None });
            while self.removed.iter().map(|it| it.bytes).sum::<u64>() > BYTES_MAX {
                self.removed.pop_front();
            }
        }
    }

    pub(super) fn expire(&mut self, now: Duration) {
        self.removed.retain_mut(|it| now < *it.until.get_or_insert(now + KEPT_FOR));
    }

    /// Reads a page of events, if the changes at the query's position are kept here. Also returns
    /// the work done.
    pub(super) fn events(&self, query: &EventQuery<'_>) -> Option<(Events, usize)> {
        let Removed { changes, end, .. } =
            self.removed.iter().find(|it| query.from.revision < it.end)?;
        let query = EventQuery { last: query.last.min(end - 1), ..*query };
        let is_kept = query.from.revision >= changes.first();
        let runs = SortedRuns::default();
        let mut order = KeyOrder::default();
        if is_kept { changes.events(&query, &runs, &mut order).ok() } else { None }
    }
}
