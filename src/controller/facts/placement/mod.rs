//! Determines the actual locations of a cluster's nodes, which may differ from the inventory.
//!
//! * [`homes`] detects nodes on this machine that were deployed by another user, or under another
//!   home directory.
//! * [`host_records`] records each node's host, so that the controller can still find a node that
//!   has been removed from the inventory.
//! * [`locate`] checks whether a node still exists at its recorded location.
//! * [`mismatch`] finds a node whose host, login or data directory differs from the inventory.

pub mod homes;
pub(crate) mod host_records;
pub(crate) mod locate;
pub(crate) mod mismatch;
