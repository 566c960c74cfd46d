//! Streams that report changes to keys (watches), and changes of the leader in an election.

use super::error::Error;
use super::kv::{Client, copy};
use futures::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use paxos_ssh_interface::command::words::recipe::WatchPlan;
use paxos_ssh_interface::recipes::observer::Observer;
use paxos_ssh_interface::recipes::watch::Watching;
use paxos_ssh_interface::wire::client_request::{Event, Item, KeyRange};
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Options for where a watch starts and what its events contain.
#[derive(Debug, Clone, Default)]
pub struct WatchOptions {
    from: Option<u64>,
    initial: bool,
    previous: bool,
}

impl WatchOptions {
    /// Starts the watch at `revision` instead of at the next change.
    #[must_use]
    pub fn from_revision(self, revision: u64) -> WatchOptions {
        WatchOptions { from: Some(revision), ..self }
    }

    /// Starts with a put event for each existing key, followed by all later changes without a gap.
    #[must_use]
    pub fn initial(self) -> WatchOptions {
        WatchOptions { initial: true, ..self }
    }

    /// Includes the key's previous value in each event.
    #[must_use]
    pub fn previous(self) -> WatchOptions {
        WatchOptions { previous: true, ..self }
    }
}

/// A stream of events. The stream fails over between nodes automatically, and waits while the
/// cluster is down. It ends after returning an error.
///
/// A node sends only a limited number of events ahead of the reader, so a stream that is not polled
/// does not keep growing in the background.
pub struct Watch<T = Event>(BoxStream<'static, Result<T, Error>>);

impl<T> Watch<T> {
    /// Returns the next item, without requiring an import of `StreamExt`. This method is cancel
    /// safe.
    pub async fn next(&mut self) -> Option<Result<T, Error>> {
        self.0.next().await
    }
}

impl<T> Stream for Watch<T> {
    type Item = Result<T, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl<T> fmt::Debug for Watch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

impl Client {
    /// Watches `keys` for changes. Each change is delivered exactly once and in order. The stream
    /// includes every change that is made after this call has returned.
    ///
    /// ```no_run
    /// # use paxos_ssh_client::{Client, Error};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// use paxos_ssh_client::{KeyRange, WatchOptions};
    ///
    /// let options = WatchOptions::default().initial();
    /// let mut events = client.watch(KeyRange::prefix("services/"), options).await?;
    /// while let Some(event) = events.next().await {
    ///     println!("{:?}", event?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Both this call and the stream can fail with [`Error::Denied`], or with [`Error::Compacted`]
    /// if the watch has fallen behind the oldest revision in the history, or if the cluster was
    /// replaced by a restore or a new deployment.
    pub async fn watch(&self, keys: KeyRange, options: WatchOptions) -> Result<Watch, Error> {
        let WatchOptions { from, initial, previous } = options;
        let plan = WatchPlan { keys, from, initial, previous, limit: None, progress: false };
        let mut watching = Watching::open(self, &plan).await?;
        let first = watching.next(self).await?.events;
        let rest = stream::try_unfold((self.clone(), watching), |(client, mut watching)| async {
            let events = watching.next(&client).await?.events;
            Ok::<_, Error>(Some((events, (client, watching))))
        });
        let pages = stream::iter([Ok(first)]).chain(rest);
        Ok(Watch(pages.map_ok(|events| stream::iter(events).map(Ok)).try_flatten().boxed()))
    }

    /// Returns a stream that yields an item each time the election `name` gets a new leader.
    ///
    /// The item has the leader's key and value. Its `create_revision` is the leader's fencing
    /// token. A very short-lived leader may be skipped.
    pub fn observe(&self, name: impl AsRef<[u8]>) -> Watch<Item> {
        let leaders = self.observe_with_vacancies(name);
        Watch(leaders.try_filter_map(|leader| std::future::ready(Ok(leader))).boxed())
    }

    /// Like `observe`, but also yields `None` each time the election is left without a leader. The
    /// first item is `None` if there is no leader when the stream starts.
    pub fn observe_with_vacancies(&self, name: impl AsRef<[u8]>) -> Watch<Option<Item>> {
        let state = (self.clone(), Observer::new(copy(name)));
        let leaders = stream::try_unfold(state, |(client, mut observer)| async {
            loop {
                if let Some(leader) = observer.next_or_vacancy(&client).await? {
                    return Ok(Some((leader, (client, observer))));
                }
            }
        });
        Watch(leaders.boxed())
    }
}
