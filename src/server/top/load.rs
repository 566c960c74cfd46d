//! Computes the request rates and latency percentiles for `paxos top` by comparing successive
//! samples of each node's counters.

use super::report::{Latencies, Report, Sample};
use std::collections::{BTreeMap, VecDeque};

/// The number of data points to keep, which is enough to fill the widest graph.
const POINTS_MAX: usize = 240;

/// The minimum time between two samples of a node. A shorter interval would give a rate that is
/// mostly noise.
const INTERVAL_SECONDS_MIN: f64 = 0.25;

/// A node's activity between two samples.
#[derive(Debug, Default)]
pub(super) struct Interval {
    pub(super) requests_per_second: f64,
    pub(super) failures_per_second: f64,
    /// The mean duration of a log sync, or `None` if there were no syncs.
    pub(super) sync_seconds: Option<f64>,
    reads: Latencies,
    writes: Latencies,
}

/// A data point for the graphs: the load of the whole cluster in one interval.
#[derive(Debug, Clone, Copy)]
pub(super) struct Point {
    pub(super) requests_per_second: f64,
    pub(super) failures_per_second: f64,
    pub(super) write_p99: Option<f64>,
    pub(super) read_p99: Option<f64>,
}

#[derive(Debug, Default)]
pub(super) struct Load {
    /// For each node name, the latest sample, and the node's activity between the previous sample
    /// and the latest sample.
    nodes: BTreeMap<String, (Sample, Option<Interval>)>,
    /// The data points for the graphs, newest first.
    pub(super) points: VecDeque<Point>,
}

impl Load {
    pub(super) fn of(&self, node: &str) -> Option<&Interval> {
        self.nodes.get(node)?.1.as_ref()
    }

    /// Records the samples of a report, and adds a data point if any node has a new interval.
    pub(super) fn add(&mut self, report: &Report) {
        let mut before = std::mem::take(&mut self.nodes);
        let mut has_new_interval = false;
        for sample in report.samples() {
            let known = before.remove(&sample.status.node);
            // `at_seconds` comes from a monotonic clock, so a lower value means that the node has
            // restarted. Its counters were then reset, so discard the old sample.
            let entry = match known.filter(|(old, _)| old.at_seconds <= sample.at_seconds) {
                Some((old, interval))
                    if sample.at_seconds - old.at_seconds < INTERVAL_SECONDS_MIN =>
                {
                    (old, interval)
                }
                Some((old, _)) => {
                    has_new_interval = true;
                    (sample.clone(), Some(Interval::between(&old, sample)))
                }
                None => (sample.clone(), None),
            };
            self.nodes.insert(sample.status.node.clone(), entry);
        }
        if has_new_interval {
            let all = || self.nodes.values().filter_map(|(_, interval)| interval.as_ref());
            self.points.push_front(Point {
                requests_per_second: all().map(|node| node.requests_per_second).sum(),
                failures_per_second: all().map(|node| node.failures_per_second).sum(),
                write_p99: p99(all().map(|node| &node.writes)),
                read_p99: p99(all().map(|node| &node.reads)),
            });
            self.points.truncate(POINTS_MAX);
        }
    }
}

impl Interval {
    fn between(old: &Sample, new: &Sample) -> Interval {
        let reads = new.reads.since(&old.reads);
        let writes = new.writes.since(&old.writes);
        let seconds = new.at_seconds - old.at_seconds;
        Interval {
            requests_per_second: (reads.count() + writes.count()) / seconds,
            failures_per_second: new.failures.saturating_sub(old.failures) as f64 / seconds,
            sync_seconds: new.syncs.since(&old.syncs).mean(),
            reads,
            writes,
        }
    }
}

impl Latencies {
    fn count(&self) -> f64 {
        self.buckets.iter().map(|(_, count)| *count as f64).sum()
    }

    pub(super) fn mean(&self) -> Option<f64> {
        (self.count() > 0.0).then(|| self.sum_seconds / self.count())
    }

    /// Returns the histogram of the observations made since `old`.
    fn since(&self, old: &Latencies) -> Latencies {
        let pairs = self.buckets.iter().zip(&old.buckets);
        let buckets =
            pairs.map(|(&(bound, new), &(_, old))| (bound, new.saturating_sub(old))).collect();
        Latencies { buckets, sum_seconds: (self.sum_seconds - old.sum_seconds).max(0.0) }
    }
}

/// Returns the 99th percentile of the merged histograms, in seconds. Like Prometheus, it
/// interpolates linearly within the bucket.
fn p99<'a>(histograms: impl Iterator<Item = &'a Latencies>) -> Option<f64> {
    let mut merged: BTreeMap<u64, f64> = BTreeMap::new();
    for (bound, count) in histograms.flat_map(|histogram| &histogram.buckets) {
        *merged.entry(*bound).or_default() += *count as f64;
    }
    let mut rank = merged.values().sum::<f64>() * 0.99;
    let mut lower = 0.0;
    for (bound, count) in merged {
        let upper = bound as f64 / 1e6;
        if count > 0.0 && rank <= count {
            return Some(lower + (upper - lower) * rank / count);
        }
        rank -= count;
        lower = upper;
    }
    None
}
