//! The *oracle* computes which quorums work, and how many more nodes the cluster can lose. It uses
//! only the plan, which describes the cluster, the faults and the load. Times are in milliseconds.
//!
//! The oracle cannot know whether a slow, lossy or intermittently failing part is good enough. It
//! therefore never requires service through such a part, and never counts it as a lost vote.

use super::plan::{END, Fault, Kind, LEADER, Plan, ROUND_TRIP_MAX, STEP};
use crate::world::network::Link;
use crate::world::tcp::links;
use crate::world::tcp::paths::SEGMENT_BYTES;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::settings::WINDOW_BYTES;

/// After a fault ends, TCP's backoff or a redial may keep a connection unusable for this long.
pub const RECONNECTED_WITHIN: u64 = 8_000;

/// A disk certainly works if its syncs take at most this many milliseconds.
const WORKING_SYNC_MAX: u64 = 100;

/// A link certainly works if it can carry this many times the load.
const SPARE_CAPACITY: u64 = 4;

/// An allowance for heartbeats, probes and small requests on each link, in bytes per second.
const BACKGROUND_RATE: u64 = 10_000;

/// The election timeout is ten round trips, within these default bounds.
const ELECTION_TIMEOUT: (u64, u64) = (250, 2_000);

/// The state of a node or a link, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Broken,
    Uncertain,
    Working,
}

/// Whether a node must serve requests, from the weakest requirement to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    NotRequired,
    /// Another leader could serve the node. The current leader may stay only while it serves a
    /// quorum quickly.
    RequiredAfterFailover,
    Required,
}

/// The true state of the cluster at one time.
pub struct Oracle<'a> {
    pub plan: &'a Plan,
    pub now: u64,
}

/// Returns the longest allowed interruption of service: 5 s plus five election timeouts.
pub fn resumes_within(plan: &Plan) -> u64 {
    let round_trips = links(plan.cluster.size()).map(|link| plan.round_trip(link, |_| true));
    let election = 10 * round_trips.max().unwrap_or(0);
    5_000 + 5 * election.clamp(ELECTION_TIMEOUT.0, ELECTION_TIMEOUT.1)
}

/// Returns whether some node must serve requests while all faults of the plan are in force.
pub fn requires_service(plan: &Plan) -> bool {
    let oracle = Oracle { plan, now: END - STEP };
    plan.cluster.nodes().any(|node| oracle.service(node, Some(LEADER)) != Service::NotRequired)
}

