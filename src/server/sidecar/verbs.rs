//! Serves `paxos` commands (verbs) on the sidecar's local socket. Output, exit status and
//! interrupts behave as they do on a node's own socket.
//!
//! - Reads and writes are sent to a node as RPC calls, also if they are lines of a batch.
//! - Watches, locks, elections and `lease keep` run in the sidecar, and so share its failover.
//! - Health probes report on the sidecar itself.
//! - `config` commands are rejected.
//! - Everything else is forwarded to a node unchanged, as a command line.
//!
//! If the connection to the node breaks during a forwarded command, the socket closes without an
//! exit status, as it would if a local node crashed. The `paxos` command then retries if that is
//! safe, or reports that the outcome is unknown. A command that may run indefinitely ends in the
//! same way when a shutdown begins.

use super::batch::Batch;
use super::batch::lateness::{Lateness, PAUSE_MAX};
use super::budget::{self, Prepaid};
use super::cluster::{Cluster, command_failure};
use super::data::DataCall;
use super::limiter::{RequestLimiter, RequestPermit};
use super::lists::Listing;
use super::metrics::{Interface, Metrics};
use super::streams::LockOutcome;
use super::waits::WaitPermits;
use super::{calls, keys, streams};
use crate::api::batch::job::BatchOptions;
use crate::api::command::{self, CommandError, unless_interrupted};
use crate::api::exec::read_value;
use crate::api::list::pages::ListPrinter;
use crate::api::{finish, send, send_all, send_stderr};
use crate::network::server::Sessions;
use crate::network::server::session::{ExecRequest, ExecSession, Gone, Output, Stdin};
use crate::tenants::Tenant;
use crate::tenants::memory::{Account, CHUNK_OVERHEAD_BYTES, SMALL_BYTES};
use crate::tenants::revocable::RevocablePermit;
use bytes::Bytes;
use futures::FutureExt;
use paxos_ssh_client::TIMEOUT_MAX;
use paxos_ssh_client::backoff::Backoff;
use paxos_ssh_client::command::Command;
use paxos_ssh_client::endpoint::{AskError, ChannelEvent};
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::words::data_command::DataCommand;
use paxos_ssh_interface::command::words::line::{self, ParsedCommand};
use paxos_ssh_interface::command::words::recipe::Recipe;
use paxos_ssh_interface::command::words::request::{Format, Verb};
use paxos_ssh_interface::log::{debug, warn};
use paxos_ssh_interface::recipes::detached;
use paxos_ssh_interface::transport::RPC_SUBSYSTEM;
use paxos_ssh_interface::transport::client::{ChannelGone, ChannelReceiver, ChannelSender};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// How long the node has to finish a command after an interrupt. The `paxos` command waits for the
/// same time.
const INTERRUPT_GRACE: Duration = Duration::from_secs(1);

/// The timeout for fetching the node's revision after a forwarded command.
///
/// The client's next read must not return older data than the forwarded command did. The sidecar
/// does not parse that command's output, so it asks the node for the current revision. It sends the
/// exit status to the client only after that query.
const FLOOR_SYNC_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of output chunks that are queued on their way from a node to a client. It is
/// so high that the memory limit on these chunks is normally reached first.
const RELAYED_CHUNKS_MAX: usize = (64 << 20) / CHUNK_OVERHEAD_BYTES;

/// Handles the clients of the local socket.
#[derive(Clone)]
pub struct Verbs {
    cluster: Arc<Cluster>,
    metrics: Arc<Metrics>,
    limiter: Arc<RequestLimiter>,
    waits: Arc<WaitPermits>,
}

type Permits<'a> = (Option<RequestPermit<'a>>, Option<RevocablePermit>);

/// Returns whether a command may run, and be idle, for as long as its client wants.
fn is_endless(verb: &Verb) -> bool {
    match verb {
        Verb::Recipe(recipe, _) => streams::is_endless(recipe),
        Verb::Logs(query) => query.follow,
        _ => verb.is_batch() || matches!(verb, Verb::Top(..)),
    }
}

