//! Whether large messages get to each peer, and come from it.
//!
//! They travel on the bulk lane, a connection of their own, so heartbeats say nothing about them.
//! The driver reports the lanes at each tick. All of this is about progress, and none about safety.

use super::ballot::NodeId;
use super::message::Value;
use super::replica::Replica;
use std::collections::BTreeMap;

/// A lane is stalled after so many election timeouts without a receipt: two seconds on a fast
/// network, in which a line of 100 KB/s delivers six SSH packets.
const STALLED_ELECTIONS: u32 = 8;

/// The bulk lanes between this node and one peer, as the driver sees them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub struct BulkLane {
    /// Grows whenever the peer confirms that bytes have arrived.
    pub receipts: u64,
    /// Whether the lane is down, or has bytes that the peer has not confirmed.
    pub is_waiting: bool,
    /// Bytes that came from the peer, less the whole messages that are not for the protocol.
    pub received_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
struct Progress {
    receipts: u64,
    /// Ticks for which the lane has waited since its last receipt.
    waited: u32,
}

/// The progress of the lanes to the peers that have a role.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Lanes(BTreeMap<NodeId, Progress>);

impl Lanes {
    /// Ticks for which the lane to this peer has had something to deliver, and delivered nothing.
    pub(super) fn waited(&self, peer: NodeId) -> u32 {
        self.0.get(&peer).map_or(0, |progress| progress.waited)
    }

    /// The peer can be reached again. What the lane waited until now was for that.
    pub(super) fn linked(&mut self, peer: NodeId) {
        self.0.entry(peer).and_modify(|progress| progress.waited = 0);
    }
}

impl<V: Value> Replica<V> {
    /// One tick passed on the lanes.
    pub(crate) fn observe_lanes(&mut self, lane_of: impl Fn(NodeId) -> Option<BulkLane>) {
        let peers = self.configurations.participants();
        self.lanes.0.retain(|peer, _| peers.contains(peer));
        for (peer, lane) in peers.iter().filter_map(|peer| Some((*peer, lane_of(*peer)?))) {
            let progress = self.lanes.0.entry(peer).or_default();
            let has_waited = lane.is_waiting && lane.receipts == progress.receipts;
            progress.waited = if has_waited { progress.waited.saturating_add(1) } else { 0 };
            progress.receipts = lane.receipts;
        }
    }

    /// Ticks without a receipt after which a lane is stalled.
    pub(super) fn stalled_after(&self) -> u32 {
        self.election.timing().election.saturating_mul(STALLED_ELECTIONS)
    }

    /// For how many ticks the lane to this peer has delivered nothing, if it is stalled.
    pub(crate) fn stalled_for(&self, peer: NodeId) -> Option<u32> {
        Some(self.lanes.waited(peer)).filter(|waited| *waited >= self.stalled_after())
    }
}
