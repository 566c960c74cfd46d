//! `paxos batch`: reads one request per line, and writes one response per line in the same order.
//!
//! The option `window` sets how many requests may run concurrently. Memory is bounded for any
//! input, by limits on the number of requests, their total size, and the line length. A response
//! refers to the values in the store instead of copying them, and is formatted only when it is
//! written. [`super::load`] limits the memory of unsent responses.
//!
//! A request that reads or writes a key needs no async task, channel or timer of its own. (The
//! binary protocol in [`super::rpc`] has the same design.) The work is divided as follows:
//!
//! * [`input`] starts the request as soon as its bytes arrive, using [`lines`] to split the input
//!   and [`job`] to parse it.
//! * [`window`] tracks the requests in progress. If only one request is in progress, the thread
//!   that completes the request sends the response directly.
//! * [`task`] writes all other responses, and runs commands that take several steps.

mod input;
pub(crate) mod job;
mod line_ends;
pub(crate) mod lines;
mod task;
mod window;

pub(super) use job::BatchOptions;
pub(crate) use window::stopped_as_late;

use super::access::Access;
use super::command::{CommandError, conclude};
use super::executor::Executor;
use super::node::Backend;
use crate::network::server::session::{Output, Stdin};
use futures::future::try_join;
use paxos_ssh_interface::command::words::request::Format;
use std::sync::Arc;
use std::time::Instant;
use window::Batch;

/// Serves a batch until its input ends and all responses have been written.
pub(super) async fn serve<B: Backend>(
    executor: &Arc<Executor<B>>,
    access: &Access,
    options: BatchOptions,
    stdin: Stdin,
    output: Output,
) {
    let started = Instant::now();
    let batch = Batch::new(executor, access, options, &output);
    let served = tokio::select! {
        biased;
        () = output.gone() => Err(CommandError::Interrupted),
        never = input::read(&batch, stdin) => match never {},
        never = batch.run_deferred() => match never {},
        served = try_join(batch.write_responses(), Box::pin(batch.write_warnings())) => {
            served.map(drop).map_err(CommandError::from)
        }
    };
    executor.count("batch", started, None);
    let ended = served.and_then(|()| match batch.lock().failure.take() {
        Some(failure) => Err(failure.into()),
        None => Ok(0),
    });
    let _gone = conclude(output, ended, Format::Table).await;
}
