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

mod messages;
pub mod partitions;

use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::BulkLane;
use paxos_ssh_core::paxos::message::Statement::Fetched;
use paxos_ssh_core::paxos::message::{Message, Pledge};
use paxos_ssh_interface::transport::settings::{Settings, WINDOW_BYTES};
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::network::Lane;
use std::collections::{BTreeMap, BTreeSet};
use support::random::Random;

/// One direction between two nodes: the sender and the receiver.
pub type Link = (NodeId, NodeId);

/// The most messages that a stalled link buffers. Further messages are dropped.
const BUFFERED_MAX: usize = 2_000;

/// A placeholder for the remote end of a shared uplink or downlink.
const ANY_NODE: NodeId = NodeId(0);

/// What a link does to a message.
pub enum Delivery {
    Lost,
    /// Buffered until the stall ends.
    Buffered,
    /// Delivered once for each delay, given in microseconds.
    Arrives(Vec<u64>),
}

/// The state of all links.
#[derive(Default)]
pub struct Network {
    /// The number of active faults that cut each link.
    cuts: BTreeMap<Link, u32>,
    /// The base latency of each link in microseconds. Healing does not reset it.
    latencies: BTreeMap<Link, u64>,
    /// The extra latency that a fault adds to each link, in microseconds.
    extra_delays: BTreeMap<Link, u64>,
    /// For each stalled link, the number of active faults and the buffered messages.
    stalled: BTreeMap<Link, (u32, Vec<PeerMessage>)>,
    /// The arrival time of each lane's last message, used to preserve order when reordering is off.
    last_arrivals: BTreeMap<(Link, Lane), u64>,
    /// The time at which each lane's send queue becomes empty.
    queue_ends: BTreeMap<(Link, Lane), u64>,
    /// The time at which each bulk lane finishes sending its last Paxos message.
    paxos_send_ends: BTreeMap<Link, u64>,
    /// Like `paxos_send_ends`, but for the padding messages with which nodes probe a link.
    padding_send_ends: BTreeMap<Link, u64>,
    /// The bandwidth of each throttled downlink, in bytes per second.
    pub downlink_limits: BTreeMap<NodeId, u64>,
    /// The total bytes queued on each throttled downlink.
    pub downlink_bytes: BTreeMap<NodeId, u64>,
    /// The bandwidth of each throttled uplink, in bytes per second.
    pub uplink_limits: BTreeMap<NodeId, u64>,
    /// The total bytes queued on each throttled uplink.
    pub uplink_bytes: BTreeMap<NodeId, u64>,
    /// The longest time that consensus messages wait behind bulk traffic, which models a router's
    /// queue.
    pub router_queue_micros: u64,
    /// The links that deliver only the small messages of the consensus lane.
    pub loses_large_packets: BTreeSet<Link>,
    /// The nodes whose requests to fetch log entries get no response.
    pub withholds_log_from: BTreeSet<NodeId>,
    /// A node that receives no votes, although its heartbeats are acknowledged.
    pub loses_votes_for: Option<NodeId>,
    /// A node that is not told when a message from a peer has partly arrived.
    pub hides_bytes_from: Option<NodeId>,
    /// Message counters for the statistics.
    pub lost: u64,
    pub duplicated: u64,
    pub delivered: u64,
}

/// The conditions that apply to all links.
pub struct LinkConditions {
    pub loss_per_mille: u64,
    pub duplicate_per_mille: u64,
    pub delay_max_micros: u64,
    pub reorders: bool,
    /// The bandwidth of each link, or `None` for unlimited.
    pub bytes_per_second: Option<u64>,
}

/// A message with its encoded size and its lane.
pub struct Outgoing<'a> {
    /// `None` for health reports and probes, which a stalled link drops instead of buffering.
    pub message: Option<&'a PeerMessage>,
    pub bytes: usize,
    pub lane: Lane,
}

