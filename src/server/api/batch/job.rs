//! Parses one input line of `paxos batch` into a request.

use super::lines::InputLine;
use crate::api::access::Access;
use crate::api::executor::Executor;
use crate::api::load::size;
use crate::api::node::Backend;
use paxos_ssh_interface::command::show::answer::LineId;
use paxos_ssh_interface::command::words::line::{self, ParsedCommand};
use paxos_ssh_interface::command::words::request::{self, LINE_BYTES_MAX, Verb};
use paxos_ssh_interface::command::words::txn::{
    at, deletes, encoding_failure, unterminated_removal,
};
use paxos_ssh_interface::files::encoding;
use paxos_ssh_interface::wire::client_request::{ClientRequest, Request};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::Duration;

/// The options of a batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchOptions {
    /// The maximum number of concurrent requests.
    pub(crate) window: usize,
    /// Whether to treat the input as raw bytes, even if it starts with a byte-order mark.
    pub(crate) raw: bool,
    /// The timeout for lines that do not specify one.
    pub(crate) timeout: Duration,
}

/// A parsed line that needs a response.
pub(crate) struct Job {
    pub(crate) id: LineId,
    pub(crate) request: Result<ParsedCommand, Failure>,
    /// The text of the line if the request is a read, so that the read can be repeated.
    pub(super) read: Option<Vec<u8>>,
    /// The approximate memory used by the line and its parsed request.
    pub(crate) bytes: usize,
    /// Set if the line shows that the input is damaged or in the wrong format. The batch then ends
    /// with this error, because the following lines may not be what the user meant to run.
    pub(crate) input_failure: Option<Box<Failure>>,
}

impl Job {
    /// Parses a line, and checks a data request against the limits and the client's permissions.
    /// Returns `None` for a line that needs no response, such as an empty line.
    pub(super) fn new(
        line: InputLine,
        options: BatchOptions,
        executor: &Executor<impl Backend>,
        access: &Access,
    ) -> Option<Job> {
        Job::parse(line, options, |request| executor.admit_counted(access, request))
    }

    /// Like [`Job::new`], but checks a data request with `admit`.
    pub(crate) fn parse(
        line: InputLine,
        options: BatchOptions,
        admit: impl FnOnce(&ClientRequest) -> Result<(), Failure>,
    ) -> Option<Job> {
        let (id, mut request) = if line.is_truncated {
            let id = request::split_id(&line.bytes).ok().and_then(|(id, _)| id);
            let message = format!("the line has more than {LINE_BYTES_MAX} bytes");
            let hint = "write large values one at a time: `paxos put KEY - < FILE`";
            (id, Err(Failure::new(Code::TooLarge, message, hint)))
        } else {
            line::parse_batch_entry(&line.bytes, options.timeout)?
        };
        let id = id.map_or(LineId::Number(line.number), LineId::Given);
        let mut input_failure = None;
        if let Err(failure) = check_input(&line, &request) {
            let context = format!("line {} was not run, and ends the batch", line.number);
            input_failure = Some(Box::new(at(&context, failure.clone())));
            request = Err(failure);
        } else if let Ok(ParsedCommand { verb: Verb::Data(args), .. }) = &request
            && let Err(failure) = admit(&args.client_request)
        {
            request = Err(failure);
        }
        // `parts` is the memory that the parsed request needs in addition to the line.
        let (parts, is_read) = match request.as_ref().map(|request| &request.verb) {
            Ok(Verb::Data(args)) => {
                (size::of_parts(&args.client_request.request), !args.client_request.writes())
            }
            Ok(Verb::Status | Verb::Metrics(_) | Verb::Logs(_)) => (0, true),
            _ => (0, false),
        };
        let bytes = line.bytes.len() + parts;
        let read = is_read.then_some(line.bytes);
        Some(Job { id, request, read, bytes, input_failure })
    }
}

/// Rejects a line that has the wrong encoding or line endings, a line that cannot be split into
/// words, and a removal that may be cut off.
fn check_input(line: &InputLine, request: &Result<ParsedCommand, Failure>) -> Result<(), Failure> {
    encoding::check_start(&line.bytes).map_err(encoding_failure)?;
    if line.is_text
        && !line.is_truncated
        && let Err(error) = encoding::check(&line.bytes, line.number)
    {
        let message = format!(
            "{error}; the input is treated as text because it begins with a byte-order mark"
        );
        let hint = "save the file as UTF-8, or send its bytes as they are: `paxos batch --raw`";
        return Err(Failure::usage(message, hint));
    }
    match request {
        Err(failure) if has_carriage_returns_as_line_ends(line, failure) => {
            let hint = "save the file with Unix or Windows line endings";
            Err(Failure::new(failure.code, failure.message.clone(), hint))
        }
        // A missing quote may have swallowed other requests, or the input may have been cut off.
        Err(failure) if line.has_quoted_feeds || line.is_unterminated => Err(failure.clone()),
        Err(failure) if line.is_truncated || !line::can_split(&line.bytes) => Err(failure.clone()),
        Ok(command) if line.is_unterminated && removes(&command.verb) => {
            Err(unterminated_removal())
        }
        _ => Ok(()),
    }
}

/// Returns whether a failed line seems to be a whole file with CR-only line endings. A quoted value
/// may also contain a carriage return, so the line must be malformed or too long as well.
fn has_carriage_returns_as_line_ends(line: &InputLine, failure: &Failure) -> bool {
    (failure.code == Code::Usage || line.is_truncated) && line.bytes.trim_ascii().contains(&b'\r')
}

/// Returns whether a command may remove keys, leases, history or a member.
fn removes(verb: &Verb) -> bool {
    match verb {
        Verb::Data(command) => match &command.client_request.request {
            Request::Txn { txn, .. } => deletes(txn),
            request => matches!(
                request,
                Request::Delete { .. }
                    | Request::DeleteRange(_)
                    | Request::RevokeLease(_)
                    | Request::Compact(_)
            ),
        },
        other => matches!(other, Verb::ChangeMembers(_)),
    }
}
