//! `paxos batch`: reads one request per line, and writes one response per line in the same order.
//!
//! Up to `window` requests run concurrently. Memory is bounded for any input, by limits on the
//! number of requests, their total size, and the line length. Responses share their values with the
//! store, and are rendered one at a time as they are written. If unsent responses use too much
//! memory, the batch drops the responses to reads. It runs such a read again once all earlier
//! responses have been written.
//!
//! As in [`super::rpc`], a key request needs no task, channel or timer of its own:
//!
//! * [`input`] starts the request as soon as its bytes arrive, using [`lines`] to split the input
//!   and [`job`] to parse it.
//! * [`window`] tracks the requests in progress. If only one request is in progress, the thread
//!   that completes the request sends the response directly.
//! * [`task`] writes all other responses, and runs commands that take several steps.

mod input;
mod job;
mod lines;
mod task;
mod window;

pub(super) use job::BatchOptions;

use super::access::Access;
use super::executor::Executor;
use super::finish;
use super::node::Backend;
use crate::transport::server::session::{Gone, Output, Stdin};
use crate::wire::error::Code;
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
        () = output.gone() => None,
        never = input::read(&batch, stdin) => match never {},
        never = batch.run_deferred() => match never {},
        served = batch.write_answers() => Some(served),
    };
    executor.count("batch", started, None);
    match served {
        Some(Ok(())) => finish(output, 0).await,
        Some(Err(Gone)) => {}
        None => finish(output, Code::Interrupted.exit()).await,
    }
}
