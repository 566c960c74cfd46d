//! Serves one client session, such as `ssh node paxos get KEY`: parses the command or subsystem
//! name, runs it, and sends the output and exit status.

use super::access::Access;
use super::command::{CommandError, conclude, unless_interrupted};
use super::executor::Executor;
use super::list::pages::ListPrinter;
use super::load::size::{self, INLINE_REQUEST_BYTES_MAX, Size};
use super::node::Backend;
use super::recipes::RecipeClient;
use super::{batch, data, finish, list, logs, recipes, rpc, send, send_stderr, snapshot, top};
use super::{fail, status};
use crate::network::SAMPLE_SUBSYSTEM;
use crate::network::server::session::{ExecRequest, ExecSession, Output, Pty, Stdin};
use crate::tenants::buffers::ConnectionBudget;
use crate::tenants::memory::{Account, Charge, RequestBuffer};
use bytes::Bytes;
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::words::data_command::DataCommand;
use paxos_ssh_interface::command::words::help;
use paxos_ssh_interface::command::words::line::{self, ParsedCommand};
use paxos_ssh_interface::command::words::request::{Format, SnapshotCommand, Verb};
use paxos_ssh_interface::log::debug;
use paxos_ssh_interface::recipes::{detached, key_leases};
use paxos_ssh_interface::transport::RPC_SUBSYSTEM;
use paxos_ssh_interface::transport::pki::delegation::Delegation;
use paxos_ssh_interface::transport::pki::identity::Principal;
use paxos_ssh_interface::wire::client_request::{ClientRequest, Request};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest pause that is allowed while a client sends a value on standard input. A separate
/// limit is needed because the request's timeout starts only after the whole value has arrived.
const STDIN_STALL_MAX: Duration = Duration::from_secs(60);

/// Serves a session until it ends.
pub(super) async fn serve<B: Backend>(
    executor: &Arc<Executor<B>>,
    access: Access,
    session: ExecSession,
) {
    let ExecSession { mut request, stdin, output, pty, .. } = session;
    // A client can prefix its command with `IF_QUORUM`, so that a node without a quorum fails at
    // once. A node with a quorum sends `HAS_QUORUM`, and runs the rest of the command.
    if let ExecRequest::Exec(command) = &mut request
        && let Some(rest) = command.strip_prefix(line::IF_QUORUM)
    {
        let exit =
            CommandResult::Health(status::health_report(&executor.backend().status())).exit();
        if exit == Code::NoQuorum.exit() {
            return finish(output, exit).await;
        }
        *command = rest.to_vec();
        if send_stderr(&output, Bytes::from_static(line::HAS_QUORUM)).await.is_err() {
            return;
        }
    }

    let request = forced_command(&session.principal).unwrap_or(request);
    // A sidecar opens an RPC channel on behalf of one of its users, whom the subsystem's name
    // identifies. `output.holder()` is the memory budget of the client's connection.
    if let ExecRequest::Subsystem(name) = &request
        && let Some(user) = Delegation::of_subsystem(name)
    {
        let access = Access::for_user(&session.principal, user);
        output.holder().charge_to(access.tenant());
        return rpc::serve(Arc::clone(executor), access, stdin, output).await;
    }
    let is_rpc = match &request {
        // A client that cannot tell a node from a host's sshd sends this command to both.
        ExecRequest::Exec(line) if line == super::RPC_COMMAND.as_bytes() => true,
        // A client on the node's Unix socket does not use SSH, so it cannot request a subsystem. It
        // sends the subsystem's name as its command instead.
        ExecRequest::Exec(line) if access.is_local() => line == RPC_SUBSYSTEM.as_bytes(),
        ExecRequest::Subsystem(name) => name == RPC_SUBSYSTEM,
        _ => false,
    };
    if is_rpc {
        return rpc::serve(Arc::clone(executor), access, stdin, output).await;
    }

    match request {
        ExecRequest::Exec(line) if pty.is_some() && is_backup(&line) => {
            fail(output, &snapshot::terminal_error(), Format::Table).await;
        }
        ExecRequest::Exec(line) => {
            serve_command(executor, &access, &line, pty, stdin, output).await
        }
        ExecRequest::Shell => {
            let _gone = send_stderr(&output, Bytes::from_static(help::no_shell().as_bytes())).await;
            finish(output, Code::Usage.exit()).await;
        }
        ExecRequest::Subsystem(name) if name == SAMPLE_SUBSYSTEM => {
            let sample = executor.sample_for(&session.principal).await;
            let _gone = send(&output, sample.into()).await;
            finish(output, 0).await;
        }
        ExecRequest::Subsystem(name) => {
            let message = format!("unknown subsystem \"{name}\"");
            let hint = format!(
                "use the subsystem {RPC_SUBSYSTEM}, or run a command: ssh NODE paxos status"
            );
            fail(output, &Failure::usage(message, hint), Format::Table).await;
        }
    }
}

