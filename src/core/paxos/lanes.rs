//! Tracks whether messages are getting through to and from each peer.
//!
//! Small messages, including heartbeats, use a connection called the *consensus lane*. Large
//! messages use a separate *bulk lane*, which can stall even while heartbeats arrive. The node's
//! event loop (the driver) reports the state of both lanes at each tick. This file affects only
//! liveness, never safety.
//!
//! A leader hands over leadership in four cases:
//!
//! * A batch of proposals is *stuck*: it has waited for a long time, and it needs votes from
//!   acceptors that do not respond, or whose lanes are stalled. A batch is not stuck while it is
//!   still being transferred over a slow link, or while the acceptors are writing it to disk.
//! * A batch is *blocked*: the leader cannot vote because its disk hangs or is full, and bad links
//!   keep it from getting enough other votes. Another node may be able to get them.
//! * The leader is *outpaced*: its links are slow enough to delay requests, and another node could
//!   replicate much faster. To find such a node, each follower measures its bandwidth to a quorum
//!   that does not include the leader.
//! * The leader is *cut off*: large messages from a quorum do not reach it, and its best successor
//!   has long stopped acknowledging heartbeats. That node's measurement cannot reach the leader
//!   either, so the leader does not wait for it.
//!
//! A follower whose lanes to the leader are stalled sends its requests through a peer, its *relay*.

use super::ballot::NodeId;
use super::effects::StepDown;
use super::message::{DiskHealth, Value};
use super::proposer::{Phase, Proposer};
use super::replica::Replica;
use super::timing::IdleWaits;
use std::collections::{BTreeMap, BTreeSet};

/// Messages above this size use the bulk lane, so that they do not hold up heartbeats and votes. At
/// 10 Mbit/s, a message of this size occupies the consensus lane for 50 ms, which is one heartbeat
/// interval.
pub const BULK_BYTES: usize = 64 << 10;

/// A lane is stalled after this many election timeouts without an acknowledgement. With the
/// election timeout of a low-latency network, that is two seconds. A lane that is merely slow does
/// not reach the limit: even at 100 KB/s, six SSH packets are delivered in that time.
const STALLED_ELECTIONS: u32 = 8;

/// The status reports a lane as stalled after at most this many ticks (eight seconds), even if the
/// election timeout is long. An idle lane is probed every five seconds, so the status shows a
/// broken lane within 15 seconds.
const REPORT_STALL_TICKS_MAX: u32 = 800;

/// A peer is considered to be still sending for this many election timeouts after its last bytes
/// arrived. This covers the gap between two SSH packets on a 100 KB/s link.
const PACKET_ELECTIONS: u32 = 2;

/// How long to wait for the rest of a partly received message, in election timeouts. The wait is
/// long because a saturated link with packet loss can pause for seconds. TCP eventually either
/// delivers the rest or closes the connection.
const MESSAGE_ELECTIONS: u32 = 32;

/// A batch counts as delayed by the network after this many election timeouts in flight. This uses
/// the election timeout of an idle network, because the actual timeout grows with congestion and
/// would hide the delay.
const SLOW_ELECTIONS: u32 = 4;

/// The minimum bytes in flight for a delay to be attributed to low bandwidth. With less data, the
/// cause must be latency or packet loss.
const SLOW_BYTES_MIN: usize = 8 << 10;

/// `has_moving_batches` treats a lane as working until it has waited this many ticks (four seconds)
/// for an acknowledgement. The node's readiness check depends on this limit, so it must not grow
/// with the round-trip time, as the election timeout does.
const MOVING_TICKS: u32 = 400;

/// The leader is outpaced if another node's bandwidth is more than this many times the leader's.
/// The factor is large because both bandwidths are rough estimates.
pub const SPEEDUP_MIN: u64 = 4;

/// Each recent step-down of this node doubles the timeout for declaring a batch stuck. This is the
/// maximum number of doublings, which gives half a minute on a low-latency network.
const STUCK_DOUBLINGS_MAX: u32 = 4;

/// How long a node remembers that it stepped down because of its lanes, in ticks (one minute).
const STEP_DOWN_MEMORY_TICKS: u32 = 6_000;

