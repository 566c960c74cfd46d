//! Replication over links that are slow, full or lossy.

pub mod laggard;
pub mod large_packets;
pub mod lossy_links;
pub mod slow_links;
pub mod thin_line;
