//! Sends a command to the first reachable node, and relays its standard input and output.
//!
//! If the attempt fails before any output is printed, and a retry is safe, the other nodes are
//! tried. A refusal from a node without a quorum is always safe to retry, because that node has not
//! applied the request.
//!
//! A write to keys or leases gets a request id unless the user gave one, so it is safe to retry.
//! If its outcome stays unknown, the error shows the id.
//!
//! If no node is reachable, requests that read or write keys are retried until their timeout,
//! because a restarting cluster may be back within a second. Status requests fail immediately,
//! because the user wants to know that the nodes are unreachable.
//!
//! The relay runs on one thread and writes output synchronously. A slow reader therefore pauses
//! reads from the connection, which applies backpressure to the node without extra buffering.

use super::attempts::{self, Printer, SkipReason};
use super::input::{Input, feed};
use super::retries::{RetryPeriod, is_inconclusive, random_id, retry_hint};
use super::stdin;
use crate::{exit, output};
use bytes::Bytes;
use output::Written;
use paxos_ssh_client::backoff::Backoff;
use paxos_ssh_client::dialling::failure_at_bastion;
use paxos_ssh_client::endpoint::{
    AskError, ChannelEvent, CommandStream, NodeEndpoint, OpenEndpoint,
};
use paxos_ssh_client::first::{First, first};
use paxos_ssh_client::node_errors;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::command::words::line::ParsedCommand;
use paxos_ssh_interface::command::words::request::{Format, SnapshotCommand, Verb};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::future::Future;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

/// Extra time after the request's timeout for the node's response to arrive.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);

/// The minimum time that a connected node gets to accept the command. It allows for one round trip
/// on a slow link.
const ACCEPT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The client makes another pass over the endpoints only if this much of the request's timeout
/// remains. That is enough for one or two SSH handshakes.
const ROUND_MIN: Duration = Duration::from_millis(500);

/// How long to wait after Ctrl-C for the node to cancel the command.
const INTERRUPT_GRACE: Duration = Duration::from_secs(1);

/// The largest value that is sent as an argument. Larger values are sent on standard input, because
/// both the protocol and the kernel limit the length of a command line.
const INLINE_VALUE_BYTES_MAX: usize = 8 << 10;

/// The outcome of running the command on one node.
enum AttemptOutcome {
    /// Exit with this status, which comes from the remote command or from a local error or
    /// interrupt.
    Exit(u8),
    /// The command failed with this exit status. Its error message is buffered.
    Failed(u8, Printer),
    /// The reader of standard output closed the pipe.
    StdoutClosed,
    /// The rest of a batch could not be read from standard input.
    Unreadable(Failure),
    /// The connection closed or timed out before an exit status arrived.
    Lost {
        reason: String,
        /// Whether output has already been printed, in which case the request cannot be retried.
        was_shown: bool,
    },
}

/// Sends the request, prints the response, and returns the exit status.
pub(crate) fn run(endpoints: &[NodeEndpoint], mut request: ParsedCommand, format: Format) -> u8 {
    let request_id = match &mut request.verb {
        Verb::Data(command) => command.ensure_request_id(random_id).map(str::to_owned),
        _ => None,
    };
    let sending = send_request(endpoints, request, request_id.is_some());
    let result = runtime().and_then(|runtime| runtime.block_on(sending));
    result.unwrap_or_else(|mut failure| {
        if let (Code::UnknownOutcome, Some(id)) = (failure.code, &request_id) {
            failure.hint = retry_hint(id, endpoints);
        }
        output::print_failure(&failure, format)
    })
}

pub(super) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| {
        let hint = "check the limits on open files and processes";
        Failure::new(Code::Internal, format!("cannot start: {error}"), hint)
    })
}

