//! The simulated network. A *link* is one direction between two nodes.
//!
//! As the `Peers` trait allows, messages may be lost, delayed, duplicated and reordered, but are
//! never forged. A *cut* link drops all messages. A *stalled* link buffers them and later delivers
//! them in a burst.
//!
//! A link may have limited bandwidth, which its two *lanes* (separate connections) share. Messages
//! on the consensus lane do not wait for the bulk lane, but they reduce its bandwidth. Each lane
//! queues as many bytes as in production, and drops the rest. All links to a node may share a
//! slower downlink, and all links from a node may share a slower uplink. A link that loses large
//! packets delivers nothing on its bulk lane.
//!
//! Three of the partitions come from Ng, Haridi, Carbone, "Omni-Paxos: Breaking the Barriers of
//! Partial Connectivity" (EuroSys 2023), §2.2, generalized to any odd number of nodes. In each, all
//! nodes keep running, and a follower called the *hub* can reach a quorum:
//!
//! * **Quorum loss.** Only the hub's links work. The leader can reach the hub but not a quorum. The
//!   hub must take over, even though it still receives the leader's heartbeats.
//! * **Constrained election.** As above, but the leader is completely isolated, and the hub's log
//!   is behind. Only the hub can be elected, so it must fetch the missing entries from the other
//!   nodes.
//! * **Chained.** The nodes form a chain, with the leader at one end and the hub in the middle.
//!   Each node reaches only its nearest neighbours, just enough of them to give the hub a quorum.
//!   The two ends cannot reach each other, and must not depose each other forever.

use paxos_ssh::internal::wire::PeerMessage;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::lanes::BulkLane;
use paxos_ssh::paxos::message::Message;
use paxos_ssh::paxos::message::Statement::Fetched;
use paxos_ssh::transport::Lane;
use paxos_ssh::transport::settings::{Settings, WINDOW_BYTES};
use std::collections::{BTreeMap, BTreeSet};
use support::random::Random;

/// A direction of a connection: from, to.
pub type Link = (NodeId, NodeId);

/// The most messages that a stalled link buffers. Further messages are dropped.
const HELD_MAX: usize = 2_000;

/// A placeholder for the remote end of a shared uplink or downlink.
const ANY_NODE: NodeId = NodeId(0);

/// The layout of a network partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Partition {
    /// Two groups.
    Split,
    /// Each node reaches only its two neighbours.
    Ring,
    /// Each node reaches only the hub.
    Star,
    /// Two groups that share one node.
    Bridge,
    QuorumLoss,
    Constrained,
    Chained,
}

impl Partition {
    pub const ALL: [Partition; 7] = [
        Partition::Split,
        Partition::Ring,
        Partition::Star,
        Partition::Bridge,
        Partition::QuorumLoss,
        Partition::Constrained,
        Partition::Chained,
    ];

    /// Returns the links to cut. `order` lists all nodes, with the leader first and the hub last.
    pub fn cuts(self, order: &[NodeId]) -> BTreeSet<Link> {
        let count = order.len();
        let quorum = count / 2 + 1;
        let middle = count - 1;
        let half = count / 2;
        // Build the chain, with the leader at one end and the hub in the middle.
        let mut line: Vec<usize> = (0..middle).collect();
        line.insert(middle.div_ceil(2), middle);
        let place = |at: usize| line.iter().position(|x| *x == at).unwrap_or(0);
        let connects = |a: usize, b: usize| match self {
            Partition::Split => (a < half) == (b < half),
            Partition::Ring => a.abs_diff(b) == 1 || a.abs_diff(b) == count - 1,
            Partition::Star | Partition::QuorumLoss => a == middle || b == middle,
            Partition::Bridge => a == middle || b == middle || (a < half) == (b < half),
            Partition::Constrained => (a == middle || b == middle) && a != 0 && b != 0,
            Partition::Chained => place(a).abs_diff(place(b)) <= (quorum - 1).div_ceil(2),
        };
        let mut cuts = BTreeSet::new();
        for a in 0..count {
            for b in 0..count {
                if a != b && !connects(a, b) {
                    cuts.insert((order[a], order[b]));
                }
            }
        }
        cuts
    }
}

