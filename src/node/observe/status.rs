//! The parts of which [a node's status](super::node_status) is made.

use crate::config::autopilot::AutopilotMode;
pub use crate::gossip::record::Health;
use crate::gossip::record::Record;
use crate::paxos::ballot::{NodeId, Slot};
use std::sync::Arc;
use std::time::Duration;

#[doc(hidden)]
pub use crate::released::v0_4::status::NodeStatus;

/// The name of the node's thread in the watchdog.
pub const NODE_LOOP: &str = "node";

/// The watchdog's name for the runtime that carries connections and clients' requests.
pub const RUNTIME_LOOP: &str = "runtime";

/// What the node is doing now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// Leads.
    Leader,
    /// Could lead, and follows.
    Follower,
    /// Runs phase 1, or asks whether it should.
    Candidate,
    /// Votes only.
    Acceptor,
    /// Learns only.
    Learner,
    /// Holds no role.
    Client,
}

/// A peer's liveness as this node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerState {
    /// Heard from lately.
    Up,
    /// Silent for longer than usual.
    Suspect,
    /// Cannot be reached.
    Down,
    /// No message came from it since this node started.
    Unknown,
}

/// Names of the roles a node has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleName {
    /// Proposes.
    Proposer,
    /// Votes.
    Acceptor,
    /// Learns.
    Learner,
}

/// One member as this node sees it.
#[derive(Debug, Clone)]
pub struct MemberStatus {
    /// Name in the configuration.
    pub name: String,
    /// Its id.
    pub id: NodeId,
    /// Its roles; none for a client.
    pub roles: Vec<RoleName>,
    /// `host:port`.
    pub address: String,
    /// Its liveness; this node itself is always up.
    pub state: PeerState,
    /// Smoothed round trip, when measured.
    pub round_trip: Option<Duration>,
    /// The end of the chosen prefix that it last reported, when known.
    pub chosen: Option<Slot>,
    /// Its last applied slot, when known; peers do not report it.
    pub applied: Option<Slot>,
    /// How long ago its last message came; none if never, zero for itself.
    pub last_heard: Option<Duration>,
    /// Why it cannot be reached, in the transport's words.
    pub error: Option<String>,
}

/// The gossiped state of a node without a vote. Shown to people, and input to nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gossiped {
    /// The node's newest record.
    pub record: Arc<Record>,
    /// Up, suspect or unknown, by the last sign of life that any node had.
    pub state: PeerState,
    /// How long ago that was.
    pub age: Duration,
}

/// Where a node serves its health and its metrics over HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpStatus {
    /// `host:port`.
    pub address: String,
    /// Why nothing is served there; none while it is.
    pub problem: Option<String>,
}

/// The state of the node's snapshots, and of the log after them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// The last slot in the newest one; none before there is one.
    pub slot: Option<Slot>,
    /// How long ago that slot was applied.
    pub age: Duration,
    /// Size of its file; none if it was written before this process started.
    pub bytes: Option<u64>,
    /// The first slot that the log holds.
    pub log_first: Slot,
    /// The snapshot that is being received from a peer.
    pub transfer: Option<TransferStatus>,
    /// The members whose store differed from this one at the same slot, by name.
    pub differing: Vec<String>,
}

/// Memory of a store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreStatus {
    /// Memory in use, in bytes.
    pub bytes: u64,
    /// The limit in this node's settings.
    pub bytes_max: u64,
}

/// A snapshot that a node gets from a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferStatus {
    /// The peer's name.
    pub from: String,
    /// The last slot in it.
    pub slot: Slot,
    /// Bytes received so far.
    pub received_bytes: u64,
    /// Size of its file.
    pub bytes: u64,
}

/// What the autopilot does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AutopilotStatus {
    /// The configured mode.
    pub mode: AutopilotMode,
    /// Its last decision, and the reason.
    pub decision: String,
    /// The last replacement that it made at this node, and how long ago.
    pub last_change: Option<(Duration, String)>,
}
