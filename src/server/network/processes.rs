//! Tracks which processes are at the other end of this node's links (connections to peers).
//!
//! A certificate identifies a node, but a cloned machine has the same certificate as its original.
//! IP addresses cannot tell the two apart either, because a single process can appear under several
//! addresses behind a NAT or in Kubernetes. Each process therefore picks a random ID, called its
//! *incarnation*, and sends it periodically in a [`Presence`] message.
//!
//! Two incarnations do not always mean a clone. A restart also produces a new incarnation, and
//! delayed messages of the old process may arrive after those of the new process. This node
//! therefore needs proof that both processes ran at the same time.
//!
//! To get that proof, this node puts its current time in each presence message, and the peer echoes
//! the value. An echo of time T proves that the process was alive after T, however long the echo
//! was delayed. Processes A and B count as duplicates only if A was alive after this node first saw
//! B, and B was alive after this node first saw A.
//!
//! Presence messages also reveal a peer that is running, but is connected in only one direction.

use crate::formats::peer::presence::{DialFault, Location, Presence};
use paxos_ssh_core::paxos::ballot::NodeId;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How often a node sends a presence message to each peer. It uses the *consensus link*, the
/// connection that carries heartbeats and votes.
pub(super) const PRESENCE_INTERVAL: Duration = Duration::from_secs(2);

/// A process is forgotten if no presence message has arrived from it for this long.
const FORGET_AFTER: Duration = Duration::from_secs(5);

/// Two nodes count as connected one-way if one direction has been down for this long while the
/// other direction works. The delay gives a restarted node time to log in.
const ONE_WAY_AFTER: Duration = Duration::from_millis(3500);

/// The maximum number of tracked processes per node. At the limit, the process that has been silent
/// the longest is forgotten.
const PROCESSES_MAX: usize = 4;

/// The problems that the transport has observed with one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkFindings {
    /// Whether this node has no outgoing link to the peer.
    pub is_unlinked: bool,
    /// Whether the peer has proved to be alive since the outgoing link was lost.
    pub runs_unlinked: bool,
    /// Set if the peer is connected to this node, but this node cannot connect to the peer.
    pub outgoing: Option<DialFault>,
    /// Set if this node is connected to the peer, but the peer cannot connect to this node.
    pub incoming: Option<DialFault>,
    /// If two live processes both have the observed node's identity, their network addresses.
    pub duplicate: Option<[Location; 2]>,
}

struct Process {
    latest: Presence,
    location: Option<Location>,
    /// When the first presence message arrived. All times are measured from `Processes::started`.
    first_seen: Duration,
    last_seen: Duration,
    /// The latest local time at which the process is known to have been alive.
    alive_at: Duration,
    /// Since when the process has been reporting that it cannot connect to this node.
    unlinked_since: Option<Duration>,
}

/// The state of this node's consensus link to a peer.
#[derive(Clone, Copy)]
enum Outgoing {
    /// The link is up. The value is the incarnation of the process at the other end, or `None` if
    /// the peer has not reported one.
    Up(Option<NonZeroU64>),
    Down {
        since: Duration,
        fault: DialFault,
    },
}

#[derive(Default)]
struct Peer {
    processes: Vec<Process>,
    /// `None` if this node does not dial the peer.
    outgoing: Option<Outgoing>,
}

impl Peer {
    fn record(&mut self, presence: Presence, location: Option<Location>, now: Duration) {
        self.expire(now);
        let known =
            self.processes.iter().position(|it| it.latest.incarnation == presence.incarnation);
        let mut process = match known {
            Some(index) => self.processes.remove(index),
            None => Process {
                latest: presence,
                location,
                first_seen: now,
                last_seen: now,
                alive_at: Duration::ZERO,
                unlinked_since: None,
            },
        };
        process.latest = presence;
        process.last_seen = now;
        process.alive_at = process.alive_at.max(Duration::from_micros(presence.echo).min(now));
        process.unlinked_since = presence.dial_fault.map(|_| process.unlinked_since.unwrap_or(now));
        // Prefer the address at which this node dialled the process. The source address of an
        // incoming connection is less useful, because it may belong to a NAT router.
        if process.location.is_none() || matches!(location, Some(Location::Listening(_))) {
            process.location = location;
        }
        self.processes.insert(0, process);
        self.processes.truncate(PROCESSES_MAX);
    }

    fn expire(&mut self, now: Duration) {
        self.processes.retain(|it| now < it.last_seen + FORGET_AFTER);
    }

