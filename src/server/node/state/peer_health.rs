//! Tracks the health and round-trip time of each peer, for status reports and timeouts. The safety
//! of Paxos never depends on this information.
//!
//! There are two measures of the round-trip time to a peer:
//!
//! * The *estimate* is a moving average over heartbeats and pre-votes. A follower sends neither, so
//!   its estimates are not updated.
//! * The *distance* is the minimum over the last few seconds. It also includes latency probes.
//!
//! The table also tracks which peers need a *membership announcement*. In that message, a node
//! lists the members that it knows, and reports whether it has a store.

use super::distance::Distance;
use super::timeouts::Smoothed;
use crate::formats::peer::condition::Condition;
use crate::formats::peer::member_call::{KnownMembers, MemberSpace};
use crate::node::observe::status::PeerState;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber};
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::effects::Outgoing;
use paxos_ssh_core::paxos::follower::direct_read::token_in;
use paxos_ssh_core::paxos::message::{DiskHealth, Message, Statement};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The number of heartbeat send times that are kept for computing round-trip times. A leader sends
/// fewer heartbeats than this within one election timeout.
const HEARTBEATS_REMEMBERED: usize = 64;

/// The number of pre-vote send times that are kept for computing round-trip times. A node sends
/// only a few pre-votes per second, so even a response that takes several seconds can be measured.
const PRE_VOTES_REMEMBERED: usize = 64;

/// Acknowledgements that arrive within this interval form one burst, and only the shortest round
/// trip of a burst is used. A peer that was paused acknowledges all missed heartbeats at once, and
/// the longer round trips then measure the pause instead of the network.
const BURST: Duration = Duration::from_millis(40);

/// Load is assumed to lengthen a round trip by at most this factor.
const LOAD_FACTOR_MAX: u32 = 8;

/// If a peer's round-trip estimate is far above its distance (its recent minimum round trip), the
/// estimate expires after this long without a new sample. The value is twice the default maximum
/// election timeout.
const HIGH_ESTIMATE_TTL: Duration = Duration::from_secs(10);

/// Round-trip estimates up to this value never expire. They are too small to raise any timeout
/// above its default.
const HIGH_ESTIMATE_MIN: Duration = Duration::from_millis(25);

/// A round trip longer than this is assumed to be caused by a fault. Even a link by geostationary
/// satellite takes only about 600 ms.
const DISTANCE_MAX: Duration = Duration::from_millis(800);

/// How long a peer's report that it is low on space stays valid. The peer repeats the report every
/// five seconds, so this period tolerates the loss of one report.
///
/// When the peer has space again, it reports that only once. If that message is lost, this node may
/// keep refusing writes until the last low-space report expires.
const SPACE_TTL: Duration = Duration::from_secs(11);

/// How long a peer's fault report stays valid. Reports repeat every second.
const CONDITION_TTL: Duration = Duration::from_secs(3);

/// How to interpret silence from a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Silence {
    /// Silence is normal: both nodes are followers, which talk only to the leader.
    Natural,
    /// This node sends heartbeats or pre-votes, and the peer should respond to them.
    AfterRequest,
    /// The peer is the leader, and should send regular heartbeats to every node with a role.
    OfLeader,
}

