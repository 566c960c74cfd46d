//! Recipes over HTTP: watches, leaders and exports as streams; locks and imports as one answer.

use super::keys::Through;
use crate::api::http::{self, Response, StatusCode};
use crate::recipes::command::{self, Console, Style};
use crate::wire::failure::Failure;
use crate::wire::show::answer::render_failure;
use crate::wire::words::recipe::Recipe;
use crate::wire::words::verb::Format;
use bytes::Bytes;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// A client that takes nothing of a stream for this long is cut off.
const STALL_MAX: Duration = Duration::from_secs(120);

/// The body of a request, and that of its response.
struct Bodies {
    input: Mutex<Option<Bytes>>,
    output: mpsc::Sender<Bytes>,
    /// Told when the stream begins, or why it does not.
    begun: Mutex<Option<oneshot::Sender<Result<(), Failure>>>>,
}

impl Bodies {
    fn begun(&self) -> Option<oneshot::Sender<Result<(), Failure>>> {
        self.begun.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl Console for Bodies {
    /// The server's limit on a body comes first.
    const IMPORT_BYTES_MAX: usize = usize::MAX;

    async fn print(&self, bytes: Bytes) -> bool {
        self.begun().map(|begun| begun.send(Ok(())));
        bytes.is_empty() || self.output.send_timeout(bytes, STALL_MAX).await.is_ok()
    }

    async fn read(&self) -> Option<Bytes> {
        self.input.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    async fn stopped(&self) {
        self.output.closed().await;
    }
}

/// Begins a recipe. A failure before its first output has a status; a later one is its last line.
pub(super) async fn answer(
    cluster: Through,
    recipe: Recipe,
    style: Style,
    body: Bytes,
) -> Result<Response, Failure> {
    let ((output, mut pieces), (begun, has_begun)) = (mpsc::channel(1), oneshot::channel());
    let bodies = Bodies { input: Mutex::new(Some(body)), output, begun: Mutex::new(Some(begun)) };
    let is_one_answer = matches!(recipe, Recipe::Take(..) | Recipe::Import { .. });
    // In a task, so that a lock's queue is left also if the client goes away.
    tokio::spawn(async move {
        let Err(failure) = command::run(&cluster, &recipe, style, &bodies).await else { return };
        if let Some(begun) = bodies.begun() {
            return drop(begun.send(Err(failure)));
        }
        let line = render_failure(&failure, Format::Json);
        let event = || [b"event: error\ndata: ", &line[..], b"\n"].concat().into();
        bodies.print(if style == Style::Events { event() } else { line }).await;
    });
    has_begun.await.unwrap_or(Ok(()))?;
    Ok(match style {
        _ if is_one_answer => http::with_type(
            StatusCode::OK,
            "application/json",
            pieces.recv().await.unwrap_or_default(),
        ),
        Style::Events => http::stream("text/event-stream", pieces),
        Style::Lines(_) => http::stream("application/x-ndjson", pieces),
    })
}
