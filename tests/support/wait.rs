//! Waits for an observable condition by polling it, with a deadline. Tests use these functions
//! instead of sleeping for a fixed time.

use std::io;
use std::time::{Duration, Instant};

/// The shortest interval between two polls.
const PAUSE_MIN: Duration = Duration::from_millis(5);

/// The pause after a poll, as a multiple of the poll's duration (up to `PAUSE_MAX`). Without it,
/// polls that start `ssh` would keep a CPU busy.
const PAUSE_FACTOR: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The default timeout. It is longer than any successful operation takes on a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Sleeps for the shortest polling interval.
pub fn pause() {
    pause_after(Duration::ZERO);
}

#[expect(clippy::disallowed_methods, reason = "the pause between two polls, until a deadline")]
fn pause_after(poll_time: Duration) {
    std::thread::sleep((poll_time * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
}

/// Calls `poll` until it returns a value. Panics after [`WAIT_TIMEOUT`], with a message that
/// ends in "while waiting until `what`".
pub fn poll_until<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    poll_within(WAIT_TIMEOUT, what, poll)
}

/// Calls `poll` until it returns a value. Panics after `limit`.
pub fn poll_within<T>(limit: Duration, what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        let began = Instant::now();
        if let Some(value) = poll() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out after {limit:?} while waiting until {what}");
        pause_after(began.elapsed());
    }
}

/// Repeats a read that a signal has interrupted.
///
/// Linux does not restart a read from a socket that has a timeout (see signal(7)). Any test can be
/// interrupted, because other tests in its process install a handler for SIGCHLD.
pub fn despite_signals<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match read() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
