//! The component types of [a node's status](super::node_status).

use crate::config::autopilot::AutopilotMode;
pub use paxos_ssh_core::gossip::record::Health;
use paxos_ssh_core::gossip::record::Record;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use std::sync::Arc;
use std::time::Duration;

/// The watchdog's name for the node's main event loop. The watchdog detects and reports stalled
/// loops.
pub const NODE_LOOP: &str = "node";

/// The watchdog's name for the async runtime that handles connections and client requests.
pub const RUNTIME_LOOP: &str = "runtime";

/// What the node is doing now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// The node is the leader.
    Leader,
    /// The node is a proposer that is neither leading nor campaigning.
    Follower,
    /// The node is running a pre-vote or phase 1.
    Candidate,
    /// The node is an acceptor, and not a proposer.
    Acceptor,
    /// The node is only a learner.
    Learner,
    /// The node has no Paxos role.
    Client,
}

/// A peer's liveness as this node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerState {
    /// The peer is connected or was heard from recently.
    Up,
    /// The peer has been silent for longer than expected.
    Suspect,
    /// The peer cannot be reached.
    Down,
    /// No message has arrived from the peer since this node started.
    Unknown,
}

/// A Paxos role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleName {
    /// Can become the leader and propose values.
    Proposer,
    /// Votes on proposals.
    Acceptor,
    /// Applies chosen values to a store.
    Learner,
}

/// One member as this node sees it.
#[derive(Debug, Clone)]
pub struct MemberStatus {
    /// The member's name in the configuration.
    pub name: String,
    /// The member's id.
    pub id: NodeId,
    /// The member's roles. Empty for a member that only serves clients.
    pub roles: Vec<RoleName>,
    /// The member's address, as `host:port`.
    pub address: String,
    /// The member's liveness. This node always reports itself as up.
    pub state: PeerState,
    /// The smoothed round-trip time, if it has been measured.
    pub round_trip: Option<Duration>,
    /// The slot up to which the member knows all slots to be chosen, if it has reported one.
    pub chosen: Option<Slot>,
    /// The last applied slot. Known only for this node, because peers do not report it.
    pub applied: Option<Slot>,
    /// The time since the member's last message, or `None` if there was none. Zero for this node.
    pub last_heard: Option<Duration>,
    /// The transport's error message, if the member cannot be reached.
    pub error: Option<String>,
}

/// The gossiped state of a non-voting node, for display only.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gossiped {
    /// The node's newest record.
    pub record: Arc<Record>,
    /// The node's liveness: `Up`, `Suspect` or `Unknown`. It depends on how long ago any member
    /// last saw the node alive.
    pub state: PeerState,
    /// The time since the latest sign of life.
    pub age: Duration,
}

/// Where a node serves its health and its metrics over HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpStatus {
    /// The listening address, as `host:port`.
    pub address: String,
    /// Why the endpoint is not being served, or `None` if it works.
    pub problem: Option<String>,
}

/// The state of the node's snapshots, and how far its log has been truncated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// The last slot in the newest snapshot, or `None` if there is no snapshot.
    pub slot: Option<Slot>,
    /// How long ago the newest snapshot's last slot was applied.
    pub age: Duration,
    /// The size of the snapshot file, or `None` if it was written before this process started.
    pub bytes: Option<u64>,
    /// The first slot that the log holds.
    pub log_first: Slot,
    /// The snapshot that is being received from a peer.
    pub transfer: Option<TransferStatus>,
    /// The names of the members whose store differed from this node's store at the same slot.
    pub differing: Vec<String>,
}

/// The memory usage of a store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreStatus {
    /// Memory in use, in bytes.
    pub bytes: u64,
    /// The limit in this node's settings.
    pub bytes_max: u64,
}

/// The progress of a snapshot download from a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferStatus {
    /// The peer's name.
    pub from: String,
    /// The last slot in the snapshot.
    pub slot: Slot,
    /// Bytes received so far.
    pub received_bytes: u64,
    /// The total size of the snapshot file.
    pub bytes: u64,
}

/// The state of the autopilot, which replaces dead acceptors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AutopilotStatus {
    /// The configured mode.
    pub mode: AutopilotMode,
    /// The autopilot's last decision, with its reason.
    pub decision: String,
    /// How long ago this node last replaced an acceptor, and a description of that replacement.
    pub last_change: Option<(Duration, String)>,
}
