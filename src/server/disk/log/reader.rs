//! Reads log entries from disk in the background, so that they can be sent to lagging peers. The
//! node's thread must never block on the disk, because a leader with a hung disk still has to be
//! able to transfer leadership.
//!
//! The node's thread queues a peer's request, and later receives the entries in chunks, as
//! [`LogEvent::ReadBack`] events. If the queue is full, the request is dropped. The peer treats
//! this like a lost message, and sends the request again to this node or to another node.
//!
//! When there are no requests, the reader *scrubs* the log: it reads the segment files to check
//! them for corruption (see `scrub`).
//!
//! Like [`super::writer`], the reader works in steps. In production, a dedicated thread runs the
//! steps. The simulator calls [`Reader::step`] directly.

use super::entries::Entries;
use super::reader_pace::{ReaderPace, SMALL_CHUNK_BYTES, SMALL_CHUNK_INTERVAL};
use super::thread::AbortOnPanic;
use crate::disk::scrub::{LogScrub, STEP_PAUSE};
use crate::disk::{LogEvent, ReadBack, command_bytes};
use crate::telemetry::watchdog::{Beat, Work};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::effects::LogRead;
use paxos_ssh_core::paxos::message::Entry;
use paxos_ssh_interface::log::warn;
use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The total size of the commands in one chunk. It is well below the size limit of a network frame.
const CHUNK_BYTES: usize = 1 << 20;

/// The capacity of the request queue, which holds at most one request per peer. This is ample,
/// because only a few nodes lag at a time, and a healthy disk serves about a hundred requests per
/// second.
const PEERS_WAITING_MAX: usize = 64;

/// How long to wait for a read in progress when the log is closed. The wait is short so that a hung
/// disk cannot keep the process from exiting. No data is lost if the read is abandoned.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How often an idle reader checks whether a scrub is due.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The queue of read requests from peers.
#[derive(Default)]
pub(crate) struct LogReadQueue {
    state: Mutex<ReaderState>,
    /// Signalled when a request arrives or the log closes.
    wake: Condvar,
}

#[derive(Default)]
struct ReaderState {
    waiting: VecDeque<LogRead>,
    stopping: bool,
}

impl LogReadQueue {
    fn state(&self) -> MutexGuard<'_, ReaderState> {
        self.state.lock().expect("a panic while holding this lock aborts the process")
    }

    /// Queues a request, which replaces the peer's earlier one.
    pub(crate) fn push(&self, read: LogRead) {
        let mut state = self.state();
        if let Some(before) = state.waiting.iter_mut().find(|before| before.to == read.to) {
            *before = read;
        } else if state.waiting.len() < PEERS_WAITING_MAX {
            state.waiting.push_back(read);
            self.wake.notify_one();
        }
    }

    /// Asks the reader to stop.
    pub(crate) fn stop(&self) {
        self.state().stopping = true;
        self.wake.notify_one();
    }

    fn take(&self) -> Option<LogRead> {
        self.state().waiting.pop_front()
    }

    /// Waits for a request, at most for `limit`. Returns false if the reader must stop.
    fn wait(&self, limit: Duration) -> bool {
        let idle = |state: &mut ReaderState| state.waiting.is_empty() && !state.stopping;
        let waited = self.wake.wait_timeout_while(self.state(), limit, idle);
        !waited.expect("see state()").0.stopping
    }

    /// Sleeps for `pause`, or until the reader is asked to stop.
    fn sleep(&self, pause: Duration) {
        drop(self.wake.wait_timeout_while(self.state(), pause, |state| !state.stopping));
    }
}

/// The part of the log that reads for peers.
pub struct Reader {
    entries: Entries,
    requests: Arc<LogReadQueue>,
    /// The state of the current request: the part that has not been read yet, and the remaining
    /// *budget*, which is the number of bytes that may still be sent in response.
    left: Option<(LogRead, usize)>,
    scrub: LogScrub,
}

impl Reader {
    pub(crate) fn new(entries: Entries, requests: Arc<LogReadQueue>, scrub: LogScrub) -> Reader {
        Reader { entries, requests, left: None, scrub }
    }

    /// Scrubs the next part of the log if a scrub is due, and returns whether the pass is still in
    /// progress. Corruption is reported through [`Log::damage`](crate::disk::Log::damage). `now`
    /// must come from a monotonic clock.
    #[inline(never)] // benches/instructions.rs excludes this function by name.
    pub fn scrub(&mut self, now: Duration) -> bool {
        self.scrub.step(now)
    }

    /// Returns whether a request is queued or in progress.
    pub fn is_wanted(&self) -> bool {
        self.left.is_some() || !self.requests.state().waiting.is_empty()
    }

    /// Reads the next chunk, which usually blocks on the disk. A request for unreadable entries
    /// gets no response: the log reports the damage, and the peer retries at another node.
    pub fn step(&mut self) -> Option<ReadBack> {
        self.read(CHUNK_BYTES)
    }

