//! The only clocks and the only source of randomness of a running node.

use super::gentle::spawn_gently;
use crate::node::state::world::World;
use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The machine's clocks and its random numbers.
#[derive(Debug, Clone, Copy)]
pub struct SystemWorld {
    started: Instant,
    /// What [`raw_clock`] showed then.
    raw_started: Duration,
}

/// Time daemons slew `CLOCK_MONOTONIC` by several percent, and leave this one alone.
fn raw_clock() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = ClockId::MonotonicRaw;
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::Monotonic;
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

impl SystemWorld {
    /// A clock that reads zero now.
    pub fn start() -> SystemWorld {
        SystemWorld { started: Instant::now(), raw_started: raw_clock() }
    }

    /// When it read zero.
    pub fn started(&self) -> Instant {
        self.started
    }
}

impl World for SystemWorld {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn steady(&self) -> Duration {
        raw_clock().saturating_sub(self.raw_started)
    }

    fn wall(&self) -> Duration {
        // A machine whose clock stands before 1970 shows the epoch.
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    /// From a generator that the operating system seeded and that cannot be predicted from its
    /// output.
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
        spawn_gently("large-read", work);
    }
}