/// Returns whether a command runs as one RPC call. A list needs one call for each page.
fn is_call(verb: &Verb) -> bool {
    matches!(verb, Verb::Data(data) if data.listing().is_none())
}

impl Sessions for Verbs {
    fn start(&self, session: ExecSession) {
        let verbs = self.clone();
        tokio::spawn(async move {
            let output = session.output.clone();
            let unread = verbs.limiter.budget.responses.client();
            tokio::select! {
                () = verbs.serve(session, &unread) => {}
                () = unread.blocks_others() => output.cut_off(),
            }
        });
    }
}

impl Verbs {
    /// Creates the handler. `limiter` limits the number of concurrent commands.
    pub(super) fn new(
        cluster: Arc<Cluster>,
        metrics: Arc<Metrics>,
        limiter: Arc<RequestLimiter>,
        waits: WaitPermits,
    ) -> Verbs {
        Verbs { cluster, metrics, limiter, waits: Arc::new(waits) }
    }

    /// Acquires the permits of a command. A long-running command needs one of the permits for
    /// long-lived connections. If it may be idle indefinitely, it needs no request permit.
    fn enter(&self, verb: &Verb) -> Result<Permits<'_>, Failure> {
        let wait = || self.waits.try_enter(&Tenant::default());
        match verb {
            Verb::Data(it) => Ok((Some(self.limiter.enter_for(&it.client_request.request)?), None)),
            _ if is_endless(verb) => Ok((None, Some(wait()?))),
            _ => Ok((Some(self.limiter.enter()?), verb.ignores_timeout().then(wait).transpose()?)),
        }
    }

    /// Runs one command. Its output is charged to the memory account `unread` until the client has
    /// read it.
    async fn serve(&self, session: ExecSession, unread: &Arc<Account>) {
        let ExecSession { request: ExecRequest::Exec(line), stdin, output, .. } = session else {
            return finish(session.output, Code::Usage.exit()).await;
        };
        // The command line either requests a binary RPC channel, or is an ordinary command.
        if line != RPC_SUBSYSTEM.as_bytes() {
            return self.serve_command(&line, stdin, output, unread).await;
        }
        let parts = (&*self.cluster, &*self.limiter, &*self.metrics);
        let permit = self.waits.try_enter(&Tenant::default());
        let exit = calls::serve(parts, permit, stdin, &output, unread).await;
        finish(output, exit).await;
    }

    async fn serve_command(
        &self,
        line: &[u8],
        stdin: Stdin,
        output: Output,
        unread: &Arc<Account>,
    ) {
        let started = Instant::now();
        let (request, format) = match line::parse_command_line(line) {
            // The standard output of a batch holds only the responses to its lines.
            Ok(request) if request.verb.is_batch() => (Ok(request), Format::Table),
            Ok(request) => {
                let format = request.format.unwrap_or_default();
                (Ok(request), format)
            }
            Err((failure, format)) => (Err(failure), format),
        };
        let permit = request.as_ref().map_err(Failure::clone).and_then(|it| self.enter(&it.verb));
        let closing = &self.limiter.closing;
        let ended = match (request, &permit) {
            (Err(failure), _) => Err(failure.into()),
            // Serve health probes even if no permit is available. Otherwise a busy sidecar would
            // fail its probes, and a supervisor might restart it.
            (Ok(ParsedCommand { verb: Verb::Probe(probe), .. }), _) => {
                let report = self.cluster.state().report(probe);
                let answer = CommandResult::Probed(report);
                let sent = send(&output, answer.render(format)).await;
                sent.map(|()| answer.exit()).map_err(CommandError::from)
            }
            (Ok(ParsedCommand { verb: Verb::Config(_), .. }), _) => {
                Err(settings_of_a_node().into())
            }
            (_, Err(busy)) => Err(busy.clone().into()),
            (Ok(request), Ok(_)) if is_call(&request.verb) => {
                self.call(request, stdin, &output, unread).await
            }
            (Ok(request), Ok(_)) if matches!(request.verb, Verb::Recipe(Recipe::Take(..), _)) => {
                return Box::pin(self.take_lock(request, output, unread)).await;
            }
            (Ok(ParsedCommand { verb: Verb::Recipe(recipe, _), timeout, .. }), Ok(_))
                if streams::is_endless(&recipe) =>
            {
                let context = self.context(timeout, unread);
                let running = Box::pin(streams::serve(&context, (&recipe, format), stdin, &output));
                match closing.run_until_cancelled(running).await {
                    Some(ended) => ended.map_err(|it| CommandError::of_recipe(&recipe, it)),
                    None => Err(CommandError::Disconnected),
                }
            }
            (Ok(ParsedCommand { verb: Verb::Batch { window, raw }, timeout, .. }), Ok(_)) => {
                let options = BatchOptions { window, raw, timeout };
                let serving = Box::pin(self.serve_batch(options, stdin, &output, unread));
                let running = unless_interrupted(&output, serving);
                let ended = closing.run_until_cancelled(running).await;
                ended.unwrap_or(Err(CommandError::Disconnected))
            }
            (Ok(request), Ok(_)) if is_endless(&request.verb) => {
                let running = Box::pin(self.forward(request, stdin, &output));
                closing
                    .run_until_cancelled(running)
                    .await
                    .unwrap_or(Err(CommandError::Disconnected))
            }
            (Ok(ParsedCommand { verb: Verb::Data(ref args), timeout, .. }), Ok(_))
                if timeout <= TIMEOUT_MAX
                    && let Some(scan) = args.listing() =>
            {
                let budget = &self.limiter.budget;
                let listing = Listing { cluster: &self.cluster, budget, unread, timeout };
                let mut printer = ListPrinter::new(format);
                let streaming = listing.stream(scan, &mut printer, &output);
                let printed = unless_interrupted(&output, pin!(streaming)).await;
                printer.exit_status(printed, scan, &output).await
            }
            (Ok(request), Ok(_)) => self.forward(request, stdin, &output).await,
        };
        if !matches!(ended, Err(CommandError::Disconnected)) {
            self.count(&ended, started);
        }
        // Hold the permit until the client has received its response.
        conclude(&output, ended, format).await;
    }

    async fn serve_batch(
        &self,
        options: BatchOptions,
        stdin: Stdin,
        output: &Output,
        unread: &Arc<Account>,
    ) -> Result<u8, CommandError> {
        let Verbs { cluster, limiter, waits, .. } = self;
        let lateness = &Lateness::new(PAUSE_MAX);
        let batch = Batch { cluster, limiter, waits, output, unread, lateness };
        tokio::select! {
            biased;
            served = batch.serve(options, stdin) => served,
            never = lateness.follow_clock() => match never {},
        }
    }

    fn count(&self, ended: &Result<u8, CommandError>, started: Instant) {
        let failure = ended.as_ref().err().and_then(CommandError::failure);
        self.metrics.count_response(Interface::Socket, failure, started.elapsed());
    }

    /// Runs a `Recipe::Take`, and sends its output and exit status.
    async fn take_lock(&self, request: ParsedCommand, output: Output, unread: &Arc<Account>) {
        let Verb::Recipe(recipe @ Recipe::Take(plan, lease), _) = &request.verb else {
            unreachable!("the caller has matched `Take`")
        };
        let context = &self.context(request.timeout, unread);
        let format = request.format.unwrap_or_default();
        let started = Instant::now();
        let respond = |outcome| async {
            let ended = match outcome {
                LockOutcome::Held(chunks) => {
                    send_all(&output, chunks).await.map(|()| 0).map_err(CommandError::from)
                }
                LockOutcome::Failed(failure) => Err(CommandError::of_recipe(recipe, failure)),
                LockOutcome::Gone => Err(CommandError::Interrupted),
                LockOutcome::ShutDown(_) => return output.cut_off(),
            };
            self.count(&ended, started);
            conclude(&output, ended, format).await;
        };
        streams::take_lock(context, (plan, *lease, format), Some(&output), output.gone(), respond)
            .await;
    }

    fn context(&self, timeout: Duration, unread: &Arc<Account>) -> streams::Context {
        let cluster = Arc::clone(&self.cluster);
        let limiter = Arc::clone(&self.limiter);
        let unread = Arc::clone(unread);
        let timeout = timeout.min(TIMEOUT_MAX);
        streams::Context { cluster, limiter, unread, timeout, _permit: None }
    }

    /// Runs a read or write as an RPC call, and returns the exit status.
    async fn call(
        &self,
        request: ParsedCommand,
        stdin: Stdin,
        output: &Output,
        unread: &Arc<Account>,
    ) -> Result<u8, CommandError> {
        let ParsedCommand { mut verb, timeout, format } = request;
        let responding = async {
            let budget = &self.limiter.budget;
            let _value = read_value(&mut verb, stdin, Some(&budget.requests)).await?;
            let Verb::Data(DataCommand { client_request: request, raw, .. }) = &verb else {
                unreachable!("`is_call` accepts only data commands")
            };
            let format = format.unwrap_or_default();
            let call = DataCall { cluster: &self.cluster, budget, request, format, raw: *raw };
            let (answer, _reserved) = call.run(timeout).await?;
            let cluster = Prepaid(&self.cluster, timeout);
            if detached::needs_check(request)
                && let Some(warning) = Box::pin(detached::warning(&cluster, &answer)).await
            {
                let _gone = send_stderr(output, warning.into()).await;
            }
            let chunks = budget::render(&answer, format, unread);
            Ok::<_, Failure>((chunks, answer.exit()))
        };
        // An interrupt cancels only the request. A result that has arrived is sent in full.
        let (chunks, exit) = unless_interrupted(output, pin!(responding)).await?;
        send_all(output, chunks).await?;
        Ok(exit)
    }

    /// Forwards the command to a node, and returns the exit status.
    async fn forward(
        &self,
        request: ParsedCommand,
        stdin: Stdin,
        output: &Output,
    ) -> Result<u8, CommandError> {
        let shows_keys = request.verb.accesses_data();
        let starting = async {
            if shows_keys {
                keys::sync_revision_floor(&self.cluster, request.timeout).await?;
            }
            Ok::<_, Failure>(self.start_at_node(request).await)
        };
        let started = unless_interrupted(output, pin!(starting)).await?;
        match started {
            Ok(command) => {
                let memory = &self.limiter.budget.relayed;
                let exit = relay_command(command, stdin, output, memory).await;
                if shows_keys {
                    let has_client_left = output.gone().now_or_never().is_some();
                    self.cover_output(exit.is_none() && !has_client_left).await;
                }
                exit.ok_or(CommandError::Disconnected)
            }
            // The node may have received the command, so the outcome is unknown.
            Err(AskError::Broken(_)) => Err(CommandError::Disconnected),
            Err(error) => Err(command_failure(error).into()),
        }
    }

    /// Makes later local reads at least as new as the output of a forwarded command. Normally it is
    /// enough to ask the connected node for its revision. If the node that ran the command has
    /// failed, its replacement may lag, so the revision is read through a quorum instead.
    async fn cover_output(&self, node_failed: bool) {
        let cluster = &self.cluster;
        if node_failed || keys::sync_revision_floor(cluster, FLOOR_SYNC_TIMEOUT).await.is_err() {
            keys::cover_response(cluster, &cluster.floor()).await;
        }
    }

    /// Starts the command on a node. If no node is reachable, a command that reads or writes data
    /// is retried until its timeout. Other commands, such as `status`, fail immediately, because a
    /// user who checks the cluster's state should learn of the outage without delay.
    async fn start_at_node(&self, mut request: ParsedCommand) -> Result<Command, AskError> {
        let deadline = Instant::now() + request.timeout;
        let should_retry = request.verb.accesses_data();
        // The loop below subtracts the time spent connecting from the command's timeout. The
        // exception is a command that streams indefinitely.
        let is_long_lived = request.verb.ignores_timeout();
        let mut backoff = Backoff::default();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if !is_long_lived {
                request.timeout = left.max(Duration::from_millis(1));
            }
            let result = self.cluster.command(&request.to_line(), left).await;
            let wait = backoff.next_wait();
            match result {
                Err(AskError::Unreachable(_))
                    if should_retry && Instant::now() + wait < deadline =>
                {
                    tokio::time::sleep(wait).await;
                }
                result => return result,
            }
        }
    }
}

