//! The distance to a peer: the quickest round trip of the last seconds.
//!
//! Load and jitter only ever add to a round trip, so they do not show in it. A route that becomes
//! longer does, once the quicker samples are forgotten.

use std::time::Duration;

/// A sample counts for one to two of these.
const PERIOD: Duration = Duration::from_secs(5);

/// Samples must span this time: those of a single moment may all have met one pause.
const SPAN_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
struct Samples {
    first: Duration,
    last: Duration,
    period_began: Duration,
    /// Of the last period, and of this one.
    quickest: (Duration, Duration),
}

#[derive(Debug, Default)]
pub(crate) struct Distance(Option<Samples>);

impl Distance {
    pub(crate) fn add(&mut self, took: Duration, now: Duration) {
        self.0.take_if(|it| now >= it.last + PERIOD);
        let first = Samples { first: now, last: now, period_began: now, quickest: (took, took) };
        let it = self.0.get_or_insert(first);
        if now >= it.period_began + PERIOD {
            (it.period_began, it.quickest) = (now, (it.quickest.1, took));
        }
        (it.last, it.quickest.1) = (now, it.quickest.1.min(took));
    }

    /// None if the peer has not answered for long enough, or not lately.
    pub(crate) fn get(&self, now: Duration) -> Option<Duration> {
        let it = self.0.filter(|it| it.last >= it.first + SPAN_MIN && now < it.last + PERIOD)?;
        // The messages that carry it have whole microseconds.
        Some(Duration::from_micros(it.quickest.0.min(it.quickest.1).as_micros() as u64))
    }
}
