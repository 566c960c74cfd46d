//! Tests the transport layer with real SSH connections on the loopback interface, using both our
//! own client and OpenSSH's. The nodes run inside the test process, and have no consensus or store.
//!
//! A *lane* is a class of traffic between nodes: consensus, bulk data or snapshots. A *link* is the
//! SSH connection that carries one lane from one node to another. A *frame* is one message on a
//! link.

mod agent;
mod authentication;
mod breaks;
mod call_backs;
pub mod fixtures;
mod gossip;
mod key_types;
mod limits;
mod listener;
mod openssh;
mod peer_links;
mod peer_load;
mod receipts;
mod revocation;
mod sessions;
