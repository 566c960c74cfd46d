//! One session of a client: `ssh node paxos VERB …`, from its bytes to its exit status.

use super::access::Access;
use super::backend::Backend;
use super::execute::Executor;
use super::{batch, complain, data, finish, list, logs, recipes, rpc, send, snapshot};
use crate::transport::RPC_SUBSYSTEM;
use crate::transport::pki::identity::Principal;
use crate::transport::server::session::{ExecRequest, ExecSession, Gone, Output, Stdin};
use crate::wire::failure::{Code, Failure};
use crate::wire::show::answer::render_failure;
use crate::wire::words::help;
use crate::wire::words::line::{self, Line, Subject};
use crate::wire::words::request::{Format, SnapshotVerb, Verb};
use bytes::Bytes;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A client that announces a value on standard input and then sends nothing for this long is cut
/// off. The request's own timeout starts when the value is complete.
const STDIN_STALL_MAX: Duration = Duration::from_secs(60);

/// Serves a session to its end.
pub(super) async fn serve<B: Backend>(executor: &Arc<Executor<B>>, session: ExecSession) {
    let access = Access::of(&session.principal);
    let ExecSession { request, stdin, output, .. } = session;
    match forced(&session.principal).unwrap_or(request) {
        // The local socket knows only commands.
        ExecRequest::Exec(line)
            if line == RPC_SUBSYSTEM.as_bytes()
                && matches!(session.principal, Principal::Local) =>
        {
            rpc::serve(Arc::clone(executor), access, stdin, output).await;
        }
        ExecRequest::Exec(line) => serve_command(executor, &access, &line, stdin, output).await,
        ExecRequest::Shell => {
            let _gone = complain(&output, Bytes::from_static(help::no_shell().as_bytes())).await;
            finish(output, Code::Usage.exit()).await;
        }
        ExecRequest::Subsystem(name) if name == RPC_SUBSYSTEM => {
            rpc::serve(Arc::clone(executor), access, stdin, output).await;
        }
        ExecRequest::Subsystem(name) => {
            let message = format!("there is no subsystem \"{name}\" here");
            let hint = format!("programs use {RPC_SUBSYSTEM}, people use: ssh NODE paxos status");
            fail(output, &Failure::usage(message, hint), Format::Table).await;
        }
    }
}

/// A certificate's force-command takes the place of whatever was asked for, as with OpenSSH.
fn forced(principal: &Principal) -> Option<ExecRequest> {
    match principal {
        Principal::Person { force_command: Some(command), .. } => {
            Some(ExecRequest::Exec(command.clone().into_bytes()))
        }
        _ => None,
    }
}

async fn serve_command<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    line: &[u8],
    stdin: Stdin,
    output: Output,
) {
    let (request, format) = match line::of_command(line) {
        Ok(request) => {
            let format = request.format.unwrap_or_default();
            (request, format)
        }
        Err((failure, format)) => return fail(output, &failure, format).await,
    };
    if let Subject::Node(Verb::Batch { window, raw }) = request.subject {
        let way = batch::Way { window, raw, timeout: request.timeout };
        return batch::serve(executor, access, way, stdin, output).await;
    }
    let ended = if let Subject::Recipe(recipe, _) = &request.subject {
        let asked = (recipe, request.timeout, format);
        match Box::pin(recipes::serve((executor, access), asked, stdin, &output)).await {
            Ok(exit) => Ok(exit),
            Err(failure) => answer_failure(&output, &failure, format).await,
        }
    } else {
        tokio::select! {
            biased;
            () = output.gone() => Ok(Code::Interrupted.exit()),
            ended = serve_one(executor, access, request, format, stdin, &output) => ended,
        }
    };
    match ended {
        Ok(exit) => finish(output, exit).await,
        Err(Gone) => {
            tracing::debug!(principal = access.name(), "the client left before its answer");
        }
    }
}

/// Runs one request and sends its answer; the exit status is left to the caller.
async fn serve_one<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    request: Line,
    format: Format,
    stdin: Stdin,
    output: &Output,
) -> Result<u8, Gone> {
    let Line { mut subject, timeout, .. } = request;
    match read_value(&mut subject, stdin).await {
        Ok(()) => {}
        Err(failure) => return answer_failure(output, &failure, format).await,
    }
    let started = Instant::now();
    let deadline = started + timeout;
    if let Subject::Data(words) = &subject
        && let Some(scan) = words.listing()
    {
        let opened = match executor.admit(access, &words.asked) {
            Ok(()) => list::open(executor, access, scan.clone(), deadline).await,
            Err(failure) => Err(failure),
        };
        executor.count(data::name(&words.asked), started, opened.as_ref().err());
        return match opened {
            Ok(listing) => match listing.stream(format, output).await? {
                Ok(()) => Ok(0),
                // What was shown is no whole list; with JSON it is not even a whole object.
                Err(failure) => answer_failure(output, &failure, Format::Table).await,
            },
            Err(failure) => answer_failure(output, &failure, format).await,
        };
    }
    if let Subject::Node(Verb::Logs(query)) = subject {
        let served = logs::serve(executor, access, &query, format, deadline, output).await?;
        executor.count("logs", started, served.as_ref().err());
        return match served {
            Ok(()) => Ok(0),
            Err(failure) => answer_failure(output, &failure, format).await,
        };
    }
    if let Subject::Node(Verb::Snapshot(SnapshotVerb::Save { consistency })) = subject {
        let saved = snapshot::save(executor, access, consistency, deadline, output).await?;
        executor.count("snapshot", started, saved.as_ref().err());
        return match saved {
            Ok(()) => Ok(0),
            Err(failure) => answer_failure(output, &failure, format).await,
        };
    }
    match executor.run(access, subject, deadline).await {
        Ok(answer) => {
            send(output, answer.render(format)).await?;
            Ok(answer.exit())
        }
        Err(failure) => answer_failure(output, &failure, format).await,
    }
}

/// Puts all of standard input in the place of `put KEY -`'s value. Others' standard input is
/// dropped, and with it what the client may send there.
pub(crate) async fn read_value(subject: &mut Subject, mut stdin: Stdin) -> Result<(), Failure> {
    let Subject::Data(words) = subject else { return Ok(()) };
    if !words.reads_stdin() {
        return Ok(());
    }
    let mut bytes = Vec::new();
    loop {
        match tokio::time::timeout(STDIN_STALL_MAX, stdin.next()).await {
            Ok(Some(piece)) => bytes.extend_from_slice(&piece),
            Ok(None) => break,
            Err(_stalled) => {
                let seconds = STDIN_STALL_MAX.as_secs();
                return Err(Failure::usage(
                    format!("nothing came on standard input for {seconds} s; nothing was written"),
                    "end the input (Ctrl-D), or give the value as a word",
                ));
            }
        }
        if bytes.len() > words.stdin_bytes_max() {
            break;
        }
    }
    words.set_value(bytes)
}

/// Says why not: JSON to standard output, text to standard error.
pub(crate) async fn answer_failure(
    output: &Output,
    failure: &Failure,
    format: Format,
) -> Result<u8, Gone> {
    let text = render_failure(failure, format);
    match format {
        Format::Json => send(output, text).await?,
        Format::Table => complain(output, text).await?,
    }
    Ok(failure.code.exit())
}

/// Says why not, and ends the session.
pub(super) async fn fail(output: Output, failure: &Failure, format: Format) {
    if let Ok(exit) = answer_failure(&output, failure, format).await {
        finish(output, exit).await;
    }
}
