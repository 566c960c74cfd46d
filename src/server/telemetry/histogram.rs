//! A lock-free histogram of durations.
//!
//! The histogram in prometheus-client protects its buckets with a mutex. This histogram records an
//! observation with two relaxed atomic additions, which is cheap enough for the event loop and the
//! log writer to measure every batch. The trade-off is that a scrape may see an observation in the
//! count but not yet in the sum. This error is negligible for monitoring.

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bounds of the buckets, in microseconds. They range from 50 µs, typical of a sync on a
/// RAM disk, to 10 s, which indicates a stall. There are about three buckets per power of ten. The
/// bounds include the common alert thresholds of 10 ms, 25 ms and 100 ms.
const BOUNDS_MICROS: [u64; 16] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 10_000_000,
];

/// A histogram of durations, exported in seconds. Clones share the same underlying values.
#[derive(Debug, Clone, Default)]
pub struct Histogram {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The non-cumulative count of each bucket. The extra last bucket counts durations above the
    /// highest bound.
    buckets: [AtomicU64; BOUNDS_MICROS.len() + 1],
    sum_nanos: AtomicU64,
}

impl Histogram {
    /// Records one duration.
    pub fn observe(&self, span: Duration) {
        let micros = u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_MICROS.partition_point(|&bound| bound < micros);
        self.inner.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.inner.sum_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Returns the number of observations.
    pub fn count(&self) -> u64 {
        self.inner.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).sum()
    }

    /// Returns each bucket's upper bound in microseconds and its non-cumulative count. The last
    /// bucket has no upper bound, so it repeats the bound of the previous bucket (10 s).
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        let bounds = BOUNDS_MICROS.into_iter().chain(BOUNDS_MICROS.last().copied());
        bounds.zip(self.inner.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)))
    }

    /// Returns the sum of all observations.
    pub fn sum(&self) -> Duration {
        Duration::from_nanos(self.inner.sum_nanos.load(Ordering::Relaxed))
    }
}

impl TypedMetric for Histogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), fmt::Error> {
        let bounds = BOUNDS_MICROS.iter().map(|&micros| micros as f64 / 1e6).chain([f64::INFINITY]);
        let counts = self.inner.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed));
        let buckets: Vec<(f64, u64)> = bounds.zip(counts).collect();
        let count = buckets.iter().map(|(_, count)| count).sum();
        let sum = self.sum().as_secs_f64();
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}
