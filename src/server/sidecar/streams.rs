//! Runs recipes for clients of the HTTP API and of the socket. A recipe is an operation that takes
//! several cluster requests. Watches, election observers and exports stream their output; locks and
//! imports return a single response.
//!
//! A recipe that may wait indefinitely ends as soon as a shutdown begins. It does not clean up, so
//! a client that waits for a lock keeps its place in the queue, and resumes after the restart.

use super::budget::RequestLimits;
use super::cluster::Cluster;
use super::limiter::{RequestLimiter, shutting_down};
use super::locks::LockRequest;
use crate::api::http::{self, EVENT_STREAM, Response};
use crate::api::{send_all, send_stderr};
use crate::network::server::session::{Output, Stdin};
use crate::tenants::Tenant;
use crate::tenants::memory::{Account, Charge};
use crate::tenants::revocable::RevocablePermit;
use bytes::Bytes;
use futures::future::BoxFuture;
use paxos_ssh_interface::command::show::answer::render_failure;
use paxos_ssh_interface::command::words::recipe::{LockPlan, Recipe};
use paxos_ssh_interface::command::words::verb::Format;
use paxos_ssh_interface::recipes::command::{self, Console, Style};
use paxos_ssh_interface::recipes::{KvClient, PendingResponse};
use paxos_ssh_interface::wire::client_request::{LeaseId, Request};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::ClusterId;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// A client that reads nothing from its stream for this long is disconnected.
const STALL_MAX: Duration = Duration::from_secs(120);

/// How often an idle HTTP stream checks whether the sidecar is ready, and how many checks in a row
/// must fail before it reports an outage. Readiness takes up to 2 s to return after an outage.
const OUTAGE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const OUTAGE_POLLS: u32 = 3;

/// The resources that a recipe needs.
pub(super) struct Context {
    pub(super) cluster: Arc<Cluster>,
    pub(super) limiter: Arc<RequestLimiter>,
    /// Tracks and limits the memory used by output that the client has not read yet.
    pub(super) unread: Arc<Account>,
    /// The timeout of each cluster request.
    pub(super) timeout: Duration,
    /// The permit for a long-lived request. It is held until the recipe finishes, which can be
    /// after the client has disconnected.
    pub(super) _permit: Option<RevocablePermit>,
}

/// Connects a running recipe to the cluster.
struct Requests<'a> {
    context: &'a Context,
    /// The output of a client of the socket. Such a client gets the same messages and errors as
    /// from a node.
    socket: Option<&'a Output>,
    /// The memory reserved for the latest response from the cluster. It is released when the recipe
    /// writes its output for that response, or sends its next request.
    unprinted: Mutex<Option<Charge>>,
}

/// Connects a running recipe to the bodies of an HTTP request and its response.
struct HttpConsole<'a> {
    requests: &'a Requests<'a>,
    input: Mutex<Option<Bytes>>,
    output: mpsc::Sender<Vec<Bytes>>,
    /// Tells `respond` which HTTP status to send. It carries `Ok` when the recipe produces its
    /// first output, or the error if the recipe fails before that.
    begun: Mutex<Option<oneshot::Sender<Result<(), Failure>>>>,
}

struct SocketConsole<'a> {
    requests: &'a Requests<'a>,
    stdin: tokio::sync::Mutex<Stdin>,
    output: &'a Output,
}

/// Returns whether a recipe may wait indefinitely.
pub(super) fn is_endless(recipe: &Recipe) -> bool {
    use Recipe::{Hold, Keep, Observe, Take, Watch};
    matches!(recipe, Watch(_) | Observe { .. } | Hold(_) | Take(..) | Keep(_))
}

fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Requests<'_> {
    /// Counts output against the client's memory, in place of the response that it came from.
    fn hold(&self, output: Bytes) -> Vec<Bytes> {
        let chunks = self.context.unread.hold_in_chunks(&output);
        drop((output, lock(&self.unprinted).take()));
        chunks
    }
}

