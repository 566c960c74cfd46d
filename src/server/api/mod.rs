//! The client-facing API of a node: commands (verbs) over SSH, batches, the binary RPC subsystem,
//! the local sockets, and HTTP health endpoints.
//!
//! * [`server`] accepts sessions, and [`exec`] serves one session such as `ssh node paxos …`.
//!   [`command`] ends such a session, for the sidecar too.
//! * [`access`] checks permissions before anything is proposed, read or returned.
//! * [`executor`] holds the state shared by all requests. [`node`] defines the trait through which
//!   the API uses the node, so that tests can substitute a fake.
//! * [`data`] runs data requests, and [`execute`] runs all other commands. [`refusals`] turns the
//!   store's rejections into error messages.
//! * [`list`] streams long key lists, and [`snapshot`] streams backups.
//! * [`batch`] and [`rpc`] run many requests on one channel, with a single timer from [`alarm`].
//! * [`recipes`] runs watches and locks on behalf of a client.
//! * [`top`] runs the live dashboard, and [`trace`] shows how a log slot was chosen.
//! * [`health`] evaluates the liveness, startup and readiness probes.
//! * [`http`] is a small server for clients that do not use SSH, such as the kubelet.
//! * [`local`] serves the Unix sockets for root and other local accounts, which [`socket`] binds.
//! * [`connections`] limits the number of HTTP and local connections.
//! * [`load`] prevents large requests and responses from blocking other clients.
//!
//! This layer makes no decisions about the cluster and keeps no state between requests. All waits
//! are bounded: every request has a deadline, and a client that does not read its response is
//! disconnected.

pub mod access;
mod alarm;
pub(crate) mod batch;
pub(crate) mod command;
pub mod connections;
mod data;
pub(crate) mod exec;
mod execute;
mod executor;
pub mod health;
pub mod health_http;
pub mod http;
mod last_backup;
pub(crate) mod list;
mod load;
pub mod local;
mod logs;
pub mod node;
mod protocol;
mod recipes;
pub(crate) mod refusals;
mod rpc;
pub mod server;
mod settings;
mod snapshot;
pub mod socket;
mod status;
mod top;
mod trace;
mod usage;

use crate::network::server::session::{Gone, Output};
use crate::telemetry::metrics::{ApiMetrics, Metrics, VerbMetrics};
use bytes::Bytes;
use paxos_ssh_interface::command::show::answer::render_failure;
use paxos_ssh_interface::command::words::grammar::VERBS;
use paxos_ssh_interface::command::words::verb::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::Duration;

/// The command that serves the binary client protocol, on a node and in the shell of its host.
pub const RPC_COMMAND: &str = "paxos rpc";

/// A client that reads no output for this long is disconnected. Otherwise it would occupy a session
/// indefinitely, and its unfinished response could keep an old version of the store in memory. This
/// also affects a user who pipes the output into a pager such as `less` and stops scrolling.
const OUTPUT_STALL_MAX: Duration = Duration::from_secs(120);

/// Registers the request metrics of every command, so that they are exported as 0 before the first
/// request.
pub fn show_in(metrics: &Metrics) {
    register_verb_metrics(&metrics.api);
}

/// Registers and returns the request metrics of every command.
fn register_verb_metrics(metrics: &ApiMetrics) -> Vec<(&'static str, VerbMetrics)> {
    let register = |verb| (verb, metrics.verb(verb, Code::GENERAL.map(Code::name)));
    VERBS.iter().map(|spec| register(spec.name)).collect()
}

/// Writes to the client's standard output. Fails if the client stalls for `OUTPUT_STALL_MAX`.
pub(crate) async fn send(output: &Output, bytes: Bytes) -> Result<(), Gone> {
    match tokio::time::timeout(OUTPUT_STALL_MAX, output.stdout(bytes)).await {
        Ok(sent) => sent,
        Err(_stalled) => Err(Gone),
    }
}

/// Writes several chunks with `send`, freeing each chunk once it is written.
pub(crate) async fn send_all(output: &Output, chunks: Vec<Bytes>) -> Result<(), Gone> {
    for chunk in chunks {
        send(output, chunk).await?;
    }
    Ok(())
}

/// Writes to the client's standard error. Fails if the client stalls for `OUTPUT_STALL_MAX`.
pub(crate) async fn send_stderr(output: &Output, bytes: Bytes) -> Result<(), Gone> {
    match tokio::time::timeout(OUTPUT_STALL_MAX, output.stderr(bytes)).await {
        Ok(sent) => sent,
        Err(_stalled) => Err(Gone),
    }
}

/// Sends the exit status and closes the session, waiting at most `OUTPUT_STALL_MAX` for the client.
pub(crate) async fn finish(output: Output, exit: u8) {
    let _stalled = tokio::time::timeout(OUTPUT_STALL_MAX, output.finish(u32::from(exit))).await;
}

/// Reports an error, as JSON on standard output or as text on standard error. Returns the exit
/// status.
async fn send_failure(output: &Output, failure: &Failure, format: Format) -> Result<u8, Gone> {
    let text = render_failure(failure, format);
    match format {
        Format::Json => send(output, text).await?,
        Format::Table => send_stderr(output, text).await?,
    }
    Ok(failure.code.exit())
}

/// Reports an error and closes the session.
async fn fail(output: Output, failure: &Failure, format: Format) {
    if let Ok(exit) = send_failure(&output, failure, format).await {
        finish(output, exit).await;
    }
}
