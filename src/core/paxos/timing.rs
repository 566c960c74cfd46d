//! Timeouts, jitter and backoff for the Paxos core, all measured in ticks.
//!
//! The core never reads a clock. The node's event loop calls `Replica::tick` at a fixed rate, and
//! supplies a new [`Timing`] when the measured network delays change.

/// The protocol's timeouts, in ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Timing {
    /// The interval between a leader's heartbeats.
    pub heartbeat: u32,
    /// The election timeout. A leader that is silent for this long is considered dead, and a leader
    /// that has no quorum for this long steps down.
    pub election: u32,
    /// The timeout for phase 1 and pre-votes, which is also the base interval for retries.
    pub request: u32,
}

/// The timeouts that would apply if the links were idle, in ticks. They are used to detect a
/// saturated link.
///
/// The regular [`Timing`] is unsuitable for that purpose. It adapts to the measured round-trip
/// times, so its timeouts grow many times longer when a link is saturated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct IdleWaits {
    /// The value of [`Timing::election`] for idle links.
    pub election: u32,
    /// The time without progress after which the disk is considered hung.
    pub hung: u32,
}

/// The interval between the leader's heartbeats to *clients*, in ticks (one second). In this file,
/// a client is a cluster member that has no Paxos role.
///
/// The interval can be long, because a new leader announces itself to clients immediately. The
/// heartbeats only let the leader and the client check that the other is alive.
pub(super) const CLIENT_HEARTBEAT: u32 = 100;

impl Timing {
    /// Returns the number of regular heartbeats per heartbeat to a client. For example, 20 means
    /// that a client receives every 20th heartbeat.
    pub(super) fn heartbeats_per_client(&self) -> u32 {
        CLIENT_HEARTBEAT.div_ceil(self.heartbeat)
    }

    /// Returns the ticks of silence after which a client considers its leader dead. This is two
    /// client heartbeat intervals plus one election timeout. It tolerates one lost heartbeat
    /// followed by a late one.
    pub(super) fn client_silence(&self) -> u32 {
        let between = self.heartbeats_per_client().saturating_mul(self.heartbeat);
        between.saturating_mul(2).saturating_add(self.election)
    }

    /// Panics if the timeouts cannot sustain a leader: if one is zero, or if the heartbeat interval
    /// exceeds half the election timeout.
    pub(super) fn check(&self) {
        assert!(self.heartbeat >= 1 && self.request >= 1, "intervals must be at least one tick");
        assert!(
            self.election >= 2 * self.heartbeat,
            "the election timeout is under two heartbeats"
        );
    }
}

/// A random number generator for jitter (SplitMix64; Steele, Lea, Flood, OOPSLA 2014). It must not
/// be used to generate IDs.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Jitter(u64);

impl Jitter {
    /// Creates a generator. The same seed gives the same sequence.
    pub fn new(seed: u64) -> Jitter {
        Jitter(seed)
    }

    /// Returns a number in `0..=bound`, uniformly distributed except for a bias below 2⁻³².
    pub fn up_to(&mut self, bound: u32) -> u32 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^= mixed >> 31;
        if planted!(NoJitter) {
            return bound / 2;
        }
        (mixed % (u64::from(bound) + 1)) as u32
    }
}

/// Exponential backoff with full jitter. Each wait is random, up to a bound that doubles with each
/// failure until it reaches a cap. This keeps competing candidates from colliding again.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Backoff {
    failures: u32,
}

/// The maximum number of doublings, which gives 16 times the base wait.
const DOUBLINGS_MAX: u32 = 4;

/// The usual cap on the wait, in ticks. It matters on a slow network, where the base wait is
/// already long. On a fast network, `DOUBLINGS_MAX` doublings give about the same value.
const WAIT_MAX: u32 = 200;

/// As an exception to `WAIT_MAX`, the wait may always double at least this many times.
const DOUBLINGS_MIN: u32 = 2;

impl Backoff {
    pub(super) fn new() -> Backoff {
        Backoff { failures: 0 }
    }

    /// Records a failure and returns the time to wait, which is at least one tick.
    pub(super) fn fail(&mut self, base: u32, jitter: &mut Jitter) -> u32 {
        let most = base.saturating_mul(1 << DOUBLINGS_MIN).max(WAIT_MAX);
        let bound = base.saturating_mul(1 << self.failures.min(DOUBLINGS_MAX)).min(most);
        self.failures = self.failures.saturating_add(1);
        jitter.up_to(bound).max(1)
    }

    /// Returns the number of consecutive failures.
    pub(super) fn failures(&self) -> u32 {
        self.failures
    }

    pub(super) fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_covers_its_range_and_nothing_else() {
        let mut jitter = Jitter::new(7);
        let mut seen = [0u32; 11];
        for _ in 0..11_000 {
            seen[jitter.up_to(10) as usize] += 1;
        }
        assert!(seen.iter().all(|count| (800..1_200).contains(count)), "{seen:?}");
    }

    #[test]
    fn backoff_grows_then_stays_and_starts_over_after_progress() {
        let mut jitter = Jitter::new(1);
        let longest = |backoff: &Backoff, jitter: &mut Jitter| {
            (0..2_000).map(|_| backoff.clone().fail(10, jitter)).max().expect("not empty")
        };
        let mut backoff = Backoff::new();
        assert_eq!(longest(&backoff, &mut jitter), 10);
        backoff.fail(10, &mut jitter);
        assert_eq!(longest(&backoff, &mut jitter), 20);
        for _ in 0..50 {
            backoff.fail(10, &mut jitter);
        }
        assert_eq!(longest(&backoff, &mut jitter), 160);
        backoff.reset();
        assert_eq!(longest(&backoff, &mut jitter), 10);
    }

    #[test]
    fn a_long_wait_grows_less() {
        let mut jitter = Jitter::new(1);
        let mut backoff = Backoff::new();
        for _ in 0..50 {
            backoff.fail(100, &mut jitter);
        }
        let waits = (0..20_000).map(|_| backoff.clone().fail(100, &mut jitter));
        assert_eq!(waits.max(), Some(400));
    }
}