/// What a link does to a message.
pub enum Fate {
    Lost,
    /// Buffered until the stall ends.
    Held,
    /// Delivered once for each delay, given in microseconds.
    Arrives(Vec<u64>),
}

/// The state of all links.
#[derive(Default)]
pub struct Network {
    /// The number of active faults that cut each link.
    cuts: BTreeMap<Link, u32>,
    /// The base latency of each link in microseconds. Healing does not reset it.
    distances: BTreeMap<Link, u64>,
    /// The extra latency that a fault adds to each link, in microseconds.
    slow: BTreeMap<Link, u64>,
    /// For each stalled link, the number of active faults and the buffered messages.
    stalled: BTreeMap<Link, (u32, Vec<PeerMessage>)>,
    /// The arrival time of each lane's last message, used to preserve order when reordering is off.
    arrivals: BTreeMap<(Link, Lane), u64>,
    /// The time at which each lane's send queue becomes empty.
    sent: BTreeMap<(Link, Lane), u64>,
    /// The time at which each bulk lane finishes sending its last Paxos message.
    sends_until: BTreeMap<Link, u64>,
    /// Like `sends_until`, but for the padding messages with which nodes probe a link.
    pads_until: BTreeMap<Link, u64>,
    /// The bandwidth of each throttled downlink, in bytes per second.
    pub thin_lines: BTreeMap<NodeId, u64>,
    /// The total bytes queued on each throttled downlink.
    pub thin_line_bytes: BTreeMap<NodeId, u64>,
    /// The bandwidth of each throttled uplink, in bytes per second.
    pub thin_uplinks: BTreeMap<NodeId, u64>,
    /// The total bytes queued on each throttled uplink.
    pub thin_uplink_bytes: BTreeMap<NodeId, u64>,
    /// The longest time that consensus messages wait behind bulk traffic, which models a router's
    /// queue.
    pub router_queue_micros: u64,
    pub loses_large_packets: BTreeSet<Link>,
    /// A node whose requests to fetch log entries get no response.
    pub withholds_log_from: Option<NodeId>,
    /// A node that cannot observe partially received messages.
    pub hides_bytes_from: Option<NodeId>,
    pub lost: u64,
    pub doubled: u64,
    pub delivered: u64,
}

/// The conditions that apply to all links.
pub struct Weather {
    pub loss_per_mille: u64,
    pub duplicate_per_mille: u64,
    pub delay_max_micros: u64,
    pub reorders: bool,
    /// The bandwidth of each link, or `None` for unlimited.
    pub bytes_per_second: Option<u64>,
}

/// A message with its encoded size and its lane.
pub struct Parcel<'a> {
    /// `None` for health reports and probes, which `reports.rs` handles.
    pub message: Option<&'a PeerMessage>,
    pub bytes: usize,
    pub lane: Lane,
}

impl Network {
    /// Decides whether and when a message that is sent now arrives.
    pub fn send(
        &mut self,
        link: Link,
        parcel: &Parcel<'_>,
        now: u64,
        weather: &Weather,
        random: &mut Random,
    ) -> Fate {
        let is_fetched =
            matches!(parcel.message, Some(PeerMessage::Paxos(Message::Statement(Fetched { .. }))));
        let is_withheld = is_fetched && self.withholds_log_from == Some(link.1);
        let is_large = parcel.lane != Lane::Consensus && self.loses_large_packets.contains(&link);
        if self.cuts.contains_key(&link) || is_withheld || is_large {
            self.lost += 1;
            return Fate::Lost;
        }
        if let Some((_, held)) = self.stalled.get_mut(&link) {
            if held.len() >= HELD_MAX {
                self.lost += 1;
                return Fate::Lost;
            }
            held.extend(parcel.message.cloned());
            return Fate::Held;
        }
        if random.per_mille(weather.loss_per_mille) {
            self.lost += 1;
            return Fate::Lost;
        }
        let twice = random.per_mille(weather.duplicate_per_mille);
        self.doubled += u64::from(twice);
        let Some(sending) = self.queue(link, parcel, now, weather.bytes_per_second) else {
            self.lost += 1;
            return Fate::Lost;
        };
        match (parcel.lane, parcel.message) {
            (Lane::Bulk, Some(PeerMessage::Paxos(_))) => {
                _ = self.sends_until.insert(link, now + sending)
            }
            (Lane::Bulk, None) => _ = self.pads_until.insert(link, now + sending),
            _ => {}
        }
        let added = [&self.slow, &self.distances].into_iter().filter_map(|it| it.get(&link));
        let extra = sending + added.sum::<u64>();
        let delays = (0..1 + u64::from(twice)).map(|_| {
            let micros = random.between(30, weather.delay_max_micros) + extra;
            if weather.reorders {
                return micros;
            }
            let arrival = self.arrivals.entry((link, parcel.lane)).or_default();
            *arrival = (*arrival).max(now + micros);
            *arrival - now
        });
        Fate::Arrives(delays.collect())
    }

