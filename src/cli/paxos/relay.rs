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
use super::input::{Input, batch_chunks, feed};
use super::retries::{RetryPeriod, is_inconclusive, random_id, retry_hint};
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

async fn send_request(
    endpoints: &[NodeEndpoint],
    mut request: ParsedCommand,
    has_id: bool,
) -> Result<u8, Failure> {
    let value = take_value(&mut request.verb);
    let is_batch = request.verb.is_batch();
    let mut input = is_batch.then(|| Input::Stream(batch_chunks()));
    let timeout = request.timeout;
    let is_endless = is_batch || request.verb.ignores_timeout();
    let mut search = Search::new(endpoints, &request);
    while let Some((endpoint, opened)) = search.next(&request.verb).await? {
        let left = search.left();
        if search.errors.may_be_applied && left.is_zero() {
            break;
        }
        search.retries.begin();
        // Send the node the remaining time as its timeout. Commands without an overall deadline get
        // the full timeout instead. `paxos batch`, for example, applies the timeout separately to
        // each request that it reads from standard input.
        request.timeout = if is_endless { timeout } else { left.max(Duration::from_millis(1)) };
        let may_retry = has_id || (request.verb.needs_quorum() && endpoints.len() > 1);
        let mut printer = Printer::new(&request, may_retry);
        let line = request.to_line();
        let limit = left.max(ACCEPT_TIMEOUT_MIN);
        let needs_quorum = search.state.wants_quorum() && !endpoint.forces_command();
        let stream =
            match attempts::send_command(opened, &line, limit, needs_quorum, &mut printer).await {
                Ok(stream) => stream,
                Err(why) => {
                    search.skip(endpoint, why, &request.verb)?;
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
        match end {
            AttemptOutcome::Exit(exit) => return Ok(exit),
            AttemptOutcome::StdoutClosed => return closed_stdout_result(&request.verb),
            AttemptOutcome::Failed(exit, response) if exit == Code::NoQuorum.exit() => {
                search.errors.refusal = Some(response);
            }
            AttemptOutcome::Failed(exit, response) => match response.failure() {
                Some(failure) if has_id && is_inconclusive(exit, search.errors.may_be_applied) => {
                    search.errors.may_be_applied = true;
                    search.errors.unknown = Some(failure.message);
                }
                _ => return Ok(finish(response, exit)),
            },
            AttemptOutcome::Lost { reason, was_shown } => {
                let reason = format!("{}: {reason}", endpoint.name());
                if was_shown || !request.verb.is_retryable() {
                    return Err(lost(&reason, request.verb.is_write()));
                }
                search.errors.may_be_applied |= request.verb.is_write();
                search.errors.current.reasons.push(reason);
            }
        }
    }
    if search.state == RetryState::Interrupted {
        return search.errors.interrupted();
    }
    search.errors.into_result(endpoints, search.started.elapsed())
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

/// Which nodes a [`Search`] may still send the command to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RetryState {
    /// Only a node that has a quorum. No node has been skipped in this round.
    SeekingQuorum,
    /// Only a node that has a quorum. This round has skipped a node because it had none.
    SkippedNode,
    /// Any reachable node, whether or not it has a quorum.
    AnyNode,
    /// No node, because the user has pressed Ctrl-C.
    Interrupted,
}

impl RetryState {
    /// Returns whether to skip nodes that have no quorum.
    fn wants_quorum(self) -> bool {
        matches!(self, RetryState::SeekingQuorum | RetryState::SkippedNode)
    }
}

/// Tries the endpoints in rounds until the request times out. Each round tries every endpoint once.
struct Search<'a> {
    endpoints: &'a [NodeEndpoint],
    /// The endpoints not yet tried in this round.
    waiting: Vec<&'a NodeEndpoint>,
    started: Instant,
    timeout: Duration,
    retries: RetryPeriod,
    state: RetryState,
    backoff: Backoff,
    errors: AttemptErrors,
}

impl<'a> Search<'a> {
    fn new(endpoints: &'a [NodeEndpoint], request: &ParsedCommand) -> Search<'a> {
        let prefers_quorum = request.verb.needs_quorum() || request.verb.is_batch();
        let wants_quorum = prefers_quorum && endpoints.len() > 1;
        Search {
            endpoints,
            waiting: endpoints.iter().collect(),
            started: Instant::now(),
            timeout: request.timeout,
            retries: RetryPeriod::default(),
            state: if wants_quorum { RetryState::SeekingQuorum } else { RetryState::AnyNode },
            backoff: Backoff::default(),
            errors: AttemptErrors::default(),
        }
    }

    /// Returns the time that is left for further attempts.
    fn left(&self) -> Duration {
        let left = self.timeout.saturating_sub(self.started.elapsed());
        if self.errors.may_be_applied { left.min(self.retries.left()) } else { left }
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
                self.state = RetryState::SkippedNode;
                AskError::Unreachable("it has no quorum".to_owned())
            }
        };
        self.errors.record(endpoint, error, verb)
    }

    /// Connects to the next endpoint. Returns `None` if the search has given up or was interrupted.
    async fn next(
        &mut self,
        verb: &Verb,
    ) -> Result<Option<(&'a NodeEndpoint, OpenEndpoint)>, Failure> {
        loop {
            let left = self.left();
            if left.is_zero() {
                return Ok(None);
            }
            let dials = self.waiting.iter().map(|it| it.open(left));
            let Some(First { opened, closed }) = unless_interrupted(first(dials)).await else {
                self.state = RetryState::Interrupted;
                return Ok(None);
            };
            let mut tried: Vec<usize> = closed.iter().map(|(index, _)| *index).collect();
            for (index, error) in closed {
                self.errors.record(self.waiting[index], error, verb)?;
            }
            if let Some((index, opened)) = opened {
                let endpoint = self.waiting[index];
                tried.push(index);
                self.waiting = others(std::mem::take(&mut self.waiting), &tried);
                return Ok(Some((endpoint, opened)));
            }
            if !self.next_round(verb).await {
                return Ok(None);
            }
        }
    }

    /// Backs off and starts the next round. Returns false if the search should give up.
    async fn next_round(&mut self, verb: &Verb) -> bool {
        let wait = self.backoff.next_wait();
        let elapsed = self.started.elapsed();
        self.errors.end_round();
        self.waiting = self.endpoints.iter().collect();
        if self.state == RetryState::SkippedNode {
            // After half the timeout, stop skipping nodes that have no quorum. Such a node can hold
            // the request until a leader is elected, or return an error that explains the outage.
            //
            // For `paxos batch`, stop skipping them after the first round. The batch may consist of
            // local reads, which need no quorum.
            if verb.is_batch() || elapsed + wait >= self.timeout / 2 {
                self.state = RetryState::AnyNode;
                return true;
            }
            self.state = RetryState::SeekingQuorum;
        } else {
            let is_denied_by_all = self.errors.latest().denied == self.endpoints.len();
            // Do not start a new round just before the deadline. Its connection attempts would time
            // out, and those timeouts would replace the more useful errors collected so far.
            let is_late = elapsed + wait + ROUND_MIN >= self.timeout;
            let is_refused = self.errors.refusal.is_some();
            if !verb.accesses_data() || is_denied_by_all || is_late || is_refused {
                return false;
            }
        }
        if unless_interrupted(tokio::time::sleep(wait)).await.is_none() {
            self.state = RetryState::Interrupted;
            return false;
        }
        true
    }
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

/// The endpoints that were not tried yet.
fn others<'a>(endpoints: Vec<&'a NodeEndpoint>, tried: &[usize]) -> Vec<&'a NodeEndpoint> {
    let endpoints = endpoints.into_iter().enumerate();
    endpoints.filter(|(index, _)| !tried.contains(index)).map(|(_, endpoint)| endpoint).collect()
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
}

/// The errors collected from the endpoints.
#[derive(Default)]
struct AttemptErrors {
    current: RoundErrors,
    /// The errors of the last completed round that had any.
    previous: RoundErrors,
    /// Whether an attempt in any round may have applied the write.
    may_be_applied: bool,
    /// The message of the last response that left the write's outcome unknown.
    unknown: Option<String>,
    /// The buffered response of the last node that had no quorum.
    refusal: Option<Printer>,
}

impl AttemptErrors {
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

    /// Ends a search in which no node ran the command. Prints a node's own "no quorum" error if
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
            () = &mut feeding, if !fed => fed = true,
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