fn is_backup(line: &[u8]) -> bool {
    let verb = line::parse_command_line(line).map(|line| line.verb);
    matches!(verb, Ok(Verb::Snapshot(SnapshotCommand::Save { .. })))
}

/// Returns the certificate's force-command, if it has one. As in OpenSSH, it replaces whatever the
/// client requested.
fn forced_command(principal: &Principal) -> Option<ExecRequest> {
    match principal {
        Principal::Person { force_command: Some(command), .. } => {
            Some(ExecRequest::Exec(command.clone().into_bytes()))
        }
        _ => None,
    }
}

async fn serve_command<B: Backend>(
    executor: &Arc<Executor<B>>,
    access: &Access,
    line: &[u8],
    pty: Option<Pty>,
    stdin: Stdin,
    output: Output,
) {
    let parsed = if line.len() > INLINE_REQUEST_BYTES_MAX {
        let _held = output.holder().hold(line.len());
        let line = line.to_vec();
        executor.workers.run(access.tenant(), move || line::parse_command_line(&line)).await
    } else {
        line::parse_command_line(line)
    };
    let (mut request, format) = match parsed {
        Ok(request) => {
            let format = request.format.unwrap_or_default();
            (request, format)
        }
        Err((failure, format)) => return fail(output, &failure, format).await,
    };
    if let Err(failure) = access.allow_verb(&request.verb) {
        return fail(output, &failure, format).await;
    }
    let is_terminal = pty.is_some() && format == Format::Table;
    if is_terminal {
        request.verb = request.verb.at_terminal();
    }

    if let Verb::Batch { window, raw } = request.verb {
        let options = batch::BatchOptions { window, raw, timeout: request.timeout };
        return batch::serve(executor, access, options, stdin, output).await;
    }
    // A recipe is a command that takes several requests, such as a watch or a lock.
    let ended = if let Verb::Recipe(recipe, _) = &request.verb {
        let invocation = (recipe, request.timeout, format);
        let served = Box::pin(recipes::serve(executor, access, invocation, stdin, &output)).await;
        served.map_err(|failure| CommandError::of_recipe(recipe, failure))
    } else if let Verb::Top(query, _) = &request.verb {
        let served = Box::pin(top::serve(executor, access, query, format, pty, stdin, &output));
        served.await.map_err(CommandError::from)
    } else {
        let serving = pin!(serve_one(executor, access, request, is_terminal, stdin, &output));
        unless_interrupted(&output, serving).await
    };
    if conclude(output, ended, format).await.is_err() {
        debug!(principal = access.name(), "the client disconnected before the response");
    }
}

/// Runs one command and sends its output. Returns the exit status for the caller to send.
/// `is_terminal` is whether the output is text for a terminal.
async fn serve_one<B: Backend>(
    executor: &Arc<Executor<B>>,
    access: &Access,
    request: ParsedCommand,
    is_terminal: bool,
    stdin: Stdin,
    output: &Output,
) -> Result<u8, CommandError> {
    let ParsedCommand { verb, timeout, format } = request;
    let format = format.unwrap_or_default();
    let node = RecipeClient::new(executor, access, timeout);
    let may_detach = matches!(&verb, Verb::Data(it) if detached::needs_check(&it.client_request));
    let report = async |result: Result<CommandResult, Failure>| {
        if may_detach
            && let Ok(result) = &result
            && let Some(warning) = Box::pin(detached::warning(&node, result)).await
        {
            send_stderr(output, warning.into()).await?;
        }
        let result = if is_terminal { result.map(CommandResult::for_terminal) } else { result };
        respond(executor, access, result, format, output).await
    };
    let verb = match verb {
        Verb::Data(args) if args.reads_stdin() => {
            let running = run_with_input(executor, access, args, timeout, stdin, output.holder());
            return report(Box::pin(running).await).await;
        }
        other => other,
    };
    drop(stdin);
    let started = Instant::now();
    let deadline = started + timeout;

    if let Verb::Data(DataCommand { client_request: call, .. }) = &verb
        && matches!((&call.request, format), (Request::Get { .. }, Format::Json))
    {
        let result = Box::pin(get_with_lease(&node, call)).await;
        return respond(executor, access, result, format, output).await;
    }

    if let Verb::Data(args) = &verb
        && let Some(scan) = args.listing()
    {
        let opened = match executor.admit(access, &args.client_request) {
            Ok(()) => list::open(executor, access, scan.clone(), deadline).await,
            Err(failure) => Err(failure),
        };
        executor.count(data::name(&args.client_request), started, opened.as_ref().err());
        let mut printer = ListPrinter::new(format);
        let printed = opened?.stream(&node, &mut printer, output).await;
        return printer.exit_status(printed, scan, output).await;
    }

    let name = verb.name();
    let streamed = match verb {
        Verb::Logs(query) => logs::serve(executor, access, &query, format, deadline, output).await,
        Verb::Snapshot(SnapshotCommand::Save { consistency }) => {
            snapshot::save(executor, access, consistency, deadline, output).await
        }
        verb => return report(executor.run(access, verb, deadline).await).await,
    };
    if !matches!(streamed, Err(CommandError::Disconnected)) {
        executor.count(name, started, streamed.as_ref().err().and_then(CommandError::failure));
    }
    streamed.map(|()| 0)
}