    /// Returns the locations of two processes that ran at the same time, in the order in which this
    /// node first saw them.
    fn duplicate(&self) -> Option<[Location; 2]> {
        let all = &self.processes;
        let pairs = all.iter().flat_map(|old| all.iter().map(move |new| (old, new)));
        pairs
            .filter(|(old, new)| old.first_seen < new.first_seen)
            .filter(|(old, new)| old.alive_at > new.first_seen && new.alive_at > old.first_seen)
            .find_map(|(old, new)| Some([old.location?, new.location?]))
    }

    fn findings(&self) -> LinkFindings {
        let mut found = LinkFindings { duplicate: self.duplicate(), ..LinkFindings::default() };
        // Whether the process was still sending presence messages `ONE_WAY_AFTER` after `since`.
        let has_lasted = |it: &Process, since: Duration| it.last_seen >= since + ONE_WAY_AFTER;
        match self.outgoing {
            Some(Outgoing::Down { since, fault }) => {
                let alive = || self.processes.iter().filter(|it| it.alive_at > since);
                found.is_unlinked = true;
                found.runs_unlinked = alive().next().is_some();
                found.outgoing =
                    alive().any(|it| has_lasted(it, since.max(it.first_seen))).then_some(fault);
            }
            Some(Outgoing::Up(incarnation)) => {
                found.incoming = self
                    .process(incarnation)
                    .filter(|it| it.unlinked_since.is_some_and(|since| has_lasted(it, since)))
                    .and_then(|it| it.latest.dial_fault);
            }
            None => {}
        }
        found
    }

    fn process(&self, incarnation: Option<NonZeroU64>) -> Option<&Process> {
        self.processes.iter().find(|it| it.latest.incarnation == incarnation)
    }
}

/// This process's identity, and the processes of its peers. The server and the links share it.
pub(super) struct Processes {
    incarnation: NonZeroU64,
    started: Instant,
    /// Whether this node's acceptor is fenced (barred from voting). `None` until the node has read
    /// its log.
    pub(super) is_fenced: watch::Sender<Option<bool>>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
}

impl Default for Processes {
    fn default() -> Processes {
        Processes {
            incarnation: NonZeroU64::MIN.saturating_add(rand::random()),
            started: Instant::now(),
            is_fenced: watch::Sender::default(),
            peers: Mutex::default(),
        }
    }
}

impl Processes {
    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the presence to send to a peer. See [`Presence::echo`].
    pub(super) fn presence(&self, to: NodeId, echo: u64) -> Presence {
        let peers = self.peers();
        let dial_fault = match peers.get(&to).and_then(|peer| peer.outgoing) {
            Some(Outgoing::Down { fault, .. }) => Some(fault),
            Some(Outgoing::Up(_)) | None => None,
        };
        Presence {
            incarnation: Some(self.incarnation),
            is_fenced: *self.is_fenced.borrow() == Some(true),
            clock: self.started.elapsed().as_micros() as u64,
            echo,
            dial_fault,
            duplicate: peers.get(&to).and_then(Peer::duplicate),
        }
    }

    /// Records a presence from a peer.
    pub(super) fn record(&self, from: NodeId, presence: Presence, location: Option<Location>) {
        if presence.incarnation.is_some() {
            self.peers().entry(from).or_default().record(
                presence,
                location,
                self.started.elapsed(),
            );
        }
    }

    /// Records that the consensus link to `peer` is up, and is connected to the process
    /// `incarnation`.
    pub(super) fn link_up(&self, peer: NodeId, incarnation: Option<NonZeroU64>) {
        self.peers().entry(peer).or_default().outgoing = Some(Outgoing::Up(incarnation));
    }

    /// Records that this node needs a consensus link to `peer`, and has none.
    pub(super) fn link_down(&self, peer: NodeId, fault: DialFault) {
        let mut peers = self.peers();
        let outgoing = &mut peers.entry(peer).or_default().outgoing;
        let since = match *outgoing {
            Some(Outgoing::Down { since, .. }) => since,
            Some(Outgoing::Up(_)) | None => self.started.elapsed(),
        };
        *outgoing = Some(Outgoing::Down { since, fault });
    }

    /// Forgets a peer that this node has stopped dialling.
    pub(super) fn forget(&self, peer: NodeId) {
        self.peers().remove(&peer);
    }

