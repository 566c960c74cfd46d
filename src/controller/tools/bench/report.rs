//! The output of `paxos-ctl bench`, as JSON or as plain text that fits in 80 columns.

use super::BenchOptions;
use super::latencies::Latencies;
use super::loops::{Counted, Measured};
use paxos_ssh_interface::wire::error::Failure;
use serde::Serialize;
use std::fmt::Write as _;
use std::time::Duration;

/// Width of the longest histogram bar, which makes the whole line 77 characters wide.
const BAR_MAX: u64 = 40;

/// The results of a benchmark run.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct BenchReport {
    /// The cluster's name.
    pub cluster: String,
    /// The nodes to which the clients initially connected.
    pub nodes: Vec<String>,
    /// The number of clients. Each client has its own connection.
    pub clients: u64,
    /// The target number of requests per second, or null if each client waited for a response
    /// before sending its next request.
    pub rate: Option<u32>,
    /// The number of distinct keys.
    pub keys: u64,
    /// Size of each value.
    pub value_bytes: u64,
    /// The duration of the measurement, excluding warm-up.
    pub measured_seconds: f64,
    /// Whether the benchmark was stopped early.
    pub interrupted: bool,
    /// The number of scheduled requests that were dropped because a client already had 1,024
    /// requests in flight.
    pub unsent: u64,
    /// The results for each request type that was sent.
    pub requests: Vec<RequestReport>,
    /// Benchmark keys that could not be deleted afterwards, or null if cleanup succeeded.
    pub left: Option<LeftKeys>,
}

/// The results for one request type.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct RequestReport {
    /// The request type: `put` or `get`. Gets are linearizable.
    pub kind: String,
    /// The number of successful requests.
    pub answered: u64,
    /// Successful requests per second.
    pub per_second: f64,
    /// Failed requests, grouped by error code.
    pub failed: Vec<FailedRequests>,
    /// The median latency of successful requests.
    pub p50_seconds: f64,
    /// The 90th percentile latency.
    pub p90_seconds: f64,
    /// The 99th percentile latency.
    pub p99_seconds: f64,
    /// The 99.9th percentile latency.
    pub p999_seconds: f64,
    /// The longest latency.
    pub longest_seconds: f64,
    /// The latency histogram of successful requests. Empty buckets are omitted.
    pub histogram: Vec<HistogramRow>,
}

/// Requests that failed with the same error code.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct FailedRequests {
    /// The error code, as listed in the table of exit codes.
    pub code: String,
    /// The number of requests that failed with this code.
    pub count: u64,
    /// The message of the first failure.
    pub message: String,
}

/// One bucket of the latency histogram.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct HistogramRow {
    /// The bucket's upper bound.
    pub up_to_seconds: f64,
    /// The number of requests in the bucket.
    pub count: u64,
}

/// Keys that are still in the cluster.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LeftKeys {
    /// The prefix of the remaining keys.
    pub prefix: String,
    /// Why the keys were not deleted.
    pub reason: String,
    /// How to delete the keys.
    pub hint: String,
}

impl LeftKeys {
    pub(super) fn new(prefix: &str, why: &Failure) -> LeftKeys {
        let hint =
            ctl_hint!("delete them when the cluster is available again: {}", "bench --clean");
        LeftKeys { prefix: prefix.to_owned(), reason: why.message.clone(), hint }
    }

    pub(super) fn message(&self) -> String {
        format!("keys under {} were not deleted: {}", self.prefix, self.reason)
    }
}

impl BenchReport {
    pub(super) fn new(
        cluster: &str,
        nodes: Vec<String>,
        options: &BenchOptions,
        measured: &Measured,
        left: Option<LeftKeys>,
    ) -> BenchReport {
        BenchReport {
            cluster: cluster.to_owned(),
            nodes,
            clients: options.clients as u64,
            rate: options.rate,
            keys: options.keys,
            value_bytes: options.value_bytes as u64,
            measured_seconds: rounded(measured.took.as_secs_f64()),
            interrupted: measured.took < options.length,
            unsent: measured.unsent,
            requests: [("put", &measured.puts), ("get", &measured.gets)]
                .into_iter()
                .filter_map(|(kind, counted)| RequestReport::new(kind, counted, measured.took))
                .collect(),
            left,
        }
    }

