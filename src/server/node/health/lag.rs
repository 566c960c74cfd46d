//! Detects lagging nodes: nodes that respond, but whose log or store lacks slots that were chosen
//! seconds ago.
//!
//! The leader needs only a quorum, so it does not slow down for a node that cannot keep up with the
//! writes. Such a node cannot serve linearizable reads, and soon falls too far behind to vote. The
//! status must therefore not report the cluster as healthy.

use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::replica::Status;
use paxos_ssh_interface::command::show::table::mebibytes;
use std::collections::VecDeque;
use std::time::Duration;

/// A node lags if it lacks a slot that was chosen at least this long ago. The value equals the
/// default timeout of a read.
pub(crate) const LAGS_AFTER: Duration = Duration::from_secs(5);

/// A node also lags if it stays at least this far behind for the whole duration of [`LAGS_AFTER`].
/// Every linearizable read at such a node waits about this long or longer, so reads with short
/// timeouts would always fail there.
const TRAILS_BY: Duration = Duration::from_secs(1);

/// How often the highest chosen slot is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// How many samples are kept: enough for ten minutes of writes. A longer lag is underestimated.
const SAMPLES_MAX: usize = 1200;

/// A sample of the highest slot that this node or its leader knew to be chosen.
struct LagSample {
    when: Duration,
    slot: Slot,
    /// [`Lag::bytes`] at that time.
    bytes: u64,
}

/// Records when slots were chosen, in order to estimate how far behind a given log position is,
/// both in time and in bytes.
#[derive(Default)]
pub(crate) struct Lag {
    /// The samples, in slot order.
    samples: VecDeque<LagSample>,
    /// The total size of all entries that this process has learned.
    bytes: u64,
    /// The last time at which this node was less than [`TRAILS_BY`] behind.
    caught_up_at: Duration,
}

impl Lag {
    pub(crate) fn learned(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    /// Takes a sample if one is due, and checks whether this node is keeping up.
    pub(crate) fn tick(&mut self, node: &Node<impl World>, network: &Network<impl Peers>) {
        let (Some(replica), now) = (node.replica(), node.now()) else { return };
        let status = replica.status();
        self.record(now, newest_chosen(&status, network));
        // Add one sampling interval, because `age` can be too low by up to that much.
        if self.age(position(node, status.chosen), now) + SAMPLE_INTERVAL < TRAILS_BY {
            self.caught_up_at = now;
        }
    }

    pub(crate) fn record(&mut self, now: Duration, slot: Slot) {
        if self
            .samples
            .back()
            .is_none_or(|last| last.slot < slot && last.when + SAMPLE_INTERVAL <= now)
        {
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            self.samples.push_back(LagSample { when: now, slot, bytes: self.bytes });
        }
    }

    fn first_after(&self, slot: Slot) -> Option<&LagSample> {
        self.samples.get(self.samples.partition_point(|sample| sample.slot <= slot))
    }

    /// Returns a lower bound on how long ago the slot after `slot` was chosen.
    pub(crate) fn age(&self, slot: Slot, now: Duration) -> Duration {
        self.first_after(slot).map_or(Duration::ZERO, |sample| now.saturating_sub(sample.when))
    }

    /// Returns a lower bound on the bytes of entries chosen after `slot`.
    fn bytes_after(&self, slot: Slot) -> u64 {
        self.first_after(slot).map_or(0, |sample| self.bytes - sample.bytes)
    }

    /// Returns the bytes of entries that were chosen per second, over the last `period`.
    pub(super) fn chosen_rate(&self, period: Duration, now: Duration) -> u64 {
        let before = self.samples.iter().rfind(|sample| sample.when + period <= now);
        ((self.bytes - before.map_or(0, |sample| sample.bytes)) as f64 / period.as_secs_f64())
            as u64
    }

    /// Returns the lag in bytes of the slowest responsive follower, or zero if this node is not the
    /// leader.
    pub(crate) fn follower_bytes(&self, node: &Node<impl World>) -> u64 {
        let Some(replica) = node.replica() else { return 0 };
        let has_log = |id: &NodeId| replica.configurations().participants().contains(id);
        let followers = replica.followed_by().into_iter().filter(|id| *id != node.id());
        let slowest = followers.filter(has_log).filter_map(|id| replica.position_of(id)).min();
        slowest.map_or(0, |slot| self.bytes_after(slot))
    }

    /// Returns how far this node is behind, or `None` if it does not count as lagging.
    pub(crate) fn own(&self, node: &Node<impl World>) -> Option<Duration> {
        let replica = node.replica().filter(|replica| !replica.is_client())?;
        let age = self.age(position(node, replica.status().chosen), node.now());
        let trails = !age.is_zero() && self.caught_up_at + LAGS_AFTER <= node.now();
        let lags = (age >= LAGS_AFTER || trails) && !planted!(LagUnreported);
        lags.then_some(age.max(TRAILS_BY))
    }

    /// Determines the cause of this node's lag. Returns true if chosen entries have not reached its
    /// log yet, and false if the entries are in the log but have not been applied.
    pub(crate) fn is_log_behind(&self, chosen: Slot, now: Duration) -> bool {
        self.age(chosen, now) + SAMPLE_INTERVAL >= TRAILS_BY
    }

    /// Describes this node's lag for the status, or returns `None` if it is not lagging.
    pub(crate) fn of_this_node(&self, node: &Node<impl World>) -> Option<String> {
        let seconds = self.own(node)?.as_secs();
        let newest = self.samples.back()?.slot;
        let at = position(node, node.replica()?.status().chosen);
        Some(format!("{seconds} s: it is at slot {at} of {newest}"))
    }

    /// Describes the lag of a peer's log, if it is lagging. Only the leader knows the peers'
    /// positions.
    pub(crate) fn of_peer(&self, peer: NodeId, node: &Node<impl World>) -> Option<String> {
        let replica = node.replica().filter(|it| it.is_leading() && !planted!(LagUnreported))?;
        let at = replica.position_of(peer)?;
        let newest = replica.status().chosen;
        let age = Some(self.age(at, node.now())).filter(|age| *age >= LAGS_AFTER)?;
        let seconds = age.as_secs();
        let bytes = mebibytes(self.bytes_after(at));
        Some(format!("{seconds} s and {bytes}: it is at slot {at} of {newest}"))
    }
}

/// Returns the highest slot that this node or its leader knows to be chosen.
pub(crate) fn newest_chosen(status: &Status, network: &Network<impl Peers>) -> Slot {
    let chosen_at_leader = status.leader.and_then(|leader| network.peers.peer(leader)?.chosen);
    status.chosen.max(chosen_at_leader.unwrap_or_default())
}

/// Returns this node's position as its clients see it: the last applied slot if it has a store, and
/// otherwise the last chosen slot.
pub(crate) fn position(node: &Node<impl World>, chosen: Slot) -> Slot {
    if node.applied.store().is_some() { node.applied.slot() } else { chosen }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_in_bytes_counts_from_the_first_sample_of_a_missing_slot() {
        let mut lag = Lag::default();
        for second in 1..=10 {
            lag.learned(1_000);
            lag.record(Duration::from_secs(second), Slot(second));
        }
        assert_eq!([0, 6, 10].map(|slot| lag.bytes_after(Slot(slot))), [9_000, 3_000, 0]);
    }
}
