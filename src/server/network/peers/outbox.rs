//! The bounded send queue for one peer and one lane (class of traffic). The node's thread fills the
//! queue, and the task that owns the connection drains it.

use super::receipts::Receipts;
use crate::network::counters::Counters;
use bytes::{Bytes, BytesMut};
use paxos_ssh_interface::wire::frame::{self, FrameKind};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The target size of a batch of frames, which is sent in one write. Each write needs at least one
/// packet, so combining small frames reduces the number of packets. Larger batches do not increase
/// the throughput any further.
const WRITE_BYTES: usize = 64 << 10;

/// `Outbox::breaks` is reset to zero after this long without a broken connection.
const BREAKS_RESET_AFTER: Duration = Duration::from_secs(15);

/// The send queue for one lane to one peer.
#[derive(Debug)]
pub(crate) struct Outbox {
    state: Mutex<OutboxState>,
    ready: Notify,
    bytes_max: AtomicUsize,
    counters: Arc<Counters>,
    receipts: Mutex<Receipts>,
    /// How many times the connection has recently broken, and when it last broke.
    breaks: Mutex<Option<(u8, Instant)>>,
}

#[derive(Debug, Default)]
struct OutboxState {
    bodies: VecDeque<Bytes>,
    bytes: usize,
    /// Whether the connection is up, so that the queue accepts messages.
    up: bool,
    /// Whether the last batch returned by `take` is still being written.
    writing: bool,
}

impl Outbox {
    pub(crate) fn new(bytes_max: usize, counters: Arc<Counters>) -> Outbox {
        let state = Mutex::new(OutboxState::default());
        let bytes_max = AtomicUsize::new(bytes_max);
        let (receipts, breaks) = Default::default();
        Outbox { state, ready: Notify::new(), bytes_max, counters, receipts, breaks }
    }

    /// Records that the connection broke and was immediately re-established.
    pub(super) fn record_break(&self) {
        let breaks = self.breaks().saturating_add(1);
        *self.breaks.lock().expect("no holder of this lock panics") =
            Some((breaks, Instant::now()));
    }

    /// Returns how many times the connection has recently broken and been immediately
    /// re-established.
    pub(super) fn breaks(&self) -> u8 {
        let breaks = *self.breaks.lock().expect("no holder of this lock panics");
        breaks.filter(|(_, last)| last.elapsed() < BREAKS_RESET_AFTER).map_or(0, |(count, _)| count)
    }