/// Tries the endpoints in rounds until one runs the command, or the request times out. Each round
/// tries every endpoint once.
async fn send_request(
    endpoints: &[NodeEndpoint],
    mut request: ParsedCommand,
    has_id: bool,
) -> Result<u8, Failure> {
    let value = take_value(&mut request.verb);
    let is_batch = request.verb.is_batch();
    let mut input = is_batch.then(|| Input::Stream(stdin::lines()));
    let started = Instant::now();
    let timeout = request.timeout;
    let is_endless = is_batch || request.verb.ignores_timeout();
    let may_retry = has_id || (request.verb.needs_quorum() && endpoints.len() > 1);
    // Whether to skip nodes that have no quorum.
    let mut wants_quorum = (is_batch || request.verb.needs_quorum()) && endpoints.len() > 1;
    let mut untried = Vec::from_iter(endpoints);
    let mut backoff = Backoff::default();
    let mut errors = AttemptErrors::default();
    loop {
        let left = errors.time_left(started, timeout);
        if left.is_zero() {
            break;
        }
        let connecting = connect(&mut untried, left, &request.verb, &mut errors);
        let Some(connected) = unless_interrupted(connecting).await else {
            return errors.interrupted();
        };
        let Some((endpoint, opened)) = connected? else {
            let wait = backoff.next_wait();
            let next_round = started.elapsed() + wait;
            let has_skipped = errors.current.has_skipped;
            errors.end_round();
            untried = Vec::from_iter(endpoints);
            // After half the timeout, stop skipping nodes that have no quorum. Such a node can hold
            // the request until a leader is elected, or return an error that explains the outage.
            //
            // For `paxos batch`, stop skipping them after the first round. The batch may consist of
            // local reads, which need no quorum.
            if has_skipped && (is_batch || next_round >= timeout / 2) {
                wants_quorum = false;
                continue;
            }
            // Do not start a new round just before the deadline. Its connection attempts would time
            // out, and those timeouts would replace the more useful errors collected so far.
            let is_late = next_round + ROUND_MIN >= timeout;
            let is_refused = errors.refusal.is_some() || errors.latest().denied == endpoints.len();
            if !has_skipped && (is_late || is_refused || !request.verb.accesses_data()) {
                break;
            }
            if unless_interrupted(tokio::time::sleep(wait)).await.is_none() {
                return errors.interrupted();
            }
            continue;
        };
        let left = errors.time_left(started, timeout);
        if errors.may_be_applied && left.is_zero() {
            break;
        }
        errors.retries.begin();
        // Send the node the remaining time as its timeout. Commands without an overall deadline get
        // the full timeout instead. `paxos batch`, for example, applies the timeout separately to
        // each request that it reads from standard input.
        request.timeout = if is_endless { timeout } else { left.max(Duration::from_millis(1)) };
        let mut printer = Printer::new(&request, may_retry);
        let line = request.to_line();
        let limit = left.max(ACCEPT_TIMEOUT_MIN);
        let needs_quorum = wants_quorum && !endpoint.forces_command();
        let stream =
            match attempts::send_command(opened, &line, limit, needs_quorum, &mut printer).await {
                Ok(stream) => stream,
                Err(why) => {
                    errors.skip(endpoint, why, &request.verb)?;
                    continue;
                }
            };
        let given = value.clone().map(Input::Value).or_else(|| input.take());
        // Open-ended commands, such as a batch or `logs --follow`, have no overall timeout. SSH
        // detects a dead node, and the user can press Ctrl-C.
        let limit = (!is_endless).then_some(left + RESPONSE_GRACE);
        let is_logs = matches!(request.verb, Verb::Logs(_));
        let end = tokio::select! {
            end = relay_streams(stream, given.unwrap_or(Input::Nothing), limit, printer) => end,
            () = output::stdout_closed(), if is_logs => AttemptOutcome::StdoutClosed,
        };
        if let Some(exit) = errors.exit_after(end, endpoint, &request.verb, has_id)? {
            return Ok(exit);
        }
    }
    errors.into_result(endpoints, started.elapsed())
}

