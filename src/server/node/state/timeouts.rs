//! Adaptive timeouts, derived from measured delays.
//!
//! Round-trip times and sync times are smoothed as in RFC 6298 §2: a new sample has a weight of 1/8
//! in the mean, and 1/4 in the mean deviation. A timeout is a pessimistic delay (the mean plus four
//! deviations), multiplied by a safety factor and clamped to the configured bounds.

use super::world::TICK;
use crate::config::Timeouts;
use paxos_ssh_core::paxos::timing::Timing;
use std::time::Duration;

/// The election timeout spans at least this many round trips.
const ROUND_TRIPS_PER_ELECTION: u32 = 10;

/// The election timeout is at least this many times the *distance* to a quorum, which is the
/// round-trip time on an idle network. The request timeout is half the election timeout, so it is
/// at least twice the distance.
const DISTANCES_PER_ELECTION: u32 = 4;

/// A disk counts as hung when it has made no progress for an election timeout plus this many
/// typical syncs.
const SYNCS_UNTIL_HUNG: u32 = 2;

/// The minimum election timeout in ticks. Other timeouts are fractions of the election timeout, and
/// must not be rounded down to zero ticks.
const ELECTION_TICKS_MIN: u32 = 10;

/// A sample is capped at this many times the mean.
const OUTLIER_MEANS: u32 = 4;

/// Samples up to this value are never capped, however small the mean is. They are too short to
/// affect any timeout.
const OUTLIER_FLOOR: Duration = Duration::from_millis(10);

/// The election timeout spans at least this many intervals between heartbeats.
const GAPS_PER_ELECTION: u32 = 3;

/// A smoothed delay.
#[derive(Debug, Clone, Copy, Default)]
pub struct Smoothed {
    mean: Duration,
    deviation: Duration,
    samples: u64,
}

impl Smoothed {
    /// Adds a sample, capped at a few times the mean.
    ///
    /// The cap filters out outliers. For example, a peer whose process was paused acknowledges old
    /// heartbeats seconds later, which says nothing about the network. If the network really has
    /// become slower, the mean still adapts within about a second.
    pub fn add(&mut self, sample: Duration) {
        let sample = sample.min((self.mean * OUTLIER_MEANS).max(OUTLIER_FLOOR));
        if self.samples == 0 {
            self.mean = sample;
            self.deviation = sample / 2;
        } else {
            self.deviation = (self.deviation * 3 + self.mean.abs_diff(sample)) / 4;
            self.mean = (self.mean * 7 + sample) / 8;
        }
        self.samples += 1;
    }

    /// Creates an estimate with this mean and no deviation.
    pub fn steady(mean: Duration) -> Smoothed {
        Smoothed { mean, deviation: Duration::ZERO, samples: 1 }
    }

    /// Raises this round-trip estimate, if necessary, so that the election timeout is at least
    /// `DISTANCES_PER_ELECTION * distance`. `distance` is the round-trip time to a quorum.
    ///
    /// Round trips are mainly measured with heartbeats, which only the leader sends. A follower's
    /// estimate may therefore be too low. If that follower started an election, it would time out
    /// before the responses could arrive.
    pub(super) fn at_distance(self, distance: Duration) -> Smoothed {
        let least = distance * DISTANCES_PER_ELECTION / ROUND_TRIPS_PER_ELECTION;
        if self.bound() < least { Smoothed::steady(least) } else { self }
    }

    /// Returns the mean, or `None` if there are no samples.
    pub fn mean(&self) -> Option<Duration> {
        (self.samples > 0).then_some(self.mean)
    }

    /// Returns a delay that most samples stay below: the mean plus four deviations. This is the
    /// retransmission timeout of RFC 6298, without the RFC's minimum of one second.
    pub fn bound(&self) -> Duration {
        self.mean + self.deviation * 4
    }
}

/// The delays that a node has measured.
#[derive(Debug, Clone, Copy, Default)]
pub struct Measured {
    /// The round-trip time to the slowest responsive acceptor. Measured by a leader, and by a node
    /// that sends pre-votes.
    pub round_trip: Smoothed,
    /// The interval between the leader's heartbeats. Measured by a follower.
    pub gap: Smoothed,
    /// The duration of a sync of the node's own log.
    pub sync: Smoothed,
}

