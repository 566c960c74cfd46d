//! Keeps `wire::request` compatible with the public API of earlier releases. This module converts
//! in both directions between `paxos` command lines and the [`Verb`] type of those releases, which
//! represents a subcommand with its arguments.

use super::wire_rpc::Call;
pub use super::wire_verb::{
    ConfigVerb, Consistency, Format, MetricsFormat, SnapshotVerb, ValueSource, Verb,
};
use crate::released::wire_failure::{Code, Failure};
use crate::store::command::{Condition, VALUE_BYTES_MAX};
use crate::wire::client_request::ClientRequest;
use crate::wire::words::line::{ParsedCommand, parse_args, parse_batch_entry, parse_command_line};
pub use crate::wire::words::request::{
    BATCH_WINDOW_MAX, ID_BYTES_MAX, LINE_BYTES_MAX, LIST_ANSWER_BYTES_MAX, LIST_LIMIT_MAX,
    TIMEOUT_DEFAULT, TIMEOUT_MAX,
};
use crate::wire::words::spelling::{self, ArgsBuilder};
use crate::wire::words::{request, verb};
use std::time::Duration;

/// A well-formed request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The subcommand and its arguments.
    pub verb: Verb,
    /// The request's timeout.
    pub timeout: Duration,
    /// The output format, or `None` if the command line does not specify it.
    pub format: Option<Format>,
}

/// One line of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchLine {
    /// The id from the line's optional `@ID` prefix.
    pub id: Option<String>,
    /// The parsed request, or the parse error.
    pub request: Result<Request, Failure>,
}

impl Request {
    /// Converts the request to command-line arguments, which the `paxos` command sends to a node.
    /// This is the inverse of [`parse`].
    ///
    /// The value of a `put` becomes one of the arguments. To send the value on standard input
    /// instead, set the verb's `value` field to [`ValueSource::Stdin`] before calling this method.
    pub fn to_words(&self) -> Vec<Vec<u8>> {
        [spelling::common_flags(self.timeout, self.format), args_of(&self.verb)].concat()
    }

    /// Returns the whole command line to send over SSH.
    pub fn to_line(&self) -> Vec<u8> {
        spelling::line(&self.to_words())
    }
}

fn args_of(verb: &Verb) -> Vec<Vec<u8>> {
    let mut words = ArgsBuilder(vec![verb.name().into()]);
    match verb {
        Verb::Put { key, value, condition, request_id } => {
            write(&mut words, condition, request_id.as_deref());
            words.arg(b"--");
            words.arg(key);
            match value {
                ValueSource::Given(value) => words.arg(value),
                ValueSource::Stdin => words.arg(b"-"),
            }
        }
        Verb::Delete { key, condition, request_id } => {
            write(&mut words, condition, request_id.as_deref());
            words.arg(b"--");
            words.arg(key);
        }
        Verb::Get { key, raw, consistency } => {
            words.switch("--raw", *raw);
            words.consistency(*consistency);
            words.arg(b"--");
            words.arg(key);
        }
        Verb::List { prefix, after, limit, keys_only, consistency } => {
            if let Some(after) = after {
                words.option("--after", after);
            }
            if let Some(limit) = limit {
                words.option("--limit", limit.to_string().as_bytes());
            }
            words.switch("--keys-only", *keys_only);
            words.consistency(*consistency);
            words.arg(b"--");
            words.arg(prefix);
        }
        other => {
            return other.clone().into_node_verb().iter().flat_map(spelling::of_verb).collect();
        }
    }
    words.0
}

fn write(words: &mut ArgsBuilder, condition: &Condition, request_id: Option<&str>) {
    match condition {
        Condition::Always => {}
        // Revision 0 means "the key does not exist", for both `put` and `delete`.
        Condition::Absent => words.option("--if-revision", b"0"),
        Condition::Value(value) => words.option("--if-value", value),
        Condition::Revision(revision) => {
            words.option("--if-revision", revision.to_string().as_bytes());
        }
    }
    if let Some(id) = request_id {
        words.option("--request-id", id.as_bytes());
    }
}

