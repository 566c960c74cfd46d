//! Watches, locks, export and import for `ssh node paxos …`: the node runs the recipe for its
//! client, with that client's rights.

use super::access::Access;
use super::executor::Executor;
use super::load::size::Size;
use super::node::Backend;
use super::{complain, send};
use crate::recipes::Ask;
use crate::recipes::command::{self, Console, Style};
use crate::store::request::{Request, Response};
use crate::tenants::Tenant;
use crate::tenants::holdings::Reservation;
use crate::tenants::pool::{Place, Pool};
use crate::transport::server::session::{Output, Stdin};
use crate::wire::error::{Code, Failure};
use crate::wire::words::recipe::Recipe;
use crate::wire::words::verb::Format;
use bytes::Bytes;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, Notify};

/// An import that has read more needs a turn.
const SMALL_IMPORT_BYTES: usize = 256 << 10;

/// An import takes about so many times its text while it is parsed and written.
const IMPORT_GROWTH: usize = 4;

/// How long an import waits for its turn; the largest one is written well within this time.
const IMPORT_WAIT_MAX: Duration = Duration::from_secs(120);

/// This node, as one client may use it.
pub(super) struct ForClient<'a, B> {
    pub(super) executor: &'a Executor<B>,
    pub(super) access: &'a Access,
    pub(super) timeout: Duration,
    /// Where the client is probed.
    pub(super) output: Option<&'a Output>,
}

impl<B: Backend> Ask for ForClient<'_, B> {
    async fn ask(&self, request: Request, timeout: Duration) -> Result<Response, Failure> {
        // The driver may share this thread, and it may answer without a wait.
        tokio::task::coop::consume_budget().await;
        let response =
            self.executor.ask(self.access, request.into(), Instant::now() + timeout).await?;
        let size = Size::of(&response);
        if let Some(output) = self.output.filter(|_| size.is_large()) {
            // Its text counts from when it is printed.
            drop(output.holder().reserve(size.total()).await);
        }
        Ok(response)
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn is_one_node(&self) -> bool {
        true
    }

    async fn tell(&self, text: &str) {
        if let Some(output) = self.output {
            let _gone = complain(output, format!("paxos: {text}\n").into()).await;
        }
    }

    async fn holder_answers(&self) {
        if let Some(output) = self.output {
            output.answered_probe().await;
        }
    }
}

struct Session<'a> {
    stdin: Mutex<Stdin>,
    output: &'a Output,
    /// For an import or an undo; the other recipes keep little.
    import: Option<Import<'a>>,
}

/// Bounds the memory of an import: a small one counts as its client's, a large one takes a turn.
struct Import<'a> {
    turns: &'a Arc<Pool>,
    user: &'a Tenant,
    held: Mutex<(Reservation, Option<Place>)>,
    /// No turn came in time.
    refused: Notify,
}

impl Import<'_> {
    async fn take_in(&self, bytes: usize) {
        let (held, turn) = &mut *self.held.lock().await;
        if turn.is_some() {
            return;
        }
        held.set(held.bytes() + bytes * IMPORT_GROWTH);
        if held.bytes() > SMALL_IMPORT_BYTES * IMPORT_GROWTH {
            *turn = self.turns.wait_for(self.user, IMPORT_WAIT_MAX).await;
            if turn.is_none() {
                self.refused.notify_one();
                std::future::pending::<()>().await;
            }
        }
    }
}

impl Console for Session<'_> {
    /// A node serves many clients; the local program takes more.
    const IMPORT_BYTES_MAX: usize = 32 << 20;

    async fn print(&self, bytes: Bytes) -> bool {
        send(self.output, bytes).await.is_ok()
    }

    async fn read(&self) -> Option<Bytes> {
        let piece = self.stdin.lock().await.next().await;
        // The input of a client that was killed ends too, and is not whole.
        if piece.is_none() && self.output.is_closed() {
            std::future::pending::<()>().await;
        }
        if let (Some(import), Some(piece)) = (&self.import, &piece) {
            import.take_in(piece.len()).await;
        }
        piece
    }

    async fn hold(&self, bytes: usize) {
        if let Some(import) = &self.import {
            import.take_in(bytes).await;
        }
    }

    async fn stopped(&self) {
        self.output.gone().await;
    }

    fn is_cut_off(&self) -> bool {
        self.output.is_closed()
    }
}

/// Runs a recipe to its end, and answers the exit status.
pub(super) async fn serve<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    (recipe, timeout, format): (&Recipe, Duration, Format),
    stdin: Stdin,
    output: &Output,
) -> Result<u8, Failure> {
    let node = ForClient { executor, access, timeout, output: Some(output) };
    let import = matches!(recipe, Recipe::Import { .. } | Recipe::Undo(_)).then(|| Import {
        turns: &executor.imports,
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
                let message = "nothing was written: this node works on large imports or undos";
                Err(Failure::new(Code::Busy, message, "try again later, or at another node"))
            }
        },
    };
    // Its length is the client's choice, and says nothing about the node's latency.
    executor.count(recipe.verb(), Instant::now(), ended.as_ref().err());
    ended
}