/// One peer as this node sees it.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    pub(crate) last_heard: Option<Duration>,
    /// When this node sent the oldest heartbeat or pre-vote that the peer has not responded to.
    requested: Option<Duration>,
    /// The round-trip time of the last heartbeat or pre-vote that the peer responded to.
    latest: Duration,
    pub(crate) round_trip: Smoothed,
    distance: Distance,
    /// The shortest round trip since this node became leader.
    quickest: Option<Duration>,
    /// The shortest round trip ever measured, or `None` if all exceeded [`DISTANCE_MAX`]. It is the
    /// fallback for `distance`, until that has been measured.
    shortest: Option<Duration>,
    /// When the latest burst of acknowledgements began, and its shortest round trip.
    burst: Option<(Duration, Duration)>,
    /// The slot up to which the peer last reported all slots to be chosen.
    pub(crate) chosen: Option<Slot>,
    /// The voter generation (the ID of the acceptor's log) that the peer last reported.
    /// `Some(None)` means that the peer cannot vote, because its log is lost or was found to be
    /// outdated.
    pub(crate) votes_as: Option<Option<VoterGeneration>>,
    /// The disk health in the peer's last heartbeat acknowledgement.
    pub(crate) disk: DiskHealth,
    /// Whether the peer has a store, or `None` if it has not reported that.
    pub(crate) keeps_store: Option<bool>,
    /// The peer's newest configuration when it reported `keeps_store`.
    reported_in: Option<ConfigurationNumber>,
    /// The last configuration in which the peer was not a learner, or may not have been one because
    /// this node never saw that configuration.
    ///
    /// A node drops its store when it stops being a learner. `keeps_store` is therefore reliable
    /// only if `reported_in` is a later configuration.
    no_learner_in: Option<ConfigurationNumber>,
    /// Whether this node has announced the membership over the current connection.
    is_notified: bool,
    /// Whether to send the membership announcement even if `linked` is `None`. This is needed for a
    /// peer that connected before it became a member. `PeerTable::keep` deletes the entries of
    /// non-members, so the table has forgotten that the peer is connected.
    is_owed: bool,
    /// See [`PeerTable::link`].
    linked: Option<bool>,
    /// If the connection is down: when it failed, and the latest error.
    pub(crate) broken: Option<(Duration, String)>,
}

impl Peer {
    /// Classifies the peer. It is suspect after an unexpected silence longer than `limit`.
    pub(crate) fn state(&self, now: Duration, limit: Duration, silence: Silence) -> PeerState {
        let since = match silence {
            Silence::Natural => None,
            Silence::AfterRequest => self.requested,
            Silence::OfLeader => Some(self.last_heard.unwrap_or_default()),
        };
        let silent = since.is_some_and(|since| now.saturating_sub(since) > limit);
        match self.linked {
            Some(false) => PeerState::Down,
            Some(true) if silent => PeerState::Suspect,
            Some(true) => PeerState::Up,
            None if self.last_heard.is_some() && !silent => PeerState::Up,
            None => PeerState::Unknown,
        }
    }
}

impl Peer {
    /// Estimates what the round-trip time would be without load. This is normally the shortest
    /// round trip measured. That minimum never rises, even if the network route becomes permanently
    /// slower, so the result is at least the mean divided by `LOAD_FACTOR_MAX`.
    fn unloaded_round_trip(&self) -> Option<Duration> {
        Some(self.quickest?.max(self.round_trip.mean().unwrap_or_default() / LOAD_FACTOR_MAX))
    }

    /// Returns by how much the latest heartbeat's round trip exceeded the shortest round trip. This
    /// measures the queueing delay in both directions. Only the latest heartbeat is used, so the
    /// result returns to normal as soon as a briefly paused peer has caught up.
    pub(crate) fn extra_delay(&self) -> Duration {
        self.latest.saturating_sub(self.quickest.unwrap_or_default())
    }

    /// Records the response to a heartbeat or pre-vote that was sent at time `requested`.
    ///
    /// The round trip is measured even if the pre-vote has timed out. The timeout is derived from
    /// measured round trips, and on a slow network every pre-vote times out at first. If late
    /// responses were ignored, the timeout would never grow, and no leader could be elected.
    fn on_response(&mut self, requested: Duration, now: Duration) {
        let took = now.saturating_sub(requested);
        self.latest = took;
        if took <= self.shortest.unwrap_or(DISTANCE_MAX) {
            self.shortest = Some(took);
        }
        self.distance.add(took, now);
        match &mut self.burst {
            Some((began, quickest)) if now.saturating_sub(*began) < BURST => {
                *quickest = took.min(*quickest);
            }
            // A new burst begins, so the previous burst's shortest round trip becomes a sample.
            burst => {
                if let Some((_, quickest)) = burst.replace((now, took)) {
                    self.round_trip.add(quickest);
                    let best = self.quickest.map_or(quickest, |q| q.min(quickest));
                    self.quickest = Some(best);
                }
            }
        }
    }
}

