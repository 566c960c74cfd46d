//! A copy of some keys that is always that of one revision, and follows the store.

use super::watch::{Follower, Pages};
use super::{Ask, is_passing, pause};
use crate::wire::client_request::{Event, Item, KeyRange};
use crate::wire::error::{Code, Failure};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// A node answers at least this often, so silence soon shows that none is reached.
pub(crate) const POLL_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Mirror {
    range: KeyRange,
    pub(crate) items: BTreeMap<Bytes, Item>,
    /// That of `items`; none until they are loaded.
    pub(crate) revision: Option<u64>,
    /// How long a node may hold the next poll.
    pub(crate) wait: Duration,
    source: Source,
}

#[derive(Debug)]
enum Source {
    /// With the keys of the pages so far.
    Loading(Pages, BTreeMap<Bytes, Item>),
    /// With the events of a revision that is larger than a page.
    Following(Follower, Vec<Event>),
}

impl Source {
    fn loading(range: &KeyRange) -> Source {
        Source::Loading(Pages::new(range.clone(), None), BTreeMap::new())
    }
}

/// With copies, or one key would keep the whole answer in memory that it came in.
fn entry(item: Item) -> (Bytes, Item) {
    let [key, value] = [&item.key, &item.value].map(|bytes| Bytes::copy_from_slice(bytes));
    (key.clone(), Item { key, value, ..item })
}

impl Mirror {
    pub(crate) fn new(range: KeyRange) -> Mirror {
        Mirror {
            source: Source::loading(&range),
            range,
            items: BTreeMap::new(),
            revision: None,
            wait: POLL_WAIT,
        }
    }

    /// Whether the keys are being read, at first or because the history was too short.
    pub(crate) fn is_loading(&self) -> bool {
        matches!(self.source, Source::Loading(..))
    }

    /// Takes in the next answer of a node, however long that takes. True if the keys were loaded,
    /// or have changed. Cancelling is safe.
    pub(crate) async fn next(&mut self, cluster: &impl Ask) -> Result<bool, Failure> {
        loop {
            match self.step(cluster).await {
                Err(failure) if failure.code == Code::Compacted => {
                    self.source = Source::loading(&self.range)
                }
                Err(failure) if is_passing(&failure) => cluster.tries_again(&failure),
                result => return result,
            }
            pause().await;
        }
    }

    async fn step(&mut self, cluster: &impl Ask) -> Result<bool, Failure> {
        match &mut self.source {
            Source::Loading(pages, loaded) => {
                if let Some(items) = pages.next(cluster).await? {
                    loaded.extend(items.into_iter().map(entry));
                    return Ok(false);
                }
                let is_new =
                    self.revision.replace(pages.revision).is_none() || self.items != *loaded;
                self.items = std::mem::take(loaded);
                let follower = Follower::new(self.range.clone(), pages.revision + 1, false);
                self.source = Source::Following(follower, Vec::new());
                Ok(is_new)
            }
            Source::Following(follower, events) => {
                events.extend(follower.next(cluster, self.wait).await?);
                let whole = events.partition_point(|event| event.revision <= follower.reached());
                for event in events.drain(..whole) {
                    self.items.remove(&event.key);
                    self.items.extend(event.item.map(entry));
                }
                self.revision = Some(follower.reached());
                Ok(whole > 0)
            }
        }
    }
}
