//! This node's estimate of *replicated time*, the cluster-wide clock by which leases and sessions
//! expire. The leader puts its estimate into log entries as a timestamp. A node's estimate is the
//! highest timestamp in the log, plus the local time that has elapsed since.
//!
//! Replicated time must never run faster than real time. So whenever the node applies a timestamp
//! that another node wrote, it resets its estimate to that timestamp, even if the estimate moves
//! backwards. For example, suppose that the last timestamp is 7 s, and the leader restarts 30 s
//! later. Its timestamps continue from 7 s, while its followers estimate 37 s. Without the reset,
//! replicated time would jump forward by 30 s when one of those followers became leader.
//!
//! A leader does not reset its estimate when it applies its own timestamps. A timestamp is already
//! old when its entry is applied, so each reset would set the clock back by the commit latency.
//! Under constant load, these resets would keep replicated time from advancing at all.
//!
//! All local times are readings of [`World::steady`](super::world::World::steady).

use paxos_ssh_core::paxos::ballot::ClusterTime;
use std::time::Duration;

/// The last applied timestamp, and the local time at which it was applied.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClusterClock {
    time: ClusterTime,
    /// The local time that corresponds to `time`.
    at: Duration,
}

impl ClusterClock {
    /// Creates a clock that reads `time` at local time `now`.
    pub(crate) fn new(time: ClusterTime, now: Duration) -> ClusterClock {
        ClusterClock { time, at: now }
    }

    /// Returns the replicated time at local time `now`.
    #[inline]
    pub(crate) fn read(&self, now: Duration) -> ClusterTime {
        let since = u64::try_from(now.saturating_sub(self.at).as_nanos()).unwrap_or(u64::MAX);
        ClusterTime(self.time.0.saturating_add(since))
    }

    /// Resets the clock to `time`, after a timestamp from another leader was applied.
    pub(crate) fn set(&mut self, time: ClusterTime, now: Duration) {
        let time = if planted!(ClockNeverSetBack) { time.max(self.read(now)) } else { time };
        *self = ClusterClock::new(time, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn a_clock_that_ran_on_is_set_back_by_a_leader_that_lost_time() {
        let mut clock = ClusterClock::new(ClusterTime(7 * SECOND), Duration::from_secs(1));
        assert_eq!(clock.read(Duration::from_secs(31)), ClusterTime(37 * SECOND));
        clock.set(ClusterTime(8 * SECOND), Duration::from_secs(31));
        assert_eq!(clock.read(Duration::from_secs(34)), ClusterTime(11 * SECOND));
    }

    #[test]
    fn the_largest_stamp_does_not_overflow() {
        let clock = ClusterClock::new(ClusterTime(u64::MAX), Duration::from_secs(1));
        assert_eq!(clock.read(Duration::MAX), ClusterTime(u64::MAX));
    }
}
