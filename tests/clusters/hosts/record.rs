//! The client history, stored as one line of JSON per request, and its summary statistics.
//!
//! Times are in microseconds since recording began, on one monotonic clock. A write without an end
//! time has an unknown outcome. A read without a response is not recorded.

use crate::linearizable::{Event, Operation};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// An operation and its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "asked")]
pub enum Asked {
    /// A read, with the value that it returned.
    Get { found: Option<String> },
    /// An unconditional write.
    Put { value: String },
    /// A compare-and-swap that expects `holds` (`None`: no key). `told` is whether it succeeded.
    PutIf { holds: Option<String>, value: String, told: Option<bool> },
}

/// A request and its response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The client's name.
    pub client: String,
    pub key: String,
    #[serde(flatten)]
    pub asked: Asked,
    pub begun: u64,
    /// When the response arrived, or `None` if it never did.
    pub ended: Option<u64>,
    /// The number of retries, on any node.
    #[serde(default)]
    pub again: u32,
    /// Why the request was retried or abandoned.
    #[serde(default)]
    pub trouble: Option<String>,
}

impl Line {
    fn is_write(&self) -> bool {
        !matches!(self.asked, Asked::Get { .. })
    }
}

/// Parses a recorded history.
///
/// # Panics
/// If a line is invalid. The message includes the line number.
pub fn parse(text: &str) -> Vec<Line> {
    let line = |(at, line): (usize, &str)| {
        serde_json::from_str(line).unwrap_or_else(|error| panic!("line {}: {error}", at + 1))
    };
    text.lines().enumerate().map(line).collect()
}

/// Converts the history to the input of the linearizability checker.
pub fn events(lines: &[Line]) -> Vec<Event> {
    let origin = Instant::now();
    let at = |micros| origin + Duration::from_micros(micros);
    let event = |line: &Line| Event {
        key: line.key.clone(),
        operation: match line.asked.clone() {
            Asked::Get { found } => Operation::Read(found),
            Asked::Put { value } => Operation::Write(value),
            Asked::PutIf { holds, value, told } => Operation::WriteIf { holds, value, told },
        },
        begun: at(line.begun),
        ended: line.ended.map(at),
    };
    lines.iter().map(event).collect()
}

/// Statistics of a history.
#[derive(Debug, Default, PartialEq)]
pub struct Summary {
    pub acknowledged: usize,
    pub failed: usize,
    pub reads: usize,
    /// The number of writes that were retried.
    pub again: usize,
    /// The longest time that a client was without an acknowledged write, and which client.
    pub pause: (f64, String),
    /// The longest time in which no client had a write acknowledged, in seconds.
    pub standstill: f64,
}

/// Computes the statistics of a history.
pub fn summary(lines: &[Line]) -> Summary {
    let mut summary = Summary::default();
    let mut last: BTreeMap<&str, u64> = BTreeMap::new();
    for line in lines {
        match (line.is_write(), line.ended) {
            (false, _) => summary.reads += 1,
            (true, None) => summary.failed += 1,
            (true, Some(ended)) => {
                summary.acknowledged += 1;
                summary.again += usize::from(line.again > 0);
                let before = last.insert(&line.client, ended).unwrap_or(ended);
                let pause = ended.saturating_sub(before) as f64 / 1e6;
                if pause > summary.pause.0 {
                    summary.pause = (pause, line.client.clone());
                }
            }
        }
    }
    let mut ends: Vec<u64> =
        lines.iter().filter(|l| l.is_write()).filter_map(|l| l.ended).collect();
    ends.sort_unstable();
    let gaps = ends.windows(2).map(|pair| pair[1] - pair[0]);
    summary.standstill = gaps.max().unwrap_or(0) as f64 / 1e6;
    summary
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(client: &str, asked: Asked, begun: u64, ended: Option<u64>) -> Line {
        let (client, key) = (client.to_owned(), "k".to_owned());
        Line { client, key, asked, begun, ended, again: 0, trouble: None }
    }

    #[test]
    fn a_record_is_read_back_as_it_was_written() {
        let value = "v1".to_owned();
        let lines = [
            line("a", Asked::Get { found: None }, 1, Some(2)),
            line("b", Asked::Put { value: value.clone() }, 1, None),
            line("c", Asked::PutIf { holds: None, value, told: Some(true) }, 3, Some(9)),
        ];
        let text: Vec<String> =
            lines.iter().map(|line| serde_json::to_string(line).unwrap()).collect();
        assert_eq!(parse(&text.join("\n")), lines);
        let events = events(&lines);
        assert_eq!(events[0].ended.unwrap() - events[0].begun, Duration::from_micros(1));
        assert_eq!((events[1].ended, &events[1].operation), (None, &Operation::Write("v1".into())));
    }

    #[test]
    fn pauses_are_measured_for_each_client() {
        let put = |client, ended| line(client, Asked::Put { value: "v".to_owned() }, 0, ended);
        let second = 1_000_000;
        let lines = [
            put("a", Some(second)),
            put("b", Some(2 * second)),
            put("a", Some(4 * second)),
            put("b", None),
            line("b", Asked::Get { found: None }, 0, Some(9 * second)),
        ];
        let summary = summary(&lines);
        assert_eq!((summary.acknowledged, summary.failed, summary.reads), (3, 1, 1));
        assert_eq!(summary.pause, (3.0, "a".to_owned()));
        assert_eq!(summary.standstill, 2.0);
    }
}