/// What this node knows of each peer.
#[derive(Debug, Default)]
pub(crate) struct PeerTable {
    peers: BTreeMap<NodeId, Peer>,
    /// The latest report of each peer that is low on space, with its arrival time. Usually empty.
    spaces: BTreeMap<NodeId, (MemberSpace, Duration)>,
    /// The latest report of each peer that has faults, with its arrival time.
    conditions: BTreeMap<NodeId, (Condition, Duration)>,
    /// The ballot, round number and send time of this node's recent heartbeats.
    heartbeats: VecDeque<(Ballot, u64, Duration)>,
    /// The round number and send time of this node's recent pre-votes.
    pre_votes: VecDeque<(u64, Duration)>,
    /// The smoothed interval between received heartbeats of the same ballot.
    gap: Smoothed,
    last_heartbeat: Option<(Ballot, Duration)>,
}

impl PeerTable {
    /// Returns how many heartbeat and pre-vote send times are stored, and the limits.
    pub(crate) fn depths(&self) -> [Depth; 2] {
        let heartbeats = self.heartbeats.len();
        [
            Depth::new("rounds of heartbeats", heartbeats, HEARTBEATS_REMEMBERED),
            Depth::new("rounds of pre-votes", self.pre_votes.len(), PRE_VOTES_REMEMBERED),
        ]
    }

    pub(crate) fn peer(&self, id: NodeId) -> Option<&Peer> {
        self.peers.get(&id)
    }

    /// Returns whether this node's connection to a peer is up, or `None` if it was never attempted.
    pub(crate) fn link(&self, id: NodeId) -> Option<bool> {
        self.peer(id).and_then(|peer| peer.linked)
    }

    /// Records that a peer is alive, because it sent a message other than a Paxos message.
    pub(crate) fn alive(&mut self, from: NodeId, now: Duration) {
        self.peers.entry(from).or_default().last_heard = Some(now);
    }

    /// Records a peer's response to the latency probe that was sent at time `sent`.
    pub(crate) fn echoed(&mut self, from: NodeId, sent: Duration, now: Duration) {
        if let Some(took) = now.checked_sub(sent) {
            self.peers.entry(from).or_default().distance.add(took, now);
        }
    }

    /// See [`Distance`].
    pub(crate) fn distance(&self, id: NodeId, now: Duration) -> Option<Duration> {
        self.peer(id).filter(|peer| peer.linked != Some(false))?.distance.get(now)
    }

    /// Records that a peer is alive and has no response outstanding.
    pub(super) fn mark_responsive(&mut self, from: NodeId, now: Duration) {
        let peer = self.peers.entry(from).or_default();
        (peer.last_heard, peer.requested) = (Some(now), None);
    }

    /// Records a Paxos message from a peer, and measures the round trip if it is a response.
    pub(crate) fn heard(&mut self, from: NodeId, message: &Message<Bytes>, now: Duration) {
        let peer = self.peers.entry(from).or_default();
        (peer.last_heard, peer.requested) = (Some(now), None);
        if let Message::Statement(Statement::Heartbeat { ballot, .. }) = message {
            if let Some((_, before)) = self.last_heartbeat.filter(|(known, _)| known == ballot) {
                self.gap.add(now.saturating_sub(before));
            }
            self.last_heartbeat = Some((*ballot, now));
        }
        if let Message::Statement(
            Statement::HeartbeatAck { generation, .. }
            | Statement::PreVoteAnswer { generation, .. },
        ) = message
        {
            peer.votes_as = Some(*generation);
        }
        match message {
            Message::Statement(Statement::HeartbeatAck { ballot, round, chosen, disk, .. }) => {
                (peer.chosen, peer.disk) = (Some(*chosen), *disk);
                // A follower also uses `HeartbeatAck` to request a read, and then puts the read's
                // token in `round`. Such a message responds to no heartbeat, so it has no round
                // trip to measure.
                if token_in(*round).is_none()
                    && let Some((_, _, sent)) =
                        self.heartbeats.iter().rfind(|(b, r, _)| r == round && b == ballot)
                {
                    peer.on_response(*sent, now);
                }
            }
            Message::Statement(Statement::PreVoteAnswer { round, chosen, .. }) => {
                peer.chosen = Some(*chosen);
                if let Some((_, sent)) =
                    self.pre_votes.iter().find(|(requested, _)| requested == round)
                {
                    peer.on_response(*sent, now);
                }
            }
            Message::Statement(
                Statement::Heartbeat { chosen, .. }
                | Statement::Chosen { chosen, .. }
                | Statement::Accept { chosen, .. },
            ) => peer.chosen = Some(*chosen),
            _ => {}
        }
    }

