//! The input of a session: a bounded buffer whose fullness is told to the sender.

use super::session::Life;
use crate::tenants::holdings::{ConnectionBudget, Reservation};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// Input that waits for its reader before the sender is held back. A batch's reader takes far less
/// per turn, so it is never short of input.
pub(super) const STDIN_HIGH_WATER_BYTES: usize = 256 << 10;

/// Input that waits for its reader at most. Holding back leaves room for all that the sender was
/// allowed to send until then; only one that ignores its window gets here, and its channel is
/// closed.
pub(super) const STDIN_BYTES_MAX: usize = 4 << 20;

/// Memory of a piece of input beside its bytes.
const STDIN_PIECE_BYTES: usize = 64;

/// How long the end of a client's input may be followed by the end of its channel and mean that the
/// client was killed. When an `ssh` dies that shares the connection of another, the other one ends
/// its input and closes its channel, in one packet; a client that is well waits for its answer.
const CLOSE_BEHIND_END: Duration = Duration::from_millis(3);

#[derive(Debug, Default)]
struct Inflow {
    pieces: VecDeque<Bytes>,
    bytes: usize,
    ended: bool,
    /// The input is not read: what arrives is dropped.
    unread: bool,
    /// See [`Stdin::set_raw`].
    is_raw: bool,
    /// See [`Stdin::divert`].
    sink: Option<Sink>,
    held: Reservation,
}

/// Answers how many of the bytes it took.
type Take = dyn FnMut(&[u8]) -> usize + Send;

struct Sink(Box<Take>);

impl std::fmt::Debug for Sink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sink")
    }
}

#[derive(Debug, Default)]
struct InflowShared {
    inflow: Mutex<Inflow>,
    arrived: Notify,
    /// Told when the reader took something, or will take nothing more.
    taken: Notify,
    /// Copy of `bytes`, to be looked at without the lock.
    waiting: AtomicUsize,
}

impl InflowShared {
    fn lock(&self) -> std::sync::MutexGuard<'_, Inflow> {
        // A panic in a sink must end only its connection.
        self.inflow.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Follows each change of the waiting input.
    fn count(&self, inflow: &mut Inflow) {
        self.waiting.store(inflow.bytes, Ordering::Relaxed);
        inflow.held.set(inflow.bytes + inflow.pieces.len() * STDIN_PIECE_BYTES);
    }

    fn end(&self) {
        self.lock().ended = true;
        self.arrived.notify_one();
    }
}

/// What the client sends. Dropping it throws away what still comes.
#[derive(Debug)]
pub struct Stdin(Arc<InflowShared>);

impl Stdin {
    /// The next bytes, or `None` at the end of input (or when the client is gone). Cancelling is
    /// safe.
    pub async fn next(&mut self) -> Option<Bytes> {
        loop {
            let arrived = self.0.arrived.notified();
            {
                let mut inflow = self.0.lock();
                if let Some(piece) = inflow.pieces.pop_front() {
                    inflow.bytes -= piece.len();
                    self.0.count(&mut inflow);
                    self.0.taken.notify_one();
                    return Some(piece);
                }
                if inflow.ended {
                    return None;
                }
            }
            arrived.await;
        }
    }

    #[cfg(test)]
    pub(super) fn waiting_bytes(&self) -> usize {
        self.0.waiting.load(Ordering::Relaxed)
    }

    /// From now on a terminal hands over each key as it is pressed, without an echo.
    pub(crate) fn set_raw(&self) {
        self.0.lock().is_raw = true;
    }

    /// From now on `sink` gets the input where it arrives, in the connection's loop, so it must not
    /// wait. It answers how many bytes it took. What it leaves is kept as ever, with all that
    /// follows, until [`Stdin::resume`].
    pub(crate) fn divert(&self, sink: impl FnMut(&[u8]) -> usize + Send + 'static) {
        self.0.lock().sink = Some(Sink(Box::new(sink)));
    }