/// Connects to the first reachable endpoint, and removes those that it has tried from `untried`.
/// Returns `None` if none of them is reachable, which ends the round.
async fn connect<'a>(
    untried: &mut Vec<&'a NodeEndpoint>,
    limit: Duration,
    verb: &Verb,
    errors: &mut AttemptErrors,
) -> Result<Option<(&'a NodeEndpoint, OpenEndpoint)>, Failure> {
    let First { opened, closed } = first(untried.iter().map(|it| it.open(limit))).await;
    let mut tried: Vec<usize> = closed.iter().map(|(index, _)| *index).collect();
    for (index, error) in closed {
        errors.record(untried[index], error, verb)?;
    }
    let Some((index, opened)) = opened else { return Ok(None) };
    let endpoint = untried[index];
    tried.push(index);
    let remaining = (0..untried.len()).filter(|index| !tried.contains(index));
    *untried = remaining.map(|index| untried[index]).collect();
    Ok(Some((endpoint, opened)))
}

/// Prints any buffered output, and returns the exit status.
fn finish(mut printer: Printer, exit: u8) -> u8 {
    if printer.flush() == Written::Failed { Code::Internal.exit() } else { exit }
}

/// Returns the command's result if the reader of standard output has closed the pipe. This is a
/// success for `paxos list | head`, but an error for a backup, which would be incomplete.
fn closed_stdout_result(verb: &Verb) -> Result<u8, Failure> {
    if matches!(verb, Verb::Snapshot(SnapshotCommand::Save { .. })) {
        let message = "the backup is incomplete: standard output was closed";
        return Err(Failure::new(Code::Internal, message, "check the command that reads it"));
    }
    Ok(exit::DONE)
}

/// Runs `work`, or returns `None` if the user presses Ctrl-C first. Used only while no remote
/// command is running.
async fn unless_interrupted<T>(work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = interrupt() => None,
        done = work => Some(done),
    }
}

/// Resolves at the next SIGINT.
async fn interrupt() {
    let Ok(mut signal) = signal(SignalKind::interrupt()) else {
        // Without a handler, SIGINT terminates the process anyway.
        return std::future::pending().await;
    };
    paxos_ssh_controller::ctrl_c::listen();
    signal.recv().await;
}

/// Removes a large or non-UTF-8 value from the request's arguments, so that it can be sent on
/// standard input.
fn take_value(verb: &mut Verb) -> Option<Bytes> {
    let Verb::Data(args) = verb else { return None };
    args.take_value(|value| {
        value.len() <= INLINE_VALUE_BYTES_MAX && std::str::from_utf8(value).is_ok()
    })
}

/// The errors of one round over the endpoints.
#[derive(Default)]
struct RoundErrors {
    reasons: Vec<String>,
    /// How many endpoints denied access.
    denied: usize,
    /// Whether a node was skipped because it had no quorum.
    has_skipped: bool,
}

/// The errors collected from the endpoints.
#[derive(Default)]
struct AttemptErrors {
    current: RoundErrors,
    /// The errors of the last completed round that had any.
    previous: RoundErrors,
    /// Whether an attempt in any round may have applied the write.
    may_be_applied: bool,
    /// Limits the retries of a write that may have been applied.
    retries: RetryPeriod,
    /// The message of the last response that left the write's outcome unknown.
    unknown: Option<String>,
    /// The buffered response of the last node that had no quorum.
    refusal: Option<Printer>,
}

impl AttemptErrors {
    /// Returns the time that is left for further attempts.
    fn time_left(&self, started: Instant, timeout: Duration) -> Duration {
        let left = timeout.saturating_sub(started.elapsed());
        if self.may_be_applied { left.min(self.retries.left()) } else { left }
    }