    /// Returns the bottleneck of a link (a shared downlink, a shared uplink or the link itself) and
    /// its bandwidth, or `None` if bandwidth is unlimited.
    fn line(&self, link: Link, bytes_per_second: Option<u64>) -> Option<(Link, u64)> {
        let thin = self.thin_lines.get(&link.1).map(|rate| ((ANY_NODE, link.1), *rate));
        let uplink = self.thin_uplinks.get(&link.0).map(|rate| ((link.0, ANY_NODE), *rate));
        thin.or(uplink).or(bytes_per_second.map(|rate| (link, rate)))
    }

    /// Returns the progress that a node observes on its bulk lanes to and from a peer.
    pub fn bulk_lane(&self, (at, peer): Link, is_peer_awake: bool, now: u64) -> BulkLane {
        let is_blocked = |link| {
            self.cuts.contains_key(&link)
                || self.stalled.contains_key(&link)
                || self.loses_large_packets.contains(&link)
        };
        let mut lane = BulkLane::default();
        // Acknowledgements are small, so they get back even if the reverse link loses large
        // packets.
        let is_stalled =
            !is_peer_awake || is_blocked((at, peer)) || self.cuts.contains_key(&(peer, at));
        let end = |link| self.sends_until.get(&link).max(self.pads_until.get(&link)).copied();
        lane.is_waiting = is_stalled || end((at, peer)) > Some(now);
        // Nodes only check whether these counters increase, so timestamps can stand in for the
        // counts.
        lane.receipts = if is_stalled { 0 } else { now };
        if self.hides_bytes_from != Some(at) {
            lane.received_bytes = self.sends_until.get(&(peer, at)).map_or(0, |end| now.min(*end));
        }
        if is_peer_awake && !is_blocked((peer, at)) {
            lane.socket_bytes = end((peer, at)).map_or(0, |end| now.min(end));
        }
        lane
    }

    /// Queues a message, and returns the microseconds until it is fully sent, or `None` if the
    /// queue is full.
    fn queue(
        &mut self,
        link: Link,
        parcel: &Parcel<'_>,
        now: u64,
        bytes_per_second: Option<u64>,
    ) -> Option<u64> {
        let Some((link, rate)) = self.line(link, bytes_per_second) else { return Some(0) };
        let took = parcel.bytes as u64 * 1_000_000 / rate;
        let ends = |lane| self.sent.get(&(link, lane)).copied().unwrap_or(0).max(now);
        let (urgent, bulk) = (ends(Lane::Consensus), ends(Lane::Bulk));
        // Snapshots and other bulk messages share the remaining bandwidth in FIFO order.
        let (lane, begins) = match parcel.lane {
            Lane::Consensus => (Lane::Consensus, urgent),
            Lane::Bulk | Lane::Snapshots => (Lane::Bulk, bulk.max(urgent)),
        };
        let waiting = (begins - now) * rate / 1_000_000;
        if waiting > Settings::default().outbox_bytes_max as u64 {
            return None;
        }
        self.sent.insert((link, lane), begins + took);
        if link.0 == ANY_NODE {
            *self.thin_line_bytes.entry(link.1).or_default() += parcel.bytes as u64;
        } else if link.1 == ANY_NODE {
            *self.thin_uplink_bytes.entry(link.0).or_default() += parcel.bytes as u64;
        }
        if parcel.lane == Lane::Consensus && bulk > now {
            self.sent.insert((link, Lane::Bulk), bulk + took);
            return Some(begins + took - now + self.router_queue_micros.min(bulk - now));
        }
        Some(begins + took - now)
    }

