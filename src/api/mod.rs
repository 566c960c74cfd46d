//! What clients reach: the verbs over ssh, batches, the subsystem for programs, the node's own
//! socket.
//!
//! * [`access`] decides what a client may do; it is asked before anything is proposed, read or
//!   shown.
//! * [`executor`] holds what all requests share.
//! * [`data`] runs one request about keys, and [`execute`] any other command. [`exec`] is one
//!   `ssh node paxos …`, and [`list`] streams its long answers. [`batch`] and [`rpc`] are many
//!   requests on one channel, with one [`alarm`]. [`snapshot`] copies the whole store.
//! * [`recipes`] runs watches and locks for a client. [`refusals`] explains what the store refuses.
//! * [`top`] runs the live view for a client. [`trace`] shows how a slot was chosen.
//! * [`health`] answers supervisors: is the node alive, has it started, does it serve.
//! * [`http`] is a small server for clients that do not speak SSH, as the kubelet.
//! * [`local`] has the sockets for root and for the accounts of the host; [`socket`] binds them.
//! * [`connections`] limits how many there are, for both.
//! * [`load`] keeps large requests and answers from stopping the others.
//! * [`server`] takes sessions, and [`node`] is all that a node is to this folder, so that tests
//!   can put something simpler there.
//!
//! Nothing here decides anything about the cluster, keeps state between requests, or waits without
//! a bound: requests end by their deadline, and a client that does not read its answer is cut off.

pub mod access;
mod alarm;
mod batch;
pub mod connections;
mod data;
pub(crate) mod exec;
mod execute;
mod executor;
pub mod health;
pub mod health_http;
pub mod http;
mod last_backup;
mod list;
mod load;
pub mod local;
mod logs;
pub(crate) mod node;
mod protocol;
mod recipes;
pub(crate) mod refusals;
mod rpc;
pub(crate) mod server;
mod settings;
mod snapshot;
pub mod socket;
mod status;
mod top;
mod trace;

use crate::telemetry::metrics::{ApiMetrics, Metrics, VerbMetrics};
use crate::transport::server::session::{Gone, Output};
use crate::wire::error::{Code, Failure};
use crate::wire::show::answer::render_failure;
use crate::wire::words::grammar::VERBS;
use crate::wire::words::verb::Format;
use bytes::Bytes;
use std::time::Duration;

#[doc(hidden)]
pub use crate::released::api_paths::*;

/// A client that takes nothing of its answer for this long is taken for gone: it holds a view of
/// the store in memory, and one of the node's sessions. A pager left open over lunch is cut off,
/// too.
const OUTPUT_STALL_MAX: Duration = Duration::from_secs(120);

/// Puts the requests of each verb on the page of metrics, as 0.
pub fn show_in(metrics: &Metrics) {
    let _counted_later = numbers(&metrics.api);
}

/// The numbers of each verb, which are on the page from now on.
fn numbers(metrics: &ApiMetrics) -> Vec<(&'static str, VerbMetrics)> {
    let of = |verb| (verb, metrics.verb(verb, Code::GENERAL.map(Code::name)));
    VERBS.iter().map(|spec| of(spec.name)).collect()
}

/// Sends to standard output, but not for ever.
pub(crate) async fn send(output: &Output, bytes: Bytes) -> Result<(), Gone> {
    match tokio::time::timeout(OUTPUT_STALL_MAX, output.stdout(bytes)).await {
        Ok(sent) => sent,
        Err(_stalled) => Err(Gone),
    }
}

/// The same for pieces, each of which is freed once it is written.
pub(crate) async fn send_all(output: &Output, pieces: Vec<Bytes>) -> Result<(), Gone> {
    for piece in pieces {
        send(output, piece).await?;
    }
    Ok(())
}

/// Sends to standard error, but not for ever.
pub(crate) async fn complain(output: &Output, bytes: Bytes) -> Result<(), Gone> {
    match tokio::time::timeout(OUTPUT_STALL_MAX, output.stderr(bytes)).await {
        Ok(sent) => sent,
        Err(_stalled) => Err(Gone),
    }
}

/// Ends a session; a client that does not read is not waited for.
pub(crate) async fn finish(output: Output, exit: u8) {
    let _stalled = tokio::time::timeout(OUTPUT_STALL_MAX, output.finish(u32::from(exit))).await;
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
async fn fail(output: Output, failure: &Failure, format: Format) {
    if let Ok(exit) = answer_failure(&output, failure, format).await {
        finish(output, exit).await;
    }
}
