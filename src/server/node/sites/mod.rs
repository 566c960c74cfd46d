//! Selects the best node to be the leader in a cluster that spans several sites, such as data
//! centres. The choice affects only performance, never safety.
//!
//! * `survey` measures the round-trip times between nodes, and the load on each node.
//! * `tails` measures the 95th percentile of those round-trip times.
//! * `latency_history` compares the latency of requests before and after a leadership transfer.
//! * `latency` estimates the request latency under each possible leader.
//! * `placement` decides when to transfer leadership.
//! * `reasons` records why the current leader was selected.

mod latency;
mod latency_history;
pub(super) mod placement;
pub(super) mod reasons;
pub(super) mod survey;
mod tails;