impl KvClient for Requests<'_> {
    /// Sends a request to the cluster. If the client has too much unread output, first waits
    /// for the client to read some of it.
    fn send(&self, request: Request, timeout: Duration) -> PendingResponse<'_> {
        Box::pin(async move {
            let Context { cluster, limiter, unread, .. } = self.context;
            *lock(&self.unprinted) = None;
            tokio::time::timeout(STALL_MAX, unread.wait_for_capacity()).await.map_err(|_| {
                let hint = "reconnect, and read events as they arrive";
                Failure::new(Code::Interrupted, "the client reads the stream too slowly", hint)
            })?;
            let call = &mut request.into();
            let limits = RequestLimits::of_stream(timeout);
            let (response, reserved) = Box::pin(limiter.budget.send(cluster, call, limits)).await?;
            *lock(&self.unprinted) = reserved;
            Ok(response)
        })
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.context.cluster.id()
    }

    fn timeout(&self) -> Duration {
        self.context.timeout
    }

    fn is_one_node(&self) -> bool {
        self.socket.is_some()
    }

    fn notify<'a>(&'a self, text: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some(output) = self.socket {
                let _gone = send_stderr(output, format!("paxos: {text}\n").into()).await;
            }
        })
    }
}

impl Console for SocketConsole<'_> {
    /// The limit is never used, because the sidecar forwards an import on the socket to a node
    /// instead of running it here.
    fn import_bytes_max(&self) -> usize {
        0
    }

    fn print(&self, bytes: Bytes) -> BoxFuture<'_, bool> {
        Box::pin(async move { send_all(self.output, self.requests.hold(bytes)).await.is_ok() })
    }

    fn read(&self) -> BoxFuture<'_, Result<Option<Bytes>, Failure>> {
        Box::pin(async move { Ok(self.stdin.lock().await.next().await) })
    }

    fn stopped(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.output.gone())
    }
}

impl Console for HttpConsole<'_> {
    /// No limit is needed here, because the HTTP server already limits the body size.
    fn import_bytes_max(&self) -> usize {
        usize::MAX
    }

    fn print(&self, bytes: Bytes) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            lock(&self.begun).take().map(|begun| begun.send(Ok(())));
            let chunks = self.requests.hold(bytes);
            chunks.is_empty() || self.output.send_timeout(chunks, STALL_MAX).await.is_ok()
        })
    }

    fn read(&self) -> BoxFuture<'_, Result<Option<Bytes>, Failure>> {
        Box::pin(async move { Ok(lock(&self.input).take()) })
    }

    fn stopped(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.output.closed())
    }

    /// An HTTP response has no standard error, so the stream itself must carry the warning.
    fn outage_changed(&self, is_in_outage: bool) -> BoxFuture<'_, Option<String>> {
        let trouble = || self.requests.context.cluster.state().trouble;
        Box::pin(async move {
            if is_in_outage {
                while trouble().is_some() {
                    tokio::time::sleep(OUTAGE_POLL_INTERVAL).await;
                }
                return None;
            }
            let mut failed_polls = 0;
            loop {
                tokio::time::sleep(OUTAGE_POLL_INTERVAL).await;
                let cause = trouble();
                failed_polls = if cause.is_some() { failed_polls + 1 } else { 0 };
                if failed_polls == OUTAGE_POLLS {
                    return cause;
                }
            }
        })
    }
}

/// Runs a recipe for a client of the socket, and returns the exit status.
pub(super) async fn serve(
    context: &Context,
    (recipe, format): (&Recipe, Format),
    stdin: Stdin,
    output: &Output,
) -> Result<u8, Failure> {
    let requests = &Requests { context, socket: Some(output), unprinted: Mutex::default() };
    let console = SocketConsole { requests, stdin: stdin.into(), output };
    command::run(requests, recipe, Style::Lines(format), &console).await
}

/// Waits for a lock with the client's own lease, and passes the outcome to `respond`. If the
/// request has ended without the lock, and its key may still be in the lock's queue, this function
/// also removes that key.
pub(super) async fn take_lock<F: Future<Output = ()>>(
    context: &Context,
    (plan, lease, format): (&LockPlan, LeaseId, Format),
    socket: Option<&Output>,
    gone: impl Future<Output = ()>,
    respond: impl FnOnce(LockOutcome) -> F,
) {
    let requests = &Requests { context, socket, unprinted: Mutex::default() };
    let closing = &context.limiter.closing;
    let mut request = LockRequest::new(&context.cluster, Tenant::default(), plan, lease);
    let outcome = match closing.run_until_cancelled(request.take(requests, gone)).await {
        Some(Some(Ok(()))) => {
            LockOutcome::Held(requests.hold(request.entry.shown().render(format)))
        }
        Some(Some(Err(failure))) => LockOutcome::Failed(failure),
        Some(None) => LockOutcome::Gone,
        None => LockOutcome::ShutDown(request.entry.left_in_queue(&shutting_down())),
    };
    tokio::join!(respond(outcome), closing.run_until_cancelled(request.finish(requests)));
}