/// Checks the length of a value.
///
/// # Errors
/// Returns `too_large` if the value exceeds the limit.
pub fn check_value_length(bytes: usize) -> Result<(), Failure> {
    if bytes <= VALUE_BYTES_MAX { Ok(()) } else { Err(value_too_large(&bytes.to_string())) }
}

/// Returns the error for an oversized value. `bytes` is the value's size, formatted for the
/// message.
pub fn value_too_large(bytes: &str) -> Failure {
    let message = format!("the value has {bytes} bytes, more than {VALUE_BYTES_MAX}");
    Failure::new(Code::TooLarge, message, "split it over several keys, or store where it is kept")
}

/// Checks that the length of a key is within the limit.
pub fn check_key_length(bytes: usize) -> Result<(), Failure> {
    Ok(request::check_key_length(bytes)?)
}

/// Parses a duration such as `5s`, `500ms` or `1m30s`. A plain number such as `5` or `0.5` means
/// seconds.
pub fn parse_timeout(word: &[u8]) -> Result<Duration, Failure> {
    Ok(request::parse_timeout(word)?)
}

/// Splits a batch line into its optional `@ID` prefix and the rest of the line.
pub fn split_id(line: &[u8]) -> Result<(Option<String>, &[u8]), Failure> {
    Ok(request::split_id(line)?)
}

fn newer() -> Failure {
    Failure::usage("the type Verb cannot represent this newer request", "use the Client")
}

/// Converts a request to the released `Verb` type. Fails if that type cannot represent the request.
pub fn verb_of(asked: ClientRequest, raw: bool) -> Result<Verb, Failure> {
    Ok(match Call::of(asked).ok_or_else(newer)? {
        Call::Put { key, value, condition, request_id } => {
            check_value_length(value.len())?;
            Verb::Put { key, value: ValueSource::Given(value), condition, request_id }
        }
        Call::Delete { key, condition, request_id } => Verb::Delete { key, condition, request_id },
        Call::Get { key, consistency } => Verb::Get { key, raw, consistency },
        Call::List { prefix, after, limit, keys_only, consistency } => {
            Verb::List { prefix, after, limit, keys_only, consistency }
        }
    })
}

fn released(ParsedCommand { verb, timeout, format }: ParsedCommand) -> Result<Request, Failure> {
    let reads_stdin = verb.reads_stdin();
    let mut verb = match verb {
        verb::Verb::Data(words) => verb_of(words.client_request, words.raw)?,
        other => Verb::of_node_verb(other).ok_or_else(newer)?,
    };
    if let (Verb::Put { value, .. }, true) = (&mut verb, reads_stdin) {
        *value = ValueSource::Stdin;
    }
    Ok(Request { verb, timeout, format })
}

/// Parses the arguments after `paxos`.
///
/// # Errors
/// Returns a `usage` or `too_large` error.
pub fn parse(words: &[Vec<u8>]) -> Result<Request, Failure> {
    released(parse_args(words)?)
}

/// Parses a whole command line received over SSH, such as `paxos put k v`.
///
/// # Errors
/// Returns a `usage` or `too_large` error, together with the output format that the client
/// requested.
pub fn parse_command(line: &[u8]) -> Result<Request, (Failure, Format)> {
    let line = parse_command_line(line).map_err(|(failure, format)| (failure.into(), format))?;
    let format = line.format.unwrap_or_default();
    released(line).map_err(|failure| (failure, format))
}

/// Parses a line of a batch. Returns `None` for a blank line or a comment.
///
/// `timeout` is the default for lines that do not specify a timeout.
pub fn parse_batch_line(line: &[u8], timeout: Duration) -> Option<BatchLine> {
    let (id, line) = parse_batch_entry(line, timeout)?;
    Some(BatchLine { id, request: line.map_err(Failure::from).and_then(released) })
}