/// Runs `get -o json`, whose output includes the key's lease. The request is authorized and counted
/// in the metrics like a plain `get`.
pub(super) async fn get_with_lease<B: Backend>(
    node: &RecipeClient<'_, B>,
    request: &ClientRequest,
) -> Result<CommandResult, Failure> {
    let started = Instant::now();
    node.executor.admit_counted(node.access, request)?;
    let result = key_leases::get(node, &request.request).await;
    node.executor.count(data::name(request), started, result.as_ref().err());
    result
}

/// Sends the response of a non-streaming command, and returns the exit status.
async fn respond<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    result: Result<CommandResult, Failure>,
    format: Format,
    output: &Output,
) -> Result<u8, CommandError> {
    let shown = result.map_err(|failure| access.with_retry_warning(failure))?;
    let exit = shown.exit();
    let size = Size::of_answer(&shown);
    let text = if size.is_large() {
        let _result_memory = output.holder().hold(size.own);
        let _text_memory = output.holder().reserve(size.total()).await;
        executor.workers.run(access.tenant(), move || shown.render(format)).await
    } else {
        let text = shown.render(format);
        drop(shown);
        text
    };
    send(output, text).await?;
    Ok(exit)
}

/// Runs a request that reads its value or transaction from standard input.
async fn run_with_input<B: Backend>(
    executor: &Arc<Executor<B>>,
    access: &Access,
    mut args: DataCommand,
    timeout: Duration,
    mut stdin: Stdin,
    budget: &ConnectionBudget,
) -> Result<CommandResult, Failure> {
    let mut input = Vec::new();
    let mut held = budget.hold(0);
    let limit = args.stdin_bytes_max();
    while input.len() <= limit {
        let next = tokio::time::timeout(STDIN_STALL_MAX, stdin.next()).await;
        let Some(chunk) = next.map_err(|_| stalled(STDIN_STALL_MAX))? else { break };
        input.extend_from_slice(&chunk);
        // Once the input is large, wait until the budget has room for the largest allowed input. A
        // small input is only counted (`hold`), which never waits.
        if input.len() > INLINE_REQUEST_BYTES_MAX && held.bytes() < limit {
            held = budget.reserve(limit).await;
        } else if input.len() > held.bytes() {
            held = budget.hold(input.len());
        }
    }
    drop(stdin);
    let bytes = input.len();
    held.set(bytes);
    if bytes <= INLINE_REQUEST_BYTES_MAX {
        args.set_value(input)?;
        held.set(bytes + size::of_parts(&args.client_request.request));
        return executor.run(access, Verb::Data(args), Instant::now() + timeout).await;
    }
    // Parse and check a large input on a worker thread.
    let node = Arc::clone(executor);
    let client = access.clone();
    let parse = move || {
        args.set_value(input)?;
        node.admit_counted(&client, &args.client_request)?;
        Ok::<_, Failure>((size::of_parts(&args.client_request.request), args))
    };
    let (parts, args) = executor.workers.run(access.tenant(), parse).await?;
    held.set(bytes + parts);
    executor.run_admitted(access, args, Instant::now() + timeout).await
}

fn stalled(time: Duration) -> Failure {
    Failure::usage(
        format!(
            "timed out after {}s waiting for standard input; nothing was written",
            time.as_secs()
        ),
        "end the input (Ctrl-D), or pass the value as an argument",
    )
}

/// Reads standard input into the request, for commands such as `put KEY -`. For other commands,
/// standard input is discarded.
///
/// A large value counts towards the memory budget `memory` until the returned `Charge` is dropped.
pub(crate) async fn read_value(
    verb: &mut Verb,
    mut stdin: Stdin,
    memory: Option<&Arc<Account>>,
) -> Result<Option<Charge>, Failure> {
    let Verb::Data(args) = verb else { return Ok(None) };
    if !args.reads_stdin() {
        return Ok(None);
    }
    let mut value = RequestBuffer::new(memory, args.stdin_bytes_max());
    while !value.is_too_large() {
        let since = Instant::now();
        match tokio::time::timeout(STDIN_STALL_MAX, value.unless_stalled(stdin.next())).await {
            Ok(Some(Some(chunk))) => value.push(&chunk).await?,
            // The input has ended.
            Ok(Some(None)) => break,
            // The client paused while other requests were waiting for memory, or paused too long.
            Ok(None) | Err(_) => return Err(stalled(since.elapsed())),
        }
    }
    let (bytes, charge) = value.finish();
    args.set_value(bytes).map(|()| charge)
}
