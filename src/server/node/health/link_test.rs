//! A bandwidth test that shows whether this follower would be a faster leader. It runs when this
//! node's requests are slow, or when the leader reports slow links. It measures the bandwidth in
//! both directions between this node and a quorum that excludes the leader.
//!
//! Followers normally send each other no data, so there is no traffic that could be measured. The
//! test therefore sends dummy data (*padding*) in rounds, and doubles the amount until a round
//! takes `LONG_ROUND`. Starting small keeps the test from flooding a slow link. The larger rounds
//! expose a link that is fast only for short bursts.
//!
//! A former leader that stepped down because of slow links also runs the test, so that leadership
//! can return to it once its links recover.

use super::service::Service;
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::link_test::{TEST_BYTES_MAX, TestTransfer};
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::{TICK, World};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::{BULK_BYTES, SPEEDUP_MIN};
use std::time::Duration;

/// The test ends after the first round that takes at least this long.
const LONG_ROUND: Duration = Duration::from_millis(400);

/// The test is abandoned if a round has not completed after this long.
const ROUND_MAX: Duration = Duration::from_secs(5);

/// How long a test result stays valid. During this time, the node reports it to its peers.
const RESULT_TTL: Duration = Duration::from_secs(10);

/// The usual interval between tests while the leader stays the same. Tests are infrequent because
/// each saturates a 100 KB/s link for a second or two.
const TEST_INTERVAL: Duration = Duration::from_secs(30);

/// The interval between tests on a node that has stepped down. It is long because the node's links
/// may be permanently slow.
const RETEST_INTERVAL: Duration = Duration::from_secs(120);

struct Round {
    /// The amount of padding per peer and direction.
    bytes: usize,
    began: Duration,
    /// The peers that receive the padding, each with the number of acknowledgements received from
    /// it before this round. A peer's count must rise before its padding counts as delivered.
    peers: Vec<(NodeId, u64)>,
    /// The peers whose padding has yet to arrive at this node.
    awaited: Vec<NodeId>,
    /// How many peers must confirm delivery.
    needed: usize,
    /// The current leader, which is excluded when the test looks for a faster leader. `None` if
    /// this node is only checking whether its own links have recovered.
    left_out: Option<NodeId>,
}

#[derive(Default)]
pub(crate) struct LinkTest {
    round: Option<Round>,
    /// The leader at the start of the last test, and the start time.
    last: Option<(NodeId, Duration)>,
    /// Whether even the smallest round of the last test took `LONG_ROUND`.
    was_long: bool,
    /// The measured bandwidth in bytes per second, and the time of the measurement.
    result: Option<(u64, Duration)>,
    /// This node's bandwidth, in bytes per second, when it was last a leader with slow links. Later
    /// test results are compared with it to detect that the links have recovered.
    slow_rate: u64,
    /// Set when this node steps down because of slow links. Cleared when a test measures a
    /// bandwidth far above `slow_rate`.
    pub(crate) has_slow_links: bool,
}

