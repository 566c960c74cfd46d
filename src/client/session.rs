//! Generates the request ids that let the cluster deduplicate retried writes.
//!
//! A client's first writes use random ids. These are expensive, because the cluster has to remember
//! each of them for minutes. A client that writes often therefore opens a *session*, and identifies
//! its writes by sequence numbers instead.
//!
//! Each write in a session also *acknowledges* earlier writes: it reports that the client will not
//! retry any write below a given sequence number. The cluster can then forget the outcomes of those
//! writes.

use paxos_ssh_interface::wire::client_request::ClientSequence;
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The number of writes that a client sends with random ids before it opens a session. This keeps
/// short-lived clients from opening sessions.
const WRITES_BEFORE_SESSION: u32 = 16;

/// The maximum difference between the oldest and newest sequence numbers in flight. This is half of
/// the difference that the cluster allows (`SESSION_WINDOW`).
const SPAN_MAX: u64 = 4096;

/// The client abandons a session that has been idle for this long. The cluster keeps an idle
/// session for twice as long, so the client stops using a session before it expires.
const IDLE_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
struct State {
    /// The number of writes since the last session ended.
    writes: u32,
    open: Option<Open>,
}

#[derive(Debug)]
struct Open {
    /// The random number that identifies the session.
    nonce: u128,
    /// The last sequence number that was assigned.
    last: u64,
    /// The sequence numbers of the writes in flight. The write with number 0 opens the session. No
    /// other number is assigned until that write has succeeded.
    in_flight: BTreeSet<u64>,
    used: Instant,
}

/// Assigns sequence numbers to the writes of one client.
#[derive(Debug, Default)]
pub(super) struct Session(Mutex<State>);

/// The sequence number of a write in flight. Once this value is dropped, later writes may
/// acknowledge the write, which lets the cluster forget its outcome.
pub(super) struct SequencedWrite<'a> {
    session: &'a Session,
    numbers: ClientSequence,
    has_succeeded: bool,
}

pub(super) fn random_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

impl Session {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Assigns the next sequence number. Returns `None` if the write must use a random id instead.
    pub(super) fn next(&self, now: Instant) -> Option<SequencedWrite<'_>> {
        let state = &mut *self.lock();
        if state.open.as_ref().is_some_and(|open| now > open.used + IDLE_MAX) {
            *state = State::default();
        }
        let numbers = match &mut state.open {
            Some(open) => {
                let oldest = open.in_flight.first().copied().unwrap_or(open.last + 1);
                // The write that opens the session is still in flight, or the window is full.
                if oldest == 0 || open.last + 1 - oldest >= SPAN_MAX {
                    return None;
                }
                open.last += 1;
                open.used = now;
                open.in_flight.insert(open.last);
                ClientSequence {
                    nonce: open.nonce,
                    sequence: open.last,
                    acknowledged_below: oldest,
                }
            }
            None if state.writes < WRITES_BEFORE_SESSION => {
                state.writes += 1;
                return None;
            }
            None => {
                let nonce = rand::random();
                state.open = Some(Open { nonce, last: 0, in_flight: [0].into(), used: now });
                ClientSequence { nonce, sequence: 0, acknowledged_below: 0 }
            }
        };
        Some(SequencedWrite { session: self, numbers, has_succeeded: false })
    }
}

impl SequencedWrite<'_> {
    pub(super) fn id(&self) -> String {
        self.numbers.id()
    }

    pub(super) fn succeeded(mut self) {
        self.has_succeeded = true;
    }

    /// Abandons the session, for example because the outcome of this write is unknown.
    ///
    /// The write may still be retried, and the cluster then needs its stored outcome to deduplicate
    /// the retry. If the session stayed in use, later writes would acknowledge this write, and the
    /// cluster would discard the outcome.
    pub(super) fn end_session(&self) {
        let state = &mut *self.session.lock();
        if state.open.as_ref().is_some_and(|open| open.nonce == self.numbers.nonce) {
            *state = State::default();
        }
    }
}

impl Drop for SequencedWrite<'_> {
    fn drop(&mut self) {
        // If the first write did not succeed, the cluster may never have opened the session.
        if self.numbers.sequence == 0 && !self.has_succeeded {
            return self.end_session();
        }
        let state = &mut *self.session.lock();
        if let Some(open) = state.open.as_mut().filter(|open| open.nonce == self.numbers.nonce) {
            open.in_flight.remove(&self.numbers.sequence);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opened(now: Instant) -> Session {
        let session = Session::default();
        assert!((0..WRITES_BEFORE_SESSION).all(|_| session.next(now).is_none()));
        let first = session.next(now).unwrap();
        assert!(session.next(now).is_none(), "the session is not open yet");
        first.succeeded();
        session
    }

    #[test]
    fn no_write_under_way_is_acknowledged() {
        let now = Instant::now();
        let session = opened(now);
        let numbers =
            |write: &SequencedWrite<'_>| (write.numbers.sequence, write.numbers.acknowledged_below);
        let slow = session.next(now).unwrap();
        assert_eq!(numbers(&slow), (1, 1));
        for sequence in 2..=SPAN_MAX {
            assert_eq!(numbers(&session.next(now).unwrap()), (sequence, 1));
        }
        assert!(session.next(now).is_none());
        drop(slow);
        assert_eq!(numbers(&session.next(now).unwrap()), (SPAN_MAX + 1, SPAN_MAX + 1));
    }

    #[test]
    fn a_session_is_left_after_an_unknown_outcome_and_when_idle() {
        let now = Instant::now();
        let session = opened(now);
        session.next(now).unwrap().end_session();
        assert!(session.next(now).is_none());
        assert!(opened(now).next(now + IDLE_MAX * 2).is_none());
    }
}