/// Computes the protocol timeouts from the measurements.
///
/// Sync times are ignored, because a slow disk cannot make any of these timeouts expire. Heartbeats
/// never wait for a disk. Promises do, but a candidate waits beyond the request timeout for an
/// acceptor that still responds to other messages.
///
/// The heartbeat interval is taken from the settings, and does not adapt. Each follower derives its
/// election timeout from the heartbeat intervals that it has seen. If the leader lengthened the
/// interval because of one slow link, the other followers would still expect the short interval,
/// and would time out.
pub fn timing(timeouts: &Timeouts, measured: &Measured) -> Timing {
    let Timeouts { election, heartbeat, request } = timeouts;
    let election = ticks(silence(measured).clamp(election.min, election.max));
    let election = election.max(ELECTION_TICKS_MIN);
    Timing {
        heartbeat: ticks(*heartbeat).clamp(1, election / 2),
        election,
        request: (election / 2).clamp(ticks(request.min).max(2), ticks(request.max).max(2)),
    }
}

/// Returns the election timeout before it is clamped to the configured bounds.
fn silence(measured: &Measured) -> Duration {
    let Measured { round_trip, gap, sync: _ } = measured;
    (round_trip.bound() * ROUND_TRIPS_PER_ELECTION).max(gap.bound() * GAPS_PER_ELECTION)
}

fn ticks(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis() / TICK.as_millis()).unwrap_or(u32::MAX)
}

/// Returns the number of ticks without progress after which this node's disk counts as hung.
pub fn hung(timeouts: &Timeouts, measured: &Measured) -> u32 {
    let wanted = silence(measured) + measured.sync.bound() * SYNCS_UNTIL_HUNG;
    ticks(wanted.clamp(timeouts.election.min, timeouts.election.max)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    fn timeouts() -> Timeouts {
        Settings::default().timeouts()
    }

    fn steady(millis: u64) -> Smoothed {
        let mut smoothed = Smoothed::default();
        for _ in 0..256 {
            smoothed.add(Duration::from_millis(millis));
        }
        smoothed
    }

    #[test]
    fn a_fast_network_gets_the_lower_bound_and_a_slow_one_more() {
        let measured = |millis| Measured { round_trip: steady(millis), ..Measured::default() };
        let near = timing(&timeouts(), &measured(0));
        assert_eq!(near.election, 25);
        let far = timing(&timeouts(), &measured(150));
        assert!((150..=250).contains(&far.election), "{far:?}");
        assert_eq!(far.heartbeat, near.heartbeat, "a slow link must not make a leader look dead");
        let moon = timing(&timeouts(), &measured(2_600));
        assert_eq!(moon.election, 500);
        let rare = Measured { gap: steady(400), ..Measured::default() };
        assert!((120..=160).contains(&timing(&timeouts(), &rare).election));
    }

    /// If sync times lengthened the election timeout, a node with a slow disk would keep following
    /// a dead leader while the other nodes hold an election.
    #[test]
    fn a_slow_disk_delays_no_election_and_counts_as_hung_later() {
        let slow = Measured { sync: steady(1_000), ..Measured::default() };
        assert_eq!(timing(&timeouts(), &slow), timing(&timeouts(), &Measured::default()));
        assert_eq!(hung(&timeouts(), &Measured::default()), 25);
        assert!((200..=250).contains(&hung(&timeouts(), &slow)), "{}", hung(&timeouts(), &slow));
    }

    #[test]
    fn the_estimate_follows_a_change_and_remembers_trouble() {
        let mut smoothed = steady(1);
        for _ in 0..20 {
            smoothed.add(Duration::from_millis(100));
        }
        assert!(smoothed.bound() > Duration::from_millis(90), "{smoothed:?}");
        for _ in 0..100 {
            smoothed.add(Duration::from_millis(1));
        }
        assert!(smoothed.bound() < Duration::from_millis(3), "{smoothed:?}");
    }

    #[test]
    fn one_late_answer_of_a_stopped_peer_is_not_the_network() {
        let mut smoothed = steady(1);
        smoothed.add(Duration::from_secs(4));
        let measured = Measured { round_trip: smoothed, ..Measured::default() };
        assert_eq!(timing(&timeouts(), &measured).election, 25, "{smoothed:?}");
    }

    #[test]
    fn what_an_operator_fixes_is_not_measured() {
        let mut fixed = timeouts();
        fixed.heartbeat = Duration::from_millis(20);
        fixed.request.max = Duration::from_millis(60);
        let far = Measured { round_trip: steady(150), ..Measured::default() };
        let Timing { heartbeat, request, .. } = timing(&fixed, &far);
        assert_eq!((heartbeat, request), (2, 6));
    }
}