/// How long a node avoids campaigning after it stepped down because of its lanes, in ticks (ten
/// seconds). If its lanes are still stalled after that, it waits longer.
const CAMPAIGN_COOLDOWN_TICKS: u32 = 1_000;

/// The bulk lanes between this node and one peer, as the driver sees them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct BulkLane {
    /// A counter that increases whenever the peer acknowledges data.
    pub receipts: u64,
    /// Whether the lane is down or has unacknowledged data.
    pub is_waiting: bool,
    /// Bytes of Paxos messages received from the peer. The kind of a message is unknown until it is
    /// complete, so a partly received message is always included. Its bytes are subtracted again if
    /// it turns out not to be a Paxos message.
    pub received_bytes: u64,
    /// Whether a message has been only partly received.
    pub is_in_message: bool,
    /// Bytes read from all sockets connected to the peer. The count grows with each IP packet.
    pub socket_bytes: u64,
    /// Bytes received from the peer on the connection for snapshots.
    pub snapshot_bytes: u64,
    /// The number of recent disconnections after which reconnecting succeeded immediately.
    pub breaks: u8,
    /// Like `receipts`, for the consensus lane.
    pub consensus_receipts: u64,
    /// Whether data on the consensus lane has been unacknowledged for longer than the link's
    /// latency would explain.
    pub is_consensus_overdue: bool,
}

/// Which of the lanes to a peer is stalled.
#[derive(Clone, Copy)]
pub enum StalledLane {
    Bulk,
    Consensus,
}

/// The progress of one outgoing lane.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
struct LaneProgress {
    /// The lane's count of acknowledgements at the last tick.
    receipts: u64,
    /// Consecutive ticks for which the lane has had data to deliver.
    busy: u32,
    /// Ticks for which the lane has been waiting since the last acknowledgement.
    waited: u32,
}

impl LaneProgress {
    fn tick(&mut self, receipts: u64, is_waiting: bool) {
        let has_waited = is_waiting && receipts == self.receipts;
        self.waited = if has_waited { self.waited.saturating_add(1) } else { 0 };
        self.busy = if is_waiting { self.busy.saturating_add(1) } else { 0 };
        self.receipts = receipts;
    }

    /// Returns whether the lane has delivered part of its queue, and has more to deliver.
    fn is_moving(&self) -> bool {
        // `busy` exceeds `waited` if an acknowledgement arrived after the lane became busy.
        self.busy - self.waited > 1
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
struct PeerLanes {
    consensus: LaneProgress,
    bulk: LaneProgress,
    /// The progress of the peer's acknowledgements of heartbeat rounds, while this node leads. Only
    /// a new round counts, because the driver redelivers old acknowledgements for some seconds.
    heartbeats: LaneProgress,
    /// The highest value of [`BulkLane::received_bytes`] so far. That counter can decrease, when a
    /// partly received message turns out not to be a Paxos message.
    received_bytes: u64,
    /// The remaining ticks for which the peer is considered to be still sending.
    arriving: u32,
}

/// The status that peers have reported about themselves.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct PeerReports {
    /// The peers whose large messages do not reach this node.
    pub cut_off: BTreeSet<NodeId>,
    /// The nodes that some peer's large messages do not reach.
    pub unreached: BTreeSet<NodeId>,
    /// The peers that have problems which would make them poor leaders.
    pub unhealthy: BTreeSet<NodeId>,
    /// The peers that lag, or that have no working connection to the leader themselves.
    pub poor_relays: BTreeSet<NodeId>,
    /// The peers that use this node as their relay, and keep up with the entries that it sends.
    pub relayed: BTreeSet<NodeId>,
    /// Each peer's measured bandwidth to a quorum that excludes the leader, in bytes per tick.
    pub rates: BTreeMap<NodeId, u64>,
    /// An upper bound on this node's own bandwidth. Set only while this node is the leader and its
    /// links are slowing down client requests.
    pub own_rate: Option<u64>,
    /// The cost of having each peer as the leader, given the site that the peer is at. Lower is
    /// better. Empty in a single-site cluster.
    pub costs: BTreeMap<NodeId, u64>,
}

/// The progress of the lanes to the peers that have a role.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Lanes {
    peers: BTreeMap<NodeId, PeerLanes>,
    /// How often this node recently stepped down because of its lanes, and the ticks since it last
    /// did.
    step_downs: Option<(u32, u32)>,
    /// Whether this node was the last leader, and lost its quorum while its messages were overdue.
    lost_quorum_in_queue: bool,
    /// The transfer rate of the last batch that the network delayed, and the ticks since then.
    slow_batch: Option<(u64, u32)>,
    /// The relay that this node uses when heartbeats arrive but a lane to the leader is stalled.
    pub(super) detour: Option<NodeId>,
    pub(super) reported: PeerReports,
    pub(super) idle_waits: Option<IdleWaits>,
}

