//! A session's standard input: a bounded buffer that applies backpressure to the client.

use super::session::Lifecycle;
use crate::tenants::buffers::ConnectionBudget;
use crate::tenants::memory::Charge;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// Backpressure starts when more than this much input is unread. The amount is large enough to keep
/// `paxos batch` busy until the client resumes sending.
pub(super) const STDIN_HIGH_WATER_BYTES: usize = 256 << 10;

/// The hard limit on unread input. It leaves space for all data that a client may still send after
/// backpressure starts. Only a client that ignores its SSH window reaches this limit, and its
/// channel is then closed.
pub(super) const STDIN_BYTES_MAX: usize = 4 << 20;

/// The memory overhead of one buffered chunk.
const CHUNK_OVERHEAD_BYTES: usize = 64;

/// The least time between a client's EOF and the end of its input. If a whole pipeline is killed,
/// `ssh` may see the end of the pipe a moment before it dies itself.
const EOF_DELAY_MIN: Duration = Duration::from_millis(3);

#[derive(Debug, Default)]
struct InputBuffer {
    chunks: VecDeque<Bytes>,
    bytes: usize,
    ended: bool,
    /// Whether the reader has been dropped, in which case further input is discarded.
    reader_dropped: bool,
    /// See [`Stdin::set_raw`].
    is_raw: bool,
    /// See [`Stdin::divert`].
    sink: Option<Sink>,
    /// Charges the buffered input to the connection's memory budget.
    held: Charge,
}

/// A function that consumes input and returns the number of bytes that it consumed.
type Take = dyn FnMut(&[u8]) -> usize + Send;

struct Sink(Box<Take>);

impl std::fmt::Debug for Sink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sink")
    }
}

#[derive(Debug, Default)]
struct SharedInput {
    buffer: Mutex<InputBuffer>,
    arrived: Notify,
    /// Notified when the reader consumes input or is dropped.
    taken: Notify,
    /// A copy of `InputBuffer::bytes` that can be read without the lock.
    waiting: AtomicUsize,
}

impl SharedInput {
    fn lock(&self) -> std::sync::MutexGuard<'_, InputBuffer> {
        // The callback of `Stdin::divert` runs under this lock. Ignore poisoning, so that a panic
        // in the callback affects only its own connection.
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates `waiting` and the memory accounting. Call this after every change to the buffer.
    fn count(&self, buffer: &mut InputBuffer) {
        self.waiting.store(buffer.bytes, Ordering::Relaxed);
        buffer.held.set(buffer.bytes + buffer.chunks.len() * CHUNK_OVERHEAD_BYTES);
    }

    fn end(&self) {
        self.lock().ended = true;
        self.arrived.notify_one();
    }
}

/// Reads the client's input. Once this is dropped, further input is discarded.
#[derive(Debug)]
pub struct Stdin(Arc<SharedInput>);

