//! Who leads, and how soon, when links, disks or nodes fail.

pub mod bad_hub;
pub mod connectivity;
#[cfg(not(feature = "planted"))]
pub mod far_apart;
pub mod full_votes;
#[cfg(not(feature = "planted"))]
pub mod idle_clients;
#[cfg(not(feature = "planted"))]
pub mod last_quorum;
pub mod slow_disk;
#[cfg(not(feature = "planted"))]
pub mod storms;
