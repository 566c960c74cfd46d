//! Determines whether this node is ready, meaning that it would serve a linearizable read in time.
//!
//! Lag is measured in seconds and not in slots, because a few large slots can take minutes to
//! transfer over a slow link.
//!
//! Lag normally includes slots that a node has received but not yet applied to its *store* (its
//! copy of the data). As an exception, such slots are ignored while the store is applying an
//! expensive slot. An expensive slot delays all nodes at the same time. Without the exception,
//! every node would become unready, and a load balancer would drop them all.

use super::lag::{LAGS_AFTER, Lag, newest_chosen, position};
use super::service::Service;
use crate::formats::peer::condition::Condition;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::store::versions::SERVING_VERSION;
use std::fmt;
use std::time::Duration;

/// A node becomes unready if its lag reaches [`LAGS_AFTER`] and then stays that high for this long.
const LATE_FOR: Duration = Duration::from_secs(2);

/// A leader is stalled if none of its proposals has been chosen for this long.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// The reason why a node cannot serve reads even though it knows the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unready {
    /// The node has not caught up since it started.
    Starting,
    /// The node holds requests, because it has not seen the cluster reach `SERVING_VERSION`.
    Raising,
    /// The node lacks a slot that was chosen this many seconds ago.
    Behind(u64),
    /// The node is the leader, and cannot deliver a batch to a quorum.
    Stuck,
    /// The node is the leader, and none of its proposals has been chosen for this many seconds.
    Stalled(u64),
    /// The node's leader cannot deliver a batch to a quorum.
    LeaderStuck,
    /// The node has no store, and cannot use the store of any peer. Each peer that has a store is
    /// down, is lagging, or cannot send large messages to this node.
    NoStore,
    /// A read that this node issued as a health check has taken this many seconds, and no other
    /// read completed in that time.
    ReadsFail(u64),
}

impl fmt::Display for Unready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unready::Starting => f.write_str("this node has not caught up since it started"),
            Unready::Raising => {
                write!(f, "requests wait until the cluster has reached version {SERVING_VERSION}")
            }
            Unready::Behind(seconds) => write!(f, "this node is {seconds} s behind the others"),
            Unready::Stuck => {
                f.write_str("this node is the leader, but its large messages do not reach a quorum")
            }
            Unready::Stalled(seconds) => {
                write!(f, "this node is the leader, but has committed nothing for {seconds} s")
            }
            Unready::LeaderStuck => {
                f.write_str("the leader's large messages do not reach a quorum")
            }
            Unready::ReadsFail(seconds) => {
                write!(f, "linearizable reads take {seconds} s or more")
            }
            Unready::NoStore => f.write_str("no learner responds to this node in time"),
        }
    }
}

/// How far this node is behind, and whether it is ready.
pub(crate) struct Readiness {
    /// The current lag: how long ago this node learned of the oldest chosen slot that it still
    /// lacks.
    behind: Duration,
    /// The slot that this node must reach to count as caught up after startup. It is the highest
    /// slot that was chosen when this node first saw a leader.
    first_target: Option<Slot>,
    has_caught_up: bool,
    /// When the lag reached [`LAGS_AFTER`], if it is still that high.
    late_since: Option<Duration>,
    /// Set while reads fail, even if `unready` names another cause.
    reads_fail: Option<Unready>,
    /// While this node leads and has proposals in flight: its last chosen slot, and since when it
    /// has waited for the next one.
    awaits_choice: Option<(Slot, Duration)>,
    stall: Option<Unready>,
    unready: Option<Unready>,
}

impl Readiness {
    pub(crate) fn new() -> Readiness {
        Readiness {
            behind: Duration::ZERO,
            first_target: None,
            has_caught_up: false,
            late_since: None,
            reads_fail: None,
            awaits_choice: None,
            stall: None,
            unready: Some(Unready::Starting),
        }
    }

    pub(crate) fn unready(&self) -> Option<Unready> {
        self.unready
    }

    /// Returns `Unready::ReadsFail` while linearizable reads fail. The node then reports that it
    /// serves no requests, even if it has a leader.
    pub(crate) fn reads_fail(&self) -> Option<Unready> {
        self.reads_fail
    }

    /// Returns `Unready::Stalled` while this node leads and gets nothing chosen, whatever the
    /// cause. The node then reports that it serves no requests, even if reads succeed.
    pub(crate) fn stall(&self) -> Option<Unready> {
        self.stall
    }

    /// Returns whether this node lags or its reads fail, so that its watches may miss changes.
    pub(crate) fn is_stale(&self) -> bool {
        self.reads_fail.is_some() || matches!(self.unready, Some(Unready::Behind(_)))
    }

