//! Which nodes lag: they answer, and still lack slots that were chosen seconds ago.
//!
//! The leader does not wait for a node that is slower than the writers. Such a node serves no
//! linearizable read and soon cannot vote, so status must not call the cluster healthy.

use super::network::Network;
use super::this_node::Node;
use super::world::{Peers, World};
use crate::paxos::ballot::Slot;
use std::collections::VecDeque;
use std::time::Duration;

/// A node lags if it lacks what was chosen so long ago: the default timeout of a read.
const LAGS_AFTER: Duration = Duration::from_secs(5);

/// How often the end of the log is noted.
const NOTE_EVERY: Duration = Duration::from_millis(500);

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Lag {
    /// The highest slot that this node or its leader knew chosen, over the last [`LAGS_AFTER`].
    noted: VecDeque<(Duration, Slot)>,
    /// What was chosen [`LAGS_AFTER`] ago.
    expected: Slot,
}

impl Lag {
    /// A tick passed.
    pub(super) fn tick(&mut self, node: &Node<impl World>, network: &Network<impl Peers>) {
        let (Some(replica), now) = (node.replica(), node.now()) else { return };
        while let Some((_, slot)) = self.noted.pop_front_if(|(when, _)| *when + LAGS_AFTER <= now) {
            self.expected = slot;
        }
        if self.noted.back().is_none_or(|(when, _)| *when + NOTE_EVERY <= now) {
            let status = replica.status();
            let leaders = status.leader.and_then(|leader| network.outlook.peer(leader)?.chosen);
            self.noted.push_back((now, status.chosen.max(leaders.unwrap_or_default())));
        }
    }

    /// If this node lags: why it is not healthy, and what to do.
    pub(super) fn of_this_node(&self, node: &Node<impl World>) -> Option<(String, String)> {
        let replica = node.replica().filter(|replica| !replica.is_client())?;
        let newest = self.noted.back().map_or(self.expected, |(_, slot)| *slot);
        self.ailment("this node", replica.status().chosen, newest)
    }

    /// The same for each peer that lags. Only the leader knows how far they are.
    pub(super) fn of_peers(
        &self,
        node: &Node<impl World>,
        network: &Network<impl Peers>,
    ) -> Vec<(String, String)> {
        let Some(replica) = node.replica().filter(|replica| replica.is_leading()) else {
            return Vec::new();
        };
        let peers = replica.governing().participants().filter(|id| *id != node.id());
        let lagging = peers.filter_map(|id| {
            let chosen = replica.position_of(id).filter(|_| network.answers(id, node.now()))?;
            self.ailment(&node.name(id), chosen, replica.status().chosen)
        });
        lagging.collect()
    }

    fn ailment(&self, name: &str, chosen: Slot, newest: Slot) -> Option<(String, String)> {
        (chosen < self.expected && !planted!(LagUnreported)).then(|| {
            let why = format!(
                "{name} is lagging by more than {} s: it is at slot {chosen} of {newest}",
                LAGS_AFTER.as_secs()
            );
            let next = format!(
                "if {name} does not catch up, its disk or its link is slower than the writes: \
                 check them, or write less"
            );
            (why, next)
        })
    }
}