/// Sends a command's error and exit status, and waits until the client has received them.
async fn conclude(output: &Output, ended: Result<u8, CommandError>, format: Format) {
    if command::conclude(output.clone(), ended, format).await.is_ok() {
        output.gone().await;
    }
}

/// Returns the error for `config` commands. Settings are per node, and the sidecar may be connected
/// to any node.
fn settings_of_a_node() -> Failure {
    Failure::usage(
        "settings are per node, and a sidecar may be connected to any node",
        "specify the node: paxos -F SSH_CONFIG --to NODE config show; \"paxos sidecar --help\" \
         lists the sidecar's own settings",
    )
}

/// Relays input and output until the command exits. Returns the exit status, or `None` if the
/// client or the node disconnects first.
async fn relay_command(
    command: Command,
    stdin: Stdin,
    output: &Output,
    memory: &Arc<Account>,
) -> Option<u8> {
    let Command { channel, connection: _open, .. } = command;
    let sender = channel.sender;
    let mut relaying = pin!(relay(channel.receiver, output, memory));
    let feeding = async {
        let _node_is_gone = feed(stdin, &sender).await;
        // When the input ends, keep waiting instead of interrupting the command. The client still
        // expects its response.
        std::future::pending::<()>().await;
    };
    let interrupted = async {
        tokio::select! {
            () = output.gone() => {}
            () = feeding => {}
        }
        let _node_is_gone = sender.interrupt().await;
    };
    tokio::select! {
        exit = &mut relaying => exit,
        () = interrupted => {
            tokio::time::timeout(INTERRUPT_GRACE, relaying).await.unwrap_or_default()
        }
    }
}

