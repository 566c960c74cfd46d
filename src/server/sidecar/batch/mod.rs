//! Serves `paxos batch` on the sidecar's socket, with the same responses as a node.
//!
//! Each read or write runs as the sidecar's own call. A write therefore has a request id, so the
//! sidecar can retry it at another node, or cancel it if its client has gone; see
//! [`locks::pending`](super::locks::pending).
//!
//! Reads and writes run concurrently. Any other line is *deferred*: it runs when its response is
//! the next to be written. So does a large read whose response could not be kept until then.

mod input;
pub(super) mod lateness;

use super::budget::Prepaid;
use super::cluster::Cluster;
use super::data::{Answer, DataCall};
use super::keys;
use super::limiter::RequestLimiter;
use super::lists::Listing;
use super::node_query::run_batch_line;
use super::streams::{self, Context};
use super::waits::WaitPermits;
use crate::api::batch::job::{BatchOptions, Job};
use crate::api::batch::stopped_as_late;
use crate::api::command::CommandError;
use crate::api::list::pages::ListPrinter;
use crate::api::{send, send_all, send_stderr};
use crate::network::server::session::{Gone, Output, Stdin};
use crate::tenants::Tenant;
use crate::tenants::memory::{Account, ResponseBuffer, SMALL_BYTES, STALL_MAX};
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use input::{Input, Line};
use lateness::Lateness;
use paxos_ssh_client::TIMEOUT_MAX;
use paxos_ssh_interface::command::show::answer::{LineId, write_line};
use paxos_ssh_interface::command::words::data_command::DataCommand;
use paxos_ssh_interface::command::words::line::ParsedCommand;
use paxos_ssh_interface::command::words::recipe::{LockPlan, Recipe};
use paxos_ssh_interface::command::words::request::{Format, Verb};
use paxos_ssh_interface::log::warn;
use paxos_ssh_interface::recipes::detached::{self, BatchCheck};
use paxos_ssh_interface::wire::client_request::{LeaseId, Scan};
use paxos_ssh_interface::wire::error::{Code, Failure, Reason};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, mpsc};

/// The upper limit on the window of a batch. It bounds the responses that can arrive at once.
const WINDOW_MAX: usize = 64;

/// The memory for the responses of one batch that wait to be written. Beyond it, the input waits.
const BACKLOG_BYTES_MAX: usize = 4 << 20;

pub(super) struct Batch<'a> {
    pub(super) cluster: &'a Arc<Cluster>,
    pub(super) limiter: &'a Arc<RequestLimiter>,
    pub(super) waits: &'a WaitPermits,
    pub(super) output: &'a Output,
    /// The memory of the responses to deferred lines, until the client has read them.
    pub(super) unread: &'a Arc<Account>,
    pub(super) lateness: &'a Lateness,
}

/// What remains to be done for a line when its turn comes.
enum Turn {
    Write(Vec<Bytes>),
    Run(Box<Line>),
    /// The input cannot be read any further.
    Fail(Failure),
    /// The response to a write does not fit in memory.
    Disconnect,
}