impl Oracle<'_> {
    /// Returns whether a fault is active and is not intermittent.
    fn certainly_applies(&self, fault: &Fault) -> bool {
        fault.phases.is_none() && fault.is_active(self.now)
    }

    /// Returns whether a fault is active, or the cluster may still be recovering from it.
    fn may_apply(&self, fault: &Fault) -> bool {
        fault.is_active(self.now) || (fault.begins..END + RECONNECTED_WITHIN).contains(&self.now)
    }

    fn node_state(&self, node: NodeId) -> State {
        let state = |fault: &Fault| match fault.kind {
            _ if !fault.affects_node(node) || !self.may_apply(fault) => State::Working,
            Kind::SlowSyncs { millis } if millis <= WORKING_SYNC_MAX => State::Working,
            Kind::HangingSyncs | Kind::Pause | Kind::DeletedLog | Kind::Crash
                if self.certainly_applies(fault) =>
            {
                State::Broken
            }
            _ => State::Uncertain,
        };
        self.plan.faults.iter().map(state).fold(State::Working, Ord::min)
    }

    /// Returns whether the node's disk and process certainly work.
    pub fn works(&self, node: NodeId) -> bool {
        self.node_state(node) == State::Working
    }

    /// Returns whether all nodes and links certainly work, and can carry the load.
    pub fn is_undisturbed(&self) -> bool {
        let nodes = || self.plan.cluster.nodes();
        nodes().all(|one| nodes().all(|other| self.pair_state(one, other) == State::Working))
    }

    /// Returns whether values can be sent in one direction between two nodes.
    fn link_state(&self, (from, to): Link) -> State {
        let Plan { cluster, load, .. } = self.plan;
        let limit =
            |link| self.plan.path(link, |fault| self.certainly_applies(fault)).packet_bytes_max;
        // Full-size packets are lost, or no acknowledgement gets back.
        if limit((from, to)) < SEGMENT_BYTES || limit((to, from)) == 0 {
            return State::Broken;
        }
        let worst = self.plan.path((from, to), |fault| self.may_apply(fault));
        let round_trip = self.plan.round_trip((from, to), |fault| self.may_apply(fault));
        // Assume that all peers share the bandwidth, and that one SSH window fits in a round trip.
        let share = worst.bytes_per_second / (cluster.size() - 1).max(1);
        let capacity = share.min(u64::from(WINDOW_BYTES) * 1_000 / round_trip.max(1));
        let needed = load.bytes_per_second().max(load.value_bytes) + BACKGROUND_RATE;
        let works = worst.packet_bytes_max == SEGMENT_BYTES
            && worst.loss_per_mille == 0
            && round_trip <= ROUND_TRIP_MAX
            && capacity >= SPARE_CAPACITY * needed;
        if works { State::Working } else { State::Uncertain }
    }

    /// Returns the worst state among two nodes and both directions between them.
    fn pair_state(&self, one: NodeId, other: NodeId) -> State {
        let link = self.link_state((one, other)).min(self.link_state((other, one)));
        link.min(self.node_state(one)).min(self.node_state(other))
    }

    fn has_working_quorum(&self, leader: NodeId, size: u64) -> bool {
        let voters = self
            .plan
            .cluster
            .voters()
            .filter(|voter| self.pair_state(leader, *voter) == State::Working);
        voters.count() as u64 >= size
    }

    /// Returns whether the leader's batches may reach a quorum, but only over uncertain links.
    pub fn may_replicate_slowly(&self, leader: NodeId) -> bool {
        let has_quorum = |state_min| {
            // A process whose log was deleted may still be running and voting.
            let votes = |voter: &NodeId| {
                (self.node_state(*voter) != State::Broken || self.plan.deletes_log_of(*voter))
                    && (*voter == leader || self.link_state((leader, *voter)) >= state_min)
            };
            self.plan.cluster.voters().filter(votes).count() as u64 >= self.plan.cluster.phase2
        };
        has_quorum(State::Uncertain) && !has_quorum(State::Working)
    }

    /// Returns whether a node certainly reaches the leader. It must use a relay only if its own
    /// link delivers nothing.
    fn reaches(&self, node: NodeId, leader: NodeId) -> bool {
        // A leader without a store depends on the learners.
        if !self.plan.cluster.roles(leader).learns && !self.both_reach_learners(node, leader) {
            return false;
        }
        let relays = |relay| {
            self.pair_state(node, relay).min(self.pair_state(relay, leader)) == State::Working
        };
        match self.pair_state(node, leader) {
            State::Working => true,
            State::Uncertain => false,
            State::Broken => self.plan.cluster.proposers().any(relays),
        }
    }

    /// Returns whether a learner runs, and whether two nodes certainly reach every running learner.
    fn both_reach_learners(&self, one: NodeId, other: NodeId) -> bool {
        let learners = self.plan.cluster.learners();
        let mut running =
            learners.filter(|learner| self.node_state(*learner) != State::Broken).peekable();
        running.peek().is_some()
            && running.all(|learner| {
                self.pair_state(one, learner).min(self.pair_state(other, learner)) == State::Working
            })
    }

    /// Returns whether `node` must serve requests while `leader` leads.
    pub fn service(&self, node: NodeId, leader: Option<NodeId>) -> Service {
        let cluster = &self.plan.cluster;
        // A node without a store reads from a learner. It may stay with a slow learner that still
        // responds, so service is not required then.
        let is_uncertain = |store| self.pair_state(node, store) == State::Uncertain;
        if !cluster.roles(node).learns && cluster.learners().any(is_uncertain) {
            return Service::NotRequired;
        }
        if let Some(leader) =
            leader.filter(|leader| self.has_working_quorum(*leader, cluster.phase2))
        {
            return if self.reaches(node, leader) {
                Service::Required
            } else {
                Service::NotRequired
            };
        }
        // The leader has no working quorum. Require service if every possible successor gives it.
        let is_electable =
            |candidate: &NodeId| self.has_working_quorum(*candidate, cluster.election_quorum());
        let mut successors = cluster.proposers().filter(is_electable).peekable();
        if successors.peek().is_some() && successors.all(|successor| self.reaches(node, successor))
        {
            Service::RequiredAfterFailover
        } else {
            Service::NotRequired
        }
    }

    /// Returns how many more nodes, whichever they are, the cluster can lose and still elect a
    /// leader. Returns `None` if it cannot elect one now.
    pub fn margin(&self) -> Option<u32> {
        let cluster = &self.plan.cluster;
        // `lost` is a set of nodes, with one bit per node.
        let is_fatal = |lost: &u32| {
            let survives = |node: &NodeId| {
                lost >> (node.0 - 1) & 1 == 0 && self.node_state(*node) != State::Broken
            };
            !cluster.learners().any(|learner| survives(&learner))
                || !cluster.proposers().filter(survives).any(|leader| {
                    let is_reachable =
                        |voter: &NodeId| self.link_state((leader, *voter)) != State::Broken;
                    let votes = cluster.voters().filter(survives).filter(is_reachable).count();
                    votes as u64 >= cluster.election_quorum()
                })
        };
        // The margin is one less than the size of the smallest fatal set.
        (0..1 << cluster.size()).filter(is_fatal).map(u32::count_ones).min()?.checked_sub(1)
    }

    /// Returns whether the cluster has fewer spare votes or nodes than its configuration promises.
    pub fn has_margin_fallen(&self) -> bool {
        self.plan.cluster.nodes().any(|node| self.node_state(node) == State::Broken)
            || self.margin() < Oracle { plan: self.plan, now: 0 }.margin()
    }

    /// Returns a lower bound for the duration of any write, including a probe: the time until a
    /// phase-2 quorum has received and synced a proposal of `leader`.
    pub fn fastest_write(&self, leader: NodeId) -> u64 {
        let applies = |fault: &Fault| self.certainly_applies(fault);
        let vote = |node| {
            let delay = self.plan.path((leader, node), applies).delay_micros / 1_000;
            delay + self.plan.sync_millis(node, applies)
        };
        let mut votes: Vec<u64> = self.plan.cluster.voters().map(vote).collect();
        votes.sort_unstable();
        votes[self.plan.cluster.phase2 as usize - 1]
    }
}
