//! Sends a command to one node and prints its output. A refusal ("no quorum") is buffered instead
//! of printed, so that the caller can try another node first.
//!
//! A node's response may include a *hint*, which suggests a command to run next. Before a hint is
//! printed, the user's connection flags are added to it. For example, `paxos status` becomes
//! `paxos -F ssh_config status`.

use crate::output::{self, Written};
use bytes::Bytes;
use paxos_ssh_client::endpoint::{
    AskError, ChannelEvent, CommandStream, OpenEndpoint, StreamOutput,
};
use paxos_ssh_interface::advice::{self, rounded};
use paxos_ssh_interface::command::show::escape::for_terminal;
use paxos_ssh_interface::command::words::line::{HAS_QUORUM, IF_QUORUM, ParsedCommand};
use paxos_ssh_interface::command::words::request::{Format, Verb};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::borrow::Cow;
use std::io::IsTerminal;
use std::time::Duration;

/// The maximum amount of output to buffer. An error message is only a few lines long.
const REFUSAL_BYTES_MAX: usize = 64 << 10;

/// The prefix of an error in JSON output.
const JSON_FAILURE: &[u8] = b"{\"ok\":false";

/// The reason why a node was skipped.
pub(super) enum SkipReason {
    /// The node did not accept the command, or the connection failed.
    Closed(AskError),
    /// The node has no quorum, so the request would only wait for a leader until its deadline.
    NoQuorum,
}

/// Sends the command. If `needs_quorum` is set, the node runs it only if the node has a quorum.
pub(super) async fn send_command(
    opened: OpenEndpoint,
    command: &[u8],
    limit: Duration,
    needs_quorum: bool,
    printer: &mut Printer,
) -> Result<CommandStream, SkipReason> {
    if !needs_quorum || matches!(opened, OpenEndpoint::Socket(..)) {
        return opened.ask(command, limit).await.map_err(SkipReason::Closed);
    }
    let deadline = tokio::time::Instant::now() + limit;
    let mut stream =
        opened.ask(&[IF_QUORUM, command].concat(), limit).await.map_err(SkipReason::Closed)?;
    let broken = |reason| SkipReason::Closed(AskError::Broken(reason));
    let late = |_| broken(format!("the node did not accept the command within {}", rounded(limit)));
    // A node that has a quorum writes `HAS_QUORUM` to standard error before any other output.
    let mut is_first = true;
    let status = loop {
        match tokio::time::timeout_at(deadline, stream.output.next()).await.map_err(late)? {
            ChannelEvent::Stderr(text) if is_first && text.starts_with(HAS_QUORUM) => {
                if text != HAS_QUORUM {
                    printer.stderr(&text.slice(HAS_QUORUM.len()..));
                }
                return Ok(stream);
            }
            ChannelEvent::Stdout(_) | ChannelEvent::Stderr(_) => is_first = false,
            ChannelEvent::Exit(status) => break status,
            ChannelEvent::Closed(reason) => return Err(broken(reason)),
        }
    };
    if status == u32::from(Code::NoQuorum.exit()) {
        return Err(SkipReason::NoQuorum);
    }
    // The node refused the session before it read the command, for example because it is busy. Send
    // the command again without the prefix, so that the caller gets the node's own error.
    let StreamOutput::Ssh(_, connection) = stream.output else {
        unreachable!("sockets are handled above")
    };
    OpenEndpoint::Node(connection).ask(command, limit).await.map_err(SkipReason::Closed)
}

/// Inserts the user's connection flags into the hint in a node's error message.
fn with_flags(stderr: &[u8]) -> Cow<'_, [u8]> {
    match str::from_utf8(stderr).ok().and_then(Failure::split_at_hint) {
        Some((message, hint)) => [message, &advice::decode(hint)].concat().into_bytes().into(),
        None => stderr.into(),
    }
}

/// Where to look for a hint in a node's standard output. The location depends on the command and
/// its output format. Other output is not searched, because a stored value might look like a hint,
/// and must be printed unchanged.
#[derive(Clone, Copy)]
enum HintAt {
    Nowhere,
    FailureField,
    StatusField,
    StatusRow,
}

