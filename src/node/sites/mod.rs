//! Leader placement for clusters that span several sites. It affects only performance, never
//! safety.
//!
//! * `survey` measures the round-trip times between nodes, and the load on each node.
//! * `tails` measures the 95th percentile of those round-trip times.
//! * `experience` compares the latency of requests before and after a move.
//! * `latency` estimates the request latency under each possible leader.
//! * `placement` decides when to move the leader.
//! * `reasons` records why the current leader was selected.

mod experience;
mod latency;
pub(super) mod placement;
pub(super) mod reasons;
pub(super) mod survey;
mod tails;
