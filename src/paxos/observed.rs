//! What the driver observes and the protocol cannot: how long things take, which peers can be
//! reached, how the disk does, how deep the queues are. All of it is about progress, and none of it
//! about safety.

use super::acceptor::{Acceptor, open_votes_max};
use super::ballot::NodeId;
use super::depths::Depth;
use super::effects::{Effects, Note};
use super::message::{DiskHealth, Value};
use super::proposer::Proposer;
use super::replica::Replica;
use super::timing::{IdleWaits, Timing};
use std::collections::BTreeSet;

impl<V: Value> Replica<V> {
    /// All queues of the core.
    pub fn depths(&self) -> Vec<Depth> {
        let window = usize::try_from(self.configurations.window()).unwrap_or(usize::MAX);
        let mut depths = self.learner.depths(window);
        depths.extend(self.acceptor.as_ref().map(|acceptor| Acceptor::depth(acceptor, window)));
        let votes = self.configurations.newest().quorums().acceptors() * open_votes_max(window);
        depths.extend(self.proposer.iter().flat_map(|proposer| proposer.depths(votes)));
        depths.push(self.loopback.depth());
        depths.push(self.reads.depth());
        depths.push(self.forwards_depth());
        depths
    }

    /// Waits that suit measured round trips and disk times.
    pub fn retime(&mut self, timing: Timing) {
        self.election.retime(timing);
    }

    /// After so many ticks without progress the disk counts as hung.
    pub fn expect_syncs(&mut self, ticks: u32) {
        self.stalled_max = ticks;
    }

    pub(crate) fn expect_on_idle_lines(&mut self, waits: IdleWaits) {
        self.lanes.idle_waits = Some(waits);
    }

    /// If the driver has told none, they are the usual waits.
    pub(super) fn idle_waits(&self) -> IdleWaits {
        let (election, hung) = (self.election.timing().election, self.stalled_max);
        self.lanes.idle_waits.unwrap_or(IdleWaits { election, hung })
    }

    /// Whether a round trip to the acceptors is shorter than a sync.
    pub(crate) fn expect_short_links(&mut self, are_short: bool) {
        if let Some(proposer) = &mut self.proposer {
            proposer.are_links_short = are_short;
        }
    }

    /// This node's link to the peer stands again.
    pub fn linked(&mut self, peer: NodeId) {
        self.unreachable.remove(&peer);
        self.catch_up.linked();
        self.lanes.linked(peer);
        self.greet(peer);
        if let Some(proposer) = &mut self.proposer {
            proposer.send_anew(peer);
            if let Some(leading) = proposer.leading_mut() {
                // The peer may have started anew, over another log.
                leading.generations.remove(&peer);
            }
        }
    }

    /// This node's link to the peer broke.
    pub fn unlinked(&mut self, peer: NodeId) {
        self.unreachable.insert(peer);
    }

    /// For these peers earlier messages still wait to be sent: to send them again would only make
    /// the queue longer.
    pub fn backlog(&mut self, peers: BTreeSet<NodeId>) {
        self.backlogged = peers;
    }

    /// Whether the disk has room.
    pub fn disk_full(&mut self, full: bool) {
        if full {
            self.disk = DiskHealth::Full;
        } else if self.disk == DiskHealth::Full {
            self.disk = DiskHealth::Healthy;
        }
    }

    /// There is evidence that a peer is dead: its connection was reset and a new one was refused.
    pub fn suspect(&mut self, peer: NodeId, effects: &mut Effects<V>) {
        let leading = self.proposer.as_mut().and_then(Proposer::leading_mut);
        if let Some(follower) = leading.and_then(|leading| leading.followers.get_mut(&peer)) {
            follower.unheard = u32::MAX;
        }
        if self.election.suspect(peer) {
            effects.note(Note::LeaderLost(peer));
        }
    }
}