/// How a request for a lock has ended.
pub(super) enum LockOutcome {
    /// The client holds the lock, and gets this output.
    Held(Vec<Bytes>),
    Failed(Failure),
    /// The client has disconnected.
    Gone,
    /// A shutdown has begun, and the client's key stays in the queue.
    ShutDown(Failure),
}

/// Waits for a lock, and returns the response as JSON. The request runs in its own task, which
/// leaves the queue if this future is dropped.
pub(super) async fn take_lock_in_task(
    context: Context,
    plan: LockPlan,
    lease: LeaseId,
) -> Result<Vec<Bytes>, Failure> {
    let (reply, outcome) = oneshot::channel();
    // This future is dropped if the client disconnects, but the task must then leave the queue.
    let gone = CancellationToken::new();
    let _cancel_on_drop = gone.clone().drop_guard();
    tokio::spawn(async move {
        // A request that does not wait has no wait permit, and takes an ordinary one instead.
        let limiter = &context.limiter;
        let _permit = match context._permit.is_none().then(|| limiter.enter()).transpose() {
            Ok(permit) if !limiter.closing.is_cancelled() => permit,
            Ok(_) => return drop(reply.send(LockOutcome::Failed(shutting_down()))),
            Err(busy) => return drop(reply.send(LockOutcome::Failed(busy))),
        };
        let respond = |outcome| async { drop(reply.send(outcome)) };
        take_lock(&context, (&plan, lease, Format::Json), None, gone.cancelled(), respond).await;
    });
    match outcome.await {
        Ok(LockOutcome::Held(chunks)) => Ok(chunks),
        Ok(LockOutcome::Failed(failure) | LockOutcome::ShutDown(failure)) => Err(failure),
        // The task is dropped only if the process exits.
        Ok(LockOutcome::Gone) | Err(_) => std::future::pending().await,
    }
}

/// Starts a recipe and returns its HTTP response. An error before the first output sets the HTTP
/// status. A later error is sent as the last line of the stream. An endless recipe fails with
/// the error from `revoked`, when that future completes.
pub(super) async fn respond(
    context: Context,
    recipe: Recipe,
    style: Style,
    body: Bytes,
    revoked: BoxFuture<'static, Failure>,
) -> Result<Response, Failure> {
    if let Recipe::Take(plan, lease) = recipe {
        let chunks = take_lock_in_task(context, plan, lease).await?;
        return Ok(http::in_chunks("application/json", chunks));
    }
    let (output, mut messages) = mpsc::channel(1);
    let (begun, has_begun) = oneshot::channel();
    let input = Mutex::new(Some(body));
    let begun = Mutex::new(Some(begun));
    let is_single_response = !recipe.is_stream() || matches!(recipe, Recipe::Import { .. });

    // The recipe runs in a separate task, because a stream outlasts this future.
    tokio::spawn(async move {
        let requests = &Requests { context: &context, socket: None, unprinted: Mutex::default() };
        let console = HttpConsole { requests, input, output, begun };
        let limiter = &context.limiter;
        let running = command::run(requests, &recipe, style, &console);
        // A shutdown cancels an endless recipe, which gives `None`, but waits for any other recipe.
        let ended = match (!is_endless(&recipe)).then(|| limiter.enter_unlimited()) {
            None => tokio::select! {
                ended = limiter.closing.run_until_cancelled(running) => ended,
                refusal = revoked => Some(Err(refusal)),
            },
            Some(Ok(_in_progress)) => Some(running.await),
            Some(Err(refusal)) => Some(Err(refusal)),
        };

        // If the recipe has produced no output, its result determines the HTTP status.
        if let Some(begun) = lock(&console.begun).take() {
            return drop(begun.send(ended.unwrap_or_else(|| Err(shutting_down())).map(drop)));
        }
        let Some(Err(failure)) = ended else { return };
        let line = render_failure(&failure, Format::Json);
        let event = || [b"event: error\ndata: ", &line[..], b"\n"].concat().into();
        console.print(if style == Style::Events { event() } else { line }).await;
    });

    has_begun.await.unwrap_or(Ok(()))?;
    Ok(match style {
        _ if is_single_response => {
            http::in_chunks("application/json", messages.recv().await.unwrap_or_default())
        }
        Style::Events => http::stream(EVENT_STREAM, messages),
        Style::Lines(_) => http::stream("application/x-ndjson", messages),
    })
}
