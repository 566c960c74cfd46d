//! What a node needs from the world: a clock, randomness, peers. The simulator brings its own.

use crate::paxos::ballot::NodeId;
use crate::paxos::lanes::BulkLane;
use crate::transport::peers::PeerAddress;
use crate::transport::peers::routes::Reach;
use crate::wire::peer::body::PeerMessage;
use crate::wire::peer::condition::Report;
use std::collections::BTreeSet;
use std::time::Duration;

/// Real time between two ticks of the core. Timeouts are whole ticks, so this is their resolution;
/// at 100 wake-ups a second an idle node costs well under one percent of a core.
pub const TICK: Duration = Duration::from_millis(10);

/// A large slot that another thread has applied, and that the driver cannot see yet.
#[non_exhaustive]
pub struct AppliedSlot {
    /// What that took: see [`crate::store::cost`].
    pub work: u64,
    /// Shows it to the driver.
    pub deliver: Box<dyn FnOnce() + Send>,
}

/// Applies a large slot.
pub type SlotTask = Box<dyn FnOnce() -> AppliedSlot + Send>;

/// The only clock and the only randomness of a node.
pub trait World {
    /// Monotonic time since this node started.
    fn now(&self) -> Duration;
    /// Like [`World::now`], from a clock whose rate no time daemon adjusts: replicated time is
    /// measured with it.
    fn steady(&self) -> Duration {
        self.now()
    }

    /// The time of day, since the Unix epoch: shown to people, and input to nothing. Where there is
    /// none, the node's own time stands in.
    fn wall(&self) -> Duration {
        self.now()
    }
    /// 64 random bits, from the operating system in production: identities are made of them.
    fn random(&mut self) -> u64;

    /// Does work that would hold the node's thread up on another one, where there are threads.
    fn offload(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    /// The same for a large slot. A simulation lets the time of its work pass before it delivers.
    fn offload_slot(&self, apply: SlotTask) {
        self.offload(Box::new(move || (apply().deliver)()));
    }

    /// The same for work that may last long, and must leave the processors to the node's threads.
    fn offload_gently(&self, work: Box<dyn FnOnce() + Send>) {
        self.offload(work);
    }
}

/// The way to other nodes. It may drop, duplicate, delay and reorder, but not invent.
pub trait Peers {
    /// Sends one message to each of `to`. Never blocks; what does not fit is dropped.
    fn send(&mut self, to: &[NodeId], message: PeerMessage);
    /// The same for a report. This way need not carry them.
    fn report(&mut self, to: &[NodeId], report: &Report) {
        let _ = (to, report);
    }
    /// Whether reports get to this peer: older programs know none.
    fn takes_reports(&self, peer: NodeId) -> bool {
        let _ = peer;
        false
    }
    /// Whether a certificate by which peers and clients know this node has expired.
    fn has_expired_certificate(&self) -> bool {
        false
    }
    /// The peers for which earlier messages still wait to be sent.
    fn backlogged(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }
    /// The progress of large messages to and from a peer; none if this way cannot tell.
    fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        let _ = peer;
        None
    }
    /// Whether a node, which may be this one, answers at an address; none if this way to other
    /// nodes cannot tell. Never blocks.
    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        let _ = peer;
        None
    }
    /// If a node, which may be this one, dials out: the other such nodes that it has dialled and is
    /// linked to, with the addresses.
    fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>> {
        let _ = node;
        None
    }
}
