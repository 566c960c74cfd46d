//! Exchanges measurements between the Paxos state machine and the node's event loop (the driver).
//!
//! The state machine does no I/O, so the driver reports latencies, peer reachability and disk
//! health to it. In the other direction, the driver reads the state machine's queue lengths. A
//! wrong measurement can affect liveness, but never safety.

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
    /// Returns the lengths and limits of all queues in the protocol.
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

    /// Sets new timeouts, derived from measured round-trip and disk times.
    pub fn retime(&mut self, timing: Timing) {
        self.election.retime(timing);
    }

    /// Sets the number of ticks without progress after which the disk is considered hung.
    pub fn expect_syncs(&mut self, ticks: u32) {
        self.stalled_max = ticks;
    }

    pub fn set_idle_timeouts(&mut self, waits: IdleWaits) {
        self.lanes.idle_waits = Some(waits);
    }

    /// Returns the election timeout and the timeout for a hung disk, as they would be on idle
    /// links, where messages are not delayed by queueing. Until the driver has reported these
    /// values, returns the regular timeouts.
    pub(super) fn idle_waits(&self) -> IdleWaits {
        let election = self.election.timing().election;
        let hung = self.stalled_max;
        self.lanes.idle_waits.unwrap_or(IdleWaits { election, hung })
    }

    /// Sets whether a round trip to the acceptors is faster than a disk sync.
    pub fn set_low_latency(&mut self, is_low: bool) {
        if let Some(proposer) = &mut self.proposer {
            proposer.low_latency = is_low;
        }
    }

    /// Records that the connection to `peer` is up again.
    pub fn linked(&mut self, peer: NodeId) {
        self.unreachable.remove(&peer);
        self.catch_up.linked();
        self.lanes.linked(peer);
        self.greet(peer);
        self.hasten_wait(peer);
        if let Some(proposer) = &mut self.proposer {
            proposer.schedule_resend(peer);
            if let Some(leading) = proposer.leading_mut() {
                // Forget the ID of the peer's log (its voter generation), because the peer may have
                // restarted with a different log.
                leading.generations.remove(&peer);
            }
        }
    }

    /// Records that the connection to `peer` is down.
    pub fn unlinked(&mut self, peer: NodeId) {
        self.unreachable.insert(peer);
    }

    /// Sets the peers for which this node still has outgoing messages queued. Retransmitting to
    /// these peers would only make the queues longer.
    pub fn backlog(&mut self, peers: BTreeSet<NodeId>) {
        self.backlogged = peers;
    }

    /// Sets whether the disk is full.
    pub fn disk_full(&mut self, full: bool) {
        if full {
            self.disk = DiskHealth::Full;
        } else if self.disk == DiskHealth::Full {
            self.disk = DiskHealth::Healthy;
        }
    }

    /// Handles evidence that `peer` is dead: its connection was reset, and reconnecting was
    /// refused.
    pub fn suspect(&mut self, peer: NodeId, effects: &mut Effects<V>) {
        let leading = self.proposer.as_mut().and_then(Proposer::leading_mut);
        if let Some(follower) = leading.and_then(|leading| leading.followers.get_mut(&peer)) {
            follower.unheard = u32::MAX;
        }
        if self.election.suspect(peer) {
            effects.emit(Note::LeaderLost(peer));
        }
    }
}