    /// Returns the report as text.
    pub fn to_text(&self) -> String {
        let pace = match self.rate {
            None => "each client waits for a response before it sends its next request".to_owned(),
            Some(rate) => format!("{rate} requests per second, timed from their scheduled start"),
        };
        let mut text = format!(
            "cluster {}, {} clients, {:.1} s, {} keys with values of {} bytes\n{pace}\n",
            self.cluster, self.clients, self.measured_seconds, self.keys, self.value_bytes
        );
        self.requests.iter().for_each(|requests| requests.write(&mut text));
        if self.unsent > 0 {
            let _ = write!(
                text,
                "\n{} scheduled requests were never sent, because the cluster did not keep \
                 up;\nlatencies would be higher if they were included\n",
                self.unsent
            );
        }
        if self.interrupted {
            text.push_str("\nstopped early; these results are partial\n");
        }
        if let Some(left) = &self.left {
            let _ = write!(text, "\n{}\nhint: {}\n", left.message(), left.hint);
        }
        text
    }
}

impl RequestReport {
    fn new(kind: &str, counted: &Counted, took: Duration) -> Option<RequestReport> {
        let Counted { latencies, failures } = counted;
        if latencies.count() == 0 && failures.is_empty() {
            return None;
        }
        let failed = failures.iter().map(|(code, (count, failure))| FailedRequests {
            code: (*code).to_owned(),
            count: *count,
            message: failure.message.clone(),
        });
        let within = |percent| latencies.percentile(percent).as_secs_f64();
        Some(RequestReport {
            kind: kind.to_owned(),
            answered: latencies.count(),
            per_second: rounded(latencies.count() as f64 / took.as_secs_f64()),
            failed: failed.collect(),
            p50_seconds: within(50.0),
            p90_seconds: within(90.0),
            p99_seconds: within(99.0),
            p999_seconds: within(99.9),
            longest_seconds: latencies.longest().as_secs_f64(),
            histogram: rows(latencies),
        })
    }

    fn write(&self, text: &mut String) {
        let RequestReport { kind, answered, per_second, .. } = self;
        let _ = writeln!(text, "\n{kind}: {answered} answered, {per_second} per second");
        if *answered > 0 {
            let [p50, p90, p99, p999, longest] = [
                self.p50_seconds,
                self.p90_seconds,
                self.p99_seconds,
                self.p999_seconds,
                self.longest_seconds,
            ]
            .map(readable);
            let _ = write!(
                text,
                "  p50 {p50}  p90 {p90}  p99 {p99}  p99.9 {p999}  longest {longest}\n\n\
                 {:>11} {:>11} {:>11}\n",
                "up to", "requests", "cumulative"
            );
            self.draw(text);
        }
        for FailedRequests { code, count, message } in &self.failed {
            let _ = writeln!(text, "  {count} failed ({code}): {message}");
        }
    }

    fn draw(&self, text: &mut String) {
        let most = self.histogram.iter().map(|row| row.count).max().unwrap_or(1);
        let mut so_far = 0;
        for HistogramRow { up_to_seconds, count } in &self.histogram {
            so_far += count;
            let share = so_far as f64 * 100.0 / self.answered as f64;
            // Round up, so that even a single request gets a bar.
            let bar = "#".repeat((count * BAR_MAX).div_ceil(most) as usize);
            let up_to = readable(*up_to_seconds);
            let _ = writeln!(text, "{up_to:>11} {count:>11} {share:>9.2} %  {bar}");
        }
    }
}

