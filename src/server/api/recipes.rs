//! Runs recipes for `ssh node paxos …`. A recipe is an operation that takes several requests, such
//! as a watch, lock, export or import. The node issues those requests on the client's behalf, with
//! the client's permissions.

use super::access::Access;
use super::executor::Executor;
use super::load::size::Size;
use super::node::Backend;
use super::{send, send_stderr};
use crate::network::server::session::{Output, Stdin};
use crate::tenants::Tenant;
use crate::tenants::memory::Charge;
use crate::tenants::pool::{Permit, Pool};
use bytes::Bytes;
use futures::future::BoxFuture;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_interface::command::words::recipe::Recipe;
use paxos_ssh_interface::command::words::verb::Format;
use paxos_ssh_interface::recipes::command::{self, Console, Style};
use paxos_ssh_interface::recipes::{KvClient, PendingResponse, pause};
use paxos_ssh_interface::wire::error::{Code, Failure, Reason};
use paxos_ssh_interface::wire::rpc::ClusterId;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, Notify};

/// An import is *large* if its input exceeds this size. A node limits how many large imports run at
/// the same time by requiring a permit for each.
const SMALL_IMPORT_BYTES: usize = 256 << 10;

/// The approximate ratio of an import's memory use to the size of its input.
const IMPORT_GROWTH: usize = 4;

/// How long a large import waits for another import to release its permit. Even the largest import
/// finishes well within this time, unless a rate limit slows it down.
const IMPORT_WAIT_MAX: Duration = Duration::from_secs(120);

/// A watch warns its client once each time this node falls behind. If two refused polls are at
/// least this far apart, the node had caught up in between, so the warning is repeated.
const WARNING_GAP: Duration = Duration::from_secs(30);

/// Sends requests to this node with one client's permissions.
pub(super) struct RecipeClient<'a, B> {
    pub(super) executor: &'a Executor<B>,
    pub(super) access: &'a Access,
    timeout: Duration,
    /// The client's output channel, used for notices and for checking that the client is still
    /// alive.
    output: Option<&'a Output>,
    /// When the node last refused a poll because it had fallen behind.
    refused: Mutex<Option<Instant>>,
}

impl<'a, B: Backend> RecipeClient<'a, B> {
    pub(super) fn new(executor: &'a Executor<B>, access: &'a Access, timeout: Duration) -> Self {
        RecipeClient { executor, access, timeout, output: None, refused: Mutex::default() }
    }

    /// Polls for the next events of a watch. A node that has fallen behind refuses polls from time
    /// to time. A client that can fail over gets that error. Any other client is *tied* to this
    /// node: it gets a warning, and the poll is retried.
    async fn poll(&self, poll: Request, timeout: Duration) -> Result<Response, Failure> {
        let is_tied = self.output.is_some_and(|output| !output.can_fail_over());
        loop {
            let deadline = Instant::now() + timeout;
            match self.executor.request(self.access, poll.clone().into(), deadline).await {
                Err(failure) if is_tied && failure.reason == Some(Reason::Behind) => {
                    let before = self.refused.lock().await.replace(Instant::now());
                    if before.is_none_or(|at| at.elapsed() >= WARNING_GAP) {
                        let advice = "events may be late; another node has them sooner";
                        self.warn(&format!("{}, so {advice}", failure.message)).await;
                    }
                    pause().await;
                }
                result => return result,
            }
        }
    }
}

impl<B: Backend> KvClient for RecipeClient<'_, B> {
    fn send(&self, request: Request, timeout: Duration) -> PendingResponse<'_> {
        Box::pin(async move {
            // Yield occasionally. Requests can complete without blocking, so a long recipe could
            // otherwise starve the node's event loop, which may share this thread.
            tokio::task::coop::consume_budget().await;
            let deadline = Instant::now() + timeout;
            let response = match request {
                Request::Watch(_) => self.poll(request, timeout).await?,
                _ => self.executor.request(self.access, request.into(), deadline).await?,
            };
            let size = Size::of(&response);
            if size.is_large()
                && let Some(output) = self.output
            {
                // Wait until the client's memory budget has room for the response. Release the
                // reservation immediately, because the rendered response is counted against the
                // same budget when it is printed.
                drop(output.holder().reserve(size.total()).await);
            }
            Ok(response)
        })
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.executor.backend().cluster_id()
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn is_one_node(&self) -> bool {
        true
    }

    fn notify<'a>(&'a self, text: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some(output) = self.output {
                let _gone = send_stderr(output, format!("paxos: {text}\n").into()).await;
            }
        })
    }

    fn wait_for_holder(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(output) = self.output {
                output.ping().await;
            }
        })
    }
}

