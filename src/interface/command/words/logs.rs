//! Parses the options of `paxos logs`, which shows a node's log file or its protocol events.

use super::grammar::Sorted;
use super::request::parse_number;
use crate::wire::error::Failure;

/// The default value of `--lines`. This many lines fill a few terminal screens.
pub const LOG_LINES_DEFAULT: usize = 100;

/// The maximum of `--lines`. It equals the number of protocol events that a node keeps in memory.
pub const LOG_LINES_MAX: usize = 32_768;

/// The maximum length of the `--grep` text.
pub const GREP_BYTES_MAX: usize = 256;

/// The options of `paxos logs`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogQuery {
    /// The number of lines to show, counted from the end of the log.
    pub lines: usize,
    /// Whether to show recorded protocol events instead of the log file.
    pub protocol: bool,
    /// If set, only lines that contain this text are shown.
    pub grep: Option<String>,
    /// Whether to keep streaming new lines until the client disconnects.
    pub follow: bool,
    /// The name of the node whose log is requested, if the user specified one.
    pub node: Option<String>,
}

impl Default for LogQuery {
    fn default() -> LogQuery {
        LogQuery {
            lines: LOG_LINES_DEFAULT,
            protocol: false,
            grep: None,
            follow: false,
            node: None,
        }
    }
}

impl LogQuery {
    /// Returns whether `line` passes the `--grep` filter, ignoring ASCII case.
    pub fn wants(&self, line: &str) -> bool {
        let Some(text) = self.grep.as_ref().filter(|text| !text.is_empty()) else { return true };
        line.as_bytes().windows(text.len()).any(|part| part.eq_ignore_ascii_case(text.as_bytes()))
    }
}

pub(crate) fn parse(sorted: &Sorted) -> Result<LogQuery, Failure> {
    let text = |flag: &str| match sorted.value(flag).map(std::str::from_utf8) {
        None => Ok(None),
        Some(Ok(text)) if (1..=GREP_BYTES_MAX).contains(&text.len()) => Ok(Some(text.to_owned())),
        Some(_) => Err(Failure::usage(
            format!("the value of {flag} must be text of 1 to {GREP_BYTES_MAX} bytes"),
            "use a shorter value, in UTF-8",
        )),
    };
    Ok(LogQuery {
        lines: parse_number(sorted, "--lines", 1, LOG_LINES_MAX as u64)?
            .map_or(LOG_LINES_DEFAULT, |lines| lines as usize),
        protocol: sorted.has("--protocol"),
        grep: text("--grep")?,
        follow: sorted.has("--follow"),
        node: text("--node")?,
    })
}
