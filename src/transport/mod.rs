//! SSH: the identity of the other end, and bytes to and from it. The only user of russh.
//!
//! * [`server`] accepts connections, admits the clients that [`pki::identity`] accepts, and
//!   delivers two things: frames of peers ([`server::PeerEvents`]) and requests of people
//!   ([`server::Sessions`]).
//! * [`peers`] keeps an outgoing connection for each peer and lane, and sends frames on it. It also
//!   has the receiving end of links, and the connections for gossip.
//! * [`client`] dials, for peers and for people's programs, and reads ssh_config files.
//! * [`pki`] makes, stores, checks and reloads keys, certificates and trust bundles.
//! * `call_backs` joins server and links where a node cannot be dialled.
//! * `client_threads` spreads the connections of clients over processors.
//! * [`settings`] holds every limit and timeout, [`counters`] the metrics, and `socket` the TCP
//!   socket below SSH.
//!
//! Invariants:
//!
//! * Frames flow from the dialler to the listener only, so no link carries bulk both ways (russh
//!   would deadlock); tickets and small answers to gossip are the exception. No callback from russh
//!   ever waits, so no slow reader stops a connection.
//! * A frame's sender is the id in the certificate of its connection. What a peer says about itself
//!   is compared, never trusted.
//! * Frames may be lost, repeated or reordered; the sender must tolerate that. Nothing here
//!   retries.
//! * Every queue is bounded in bytes. A peer that does not read fills its own queue and no other.
//! * A stranger learns nothing: all refusals look alike from outside; reasons are in our log and
//!   counters.

mod call_backs;
pub mod client;
pub(crate) mod client_threads;
pub mod counters;

pub mod peers;
pub mod pki;
pub mod server;
pub mod settings;
pub(crate) mod shortcut;
mod socket;

#[doc(hidden)]
pub use crate::released::transport::*;

use crate::paxos::ballot::NodeId;

/// Lets one kind of message overtake another: each lane is an SSH connection of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// Votes, heartbeats and proposals: small and urgent.
    Consensus,
    /// Large values and catching up: large and not urgent.
    Bulk,
    /// Pieces of snapshots. It is dialled only while there are some to send.
    Snapshots,
}

impl Lane {
    /// All lanes.
    pub const ALL: [Lane; 3] = [Lane::Consensus, Lane::Bulk, Lane::Snapshots];

    /// The lane's SSH subsystem.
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

/// The subsystem on which clients speak frames instead of words.
pub const RPC_SUBSYSTEM: &str = "paxos-rpc";

/// The same for programs that know cluster version 5.
pub(crate) const SECOND_RPC_SUBSYSTEM: &str = "paxos-rpc-2";

/// The subsystem on which a node reports its figures to a peer, for `paxos top`.
pub(crate) const SAMPLE_SUBSYSTEM: &str = "paxos-sample";

/// This node's identity, as its links send it in their first frame.
#[derive(Debug, Clone)]
pub struct LocalNode {
    /// Its id; must be the one in its certificate.
    pub id: NodeId,
    /// The cluster's name, as in certificates.
    pub cluster: String,
    /// The cluster's identity as text; empty while it is not known yet.
    pub cluster_id: String,
}
