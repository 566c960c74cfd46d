//! Replicated time on this node: the highest stamp of the log, carried on by the node's own clock.
//!
//! It must never pass faster than real time. So the clock is set to replicated time, also back, at
//! each stamp of another leader: a node whose clock ran on while its leader lost time in a restart
//! would otherwise jump ahead once it leads. A leader's own stamps leave its clock alone. They are
//! one commit old when they are applied, and time would stand still under load.
//!
//! All readings are of [`World::steady`](super::world::World::steady).

use crate::paxos::ballot::ClusterTime;
use std::time::Duration;

/// The last stamp, and when it was applied here.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClusterClock {
    time: ClusterTime,
    /// What the node's clock showed at `time`.
    at: Duration,
}

impl ClusterClock {
    /// Goes on from `time` when the node's clock shows `now`.
    pub(crate) fn new(time: ClusterTime, now: Duration) -> ClusterClock {
        ClusterClock { time, at: now }
    }

    /// What it shows when the node's clock shows `now`.
    pub(crate) fn read(&self, now: Duration) -> ClusterTime {
        let since = u64::try_from(now.saturating_sub(self.at).as_nanos()).unwrap_or(u64::MAX);
        ClusterTime(self.time.0.saturating_add(since))
    }

    /// Another leader's stamp was applied, and replicated time is `time`.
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
