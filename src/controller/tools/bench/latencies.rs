//! A latency histogram whose memory use does not depend on the number of requests.

use std::time::Duration;

/// There are 128 buckets per power of two, which gives a precision of 1%.
const BUCKET_BITS: u32 = 7;

/// Latencies are capped at one hour, which is longer than any request timeout.
const LONGEST_MICROS: u64 = 3_600_000_000;

/// The upper bounds of the histogram rows that are displayed, in microseconds. The sequence repeats
/// for each power of ten: 1, 1.5, …, 7, then 10, 15, …, 70, and so on. Six rows per power of ten
/// are enough to show the distribution.
const BOUNDS: [f64; 6] = [1.0, 1.5, 2.0, 3.0, 5.0, 7.0];

/// The latencies of many requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Latencies {
    /// Request counts, up to the last non-empty bucket.
    buckets: Vec<u64>,
    longest: Duration,
}

/// Returns the bucket index for a latency. Buckets start at 1 µs wide and grow with the latency.
fn bucket(micros: u64) -> usize {
    // Keep the top `BUCKET_BITS + 1` bits. Each dropped bit moves the index up by 128 buckets.
    let bits = u64::BITS - micros.leading_zeros();
    let shift = bits.saturating_sub(BUCKET_BITS + 1);
    ((shift as usize) << BUCKET_BITS) + (micros >> shift) as usize
}

/// Returns the shortest latency in a bucket, in microseconds.
fn shortest(bucket: usize) -> u64 {
    let shift = (bucket >> BUCKET_BITS).saturating_sub(1);
    ((bucket - (shift << BUCKET_BITS)) as u64) << shift
}

impl Latencies {
    /// Counts one request.
    pub fn add(&mut self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).min(LONGEST_MICROS);
        let bucket = bucket(micros);
        if self.buckets.len() <= bucket {
            self.buckets.resize(bucket + 1, 0);
        }
        self.buckets[bucket] += 1;
        self.longest = self.longest.max(Duration::from_micros(micros));
    }

    /// Adds the counts from `other`.
    pub fn merge(&mut self, other: &Latencies) {
        if self.buckets.len() < other.buckets.len() {
            self.buckets.resize(other.buckets.len(), 0);
        }
        self.buckets.iter_mut().zip(&other.buckets).for_each(|(sum, count)| *sum += count);
        self.longest = self.longest.max(other.longest);
    }

    /// Returns how many requests were counted.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the maximum latency, or zero if the histogram is empty.
    pub fn longest(&self) -> Duration {
        self.longest
    }

    /// Returns the latency at the given percentile, or zero if the histogram is empty.
    pub fn percentile(&self, percent: f64) -> Duration {
        let rank = (self.count() as f64 * percent / 100.0).ceil().max(1.0) as u64;
        let mut seen = 0;
        for (bucket, count) in self.buckets.iter().enumerate() {
            seen += count;
            if seen >= rank {
                return Duration::from_micros(shortest(bucket + 1) - 1).min(self.longest);
            }
        }
        self.longest
    }

    /// Returns the non-empty display rows, as pairs of upper bound and request count.
    pub fn histogram(&self) -> Vec<(Duration, u64)> {
        let mut rows: Vec<(Duration, u64)> = Vec::new();
        let scales = (0..).map(|power| 10_f64.powi(power));
        let mut bounds = scales.flat_map(|scale| BOUNDS.map(|bound| (bound * scale) as u64));
        let mut bound = 1;
        for (bucket, count) in self.buckets.iter().enumerate().filter(|(_, count)| **count > 0) {
            while bound < shortest(bucket) {
                bound = bounds.next().unwrap_or(u64::MAX);
            }
            let up_to = Duration::from_micros(bound);
            match rows.last_mut() {
                Some((last, sum)) if *last == up_to => *sum += count,
                _ => rows.push((up_to, *count)),
            }
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    #[test]
    fn buckets_follow_each_other_without_a_gap() {
        for micros in (0..5000).chain([LONGEST_MICROS - 1, LONGEST_MICROS]) {
            let found = bucket(micros);
            assert!(shortest(found) <= micros && micros < shortest(found + 1), "{micros}");
            let width = shortest(found + 1) - shortest(found);
            assert!(width == 1 || width * 100 < micros, "{micros} is known to within {width}");
        }
    }

    #[test]
    fn percentiles_are_those_of_the_sorted_latencies_to_within_a_percent() {
        let mut random = StdRng::seed_from_u64(26);
        // Like real latencies, the samples range from microseconds to seconds.
        let draw = |_| 10_f64.powf(random.random_range(0.5..6.5)) as u64;
        let mut micros: Vec<u64> = (0..10_000).map(draw).collect();
        let mut odd = Latencies::default();
        let mut all = Latencies::default();
        for (at, micros) in micros.iter().enumerate() {
            let half = if at % 2 == 0 { &mut all } else { &mut odd };
            half.add(Duration::from_micros(*micros));
        }
        all.merge(&odd);
        micros.sort_unstable();
        assert_eq!(all.count(), 10_000);
        assert_eq!(all.longest(), Duration::from_micros(micros[9_999]));
        for (percent, at) in [(0.0, 0), (50.0, 4_999), (99.0, 9_899), (99.9, 9_989), (100.0, 9_999)]
        {
            let found = all.percentile(percent).as_micros() as f64;
            let exact = micros[at] as f64;
            assert!((exact..=exact * 1.01).contains(&found), "p{percent}: {found}, not {exact}");
        }
    }

    #[test]
    fn a_histogram_has_rows_with_round_bounds_and_all_requests() {
        let mut latencies = Latencies::default();
        for micros in [0, 1, 2, 100, 101, 150, 151, 1_000_000, 7_200_000_000] {
            latencies.add(Duration::from_micros(micros));
        }
        let rows = [(1, 2), (2, 1), (100, 1), (150, 2), (200, 1), (1_000_000, 1)];
        let rows = rows.map(|(micros, count)| (Duration::from_micros(micros), count));
        let found = latencies.histogram();
        assert_eq!(found[..6], rows);
        assert_eq!(found[6..], [(Duration::from_secs(5000), 1)], "an hour, and nothing above it");
        assert!(Latencies::default().histogram().is_empty());
        assert_eq!(Latencies::default().percentile(99.0), Duration::ZERO);
    }
}
