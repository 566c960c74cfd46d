//! Compares the measured latency of requests before and after a change of leader.
//!
//! Each node compares its own requests. It measures reads, plain writes and expensive writes
//! separately, so that a change in the mix of requests does not look like a change in latency.
//!
//! The node samples the mean latency about once a second, and takes the median of one minute's
//! samples. The median is not affected by short bursts, or by the pause during a leadership
//! transfer.

use crate::formats::peer::sites::Comparison;
use crate::node::requests::latencies::RequestStats;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::collections::VecDeque;
use std::time::Duration;

/// The length of each of the two periods that are compared: the last period under the previous
/// leader, and the most recent period under the current leader.
pub(super) const COMPARED_PERIOD: Duration = Duration::from_secs(60);

/// The maximum number of samples in a period. There is about one per second.
const SAMPLES_MAX: usize = 64;

/// A period is compared only if it has at least this many samples. Samples without a measured
/// latency, such as those from idle seconds, do not count.
const SAMPLES_MIN: usize = 3;

/// The requests of one kind during one sampling interval.
struct Sample {
    when: Duration,
    requests: u64,
    mean: Option<Duration>,
}

/// The history of one kind of request.
#[derive(Default)]
struct Series {
    /// The samples under the current leader, newest first.
    samples: VecDeque<Sample>,
    /// The number of requests and their median latency in the last period under the previous
    /// leader.
    before: Option<(u64, Duration)>,
}

impl Series {
    /// Returns the number of requests in the last period, and their typical latency.
    fn summary(&self, now: Duration) -> Option<(u64, Duration)> {
        let recent = || self.samples.iter().filter(|it| now < it.when + COMPARED_PERIOD);
        let requests: u64 = recent().map(|it| it.requests).sum();
        let mut means: Vec<Duration> = recent().filter_map(|it| it.mean).collect();
        means.sort_unstable();
        (requests > 0 && means.len() >= SAMPLES_MIN).then(|| (requests, means[means.len() / 2]))
    }
}

/// The latency of this node's requests under the current and the previous leader.
#[derive(Default)]
pub(super) struct LatencyHistory {
    leader: Option<NodeId>,
    /// The series for plain writes, expensive writes and reads, in that order.
    by_kind: [Series; 3],
}

impl LatencyHistory {
    /// Adds a sample with the requests since the previous call.
    pub(super) fn add(&mut self, leader: NodeId, arrived: &RequestStats, now: Duration) {
        let is_new_leader = self.leader.replace(leader) != Some(leader);
        let expensive = &arrived.expensive_write_times;
        let kinds = [
            (arrived.writes.saturating_sub(expensive.count()), &arrived.write_times),
            (expensive.count(), expensive),
            (arrived.reads, &arrived.read_times),
        ];
        for (series, (requests, times)) in self.by_kind.iter_mut().zip(kinds) {
            // The first sample after a change covers both leaders, so it is discarded.
            if is_new_leader {
                *series = Series { before: series.summary(now), samples: VecDeque::new() };
            } else {
                series.samples.truncate(SAMPLES_MAX - 1);
                series.samples.push_front(Sample { when: now, requests, mean: times.mean() });
            }
        }
    }

    /// Compares the latency under the previous leader with that under the current leader. Only the
    /// kinds of request that were measured under both leaders are included. Returns `None` if there
    /// is no such kind.
    pub(super) fn comparison(&self, now: Duration) -> Option<Comparison> {
        combined(self.by_kind.iter().filter_map(|series| {
            let (requests, before) = series.before?;
            let (_, after) = series.summary(now)?;
            Some(Comparison { requests, before, after })
        }))
    }
}

/// Returns the mean of several comparisons, each weighted by its number of requests.
pub(super) fn combined(parts: impl Iterator<Item = Comparison>) -> Option<Comparison> {
    let mut requests = 0_u128;
    let mut before = 0;
    let mut after = 0;
    for part in parts {
        let weight = u128::from(part.requests);
        requests += weight;
        before += weight * part.before.as_micros();
        after += weight * part.after.as_micros();
    }
    let mean = |total: u128| Some(Duration::from_micros(total.checked_div(requests)? as u64));
    Some(Comparison { requests: requests as u64, before: mean(before)?, after: mean(after)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_different_mix_of_requests_and_a_short_burst_change_nothing() {
        let mut history = LatencyHistory::default();
        for second in 0..120 {
            let (leader, writes, reads) = if second < 60 { (1, 1, 9) } else { (2, 900, 1) };
            let mut arrived = RequestStats { writes, reads, ..RequestStats::default() };
            let is_burst = (70..90).contains(&second);
            arrived.write_times.add(Duration::from_millis(if is_burst { 900 } else { 110 }));
            arrived.read_times.add(Duration::from_millis(10));
            history.add(NodeId(leader), &arrived, Duration::from_secs(second));
        }
        let found = history.comparison(Duration::from_secs(120)).unwrap();
        assert_eq!([found.before, found.after], [Duration::from_millis(20); 2]);
    }

    #[test]
    fn expensive_writes_are_compared_only_with_each_other() {
        for (first_expensive, expected) in [(0, Some([200, 400])), (60, None)] {
            let mut history = LatencyHistory::default();
            for second in 0..120 {
                let (leader, millis) = if second < 60 { (1, 200) } else { (2, 400) };
                let mut arrived = RequestStats { writes: 1, ..RequestStats::default() };
                let times = if second < first_expensive {
                    &mut arrived.write_times
                } else {
                    &mut arrived.expensive_write_times
                };
                times.add(Duration::from_millis(millis));
                history.add(NodeId(leader), &arrived, Duration::from_secs(second));
            }
            let found = history.comparison(Duration::from_secs(120));
            assert_eq!(found.map(|it| [it.before.as_millis(), it.after.as_millis()]), expected);
        }
    }
}
