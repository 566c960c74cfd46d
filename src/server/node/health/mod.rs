//! Determines whether this node and its peers are healthy. The safety of Paxos does not depend on
//! any of this.
//!
//! * `service` measures read and write latency with the test requests of `read_probe` and
//!   `write_probe`. `series` decides whether the latencies are too high, and `slow_service`
//!   describes the problem to the operator.
//! * `readiness` determines whether this node can serve reads in time, and `stale_polls` whether
//!   its watches must move to another node.
//! * `own_condition` detects this node's own faults from the measurements in `vitals`, and reports
//!   them to its peers.
//! * `lag` detects lagging nodes, and `faults` describes nodes that respond but are unhealthy.
//! * `connections` explains why a member cannot be reached, and reports members that run as two
//!   processes at once.
//! * `link_test` measures whether this node would be a faster leader, and `comparison` prepares the
//!   figures for that decision.
//! * `margin` computes how many more nodes the cluster can lose.

pub(crate) mod comparison;
pub(crate) mod connections;
pub(crate) mod faults;
pub(crate) mod lag;
pub(crate) mod link_test;
mod margin;
pub(crate) mod own_condition;
mod read_probe;
pub(crate) mod readiness;
mod series;
pub(crate) mod service;
mod slow_service;
pub(crate) mod stale_polls;
mod vitals;
mod write_probe;