impl Network {
    /// Decides whether and when a message that is sent now arrives.
    pub fn send(
        &mut self,
        link: Link,
        outgoing: &Outgoing<'_>,
        now: u64,
        conditions: &LinkConditions,
        random: &mut Random,
    ) -> Delivery {
        let is_fetched = matches!(
            outgoing.message,
            Some(PeerMessage::Paxos(Message::Statement(Fetched { .. })))
        );
        let is_withheld = is_fetched && self.withholds_log_from.contains(&link.1);
        let is_lost_vote = self.loses_votes_for == Some(link.1)
            && matches!(
                outgoing.message,
                Some(PeerMessage::Paxos(Message::Pledge(Pledge::Accepted { .. })))
            );
        let is_too_large =
            outgoing.lane != Lane::Consensus && self.loses_large_packets.contains(&link);
        if self.cuts.contains_key(&link) || is_withheld || is_lost_vote || is_too_large {
            self.lost += 1;
            return Delivery::Lost;
        }
        if let Some((_, buffered)) = self.stalled.get_mut(&link) {
            if buffered.len() >= BUFFERED_MAX {
                self.lost += 1;
                return Delivery::Lost;
            }
            buffered.extend(outgoing.message.cloned());
            return Delivery::Buffered;
        }
        if random.per_mille(conditions.loss_per_mille) {
            self.lost += 1;
            return Delivery::Lost;
        }
        let is_duplicated = random.per_mille(conditions.duplicate_per_mille);
        self.duplicated += u64::from(is_duplicated);
        let Some(send_micros) = self.queue(link, outgoing, now, conditions.bytes_per_second) else {
            self.lost += 1;
            return Delivery::Lost;
        };
        // Record when the message is fully sent, for the progress that `bulk_lane` reports.
        match (outgoing.lane, outgoing.message) {
            (Lane::Bulk, Some(PeerMessage::Paxos(_))) => {
                _ = self.paxos_send_ends.insert(link, now + send_micros)
            }
            (Lane::Bulk, None) => _ = self.padding_send_ends.insert(link, now + send_micros),
            _ => {}
        }
        let delay_in = |delays: &BTreeMap<Link, u64>| delays.get(&link).copied().unwrap_or(0);
        let extra = send_micros + delay_in(&self.extra_delays) + delay_in(&self.latencies);
        let delays = (0..1 + u64::from(is_duplicated)).map(|_| {
            let micros = random.between(30, conditions.delay_max_micros) + extra;
            if conditions.reorders {
                return micros;
            }
            let arrival = self.last_arrivals.entry((link, outgoing.lane)).or_default();
            *arrival = (*arrival).max(now + micros);
            *arrival - now
        });
        Delivery::Arrives(delays.collect())
    }

    /// Returns the bottleneck of a link (a shared downlink, a shared uplink or the link itself) and
    /// its bandwidth, or `None` if bandwidth is unlimited.
    fn bottleneck(&self, link: Link, bytes_per_second: Option<u64>) -> Option<(Link, u64)> {
        let downlink = self.downlink_limits.get(&link.1).map(|rate| ((ANY_NODE, link.1), *rate));
        let uplink = self.uplink_limits.get(&link.0).map(|rate| ((link.0, ANY_NODE), *rate));
        downlink.or(uplink).or(bytes_per_second.map(|rate| (link, rate)))
    }

    /// Returns the progress that a node observes on its bulk lanes to and from a peer.
    pub fn bulk_lane(&self, (node, peer): Link, is_peer_awake: bool, now: u64) -> BulkLane {
        let is_blocked = |link| {
            self.cuts.contains_key(&link)
                || self.stalled.contains_key(&link)
                || self.loses_large_packets.contains(&link)
        };
        let mut lane = BulkLane::default();
        // Acknowledgements are small, so they get back even if the reverse link loses large
        // packets.
        let is_stalled =
            !is_peer_awake || is_blocked((node, peer)) || self.cuts.contains_key(&(peer, node));
        let send_end =
            |link| self.paxos_send_ends.get(&link).max(self.padding_send_ends.get(&link)).copied();
        lane.is_waiting = is_stalled || send_end((node, peer)) > Some(now);
        // The next three fields count acknowledgements (receipts) and received bytes. Nodes only
        // check whether they increase, so the time of the latest progress can stand in for a count.
        lane.receipts = if is_stalled { 0 } else { now };
        if self.hides_bytes_from != Some(node) {
            lane.received_bytes =
                self.paxos_send_ends.get(&(peer, node)).map_or(0, |end| now.min(*end));
        }
        if is_peer_awake && !is_blocked((peer, node)) {
            lane.socket_bytes = send_end((peer, node)).map_or(0, |end| now.min(end));
        }
        lane
    }

