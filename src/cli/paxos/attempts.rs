//! Chooses a node that can serve a request, and keeps a node's refusal back while another may do
//! better.

use crate::advice;
use crate::cli::output::{self, Written};
use crate::client::endpoint::{AskError, ChannelEvent, CommandStream, OpenEndpoint, StreamOutput};
use crate::transport::client::Connection;
use crate::wire::error::{Code, Failure};
use crate::wire::words::line::{HAS_QUORUM, IF_QUORUM, Line};
use crate::wire::words::request::{Format, Verb};
use bytes::Bytes;
use std::borrow::Cow;
use std::time::Duration;

/// A node reports its health from memory. One that takes longer is given the request anyway.
const HEALTH_LIMIT: Duration = Duration::from_secs(1);

/// A failure is a few lines; more output is not kept back.
const REFUSAL_BYTES_MAX: usize = 64 << 10;

/// How a failure begins in JSON.
const JSON_FAILURE: &[u8] = b"{\"ok\":false";

/// Why a node is not used.
pub(super) enum Unused {
    Closed(AskError),
    /// It would keep the request until its deadline, waiting for a leader.
    NoQuorum,
}

/// Sends the command. With `needs_quorum`, a node that reports none does not run it.
pub(super) async fn ask(
    opened: OpenEndpoint,
    command: &[u8],
    limit: Duration,
    needs_quorum: bool,
    printer: &mut Printer,
) -> Result<CommandStream, Unused> {
    if !needs_quorum || matches!(opened, OpenEndpoint::Socket(..)) {
        return opened.ask(command, limit).await.map_err(Unused::Closed);
    }
    let deadline = tokio::time::Instant::now() + limit;
    let mut stream =
        opened.ask(&[IF_QUORUM, command].concat(), limit).await.map_err(Unused::Closed)?;
    let broken = |reason| Unused::Closed(AskError::Broken(reason));
    let late = |_| broken(format!("it did not take the command within {limit:?}"));
    let mut is_first = true;
    let status = loop {
        match tokio::time::timeout_at(deadline, stream.output.next()).await.map_err(late)? {
            ChannelEvent::Stderr(said) if is_first && said.starts_with(HAS_QUORUM) => {
                if said != HAS_QUORUM {
                    printer.stderr(&said.slice(HAS_QUORUM.len()..));
                }
                return Ok(stream);
            }
            ChannelEvent::Stdout(_) | ChannelEvent::Stderr(_) => is_first = false,
            ChannelEvent::Exit(status) => break status,
            ChannelEvent::Closed(reason) => return Err(broken(reason)),
        }
    };
    // Any other status is that of an older node, which is asked for its health first.
    let no_quorum = u32::from(Code::NoQuorum.exit());
    let StreamOutput::Ssh(_, connection) = stream.output else { unreachable!("it is no socket") };
    if status == no_quorum
        || tokio::time::timeout(HEALTH_LIMIT.min(limit / 4), health(&connection)).await
            == Ok(Some(no_quorum))
    {
        return Err(Unused::NoQuorum);
    }
    OpenEndpoint::Node(connection).ask(command, limit).await.map_err(Unused::Closed)
}

/// The exit status of `paxos health`.
async fn health(connection: &Connection) -> Option<u32> {
    let mut channel = connection.exec("paxos health").await.ok()?;
    loop {
        match channel.next().await {
            ChannelEvent::Exit(status) => return Some(status),
            ChannelEvent::Closed(_) => return None,
            ChannelEvent::Stdout(_) | ChannelEvent::Stderr(_) => {}
        }
    }
}

/// Standard error of a node, with this program's flags in the hint of a failure.
fn with_flags(stderr: &[u8]) -> Cow<'_, [u8]> {
    match str::from_utf8(stderr).ok().and_then(Failure::split_at_hint) {
        Some((message, hint)) => [message, &advice::decode(hint)].concat().into_bytes().into(),
        None => stderr.into(),
    }
}

/// Where a node's standard output has a hint. The request decides, since a value may look like one.
#[derive(Clone, Copy)]
enum HintAt {
    Nowhere,
    FailureField,
    StatusField,
    StatusRow,
}

impl HintAt {
    /// The output with this program's flags in its hint; none if it has no hint.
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
        // The other fields keep their order and their digits.
        let field = |hint: &str| format!("\"{name}\":{}", serde_json::Value::from(hint));
        Some(text()?.replacen(&field(hint), &field(&advice::decode(hint)), 1))
    }
}

/// A command's output. What may be a refusal is kept until its exit status is known.
pub(super) struct Printer {
    hint: HintAt,
    /// Standard output and standard error; none once output is passed on as it comes.
    kept: Option<(Vec<u8>, Vec<u8>)>,
    /// Whether the user has seen some of it, so that the request cannot be repeated.
    pub(super) was_shown: bool,
}

impl Printer {
    pub(super) fn new(request: &Line, keeps_refusal: bool) -> Printer {
        let hint = match (&request.verb, request.format) {
            (Verb::Status, Some(Format::Json)) => HintAt::StatusField,
            (Verb::Status, _) => HintAt::StatusRow,
            (verb, Some(Format::Json)) if !verb.is_batch() => HintAt::FailureField,
            _ => HintAt::Nowhere,
        };
        Printer { hint, kept: keeps_refusal.then(Default::default), was_shown: false }
    }

    pub(super) fn stdout(&mut self, bytes: &Bytes) -> Written {
        if let Some((kept, _)) = &mut self.kept {
            kept.extend_from_slice(bytes);
            let is_failure = kept.starts_with(JSON_FAILURE) && kept.len() < REFUSAL_BYTES_MAX;
            return if is_failure { Written::Done } else { self.flush() };
        }
        self.was_shown = true;
        self.show(bytes)
    }

    /// Only the first piece of the output can have a hint.
    fn show(&mut self, bytes: &[u8]) -> Written {
        let decoded = std::mem::replace(&mut self.hint, HintAt::Nowhere).decode(bytes);
        output::stdout(decoded.as_ref().map_or(bytes, String::as_bytes))
    }

    pub(super) fn stderr(&mut self, bytes: &Bytes) {
        match &mut self.kept {
            Some((_, kept)) if kept.len() < REFUSAL_BYTES_MAX => kept.extend_from_slice(bytes),
            _ => {
                self.flush();
                self.was_shown = true;
                output::stderr(&with_flags(bytes));
            }
        }
    }

    /// Whether all output so far is kept back.
    pub(super) fn is_kept(&self) -> bool {
        self.kept.is_some()
    }

    /// Shows what was kept back.
    pub(super) fn flush(&mut self) -> Written {
        let Some((stdout, stderr)) = self.kept.take() else { return Written::Done };
        self.was_shown |= !(stdout.is_empty() && stderr.is_empty());
        output::stderr(&with_flags(&stderr));
        self.show(&stdout)
    }
}
