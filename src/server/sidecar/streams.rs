//! Runs recipes for HTTP clients. A recipe is an operation that takes several cluster requests.
//! Watches, election observers and exports stream their output; locks and imports return a single
//! response.

use super::budget::RequestLimits;
use super::cluster::Cluster;
use super::limiter::RequestLimiter;
use crate::api::http::{self, EVENT_STREAM, Response};
use crate::recipes::command::{self, Console, Style};
use crate::recipes::{KvClient, PendingResponse};
use crate::tenants::memory::{Account, Charge};
use crate::tenants::revocable::RevocablePermit;
use crate::wire::client_request::Request;
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::ClusterId;
use crate::wire::show::answer::render_failure;
use crate::wire::words::recipe::Recipe;
use crate::wire::words::verb::Format;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// A client that reads nothing from its stream for this long is disconnected.
const STALL_MAX: Duration = Duration::from_secs(120);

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

/// Connects a running recipe to the cluster, the HTTP request body and the HTTP response body.
struct Running {
    context: Context,
    input: Mutex<Option<Bytes>>,
    output: mpsc::Sender<Vec<Bytes>>,
    /// Tells `respond` which HTTP status to send. It carries `Ok` when the recipe produces its
    /// first output, or the error if the recipe fails before that.
    begun: Mutex<Option<oneshot::Sender<Result<(), Failure>>>>,
    /// The memory reserved for the latest response from the cluster. It is released when the recipe
    /// writes its output for that response, or sends its next request.
    unprinted: Mutex<Option<Charge>>,
}

fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

impl KvClient for Running {
    /// Sends a request to the cluster. If the HTTP client has too much unread output, first waits
    /// for the client to read some of it.
    fn send(&self, request: Request, timeout: Duration) -> PendingResponse<'_> {
        Box::pin(async move {
            let Context { cluster, limiter, unread, .. } = &self.context;
            *lock(&self.unprinted) = None;
            tokio::time::timeout(STALL_MAX, unread.wait_for_capacity()).await.map_err(|_| {
                let hint = "reconnect, and read events as they arrive";
                Failure::new(Code::Interrupted, "the client reads the stream too slowly", hint)
            })?;
            let (call, limits) = (&mut request.into(), RequestLimits::of_stream(timeout));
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
}

impl Console for Running {
    /// No limit is needed here, because the HTTP server already limits the body size.
    fn import_bytes_max(&self) -> usize {
        usize::MAX
    }

    fn print(&self, bytes: Bytes) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            lock(&self.begun).take().map(|begun| begun.send(Ok(())));
            let chunks = self.context.unread.hold_in_chunks(&bytes);
            drop((bytes, lock(&self.unprinted).take()));
            chunks.is_empty() || self.output.send_timeout(chunks, STALL_MAX).await.is_ok()
        })
    }

    fn read(&self) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move { lock(&self.input).take() })
    }

    fn stopped(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.output.closed())
    }
}

/// Starts a recipe and returns its HTTP response. An error before the first output sets the HTTP
/// status. A later error is sent as the last line of the stream.
pub(super) async fn respond(
    context: Context,
    recipe: Recipe,
    style: Style,
    body: Bytes,
) -> Result<Response, Failure> {
    let ((output, mut messages), (begun, has_begun)) = (mpsc::channel(1), oneshot::channel());
    let (input, begun) = (Mutex::new(Some(body)), Mutex::new(Some(begun)));
    let running = Running { context, input, output, begun, unprinted: Mutex::default() };
    let is_single_response = !recipe.is_stream() || matches!(recipe, Recipe::Import { .. });
    // This future is dropped if the client disconnects. Run the recipe in a separate task, so that
    // a recipe that is waiting for a lock can still remove its entry from the lock's queue.
    tokio::spawn(async move {
        let Err(failure) = command::run(&running, &recipe, style, &running).await else { return };
        if let Some(begun) = lock(&running.begun).take() {
            return drop(begun.send(Err(failure)));
        }
        let line = render_failure(&failure, Format::Json);
        let event = || [b"event: error\ndata: ", &line[..], b"\n"].concat().into();
        running.print(if style == Style::Events { event() } else { line }).await;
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
