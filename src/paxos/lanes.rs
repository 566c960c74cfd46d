//! Whether large messages get to each peer, and come from it.
//!
//! They travel on the bulk lane, a connection of their own, so heartbeats say nothing about them.
//! The driver reports the lanes at each tick. All of this is about progress, and none about safety.
//!
//! A batch is *stuck* when it has waited for long, and the acceptors that have voted for it or
//! whose lanes move are no quorum. Its leader gives way. A large value on a thin line is not stuck,
//! and neither is one that has arrived and waits for disks.
//!
//! A leader also gives way when it is *outpaced*: its lines hold batches up, and another node has
//! measured far faster ones to a quorum without it.

use super::ballot::NodeId;
use super::message::Value;
use super::proposer::{Phase, Proposer};
use super::replica::Replica;
use super::timing::IdleWaits;
use std::collections::{BTreeMap, BTreeSet};

/// Larger messages use the bulk lane. On the consensus lane, this many bytes delay heartbeats and
/// votes by 50 ms at 10 Mbit/s, which is one heartbeat interval.
pub(crate) const BULK_BYTES: usize = 64 << 10;

/// A lane is stalled after so many election timeouts without a receipt: two seconds on a fast
/// network, in which a line of 100 KB/s delivers six SSH packets.
const STALLED_ELECTIONS: u32 = 8;

/// A line of 100 KB/s delivers an SSH packet in so many election timeouts. Bytes count as arriving
/// for that long after the last ones.
const PACKET_ELECTIONS: u32 = 2;

/// The rest of a message that has begun is awaited for so many: TCP delivers it, or the connection
/// ends. A full line that drops packets pauses for seconds.
const MESSAGE_ELECTIONS: u32 = 32;

/// Lines hold a batch up when it has been on its way for so many election timeouts of idle lines.
const SLOW_ELECTIONS: u32 = 4;

/// Another node must be so many times as fast: both rates are rough.
pub(crate) const FASTER_TIMES: u64 = 4;

/// Doublings of the time after which a batch is stuck: half a minute on a fast network.
const STUCK_DOUBLINGS_MAX: u32 = 4;

/// Ticks for which a node remembers that it gave way: a minute.
const GIVING_WAY_COUNTS: u32 = 6_000;

/// The first part of that, in which it leaves elections to other nodes: ten seconds. It then goes
/// on doing so for as long as its lanes are stalled.
const HOLDS_BACK_FOR: u32 = 1_000;

/// The bulk lanes between this node and one peer, as the driver sees them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub struct BulkLane {
    /// Grows whenever the peer confirms that bytes have arrived.
    pub receipts: u64,
    /// Whether the lane is down, or has bytes that the peer has not confirmed.
    pub is_waiting: bool,
    /// Bytes that came from the peer, less the whole messages that are not for the protocol.
    pub received_bytes: u64,
    /// Whether those bytes end in the middle of a message.
    pub is_in_message: bool,
    /// Bytes read from all sockets to the peer. They grow with each IP packet.
    pub socket_bytes: u64,
    /// Bytes that came from the peer on the lane for snapshots.
    pub snapshot_bytes: u64,
    /// How often of late a connection to the peer broke, although the next dial succeeded at once.
    pub breaks: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
struct Progress {
    receipts: u64,
    /// Ticks for which the lane has had something to deliver, without a break.
    busy: u32,
    /// Ticks for which the lane has waited since its last receipt.
    waited: u32,
    /// The most that [`BulkLane::received_bytes`] was: other messages make it rise and fall.
    received_bytes: u64,
    /// Ticks for which bytes from the peer still count as arriving.
    arriving: u32,
}

/// What peers have reported of themselves.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct Reported {
    /// Their large messages do not reach this node.
    pub(crate) cut_off: BTreeSet<NodeId>,
    /// They would be poor leaders.
    pub(crate) ailing: BTreeSet<NodeId>,
    /// Bytes in a tick that each has measured to a quorum without the leader.
    pub(crate) rates: BTreeMap<NodeId, u64>,
    /// What each would cost as leader; the lowest is best placed. Empty within one site.
    pub(crate) costs: BTreeMap<NodeId, u64>,
}

/// The progress of the lanes to the peers that have a role.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Lanes {
    peers: BTreeMap<NodeId, Progress>,
    /// How often this node gave way of late, and the ticks since the last time.
    gave_way: Option<(u32, u32)>,
    /// The rate of the last batch that the lines held up, and the ticks since then.
    slow_batch: Option<(u64, u32)>,
    pub(super) reported: Reported,
    pub(super) idle_waits: Option<IdleWaits>,
}