    fn read(&mut self, chunk_bytes: usize) -> Option<ReadBack> {
        // A new request has a budget of `pieces` full chunks.
        let with_budget = |read: LogRead| (read, read.pieces as usize * CHUNK_BYTES);
        let (read, budget) = self.left.take().or_else(|| self.requests.take().map(with_budget))?;
        let LogRead { to, first, chosen, .. } = read;
        // Throttling can change the chunk size in the middle of a response, so the remaining budget
        // may be less than a whole chunk.
        let chunk_bytes = chunk_bytes.min(budget);
        let entries = self.entries.read(first, chosen, chunk_bytes).ok()?;
        let next = Slot(first.0 + entries.len() as u64);
        // Charge the chunk's actual size to the budget, but no less than `chunk_bytes` and no more
        // than `CHUNK_BYTES`. A chunk can exceed both sizes if it holds one large value.
        let budget = budget.saturating_sub(chunk_bytes.max(bytes_of(&entries).min(CHUNK_BYTES)));
        let more = budget > 0 && next <= chosen;
        if more {
            self.left = Some((LogRead { first: next, ..read }, budget));
        }
        Some(ReadBack { to, first, entries, chosen, more })
    }

    /// Returns whether reads may be throttled. That is the case only if exactly one request is
    /// pending, and it asks for several chunks.
    ///
    /// Requests for a single chunk are never throttled. They come from nodes without a Paxos role,
    /// or from this node when it reads its own log.
    fn may_throttle(&self) -> bool {
        let state = self.requests.state();
        let mut all = self.left.iter().map(|(read, _)| read).chain(&state.waiting);
        all.next().is_some_and(|read| read.pieces > 1) && all.next().is_none()
    }

    /// Serves requests and scrubs until the log is closed.
    fn run(&mut self, beat: &Beat, on_event: impl Fn(LogEvent)) {
        let clock = Instant::now();
        let mut pace = ReaderPace::default();
        let mut is_scrubbing = false;
        while self.requests.wait(if is_scrubbing { STEP_PAUSE } else { POLL_INTERVAL }) {
            while self.is_wanted() && !self.requests.state().stopping {
                beat.busy(Work::Reading);
                let begun = clock.elapsed();
                let is_throttled = pace.should_throttle(self.entries.written_bytes(), begun)
                    && self.may_throttle();
                let read = self.read(if is_throttled { SMALL_CHUNK_BYTES } else { CHUNK_BYTES });
                let Some(read) = read else { continue };
                let chunks = bytes_of(&read.entries) as f64 / SMALL_CHUNK_BYTES as f64;
                on_event(LogEvent::ReadBack(read));
                if is_throttled {
                    let next = begun + SMALL_CHUNK_INTERVAL.mul_f64(chunks);
                    self.requests.sleep(next.saturating_sub(clock.elapsed()));
                }
            }
            beat.busy(Work::Reading);
            is_scrubbing = self.scrub(clock.elapsed());
            beat.idle();
        }
    }
}

fn bytes_of(entries: &[Arc<Entry<Bytes>>]) -> usize {
    entries.iter().map(|entry| command_bytes(entry)).sum()
}

/// The thread that runs a `Reader`.
pub(crate) struct ReaderThread {
    thread: JoinHandle<()>,
    /// Disconnects when the thread exits.
    ended: Receiver<()>,
}

impl ReaderThread {
    pub(crate) fn start(
        mut reader: Reader,
        beat: Beat,
        on_event: impl Fn(LogEvent) + Send + 'static,
    ) -> io::Result<ReaderThread> {
        let (ends, ended) = sync_channel(1);
        let thread = std::thread::Builder::new().name("log-reader".into());
        let thread = thread.spawn(move || {
            let _guard = AbortOnPanic;
            // Dropped when the thread exits, which disconnects `ended`.
            let _ends = ends;
            reader.run(&beat, on_event);
        })?;
        Ok(ReaderThread { thread, ended })
    }

    /// Joins the thread, which must have been asked to stop. Gives up after `JOIN_TIMEOUT` if the
    /// disk hangs.
    pub(crate) fn join(self) {
        if self.ended.recv_timeout(JOIN_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            warn!("closing the log while a read for a peer is stuck; check the disk");
            return;
        }
        // This cannot fail, because a panic in the reader aborts the process.
        let _ = self.thread.join();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::NodeId;

    fn read(to: u64, first: u64) -> LogRead {
        LogRead { to: NodeId(to), first: Slot(first), chosen: Slot(99), pieces: 4 }
    }

    #[test]
    fn the_queue_is_bounded_and_holds_one_request_per_peer() {
        let requests = LogReadQueue::default();
        (1..=2 * PEERS_WAITING_MAX as u64).for_each(|peer| requests.push(read(peer, 1)));
        requests.push(read(1, 7));
        assert_eq!(requests.take(), Some(read(1, 7)));
        let left: Vec<LogRead> = std::iter::from_fn(|| requests.take()).collect();
        assert_eq!(left.len(), PEERS_WAITING_MAX - 1);
        assert_eq!(left.last(), Some(&read(PEERS_WAITING_MAX as u64, 1)));
    }
}
