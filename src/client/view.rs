//! A local copy of all keys under a prefix, kept up to date by a watch.

use super::error::Error;
use super::kv::Client;
use bytes::Bytes;
use paxos_ssh_interface::recipes::mirror::{Mirror, POLL_WAIT};
use paxos_ssh_interface::wire::client_request::{Item, KeyRange};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A view counts as disconnected after this long without a response. This allows enough time to
/// fail over from a hung node.
const SILENCE_MAX: Duration = POLL_WAIT.saturating_mul(4);

/// A local copy of the keys under a prefix. It always reflects a single revision, so it never shows
/// part of a transaction. It is updated only during calls to [`View::changed`].
///
/// The view recovers automatically after an outage or a compaction. It also recovers if the cluster
/// is restored from a backup, or is replaced by a newly deployed cluster.
#[derive(Debug)]
pub struct View {
    client: Client,
    mirror: Box<Mirror>,
    /// The total time spent waiting in `changed` since the last response.
    waited: Duration,
    is_cut_off: bool,
}

/// Adds the elapsed time to `View::waited` when dropped. The time spent in `View::changed` is thus
/// recorded even if the caller cancels that future.
struct Stopwatch<'a>(&'a mut Duration, Instant);

impl Drop for Stopwatch<'_> {
    fn drop(&mut self) {
        *self.0 += self.1.elapsed();
    }
}

impl View {
    /// Returns the items, indexed by key. The map is empty until the view [is
    /// loaded](View::is_loaded).
    pub fn items(&self) -> &BTreeMap<Bytes, Item> {
        &self.mirror.items
    }

    /// Returns the revision that the view reflects, or `None` if it is not loaded yet.
    pub fn revision(&self) -> Option<u64> {
        self.mirror.revision
    }

    /// Returns whether the initial read of the keys has completed.
    pub fn is_loaded(&self) -> bool {
        self.revision().is_some()
    }

    /// Returns whether the view is disconnected, which means that `changed` has waited eight
    /// seconds without a response. Only responses from nodes that know the current leader count. A
    /// disconnected view keeps its last contents.
    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// Waits until the view finishes loading, its keys change, or it disconnects or reconnects.
    /// This method is cancel safe.
    ///
    /// # Errors
    /// [`Error::Denied`] without permission to read the prefix.
    pub async fn changed(&mut self) -> Result<(), Error> {
        loop {
            // Count the time spent in cancelled calls. Otherwise a caller that cancels often would
            // restart the poll each time, and never see a response.
            self.mirror.wait = POLL_WAIT.saturating_sub(self.waited);
            let next = Box::pin(self.mirror.next(&self.client));
            let left = SILENCE_MAX.saturating_sub(self.waited);
            let stopwatch = Stopwatch(&mut self.waited, Instant::now());
            let result = if self.is_cut_off { Ok(next.await) } else { timeout(left, next).await };
            drop(stopwatch);
            let Ok(result) = result else {
                self.is_cut_off = true;
                return Ok(());
            };
            self.waited = Duration::ZERO;
            let has_changed = result?;
            // A disconnected view counts as reconnected only once it has finished loading.
            let has_reconnected = !self.mirror.is_loading() && std::mem::take(&mut self.is_cut_off);
            if has_reconnected || has_changed {
                return Ok(());
            }
        }
    }
}

impl Client {
    /// Creates a view of all keys under `prefix`. The first call to [`View::changed`] loads it.
    pub fn view(&self, prefix: impl AsRef<[u8]>) -> View {
        let mirror = Box::new(Mirror::new(KeyRange::prefix(prefix)));
        View { client: self.clone(), mirror, waited: Duration::ZERO, is_cut_off: false }
    }
}