impl Lanes {
    /// Ticks for which the lane to this peer has had something to deliver, and delivered nothing.
    pub(super) fn waited(&self, peer: NodeId) -> u32 {
        self.peers.get(&peer).map_or(0, |progress| progress.waited)
    }

    /// The factor of the bounds for giving way: it doubles each time.
    fn reluctance(&self) -> u32 {
        1 << self.gave_way.map_or(0, |(times, _)| times.min(STUCK_DOUBLINGS_MAX))
    }

    /// Whether a large message of the protocol is coming in from this peer.
    pub(super) fn is_arriving(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|progress| progress.arriving > 0)
    }

    /// The peer can be reached again. What the lane waited until now was for that.
    pub(super) fn linked(&mut self, peer: NodeId) {
        self.peers.entry(peer).and_modify(|progress| progress.waited = 0);
    }
}

impl<V: Value> Replica<V> {
    /// One tick passed on the lanes.
    pub(crate) fn observe_lanes(&mut self, lane_of: impl Fn(NodeId) -> Option<BulkLane>) {
        let older = self.lanes.gave_way.map(|(times, since)| (times, since + 1));
        self.lanes.gave_way = older.filter(|(_, since)| *since < GIVING_WAY_COUNTS);
        let election = self.election.timing().election;
        let peers = self.configurations.participants();
        self.lanes.peers.retain(|peer, _| peers.contains(peer));
        for (peer, lane) in peers.iter().filter_map(|peer| Some((*peer, lane_of(*peer)?))) {
            let progress = self.lanes.peers.entry(peer).or_default();
            let has_waited = lane.is_waiting && lane.receipts == progress.receipts;
            progress.waited = if has_waited { progress.waited.saturating_add(1) } else { 0 };
            progress.busy = if lane.is_waiting { progress.busy.saturating_add(1) } else { 0 };
            progress.receipts = lane.receipts;
            let elections = if lane.is_in_message { MESSAGE_ELECTIONS } else { PACKET_ELECTIONS };
            let arriving = election.saturating_mul(elections);
            progress.arriving = progress.arriving.saturating_sub(1).min(arriving);
            if lane.received_bytes > progress.received_bytes {
                (progress.received_bytes, progress.arriving) = (lane.received_bytes, arriving);
            }
        }
        // On a full line, the batch may be chosen before the others have told their rates.
        let older = self.lanes.slow_batch.map(|(rate, since)| (rate, since + 1));
        let older = older.filter(|(_, since)| *since < election && self.is_leading());
        self.lanes.slow_batch = self.rate_of_slow_batch().map(|rate| (rate, 0)).or(older);
    }

    /// The peers to which large messages are under way. A repetition would only queue behind them.
    pub(crate) fn receiving_peers(&self) -> impl Iterator<Item = NodeId> {
        let waiting = self.lanes.peers.iter().filter(|(_, progress)| progress.busy > 0);
        waiting.map(|(peer, _)| *peer).filter(|peer| self.stalled_for(*peer).is_none())
    }

    /// Whether this node leads, and large messages are leaving it. A lane that only waits for the
    /// receipt of a probe carries none.
    pub(crate) fn leads_with_busy_lane(&self) -> bool {
        let Some(Phase::Leading(leading)) = self.proposer.as_ref().map(|it| &it.phase) else {
            return false;
        };
        let has_large_batch = leading.batches.iter().any(|batch| batch.bytes >= BULK_BYTES);
        let mut lanes = self.receiving_peers().map(|peer| &self.lanes.peers[&peer]);
        lanes.any(|lane| has_large_batch || lane.busy - lane.waited > 1)
    }

    /// Ticks without a receipt after which a lane is stalled.
    pub(super) fn stalled_after(&self) -> u32 {
        self.election.timing().election.saturating_mul(STALLED_ELECTIONS)
    }

    /// Whether this node leads, and its oldest batch is stuck.
    pub(crate) fn is_stuck(&self) -> bool {
        let Some(proposer) = &self.proposer else { return false };
        let Phase::Leading(leading) = &proposer.phase else { return false };
        let Some(batch) = leading.batches.front() else { return false };
        let bound = self.stalled_after().saturating_mul(self.lanes.reluctance());
        if proposer.queue.now() - batch.proposed < u64::from(bound) || planted!(StuckLeaderStays) {
            return false;
        }
        let governing = self.configurations.governing(batch.last());
        let may_vote = |id: &NodeId| !batch.awaits(*id) || self.lanes.waited(*id) < bound;
        governing.acceptors().filter(may_vote).count() < governing.quorums().phase2()
    }

