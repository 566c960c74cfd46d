//! The network: loses, delays, doubles, reorders, holds back and cuts, in one direction at a time.
//!
//! It stands for the contract of the trait `Peers`: messages may be lost, doubled and reordered,
//! but not invented. What is cut is lost; what is stalled waits, and comes in a burst.
//!
//! A link may carry only so many bytes in a second. Its two lanes are connections of their own over
//! one line: what is urgent does not wait behind the bulk, and takes its share of the line away.
//! Each lane queues as much as a node's link does, and drops the rest. All links to one node may
//! share a thinner line, and so may all links from it. A link that loses large packets delivers
//! nothing on its bulk lane.
//!
//! Partitions have names here. Three are those of Ng, Haridi, Carbone, "Omni-Paxos: Breaking the
//! Barriers of Partial Connectivity" (EuroSys 2023), §2.2, in our words and for any odd number of
//! servers. In each of them some server reaches a quorum, itself included, and nobody is dead:
//!
//! * **Quorum loss.** Every link is cut but those of one server, which was not the leader. The
//!   leader lives on and is heard by the server in the middle, but reaches no quorum; the one in
//!   the middle does, and must come to lead although it hears a living leader.
//! * **Constrained election.** As above, and the leader is cut off from the middle too. Only the
//!   server in the middle can be elected, and just before the cuts it was behind: it must be
//!   elected and learn what it missed from those who could not be elected.
//! * **Chained.** The servers stand in a line and reach only their neighbours in it, as few of
//!   them as let a server in the middle reach a quorum. The leader stands at an end. Servers at
//!   both ends do not hear each other, and must not take leadership from each other for ever.

use crate::random::Random;
use paxos_ssh::internal::wire::PeerMessage;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::lanes::BulkLane;
use paxos_ssh::paxos::message::Message;
use paxos_ssh::paxos::message::Statement::Fetched;
use paxos_ssh::transport::Lane;
use paxos_ssh::transport::settings::{Settings, WINDOW_BYTES};
use std::collections::{BTreeMap, BTreeSet};

/// A direction of a connection: from, to.
pub type Link = (NodeId, NodeId);

/// Messages that a stalled link holds back; what comes then is lost, as behind a full buffer.
const HELD_MAX: usize = 2_000;

/// The far end of a line that all links to one node share, or all links from it.
const ANY_NODE: NodeId = NodeId(0);

/// Which links a partition leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Partition {
    /// Two groups.
    Split,
    /// Each with its two neighbours.
    Ring,
    /// Each with the one in the middle.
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

    /// The links that it cuts. `order` holds every node; its first is the leader, or whoever plays
    /// its part, and its last stands in the middle where there is a middle.
    pub fn cuts(self, order: &[NodeId]) -> BTreeSet<Link> {
        let count = order.len();
        let quorum = count / 2 + 1;
        let middle = count - 1;
        let half = count / 2;
        // In a line the leader is at an end, and the one in the middle in the middle.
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
    /// Kept until the link moves again.
    Held,
    /// Arrives after so many microseconds, each time.
    Arrives(Vec<u64>),
}

/// See the module's documentation.
#[derive(Default)]
pub struct Network {
    /// By how many faults each link is cut.
    cuts: BTreeMap<Link, u32>,
    /// Microseconds that a link takes for its length, whatever is healed.
    distances: BTreeMap<Link, u64>,
    /// Microseconds that a link adds.
    slow: BTreeMap<Link, u64>,
    /// By how many faults each link is stalled, and what it holds back.
    stalled: BTreeMap<Link, (u32, Vec<PeerMessage>)>,
    /// When the last message of a link arrives, where none may overtake another.
    arrivals: BTreeMap<(Link, Lane), u64>,
    /// When a lane has sent what it was given.
    sent: BTreeMap<(Link, Lane), u64>,
    /// When the bulk lane of a link has sent the last message of the protocol.
    sends_until: BTreeMap<Link, u64>,
    /// The same for the padding that tests a line.
    pads_until: BTreeMap<Link, u64>,
    /// Bytes in a second of the line that all links to a node share.
    pub thin_lines: BTreeMap<NodeId, u64>,
    /// Bytes that each of those lines was given.
    pub thin_line_bytes: BTreeMap<NodeId, u64>,
    /// Bytes in a second of the line that all links from a node share.
    pub thin_uplinks: BTreeMap<NodeId, u64>,
    /// Bytes that each of those lines was given.
    pub thin_uplink_bytes: BTreeMap<NodeId, u64>,
    /// For how long urgent messages wait behind the bulk at most, as in the queue of a router.
    pub router_queue_micros: u64,
    pub loses_large_packets: BTreeSet<Link>,
    /// A node that gets no answer when it fetches what it missed.
    pub withholds_log_from: Option<NodeId>,
    /// A node that does not see the bytes of a message that is under way.
    pub hides_bytes_from: Option<NodeId>,
    pub lost: u64,
    pub doubled: u64,
    pub delivered: u64,
}

