//! A whole copy of a prefix, which changes by revisions.

use super::error::Error;
use super::kv::Client;
use crate::recipes::mirror::{Mirror, POLL_WAIT};
use crate::wire::client_request::{Item, KeyRange};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A view is cut off after this long without an answer: time enough to leave a node that hangs.
const SILENCE_MAX: Duration = POLL_WAIT.saturating_mul(4);

/// The keys under a prefix, as they were at one revision: never a part of a transaction. It moves
/// on only in [`View::changed`], and outlasts outages and compactions.
#[derive(Debug)]
pub struct View {
    client: Client,
    mirror: Box<Mirror>,
    /// The time in calls since the last answer.
    waited: Duration,
    is_cut_off: bool,
}

/// Adds its lifetime to a sum, also in a call that is cancelled.
struct Stopwatch<'a>(&'a mut Duration, Instant);

impl Drop for Stopwatch<'_> {
    fn drop(&mut self) {
        *self.0 += self.1.elapsed();
    }
}

impl View {
    /// By their keys. It is also empty until it [is loaded](View::is_loaded).
    pub fn items(&self) -> &BTreeMap<Bytes, Item> {
        &self.mirror.items
    }

    /// The revision that it shows; none until it is loaded.
    pub fn revision(&self) -> Option<u64> {
        self.mirror.revision
    }

    /// Whether it has read the keys once.
    pub fn is_loaded(&self) -> bool {
        self.revision().is_some()
    }

    /// Whether no node with a leader has answered for eight seconds. It keeps what it had.
    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// Waits until it is loaded, its keys have changed, or it is cut off or in touch again.
    /// Cancelling is safe.
    ///
    /// # Errors
    /// [`Error::Denied`].
    pub async fn changed(&mut self) -> Result<(), Error> {
        loop {
            self.mirror.wait = POLL_WAIT.saturating_sub(self.waited);
            let next = Box::pin(self.mirror.next(&self.client));
            let left = SILENCE_MAX.saturating_sub(self.waited);
            let stopwatch = Stopwatch(&mut self.waited, Instant::now());
            let answer = if self.is_cut_off { Ok(next.await) } else { timeout(left, next).await };
            drop(stopwatch);
            let Ok(answer) = answer else {
                self.is_cut_off = true;
                return Ok(());
            };
            self.waited = Duration::ZERO;
            let has_changed = answer?;
            if (!self.mirror.is_loading() && std::mem::take(&mut self.is_cut_off)) || has_changed {
                return Ok(());
            }
        }
    }
}

impl Client {
    /// A view of all keys under a prefix. It is loaded by its first [`View::changed`].
    pub fn view(&self, prefix: impl AsRef<[u8]>) -> View {
        let mirror = Box::new(Mirror::new(KeyRange::prefix(prefix)));
        View { client: self.clone(), mirror, waited: Duration::ZERO, is_cut_off: false }
    }
}