    /// Returns whether a process has reported that it is fenced.
    pub(super) fn is_peer_fenced(&self, peer: NodeId, incarnation: Option<NonZeroU64>) -> bool {
        let peers = self.peers();
        peers
            .get(&peer)
            .and_then(|it| it.process(incarnation))
            .is_some_and(|it| it.latest.is_fenced)
    }

    /// Returns whether `peer` has duplicate processes, and the consensus link is connected to a
    /// process other than `incarnation`.
    pub(super) fn is_linked_to_other(&self, peer: NodeId, incarnation: Option<NonZeroU64>) -> bool {
        self.peers().get(&peer).is_some_and(|it| {
            matches!(it.outgoing, Some(Outgoing::Up(linked)) if linked != incarnation)
                && it.duplicate().is_some()
        })
    }

    /// Returns whether any live process of `peer` is not fenced.
    pub(super) fn has_unfenced(&self, peer: NodeId) -> bool {
        self.peers().get(&peer).is_some_and(|it| it.processes.iter().any(|p| !p.latest.is_fenced))
    }

    /// Returns the nodes that have a problem. This node, `me`, is included if a peer has reported
    /// that two processes run with this node's identity.
    pub(super) fn findings(&self, me: NodeId) -> BTreeMap<NodeId, LinkFindings> {
        let mut peers = self.peers();
        let now = self.started.elapsed();
        peers.retain(|_, peer| {
            peer.expire(now);
            peer.outgoing.is_some() || !peer.processes.is_empty()
        });
        let duplicate =
            peers.values().flat_map(|it| &it.processes).find_map(|it| it.latest.duplicate);
        let own = (me, LinkFindings { duplicate, ..LinkFindings::default() });
        let all = peers.iter().map(|(id, peer)| (*id, peer.findings())).chain([own]);
        all.filter(|(_, found)| *found != LinkFindings::default()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn location(host: u8) -> Location {
        Location::Source([10, 0, 0, host].into())
    }

    fn presence(incarnation: u8, sent: u32) -> Presence {
        let incarnation = NonZeroU64::new(incarnation.into());
        let echo = u64::from(sent) * 1_000_000;
        Presence { incarnation, echo, ..Presence::default() }
    }

    /// Simulates two processes of one peer, and returns whether they are reported as duplicates.
    /// The first runs until second 20, and the second starts at `start`. `delays` holds the message
    /// delay of each process in seconds.
    fn reports_duplicate(start: u32, delays: [u32; 2], hosts: [u8; 2]) -> bool {
        let mut peer = Peer::default();
        let mut is_reported = false;
        for now in 10..50 {
            for (index, life) in [0..20, start..50].into_iter().enumerate() {
                let sent = now - delays[index];
                if life.contains(&sent) {
                    let presence = presence(index as u8 + 1, sent);
                    peer.record(presence, Some(location(hosts[index])), SECOND * now);
                }
            }
            is_reported |= peer.duplicate().is_some();
        }
        assert_eq!(peer.duplicate(), None, "only one process is left");
        is_reported
    }

    #[test]
    fn only_overlapping_lifetimes_are_duplicates_whatever_the_delays_and_addresses() {
        for delays in (0..36).map(|it| [it / 6, it % 6]) {
            for hosts in [[1, 1], [1, 2]] {
                assert!(reports_duplicate(12, delays, hosts), "{delays:?}");
                assert!((20..25).all(|start| !reports_duplicate(start, delays, hosts)));
            }
        }
    }

    #[test]
    fn one_process_with_many_addresses_is_no_duplicate() {
        let mut peer = Peer::default();
        for now in 1..20 {
            peer.record(presence(1, now), Some(location(now as u8)), SECOND * now);
            assert_eq!(peer.findings(), LinkFindings::default());
        }
    }

    #[test]
    fn a_link_is_one_way_only_while_the_peer_keeps_sending() {
        let fault = DialFault::Unreachable;
        let down = Outgoing::Down { since: SECOND, fault };
        for outgoing in [down, Outgoing::Up(NonZeroU64::new(1))] {
            let mut peer = Peer { outgoing: Some(outgoing), ..Peer::default() };
            let one_way = |peer: &Peer| peer.findings().outgoing.xor(peer.findings().incoming);
            let found = [60, 62, 64].map(|now| {
                peer.record(
                    Presence { dial_fault: Some(fault), ..presence(1, now) },
                    None,
                    SECOND * now,
                );
                one_way(&peer)
            });
            assert_eq!(found, [None, None, Some(fault)]);
            peer.expire(SECOND * 64 + FORGET_AFTER);
            assert_eq!(one_way(&peer), None);
        }
    }
}