impl Batch<'_> {
    /// Serves the batch until its input ends, and all responses have been written.
    pub(super) async fn serve(
        &self,
        options: BatchOptions,
        stdin: Stdin,
    ) -> Result<u8, CommandError> {
        // Fail before the first line if no node can be reached.
        keys::sync_revision_floor(self.cluster, options.timeout).await?;

        let budget = &self.limiter.budget;
        let backlog = &budget.relayed.child(BACKLOG_BYTES_MAX, SMALL_BYTES);
        let width = options.window.min(WINDOW_MAX);
        // A line holds a permit from before it is read until its response has been written.
        let window = &Semaphore::new(width);
        let puts = &BatchCheck::default();
        let input = Input::new(stdin, self.output, options, &budget.requests);
        let lines = stream::unfold(Some(input), |input| async move {
            let mut input = input?;
            let permit = window.acquire().await.ok()?;
            backlog.wait_for_capacity().await;
            let line = input.next().await.transpose()?;
            if self.lateness.is_late() {
                return None;
            }
            let input = line.is_ok().then_some(input);
            Some(((line, permit), input))
        });
        let turns = lines.boxed().map(|(line, permit)| async move {
            match line {
                Ok(line) => (self.begin(line, backlog, puts).await, permit),
                Err(failure) => (Turn::Fail(failure), permit),
            }
        });
        let mut turns = turns.buffered(width).boxed();

        // The queue has room for every permit, so a slow client does not delay the running lines.
        let (queue, mut queued) = mpsc::channel(width);
        let running = async move {
            while let Some(turn) = turns.next().await {
                queue.send(turn).await.map_err(|_| Gone)?;
            }
            drop(queue);
            Ok::<_, Gone>(())
        };
        let writing = async {
            let mut failure = None;
            while let Some((turn, _permit)) = queued.recv().await {
                let reported = match turn {
                    Turn::Write(chunks) => self.write(chunks, backlog).await.map(|()| None)?,
                    Turn::Run(line) => Box::pin(self.run_deferred(line.0, backlog)).await?,
                    Turn::Fail(failure) => Some(failure),
                    Turn::Disconnect => return Err(self.disconnect()),
                };
                failure = failure.or(reported);
            }
            puts.end();
            Ok(failure)
        };
        let warning = async {
            let cluster = Prepaid(self.cluster, options.timeout);
            while let Some(warning) = puts.next_warning(&cluster).await {
                send_stderr(self.output, warning.into()).await?;
            }
            Ok(())
        };
        let ((), failure, ()) = tokio::try_join!(running, writing, warning)?;
        let failure = failure.or_else(|| self.lateness.is_late().then(stopped_as_late));
        failure.map_or(Ok(0), |failure| Err(failure.into()))
    }

    /// Runs a line if it is a read or write, and keeps its response in `backlog`.
    async fn begin(&self, line: Line, backlog: &Arc<Account>, puts: &BatchCheck) -> Turn {
        let job = &line.0;
        let (data, timeout) = match &job.request {
            Ok(ParsedCommand { verb: Verb::Data(data), timeout, .. })
                if data.listing().is_none() =>
            {
                (data, *timeout)
            }
            _ => return Turn::Run(Box::new(line)),
        };
        let result = self.call(data, timeout).await;
        if let Err(Failure { reason: Some(Reason::Late), .. }) = &result {
            self.lateness.set_late();
        }
        if let Ok((answer, _)) = &result
            && detached::needs_check(&data.client_request)
        {
            puts.add(answer);
        }
        let is_large = matches!(result, Ok((_, Some(_))));
        let fits = self.limiter.budget.relayed.has_capacity();
        // A read can be repeated. The response to a write may exceed this batch's share instead.
        match (is_large, data.client_request.writes()) {
            (true, false) if !fits || !backlog.has_capacity() => Turn::Run(Box::new(line)),
            (true, true) if !fits => Turn::Disconnect,
            _ => Turn::Write(render(&job.id, result, backlog)),
        }
    }

    /// Runs a read or write. It needs a permit, like any other request.
    async fn call(&self, data: &DataCommand, timeout: Duration) -> Result<Answer, Failure> {
        let request = &data.client_request;
        let started = Instant::now();
        let _permit = self.limiter.wait(&Tenant::default(), &request.request, timeout / 2).await?;
        let (cluster, budget) = (self.cluster, &self.limiter.budget);
        let call = DataCall { cluster, budget, request, format: Format::Json, raw: data.raw };
        Box::pin(call.run(timeout.saturating_sub(started.elapsed()))).await
    }

    /// Writes a response. Disconnects a client that has stopped reading, if the memory of its
    /// `backlog` is needed.
    async fn write(&self, chunks: Vec<Bytes>, backlog: &Account) -> Result<(), Gone> {
        let is_needed = || !self.limiter.budget.relayed.has_capacity();
        tokio::select! {
            biased;
            sent = send_all(self.output, chunks) => sent,
            () = backlog.stalled(SMALL_BYTES, STALL_MAX, is_needed) => Err(self.disconnect()),
        }
    }

    fn disconnect(&self) -> Gone {
        warn!("disconnected a client whose unread output no longer fits in memory");
        self.output.cut_off();
        Gone
    }

    /// Runs a deferred line, and writes its response. Returns the error with which the whole batch
    /// must exit, if the line has caused one.
    async fn run_deferred(&self, job: Job, backlog: &Account) -> Result<Option<Failure>, Gone> {
        let Job { id, request, input_failure, .. } = job;
        let respond = |result| self.write(render(&id, result, self.unread), backlog);
        let command = match request {
            Ok(command) => command,
            Err(failure) => {
                return respond(Err(failure)).await.map(|()| input_failure.map(|it| *it));
            }
        };
        let timeout = command.timeout;
        let response = match &command.verb {
            Verb::Data(data) => {
                return match data.listing() {
                    Some(scan) => self.list(&id, scan, timeout).await,
                    None => respond(self.call(data, timeout).await).await.map(|()| None),
                };
            }
            Verb::Recipe(Recipe::Take(plan, lease), _) => {
                self.take_lock(&id, plan, *lease, timeout).await
            }
            _ => self.at_node(&id, &command).await,
        };
        match response {
            Ok(response) => self.write(self.unread.hold_in_chunks(&response), backlog).await?,
            Err(failure) => respond(Err(failure)).await?,
        }
        Ok(None)
    }

    /// Waits for a lock, with a permit for a long-running request. If the batch ends meanwhile, the
    /// request leaves the lock's queue.
    async fn take_lock(
        &self,
        id: &LineId,
        plan: &LockPlan,
        lease: LeaseId,
        timeout: Duration,
    ) -> Result<Bytes, Failure> {
        let context = Context {
            cluster: Arc::clone(self.cluster),
            limiter: Arc::clone(self.limiter),
            unread: Arc::clone(self.unread),
            timeout: timeout.min(TIMEOUT_MAX),
            _permit: Some(self.waits.try_enter(&Tenant::default())?),
        };
        let chunks = streams::take_lock_in_task(context, plan.clone(), lease).await?;
        // The start of a line replaces the opening brace of the response.
        let mut response = id.json_start().into_bytes();
        response.extend(chunks.iter().flat_map(|chunk| chunk.iter().copied()).skip(1));
        Ok(Bytes::from(response))
    }

    /// Runs a command such as `status` at a node.
    async fn at_node(&self, id: &LineId, command: &ParsedCommand) -> Result<Bytes, Failure> {
        let _permit = self.limiter.wait_for_line(command.timeout / 2).await?;
        let shows_keys = command.verb.accesses_data();
        if shows_keys {
            keys::sync_revision_floor(self.cluster, command.timeout).await?;
        }
        let response = run_batch_line(self.cluster, id, command).await;
        if shows_keys {
            keys::cover_response(self.cluster, &self.cluster.floor()).await;
        }
        response
    }

    /// Streams a list. If it fails after its first page, the response ends after the keys so far,
    /// and this function returns the error for the whole batch.
    async fn list(
        &self,
        id: &LineId,
        scan: &Scan,
        timeout: Duration,
    ) -> Result<Option<Failure>, Gone> {
        let Batch { cluster, limiter, output, unread, .. } = *self;
        let _permit = match limiter.wait_for_line(timeout / 2).await {
            Ok(permit) => permit,
            Err(busy) => {
                return send_all(output, render(id, Err(busy), unread)).await.map(|()| None);
            }
        };
        let timeout = timeout.min(TIMEOUT_MAX);
        let listing = Listing { cluster, budget: &limiter.budget, unread, timeout };
        let mut printer = ListPrinter::in_batch(id);
        let failure = match listing.stream(scan, &mut printer, output).await {
            Ok(()) => return Ok(None),
            Err(CommandError::Failed(failure, _)) => failure,
            Err(CommandError::Interrupted | CommandError::Disconnected) => return Err(Gone),
        };
        if !printer.has_begun() {
            return send_all(output, render(id, Err(failure), unread)).await.map(|()| None);
        }
        let mut end = Vec::new();
        printer.end(&mut end, true);
        send(output, end.into()).await?;
        // The list's own code could mean that nothing was changed, but other lines may write.
        Ok(Some(Failure::new(Code::Internal, failure.message, failure.hint)))
    }
}

/// Renders a response. It is then charged to `memory`, instead of to its reservation.
fn render(id: &LineId, result: Result<Answer, Failure>, memory: &Arc<Account>) -> Vec<Bytes> {
    let mut out = ResponseBuffer::new(memory);
    write_line(&mut out, Some(id), result.as_ref().map(|(answer, _reserved)| answer));
    out.finish()
}