    /// Offers the sink what it has left. Answers whether the input has ended and all is taken.
    pub(crate) fn resume(&self) -> bool {
        let inflow = &mut *self.0.lock();
        while let (Some(Sink(sink)), Some(piece)) = (&mut inflow.sink, inflow.pieces.front_mut()) {
            let taken = sink(piece);
            *piece = piece.slice(taken..);
            let is_taken = inflow.pieces.pop_front_if(|piece| piece.is_empty()).is_some();
            inflow.bytes -= taken;
            self.0.count(inflow);
            self.0.taken.notify_one();
            if !is_taken {
                break;
            }
        }
        inflow.ended && inflow.pieces.is_empty()
    }

    /// Resolves when the input ends, or the sink leaves some of it. Cancelling is safe.
    pub(crate) async fn changed(&self) {
        self.0.arrived.notified().await;
    }
}

impl Drop for Stdin {
    fn drop(&mut self) {
        let mut inflow = self.0.lock();
        inflow.unread = true;
        inflow.sink = None;
        inflow.pieces.clear();
        inflow.bytes = 0;
        self.0.count(&mut inflow);
        self.0.taken.notify_one();
    }
}

/// More input came than may wait: the sender ignores what it was allowed to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StdinOverflow;

/// The sending end of a [`Stdin`].
#[derive(Debug)]
pub(crate) struct StdinFeed(Arc<InflowShared>);

impl StdinFeed {
    pub(crate) fn push(&self, mut piece: &[u8]) -> Result<(), StdinOverflow> {
        let mut inflow = self.0.lock();
        if inflow.unread || inflow.ended || piece.is_empty() {
            return Ok(());
        }
        if inflow.pieces.is_empty()
            && let Some(Sink(sink)) = &mut inflow.sink
        {
            piece = &piece[sink(piece)..];
            if piece.is_empty() {
                return Ok(());
            }
        }
        if inflow.bytes + piece.len() > STDIN_BYTES_MAX {
            return Err(StdinOverflow);
        }
        inflow.pieces.push_back(Bytes::copy_from_slice(piece));
        inflow.bytes += piece.len();
        self.0.count(&mut inflow);
        drop(inflow);
        self.0.arrived.notify_one();
        Ok(())
    }

    pub(crate) fn end(&self) {
        self.0.end();
    }

    /// Ends the input, unless the client closes its channel right behind the end: then it was
    /// killed, and what came is no whole input. See [`CLOSE_BEHIND_END`].
    pub(super) fn end_unless_closed(&self, life: Life) {
        let shared = Arc::clone(&self.0);
        tokio::spawn(async move {
            // The input of a closed channel ends with this feed, after the reader was told.
            if tokio::time::timeout(CLOSE_BEHIND_END, life.closed()).await.is_err() {
                shared.end();
            }
        });
    }

    pub(super) fn is_raw(&self) -> bool {
        self.0.lock().is_raw
    }

    pub(super) fn raw_mode(&self) -> RawMode {
        RawMode(Arc::clone(&self.0))
    }

    /// Waits until the reader has taken all but so many bytes.
    pub(super) async fn taken_but(&self, bytes: usize) {
        while self.0.waiting.load(Ordering::Relaxed) > bytes {
            self.0.taken.notified().await;
        }
    }

    /// Whether the sender should be held back.
    pub(super) fn is_clogged(&self) -> bool {
        self.0.waiting.load(Ordering::Relaxed) > STDIN_HIGH_WATER_BYTES
    }

    /// Waits until it is not clogged any more.
    pub(super) async fn unclogged(&self) {
        loop {
            let taken = self.0.taken.notified();
            if !self.is_clogged() {
                return;
            }
            taken.await;
        }
    }
}

impl Drop for StdinFeed {
    fn drop(&mut self) {
        self.end();
    }
}

/// Tells whether [`Stdin::set_raw`] was called.
pub(super) struct RawMode(Arc<InflowShared>);

impl RawMode {
    pub(super) fn is_set(&self) -> bool {
        self.0.lock().is_raw
    }
}

pub(super) fn stdin(holder: &ConnectionBudget) -> (StdinFeed, Stdin) {
    let shared = Arc::new(InflowShared::default());
    shared.lock().held = holder.hold(0);
    (StdinFeed(shared.clone()), Stdin(shared))
}
