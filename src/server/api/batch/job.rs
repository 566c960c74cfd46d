//! Parses one input line of `paxos batch` into a request.

use super::lines::InputLine;
use crate::api::load::size;
use crate::files::encoding;
use crate::wire::error::{Code, Failure};
use crate::wire::show::answer::LineId;
use crate::wire::words::line::{self, ParsedCommand};
use crate::wire::words::request::{self, LINE_BYTES_MAX, Verb};
use crate::wire::words::txn::encoding_failure;
use std::time::Duration;

/// The options of a batch.
#[derive(Debug, Clone, Copy)]
pub(in crate::api) struct BatchOptions {
    /// The maximum number of concurrent requests.
    pub(in crate::api) window: usize,
    /// Whether to treat the input as raw bytes, even if it starts with a byte-order mark.
    pub(in crate::api) raw: bool,
    /// The timeout for lines that do not specify one.
    pub(in crate::api) timeout: Duration,
}

/// A parsed line that needs a response.
pub(super) struct Job {
    pub(super) id: LineId,
    pub(super) request: Result<ParsedCommand, Failure>,
    /// Whether the request has already passed the checks against the request limits and against the
    /// client's permissions.
    pub(super) is_admitted: bool,
    /// The text of the line if the request is a read, and `None` otherwise. When memory is short,
    /// the batch may discard a read's response that is still waiting to be sent. It later uses this
    /// text to run the read again.
    pub(super) read: Option<Vec<u8>>,
    /// The approximate memory used by the line and its parsed request.
    pub(super) bytes: usize,
}

impl Job {
    /// Parses a line. Returns `None` for a line that needs no response, such as an empty line.
    pub(super) fn new(line: InputLine, options: BatchOptions) -> Option<Job> {
        let number = LineId::Number(line.number);
        if line.is_truncated {
            let id = request::split_id(&line.bytes).ok().and_then(|(id, _)| id);
            let id = id.map_or(number, LineId::Given);
            let message = format!("the line has more than {LINE_BYTES_MAX} bytes");
            let hint = "write large values one at a time: `paxos put KEY - < FILE`";
            return Some(Job::of(id, Err(Failure::new(Code::TooLarge, message, hint)), line.bytes));
        }
        let (id, request) = line::parse_batch_entry(&line.bytes, options.timeout)?;
        let is_text = line.is_text && !options.raw;
        let request = match is_text.then(|| encoding::check(&line.bytes, line.number)) {
            Some(Err(error)) => {
                let message = format!(
                    "{error}; the input is treated as text because it begins with a byte-order mark"
                );
                let hint = "save the file as UTF-8, or send its bytes as they are: `paxos batch \
                            --raw`";
                Err(Failure::usage(message, hint))
            }
            _ => encoding::check_start(&line.bytes).map_err(encoding_failure).and(request),
        };
        Some(Job::of(id.map_or(number, LineId::Given), request, line.bytes))
    }

    fn of(id: LineId, request: Result<ParsedCommand, Failure>, line: Vec<u8>) -> Job {
        // `parts` is the memory that the parsed request needs in addition to the line.
        let (parts, is_read) = match request.as_ref().map(|request| &request.verb) {
            Ok(Verb::Data(args)) => {
                (size::of_parts(&args.client_request.request), !args.client_request.writes())
            }
            Ok(Verb::Status | Verb::Metrics(_) | Verb::Logs(_)) => (0, true),
            _ => (0, false),
        };
        let (bytes, read) = (line.len() + parts, is_read.then_some(line));
        Job { id, request, is_admitted: false, read, bytes }
    }
}