    /// Queues a message, and returns the microseconds until it is fully sent, or `None` if the
    /// queue is full.
    fn queue(
        &mut self,
        link: Link,
        outgoing: &Outgoing<'_>,
        now: u64,
        bytes_per_second: Option<u64>,
    ) -> Option<u64> {
        // From here on, `link` is the bottleneck, whose queue several links may share.
        let Some((link, rate)) = self.bottleneck(link, bytes_per_second) else { return Some(0) };
        let send_micros = outgoing.bytes as u64 * 1_000_000 / rate;
        let end_of = |lane| self.queue_ends.get(&(link, lane)).copied().unwrap_or(0).max(now);
        let (consensus_end, bulk_end) = (end_of(Lane::Consensus), end_of(Lane::Bulk));
        // Snapshots and other bulk messages share the remaining bandwidth in FIFO order.
        let (lane, start) = match outgoing.lane {
            Lane::Consensus => (Lane::Consensus, consensus_end),
            Lane::Bulk | Lane::Snapshots => (Lane::Bulk, bulk_end.max(consensus_end)),
        };
        let queued_bytes = (start - now) * rate / 1_000_000;
        if queued_bytes > Settings::default().outbox_bytes_max as u64 {
            return None;
        }
        self.queue_ends.insert((link, lane), start + send_micros);
        if link.0 == ANY_NODE {
            *self.downlink_bytes.entry(link.1).or_default() += outgoing.bytes as u64;
        } else if link.1 == ANY_NODE {
            *self.uplink_bytes.entry(link.0).or_default() += outgoing.bytes as u64;
        }
        // A consensus message delays the queued bulk data, and waits in the router behind some of
        // it.
        if outgoing.lane == Lane::Consensus && bulk_end > now {
            self.queue_ends.insert((link, Lane::Bulk), bulk_end + send_micros);
            return Some(start + send_micros - now + self.router_queue_micros.min(bulk_end - now));
        }
        Some(start + send_micros - now)
    }

    /// Returns the time at which the sender's queue for a link becomes empty, or 0 if bandwidth is
    /// unlimited. One receive window of data counts as in flight instead of queued.
    pub fn queued_until(&self, link: Link, bytes_per_second: Option<u64>) -> u64 {
        let Some((link, rate)) = self.bottleneck(link, bytes_per_second) else { return 0 };
        let in_flight_micros = u64::from(WINDOW_BYTES) * 1_000_000 / rate;
        let ends = [Lane::Consensus, Lane::Bulk].map(|lane| self.queue_ends.get(&(link, lane)));
        let last = ends.into_iter().flatten().max().copied().unwrap_or(0);
        last.saturating_sub(in_flight_micros)
    }

    /// Removes the throttling of all uplinks and downlinks. Messages in flight still arrive late,
    /// so newer messages may overtake them.
    pub fn remove_bandwidth_limits(&mut self) {
        self.downlink_limits.clear();
        self.uplink_limits.clear();
        self.queue_ends.clear();
        self.last_arrivals.clear();
        self.paxos_send_ends.clear();
    }

    /// Cuts a link. Each call must be undone by one call to `restore`.
    pub fn cut(&mut self, link: Link) {
        *self.cuts.entry(link).or_default() += 1;
    }

    pub fn restore(&mut self, link: Link) {
        if let Some(faults) = self.cuts.get_mut(&link) {
            *faults -= 1;
            if *faults == 0 {
                self.cuts.remove(&link);
            }
        }
    }

    /// Sets the round trip between two nodes.
    pub fn set_round_trip(&mut self, (from, to): Link, millis: u64) {
        let one_way_micros = millis * 500;
        self.latencies.extend([((from, to), one_way_micros), ((to, from), one_way_micros)]);
    }

    pub fn set_extra_delay(&mut self, link: Link, micros: u64) {
        self.extra_delays.insert(link, micros);
    }

    pub fn remove_extra_delay(&mut self, link: Link) {
        self.extra_delays.remove(&link);
    }

    /// Makes a link buffer its messages. Each call must be undone by one call to `unstall`.
    pub fn stall(&mut self, link: Link) {
        self.stalled.entry(link).or_default().0 += 1;
    }

    /// Ends one stall of a link. If no other stall is active, returns the buffered messages.
    pub fn unstall(&mut self, link: Link) -> Vec<PeerMessage> {
        let Some((faults, _)) = self.stalled.get_mut(&link) else { return Vec::new() };
        *faults -= 1;
        if *faults > 0 {
            return Vec::new();
        }
        self.stalled.remove(&link).map_or(Vec::new(), |(_, buffered)| buffered)
    }

    /// Ends all cuts, extra delays and stalls. Returns the messages that stalled links had
    /// buffered.
    pub fn heal(&mut self) -> Vec<(Link, Vec<PeerMessage>)> {
        self.cuts.clear();
        self.extra_delays.clear();
        let stalled = std::mem::take(&mut self.stalled);
        stalled.into_iter().map(|(link, (_, buffered))| (link, buffered)).collect()
    }
}