    pub(crate) fn tick(
        &mut self,
        node: &Node<impl World>,
        network: &Network<impl Peers>,
        lag: &Lag,
        service: &Service,
    ) {
        let (Some(replica), now) = (node.replica(), node.now()) else { return };
        let status = replica.status();
        let newest = newest_chosen(&status, network);
        let reached = match node.applied.store() {
            // A node without a store never counts as lagging, because it serves clients from
            // another node's store.
            None => newest,
            // The store is applying an expensive slot, so only the log's position counts.
            Some(_) if node.applied.is_paused() && self.has_caught_up => status.chosen,
            Some(_) => position(node, status.chosen),
        };
        self.behind = lag.age(reached, now);
        self.update(
            now,
            reached,
            newest,
            status.leader.is_some() || service.is_served_by_relay(now),
        );

        let was_failing = self.reads_fail.is_some();
        let outage = service.outage(now).or(service.late_read(was_failing, now));
        // The node checks its health with reads of its own. If those are slow because of load that
        // delays all nodes, the node stays ready. Load is not accepted as the cause if such a read
        // had to wait for the leader's confirmation.
        self.reads_fail = match outage {
            Some(length) if service.awaits_leader() || !waits_for_load(node, network) => {
                Some(Unready::ReadsFail(length.as_secs()))
            }
            _ => None,
        };
        let waiting = self.awaits_choice.filter(|(chosen, _)| *chosen == status.chosen);
        self.awaits_choice =
            (status.in_flight > 0).then(|| waiting.unwrap_or((status.chosen, now)));
        let waited = self.awaits_choice.map(|(_, since)| now.saturating_sub(since));
        let stalled =
            waited.filter(|waited| *waited >= STALLED_AFTER && !planted!(StallUnreported));
        self.stall = stalled.map(|waited| Unready::Stalled(waited.as_secs()));

        let raising = (!node.applied.is_raised()).then_some(Unready::Raising);
        self.unready = obstacle(node, network)
            .or_else(|| self.evaluate(now))
            .or(raising)
            .or(self.reads_fail)
            .or(self.stall);
    }

    fn update(&mut self, now: Duration, reached: Slot, newest: Slot, has_leader: bool) {
        if has_leader {
            self.has_caught_up |= reached >= *self.first_target.get_or_insert(newest);
        }
        let is_late = self.behind >= LAGS_AFTER;
        self.late_since = if is_late { self.late_since.or(Some(now)) } else { None };
    }

    fn evaluate(&self, now: Duration) -> Option<Unready> {
        if self.late_since.is_some_and(|since| since + LATE_FOR <= now) {
            return Some(Unready::Behind(self.behind.as_secs()));
        }
        (!self.has_caught_up).then_some(Unready::Starting)
    }

    pub(crate) fn behind(&self) -> Duration {
        self.behind
    }

    /// Returns the problem of this node that would explain a request timeout, if there is one. The
    /// node may be lagging, or may be a leader that cannot deliver a batch.
    pub(crate) fn cause_of_delay(&self) -> Option<Unready> {
        let seconds = self.behind.as_secs();
        let stuck = self.unready.filter(|unready| *unready == Unready::Stuck);
        stuck.or((seconds > 0).then_some(Unready::Behind(seconds)))
    }
}

/// Returns whether reads are slow because of load that delays all nodes equally. There are two such
/// cases:
///
/// * A store is applying an expensive slot.
/// * The leader's batches are reaching a quorum, but slowly, and no other node is known to be a
///   better leader.
fn waits_for_load(node: &Node<impl World>, network: &Network<impl Peers>) -> bool {
    let Some(replica) = node.replica() else { return false };
    let leader = replica.status().leader;
    let has_store = node.applied.store().is_some();
    let explains = |(id, it): (_, &Condition)| {
        (it.has_moving_batches && Some(id) == leader) || (it.applies_large_slot && !has_store)
    };
    node.applied.is_paused()
        || replica.has_moving_batches()
        || network.peers.conditions(node.now()).any(explains)
}

/// Returns a problem that prevents reads even if this node has caught up.
fn obstacle(node: &Node<impl World>, network: &Network<impl Peers>) -> Option<Unready> {
    let replica = node.replica()?;
    let condition = |id| network.peers.condition(id, node.now());
    if replica.is_stuck() {
        return Some(Unready::Stuck);
    }
    if replica.status().leader.and_then(condition).is_some_and(|leader| leader.is_stuck) {
        return Some(Unready::LeaderStuck);
    }
    // A peer still counts as usable if its log is current and only its store lags. It may be
    // applying an expensive slot, which delays all stores alike.
    let is_useless = |it: &Condition| it.is_log_behind || it.stalled_lanes.contains(&node.id());
    let mut stores = node.newest()?.learners().filter(|id| *id != node.id()).peekable();
    let needs_peer_store = node.applied.store().is_none() && stores.peek().is_some();
    let is_down = |id| network.peers.link(id) == Some(false);
    (needs_peer_store && stores.all(|id| is_down(id) || condition(id).is_some_and(is_useless)))
        .then_some(Unready::NoStore)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the readiness after each of 20 seconds, with one slot chosen per second.
    fn results(reached_at: impl Fn(u64) -> u64) -> Vec<Option<Unready>> {
        let mut readiness = Readiness::new();
        let mut lag = Lag::default();
        let after = |second| {
            let now = Duration::from_secs(second);
            lag.record(now, Slot(100 + second));
            readiness.behind = lag.age(Slot(reached_at(second)), now);
            readiness.update(now, Slot(reached_at(second)), Slot(100 + second), true);
            readiness.evaluate(now)
        };
        (0..20).map(after).collect()
    }

    #[test]
    fn a_node_is_unready_until_it_has_what_was_chosen_before_its_start() {
        let results = results(|second| 97 + second);
        assert_eq!(results[..3], [Some(Unready::Starting); 3]);
        assert_eq!(results[3..], [None; 17], "reads take 3 s, and succeed");
    }

    #[test]
    fn a_few_slots_make_a_node_unready_if_they_are_seconds_old() {
        let results = results(|second| if second < 15 { 100.max(93 + second) } else { 200 });
        assert_eq!(results[..8], [None; 8]);
        assert_eq!(results[8..15], [Some(Unready::Behind(6)); 7]);
        assert_eq!(results[15..], [None; 5]);
    }
}
