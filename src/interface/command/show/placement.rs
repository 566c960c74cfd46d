//! The part of `paxos status` that explains why leadership was transferred to the current leader.

use super::coordination::age;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The reason why the current leader was picked: an operator's request, the preferred zone, or
/// lower latency. If the node became leader for any other reason, such as an ordinary election, the
/// status omits this report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PlacementReport {
    pub leader: String,
    pub age_seconds: u32,
    #[serde(flatten)]
    pub reason: PlacementReason,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum PlacementReason {
    Operator,
    Zone {
        from: String,
    },
    Latency {
        from: String,
        before_seconds: f64,
        after_seconds: f64,
        /// True if `before_seconds` and `after_seconds` are measured request latencies. False if
        /// they are estimated network delays.
        #[serde(default)]
        measured: bool,
        /// Whether this leadership transfer reverted an earlier transfer that had made requests
        /// slower.
        #[serde(default)]
        moved_back: bool,
    },
}

impl fmt::Display for PlacementReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operator => {
                f.write_str("an operator chose it, so it stays leader until the next election")
            }
            Self::Zone { from } => write!(f, "it is in leader.zone, and {from} is not"),
            Self::Latency { from, before_seconds, after_seconds, measured, moved_back } => {
                let before = before_seconds * 1e3;
                let after = after_seconds * 1e3;
                let what = match (moved_back, measured) {
                    (true, _) => "leadership moved back, because its measured request latency was",
                    (false, true) => "the measured request latency is",
                    (false, false) => "the estimated network delay of a request is",
                };
                write!(f, "{what} {after:.0} ms, compared with {before:.0} ms under {from}")
            }
        }
    }
}

impl fmt::Display for PlacementReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PlacementReport { leader, age_seconds, reason } = self;
        write!(f, "{leader} was made leader {} ago: {reason}", age((*age_seconds).into()))
    }
}
