//! A bandwidth test that a follower runs when the leader reports slow links. It measures the
//! bandwidth from this node to a quorum that excludes the leader.
//!
//! Followers normally send each other no data, so only a test can show whether a follower would be
//! a faster leader. The test sends padding in rounds, and doubles the amount until a round takes
//! `LONG_ROUND`. Starting small keeps the test from flooding a slow link. The larger rounds expose
//! a link that is fast only for short bursts.
//!
//! A former leader that stepped down because of slow links also runs the test, so that leadership
//! can return to it once its links recover.

use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::{TICK, World};
use crate::paxos::ballot::NodeId;
use crate::paxos::lanes::{BULK_BYTES, FASTER_TIMES, Reported};
use crate::wire::peer::condition::Condition;
use crate::wire::peer::envelope::PeerMessage;
use std::time::Duration;

/// The size of the largest round. A round is timed in ticks of 10 ms, so the highest rate that the
/// test can measure is about 100 MB/s.
const ROUND_BYTES_MAX: usize = 1 << 20;

/// A round that takes this long is the last.
const LONG_ROUND: Duration = Duration::from_millis(400);

/// The test is abandoned if a round has not completed after this long.
const ROUND_MAX: Duration = Duration::from_secs(5);

/// How long a result is reported to peers.
const RESULT_COUNTS: Duration = Duration::from_secs(10);

/// The interval between tests under the same leader. A test occupies a 100 KB/s link for a second
/// or two.
const TEST_EVERY: Duration = Duration::from_secs(30);

/// The interval between tests on a node that has stepped down. It is long because the node's links
/// may be permanently slow.
const RETEST_EVERY: Duration = Duration::from_secs(120);

struct Round {
    bytes: usize,
    began: Duration,
    /// The peers that receive the padding, each with its count of delivery receipts before the
    /// round.
    peers: Vec<(NodeId, u64)>,
    /// How many peers must confirm delivery.
    needed: usize,
    /// The leader, if it is excluded from the test because it reported slow links.
    left_out: Option<NodeId>,
}

#[derive(Default)]
pub(crate) struct LinkTest {
    round: Option<Round>,
    /// The leader at the start of the last test, and the start time.
    last: Option<(NodeId, Duration)>,
    /// The measured bandwidth in bytes per second, and the time of the measurement.
    result: Option<(u64, Duration)>,
    /// The bandwidth that this node last measured as leader, when its links were too slow for its
    /// proposals.
    slow_rate: u64,
    /// Set when this node steps down because of slow links. Cleared when a test measures a
    /// bandwidth far above `slow_rate`.
    pub(crate) has_slow_lines: bool,
}

