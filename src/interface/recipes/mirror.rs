//! Maintains a local copy of a key range by watching the store. The copy always reflects a single
//! revision.

use super::watch::{Pages, WatchCursor};
use super::{KvClient, is_transient, pause};
use crate::wire::client_request::{Event, Item, KeyRange};
use crate::wire::error::{Code, Failure, Reason};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long, by default, a node may hold a watch request open while there are no changes. A
/// reachable node thus responds at least this often, so an outage is detected quickly.
pub const POLL_WAIT: Duration = Duration::from_secs(2);

/// A local copy of the keys in `range`.
#[derive(Debug)]
pub struct Mirror {
    range: KeyRange,
    pub items: BTreeMap<Bytes, Item>,
    /// The revision of `items`, or `None` until the first load completes.
    pub revision: Option<u64>,
    /// The long-poll duration for the next request.
    pub wait: Duration,
    source: Source,
}

/// Where the next update of the copy comes from.
#[derive(Debug)]
enum Source {
    /// Reading the range. Holds the keys received so far.
    Loading(Pages, BTreeMap<Bytes, Item>),
    /// Watching for changes. The events of one revision may arrive in several responses, and are
    /// held in the vector until the revision is complete.
    Following(WatchCursor, Vec<Event>),
}

impl Source {
    fn loading(range: &KeyRange) -> Source {
        Source::Loading(Pages::new(range.clone(), None), BTreeMap::new())
    }
}

/// Builds a map entry. Copies the key and value, because a slice would keep the whole response
/// buffer alive.
fn entry(item: Item) -> (Bytes, Item) {
    let [key, value] = [&item.key, &item.value].map(|bytes| Bytes::copy_from_slice(bytes));
    (key.clone(), Item { key, value, ..item })
}

impl Mirror {
    pub fn new(range: KeyRange) -> Mirror {
        Mirror {
            source: Source::loading(&range),
            range,
            items: BTreeMap::new(),
            revision: None,
            wait: POLL_WAIT,
        }
    }

    /// Returns whether the range is being loaded, either initially or after a compaction.
    pub fn is_loading(&self) -> bool {
        matches!(self.source, Source::Loading(..))
    }

    /// Waits for the next response from the cluster and applies it, retrying during outages.
    /// Returns true if this call completed the first load or changed any key. Cancel safe.
    pub async fn next(&mut self, cluster: &dyn KvClient) -> Result<bool, Failure> {
        loop {
            match self.step(cluster).await {
                Err(failure) if matches!(failure.code, Code::Compacted | Code::FutureRevision) => {
                    self.source = Source::loading(&self.range);
                    if let Some(reason @ Reason::Replaced) = failure.reason {
                        cluster.warn(&format!("{}; reading the keys again", reason.words())).await;
                    }
                }
                // `BadSettings` can mean outdated credentials. Treat it like an outage: keep the
                // local copy, and retry until the credentials are replaced.
                Err(failure) if is_transient(&failure) || failure.code == Code::BadSettings => {
                    cluster.on_retry(&failure);
                }
                result => return result,
            }
            pause().await;
        }
    }

    /// Makes one request and applies the response. Returns the same value as `next`.
    async fn step(&mut self, cluster: &dyn KvClient) -> Result<bool, Failure> {
        match &mut self.source {
            Source::Loading(pages, loaded) => {
                if let Some(items) = pages.next(cluster).await? {
                    loaded.extend(items.into_iter().map(entry));
                    return Ok(false);
                }
                let is_new =
                    self.revision.replace(pages.revision).is_none() || self.items != *loaded;
                self.items = std::mem::take(loaded);
                let mut cursor = WatchCursor::new(self.range.clone(), false);
                cursor.skip_to(pages.revision + 1, pages.origin);
                self.source = Source::Following(cursor, Vec::new());
                Ok(is_new)
            }
            Source::Following(cursor, events) => {
                events.extend(cursor.next(cluster, self.wait).await?);
                let complete_events =
                    events.partition_point(|event| event.revision <= cursor.reached());
                for event in events.drain(..complete_events) {
                    self.items.remove(&event.key);
                    self.items.extend(event.item.map(entry));
                }
                self.revision = Some(cursor.reached());
                Ok(complete_events > 0)
            }
        }
    }
}
