//! Writes a small message into russh's queue from the caller's thread, past the task that is the
//! channel's writer. This saves waking that task for each request and each answer.
//!
//! A write of russh must not be cancelled: it would lose window for ever. So one that cannot finish
//! at once is left for the writer's task, and the shortcut is closed until it is done.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use russh::{ChannelId, ChannelMsg, ChannelWriteHalf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, mpsc};
use tokio::task::coop::unconstrained;

/// The longest message that takes the shortcut: it is encoded on a thread that has other work, and
/// fits into one SSH packet.
pub(crate) const SHORTCUT_BYTES_MAX: usize = 16 << 10;

type Writing = BoxFuture<'static, ()>;

/// A direct way into the queue of one channel.
pub(crate) struct Shortcut {
    write: Box<dyn Fn(Bytes) -> Writing + Send + Sync>,
    has_window: Box<dyn Fn() -> bool + Send + Sync>,
    state: Mutex<State>,
    was_left: Notify,
}

#[derive(Default)]
struct State {
    /// The shortcut is closed while this is above zero.
    holds: usize,
    /// A write that could not finish at once.
    left: Option<Writing>,
}

impl std::fmt::Debug for Shortcut {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shortcut").finish_non_exhaustive()
    }
}

impl Shortcut {
    /// A failed write is ignored: whoever reads the channel learns that it is gone.
    pub(super) fn to<M>(half: &Arc<ChannelWriteHalf<M>>) -> Shortcut
    where
        M: From<(ChannelId, ChannelMsg)> + Send + Sync + 'static,
    {
        let half = Arc::clone(half);
        Shortcut::new(move |bytes| {
            let half = Arc::clone(&half);
            Box::pin(async move { _ = half.data_bytes(bytes).await })
        })
    }

    /// The same, but closed unless the longest message would leave as much of the window again.
    pub(super) fn within_window<M>(half: &Arc<ChannelWriteHalf<M>>) -> Shortcut
    where
        M: From<(ChannelId, ChannelMsg)> + Send + Sync + 'static,
    {
        let (shortcut, half) = (Shortcut::to(half), Arc::clone(half));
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
            was_left: Notify::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Never waits. False if the bytes must go the usual way.
    pub(crate) fn try_write(&self, bytes: Bytes) -> bool {
        let mut state = self.lock();
        if state.holds > 0 || !(self.has_window)() {
            return false;
        }
        let mut writing = (self.write)(bytes);
        if unconstrained(&mut writing).now_or_never().is_none() {
            *state = State { holds: 1, left: Some(writing) };
            self.was_left.notify_one();
        }
        true
    }

    /// Closes the shortcut until as much is released: something goes the usual way.
    pub(crate) fn hold(&self, amount: usize) {
        self.lock().holds += amount;
    }

    pub(crate) fn release(&self, amount: usize) {
        self.lock().holds -= amount;
    }

    /// Finishes a write that was left. The writer's task calls this before each write of its own,
    /// too.
    pub(crate) async fn finish(&self) {
        let Some(writing) = self.lock().left.take() else { return };
        writing.await;
        self.release(1);
    }
}

/// The next item for a writer's task. Finishes what the shortcut leaves meanwhile.
pub(crate) async fn next_queued<T>(
    queue: &mut mpsc::Receiver<T>,
    shortcut: Option<&Shortcut>,
) -> Option<T> {
    let Some(shortcut) = shortcut else { return queue.recv().await };
    loop {
        tokio::select! {
            biased;
            item = queue.recv() => return item,
            () = shortcut.was_left.notified() => shortcut.finish().await,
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
        shortcut.was_left.notified().await;
        shortcut.finish().await;
        assert_eq!(written.recv().await.unwrap(), "b");
        shortcut.hold(2);
        assert!(!shortcut.try_write("d".into()));
        shortcut.release(2);
        assert!(shortcut.try_write("e".into()));
        assert_eq!(written.recv().await.unwrap(), "e");
    }
}
