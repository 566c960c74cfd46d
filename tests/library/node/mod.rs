//! One node by itself: admission, costs, snapshots, requests passed on, and the watchdog.

pub mod admission;
pub mod cost;
pub mod node_snapshots;
pub mod store_host;
pub mod watchdog;
pub mod without_store;
