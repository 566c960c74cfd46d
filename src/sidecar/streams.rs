//! Recipes over HTTP: watches, leaders and exports as streams; locks and imports as one answer.

use super::budget::Terms;
use super::cluster::Cluster;
use super::room::Room;
use crate::api::http::{self, EVENT_STREAM, Response};
use crate::recipes::Ask;
use crate::recipes::command::{self, Console, Style};
use crate::tenants::loans::Loan;
use crate::tenants::memory::{Account, Charge};
use crate::wire::client_request::{self, Request};
use crate::wire::error::{Code, Failure};
use crate::wire::show::answer::render_failure;
use crate::wire::words::recipe::Recipe;
use crate::wire::words::verb::Format;
use bytes::Bytes;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// A client that takes nothing of a stream for this long is cut off.
const STALL_MAX: Duration = Duration::from_secs(120);

/// What a recipe runs on.
pub(super) struct Context {
    pub(super) cluster: Arc<Cluster>,
    pub(super) room: Arc<Room>,
    /// The output that the client has not read yet.
    pub(super) unread: Arc<Account>,
    /// Of each request.
    pub(super) timeout: Duration,
    /// Kept until the recipe has ended, which may be after its client is gone.
    pub(super) _place: Option<Loan>,
}

/// A recipe's way to the cluster, the body of its request, and that of its response.
struct Running {
    context: Context,
    input: Mutex<Option<Bytes>>,
    output: mpsc::Sender<Vec<Bytes>>,
    /// Told when the stream begins, or why it does not.
    begun: Mutex<Option<oneshot::Sender<Result<(), Failure>>>>,
    /// The memory for the last response, until it is printed or the next request is made.
    unprinted: Mutex<Option<Charge>>,
}

fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Ask for Running {
    /// Asks for more only once the client has taken the large output before it.
    async fn ask(
        &self,
        request: Request,
        timeout: Duration,
    ) -> Result<client_request::Response, Failure> {
        let Context { cluster, room, unread, .. } = &self.context;
        *lock(&self.unprinted) = None;
        tokio::time::timeout(STALL_MAX, unread.room()).await.map_err(|_| {
            let hint = "connect again, and read the stream as it comes";
            Failure::new(Code::Interrupted, "the client reads the stream too slowly", hint)
        })?;
        let (asked, terms) = (&mut request.into(), Terms::of_stream(timeout));
        let (response, reserved) = Box::pin(room.budget.ask(cluster, asked, terms)).await?;
        *lock(&self.unprinted) = reserved;
        Ok(response)
    }

    fn timeout(&self) -> Duration {
        self.context.timeout
    }
}

impl Console for Running {
    /// The server's limit on a body comes first.
    const IMPORT_BYTES_MAX: usize = usize::MAX;

    async fn print(&self, bytes: Bytes) -> bool {
        lock(&self.begun).take().map(|begun| begun.send(Ok(())));
        let pieces = self.context.unread.hold_in_pieces(&bytes);
        drop((bytes, lock(&self.unprinted).take()));
        pieces.is_empty() || self.output.send_timeout(pieces, STALL_MAX).await.is_ok()
    }

    async fn read(&self) -> Option<Bytes> {
        lock(&self.input).take()
    }

    async fn stopped(&self) {
        self.output.closed().await;
    }
}

/// Begins a recipe. A failure before its first output has a status; a later one is its last line.
pub(super) async fn answer(
    context: Context,
    recipe: Recipe,
    style: Style,
    body: Bytes,
) -> Result<Response, Failure> {
    let ((output, mut messages), (begun, has_begun)) = (mpsc::channel(1), oneshot::channel());
    let (input, begun) = (Mutex::new(Some(body)), Mutex::new(Some(begun)));
    let running = Running { context, input, output, begun, unprinted: Mutex::default() };
    let is_one_answer = !recipe.is_stream() || matches!(recipe, Recipe::Import { .. });
    // In a task, so that a lock's queue is left also if the client goes away.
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
        _ if is_one_answer => {
            http::in_pieces("application/json", messages.recv().await.unwrap_or_default())
        }
        Style::Events => http::stream(EVENT_STREAM, messages),
        Style::Lines(_) => http::stream("application/x-ndjson", messages),
    })
}