/// The client's standard input and output, as a recipe uses them.
struct Session<'a> {
    stdin: Mutex<Stdin>,
    output: &'a Output,
    /// The memory limiter for `paxos import` and `paxos undo`. `None` for other recipes, which use
    /// little memory.
    import: Option<Import<'a>>,
}

/// Limits the memory of an import. The memory of a small import is counted against its client's
/// memory budget. A large import must acquire a permit from `permits`.
struct Import<'a> {
    permits: &'a Arc<Pool>,
    user: &'a Tenant,
    held: Mutex<(Charge, Option<Permit>)>,
    /// Notified if the wait for a permit times out.
    refused: Notify,
}

impl Import<'_> {
    /// Counts `bytes` more input, and waits for a permit once the import is large. If that wait
    /// times out, this never returns, and `serve` cancels the import.
    async fn charge(&self, bytes: usize) {
        let (held, permit) = &mut *self.held.lock().await;
        if permit.is_some() {
            return;
        }
        held.set(held.bytes() + bytes * IMPORT_GROWTH);
        if held.bytes() > SMALL_IMPORT_BYTES * IMPORT_GROWTH {
            *permit = self.permits.wait_for(self.user, IMPORT_WAIT_MAX).await;
            if permit.is_none() {
                self.refused.notify_one();
                std::future::pending::<()>().await;
            }
        }
    }
}

impl Console for Session<'_> {
    /// The limit is lower than for an import that runs on the user's own machine, because a node's
    /// memory is shared by many clients.
    fn import_bytes_max(&self) -> usize {
        32 << 20
    }

    fn print(&self, bytes: Bytes) -> BoxFuture<'_, bool> {
        Box::pin(async move { send(self.output, bytes).await.is_ok() })
    }

    fn read(&self) -> BoxFuture<'_, Result<Option<Bytes>, Failure>> {
        Box::pin(async move {
            let chunk = self.stdin.lock().await.next().await;
            // If the client has disconnected, the input may be truncated. Returning `None` would
            // make the recipe treat the input as complete, so never return in that case.
            if chunk.is_none() && self.output.is_closed() {
                std::future::pending::<()>().await;
            }
            if let (Some(import), Some(chunk)) = (&self.import, &chunk) {
                import.charge(chunk.len()).await;
            }
            Ok(chunk)
        })
    }

    fn reserve_memory(&self, bytes: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(import) = &self.import {
                import.charge(bytes).await;
            }
        })
    }

    fn stopped(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.output.gone())
    }

    fn is_disconnected(&self) -> bool {
        self.output.is_closed()
    }
}

/// Runs a recipe to completion, and returns the exit status.
pub(super) async fn serve<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    (recipe, timeout, format): (&Recipe, Duration, Format),
    stdin: Stdin,
    output: &Output,
) -> Result<u8, Failure> {
    let node =
        RecipeClient { output: Some(output), ..RecipeClient::new(executor, access, timeout) };
    let import = matches!(recipe, Recipe::Import { .. } | Recipe::Undo(_)).then(|| Import {
        permits: if access.is_admin() { &executor.admin_imports } else { &executor.imports },
        user: access.tenant(),
        held: Mutex::new((output.holder().hold(0), None)),
        refused: Notify::new(),
    });
    let session = Session { stdin: Mutex::new(stdin), output, import };
    let running = command::run(&node, recipe, Style::Lines(format), &session);
    let ended = match &session.import {
        None => running.await,
        Some(import) => tokio::select! {
            ended = running => ended,
            () = import.refused.notified() => {
                let message = "nothing was written: this node is busy with large imports or undos";
                Err(Failure::new(Code::Busy, message, "try again later, or use another node"))
            }
        },
    };
    // Pass the current time as the start time, so that a duration of zero is recorded. A recipe
    // such as a watch runs for as long as the client wants, so its real duration would distort the
    // latency metrics.
    executor.count(recipe.verb(), Instant::now(), ended.as_ref().err());
    ended
}
