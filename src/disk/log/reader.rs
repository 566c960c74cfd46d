//! Reads the log for peers that lag, so that the node's thread never waits for the disk: a leader
//! whose disk hangs must go on ticking, or it could not even transfer leadership.
//!
//! The node's thread queues a peer's request and continues. The entries come back as
//! [`LogEvent::ReadBack`], piece by piece. A full queue drops new requests, as the network might
//! have: the peer asks again, or asks another node.
//!
//! While no peer waits, the reader checks the segments; see `scrub`.
//!
//! As with [`super::writer`], the caller of [`Reader::step`] decides when the next step happens: a
//! thread in production, the simulator in a simulation.

use super::entries::Entries;
use super::reader_pace::{ReaderPace, SMALL_PIECE_BYTES, SMALL_PIECE_EVERY};
use super::thread::AbortOnPanic;
use crate::disk::scrub::{LogScrub, STEP_PAUSE};
use crate::disk::{LogEvent, ReadBack, command_bytes};
use crate::paxos::ballot::Slot;
use crate::paxos::effects::LogRead;
use crate::paxos::message::Entry;
use crate::telemetry::watchdog::{Beat, Work};
use bytes::Bytes;
use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Bytes of commands in one piece: a fraction of a frame.
const PIECE_BYTES: usize = 1 << 20;

/// Peers whose requests may wait. A cluster has a handful of nodes that lag at once; each has one
/// request here, of which a healthy disk reads a hundred in a second.
const PEERS_WAITING_MAX: usize = 64;

/// How long closing the log waits for a read in progress. Abandoning it loses nothing, and a hung
/// disk must not delay the exit.
const END_MAX: Duration = Duration::from_secs(1);

/// How often an idle reader tests whether the segments are due for a check.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Requests of peers, in the order in which the peers first asked.
#[derive(Default)]
pub(crate) struct Requests {
    state: Mutex<ReaderState>,
    /// Signalled when a request arrives or the log closes.
    wake: Condvar,
}

#[derive(Default)]
struct ReaderState {
    waiting: VecDeque<LogRead>,
    stopping: bool,
}

impl Requests {
    fn state(&self) -> MutexGuard<'_, ReaderState> {
        self.state.lock().expect("a thread that panics with the log in hand ends the process")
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

    /// Sleeps this long, unless the reader must stop.
    fn rest(&self, pause: Duration) {
        drop(self.wake.wait_timeout_while(self.state(), pause, |state| !state.stopping));
    }
}

/// The part of the log that reads for peers.
pub struct Reader {
    entries: Entries,
    requests: Arc<Requests>,
    /// What is left of the request that is being served, and how many bytes it may still get.
    left: Option<(LogRead, usize)>,
    scrub: LogScrub,
}

impl Reader {
    pub(crate) fn new(entries: Entries, requests: Arc<Requests>, scrub: LogScrub) -> Reader {
        Reader { entries, requests, left: None, scrub }
    }

    /// Checks the next piece of the segments, if it is time for that; damage is reported in
    /// [`Log::damage`](crate::disk::Log::damage). Returns whether a pass is under way. `now` is
    /// read from a clock that never goes back.
    #[inline(never)] // benches/instructions.rs leaves it out by its name.
    pub fn scrub(&mut self, now: Duration) -> bool {
        self.scrub.step(now)
    }

    /// Whether a peer waits for the next step.
    pub fn is_wanted(&self) -> bool {
        self.left.is_some() || !self.requests.state().waiting.is_empty()
    }

    /// Reads the next piece, from the disk most likely. A request for unreadable entries gets no
    /// answer: the log reports its damage, and the peer asks another node.
    pub fn step(&mut self) -> Option<ReadBack> {
        self.read(PIECE_BYTES)
    }

    fn read(&mut self, piece_bytes: usize) -> Option<ReadBack> {
        let whole = |read: LogRead| (read, read.pieces as usize * PIECE_BYTES);
        let (read, allowed) = self.left.take().or_else(|| self.requests.take().map(whole))?;
        let LogRead { to, first, chosen, .. } = read;
        // The pace may change within an answer.
        let piece_bytes = piece_bytes.min(allowed);
        let entries = self.entries.read(first, chosen, piece_bytes).ok()?;
        let next = Slot(first.0 + entries.len() as u64);
        // One value may be larger than a small piece.
        let allowed = allowed.saturating_sub(piece_bytes.max(bytes_of(&entries).min(PIECE_BYTES)));
        let more = allowed > 0 && next <= chosen;
        if more {
            self.left = Some((LogRead { first: next, ..read }, allowed));
        }
        Some(ReadBack { to, first, entries, chosen, more })
    }

    /// Whether one peer alone waits, and for several pieces. Nodes without a role, and a node that
    /// reads its own log, ask for one at a time.
    fn may_be_slow(&self) -> bool {
        let state = self.requests.state();
        let mut all = self.left.iter().map(|(read, _)| read).chain(&state.waiting);
        all.next().is_some_and(|read| read.pieces > 1) && all.next().is_none()
    }

    /// Takes steps until the log ends.
    fn run(&mut self, beat: &Beat, on_event: impl Fn(LogEvent)) {
        let (clock, mut pace) = (Instant::now(), ReaderPace::default());
        let mut is_scrubbing = false;
        while self.requests.wait(if is_scrubbing { STEP_PAUSE } else { LOOK_EVERY }) {
            while self.is_wanted() && !self.requests.state().stopping {
                beat.busy(Work::Reading);
                let begun = clock.elapsed();
                let is_slow =
                    pace.is_slow(self.entries.written_bytes(), begun) && self.may_be_slow();
                let read = self.read(if is_slow { SMALL_PIECE_BYTES } else { PIECE_BYTES });
                let Some(read) = read else { continue };
                let pieces = bytes_of(&read.entries) as f64 / SMALL_PIECE_BYTES as f64;
                on_event(LogEvent::ReadBack(read));
                if is_slow {
                    let next = begun + SMALL_PIECE_EVERY.mul_f64(pieces);
                    self.requests.rest(next.saturating_sub(clock.elapsed()));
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

/// The thread that takes a reader's steps.
pub(crate) struct ReaderThread {
    thread: JoinHandle<()>,
    /// Closed when the thread is done.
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
            let _ends = ends;
            reader.run(&beat, on_event);
        })?;
        Ok(ReaderThread { thread, ended })
    }

    /// Waits for the thread, which was asked to stop, unless the disk hangs.
    pub(crate) fn end(self) {
        if self.ended.recv_timeout(END_MAX) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("the log ends while a read for a peer hangs; check the disk");
            return;
        }
        // A panic of the reader has ended the process already.
        let _ = self.thread.join();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::NodeId;

    fn read(to: u64, first: u64) -> LogRead {
        LogRead { to: NodeId(to), first: Slot(first), chosen: Slot(99), pieces: 4 }
    }

    #[test]
    fn the_queue_is_bounded_and_holds_one_request_per_peer() {
        let requests = Requests::default();
        (1..=2 * PEERS_WAITING_MAX as u64).for_each(|peer| requests.push(read(peer, 1)));
        requests.push(read(1, 7));
        assert_eq!(requests.take(), Some(read(1, 7)));
        let left: Vec<LogRead> = std::iter::from_fn(|| requests.take()).collect();
        assert_eq!(left.len(), PEERS_WAITING_MAX - 1);
        assert_eq!(left.last(), Some(&read(PEERS_WAITING_MAX as u64, 1)));
    }
}
