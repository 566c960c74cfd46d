//! Determines the actual locations of a cluster's nodes, which may differ from the inventory.
//!
//! * [`homes`] detects local nodes that belong to another user or home directory.
//! * [`host_notes`] records each node's host, so that it is still known after the node is removed
//!   from the inventory.
//! * [`whereabouts`] checks whether a node still exists at its recorded location.

pub(crate) mod homes;
pub(crate) mod host_notes;
pub(crate) mod whereabouts;
