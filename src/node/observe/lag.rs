//! Which nodes lag: they answer, and still lack slots that were chosen seconds ago, in their log
//! or in their store.
//!
//! The leader does not wait for a node that is slower than the writers. Such a node serves no
//! linearizable read and soon cannot vote, so status must not call the cluster healthy.

use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::replica::Status;
use crate::wire::show::table::mebibytes;
use std::collections::VecDeque;
use std::time::Duration;

/// A node lags if it lacks a slot that was chosen this long ago: the default timeout of a read.
pub(super) const LAGS_AFTER: Duration = Duration::from_secs(5);

/// A node also lags if it has been this far behind for all of [`LAGS_AFTER`]: each of its
/// linearizable reads then takes that long, and a client with a short timeout gets none.
const TRAILS_BY: Duration = Duration::from_secs(1);

/// How often the end of the log is noted.
const NOTE_EVERY: Duration = Duration::from_millis(500);

/// Notes that are kept: ten minutes of writes. Beyond that a lag is underestimated.
const NOTES_MAX: usize = 1200;

/// The highest slot that this node or its leader knew chosen at some time.
struct Noted {
    when: Duration,
    slot: Slot,
    /// [`Lag::bytes`] at that time.
    bytes: u64,
}

/// When slots were chosen, and so how far a node is behind.
#[derive(Default)]
pub(crate) struct Lag {
    /// In the order of their slots.
    noted: VecDeque<Noted>,
    /// Of all entries that this process has learned.
    bytes: u64,
    /// When this node last had all slots that were chosen [`TRAILS_BY`] earlier.
    level_at: Duration,
}

impl Lag {
    pub(crate) fn learned(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    /// Handles a tick.
    pub(crate) fn tick(&mut self, node: &Node<impl World>, network: &Network<impl Peers>) {
        let (Some(replica), now) = (node.replica(), node.now()) else { return };
        let status = replica.status();
        self.note(now, newest_chosen(&status, network));
        // An age is too low by up to the time between two notes.
        if self.age(position(node, status.chosen), now) + NOTE_EVERY < TRAILS_BY {
            self.level_at = now;
        }
    }

    pub(super) fn note(&mut self, now: Duration, slot: Slot) {
        if self.noted.back().is_none_or(|last| last.slot < slot && last.when + NOTE_EVERY <= now) {
            if self.noted.len() == NOTES_MAX {
                self.noted.pop_front();
            }
            self.noted.push_back(Noted { when: now, slot, bytes: self.bytes });
        }
    }

    fn first_after(&self, slot: Slot) -> Option<&Noted> {
        self.noted.get(self.noted.partition_point(|noted| noted.slot <= slot))
    }

    /// For how long a node at this slot has lacked a chosen one, at least.
    pub(super) fn age(&self, slot: Slot, now: Duration) -> Duration {
        self.first_after(slot).map_or(Duration::ZERO, |noted| now.saturating_sub(noted.when))
    }

    /// How many bytes of this node's entries a log at this slot lacks, at least.
    fn bytes_after(&self, slot: Slot) -> u64 {
        self.first_after(slot).map_or(0, |noted| self.bytes - noted.bytes)
    }

    /// The same for the follower that answers and is furthest behind. Zero unless this node leads.
    pub(crate) fn follower_bytes(&self, node: &Node<impl World>) -> u64 {
        let Some(replica) = node.replica() else { return 0 };
        let has_log = |id: &NodeId| replica.configurations().participants().contains(id);
        let followers = replica.followed_by().into_iter().filter(|id| *id != node.id());
        let slowest = followers.filter(has_log).filter_map(|id| replica.position_of(id)).min();
        slowest.map_or(0, |slot| self.bytes_after(slot))
    }

    /// By how much this node lags, if it does.
    pub(super) fn own(&self, node: &Node<impl World>) -> Option<Duration> {
        let replica = node.replica().filter(|replica| !replica.is_client())?;
        let age = self.age(position(node, replica.status().chosen), node.now());
        let trails = !age.is_zero() && self.level_at + LAGS_AFTER <= node.now();
        let lags = (age >= LAGS_AFTER || trails) && !planted!(LagUnreported);
        lags.then_some(age.max(TRAILS_BY))
    }

    /// Whether a node that lags does so in its log, and not only in its store.
    pub(super) fn is_log_behind(&self, chosen: Slot, now: Duration) -> bool {
        self.age(chosen, now) + NOTE_EVERY >= TRAILS_BY
    }

    /// How far this node is behind, in words, if it lags.
    pub(super) fn of_this_node(&self, node: &Node<impl World>) -> Option<String> {
        let (seconds, newest) = (self.own(node)?.as_secs(), self.noted.back()?.slot);
        let at = position(node, node.replica()?.status().chosen);
        Some(format!("{seconds} s: it is at slot {at} of {newest}"))
    }

    /// The same for the log of a peer. Only the leader knows how far that is.
    pub(super) fn of_peer(&self, peer: NodeId, node: &Node<impl World>) -> Option<String> {
        let replica = node.replica().filter(|it| it.is_leading() && !planted!(LagUnreported))?;
        let (at, newest) = (replica.position_of(peer)?, replica.status().chosen);
        let age = Some(self.age(at, node.now())).filter(|age| *age >= LAGS_AFTER)?;
        let (seconds, bytes) = (age.as_secs(), mebibytes(self.bytes_after(at)));
        Some(format!("{seconds} s and {bytes}: it is at slot {at} of {newest}"))
    }
}

/// The highest slot that this node or its leader knows chosen.
pub(super) fn newest_chosen(status: &Status, network: &Network<impl Peers>) -> Slot {
    let leaders = status.leader.and_then(|leader| network.outlook.peer(leader)?.chosen);
    status.chosen.max(leaders.unwrap_or_default())
}

/// How far this node is for its clients. They wait for its store, which may be behind its log.
pub(super) fn position(node: &Node<impl World>, chosen: Slot) -> Slot {
    if node.applied.store().is_some() { node.applied.slot() } else { chosen }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_in_bytes_counts_from_the_first_note_of_a_missing_slot() {
        let mut lag = Lag::default();
        for second in 1..=10 {
            lag.learned(1_000);
            lag.note(Duration::from_secs(second), Slot(second));
        }
        assert_eq!([0, 6, 10].map(|slot| lag.bytes_after(Slot(slot))), [9_000, 3_000, 0]);
    }
}