fn rows(latencies: &Latencies) -> Vec<HistogramRow> {
    let row = |(up_to, count): (Duration, u64)| HistogramRow {
        up_to_seconds: up_to.as_secs_f64(),
        count,
    };
    latencies.histogram().into_iter().map(row).collect()
}

/// Rounds to one decimal place.
fn rounded(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

/// Formats a latency with three digits and a unit.
fn readable(seconds: f64) -> String {
    let (number, unit) = if seconds < 1.0 { (seconds * 1e3, "ms") } else { (seconds, "s") };
    match number {
        ..10.0 => format!("{number:.2} {unit}"),
        ..100.0 => format!("{number:.1} {unit}"),
        _ => format!("{number:.0} {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_interface::wire::error::Code;

    fn report(rate: Option<u32>, took: u64) -> BenchReport {
        let mut measured = Measured { took: Duration::from_secs(took), ..Measured::default() };
        // 900 requests take 1 to 900 µs, 99 take 1.5 to 10 ms, and one takes 2 s.
        let micros = (1..=900).chain((15..=113).map(|n| n * 90 + 150)).chain([2_000_000]);
        micros.for_each(|micros| measured.puts.latencies.add(Duration::from_micros(micros)));
        let busy = Failure::new(Code::Busy, "too much to do", "try again");
        measured.puts.failures.insert(Code::Busy.name(), (7, busy));
        let options = BenchOptions {
            clients: 16,
            puts_percent: 100,
            rate,
            length: Duration::from_secs(10),
            value_bytes: 256,
            keys: 1000,
        };
        let left = LeftKeys::new("_bench/1/", &Failure::new(Code::NoQuorum, "no leader", "wait"));
        let left = rate.map(|_| left);
        BenchReport::new("local", vec!["node1".to_owned()], &options, &measured, left)
    }

    #[test]
    fn people_see_percentiles_and_a_histogram_in_80_columns() {
        let text = report(None, 10).to_text();
        assert!(text.contains("put: 1000 answered, 100 per second\n  p50 0.50 ms  p90 0.90 ms"));
        assert!(text.contains("longest 2.00 s\n"), "{text}");
        assert!(text.contains("\n    1.00 ms         197     90.00 %  "), "{text}");
        assert!(text.contains("\n     2.00 s           1    100.00 %  #\n"), "{text}");
        assert!(text.contains("7 failed (busy): too much to do"), "{text}");
        assert!(!text.contains("get:") && !text.contains("stopped early"), "{text}");
        let widest = text.lines().map(|line| line.chars().count()).max();
        assert!(widest <= Some(80) && text.is_ascii(), "{widest:?}\n{text}");
    }

    #[test]
    fn programs_see_the_same_with_units_in_the_names() {
        let report = report(Some(100), 4);
        let json = serde_json::json!(report);
        let puts = &json["requests"][0];
        assert_eq!((&puts["kind"], &puts["per_second"]), (&"put".into(), &250.0.into()));
        assert_eq!((&puts["p50_seconds"], &json["rate"]), (&0.000_501.into(), &100.into()));
        assert_eq!(puts["failed"][0]["code"], "busy");
        assert_eq!((json["interrupted"].as_bool(), json["requests"].get(1)), (Some(true), None));
        let rows = puts["histogram"].as_array().unwrap();
        let sum: u64 = rows.iter().filter_map(|row| row["count"].as_u64()).sum();
        assert_eq!(sum, 1000);
        let text = report.to_text();
        assert!(text.contains("stopped early") && text.contains("_bench/1/"), "{text}");
        assert!(text.contains("paxos-ctl bench --clean"), "{text}");
    }

    #[test]
    fn latencies_are_written_with_three_digits() {
        let found = [0.000_05, 0.003_274, 0.0153, 0.131, 1.31, 12.0].map(readable);
        assert_eq!(found, ["0.05 ms", "3.27 ms", "15.3 ms", "131 ms", "1.31 s", "12.0 s"]);
    }
}