impl Stdin {
    /// Returns the next chunk, or `None` at EOF or after the client disconnects. This method is
    /// cancel safe.
    pub async fn next(&mut self) -> Option<Bytes> {
        loop {
            let arrived = self.0.arrived.notified();
            {
                let mut buffer = self.0.lock();
                if let Some(chunk) = buffer.chunks.pop_front() {
                    buffer.bytes -= chunk.len();
                    self.0.count(&mut buffer);
                    self.0.taken.notify_one();
                    return Some(chunk);
                }
                if buffer.ended {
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

    /// Switches the terminal to raw mode, in which each keystroke is delivered immediately and is
    /// not echoed.
    pub fn set_raw(&self) {
        self.0.lock().is_raw = true;
    }

    /// Passes future input directly to the callback `sink`, which returns the number of bytes that
    /// it consumed. `sink` runs in the connection's event loop and must not block.
    ///
    /// If `sink` consumes only part of a chunk, the rest is buffered. All later input is then
    /// buffered too, until [`Stdin::resume`] is called.
    pub fn divert(&self, sink: impl FnMut(&[u8]) -> usize + Send + 'static) {
        self.0.lock().sink = Some(Sink(Box::new(sink)));
    }

    /// Passes buffered input to the sink. Returns `true` if the input has reached EOF and has been
    /// fully consumed.
    pub fn resume(&self) -> bool {
        let buffer = &mut *self.0.lock();
        while let (Some(Sink(sink)), Some(chunk)) = (&mut buffer.sink, buffer.chunks.front_mut()) {
            let taken = sink(chunk);
            *chunk = chunk.slice(taken..);
            let is_taken = buffer.chunks.pop_front_if(|chunk| chunk.is_empty()).is_some();
            buffer.bytes -= taken;
            self.0.count(buffer);
            self.0.taken.notify_one();
            if !is_taken {
                break;
            }
        }
        buffer.ended && buffer.chunks.is_empty()
    }

    /// Waits until EOF, or until input is buffered because the sink did not consume it. This method
    /// is cancel safe.
    pub async fn changed(&self) {
        self.0.arrived.notified().await;
    }
}

impl Drop for Stdin {
    fn drop(&mut self) {
        let mut buffer = self.0.lock();
        buffer.reader_dropped = true;
        buffer.sink = None;
        buffer.chunks.clear();
        buffer.bytes = 0;
        self.0.count(&mut buffer);
        self.0.taken.notify_one();
    }
}

/// The input buffer overflowed because the client ignored flow control.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StdinOverflow;

/// The sending end of a [`Stdin`].
#[derive(Debug)]
pub(crate) struct StdinFeed(Arc<SharedInput>);

impl StdinFeed {
    pub(crate) fn push(&self, mut chunk: &[u8]) -> Result<(), StdinOverflow> {
        let mut buffer = self.0.lock();
        if buffer.reader_dropped || buffer.ended || chunk.is_empty() {
            return Ok(());
        }
        // Pass the chunk straight to the sink, unless it would overtake buffered input.
        if buffer.chunks.is_empty()
            && let Some(Sink(sink)) = &mut buffer.sink
        {
            chunk = &chunk[sink(chunk)..];
            if chunk.is_empty() {
                return Ok(());
            }
        }
        if buffer.bytes + chunk.len() > STDIN_BYTES_MAX {
            return Err(StdinOverflow);
        }
        buffer.chunks.push_back(Bytes::copy_from_slice(chunk));
        buffer.bytes += chunk.len();
        self.0.count(&mut buffer);
        drop(buffer);
        self.0.arrived.notify_one();
        Ok(())
    }

    pub(crate) fn end(&self) {
        self.0.end();
    }

    /// Signals EOF once the client has answered a ping that was sent after its EOF, unless the
    /// channel has closed by then. `answer` is false if the connection ends first.
    ///
    /// EOF alone does not prove that the input is complete. When an `ssh` process that uses
    /// `ControlMaster` is killed, the master process also sends EOF, and closes the channel before
    /// it reads another message. A healthy client keeps the channel open, to wait for the response.
    /// A client that never answers is like one that never sends EOF: its input does not end.
    pub(super) fn end_unless_closed(
        &self,
        answer: impl Future<Output = bool> + Send + 'static,
        life: Lifecycle,
    ) {
        let shared = Arc::clone(&self.0);
        tokio::spawn(async move {
            let (is_answered, ()) = tokio::join!(answer, tokio::time::sleep(EOF_DELAY_MIN));
            // If the channel closes first, EOF is signalled when the `StdinFeed` is dropped. The
            // session is already marked as closed by then, so the reader can tell that its input is
            // incomplete.
            if is_answered && !life.is_closed() {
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

    /// Waits until at most `bytes` bytes are unread.
    pub(super) async fn drained_to(&self, bytes: usize) {
        while self.0.waiting.load(Ordering::Relaxed) > bytes {
            self.0.taken.notified().await;
        }
    }

    /// Returns whether enough input is unread to require backpressure.
    pub(super) fn needs_backpressure(&self) -> bool {
        self.0.waiting.load(Ordering::Relaxed) > STDIN_HIGH_WATER_BYTES
    }

    /// Waits until the reader has consumed enough input for backpressure to end.
    pub(super) async fn wait_for_capacity(&self) {
        loop {
            let taken = self.0.taken.notified();
            if !self.needs_backpressure() {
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

/// A handle that reports whether [`Stdin::set_raw`] has been called.
pub(super) struct RawMode(Arc<SharedInput>);

impl RawMode {
    pub(super) fn is_set(&self) -> bool {
        self.0.lock().is_raw
    }
}

pub(super) fn stdin(holder: &ConnectionBudget) -> (StdinFeed, Stdin) {
    let shared = Arc::new(SharedInput::default());
    shared.lock().held = holder.hold(0);
    (StdinFeed(shared.clone()), Stdin(shared))
}
