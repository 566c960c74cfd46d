//! The client history, stored as one line of JSON per request, and its summary statistics.
//!
//! Times are in microseconds since recording began, on one monotonic clock. A write without an end
//! time has an unknown outcome. A read without a response is not recorded.

use crate::linearizable::{Event, Operation};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// An operation and, once it has completed, its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "asked")]
pub enum Call {
    /// A read, with the value that it returned.
    Get { found: Option<String> },
    /// An unconditional write.
    Put { value: String },
    /// A compare-and-swap. If `expected` is `None`, the key must be absent.
    PutIf {
        #[serde(rename = "holds")]
        expected: Option<String>,
        value: String,
        #[serde(rename = "told")]
        succeeded: Option<bool>,
    },
}

/// One line of the history: a request and its response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The client's name.
    pub client: String,
    pub key: String,
    #[serde(flatten)]
    pub call: Call,
    pub begun: u64,
    /// When the response arrived, or `None` if it never did.
    pub ended: Option<u64>,
    /// The number of retries, on any node.
    #[serde(default, rename = "again")]
    pub retries: u32,
    /// Why the request was retried or abandoned.
    #[serde(default, rename = "trouble")]
    pub last_error: Option<String>,
}

impl Entry {
    fn is_write(&self) -> bool {
        !matches!(self.call, Call::Get { .. })
    }
}

/// Parses a recorded history.
///
/// # Panics
/// If a line is invalid. The message includes the line number.
pub fn parse(text: &str) -> Vec<Entry> {
    let parse_entry = |(index, json): (usize, &str)| {
        serde_json::from_str(json).unwrap_or_else(|error| panic!("line {}: {error}", index + 1))
    };
    text.lines().enumerate().map(parse_entry).collect()
}

/// Converts the history to the input of the linearizability checker.
pub fn events(entries: &[Entry]) -> Vec<Event> {
    let origin = Instant::now();
    let instant = |micros| origin + Duration::from_micros(micros);
    let event = |entry: &Entry| Event {
        key: entry.key.clone(),
        operation: match entry.call.clone() {
            Call::Get { found } => Operation::Read(found),
            Call::Put { value } => Operation::Write(value),
            Call::PutIf { expected, value, succeeded } => {
                Operation::WriteIf { expected, value, succeeded }
            }
        },
        begun: instant(entry.begun),
        ended: entry.ended.map(instant),
    };
    entries.iter().map(event).collect()
}

/// Statistics of a history.
#[derive(Debug, Default, PartialEq)]
pub struct Summary {
    /// The number of acknowledged writes.
    pub acknowledged: usize,
    /// The number of writes that never got a response.
    pub failed: usize,
    pub reads: usize,
    /// The number of writes that were retried.
    pub retried: usize,
    /// The longest time between two acknowledged writes of one client, in seconds.
    pub client_pause: f64,
    /// The client that had this pause.
    pub paused_client: String,
    /// The longest time in which no client had a write acknowledged, in seconds.
    pub cluster_pause: f64,
}

/// Computes the statistics of a history.
pub fn summary(entries: &[Entry]) -> Summary {
    let mut summary = Summary::default();
    let mut last_acknowledged: BTreeMap<&str, u64> = BTreeMap::new();
    for entry in entries {
        match (entry.is_write(), entry.ended) {
            (false, _) => summary.reads += 1,
            (true, None) => summary.failed += 1,
            (true, Some(ended)) => {
                summary.acknowledged += 1;
                summary.retried += usize::from(entry.retries > 0);
                let previous = last_acknowledged.insert(&entry.client, ended).unwrap_or(ended);
                let pause = ended.saturating_sub(previous) as f64 / 1e6;
                if pause > summary.client_pause {
                    summary.client_pause = pause;
                    summary.paused_client.clone_from(&entry.client);
                }
            }
        }
    }
    let mut ends: Vec<u64> =
        entries.iter().filter(|entry| entry.is_write()).filter_map(|entry| entry.ended).collect();
    ends.sort_unstable();
    let gaps = ends.windows(2).map(|pair| pair[1] - pair[0]);
    summary.cluster_pause = gaps.max().unwrap_or(0) as f64 / 1e6;
    summary
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(client: &str, call: Call, begun: u64, ended: Option<u64>) -> Entry {
        let (client, key) = (client.to_owned(), "k".to_owned());
        Entry { client, key, call, begun, ended, retries: 0, last_error: None }
    }

    #[test]
    fn a_record_is_read_back_as_it_was_written() {
        let value = "v1".to_owned();
        let entries = [
            entry("a", Call::Get { found: None }, 1, Some(2)),
            entry("b", Call::Put { value: value.clone() }, 1, None),
            entry("c", Call::PutIf { expected: None, value, succeeded: Some(true) }, 3, Some(9)),
        ];
        let text: Vec<String> =
            entries.iter().map(|entry| serde_json::to_string(entry).unwrap()).collect();
        assert_eq!(parse(&text.join("\n")), entries);
        let events = events(&entries);
        assert_eq!(events[0].ended.unwrap() - events[0].begun, Duration::from_micros(1));
        assert_eq!((events[1].ended, &events[1].operation), (None, &Operation::Write("v1".into())));
    }

    #[test]
    fn pauses_are_measured_for_each_client() {
        let put = |client, ended| entry(client, Call::Put { value: "v".to_owned() }, 0, ended);
        let second = 1_000_000;
        let entries = [
            put("a", Some(second)),
            put("b", Some(2 * second)),
            put("a", Some(4 * second)),
            put("b", None),
            entry("b", Call::Get { found: None }, 0, Some(9 * second)),
        ];
        let summary = summary(&entries);
        assert_eq!((summary.acknowledged, summary.failed, summary.reads), (3, 1, 1));
        assert_eq!((summary.client_pause, summary.paused_client.as_str()), (3.0, "a"));
        assert_eq!(summary.cluster_pause, 2.0);
    }
}
