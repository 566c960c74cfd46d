//! Timeouts that follow what is measured.
//!
//! Round trips and sync times are smoothed as RFC 6298 §2 smooths round trips: a mean and a mean
//! deviation, each new sample weighing 1/8 and 1/4. A timeout is the time that heartbeats need in a
//! bad moment (mean plus four deviations), times a margin, between the operator's bounds.

use super::world::TICK;
use crate::config::Timeouts;
use crate::paxos::timing::Timing;
use std::time::Duration;

/// Round trips that may go missing in a row before a leader is given up.
const ROUND_TRIPS_PER_ELECTION: u32 = 10;

/// Round trips to a quorum that an election timeout spans at least, so that a request has two.
const DISTANCES_PER_ELECTION: u32 = 4;

/// A disk hangs when it has made nothing durable for so many of its usual syncs and the time that a
/// leader may be silent.
const SYNCS_UNTIL_HUNG: u32 = 2;

/// The fewest ticks of an election timeout, so that its parts are whole ticks.
const ELECTION_TICKS_MIN: u32 = 10;

/// A sample above so many means is an outlier,
const OUTLIER_MEANS: u32 = 4;

/// unless it is below this, which no timeout notices.
const OUTLIER_FLOOR: Duration = Duration::from_millis(10);

/// Gaps between heartbeats that an election timeout spans.
const GAPS_PER_ELECTION: u32 = 3;

/// A smoothed delay.
#[derive(Debug, Clone, Copy, Default)]
pub struct Smoothed {
    mean: Duration,
    deviation: Duration,
    samples: u64,
}

impl Smoothed {
    /// Takes in one measurement. One far above what came before counts as a few times the mean: a
    /// peer that was stopped answers old heartbeats seconds later, which says nothing about the
    /// network. If it stays that slow, the mean follows within a second of heartbeats.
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

    /// A delay that was always this.
    pub fn steady(mean: Duration) -> Smoothed {
        Smoothed { mean, deviation: Duration::ZERO, samples: 1 }
    }

    /// Long enough for a quorum at this distance. A follower has no round trips of heartbeats, and
    /// would otherwise give its campaign up before the answers could come.
    pub(super) fn at_distance(self, distance: Duration) -> Smoothed {
        let least = distance * DISTANCES_PER_ELECTION / ROUND_TRIPS_PER_ELECTION;
        if self.bound() < least { Smoothed::steady(least) } else { self }
    }

    /// The mean, once anything was measured.
    pub fn mean(&self) -> Option<Duration> {
        (self.samples > 0).then_some(self.mean)
    }

    /// What most samples stay below: RFC 6298's retransmission timeout, without its floor.
    pub fn bound(&self) -> Duration {
        self.mean + self.deviation * 4
    }
}

/// What a node has measured.
#[derive(Debug, Clone, Copy, Default)]
pub struct Measured {
    /// To the slowest acceptor that answers; measured by a leader, and by a node that sends
    /// pre-votes.
    pub round_trip: Smoothed,
    /// Between two heartbeats of the leader; a follower's measure.
    pub gap: Smoothed,
    /// Of the node's own log.
    pub sync: Smoothed,
}

/// The waits that suit what was measured. Disks are no part of them: heartbeats wait for none, and
/// a candidate waits for an acceptor's disk for as long as the acceptor answers.
///
/// The pace of heartbeats follows the settings and nothing else: followers measure for themselves
/// how long silence is normal, and a leader that slowed down because its own links are slow would
/// look dead to those whose are not.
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

/// The silence after which a leader is given up, before it is kept within bounds.
fn silence(measured: &Measured) -> Duration {
    let Measured { round_trip, gap, sync: _ } = measured;
    (round_trip.bound() * ROUND_TRIPS_PER_ELECTION).max(gap.bound() * GAPS_PER_ELECTION)
}

fn ticks(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis() / TICK.as_millis()).unwrap_or(u32::MAX)
}

/// Ticks without progress after which this node's disk counts as hung.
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

    /// Or a node with a slow disk would go on hearing a dead leader while the others elect.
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