    /// Records the send time of an outgoing heartbeat or pre-vote, and which peers should respond.
    pub(crate) fn on_sent(&mut self, outgoing: &Outgoing<Bytes>, now: Duration) {
        let is_request = |statement: &_| {
            matches!(statement, Statement::Heartbeat { .. } | Statement::PreVoteRequest { .. })
        };
        if is_request(&outgoing.statement) {
            for peer in &outgoing.to {
                self.peers.entry(*peer).or_default().requested.get_or_insert(now);
            }
        }
        match outgoing.statement {
            Statement::Heartbeat { ballot, round, .. } => {
                if self.heartbeats.len() >= HEARTBEATS_REMEMBERED {
                    self.heartbeats.pop_front();
                }
                self.heartbeats.push_back((ballot, round, now));
            }
            Statement::PreVoteRequest { round } => {
                if self.pre_votes.len() >= PRE_VOTES_REMEMBERED {
                    self.pre_votes.pop_front();
                }
                self.pre_votes.push_back((round, now));
            }
            _ => {}
        }
    }

    /// Records that this node has connected to a peer, which also proves that the peer is alive.
    pub(crate) fn link_up(&mut self, peer: NodeId, now: Duration) {
        // The peer may have restarted. If it is still low on space, it will report that again.
        self.spaces.remove(&peer);
        let peer = self.peers.entry(peer).or_default();
        (peer.linked, peer.is_notified) = (Some(true), false);
        peer.last_heard = Some(now);
        peer.requested = None;
        peer.broken = None;
    }

    pub(crate) fn link_down(&mut self, peer: NodeId, error: String, now: Duration) {
        self.spaces.remove(&peer);
        let peer = self.peers.entry(peer).or_default();
        peer.linked = Some(false);
        let since = peer.broken.as_ref().map_or(now, |(since, _)| *since);
        peer.broken = Some((since, error));
    }

    /// Records a peer's membership announcement. If the peer's configuration is older than
    /// `newest`, schedules this node's own announcement to that peer again.
    pub(crate) fn on_members_report(
        &mut self,
        from: NodeId,
        known: &KnownMembers,
        newest: ConfigurationNumber,
    ) {
        let peer = self.peers.entry(from).or_default();
        (peer.keeps_store, peer.reported_in) = (Some(known.keeps_store), Some(known.configuration));
        peer.is_notified &= known.configuration >= newest;
    }

    /// Records that this node's newest configuration has changed from `before` to `newest`.
    pub(crate) fn reconfigured(&mut self, before: ConfigurationNumber, newest: &Configuration) {
        let previous = ConfigurationNumber(newest.number.0 - 1);
        for (id, peer) in &mut self.peers {
            if !newest.keeps_store(*id) {
                peer.no_learner_in = Some(newest.number);
            } else if before < previous {
                // This node has skipped at least one configuration.
                peer.no_learner_in = Some(previous);
            }
        }
    }