    /// Returns the exit status if an attempt has ended the command. If the command may be sent
    /// again, records the attempt's error and returns `None`.
    fn exit_after(
        &mut self,
        outcome: AttemptOutcome,
        endpoint: &NodeEndpoint,
        verb: &Verb,
        has_id: bool,
    ) -> Result<Option<u8>, Failure> {
        match outcome {
            AttemptOutcome::Exit(exit) if verb.is_batch() && exit == Code::Interrupted.exit() => {
                let message = "the batch was interrupted; lines without a response may have run";
                let hint = "check before you repeat them; writes with --request-id are safe";
                return Err(Failure::new(Code::Interrupted, message, hint));
            }
            AttemptOutcome::Exit(exit) => return Ok(Some(exit)),
            AttemptOutcome::StdoutClosed => return closed_stdout_result(verb).map(Some),
            AttemptOutcome::Unreadable(failure) => {
                let cause = &failure.message;
                let message = format!("{cause}; earlier lines of the batch may have been applied");
                return Err(failure.with_message(message));
            }
            AttemptOutcome::Failed(exit, response) if exit == Code::NoQuorum.exit() => {
                self.refusal = Some(response);
            }
            AttemptOutcome::Failed(exit, response) => match response.failure() {
                Some(failure) if has_id && is_inconclusive(exit, self.may_be_applied) => {
                    self.may_be_applied = true;
                    self.unknown = Some(failure.message);
                }
                _ => return Ok(Some(finish(response, exit))),
            },
            AttemptOutcome::Lost { reason, was_shown } => {
                let reason = format!("{}: {reason}", endpoint.name());
                if was_shown || !verb.is_retryable() {
                    return Err(lost(&reason, verb.is_write()));
                }
                self.may_be_applied |= verb.is_write();
                self.current.reasons.push(reason);
            }
        }
        Ok(None)
    }

    /// Records why `endpoint` did not run the command. Fails if no other endpoint may be tried.
    fn skip(
        &mut self,
        endpoint: &NodeEndpoint,
        why: SkipReason,
        verb: &Verb,
    ) -> Result<(), Failure> {
        let error = match why {
            SkipReason::Closed(error) => error,
            SkipReason::NoQuorum => {
                self.current.has_skipped = true;
                AskError::Unreachable("it has no quorum".to_owned())
            }
        };
        self.record(endpoint, error, verb)
    }

    /// Records an endpoint's error. Fails if the command must not be tried on another endpoint.
    fn record(
        &mut self,
        endpoint: &NodeEndpoint,
        error: AskError,
        verb: &Verb,
    ) -> Result<(), Failure> {
        let reason = format!("{}: {error}", endpoint.name());
        match error {
            AskError::Unreachable(_) => {}
            AskError::Denied(_) => self.current.denied += 1,
            AskError::Broken(_) if verb.is_retryable() => self.may_be_applied |= verb.is_write(),
            AskError::Broken(_) => return Err(lost(&reason, verb.is_write())),
            AskError::Unsendable(message) => {
                return Err(Failure::usage(
                    message,
                    "use the rpc subsystem instead; see docs/use/programs.md",
                ));
            }
        }
        self.current.reasons.push(reason);
        Ok(())
    }

    fn end_round(&mut self) {
        if !self.current.reasons.is_empty() {
            self.previous = std::mem::take(&mut self.current);
        }
    }

    /// Returns the errors of the latest round that had any.
    fn latest(&self) -> &RoundErrors {
        if self.current.reasons.is_empty() { &self.previous } else { &self.current }
    }

    /// Builds the error for a write that may have been applied.
    fn unknown_outcome(&self) -> Failure {
        let mut failure = lost(&node_errors::combine(&self.latest().reasons), true);
        if let Some(message) = &self.unknown {
            failure.message = format!("the outcome of the write is not known: {message}");
        }
        failure
    }

    /// The result after an interrupt.
    fn interrupted(self) -> Result<u8, Failure> {
        if self.may_be_applied { Err(self.unknown_outcome()) } else { Ok(Code::Interrupted.exit()) }
    }

    /// Ends a command that no node has run. Prints a node's own "no quorum" error if
    /// there is one, unless the write may have been applied.
    fn into_result(mut self, endpoints: &[NodeEndpoint], tried: Duration) -> Result<u8, Failure> {
        match self.refusal.take() {
            Some(mut response) if !self.may_be_applied => {
                response.flush();
                Ok(Code::NoQuorum.exit())
            }
            _ => Err(self.into_failure(endpoints, tried)),
        }
    }