    pub(crate) fn set_reported(&mut self, reported: Reported) {
        self.lanes.reported = reported;
    }

    fn lacks_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let governing = self.governing();
        governing.acceptors().filter(|id| counts(*id)).count() < governing.quorums().phase2()
    }

    /// If this node leads, and its lines have held writes up within the election timeout: how many
    /// bytes at most they carry to a quorum in a tick.
    pub(crate) fn slow_rate(&self) -> Option<u64> {
        if !self.is_leading() {
            return None;
        }
        let cut_off = &self.lanes.reported.cut_off;
        if self.lacks_quorum(|id| self.stalled_for(id).is_none() && !cut_off.contains(&id)) {
            return Some(0);
        }
        self.lanes.slow_batch.map(|(rate, _)| rate)
    }

    /// The same by the oldest batch in flight, if the lines hold it up now.
    fn rate_of_slow_batch(&self) -> Option<u64> {
        let proposer = self.proposer.as_ref()?;
        let Phase::Leading(leading) = &proposer.phase else { return None };
        let batch = leading.batches.front().filter(|it| it.bytes_ahead + it.bytes >= BULK_BYTES)?;
        let age = proposer.queue.now() - batch.proposed;
        let bound = self.idle_waits().election.saturating_mul(SLOW_ELECTIONS);
        // A lane that has had a break has delivered the batch, which waits for a disk.
        let is_full = |id| self.lanes.peers.get(&id).is_some_and(|lane| lane.busy >= bound);
        let is_slow =
            age >= u64::from(bound) && self.lacks_quorum(|id| !batch.awaits(id) || !is_full(id));
        is_slow.then(|| (batch.bytes_ahead + batch.bytes) as u64 / age)
    }

    /// Whether this node leads, and that one's lines are far faster.
    pub(super) fn is_outpaced_by(&self, peer: NodeId) -> bool {
        let Some(rate) = self.lanes.reported.rates.get(&peer) else { return false };
        let times = FASTER_TIMES * u64::from(self.lanes.reluctance());
        self.slow_rate().is_some_and(|own| own.saturating_mul(times) < *rate)
    }

    /// Whether this node leads, and should give way because of its lanes.
    pub(super) fn is_in_the_way(&self) -> bool {
        let is_outpaced = || self.successor().is_some_and(|peer| self.is_outpaced_by(peer));
        let may_be_outpaced = !self.lanes.reported.rates.is_empty() && !planted!(StuckLeaderStays);
        self.is_stuck() || (may_be_outpaced && is_outpaced())
    }

    /// This node's leadership ends now, perhaps because it is or was in the way.
    pub(super) fn note_giving_way(&mut self) {
        if self.is_in_the_way() || self.proposer.as_ref().is_some_and(Proposer::is_giving_way) {
            let times = self.lanes.gave_way.map_or(0, |(times, _)| times);
            self.lanes.gave_way = Some((times.saturating_add(1), 0));
        }
    }

    /// Whether this node gave way a moment ago, and so leaves elections to others.
    pub(crate) fn has_given_way(&self) -> bool {
        self.lanes.gave_way.is_some_and(|(_, since)| since < HOLDS_BACK_FOR)
    }

    /// Whether this node would probably get no large value chosen, so that others should lead. If
    /// the leader asks it to take over, stalled lanes are no reason: those of all nodes may be.
    pub(super) fn would_be_stuck(&self) -> bool {
        let governing = self.governing();
        // Less than a stall, which a peer's restart interrupts. A mistake only delays a campaign.
        let wait_max = self.election.timing().election.saturating_mul(PACKET_ELECTIONS);
        let reached = governing.acceptors().filter(|id| self.lanes.waited(*id) < wait_max).count();
        let is_cut_off = reached < governing.quorums().phase2() && self.election.leader().is_none();
        (self.has_given_way() || is_cut_off) && !planted!(StuckNodeLeadsAgain)
    }

    /// The node to send commands for this leader to: a relay if the lane to the leader is stalled.
    pub(super) fn way_to(&self, leader: NodeId) -> NodeId {
        if self.stalled_for(leader).is_none() {
            return leader;
        }
        self.holders().find(|relay| self.stalled_for(*relay).is_none()).unwrap_or(leader)
    }

    /// For how many ticks the lane to this peer has delivered nothing, if it is stalled.
    pub(crate) fn stalled_for(&self, peer: NodeId) -> Option<u32> {
        Some(self.lanes.waited(peer)).filter(|waited| *waited >= self.stalled_after())
    }
}
