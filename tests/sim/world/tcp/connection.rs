//! The states of one connection: keepalives, disconnects and redials. It mirrors `link.rs` and
//! `dial.rs` in `src/server/network/peers`.
//!
//! Each node dials one connection to each peer for each kind of traffic, which is called a *lane*.
//! All times are in microseconds of simulation time.

use super::lane::{Packet, Receiver, Sender};
use super::paths::Paths;
use super::socket::Socket;
use crate::world::network::Link;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_server::network::Lane;

/// The approximate bytes of the request and the response in each round trip of a dial. The key
/// exchange needs large packets, so a path that loses them also prevents a redial.
const HANDSHAKE: [(u64, u64); 8] =
    [(1, 1), (600, 600), (1_250, 1_700), (60, 60), (700, 40), (60, 60), (80, 40), (120, 120)];

/// The number of round trips of the SSH login. The nodes' greeting after the login has its own
/// timeout.
const LOGIN_ROUNDS: usize = 5;

/// The delay before a lost packet of the handshake is sent again.
const HANDSHAKE_RETRY_MICROS: u64 = 1_000_000;

/// A broken connection is redialled this many times before the backoff begins.
const IMMEDIATE_DIALS: u32 = 7;

/// `recent_breaks` counts as zero after this long without another quick reconnect.
const BREAKS_RESET_MICROS: u64 = 15_000_000;

#[derive(Clone, Copy)]
enum State {
    Open {
        silent_since: u64,
        unanswered_keepalives: usize,
    },
    /// The next dial starts at the time `until`.
    Closed {
        until: u64,
    },
    /// The round trip with the index `round` in `HANDSHAKE` is due at the time `next`.
    Dialling {
        round: usize,
        next: u64,
        deadline: u64,
    },
}

/// The state of the process at the other end.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Process {
    Running,
    Paused,
    Exited,
}

/// A change of state that the node is informed of.
pub(super) enum Change {
    Opened,
    Broke { refused: bool },
}

/// The state of an open connection, which is lost when the connection breaks. `requests` carries
/// data from the node that dialled, and `responses` carries data back to it.
#[derive(Default)]
pub(super) struct Stream {
    pub(super) sender: Sender,
    pub(super) receiver: Receiver,
    pub(super) requests: Socket,
    pub(super) responses: Socket,
}

pub(super) struct Connection {
    pub(super) link: Link,
    pub(super) lane: Lane,
    /// Identifies the current stream, so that packets of an earlier stream are ignored. It changes
    /// whenever the connection breaks or a dial fails.
    pub(super) epoch: u64,
    pub(super) stream: Stream,
    state: State,
    /// The number of dials in a row that have timed out.
    failed_dials: u32,
    /// How often the connection recently broke and was reopened before the backoff began. The node
    /// uses this to detect an unstable link.
    recent_breaks: u8,
    /// The time of the last such reconnect.
    last_break_at: u64,
}

impl Connection {
    /// Creates an open connection. The snapshot lane starts closed, and is dialled on demand.
    pub(super) fn new(link: Link, lane: Lane) -> Connection {
        let open = State::Open { silent_since: 0, unanswered_keepalives: 0 };
        let state = if lane == Lane::Snapshots { State::Closed { until: 0 } } else { open };
        let stream = Stream::default();
        Connection {
            link,
            lane,
            epoch: 0,
            stream,
            state,
            failed_dials: 0,
            recent_breaks: 0,
            last_break_at: 0,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, State::Open { .. })
    }

    /// Returns the number of recent disconnects that were followed by a quick reconnect.
    pub(super) fn breaks(&self, now: u64) -> u8 {
        if now < self.last_break_at + BREAKS_RESET_MICROS { self.recent_breaks } else { 0 }
    }

    /// Marks the connection as open, and restarts its keepalive timer. Called when a dial succeeds,
    /// and whenever the peer responds.
    pub(super) fn reset_keepalive(&mut self, now: u64) {
        self.state = State::Open { silent_since: now, unanswered_keepalives: 0 };
    }