    fn into_failure(self, endpoints: &[NodeEndpoint], tried: Duration) -> Failure {
        if self.may_be_applied {
            return self.unknown_outcome();
        }
        let reasons = node_errors::combine(&self.latest().reasons);
        if self.latest().denied == endpoints.len() {
            if let Some(failure) = failure_at_bastion(&reasons) {
                return failure;
            }
            if let [NodeEndpoint::Socket(_), ..] = endpoints {
                return Failure::new(
                    Code::Denied,
                    reasons,
                    "use sudo, or a key with -F SSH_CONFIG",
                );
            }
            return Failure::new(
                Code::Denied,
                format!("no node accepts this key: {reasons}"),
                ctl_hint!(
                    "ask the operator for a key ({}); the node's log has the reason for the \
                     refusal",
                    "keys issue NAME --role ROLE"
                ),
            );
        }
        Failure::new(
            Code::NoQuorum,
            format!("no node could be reached in {}: {reasons}", rounded(tried)),
            "nothing was changed; check that the nodes are running and reachable, or choose \
             another with --to",
        )
    }
}

/// Builds the error for a connection that was lost after the command had been sent.
fn lost(reason: &str, is_write: bool) -> Failure {
    if is_write {
        Failure::new(
            Code::UnknownOutcome,
            format!("the connection was lost before the response arrived: {reason}"),
            "the write may have been applied, so check before you retry; writes with --request-id \
             are safe to retry",
        )
    } else {
        Failure::new(
            Code::NoQuorum,
            format!("the connection was lost before the response arrived: {reason}"),
            "try again",
        )
    }
}

/// Relays input and output until the command exits, the user interrupts it, or `limit` expires.
async fn relay_streams(
    stream: CommandStream,
    given: Input,
    limit: Option<Duration>,
    mut printer: Printer,
) -> AttemptOutcome {
    let CommandStream { input, output: mut from } = stream;
    let interrupted = Notify::new();
    let mut feeding = std::pin::pin!(feed(input, given, &interrupted));
    let mut fed = false;
    let mut give_up = std::pin::pin!(tokio::time::sleep(limit.unwrap_or(Duration::MAX)));
    // Set by the first Ctrl-C, which asks the node to cancel. A second one exits at once.
    let mut is_stopping = false;
    loop {
        tokio::select! {
            event = from.next() => match event {
                ChannelEvent::Stdout(bytes) => match printer.stdout(&bytes) {
                    Written::Done => {}
                    Written::Unread => return AttemptOutcome::StdoutClosed,
                    Written::Failed => return AttemptOutcome::Exit(Code::Internal.exit()),
                },
                ChannelEvent::Stderr(bytes) => printer.stderr(&bytes),
                ChannelEvent::Exit(status) => {
                    let exit = exit::from_remote(status);
                    if exit != exit::DONE && printer.is_buffered() && !is_stopping {
                        return AttemptOutcome::Failed(exit, printer);
                    }
                    return AttemptOutcome::Exit(finish(printer, exit));
                }
                ChannelEvent::Closed(_) if is_stopping => {
                    return AttemptOutcome::Exit(Code::Interrupted.exit());
                }
                ChannelEvent::Closed(reason) => {
                    return AttemptOutcome::Lost { reason, was_shown: printer.was_shown };
                }
            },
            result = &mut feeding, if !fed => match result {
                Ok(()) => fed = true,
                Err(failure) => return AttemptOutcome::Unreadable(failure),
            },
            () = interrupt() => {
                if is_stopping {
                    return AttemptOutcome::Exit(Code::Interrupted.exit());
                }
                is_stopping = true;
                interrupted.notify_one();
                let until = tokio::time::Instant::now() + INTERRUPT_GRACE;
                give_up.as_mut().reset(until);
            }
            () = &mut give_up => {
                if is_stopping {
                    return AttemptOutcome::Exit(Code::Interrupted.exit());
                }
                let reason = "the node did not respond in time".to_owned();
                return AttemptOutcome::Lost { reason, was_shown: printer.was_shown };
            }
        }
    }
}
