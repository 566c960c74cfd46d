//! Observes the leader of an election.

use super::lock::changed;
use super::origin::Origin;
use super::watch::WatchCursor;
use super::{KvClient, Retrying, candidates};
use crate::wire::client_request::{
    Event, Item, KeyRange, is_candidate, lock_prefix, queue_position,
};
use crate::wire::error::Failure;
use bytes::Bytes;

/// Watches an election for leader changes.
#[derive(Debug)]
pub struct Observer {
    name: Bytes,
    /// A watch on the election's keys, or `None` before the first read.
    changes: Option<WatchCursor>,
    /// The leader's key at the last read, or `None` if there was no leader.
    last: Option<Item>,
}

impl Observer {
    pub fn new(name: Bytes) -> Observer {
        Observer { name, changes: None, last: None }
    }

    /// Waits for a change in the election, except on the first call, which reads the current state
    /// immediately. Cancel safe.
    ///
    /// Returns the leader's key if the leader is new or has changed the key's value, and `None`
    /// otherwise. The key's create revision is the fencing token.
    pub async fn next(&mut self, cluster: &dyn KvClient) -> Result<Option<Item>, Failure> {
        self.next_or_vacancy(cluster).await.map(Option::flatten)
    }

    /// Like `next`, but returns `Some(None)` if there is no leader on the first call, or if the
    /// leader leaves without a successor.
    pub async fn next_or_vacancy(
        &mut self,
        cluster: &dyn KvClient,
    ) -> Result<Option<Option<Item>>, Failure> {
        let is_first = self.changes.is_none();
        let (leader, revision) = match &self.changes {
            None => candidates::leader(cluster, &self.name).await?,
            Some(changes) => {
                // Poll a copy, so that a cancelled call leaves the cursor where it was.
                changed(cluster, &mut changes.clone(), |event| self.may_change_leader(event))
                    .await?;
                candidates::leader(&Retrying(cluster), &self.name).await?
            }
        };
        let new_cursor = || WatchCursor::new(KeyRange::Prefix(lock_prefix(&self.name)), false);
        self.changes.get_or_insert_with(new_cursor).skip_to(revision + 1, Origin::of(cluster));

        let token_and_value = |item: &Item| (item.create_revision, item.value.clone());
        let is_new =
            self.last.as_ref().map(token_and_value) != leader.as_ref().map(token_and_value);
        self.last.clone_from(&leader);
        Ok((is_new || is_first).then_some(leader))
    }

    /// Returns whether `event` changes the leader's key, or puts a candidate at the queue's front.
    fn may_change_leader(&self, event: &Event) -> bool {
        let candidate = event.item.as_ref().filter(|item| is_candidate(&self.name, item));
        match &self.last {
            None => candidate.is_some(),
            Some(leader) => {
                leader.key == event.key
                    || candidate.is_some_and(|item| queue_position(item) < queue_position(leader))
            }
        }
    }
}
