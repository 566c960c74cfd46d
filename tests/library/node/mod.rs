//! Tests of a single node: admission control, costs, snapshots, forwarding and the watchdog.

pub mod admission;
pub mod cost;
pub mod node_snapshots;
pub mod store_host;
pub mod watchdog;
pub mod without_store;