impl HintAt {
    /// Returns the output with the user's connection flags inserted into the hint, or `None` if
    /// there is no hint.
    fn decode(self, stdout: &[u8]) -> Option<String> {
        let text = || str::from_utf8(stdout).ok();
        let (parent, name) = match self {
            HintAt::FailureField if stdout.starts_with(JSON_FAILURE) => ("/error", "hint"),
            HintAt::StatusField => ("", "next"),
            HintAt::StatusRow => {
                let row = text()?.lines().find(|row| row.starts_with("next "))?;
                return Some(text()?.replacen(row, &advice::decode(row), 1));
            }
            HintAt::FailureField | HintAt::Nowhere => return None,
        };
        let object: serde_json::Value = serde_json::from_slice(stdout).ok()?;
        let hint = object.pointer(parent)?[name].as_str()?;
        // Edit the text instead of serializing again, to preserve the field order and number
        // formatting.
        let field = |hint: &str| format!("\"{name}\":{}", serde_json::Value::from(hint));
        Some(text()?.replacen(&field(hint), &field(&advice::decode(hint)), 1))
    }
}

/// Prints a command's output. Output that may be a refusal is buffered until the exit status is
/// known.
pub(super) struct Printer {
    hint: HintAt,
    /// The buffered standard output and standard error, or `None` once buffering has stopped.
    buffer: Option<(Vec<u8>, Vec<u8>)>,
    /// Set if the output is a value that must be escaped for a terminal. Holds the incomplete last
    /// line, because a chunk may end in the middle of a character.
    unescaped: Option<Vec<u8>>,
    /// Whether any output has been printed. If so, the request cannot be retried.
    pub(super) was_shown: bool,
}

impl Printer {
    /// Creates a printer for the output of `request`. It buffers only if `keeps_refusal` is set.
    pub(super) fn new(request: &ParsedCommand, keeps_refusal: bool) -> Printer {
        let hint = match (&request.verb, request.format) {
            (Verb::Status, Some(Format::Json)) => HintAt::StatusField,
            (Verb::Status, _) => HintAt::StatusRow,
            (verb, Some(Format::Json)) if !verb.is_batch() => HintAt::FailureField,
            _ => HintAt::Nowhere,
        };
        let escapes = matches!(&request.verb, Verb::Data(command) if command.prints_value())
            && request.format != Some(Format::Json)
            && std::io::stdout().is_terminal();
        let buffer = keeps_refusal.then(Default::default);
        Printer { hint, buffer, unescaped: escapes.then(Vec::new), was_shown: false }
    }

    pub(super) fn stdout(&mut self, bytes: &Bytes) -> Written {
        if let Some((buffer, _)) = &mut self.buffer {
            buffer.extend_from_slice(bytes);
            let is_failure = buffer.starts_with(JSON_FAILURE) && buffer.len() < REFUSAL_BYTES_MAX;
            return if is_failure { Written::Done } else { self.flush() };
        }
        self.was_shown = true;
        self.show(bytes)
    }

    /// Prints a chunk of standard output. Only the first chunk can contain a hint.
    fn show(&mut self, bytes: &[u8]) -> Written {
        if let Some(unescaped) = &mut self.unescaped {
            unescaped.extend_from_slice(bytes);
            let end = unescaped.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
            return output::stdout(for_terminal(unescaped.drain(..end).as_slice()).as_bytes());
        }
        let decoded = std::mem::replace(&mut self.hint, HintAt::Nowhere).decode(bytes);
        output::stdout(decoded.as_ref().map_or(bytes, String::as_bytes))
    }

    pub(super) fn stderr(&mut self, bytes: &Bytes) {
        match &mut self.buffer {
            Some((_, buffer)) if buffer.len() < REFUSAL_BYTES_MAX => {
                buffer.extend_from_slice(bytes)
            }
            _ => {
                self.flush();
                self.was_shown = true;
                output::stderr(&with_flags(bytes));
            }
        }
    }

    /// Returns whether all output so far is still buffered.
    pub(super) fn is_buffered(&self) -> bool {
        self.buffer.is_some()
    }

    /// Returns the failure in the buffered output, if there is one.
    pub(super) fn failure(&self) -> Option<Failure> {
        let (stdout, stderr) = self.buffer.as_ref()?;
        if !stdout.starts_with(JSON_FAILURE) {
            return Failure::from_text(str::from_utf8(stderr).ok()?);
        }
        let object: serde_json::Value = serde_json::from_slice(stdout).ok()?;
        let field = |name| object["error"][name].as_str();
        Some(Failure::new(Code::from_name(field("code")?)?, field("message")?, field("hint")?))
    }

    /// Prints the buffered output and stops buffering.
    pub(super) fn flush(&mut self) -> Written {
        let Some((stdout, stderr)) = self.buffer.take() else { return Written::Done };
        self.was_shown |= !(stdout.is_empty() && stderr.is_empty());
        output::stderr(&with_flags(&stderr));
        self.show(&stdout)
    }
}
