//! What clients reach: the verbs over ssh, batches, the subsystem for programs, the node's own
//! socket.
//!
//! * [`access`] decides what a client may do; it is asked before anything is proposed, read or
//!   shown.
//! * [`data`] runs one request about keys, and [`execute`] any other command. [`exec`] is one
//!   `ssh node paxos …`, and [`list`] streams its long answers. [`batch`] and [`rpc`] are many
//!   requests on one channel. [`snapshot`] copies the whole store.
//! * [`recipes`] runs watches and locks for a client. [`refusals`] explains what the store refuses.
//! * [`top`] runs the live view for a client.
//! * [`health`] answers supervisors: is the node alive, has it started, does it serve.
//! * [`http`] is a small server for clients that do not speak SSH, as the kubelet.
//! * [`local`] is the socket that only root and the node's owner can open; [`socket`] binds it.
//! * [`connections`] limits how many there are, for both, and [`memory`] what they hold.
//! * [`load`] keeps large requests and answers from stopping the others.
//! * [`server`] takes sessions, and [`node`] is all that a node is to this folder, so that tests can put something simpler
//!   there.
//!
//! Nothing here decides anything about the cluster, keeps state between requests, or waits without
//! a bound: requests end by their deadline, and a client that does not read its answer is cut off.

pub mod access;
mod batch;
pub mod connections;
mod data;
mod exec;
mod execute;
pub mod health;
pub mod health_http;
pub mod http;
mod last_backup;
mod list;
mod load;
pub mod local;
mod logs;
pub(crate) mod memory;
pub(crate) mod node;
mod protocol;
mod recipes;
mod refusals;
mod rpc;
pub(crate) mod server;
mod settings;
mod snapshot;
pub mod socket;
mod status;
mod top;

use crate::telemetry::metrics::Metrics;
use crate::transport::server::session::{Gone, Output};
use bytes::Bytes;
use std::time::Duration;

pub(crate) use exec::{answer_failure, read_value};
pub(crate) use refusals::condition_failed;

#[doc(hidden)]
pub use crate::released::api_paths::*;

/// A client that takes nothing of its answer for this long is taken for gone: it holds a view of
/// the store in memory, and one of the node's sessions. A pager left open over lunch is cut off,
/// too.
const OUTPUT_STALL_MAX: Duration = Duration::from_secs(120);

/// Puts the requests of each verb on the page of metrics, as 0.
pub fn show_in(metrics: &Metrics) {
    let _counted_later = execute::numbers(&metrics.api);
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
