//! Watches, locks, export and import for `ssh node paxos …`: the node runs the recipe for its
//! client, with that client's rights.

use super::access::Access;
use super::backend::Backend;
use super::execute::Executor;
use super::send;
use crate::recipes::Ask;
use crate::recipes::command::{self, Console, Style};
use crate::store::request::{Request, Response};
use crate::transport::server::session::{Output, Stdin};
use crate::wire::failure::Failure;
use crate::wire::words::recipe::Recipe;
use crate::wire::words::verb::Format;
use bytes::Bytes;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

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
        self.executor.ask(self.access, request.into(), Instant::now() + timeout).await
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn is_one_node(&self) -> bool {
        true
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
        piece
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
    (executor, access): (&Executor<B>, &Access),
    (recipe, timeout, format): (&Recipe, Duration, Format),
    stdin: Stdin,
    output: &Output,
) -> Result<u8, Failure> {
    let node = ForClient { executor, access, timeout, output: Some(output) };
    let session = Session { stdin: Mutex::new(stdin), output };
    let ended = command::run(&node, recipe, Style::Lines(format), &session).await;
    // Its length is the client's choice, and says nothing about the node's latency.
    executor.count(recipe.verb(), Instant::now(), ended.as_ref().err());
    ended
}
