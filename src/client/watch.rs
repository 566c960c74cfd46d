//! Watches and the leaders of an election, as streams.

use super::error::Error;
use super::kv::{Client, copy};
use crate::recipes::lock::Observer;
use crate::recipes::watch::Watching;
use crate::wire::client_request::{Event, Item, KeyRange};
use crate::wire::words::recipe::WatchPlan;
use futures::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

/// How a watch begins, and what its events hold.
#[derive(Debug, Clone, Default)]
pub struct WatchOptions {
    from: Option<u64>,
    initial: bool,
    previous: bool,
}

impl WatchOptions {
    /// Begins with the changes of this revision, and not with the next change.
    #[must_use]
    pub fn from_revision(self, revision: u64) -> WatchOptions {
        WatchOptions { from: Some(revision), ..self }
    }

    /// First gives the keys as they are, as puts, with no gap to the changes after them.
    #[must_use]
    pub fn initial(self) -> WatchOptions {
        WatchOptions { initial: true, ..self }
    }

    /// Events have what their key held before.
    #[must_use]
    pub fn previous(self) -> WatchOptions {
        WatchOptions { previous: true, ..self }
    }
}

/// A stream that goes on at another node by itself, and waits while the cluster is down. It ends
/// after an error. Nothing is buffered while it is not polled.
pub struct Watch<T = Event>(BoxStream<'static, Result<T, Error>>);

impl<T> Watch<T> {
    /// The next item, without the need for a trait of streams. Cancelling is safe.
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
    /// Follows the changes of some keys: in order, without a gap, and each once. The stream has
    /// every change that is made after this call has returned.
    ///
    /// ```no_run
    /// # use paxos_ssh::client::{Client, Error};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// use paxos_ssh::client::{KeyRange, WatchOptions};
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
    /// Here or in the stream: [`Error::Denied`], and [`Error::Compacted`] for a watch that is
    /// further behind than the history reaches.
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

    /// Follows the leader of an election: its key, with its value. Its token is the key's create
    /// revision. A leader that is gone again at once may be left out.
    pub fn observe(&self, name: impl AsRef<[u8]>) -> Watch<Item> {
        let leaders = self.observe_with_vacancies(name);
        Watch(leaders.try_filter_map(|leader| std::future::ready(Ok(leader))).boxed())
    }

    /// The same, and `None` when there is no leader, also at first.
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