    /// Returns the time at which the sender's queue for a link becomes empty. One receive window of
    /// data counts as in flight instead of queued.
    pub fn queued_until(&self, link: Link, bytes_per_second: Option<u64>) -> u64 {
        let Some((link, rate)) = self.line(link, bytes_per_second) else { return 0 };
        let under_way = u64::from(WINDOW_BYTES) * 1_000_000 / rate;
        let ends = [Lane::Consensus, Lane::Bulk].map(|lane| self.sent.get(&(link, lane)));
        let last = ends.into_iter().flatten().max().copied().unwrap_or(0);
        last.saturating_sub(under_way)
    }

    /// Removes the throttling of all uplinks and downlinks. Messages in flight still arrive late,
    /// so newer messages may overtake them.
    pub fn widen_lines(&mut self) {
        self.thin_lines.clear();
        self.thin_uplinks.clear();
        self.sent.clear();
        self.arrivals.clear();
        self.sends_until.clear();
    }

    /// Cuts a link. Each call must be undone by one call to `mend`.
    pub fn cut(&mut self, link: Link) {
        *self.cuts.entry(link).or_default() += 1;
    }

    pub fn mend(&mut self, link: Link) {
        if let Some(times) = self.cuts.get_mut(&link) {
            *times -= 1;
            if *times == 0 {
                self.cuts.remove(&link);
            }
        }
    }

    /// Sets the round trip between two nodes.
    pub fn set_distance(&mut self, (one, other): Link, millis: u64) {
        self.distances.extend([((one, other), millis * 500), ((other, one), millis * 500)]);
    }

    pub fn slow(&mut self, link: Link, micros: u64) {
        self.slow.insert(link, micros);
    }

    pub fn quicken(&mut self, link: Link) {
        self.slow.remove(&link);
    }

    pub fn stall(&mut self, link: Link) {
        self.stalled.entry(link).or_default().0 += 1;
    }

    /// Ends one stall of a link. If no other stall is active, returns the buffered messages.
    pub fn unstall(&mut self, link: Link) -> Vec<PeerMessage> {
        let Some((times, _)) = self.stalled.get_mut(&link) else { return Vec::new() };
        *times -= 1;
        if *times > 0 {
            return Vec::new();
        }
        self.stalled.remove(&link).map_or(Vec::new(), |(_, held)| held)
    }

    /// Ends all cuts, extra delays and stalls. Returns the messages that stalled links had
    /// buffered.
    pub fn heal(&mut self) -> Vec<(Link, Vec<PeerMessage>)> {
        self.cuts.clear();
        self.slow.clear();
        let stalled = std::mem::take(&mut self.stalled);
        stalled.into_iter().map(|(link, (_, held))| (link, held)).collect()
    }
}

/// Tests that are registered in `catalog.rs`, because this binary has its own test harness.
pub mod tests {
    use super::*;

    fn reaches(partition: Partition, count: u64) -> Vec<usize> {
        let order: Vec<NodeId> = (1..=count).map(NodeId).collect();
        let cuts = partition.cuts(&order);
        let linked = |a: NodeId, b: NodeId| !cuts.contains(&(a, b));
        order.iter().map(|a| order.iter().filter(|b| linked(*a, **b)).count()).collect()
    }

    pub fn the_named_partitions_leave_a_node_that_reaches_a_quorum() {
        for count in [3, 5, 7] {
            let quorum = count as usize / 2 + 1;
            let loss = reaches(Partition::QuorumLoss, count);
            assert_eq!(loss[count as usize - 1], count as usize);
            assert!(loss[0] == 2, "the leader reaches the one in the middle only");
            let constrained = reaches(Partition::Constrained, count);
            assert_eq!((constrained[0], *constrained.last().unwrap()), (1, count as usize - 1));
            let chained = reaches(Partition::Chained, count);
            assert!(chained[count as usize - 1] >= quorum, "{count}: {chained:?}");
            assert!(chained[0] <= quorum, "{count}: {chained:?}");
        }
        assert_eq!(reaches(Partition::Split, 5), [2, 2, 3, 3, 3]);
        assert_eq!(reaches(Partition::Ring, 5), [3; 5]);
        assert_eq!(reaches(Partition::Bridge, 5), [3, 3, 3, 3, 5]);
    }
}
