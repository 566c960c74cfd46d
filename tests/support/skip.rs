//! Skips a test if this machine lacks a program or privilege that the test needs.
//!
//! Rust's test harness cannot mark a running test as skipped, so it will be counted as passed.
//! [`skip`] makes that visible, or fails the test:
//!
//! | variable | meaning |
//! |---|---|
//! | `PAXOS_TEST_NO_SKIP` | if set, a test that cannot run fails; `.ci/run` sets it as root |
//! | `PAXOS_TEST_MAY_SKIP` | the exceptions: full names of tests, separated by spaces |

use std::io::Write as _;
use std::process::Command;

/// Reports that the calling test cannot run here, and why. The caller must then return.
#[track_caller]
pub fn skip(why: &str) {
    // The harness names a test's thread after the test.
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let exceptions = std::env::var("PAXOS_TEST_MAY_SKIP").unwrap_or_default();
    let may_skip = std::env::var_os("PAXOS_TEST_NO_SKIP").is_none()
        || exceptions.split_whitespace().any(|name| name == test);
    assert!(may_skip, "{test} cannot run, and PAXOS_TEST_NO_SKIP is set: {why}");
    // The harness would capture `eprintln!`, and show it only for a test that fails.
    let line = format!("SKIPPED {test}: {why}\n");
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is open");
}

/// Returns whether `python3` can run the Python client. Reports a skip if it cannot.
#[track_caller]
pub fn has_python_client() -> bool {
    let imported = Command::new("python3").args(["-c", "import msgpack"]).output();
    let can_run = imported.is_ok_and(|output| output.status.success());
    if !can_run {
        skip("python3 or its package msgpack is not installed");
    }
    can_run
}
