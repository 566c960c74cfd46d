//! Tests that measure time, and the tests that share their fixtures. A test that checks a time
//! limit takes a [`timed`](crate::permit::timed) or exclusive permit, so that it is not disturbed.

mod autopilot;
mod gossip;
mod health;
mod leader_replacement;
mod request_flood;
mod revocation;
mod roles;
mod sidecar;
mod soak;
mod three_nodes;

use std::time::Duration;

/// An allowance for the round trip on a busy machine, added to a request's timeout.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(4);
