//! The production implementation of `World`, a node's only source of time and randomness.

use super::low_priority::spawn_low_priority;
use crate::node::state::world::World;
use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The machine's clocks and its random numbers.
#[derive(Debug, Clone, Copy)]
pub struct SystemWorld {
    started: Instant,
    /// The value of [`raw_clock`] at `started`.
    raw_started: Duration,
}

/// Reads `CLOCK_MONOTONIC_RAW` on Linux. Time daemons do not adjust it, whereas they may slew
/// `CLOCK_MONOTONIC` by several percent.
fn raw_clock() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = ClockId::MonotonicRaw;
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::Monotonic;
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

impl SystemWorld {
    /// Creates a clock that starts at zero now.
    pub fn start() -> SystemWorld {
        SystemWorld { started: Instant::now(), raw_started: raw_clock() }
    }

    /// Returns the instant at which the clock started.
    pub fn started(&self) -> Instant {
        self.started
    }
}

impl World for SystemWorld {
    #[inline]
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn steady(&self) -> Duration {
        raw_clock().saturating_sub(self.raw_started)
    }

    fn wall(&self) -> Duration {
        // A system time before 1970 is reported as the epoch.
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    /// Uses a cryptographically secure generator, seeded by the operating system.
    fn random(&mut self) -> u64 {
        rand::random()
    }

    fn offload(&self, work: Box<dyn FnOnce() + Send>) {
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(work)),
            Err(_no_runtime) => work(),
        }
    }

    fn offload_gently(&self, work: Box<dyn FnOnce() + Send>) {
        spawn_low_priority("large-read", work);
    }
}
