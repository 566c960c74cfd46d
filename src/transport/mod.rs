//! SSH: the identity of the other end, and bytes to and from it. The only user of russh.
//!
//! * [`server`] accepts connections, admits the clients that [`pki::identity`] accepts, and hands
//!   out two things: frames of peers ([`server::PeerEvents`]) and requests of people
//!   ([`server::Sessions`]).
//! * [`peers`] keeps a connection of our own to each peer and lane, and sends frames on it.
//!   [`peers::routes`] has the addresses to try.
//! * [`peers::gossip`] has connections of its own, which last for as long as they are used.
//! * [`client`] dials, for peers and for people's programs.
//! * [`pki::keyring`] holds a node's keys, certificates and trust; it can be replaced while the
//!   node runs, and [`pki::live`] has open connections judged by it again. [`pki::succession`]
//!   judges the trust bundles that the log brings.
//! * [`pki::no_follow`] is a directory into which another account may write.
//! * [`client::config_text`] is how OpenSSH writes and reads an ssh_config, [`client::credentials`]
//!   what one names.
//! * [`settings`] holds every limit and timeout, [`counters`] what happened.
//!
//! What must hold:
//!
//! * Frames flow from the dialler to the listener only, so no link carries bulk both ways (russh
//!   would dead-lock); small answers to gossip are the exception. And no callback from russh ever
//!   waits, so no slow reader stops a connection.
//! * A frame's sender is the id in the certificate of its connection. What a peer says about itself
//!   is compared, never trusted.
//! * What is sent may be lost, repeated or reordered; the sender must stand it. Nothing here
//!   retries.
//! * Every queue is bounded in bytes. A peer that does not read fills its own queue and no other.
//! * A stranger learns nothing: a refusal has one look from outside; reasons are in our log and
//!   counters.

pub mod client;
pub mod counters;
pub mod peers;
pub mod pki;
pub mod server;
pub mod settings;
mod socket;

#[doc(hidden)]
pub use crate::released::transport::*;

use crate::paxos::ballot::NodeId;

/// Lets one kind of message pass another: each lane is an SSH connection of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// Votes, heartbeats and proposals: small and urgent.
    Consensus,
    /// Large values and catching up: large and patient.
    Bulk,
    /// Pieces of snapshots. It is dialled only while there are some to send.
    Snapshots,
}

impl Lane {
    /// Each of them.
    pub const ALL: [Lane; 3] = [Lane::Consensus, Lane::Bulk, Lane::Snapshots];

    /// The SSH subsystem that stands for it.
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