    /// Locks the record of the peer's acknowledgements on this connection.
    pub(super) fn receipts(&self) -> MutexGuard<'_, Receipts> {
        self.receipts.lock().expect("no holder of this lock panics")
    }

    fn lock(&self) -> MutexGuard<'_, OutboxState> {
        self.state.lock().expect("no holder of this lock panics")
    }

    /// Queues a message without waiting. Drops it if the connection is down or the queue is full.
    pub(crate) fn push(&self, body: Bytes) {
        let mut state = self.lock();
        if !state.up {
            drop(state);
            self.counters.frames_dropped_down.increment();
            return;
        }
        let bytes = state.bytes + body.len() + frame::HEADER_BYTES;
        // An empty queue accepts any frame, even one that exceeds the limit.
        if bytes > self.bytes_max.load(Ordering::Relaxed) && !state.bodies.is_empty() {
            drop(state);
            self.counters.frames_dropped_full.increment();
            return;
        }
        state.bytes = bytes;
        state.bodies.push_back(body);
        drop(state);
        self.ready.notify_one();
    }

    /// Records whether the connection is up. All queued messages are dropped, unless the connection
    /// was already up and still is.
    pub(super) fn set_up(&self, up: bool) {
        let mut state = self.lock();
        if up && state.up {
            return;
        }
        let dropped = state.bodies.len();
        *state = OutboxState { up, ..OutboxState::default() };
        drop(state);
        self.receipts().reset();
        self.counters.frames_dropped_down.add(dropped as u64);
    }

    pub(super) fn is_up(&self) -> bool {
        self.lock().up
    }

    pub(super) fn set_bytes_max(&self, bytes_max: usize) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// Returns whether any message is queued or being written.
    pub(super) fn is_busy(&self) -> bool {
        let state = self.lock();
        state.writing || !state.bodies.is_empty()
    }

    pub(super) async fn until_busy(&self) {
        while !self.is_busy() {
            self.ready.notified().await;
        }
    }

    /// Removes up to about [`WRITE_BYTES`] of messages and returns them as encoded frames. Calling
    /// this also marks the previous batch as written.
    pub(crate) fn take(&self) -> Option<Bytes> {
        let mut state = self.lock();
        state.writing = !state.bodies.is_empty();
        let mut frames = 0;
        let mut bytes = 0;
        for body in &state.bodies {
            frames += 1;
            bytes += body.len() + frame::HEADER_BYTES;
            if bytes >= WRITE_BYTES {
                break;
            }
        }
        if frames == 0 {
            return None;
        }
        let bodies: Vec<Bytes> = state.bodies.drain(..frames).collect();
        state.bytes -= bytes;
        drop(state);
        // Copy the messages only after releasing the lock, so that the copying does not block the
        // node's thread in `push`.
        let mut out = BytesMut::with_capacity(bytes);
        for body in &bodies {
            frame::put_frame(&mut out, FrameKind::Message, body);
        }
        self.counters.frames_sent.add(frames as u64);
        self.counters.bytes_sent.add(bytes as u64);
        Some(out.freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outbox(bytes_max: usize) -> Outbox {
        Outbox::new(bytes_max, Arc::new(Counters::default()))
    }

    #[test]
    fn breaks_add_up_until_a_lane_has_held_for_a_while() {
        let outbox = outbox(1000);
        (0..3).for_each(|_| outbox.record_break());
        assert_eq!(outbox.breaks(), 3);
        *outbox.breaks.lock().unwrap() = Some((3, Instant::now() - BREAKS_RESET_AFTER));
        outbox.record_break();
        assert_eq!(outbox.breaks(), 1);
    }

    #[test]
    fn without_a_link_nothing_is_kept() {
        let outbox = outbox(1000);
        outbox.push(Bytes::from_static(b"lost"));
        assert!(outbox.take().is_none());
        outbox.set_up(true);
        outbox.push(Bytes::from_static(b"waits"));
        outbox.set_up(false);
        outbox.set_up(true);
        assert!(outbox.take().is_none());
        assert_eq!(outbox.counters.frames_dropped_down.value(), 2);
    }

    #[test]
    fn a_full_outbox_drops_the_newest() {
        let outbox = outbox(2 * (10 + frame::HEADER_BYTES));
        outbox.set_up(true);
        for n in 0..5_u8 {
            outbox.push(Bytes::from(vec![n; 10]));
        }
        assert_eq!(outbox.counters.frames_dropped_full.value(), 3);
        let taken = outbox.take().unwrap();
        assert_eq!(taken[frame::HEADER_BYTES], 0);
        assert_eq!(taken[taken.len() - 1], 1);
        assert_eq!(outbox.lock().bytes, 0);
    }

    #[test]
    fn small_frames_share_a_write_and_a_large_one_fits_an_empty_box() {
        let outbox = outbox(1 << 20);
        outbox.set_up(true);
        for _ in 0..1000 {
            outbox.push(Bytes::from(vec![0; 250]));
        }
        let first = outbox.take().unwrap();
        assert!(first.len() >= WRITE_BYTES && first.len() < WRITE_BYTES + 256);
        while outbox.take().is_some() {}
        outbox.push(Bytes::from(vec![0; 2 << 20]));
        assert_eq!(outbox.counters.frames_dropped_full.value(), 0);
    }
}