    /// Ends the backoff, because the peer has connected to this node.
    pub(super) fn end_backoff(&mut self) {
        if let State::Closed { until } = &mut self.state {
            (*until, self.failed_dials) = (0, self.failed_dials.min(IMMEDIATE_DIALS));
        }
    }

    /// Runs the timers of the node that dials. Returns the change, if the connection opened or
    /// broke.
    pub(super) fn tick(&mut self, peer: Process, paths: &mut Paths, now: u64) -> Option<Change> {
        match self.state {
            State::Open { silent_since, unanswered_keepalives } => {
                let settings = Settings::default();
                // The host of an exited process resets the connection, if packets reach that host.
                let refused = peer == Process::Exited && paths.delivers(self.link, 1);
                let is_due = now >= silent_since + settings.peer_keepalive.as_micros() as u64;
                if refused || (is_due && unanswered_keepalives >= settings.keepalive_max) {
                    self.close(now);
                    return Some(Change::Broke { refused });
                }
                if is_due {
                    self.stream.requests.write(Packet::Keepalive);
                    let unanswered_keepalives = unanswered_keepalives + 1;
                    self.state = State::Open { silent_since: now, unanswered_keepalives };
                }
                None
            }
            State::Closed { until } => {
                let is_needed = self.lane != Lane::Snapshots || self.stream.sender.outbox_bytes > 0;
                if is_needed && now >= until {
                    self.state =
                        State::Dialling { round: 0, next: now, deadline: dial_deadline(now) };
                }
                None
            }
            State::Dialling { deadline, .. } if now >= deadline => {
                let Settings { redial_min, redial_max, .. } = Settings::default();
                self.failed_dials += 1;
                // Back off exponentially, with jitter, once the immediate dials are used up.
                let doublings = self.failed_dials.checked_sub(IMMEDIATE_DIALS);
                let ceiling = doublings
                    .map(|doublings| (redial_min * (1 << doublings.min(16))).min(redial_max));
                self.close(
                    now + paths.random.below(ceiling.unwrap_or_default().as_micros() as u64),
                );
                None
            }
            State::Dialling { .. } if peer == Process::Running => self.dial(paths, now),
            // The peer is paused or has exited, so the handshake makes no progress.
            State::Dialling { round, next, deadline } => {
                self.state = State::Dialling { round, next: next.max(now), deadline };
                None
            }
        }
    }

    /// Closes the connection and discards its data. The next dial starts at the time `until`.
    fn close(&mut self, until: u64) {
        (self.state, self.stream) = (State::Closed { until }, Stream::default());
        self.epoch += 1;
    }

    /// Performs the round trips of the handshake that are due.
    fn dial(&mut self, paths: &mut Paths, now: u64) -> Option<Change> {
        let (from, to) = self.link;
        while let State::Dialling { round, next, deadline } = &mut self.state
            && *next <= now
        {
            let Some(&(request, response)) = HANDSHAKE.get(*round) else {
                // The handshake is complete. As in production, a disconnect is counted only here,
                // and only if the reconnect was quick. The snapshot lane is dialled on demand, so
                // its dials do not count.
                let is_immediate = std::mem::take(&mut self.failed_dials) < IMMEDIATE_DIALS;
                if is_immediate && self.lane != Lane::Snapshots {
                    self.recent_breaks = self.breaks(now).saturating_add(1);
                    self.last_break_at = now;
                }
                self.reset_keepalive(now);
                return Some(Change::Opened);
            };
            if paths.delivers((from, to), request) && paths.delivers((to, from), response) {
                if *round == LOGIN_ROUNDS {
                    *deadline = dial_deadline(now);
                }
                *round += 1;
                *next += paths.round_trip(self.link, now);
            } else {
                *next += HANDSHAKE_RETRY_MICROS;
            }
        }
        None
    }
}

fn dial_deadline(now: u64) -> u64 {
    now + Settings::default().dial_timeout.as_micros() as u64
}