impl LinkTest {
    /// Advances the test, and returns the bandwidth to include in this node's health report to its
    /// peers (`Condition`). `may_return` is whether leadership may be transferred back to this node
    /// after it has stepped down.
    pub(crate) fn tick(
        &mut self,
        may_return: bool,
        service: &Service,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> Option<u64> {
        let replica = node.replica()?;
        let now = node.now();
        self.has_slow_links |= replica.recently_stepped_down();

        let leader = replica.status().leader?;
        if leader == node.id() {
            // A leader runs no test. If its links are slow, it reports the bandwidth that the Paxos
            // core has observed.
            let rate = replica.slow_rate().map(|it| it.saturating_mul(ticks_in_a_second()));
            (self.round, self.last, self.result) = (None, None, None);
            self.slow_rate = rate.unwrap_or(self.slow_rate);
            return rate;
        }
        // If the leader has changed, the last test is irrelevant.
        if self.last.take_if(|(tested, _)| *tested != leader).is_some() {
            (self.round, self.result) = (None, None);
        }

        let is_leader_slow =
            network.peers.condition(leader, now).is_some_and(|it| it.link_rate.is_some());
        // `has_late_write` lets the test start early, because the other two conditions take longer
        // to become true. The leader's report must first cross the slow link. `is_slow` needs the
        // result of a latency probe, which is sent only after a client's write is already late.
        let is_needed = is_leader_slow || service.is_slow(now) || service.has_late_write;
        // While the leader is slow, repeat the test whenever its result expires. The exception is a
        // node whose own links were slow even in the smallest round. It uses the longer interval,
        // because each test overloads its links.
        let interval = if is_leader_slow && !self.was_long { RESULT_TTL } else { TEST_INTERVAL };
        let may_lead = replica.governing().member(node.id())?.roles.proposer.is_some();
        // A former leader with slow links tests whether they have recovered.
        let retests = may_return && self.has_slow_links && !replica.recently_stepped_down();
        let is_due = |interval| self.last.is_none_or(|(_, when)| now >= when + interval);
        if may_lead && ((is_needed && is_due(interval)) || (retests && is_due(RETEST_INTERVAL))) {
            self.round = begin(BULK_BYTES, is_needed.then_some(leader), node, network);
            if self.round.is_some() {
                self.last = Some((leader, now));
            }
        }

        self.advance_round(node, network);
        self.result.filter(|(_, when)| now < *when + RESULT_TTL).map(|(rate, _)| rate)
    }

    /// Responds to a peer's request for padding, or records the arrival of requested padding.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        test: TestTransfer,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        if !test.is_response {
            if node.newest().is_some_and(|newest| newest.takes_part(from)) {
                network.send(
                    &[from],
                    PeerMessage::LinkTest(TestTransfer { is_response: true, ..test }),
                );
            }
        } else if let Some(round) = self.round.as_mut().filter(|it| round_id(it.began) == test.id) {
            round.awaited.retain(|peer| *peer != from);
        }
    }

    /// Once enough peers have confirmed the round, starts a larger round or records the result.
    fn advance_round(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let Some(Round { bytes, began, peers, awaited, needed, left_out }) = &self.round else {
            return;
        };
        let has_confirmed = |(peer, before): &&(NodeId, u64)| {
            !awaited.contains(peer)
                && network
                    .bulk_lane(*peer)
                    .is_some_and(|lane| lane.receipts > *before && !lane.is_waiting)
        };
        let bytes = *bytes;
        let took = node.now().saturating_sub(*began).max(TICK);
        self.was_long = bytes == BULK_BYTES && took >= LONG_ROUND;

        if peers.iter().filter(has_confirmed).count() < *needed {
            // Keep waiting, unless the round has timed out.
            self.round.take_if(|_| took >= ROUND_MAX);
        } else if took < LONG_ROUND && bytes < TEST_BYTES_MAX {
            self.round = begin(2 * bytes, *left_out, node, network);
        } else {
            // Estimate the bandwidth per follower if this node were the leader. The test divided
            // this node's bandwidth among `peers` only. A leader must divide it among all other
            // nodes that have a Paxos role, so scale the measured rate down.
            let all = node.replica().map_or(0, |it| it.configurations().participants().len());
            let share = peers.len() as f64 / all.saturating_sub(1).max(1) as f64;
            let rate = (bytes as f64 * share / took.as_secs_f64()) as u64;
            self.has_slow_links &= rate <= self.slow_rate.saturating_mul(SPEEDUP_MIN);
            // A test that only checks whether the links have recovered has no result to report.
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
    let linked = others.filter(|id| network.is_linked(*id));
    let peers: Vec<_> =
        linked.filter_map(|id| Some((id, network.bulk_lane(id)?.receipts))).collect();
    if needed == 0 || peers.len() < needed {
        return None;
    }
    let to: Vec<NodeId> = peers.iter().map(|(id, _)| *id).collect();
    network.send(&to, PeerMessage::Padding(bytes));
    let began = node.now();
    let request = TestTransfer { id: round_id(began), bytes, is_response: false };
    network.send(&to, PeerMessage::LinkTest(request));
    Some(Round { bytes, began, peers, awaited: to, needed, left_out })
}

fn round_id(began: Duration) -> u64 {
    began.as_micros() as u64
}

pub(super) fn ticks_in_a_second() -> u64 {
    (Duration::from_secs(1).as_micros() / TICK.as_micros()) as u64
}
