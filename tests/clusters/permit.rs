//! Limits which tests run concurrently, so that other tests do not disturb those that measure time.
//!
//! Each test first takes one kind of permit, and holds it until it ends. Permits are enforced only
//! if [`time_limits`] are checked. Otherwise no test waits for another, and only
//! `RUST_TEST_THREADS` in `.cargo/config.toml` limits how many run at once.

use std::sync::{Condvar, Mutex, PoisonError};
use support::time_limits;

/// A kind of test. Tests of different kinds never run at the same time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Ordinary,
    Timed,
    Exclusive,
}

/// The kind of the tests that hold a permit, and their number.
static RUNNING: Mutex<(Kind, usize)> = Mutex::new((Kind::Ordinary, 0));
static RELEASED: Condvar = Condvar::new();

/// The permission to run a test. It is released on drop.
pub struct Permit(());

/// Takes a permit for a test that mostly waits. Up to six such tests run at once.
pub fn ordinary() -> Permit {
    acquire(Kind::Ordinary, 6)
}

/// Takes a permit for a test with [`time_limits`]. Up to two such tests run at once.
pub fn timed() -> Permit {
    acquire(Kind::Timed, 2)
}

/// Takes a permit for a test that keeps all CPUs busy. Such a test runs alone.
pub fn exclusive() -> Permit {
    acquire(Kind::Exclusive, 1)
}

/// Waits until only tests of this kind are running, and fewer than `limit` of them.
fn acquire(kind: Kind, limit: usize) -> Permit {
    let must_wait = |(running, count): &mut (Kind, usize)| {
        time_limits::are_checked() && *count > 0 && (*running != kind || *count >= limit)
    };
    let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    let mut running =
        RELEASED.wait_while(running, must_wait).unwrap_or_else(PoisonError::into_inner);
    *running = (kind, running.1 + 1);
    Permit(())
}

impl Drop for Permit {
    fn drop(&mut self) {
        RUNNING.lock().unwrap_or_else(PoisonError::into_inner).1 -= 1;
        RELEASED.notify_all();
    }
}
