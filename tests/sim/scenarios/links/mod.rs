//! Scenarios that test replication over slow, saturated or lossy links.

pub mod laggard;
pub mod large_packets;
pub mod lossy_links;
pub mod slow_links;
pub mod thin_line;
