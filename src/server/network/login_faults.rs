//! Records two reasons why SSH logins to this node may fail: `accept` keeps returning errors, or
//! the clock was set back. They are only reported in the status, and never decide a login.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// `accept` must have failed for this long before the status reports it.
const REPORTED_AFTER: Duration = Duration::from_secs(2);

/// A series of failures ends after this long without a failure. It is longer than any pause of the
/// loop that accepts connections.
const SERIES_GAP: Duration = Duration::from_secs(5);

/// A series of `accept` failures, with the latest error.
#[derive(Debug)]
struct Failures {
    first: Instant,
    last: Instant,
    error: String,
}

#[derive(Debug, Default)]
pub struct LoginFaults {
    accept: Mutex<Option<Failures>>,
    /// The latest start of validity among the accepted certificates, in Unix seconds.
    newest_start: AtomicU64,
}

impl LoginFaults {
    /// Locks the current series of failures, after discarding a series that has ended.
    fn accept(&self, now: Instant) -> MutexGuard<'_, Option<Failures>> {
        let mut failures = self.accept.lock().unwrap_or_else(PoisonError::into_inner);
        failures.take_if(|it| it.last + SERIES_GAP <= now);
        failures
    }

    pub(super) fn accept_failed(&self, error: &io::Error, now: Instant) {
        let mut failures = self.accept(now);
        let first = failures.as_ref().map_or(now, |it| it.first);
        *failures = Some(Failures { first, last: now, error: error.to_string() });
    }

    /// Returns the latest error of `accept`, if it keeps failing.
    pub fn accept_error(&self, now: Instant) -> Option<String> {
        let failures = self.accept(now);
        failures
            .as_ref()
            .filter(|it| it.first + REPORTED_AFTER <= it.last)
            .map(|it| it.error.clone())
    }

    /// Records a login with a certificate that is valid from `start`, in Unix seconds.
    pub(super) fn certificate_accepted(&self, start: u64) {
        self.newest_start.fetch_max(start, Ordering::Relaxed);
    }

    /// Returns the latest "valid after" time of any accepted certificate. If the clock now shows an
    /// earlier time, it was set back, and the node refuses that certificate. The refusals
    /// themselves cannot be counted, because russh does not report them.
    pub fn newest_start(&self) -> u64 {
        self.newest_start.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_failures_of_accept_are_reported() {
        let faults = LoginFaults::default();
        let start = Instant::now();
        let reports: Vec<bool> = (0..12)
            .map(|second| {
                let now = start + Duration::from_secs(second);
                if second < 4 || second == 11 {
                    faults.accept_failed(&io::Error::other("too many open files"), now);
                }
                faults.accept_error(now).is_some()
            })
            .collect();
        assert_eq!(reports, Vec::from_iter((0..12).map(|second| (2..8).contains(&second))));
    }
}
