//! The parts of a node's state that every request uses: the Paxos roles, the store, the log and the
//! peers.
//!
//! [`events`] defines the inputs of the *driver*, the node's event loop. [`world`] and [`peers`]
//! define the driver's interfaces to the clock, randomness, threads and the network.

pub(crate) mod acceptor_log;
pub(crate) mod applied;
pub(crate) mod arrivals;
pub mod backlog;
pub mod caller;
mod cluster_clock;
mod distance;
mod entry_contents;
pub mod events;
mod late_heartbeats;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod own_votes;
pub(crate) mod peer_health;
pub mod peers;
pub(crate) mod probes;
pub(crate) mod rebuild_error;
pub(crate) mod revision_slots;
pub(crate) mod settings;
pub(crate) mod stopwatch;
pub(crate) mod store_copies;
pub mod timeouts;
pub mod world;