    /// Returns the peers that have a store according to their latest report.
    pub(crate) fn stores(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.keeps_store == Some(true)).map(|(id, _)| *id)
    }

    /// Returns whether a peer has reported a store since it last became a learner.
    pub(crate) fn has_reported_store(&self, id: NodeId) -> bool {
        self.peer(id).is_some_and(|peer| {
            peer.keeps_store == Some(true) && peer.reported_in > peer.no_learner_in
        })
    }

    /// Schedules another membership announcement to these peers.
    pub(crate) fn announce_to(&mut self, ids: impl Iterator<Item = NodeId>) {
        for id in ids {
            self.peers
                .entry(id)
                .and_modify(|peer| (peer.is_notified, peer.is_owed) = (false, true));
        }
    }

    /// Records a peer's report of its free space.
    pub(crate) fn on_space_report(&mut self, from: NodeId, space: MemberSpace, now: Duration) {
        self.spaces.insert(from, (space, now));
    }

    /// Returns the peers' unexpired reports of their free space.
    pub(crate) fn spaces(&self, now: Duration) -> impl Iterator<Item = (NodeId, MemberSpace)> {
        let counts = move |when: Duration| now.saturating_sub(when) < SPACE_TTL;
        let spaces = self.spaces.iter().filter(move |(_, (_, when))| counts(*when));
        spaces.map(|(id, (space, _))| (*id, *space))
    }

    /// Records a peer's fault report.
    pub(crate) fn on_condition(&mut self, from: NodeId, condition: Condition, now: Duration) {
        self.conditions.retain(|id, (_, when)| *id != from && now < *when + CONDITION_TTL);
        if condition != Condition::default() {
            self.conditions.insert(from, (condition, now));
        }
    }

    /// Returns a peer's fault report, unless it has expired.
    pub(crate) fn condition(&self, peer: NodeId, now: Duration) -> Option<&Condition> {
        let (condition, when) = self.conditions.get(&peer)?;
        (now < *when + CONDITION_TTL).then_some(condition)
    }

    /// Returns the unexpired fault reports of all peers.
    pub(crate) fn conditions(&self, now: Duration) -> impl Iterator<Item = (NodeId, &Condition)> {
        let fresh =
            self.conditions.iter().filter(move |(_, (_, when))| now < *when + CONDITION_TTL);
        fresh.map(|(id, (condition, _))| (*id, condition))
    }

    /// Schedules a membership announcement to all peers, because its content has changed.
    pub(crate) fn announce_to_all(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.is_notified = false);
    }

    /// Returns the peers that are due a membership announcement, and marks it as sent.
    pub(crate) fn take_unnotified(&mut self) -> Vec<NodeId> {
        let peers = self.peers.iter_mut();
        let due =
            peers.filter(|(_, peer)| peer.linked.unwrap_or(peer.is_owed) && !peer.is_notified);
        let mark = |(id, peer): (&NodeId, &mut Peer)| {
            (peer.is_notified, peer.is_owed) = (true, false);
            *id
        };
        due.map(mark).collect()
    }

    /// Forgets all peers that are not in `contacts`.
    pub(crate) fn keep(&mut self, contacts: &BTreeSet<NodeId>) {
        self.peers.retain(|id, _| contacts.contains(id));
        self.spaces.retain(|id, _| contacts.contains(id));
    }

    /// Called when another node becomes leader. Resets each peer's round-trip estimate to
    /// `quickest`, the shortest round trip that this node measured as the leader.
    ///
    /// Load may have inflated the estimates while this node was the leader. As a follower it takes
    /// no new samples, so without the reset its election timeout would stay too long.
    pub(crate) fn follow(&mut self) {
        for peer in self.peers.values_mut() {
            if let Some(quickest) = peer.quickest.take() {
                peer.round_trip = Smoothed::steady(quickest);
            }
        }
    }

    /// Discards the measured interval between heartbeats.
    pub(super) fn forget_gap(&mut self) {
        self.gap = Smoothed::default();
    }

    /// Returns the smoothed interval at which the leader's heartbeats arrive.
    pub(super) fn gap(&self) -> Smoothed {
        self.gap
    }

    /// Resets round-trip estimates that are left over from a period of slow links.
    ///
    /// A follower does not update its estimates, so the timeouts derived from them would otherwise
    /// stay long forever. With such timeouts, the node would be slow to replace a dead leader, and
    /// might fetch missing entries too slowly to ever catch up.
    pub(super) fn expire_round_trips(
        &mut self,
        peers: impl Iterator<Item = NodeId>,
        now: Duration,
    ) {
        for id in peers {
            if let Some(peer) = self.peers.get_mut(&id)
                && peer.burst.is_some_and(|(sampled, _)| now >= sampled + HIGH_ESTIMATE_TTL)
                && let usual = peer.distance.get(now).or(peer.shortest).unwrap_or_default()
                && peer.round_trip.bound() > HIGH_ESTIMATE_MIN.max(usual * LOAD_FACTOR_MAX)
            {
                peer.round_trip = Smoothed::steady(usual);
                (peer.quickest, peer.burst) = (None, None);
            }
        }
    }

    /// Returns the round-trip time of the slowest acceptor, ignoring disconnected acceptors.
    pub(super) fn slowest_round_trip(&self, configuration: &Configuration) -> Smoothed {
        let measured = configuration.acceptors().filter_map(|id| self.peers.get(&id));
        measured
            .filter(|peer| peer.linked != Some(false))
            .map(|peer| peer.round_trip)
            .max_by_key(Smoothed::bound)
            .unwrap_or_default()
    }

    /// Returns the round-trip time within which this node reaches enough acceptors to be elected.
    pub(crate) fn election_distance(
        &self,
        configuration: &Configuration,
        now: Duration,
    ) -> Option<Duration> {
        let mut all: Vec<Duration> =
            configuration.acceptors().filter_map(|id| self.distance(id, now)).collect();
        all.sort_unstable();
        // This node counts as one of the acceptors, so one peer fewer is needed.
        all.into_iter().take(configuration.quorums().campaign() - 1).next_back()
    }

    /// Takes the shortest measured round trip to each acceptor, and returns the largest of them.
    /// Using the shortest round trips excludes queueing delays.
    pub(super) fn idle_round_trip(&self, configuration: &Configuration) -> Smoothed {
        let measured = configuration.acceptors().filter_map(|id| self.peers.get(&id));
        let linked = measured.filter(|peer| peer.linked != Some(false));
        linked.filter_map(|peer| peer.quickest).max().map(Smoothed::steady).unwrap_or_default()
    }

    /// Returns the longest estimated round-trip time to an acceptor in the absence of load.
    pub(super) fn longest_link(&self, configuration: &Configuration) -> Option<Duration> {
        let measured = configuration.acceptors().filter_map(|id| self.peers.get(&id));
        measured
            .filter(|peer| peer.linked != Some(false))
            .filter_map(Peer::unloaded_round_trip)
            .max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::message::DiskHealth;

    const PEER: NodeId = NodeId(2);

    fn heartbeat(table: &mut PeerTable, round: u64, now: Duration) {
        let ballot = Ballot::ZERO;
        let chosen = Slot(0);
        let configuration = ConfigurationNumber(1);
        let statement = Statement::Heartbeat { ballot, round, chosen, configuration };
        table.on_sent(&Outgoing { to: vec![PEER], statement }, now);
    }

    fn acknowledge(table: &mut PeerTable, round: u64, now: Duration) {
        let ack = Statement::HeartbeatAck {
            ballot: Ballot::ZERO,
            round,
            generation: Some(VoterGeneration(1)),
            promised: Ballot::ZERO,
            hears: None,
            disk: DiskHealth::Healthy,
            chosen: Slot(0),
        };
        table.heard(PEER, &Message::Statement(ack), now);
    }

    #[test]
    fn a_member_whose_link_came_up_before_it_joined_hears_of_the_members() {
        let mut table = PeerTable::default();
        table.link_up(PEER, Duration::ZERO);
        table.keep(&BTreeSet::new());
        table.alive(PEER, Duration::ZERO);
        table.announce_to([PEER].into_iter());
        assert_eq!((table.take_unnotified(), table.take_unnotified()), (vec![PEER], vec![]));
    }

    #[test]
    fn a_high_round_trip_estimate_expires_without_new_samples() {
        let mut table = PeerTable::default();
        let mut now = Duration::ZERO;
        for round in 1..40 {
            heartbeat(&mut table, round, now);
            now += Duration::from_millis(if round == 1 { 2 } else { 3_000 });
            acknowledge(&mut table, round, now);
        }
        let mut bound_after = |wait| {
            table.expire_round_trips([PEER].into_iter(), now + wait);
            table.peer(PEER).unwrap().round_trip.bound()
        };
        assert!(bound_after(HIGH_ESTIMATE_TTL / 2) > Duration::from_secs(1));
        assert_eq!(bound_after(HIGH_ESTIMATE_TTL), Duration::from_millis(2));
    }

    const LIMIT: Duration = Duration::from_secs(1);

    fn request_pre_votes(table: &mut PeerTable, now: Duration) {
        let statement = Statement::PreVoteRequest { round: 1 };
        table.on_sent(&Outgoing { to: vec![PEER], statement }, now);
    }

    #[test]
    fn a_peer_that_does_not_respond_is_suspect() {
        let second = |n| Duration::from_secs(n);
        let mut table = PeerTable::default();
        let state = |table: &PeerTable, now, silence| {
            table.peer(PEER).expect("it is known").state(now, LIMIT, silence)
        };
        table.link_up(PEER, second(0));
        let after = Silence::AfterRequest;
        assert_eq!(state(&table, second(9), after), PeerState::Up, "no request was sent to it");
        // Silence is measured from the first unanswered request, not from the latest.
        request_pre_votes(&mut table, second(9));
        request_pre_votes(&mut table, second(10));
        assert_eq!(state(&table, second(10), after), PeerState::Up);
        request_pre_votes(&mut table, second(11));
        assert_eq!(state(&table, second(11), after), PeerState::Suspect);
        assert_eq!(state(&table, second(11), Silence::Natural), PeerState::Up);
        acknowledge(&mut table, 1, second(12));
        assert_eq!(state(&table, second(20), after), PeerState::Up);
        assert_eq!(state(&table, second(20), Silence::OfLeader), PeerState::Suspect);
        heartbeat(&mut table, 2, second(20));
        assert_eq!(state(&table, second(22), after), PeerState::Suspect);
    }

    #[test]
    fn a_peer_that_was_never_heard_is_unknown() {
        let mut table = PeerTable::default();
        request_pre_votes(&mut table, Duration::ZERO);
        let state = |table: &PeerTable| {
            let peer = table.peer(PEER).expect("it is known");
            (peer.state(Duration::ZERO, LIMIT, Silence::AfterRequest), peer.last_heard)
        };
        assert_eq!(state(&table), (PeerState::Unknown, None));
        table.link_up(PEER, Duration::ZERO);
        assert_eq!(state(&table), (PeerState::Up, Some(Duration::ZERO)), "the handshake counts");
    }

    /// A leader under load measures long round trips, and its election timeout is ten round trips.
    /// A follower takes no new samples, so without a reset a former leader would keep that long
    /// timeout.
    #[test]
    fn a_leader_that_follows_forgets_what_load_did_to_its_round_trips() {
        let every = Duration::from_millis(50);
        let mut table = PeerTable::default();
        for round in 1..=60 {
            let load = if round > 10 { Duration::from_millis(150) } else { Duration::ZERO };
            heartbeat(&mut table, round, every * round as u32 * 4);
            let took = load + Duration::from_micros(300);
            acknowledge(&mut table, round, every * round as u32 * 4 + took);
        }
        let bound = |table: &PeerTable| table.peer(PEER).expect("a known peer").round_trip.bound();
        assert!(bound(&table) > every, "{:?}", bound(&table));
        table.follow();
        assert_eq!(bound(&table), Duration::from_micros(300));
        table.follow();
        assert_eq!(bound(&table), Duration::from_micros(300), "once is enough");
    }

    #[test]
    fn a_route_that_became_long_is_not_taken_for_load() {
        let mut table = PeerTable::default();
        for round in 1..=60 {
            let sent = Duration::from_millis(100 * round);
            let took = Duration::from_micros(if round > 10 { 50_000 } else { 200 });
            heartbeat(&mut table, round, sent);
            acknowledge(&mut table, round, sent + took);
        }
        assert!(
            table.peer(PEER).and_then(Peer::unloaded_round_trip) > Some(Duration::from_millis(5))
        );
    }

    /// A peer that was paused for two seconds acknowledges forty heartbeats at once. As separate
    /// samples, they would suggest a round trip of one second and delay the next failover.
    #[test]
    fn a_backlog_of_answers_is_one_measurement() {
        let every = Duration::from_millis(50);
        let round_trip = Duration::from_micros(300);
        let mut table = PeerTable::default();
        for round in 1..=20 {
            heartbeat(&mut table, round, every * round as u32);
            acknowledge(&mut table, round, every * round as u32 + round_trip);
        }
        let before = table.peer(PEER).expect("a known peer").round_trip.bound();
        for round in 21..=60 {
            heartbeat(&mut table, round, every * round as u32);
        }
        let resumed = every * 61;
        for round in 21..=60 {
            acknowledge(&mut table, round, resumed + Duration::from_micros(round * 10));
        }
        for round in 61..=62 {
            heartbeat(&mut table, round, every * (round as u32 + 1));
            acknowledge(&mut table, round, every * (round as u32 + 1) + round_trip);
        }
        let after = table.peer(PEER).expect("a known peer").round_trip.bound();
        assert!(before < every && after < every, "{before:?} became {after:?}");
    }
}
