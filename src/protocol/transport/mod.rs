//! The SSH transport, which authenticates the remote end and exchanges bytes with it. No other
//! module uses russh.
//!
//! A *link* is an SSH connection on which one node sends frames to another. Traffic is divided into
//! classes called *lanes*. A node opens one link per lane to each peer.
//!
//! * [`server`] accepts connections, and authenticates them with [`pki::identity`]. It delivers
//!   frames from peers to [`server::PeerEvents`], and requests from users to [`server::Sessions`].
//! * [`peers`] maintains the outgoing links and sends frames on them. It also contains the
//!   receiving end of links, and the connections for gossip.
//! * [`client`] is the SSH client that both nodes and client programs use to dial a node. It also
//!   parses ssh_config files.
//! * [`pki`] creates, stores, verifies and reloads keys, certificates and trust bundles (signed
//!   lists of CAs and revocations).
//! * `agent_messages` parses the responses of an ssh-agent.
//! * `call_backs` handles nodes that cannot be dialled, for example behind NAT. A peer asks such a
//!   node to *call back*, that is, to open the TCP connection for the peer's link.
//! * `processes` detects two processes that run as the same node, and peers that are connected in
//!   only one direction. It uses *presence* messages, which identify the sending process.
//! * `client_threads` spreads client connections over several CPUs.
//! * [`settings`] holds the limits and timeouts, and [`counters`] holds the metrics.
//! * `socket` wraps the TCP socket underneath SSH.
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

mod agent_messages;
mod call_backs;
pub mod client;
pub mod client_threads;
pub mod counters;
mod login_faults;

pub mod peers;
pub mod pki;
pub mod processes;
pub mod server;
pub mod settings;
pub mod shortcut;
mod socket;
pub mod when_woken;

use crate::paxos::ballot::NodeId;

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

/// The subsystem on which clients send binary frames instead of text commands.
pub const RPC_SUBSYSTEM: &str = "paxos-rpc-2";

/// The start of a subsystem name that continues with a renewed certificate in OpenSSH's text
/// format. If the node accepts the request, that certificate applies to the whole connection.
const RENEWAL_SUBSYSTEM: &str = "paxos-renew ";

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