impl Lanes {
    /// Returns the ticks for which a lane to `peer` has had data to deliver but made no progress.
    pub(super) fn waited(&self, peer: NodeId) -> u32 {
        self.peers.get(&peer).map_or(0, |it| it.bulk.waited.max(it.consensus.waited))
    }

    /// Returns the factor by which this node raises its thresholds for handing over. The factor
    /// doubles with each recent step-down, so that a re-elected leader is slower to step down
    /// again.
    fn threshold_factor(&self) -> u32 {
        1 << self.step_downs.map_or(0, |(times, _)| times.min(STUCK_DOUBLINGS_MAX))
    }

    /// Returns whether a large Paxos message is arriving from `peer`.
    pub(super) fn is_arriving(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|progress| progress.arriving > 0)
    }

    /// Resets the stall timers after `peer` reconnects, so that the outage does not count as a
    /// stall.
    ///
    /// The timers are not reset while this node uses a relay, because that would make it return to
    /// the direct link. A reconnect does not prove that the link works: it also succeeds on a link
    /// that drops large packets.
    pub(super) fn linked(&mut self, peer: NodeId) {
        if self.detour.is_none()
            && let Some(it) = self.peers.get_mut(&peer)
        {
            (it.bulk.waited, it.consensus.waited, it.heartbeats.waited) = (0, 0, 0);
        }
    }
}

impl<V: Value> Replica<V> {
    /// Updates the progress of each lane. Called once per tick.
    pub fn observe_lanes(&mut self, lane_of: impl Fn(NodeId) -> Option<BulkLane>) {
        let aged = self.lanes.step_downs.map(|(times, since)| (times, since + 1));
        self.lanes.step_downs = aged.filter(|(_, since)| *since < STEP_DOWN_MEMORY_TICKS);
        self.lanes.lost_quorum_in_queue &= self.election.leader().is_none() && !self.is_leading();

        let election = self.election.timing().election;
        let peers = self.configurations.participants();
        self.lanes.peers.retain(|peer, _| peers.contains(peer));
        let followers = match self.proposer.as_ref().map(|it| &it.phase) {
            Some(Phase::Leading(leading)) => Some(&leading.followers),
            _ => None,
        };
        for (peer, lane) in peers.iter().filter_map(|peer| Some((*peer, lane_of(*peer)?))) {
            let progress = self.lanes.peers.entry(peer).or_default();
            progress.bulk.tick(lane.receipts, lane.is_waiting);
            progress.consensus.tick(lane.consensus_receipts, lane.is_consensus_overdue);
            let round = followers.and_then(|it| it.get(&peer)).map(|follower| follower.round);
            progress.heartbeats.tick(round.unwrap_or(0), round.is_some());
            let elections = if lane.is_in_message { MESSAGE_ELECTIONS } else { PACKET_ELECTIONS };
            let arriving = election.saturating_mul(elections);
            progress.arriving = progress.arriving.saturating_sub(1).min(arriving);
            if lane.received_bytes > progress.received_bytes {
                (progress.received_bytes, progress.arriving) = (lane.received_bytes, arriving);
            }
        }

        // Keep the rate of a slow batch for one election timeout. It has to be compared with the
        // peers' rates, which may arrive only after the batch has been chosen.
        let previous_rate = self.lanes.slow_batch.map(|(rate, since)| (rate, since + 1));
        let previous_rate =
            previous_rate.filter(|(_, since)| *since < election && self.is_leading());
        self.lanes.slow_batch = self.rate_of_slow_batch().map(|rate| (rate, 0)).or(previous_rate);
    }