/// How bad it is on every link.
pub struct Weather {
    pub loss_per_mille: u64,
    pub duplicate_per_mille: u64,
    pub delay_max_micros: u64,
    pub reorders: bool,
    /// What a link carries in a second; none for any number of bytes.
    pub bytes_per_second: Option<u64>,
}

/// A message as a link sees it.
pub struct Parcel<'a> {
    /// None for a report.
    pub message: Option<&'a PeerMessage>,
    pub bytes: usize,
    pub lane: Lane,
}

impl Network {
    /// What becomes of a message that is sent now.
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

    /// The line that carries a link, and its rate; none if that has no limit.
    fn line(&self, link: Link, bytes_per_second: Option<u64>) -> Option<(Link, u64)> {
        let thin = self.thin_lines.get(&link.1).map(|rate| ((ANY_NODE, link.1), *rate));
        let uplink = self.thin_uplinks.get(&link.0).map(|rate| ((link.0, ANY_NODE), *rate));
        thin.or(uplink).or(bytes_per_second.map(|rate| (link, rate)))
    }

    /// What a node sees of the bulk lanes to and from a peer.
    pub fn bulk_lane(&self, (at, peer): Link, is_peer_awake: bool, now: u64) -> BulkLane {
        let is_blocked = |link| {
            self.cuts.contains_key(&link)
                || self.stalled.contains_key(&link)
                || self.loses_large_packets.contains(&link)
        };
        let mut lane = BulkLane::default();
        // Receipts are small.
        let is_stalled =
            !is_peer_awake || is_blocked((at, peer)) || self.cuts.contains_key(&(peer, at));
        let end = |link| self.sends_until.get(&link).max(self.pads_until.get(&link)).copied();
        lane.is_waiting = is_stalled || end((at, peer)) > Some(now);
        // Of the counts, only the growth matters.
        lane.receipts = if is_stalled { 0 } else { now };
        if self.hides_bytes_from != Some(at) {
            lane.received_bytes = self.sends_until.get(&(peer, at)).map_or(0, |end| now.min(*end));
        }
        if is_peer_awake && !is_blocked((peer, at)) {
            lane.socket_bytes = end((peer, at)).map_or(0, |end| now.min(end));
        }
        lane
    }

    /// How long a message takes until the line has sent it; none if the queue is full.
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
        // Snapshots and bulk share what is left of the line, in the order in which they come.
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

    /// When the last of what waits on a link leaves the node: the receiver's window is always under
    /// way.
    pub fn queued_until(&self, link: Link, bytes_per_second: Option<u64>) -> u64 {
        let Some((link, rate)) = self.line(link, bytes_per_second) else { return 0 };
        let under_way = u64::from(WINDOW_BYTES) * 1_000_000 / rate;
        let ends = [Lane::Consensus, Lane::Bulk].map(|lane| self.sent.get(&(link, lane)));
        let last = ends.into_iter().flatten().max().copied().unwrap_or(0);
        last.saturating_sub(under_way)
    }

    /// No line is thin any more. What is under way on one still arrives late, and is overtaken.
    pub fn widen_lines(&mut self) {
        self.thin_lines.clear();
        self.thin_uplinks.clear();
        self.sent.clear();
        self.arrivals.clear();
        self.sends_until.clear();
    }

    /// Cuts a link once more; as many mends open it again.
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

    /// The link moves again, unless another fault stalls it as well. Answers what it held back.
    pub fn unstall(&mut self, link: Link) -> Vec<PeerMessage> {
        let Some((times, _)) = self.stalled.get_mut(&link) else { return Vec::new() };
        *times -= 1;
        if *times > 0 {
            return Vec::new();
        }
        self.stalled.remove(&link).map_or(Vec::new(), |(_, held)| held)
    }

    /// Everything works again, at once. Answers what stalled links held back.
    pub fn heal(&mut self) -> Vec<(Link, Vec<PeerMessage>)> {
        self.cuts.clear();
        self.slow.clear();
        let stalled = std::mem::take(&mut self.stalled);
        stalled.into_iter().map(|(link, (_, held))| (link, held)).collect()
    }
}

/// Listed in `catalog`.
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
