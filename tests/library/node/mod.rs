//! Tests of a single node: admission control, costs, snapshots, forwarding and the watchdog.

mod admission;
mod cost;
mod downstream;
mod raise;
mod snapshots;
mod watchdog;
mod without_store;