/// Relays a node's output to the client. The sidecar cannot apply backpressure to the node, so it
/// buffers the output, and disconnects a client whose backlog exceeds the memory limit.
async fn relay(
    mut receiver: ChannelReceiver,
    output: &Output,
    memory: &Arc<Account>,
) -> Option<u8> {
    let backlog = memory.child(usize::MAX, SMALL_BYTES);
    let (queue, mut queued) = mpsc::channel(RELAYED_CHUNKS_MAX);
    let receiving = async {
        loop {
            let held = |bytes: Bytes| backlog.has_capacity().then(|| backlog.hold(bytes.into()));
            let (event, is_last) = match receiver.next().await {
                ChannelEvent::Stdout(bytes) => (held(bytes).map(ChannelEvent::Stdout), false),
                ChannelEvent::Stderr(bytes) => (held(bytes).map(ChannelEvent::Stderr), false),
                last => (Some(last), true),
            };
            // Returning disconnects the client. After the last event, wait for `passing` to finish.
            if event.is_none_or(|event| queue.try_send(event).is_err()) {
                return;
            } else if is_last {
                std::future::pending::<()>().await;
            }
        }
    };
    let passing = async {
        loop {
            let sent = match queued.recv().await? {
                ChannelEvent::Stdout(bytes) => send(output, bytes).await,
                ChannelEvent::Stderr(bytes) => send_stderr(output, bytes).await,
                ChannelEvent::Exit(exit) => return Some(u8::try_from(exit).unwrap_or(1)),
                ChannelEvent::Closed(reason) => {
                    debug!(reason, "lost the connection to the node during a command");
                    return None;
                }
            };
            if let Err(Gone) = sent {
                return None;
            }
        }
    };
    tokio::select! {
        exit = passing => exit,
        () = receiving => {
            warn!("disconnected a client whose unread output no longer fits in memory");
            output.cut_off();
            None
        }
    }
}

async fn feed(mut stdin: Stdin, sender: &ChannelSender) -> Result<(), ChannelGone> {
    while let Some(chunk) = stdin.next().await {
        sender.send(chunk).await?;
    }
    sender.eof().await
}