    /// Returns the peers to which messages are queued or in transit. Retransmitting to such a peer
    /// is pointless, because the copy would only queue behind those messages.
    ///
    /// The exception is a stalled bulk lane, which is ignored here. Retransmitting can then help,
    /// because small messages bypass that lane.
    pub fn receiving_peers(&self) -> impl Iterator<Item = NodeId> {
        let is_busy = |(peer, it): &(&NodeId, &PeerLanes)| {
            it.consensus.busy > 0 || (it.bulk.busy > 0 && self.stalled_for(**peer).is_none())
        };
        self.lanes.peers.iter().filter(is_busy).map(|(peer, _)| *peer)
    }

    /// Returns whether small messages to `peer` are delayed by more than the link's latency.
    pub fn has_queue_to(&self, peer: NodeId) -> bool {
        self.lanes.peers.get(&peer).is_some_and(|it| it.consensus.busy > 0)
    }

    /// Returns whether this node is the leader and is saturating a link. A lane is not saturated if
    /// its only unacknowledged data is a probe that tests the connection.
    pub fn leads_with_busy_lane(&self) -> bool {
        let Some(Phase::Leading(leading)) = self.proposer.as_ref().map(|it| &it.phase) else {
            return false;
        };
        let has_large_batch = leading.batches.iter().any(|batch| batch.bytes >= BULK_BYTES);
        let mut lanes =
            self.lanes.peers.iter().filter(|(peer, _)| self.stalled_for(**peer).is_none());
        lanes.any(|(_, PeerLanes { consensus, bulk, .. })| {
            (has_large_batch && bulk.busy > 0) || bulk.is_moving() || consensus.is_moving()
        })
    }

    /// Returns the ticks without an acknowledgement after which a lane is stalled.
    pub(super) fn stalled_after(&self) -> u32 {
        self.election.timing().election.saturating_mul(STALLED_ELECTIONS)
    }

    /// Returns the ticks without an acknowledgement after which a node reports a lane as stalled.
    fn stall_reported_after(&self) -> u32 {
        self.stalled_after().min(REPORT_STALL_TICKS_MAX)
    }

    /// Returns whether this node is the leader and its oldest batch is stuck.
    pub fn is_stuck(&self) -> bool {
        self.old_batch_lacks_votes(None)
    }

    /// Returns whether this node is the leader and its oldest batch is blocked.
    pub(super) fn is_blocked_by_disk_and_links(&self) -> bool {
        self.disk != DiskHealth::Healthy
            && !self.lacks_quorum(|id| id != self.id)
            && self.old_batch_lacks_votes(Some(self.id))
    }

    /// Returns whether the oldest batch has waited for a long time, and too few acceptors have
    /// working lanes to complete its quorum. If `without` is set, that acceptor is assumed to be
    /// unable to vote, unless it has already voted.
    fn old_batch_lacks_votes(&self, without: Option<NodeId>) -> bool {
        let Some(proposer) = &self.proposer else { return false };
        let Phase::Leading(leading) = &proposer.phase else { return false };
        let Some(batch) = leading.batches.front() else { return false };
        let bound = self.stalled_after().saturating_mul(self.lanes.threshold_factor());
        if proposer.queue.now() - batch.proposed < u64::from(bound) || planted!(StuckLeaderStays) {
            return false;
        }
        let governing = self.configurations.governing(batch.last());
        // A vote also needs a working link back to the leader.
        let is_heard = |id: &NodeId| leading.followers.get(id).is_none_or(|it| it.unheard < bound);
        let is_linked = |id: &NodeId| self.lanes.waited(*id) < bound && is_heard(id);
        let may_vote = |id: &NodeId| !batch.awaits(*id) || (is_linked(id) && Some(*id) != without);
        governing.acceptors().filter(may_vote).count() < governing.quorums().phase2()
    }

