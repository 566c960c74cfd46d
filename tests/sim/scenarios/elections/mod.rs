//! Scenarios that test leader election and failover time when links, disks or nodes fail.

pub mod bad_hub;
pub mod connectivity;
pub mod far_apart;
pub mod full_votes;
pub mod idle_clients;
pub mod last_quorum;
pub mod slow_disk;
pub mod storms;
pub mod transfers;
