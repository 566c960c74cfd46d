//! Reads the log for peers that lag, so that the node's thread never waits for the disk: a leader
//! whose disk hangs must go on ticking, or it could not even hand over.
//!
//! The node's thread puts what a peer wants into a queue and goes on. What was read comes back as
//! [`LogEvent::ReadBack`], piece by piece. A queue that is full drops what comes, as the network
//! might have: the peer asks again, or asks another node.
//!
//! As with [`super::writer`], the caller of [`Reader::step`] decides when the next step happens: a
//! thread in production, the simulator in a simulation.

use super::entries::Entries;
use super::thread::AbortOnPanic;
use super::{LogEvent, ReadBack};
use crate::paxos::ballot::Slot;
use crate::paxos::effects::LogRead;
use crate::telemetry::watchdog::{Beat, Work};
use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

/// Bytes of commands in one piece: a fraction of a frame.
const PIECE_BYTES: usize = 1 << 20;

/// Peers whose requests may wait. A cluster has a handful of nodes that lag at once; each has one
/// request here, of which a disk in order reads a hundred in a second.
const PEERS_WAITING_MAX: usize = 64;

/// How long the end of the log waits for a read that is under way. Nothing is lost with it, and a
/// disk that hangs must not hold up the end of the process.
const END_MAX: Duration = Duration::from_secs(1);

/// What peers want, in the order in which they first asked.
#[derive(Default)]
pub(super) struct Requests {
    state: Mutex<ReaderState>,
    /// Something is wanted, or the log ends.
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

    /// A peer that asks again no longer wants what it asked before.
    pub(super) fn push(&self, read: LogRead) {
        let mut state = self.state();
        if let Some(before) = state.waiting.iter_mut().find(|before| before.to == read.to) {
            *before = read;
        } else if state.waiting.len() < PEERS_WAITING_MAX {
            state.waiting.push_back(read);
            self.wake.notify_one();
        }
    }

    /// The reader is to end.
    pub(super) fn stop(&self) {
        self.state().stopping = true;
        self.wake.notify_one();
    }

    fn take(&self) -> Option<LogRead> {
        self.state().waiting.pop_front()
    }

    /// Waits until something is wanted; answers false if the reader is to end instead.
    fn wait(&self) -> bool {
        let idle = |state: &mut ReaderState| state.waiting.is_empty() && !state.stopping;
        let waited = self.wake.wait_while(self.state(), idle);
        !waited.expect("see state()").stopping
    }
}

/// The end of the log that reads for peers.
pub struct Reader {
    entries: Entries,
    requests: Arc<Requests>,
    /// What is left of the request that is being served.
    left: Option<LogRead>,
}

impl Reader {
    pub(super) fn new(entries: Entries, requests: Arc<Requests>) -> Reader {
        Reader { entries, requests, left: None }
    }

    /// Whether a peer waits for the next step.
    pub fn is_wanted(&self) -> bool {
        self.left.is_some() || !self.requests.state().waiting.is_empty()
    }

    /// Reads the next piece, from the disk most likely. Nothing comes of a request for entries that
    /// cannot be read back: the log reports its damage, and the peer asks another node.
    pub fn step(&mut self) -> Option<ReadBack> {
        let read = self.left.take().or_else(|| self.requests.take())?;
        let LogRead { to, first, chosen, pieces } = read;
        let entries = self.entries.read(first, chosen, PIECE_BYTES).ok()?;
        let next = Slot(first.0 + entries.len() as u64);
        let more = pieces > 1 && next <= chosen;
        if more {
            self.left = Some(LogRead { to, first: next, chosen, pieces: pieces - 1 });
        }
        Some(ReadBack { to, first, entries, chosen, more })
    }
}

/// The thread that takes a reader's steps.
pub(super) struct ReaderThread {
    thread: JoinHandle<()>,
    /// Closed when the thread is done.
    ended: Receiver<()>,
}

impl ReaderThread {
    pub(super) fn start(
        mut reader: Reader,
        beat: Beat,
        on_event: impl Fn(LogEvent) + Send + 'static,
    ) -> io::Result<ReaderThread> {
        let (ends, ended) = sync_channel(1);
        let thread = std::thread::Builder::new().name("log-reader".into());
        let thread = thread.spawn(move || {
            let _guard = AbortOnPanic;
            let _ends = ends;
            while reader.requests.wait() {
                while reader.is_wanted() && !reader.requests.state().stopping {
                    beat.busy(Work::Reading);
                    if let Some(read) = reader.step() {
                        on_event(LogEvent::ReadBack(read));
                    }
                }
                beat.idle();
            }
        })?;
        Ok(ReaderThread { thread, ended })
    }

    /// Waits until the thread has ended, which it was told to, unless the disk hangs.
    pub(super) fn end(self) {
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
    fn each_peer_waits_once_and_only_so_many_do() {
        let requests = Requests::default();
        (1..=2 * PEERS_WAITING_MAX as u64).for_each(|peer| requests.push(read(peer, 1)));
        requests.push(read(1, 7));
        assert_eq!(requests.take(), Some(read(1, 7)));
        let left: Vec<LogRead> = std::iter::from_fn(|| requests.take()).collect();
        assert_eq!(left.len(), PEERS_WAITING_MAX - 1);
        assert_eq!(left.last(), Some(&read(PEERS_WAITING_MAX as u64, 1)));
    }
}
