//! Limits on wall-clock time, which a test can meet only on an otherwise idle machine.
//!
//! The limits are checked only if `PAXOS_TEST_TIME_LIMITS` is set, which `.ci/run` does. A test
//! must also be meaningful without them, for example by showing that no timeout has expired.

use std::time::Duration;

/// Whether this run checks the limits.
pub fn are_checked() -> bool {
    std::env::var_os("PAXOS_TEST_TIME_LIMITS").is_some()
}

/// Fails if this run checks the limits, and `took` reaches `limit`.
#[track_caller]
pub fn check(what: &str, took: Duration, limit: Duration) {
    assert!(took < limit || !are_checked(), "{what} took {took:?}, and the limit is {limit:?}");
}