impl LinkTest {
    /// Advances the test, and returns the bandwidth to report in this node's [`Condition`].
    /// `may_return` is true if leadership could move back to this node.
    pub(crate) fn tick(
        &mut self,
        may_return: bool,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> Option<u64> {
        let (replica, now) = (node.replica()?, node.now());
        self.has_slow_lines |= replica.has_given_way();
        let leader = replica.status().leader?;
        if leader == node.id() {
            let rate = replica.slow_rate().map(|it| it.saturating_mul(ticks_in_a_second()));
            (self.round, self.last, self.result) = (None, None, None);
            self.slow_rate = rate.unwrap_or(self.slow_rate);
            return rate;
        }
        if self.last.take_if(|(tested, _)| *tested != leader).is_some() {
            (self.round, self.result) = (None, None);
        }
        let is_asked =
            network.outlook.condition(leader, now).is_some_and(|it| it.line_rate.is_some());
        let may_lead = replica.governing().member(node.id())?.roles.proposer.is_some();
        let retests = may_return && self.has_slow_lines && !replica.has_given_way();
        let is_due = |every| self.last.is_none_or(|(_, when)| now >= when + every);
        if may_lead && ((is_asked && is_due(TEST_EVERY)) || (retests && is_due(RETEST_EVERY))) {
            self.last = Some((leader, now));
            self.round = begin(BULK_BYTES, is_asked.then_some(leader), node, network);
        }
        self.follow_round(node, network);
        self.result.filter(|(_, when)| now < *when + RESULT_COUNTS).map(|(rate, _)| rate)
    }

    fn follow_round(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let Some(Round { bytes, began, peers, needed, left_out }) = &self.round else { return };
        let has_confirmed = |(peer, before): &&(NodeId, u64)| {
            network.bulk_lane(*peer).is_some_and(|lane| lane.receipts > *before && !lane.is_waiting)
        };
        let (bytes, took) = (*bytes, node.now().saturating_sub(*began).max(TICK));
        if peers.iter().filter(has_confirmed).count() < *needed {
            self.round.take_if(|_| took >= ROUND_MAX);
        } else if took < LONG_ROUND && bytes < ROUND_BYTES_MAX {
            self.round = begin(2 * bytes, *left_out, node, network);
        } else {
            // The test sent only to `peers`, but a leader sends to every other node with a role.
            // Scale the rate down to what each of those nodes would get.
            let all = node.replica().map_or(0, |it| it.configurations().participants().len());
            let share = peers.len() as f64 / all.saturating_sub(1).max(1) as f64;
            let rate = (bytes as f64 * share / took.as_secs_f64()) as u64;
            self.has_slow_lines &= rate <= self.slow_rate.saturating_mul(FASTER_TIMES);
            self.result = left_out.map(|_| (rate, node.now()));
            self.round = None;
        }
    }
}

/// Starts a round. Returns `None` if no quorum is reachable without `left_out`, or if this node is
/// a quorum by itself.
fn begin(
    bytes: usize,
    left_out: Option<NodeId>,
    node: &Node<impl World>,
    network: &mut Network<impl Peers>,
) -> Option<Round> {
    let governing = node.replica()?.governing();
    let own_vote = governing.acceptors().filter(|id| *id == node.id()).count();
    let needed = governing.quorums().phase2() - own_vote;
    let others = governing.acceptors().filter(|id| *id != node.id() && Some(*id) != left_out);
    let linked =
        others.filter(|id| network.outlook.link(*id) != Some(false) && network.takes_reports(*id));
    let peers: Vec<_> =
        linked.filter_map(|id| Some((id, network.bulk_lane(id)?.receipts))).collect();
    if needed == 0 || peers.len() < needed {
        return None;
    }
    let to: Vec<NodeId> = peers.iter().map(|(id, _)| *id).collect();
    network.send(&to, PeerMessage::Padding(bytes));
    Some(Round { bytes, began: node.now(), peers, needed, left_out })
}

fn ticks_in_a_second() -> u64 {
    (Duration::from_secs(1).as_micros() / TICK.as_micros()) as u64
}

/// Summarizes the peers' fault reports for the replica.
pub(crate) fn reported<'a>(
    me: NodeId,
    leader: Option<NodeId>,
    conditions: impl Iterator<Item = (NodeId, &'a Condition)>,
) -> Reported {
    let (mut reported, mut unreached) = (Reported::default(), Vec::new());
    for (id, it) in conditions {
        let is_slow = it.held_up_percent.is_some() || it.lag_seconds.is_some();
        let is_ailing = is_slow || it.has_given_way;
        reported.cut_off.extend(it.stalled_lanes.contains(&me).then_some(id));
        reported.ailing.extend((is_ailing || !it.stalled_lanes.is_empty()).then_some(id));
        let is_cut_off =
            it.relay.is_some() || leader.is_some_and(|id| it.stalled_lanes.contains(&id));
        reported.poor_relays.extend((is_cut_off || it.is_log_behind).then_some(id));
        reported.poor_relays.extend(it.stalled_lanes.iter().filter(|_| Some(id) == leader));
        reported.relayed.extend((it.relay == Some(me) && !it.is_log_behind).then_some(id));
        unreached.extend_from_slice(&it.stalled_lanes);
        let rate = it.line_rate.filter(|_| !is_ailing);
        reported.rates.extend(rate.map(|rate| (id, rate / ticks_in_a_second())));
    }
    // A test measures only outbound bandwidth, so ignore nodes that some peer cannot send to.
    reported.rates.retain(|id, _| !unreached.contains(id));
    reported
}