    /// Returns whether this node is a slow but working leader: its oldest batch is delayed but
    /// still being transferred to a quorum, and it has no reason to step down.
    pub fn has_moving_batches(&self) -> bool {
        self.lanes.slow_batch.is_some()
            && !self.lacks_quorum(|id| self.lanes.waited(id) < MOVING_TICKS)
            && self.slow_rate() > Some(0)
            && !self.should_hand_over()
    }

    pub fn set_reported(&mut self, reported: PeerReports) {
        self.lanes.reported = reported;
        self.select_detour();
    }

    /// Returns whether the acceptors that satisfy `counts` are too few to choose a value.
    fn lacks_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let governing = self.governing();
        governing.acceptors().filter(|id| counts(*id)).count() < governing.quorums().phase2()
    }

    /// Returns whether this node's lanes to `peer` are connected and not stalled.
    pub(super) fn delivers_to(&self, peer: NodeId) -> bool {
        !self.unreachable.contains(&peer) && self.stalled_for(peer).is_none()
    }

    /// Returns whether a lane to or from `peer` is stalled.
    pub(super) fn is_cut_off_from(&self, peer: NodeId) -> bool {
        self.stalled_for(peer).is_some() || self.lanes.reported.cut_off.contains(&peer)
    }

    /// Returns whether too few acceptors for a quorum have working lanes to and from this node.
    fn is_cut_off_from_quorum(&self) -> bool {
        self.lacks_quorum(|id| !self.is_cut_off_from(id))
    }

    /// Returns an upper bound on this leader's bandwidth to a quorum, in bytes per tick. Returns
    /// `None` unless this node is the leader and the network has delayed its writes within the last
    /// election timeout.
    pub fn slow_rate(&self) -> Option<u64> {
        if !self.is_leading() {
            return None;
        }
        if self.is_cut_off_from_quorum() {
            return Some(0);
        }
        self.lanes.slow_batch.map(|(rate, _)| rate).or(self.lanes.reported.own_rate)
    }

    /// Returns the bytes per tick of the oldest batch in flight, if the network is delaying it.
    fn rate_of_slow_batch(&self) -> Option<u64> {
        let proposer = self.proposer.as_ref()?;
        let Phase::Leading(leading) = &proposer.phase else { return None };
        let batch = leading.batches.front()?;
        let bytes = Some(batch.bytes_ahead + batch.bytes).filter(|it| *it >= SLOW_BYTES_MIN)?;
        let age = proposer.queue.now() - batch.proposed;
        let bound = self.idle_waits().election.saturating_mul(SLOW_ELECTIONS);
        // Blame the network only if the lane has been busy throughout. A lane that became idle has
        // delivered the batch, so the vote must be waiting for the peer's disk.
        let has_queue = |it: &PeerLanes| {
            it.consensus.busy >= bound || (bytes >= BULK_BYTES && it.bulk.busy >= bound)
        };
        let is_saturated = |id| self.lanes.peers.get(&id).is_some_and(has_queue);
        let is_slow = age >= u64::from(bound)
            && self.lacks_quorum(|id| !batch.awaits(id) || !is_saturated(id));
        // Count the batch as at least `BULK_BYTES`, the minimum that peers send to measure their
        // own rates. Latency dominates a smaller transfer, so its rate would compare unfairly with
        // theirs.
        is_slow.then(|| bytes.max(BULK_BYTES) as u64 / age)
    }

    /// Returns whether this node is the leader and `peer` has much faster links.
    pub(super) fn is_outpaced_by(&self, peer: NodeId) -> bool {
        let Some(rate) = self.lanes.reported.rates.get(&peer) else { return false };
        let speedup = SPEEDUP_MIN * u64::from(self.lanes.threshold_factor());
        self.slow_rate().is_some_and(|own_rate| own_rate.saturating_mul(speedup) < *rate)
    }

    /// Returns whether this leader is cut off, and `peer` may have better links although it cannot
    /// report them. The silence must be long, so that a brief pause does not cause a transfer.
    pub(super) fn should_yield_to_silent(&self, peer: NodeId) -> bool {
        let bound = self.stall_reported_after() * self.lanes.threshold_factor();
        self.lanes.peers.get(&peer).is_some_and(|it| it.heartbeats.waited >= bound)
            && self.delivers_to(peer)
            && !self.lanes.reported.unreached.contains(&peer)
            && self.is_cut_off_from_quorum()
    }

    /// Returns whether this node is the leader and should step down because it is stuck, blocked,
    /// outpaced or cut off.
    pub(super) fn should_hand_over(&self) -> bool {
        let PeerReports { rates, cut_off, .. } = &self.lanes.reported;
        let has_reports = !(rates.is_empty() && cut_off.is_empty() || planted!(StuckLeaderStays));
        let is_better = |peer| self.is_outpaced_by(peer) || self.should_yield_to_silent(peer);
        self.is_stuck()
            || self.is_blocked_by_disk_and_links()
            || (has_reports && self.successor().is_some_and(is_better))
    }

    /// Records the step-down that is about to happen, if this node's lanes are the reason for it.
    pub(super) fn record_step_down(&mut self, why: StepDown) {
        let is_delayed = |id| self.has_queue_to(id) && !self.unreachable.contains(&id);
        self.lanes.lost_quorum_in_queue =
            why == StepDown::QuorumLost && self.lacks_quorum(|id| !is_delayed(id));
        if self.should_hand_over()
            || self.proposer.as_ref().is_some_and(Proposer::is_transferring_for_lanes)
        {
            let times = self.lanes.step_downs.map_or(0, |(times, _)| times);
            self.lanes.step_downs = Some((times.saturating_add(1), 0));
        }
    }

    /// Returns whether this node has just stepped down because of its lanes, and so avoids
    /// campaigning.
    pub fn recently_stepped_down(&self) -> bool {
        self.lanes.step_downs.is_some_and(|(_, since)| since < CAMPAIGN_COOLDOWN_TICKS)
    }

    /// Returns whether this node would probably fail to replicate large values, and so should let
    /// another node lead.
    ///
    /// Stalled lanes are ignored while a leader exists, because this node then campaigns only if
    /// the leader has asked it to take over. If every node with stalled lanes refused, the leader
    /// might find no successor.
    pub(super) fn would_be_stuck(&self) -> bool {
        let governing = self.governing();
        // Use a shorter limit than `stalled_after`. A peer's restart resets the lane's timer, so
        // even a broken lane may have waited only briefly. Mistaking a working lane for a broken
        // one is harmless: it only delays a campaign.
        let wait_max = self.election.timing().election.saturating_mul(PACKET_ELECTIONS);
        let reached = governing.acceptors().filter(|id| self.lanes.waited(*id) < wait_max).count();
        let is_cut_off = reached < governing.quorums().phase2() && self.election.leader().is_none();
        (self.recently_stepped_down() || is_cut_off || self.may_have_slow_links())
            && !planted!(StuckNodeLeadsAgain)
    }

    /// Returns whether slow links may have cost this node its leadership, and another proposer is
    /// available. A short partition looks the same, but then the other proposer is just as good.
    ///
    /// This node would otherwise win the next election. It has been sending pre-votes since it
    /// stepped down, while the others were still receiving its delayed heartbeats.
    fn may_have_slow_links(&self) -> bool {
        self.lanes.lost_quorum_in_queue && self.log_peers().any(|id| self.may_lead_next(id))
    }

    /// Returns a lane to `peer` that the status should report as stalled, together with the
    /// number of ticks for which it has made no progress.
    pub fn stall_to_report(&self, peer: NodeId) -> Option<(StalledLane, u32)> {
        let PeerLanes { bulk, consensus, .. } = self.lanes.peers.get(&peer)?;
        let threshold = self.stall_reported_after();
        [(StalledLane::Bulk, bulk.waited), (StalledLane::Consensus, consensus.waited)]
            .into_iter()
            .find(|(_, waited)| *waited >= threshold)
    }

    /// Returns the ticks for which a lane to `peer` has made no progress, if that lane is stalled.
    pub(crate) fn stalled_for(&self, peer: NodeId) -> Option<u32> {
        Some(self.lanes.waited(peer)).filter(|waited| *waited >= self.stalled_after())
    }
}
