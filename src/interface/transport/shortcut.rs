//! A fast path for writing small messages to an SSH channel. Normally a message is queued for the
//! channel's writer task, which passes it to russh. The *shortcut* passes it to russh directly from
//! the caller's thread. This avoids waking the writer task for every request and response.
//!
//! A direct write may be unable to complete immediately. It cannot simply be cancelled, because
//! russh would never give back the part of the SSH flow-control window that the write has taken.
//! The writer task therefore finishes such a write, and the shortcut is disabled until then.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use russh::{ChannelId, ChannelMsg, ChannelWriteHalf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, mpsc};
use tokio::task::coop::unconstrained;

/// The size limit for messages that use the shortcut. It keeps encoding cheap for the calling
/// thread, and ensures that the message fits into one SSH packet.
pub const SHORTCUT_BYTES_MAX: usize = 16 << 10;

type Writing = BoxFuture<'static, ()>;

/// Writes directly to one channel.
pub struct Shortcut {
    write: Box<dyn Fn(Bytes) -> Writing + Send + Sync>,
    /// Returns whether enough of the flow-control window is available for a direct write.
    has_window: Box<dyn Fn() -> bool + Send + Sync>,
    state: Mutex<State>,
    has_unfinished: Notify,
}

#[derive(Default)]
struct State {
    /// The shortcut is disabled while this count is above zero.
    holds: usize,
    /// An incomplete write that the writer task must finish.
    unfinished: Option<Writing>,
}

impl std::fmt::Debug for Shortcut {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shortcut").finish_non_exhaustive()
    }
}

impl Shortcut {
    /// Creates a shortcut to a channel. Write errors are ignored: they mean that the channel has
    /// closed, and the task that reads from the channel handles that.
    pub fn to<M>(half: &Arc<ChannelWriteHalf<M>>) -> Shortcut
    where
        M: From<(ChannelId, ChannelMsg)> + Send + Sync + 'static,
    {
        let half = Arc::clone(half);
        Shortcut::new(move |bytes| {
            let half = Arc::clone(&half);
            Box::pin(async move { _ = half.data_bytes(bytes).await })
        })
    }

    /// Creates a shortcut that never uses up the channel's SSH flow-control window. It accepts a
    /// message only while at least twice `SHORTCUT_BYTES_MAX` of the window is available.
    pub fn within_window<M>(half: &Arc<ChannelWriteHalf<M>>) -> Shortcut
    where
        M: From<(ChannelId, ChannelMsg)> + Send + Sync + 'static,
    {
        let shortcut = Shortcut::to(half);
        let half = Arc::clone(half);
        let window = move || unconstrained(half.writable_packet_size()).now_or_never();
        Shortcut {
            has_window: Box::new(move || window() >= Some(2 * SHORTCUT_BYTES_MAX)),
            ..shortcut
        }
    }

    fn new(write: impl Fn(Bytes) -> Writing + Send + Sync + 'static) -> Shortcut {
        Shortcut {
            write: Box::new(write),
            has_window: Box::new(|| true),
            state: Mutex::default(),
            has_unfinished: Notify::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes `bytes` without waiting. Returns `false` if the caller must queue them for the writer
    /// task instead.
    pub fn try_write(&self, bytes: Bytes) -> bool {
        let mut state = self.lock();
        if state.holds > 0 || !(self.has_window)() {
            return false;
        }
        let mut writing = (self.write)(bytes);
        // Poll the write once. `unconstrained` keeps Tokio from forcing it to yield.
        if unconstrained(&mut writing).now_or_never().is_none() {
            *state = State { holds: 1, unfinished: Some(writing) };
            self.has_unfinished.notify_one();
        }
        true
    }

    /// Disables the shortcut until `release` has been called with the same total `amount`. Call
    /// this when queueing data for the writer task, so that a direct write cannot overtake that
    /// data.
    pub fn hold(&self, amount: usize) {
        self.lock().holds += amount;
    }

    pub fn release(&self, amount: usize) {
        self.lock().holds -= amount;
    }

    /// Finishes the incomplete write, if there is one. The writer task must call this before each
    /// of its own writes.
    pub async fn finish(&self) {
        let Some(writing) = self.lock().unfinished.take() else { return };
        writing.await;
        self.release(1);
    }
}

/// Returns the next item in a writer task's queue. While waiting, it finishes any incomplete writes
/// of the shortcut.
pub async fn next_queued<T>(
    queue: &mut mpsc::Receiver<T>,
    shortcut: Option<&Shortcut>,
) -> Option<T> {
    let Some(shortcut) = shortcut else { return queue.recv().await };
    loop {
        tokio::select! {
            biased;
            item = queue.recv() => return item,
            () = shortcut.has_unfinished.notified() => shortcut.finish().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_that_cannot_finish_is_left_for_the_writer_and_nothing_overtakes_it() {
        let (sender, mut written) = mpsc::channel(1);
        let shortcut = Shortcut::new(move |bytes| {
            let sender = sender.clone();
            Box::pin(async move { sender.send(bytes).await.unwrap() })
        });
        assert!(shortcut.try_write("a".into()) && shortcut.try_write("b".into()));
        assert!(!shortcut.try_write("c".into()));
        assert_eq!(written.recv().await.unwrap(), "a");
        shortcut.has_unfinished.notified().await;
        shortcut.finish().await;
        assert_eq!(written.recv().await.unwrap(), "b");
        shortcut.hold(2);
        assert!(!shortcut.try_write("d".into()));
        shortcut.release(2);
        assert!(shortcut.try_write("e".into()));
        assert_eq!(written.recv().await.unwrap(), "e");
    }
}
