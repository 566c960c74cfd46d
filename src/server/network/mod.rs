//! A node's SSH server, and its connections to the other nodes.
//!
//! A *link* is an SSH connection on which one node sends frames to another. Traffic is divided into
//! classes called *lanes*. A node opens one link per lane to each peer.
//!
//! * [`server`] accepts connections, and authenticates them. It delivers frames from peers to
//!   [`server::PeerEvents`], and requests from users to [`server::Sessions`].
//! * [`peers`] maintains the outgoing links and sends frames on them. It also contains the
//!   receiving end of links, and the connections for gossip.
//! * [`keyring`] holds the node's own keys and its trust bundle, and reloads them.
//! * `call_backs` handles nodes that cannot be dialled, for example behind NAT. A peer asks such a
//!   node to *call back*, that is, to open the TCP connection for the peer's link.
//! * `processes` detects two processes that run as the same node, and peers that are connected in
//!   only one direction. It uses *presence* messages, which identify the sending process.
//! * `client_threads` spreads client connections over several CPUs.
//! * [`counters`] holds the metrics.
//!
//! Invariants:
//!
//! * Frames flow only from the dialling node to the listening node, because russh would deadlock if
//!   a link carried bulk data in both directions. Only a few small messages flow the other way:
//!   call-back requests, presence messages, and gossip responses.
//! * russh callbacks never wait, so a slow reader cannot block a connection.
//! * The sender of a frame is identified by the node ID in the connection's certificate. An
//!   identity that a peer claims in a message is checked against the certificate.
//! * Frames may be lost, duplicated or reordered, and the sender must tolerate that. The transport
//!   never retries.
//! * Every queue is bounded in bytes. If a peer stops reading, only the queue for that peer fills
//!   up.
//! * All rejections look the same to an unauthenticated client. The reasons appear only in the
//!   node's log and counters.

mod call_backs;
pub mod client_threads;
pub mod counters;
pub mod keyring;
mod login_faults;
pub mod peers;
pub mod processes;
pub mod server;

use paxos_ssh_core::paxos::ballot::NodeId;
use std::fmt;

/// A class of traffic between nodes. Each lane has its own SSH connection, so urgent messages do
/// not wait behind large ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// Votes, heartbeats and proposals: small and urgent.
    Consensus,
    /// Large values and catch-up traffic: large and not urgent.
    Bulk,
    /// Snapshot chunks. This lane is only dialled when there are chunks to send.
    Snapshots,
}

impl Lane {
    /// All lanes.
    pub const ALL: [Lane; 3] = [Lane::Consensus, Lane::Bulk, Lane::Snapshots];

    /// Returns the name of the lane's SSH subsystem.
    pub fn subsystem(self) -> &'static str {
        match self {
            Lane::Consensus => "paxos-consensus",
            Lane::Bulk => "paxos-bulk",
            Lane::Snapshots => "paxos-snapshots",
        }
    }

    pub(super) fn from_subsystem(name: &str) -> Option<Lane> {
        Lane::ALL.into_iter().find(|lane| lane.subsystem() == name)
    }
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.subsystem().trim_start_matches("paxos-"))
    }
}

/// The subsystem on which a node reports its statistics to a peer, for `paxos top`.
pub const SAMPLE_SUBSYSTEM: &str = "paxos-sample";

/// This node's identity, which it sends in the first frame of each link.
#[derive(Debug, Clone)]
pub struct LocalNode {
    /// The node's ID, which must match its certificate.
    pub id: NodeId,
    /// The cluster's name, as in certificates.
    pub cluster: String,
    /// The cluster ID as text, or an empty string if it is not yet known.
    pub cluster_id: String,
}
