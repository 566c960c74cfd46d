//! Which nodes lag: they answer, and still lack slots that were chosen seconds ago, in their log
//! or in their store.
//!
//! The leader does not wait for a node that is slower than the writers. Such a node serves no
//! linearizable read and soon cannot vote, so status must not call the cluster healthy.

use super::peer_faults::PeerFault;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::world::{Peers, World};
use crate::paxos::ballot::Slot;
use crate::paxos::replica::Status;
use std::collections::VecDeque;
use std::time::Duration;

/// A node lags if it lacks a slot that was chosen this long ago: the default timeout of a read.
pub(super) const LAGS_AFTER: Duration = Duration::from_secs(5);

/// A node also lags if it has been this far behind for all of [`LAGS_AFTER`]: each of its
/// linearizable reads then takes that long, and a client with a short timeout gets none.
const TRAILS_BY: Duration = Duration::from_secs(1);

/// How often the end of the log is noted.
pub(super) const NOTE_EVERY: Duration = Duration::from_millis(500);

/// The nodes that are behind, and since when.
#[derive(Default)]
pub(crate) struct Lag {
    /// The highest slot that this node or its leader knew chosen, over the last [`LAGS_AFTER`].
    noted: VecDeque<(Duration, Slot)>,
    /// The last slot that was chosen [`LAGS_AFTER`] ago.
    expected: Slot,
    /// When this node last had all slots that were chosen [`TRAILS_BY`] earlier.
    level_at: Duration,
}

impl Lag {
    /// Handles a tick.
    pub(crate) fn tick(&mut self, node: &Node<impl World>, network: &Network<impl Peers>) {
        let (Some(replica), now) = (node.replica(), node.now()) else { return };
        while let Some((_, slot)) = self.noted.pop_front_if(|(when, _)| *when + LAGS_AFTER <= now) {
            self.expected = slot;
        }
        if self.noted.back().is_none_or(|(when, _)| *when + NOTE_EVERY <= now) {
            let status = replica.status();
            let mut older = self.noted.iter().rev().filter(|(when, _)| *when + TRAILS_BY <= now);
            if older.next().is_none_or(|(_, slot)| position(node, status.chosen) >= *slot) {
                self.level_at = now;
            }
            self.noted.push_back((now, newest_chosen(&status, network)));
        }
    }

    /// If this node lags: why it is not healthy, and what to do.
    pub(super) fn of_this_node(&self, node: &Node<impl World>) -> Option<(String, String)> {
        let replica = node.replica().filter(|replica| !replica.is_client())?;
        let newest = self.noted.back().map_or(self.expected, |(_, slot)| *slot);
        let at = position(node, replica.status().chosen);
        let trails = self.level_at + LAGS_AFTER <= node.now() && at < newest;
        let by = self.behind(at).or(trails.then_some(TRAILS_BY))?;
        ailment("this node", by, at, newest)
    }

    /// The same for each peer that lags. Only the leader knows how far their logs are.
    pub(super) fn of_peers(
        &self,
        node: &Node<impl World>,
        network: &Network<impl Peers>,
    ) -> Vec<PeerFault> {
        let Some(replica) = node.replica().filter(|replica| replica.is_leading()) else {
            return Vec::new();
        };
        let peers = replica.governing().participants().filter(|id| *id != node.id());
        let lagging = peers.filter_map(|id| {
            let chosen = replica.position_of(id).filter(|_| network.answers(id, node.now()))?;
            let newest = replica.status().chosen;
            let (why, next) = ailment(&node.name(id), self.behind(chosen)?, chosen, newest)?;
            Some(PeerFault { peer: id, why, next })
        });
        lagging.collect()
    }

    /// How far a node at this slot is behind at least, if that makes it lag.
    fn behind(&self, chosen: Slot) -> Option<Duration> {
        (chosen < self.expected).then_some(LAGS_AFTER)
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

fn ailment(name: &str, by: Duration, chosen: Slot, newest: Slot) -> Option<(String, String)> {
    let why = format!(
        "{name} is lagging by more than {} s: it is at slot {chosen} of {newest}",
        by.as_secs()
    );
    let next = format!(
        "if {name} does not catch up, its disk, link or processor is slower than the writes: \
         check them, or write less"
    );
    (!planted!(LagUnreported)).then_some((why, next))
}
