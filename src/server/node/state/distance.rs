//! The *distance* to a peer: the minimum round-trip time over the last few seconds.
//!
//! Load and jitter can only lengthen a round trip, so taking the minimum filters them out. If the
//! route itself gets slower, the distance rises once the older samples have expired.

use std::time::Duration;

/// Samples are grouped into periods of this length, and only the current and the previous period
/// are kept. A sample therefore affects the distance for about 5 to 10 seconds.
const PERIOD: Duration = Duration::from_secs(5);

/// The distance is reported only if the first and the last sample are at least this far apart.
/// Samples that are taken close together may all have been inflated by one brief stall.
const SPAN_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
struct Samples {
    first: Duration,
    last: Duration,
    period_began: Duration,
    /// The minimum round-trip times of the previous period and of the current period.
    quickest: (Duration, Duration),
}

#[derive(Debug, Default)]
pub(crate) struct Distance(Option<Samples>);

impl Distance {
    pub(crate) fn add(&mut self, took: Duration, now: Duration) {
        // After a whole period without samples, start over.
        self.0.take_if(|samples| now >= samples.last + PERIOD);
        let first = Samples { first: now, last: now, period_began: now, quickest: (took, took) };
        let samples = self.0.get_or_insert(first);
        if now >= samples.period_began + PERIOD {
            // The current period becomes the previous period.
            (samples.period_began, samples.quickest) = (now, (samples.quickest.1, took));
        }
        (samples.last, samples.quickest.1) = (now, samples.quickest.1.min(took));
    }

    /// Returns the distance, or `None` if the samples span too short a time or are too old.
    pub(crate) fn get(&self, now: Duration) -> Option<Duration> {
        let it = self.0.filter(|it| it.last >= it.first + SPAN_MIN && now < it.last + PERIOD)?;
        // Round down to microseconds, the precision with which distances are sent to peers.
        Some(Duration::from_micros(it.quickest.0.min(it.quickest.1).as_micros() as u64))
    }
}
