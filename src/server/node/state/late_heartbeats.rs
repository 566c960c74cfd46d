//! Prevents needless elections when heartbeats are delayed on a saturated link.
//!
//! On a saturated link, heartbeats and their acknowledgements can wait behind large values in
//! router queues for longer than an election timeout. Any bytes that arrive from a peer show that
//! the peer is still alive. While bytes keep arriving, this module therefore passes the peer's last
//! heartbeat or acknowledgement to the local Paxos replica again, which prevents the timeout. This
//! *redelivery* is safe because Paxos tolerates duplicated and delayed messages.
//!
//! A full router queue also drops packets, after which TCP delivers nothing for about a second. So
//! in two cases, redelivery continues even though no bytes arrive: if the link was recently
//! saturated, or if this node is the leader and is itself sending large messages.

use super::world::TICK;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::follower::direct_read::token_in;
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::paxos::timing::Timing;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long after its arrival a message may still be redelivered. TCP can retransmit a packet four
/// times in this period. If no new message has arrived by then, the connection that carries the
/// heartbeats is considered broken.
const REDELIVER_FOR: Duration = Duration::from_secs(4);

/// A link counts as saturated if other data arrives in this many different ticks while a heartbeat
/// is overdue. One tick is not enough evidence, because a peer also sends a single burst of data
/// when its process resumes after a pause.
const SATURATED_TICKS: u32 = 3;

/// How long a link counts as saturated after saturation was detected.
const SATURATED_FOR: Duration = Duration::from_secs(30);

/// How long redelivery continues on a saturated link after the last bytes arrived. TCP can
/// retransmit a packet twice in this period.
const SILENCE_MAX: Duration = Duration::from_secs(2);

struct LastHeartbeat {
    statement: Statement<Bytes>,
    /// When `statement` arrived from the network.
    came: Duration,
    /// When `statement` was last delivered.
    delivered: Duration,
    /// The total bytes received from the peer. Sampled on each tick while the peer's next heartbeat
    /// or acknowledgement is overdue.
    socket_bytes: Option<u64>,
    /// The number of ticks in which `socket_bytes` grew. `arrived` is the time of the last such
    /// tick.
    arrivals: u32,
    arrived: Duration,
    /// The link counts as saturated until this time.
    saturated_until: Duration,
}

impl LastHeartbeat {
    /// Returns whether traffic on the link explains the delay. Called on each tick while the peer's
    /// next message is late.
    fn is_delayed(&mut self, socket_bytes: Option<u64>, now: Duration) -> bool {
        let before = std::mem::replace(&mut self.socket_bytes, socket_bytes);
        if before.is_some() && socket_bytes > before {
            self.arrivals += 1;
            self.arrived = now;
            if self.arrivals >= SATURATED_TICKS {
                self.saturated_until = now + SATURATED_FOR;
            }
        }
        // Either bytes arrived in this tick, or the link is saturated and went silent only
        // recently.
        self.arrived == now || (now < self.saturated_until && now < self.arrived + SILENCE_MAX)
    }
}

/// The last heartbeat or acknowledgement of each peer.
#[derive(Default)]
pub(crate) struct LateHeartbeats {
    last: BTreeMap<NodeId, LastHeartbeat>,
}

impl LateHeartbeats {
    pub(crate) fn heard(&mut self, from: NodeId, message: &Message<Bytes>, now: Duration) {
        let Message::Statement(statement) = message else { return };
        match statement {
            // A follower's read request is also encoded as a `HeartbeatAck`. Ignore it, because it
            // does not acknowledge a heartbeat.
            Statement::HeartbeatAck { round, .. } if token_in(*round).is_some() => {}
            Statement::Heartbeat { .. } | Statement::HeartbeatAck { .. } => {
                let last = LastHeartbeat {
                    statement: statement.clone(),
                    came: now,
                    delivered: now,
                    socket_bytes: None,
                    arrivals: 0,
                    arrived: now,
                    saturated_until: self
                        .last
                        .get(&from)
                        .map_or(Duration::ZERO, |it| it.saturated_until),
                };
                self.last.insert(from, last);
            }
            // The peer has started an election, so its last message as a leader or follower is
            // obsolete.
            Statement::PreVoteRequest { .. } | Statement::Prepare { .. } => self.forget(from),
            _ => {}
        }
    }

    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.last.remove(&peer);
    }

    /// Returns the messages to redeliver on this tick. `fills_link` is true if this node is the
    /// leader and is sending large messages.
    pub(super) fn take_due(
        &mut self,
        now: Duration,
        timing: Timing,
        fills_link: bool,
        socket_bytes: impl Fn(NodeId) -> Option<u64>,
    ) -> Vec<(NodeId, Statement<Bytes>)> {
        self.last.retain(|_, last| now < last.came + REDELIVER_FOR);
        let late_after = TICK * timing.election / 2;
        let every = TICK * timing.heartbeat;
        let late = self.last.iter_mut().filter(|(_, last)| now >= last.came + late_after);
        let due = late.filter_map(|(peer, last)| {
            let is_delayed = last.is_delayed(socket_bytes(*peer), now) || fills_link;
            let is_due = is_delayed && now >= last.delivered + every;
            is_due.then(|| {
                last.delivered = now;
                (*peer, last.statement.clone())
            })
        });
        due.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::{Ballot, Slot};
    use paxos_ssh_core::paxos::configuration::ConfigurationNumber;

    /// Returns the ticks at which a heartbeat received at tick 0 is redelivered.
    fn repeated(then: Statement<Bytes>, bytes_at: impl Fn(u32) -> u32) -> Vec<u32> {
        let ballot = Ballot::ZERO;
        let chosen = Slot(0);
        let configuration = ConfigurationNumber(1);
        let mut late = LateHeartbeats::default();
        for statement in [Statement::Heartbeat { ballot, round: 1, chosen, configuration }, then] {
            late.heard(NodeId(1), &Message::Statement(statement), Duration::ZERO);
        }
        let timing = Timing { heartbeat: 5, election: 24, request: 12 };
        let is_due = |tick: &u32| {
            !late.take_due(TICK * *tick, timing, false, |_| Some(bytes_at(*tick).into())).is_empty()
        };
        (1..1_000).filter(is_due).collect()
    }

    #[test]
    fn a_heartbeat_is_repeated_only_while_bytes_arrive_and_not_for_ever() {
        let other = || Statement::Fetch { first: Slot(1) };
        assert_eq!(repeated(other(), |tick| tick.min(13)), [13], "the process was paused");
        assert_eq!(repeated(other(), |tick| tick.min(25)).last(), Some(&223), "saturated link");
        assert_eq!(repeated(other(), |tick| tick.min(10)), [0; 0], "it has died since");
        assert_eq!(repeated(other(), |tick| tick).last(), Some(&398));
        assert_eq!(repeated(Statement::PreVoteRequest { round: 1 }, |tick| tick), [0; 0]);
    }
}
