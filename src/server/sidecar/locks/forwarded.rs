//! Tracks the deletes in commands that the sidecar passes to a node as text, such as a batch.
//!
//! A delete that is applied late could remove a lock that its client has acquired again since.
//! The sidecar therefore delays a line until the conflicting earlier writes are *settled*, which
//! means that they have been applied or never will be; see [`pending`](super::pending). The text
//! itself is passed on unchanged.

use super::pending::{Admission, Ticket, settle};
use super::steps::Step;
use crate::api::batch::lines::{InputLine, Lines};
use crate::network::server::session::Stdin;
use crate::sidecar::cluster::Cluster;
use bytes::Bytes;
use paxos_ssh_interface::command::words::line::{ParsedCommand, parse_batch_entry};
use paxos_ssh_interface::command::words::recipe::Recipe;
use paxos_ssh_interface::command::words::request::Verb;
use paxos_ssh_interface::recipes::lock::QueueEntry;
use paxos_ssh_interface::transport::client::ChannelSender;
use paxos_ssh_interface::wire::client_request::Attach;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde::Deserialize;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Longer lines of a batch are not examined, because each connection would need a buffer for them.
const EXAMINED_BYTES_MAX: usize = 64 << 10;

/// The memory for the deletes of one batch that have no response yet. Beyond it, the input waits.
const UNANSWERED_BYTES_MAX: usize = 256 << 10;

/// A forwarded delete. Its outcome is unknown unless [`Forwarded::end`] reports otherwise.
pub(in crate::sidecar) struct Forwarded<'a> {
    ticket: Option<Ticket<'a>>,
    request_id: Option<String>,
    timeout: Duration,
}

impl<'a> Forwarded<'a> {
    /// Waits until `command` may be sent. If it depends on other writes, awaits `before` first.
    pub(in crate::sidecar) async fn begin(
        cluster: &'a Cluster,
        command: &ParsedCommand,
        before: impl Future<Output = ()>,
    ) -> Result<Option<Forwarded<'a>>, Failure> {
        let (steps, request_id) = match &command.verb {
            Verb::Data(data) => {
                (Step::of(&data.client_request.request), data.client_request.request_id.clone())
            }
            Verb::Recipe(Recipe::Take(plan, lease), _) => {
                let key = QueueEntry::new(plan, *lease).key().clone();
                (vec![Step::Attaches(key, Attach::Lease(*lease))], None)
            }
            _ => return Ok(None),
        };
        if steps.is_empty() {
            return Ok(None);
        }
        let timeout = command.timeout;
        let Admission { earlier, ticket, .. } = cluster.pending.admit(&steps, None, false)?;
        if !earlier.is_empty() {
            before.await;
            settle(cluster, earlier, request_id.as_deref(), Instant::now() + timeout).await?;
        }
        Ok(ticket.map(|ticket| Forwarded { ticket: Some(ticket), request_id, timeout }))
    }

    /// Ends the tracking if the delete has a definite outcome, and otherwise records it as unknown.
    pub(in crate::sidecar) fn end(mut self, is_definite: bool) {
        if is_definite {
            self.ticket = None;
        }
    }

    fn bytes(&self) -> usize {
        self.ticket.as_ref().map_or(0, Ticket::bytes)
    }
}

impl Drop for Forwarded<'_> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            ticket.leave_unknown(self.request_id.take(), self.timeout);
        }
    }
}

/// Matches the input lines of a batch with their responses, which arrive in the same order.
pub(in crate::sidecar) struct Batch<'a> {
    cluster: &'a Cluster,
    is_raw: bool,
    /// The timeout of the lines that do not specify one.
    timeout: Duration,
    responses: Mutex<Responses<'a>>,
    answered: Notify,
}

#[derive(Default)]
struct Responses<'a> {
    /// The number of complete responses.
    count: u64,
    /// The deletes without a response, each with the number of responses that come before its own.
    awaited: VecDeque<(u64, Forwarded<'a>)>,
    awaited_bytes: usize,
    /// The start of the next response, if it is awaited.
    line: Vec<u8>,
}

/// The input of a batch on its way to the node.
struct Input<'a> {
    sender: &'a ChannelSender,
    unsent: Bytes,
    /// How many bytes of `unsent` may be sent.
    checked: usize,
    /// The number of lines so far that get a response.
    requests: u64,
}

impl Input<'_> {
    async fn flush(&mut self) {
        let checked = self.unsent.split_to(std::mem::take(&mut self.checked));
        if !checked.is_empty() {
            let _node_is_gone = self.sender.send(checked).await;
        }
    }
}

impl<'a> Batch<'a> {
    /// Returns `None` if `command` is not a batch.
    pub(in crate::sidecar) fn of(cluster: &'a Cluster, command: &ParsedCommand) -> Option<Self> {
        let Verb::Batch { raw, .. } = command.verb else { return None };
        Some(Batch {
            cluster,
            is_raw: raw,
            timeout: command.timeout,
            responses: Mutex::default(),
            answered: Notify::new(),
        })
    }

    fn responses(&self) -> MutexGuard<'_, Responses<'a>> {
        self.responses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes the input to the node, until it ends. Fails if a line cannot be sent safely.
    pub(in crate::sidecar) async fn feed(
        &self,
        mut stdin: Stdin,
        sender: &ChannelSender,
    ) -> Result<(), Failure> {
        let mut lines = Lines::with_limit(self.is_raw, EXAMINED_BYTES_MAX);
        let mut input = Input { sender, unsent: Bytes::new(), checked: 0, requests: 0 };
        while let Some(chunk) = stdin.next().await {
            input.unsent = chunk.clone();
            for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
                lines.push(piece);
                while let Some(line) = lines.next() {
                    self.examine(&line, &mut input).await?;
                }
                input.checked += piece.len();
            }
            input.flush().await;
        }
        lines.end();
        while let Some(line) = lines.next() {
            self.examine(&line, &mut input).await?;
        }
        let _node_is_gone = sender.eof().await;
        Ok(())
    }

    /// Waits until the deletes without a response use at most `bytes` of memory. The wait needs no
    /// timeout, because each delete has its own.
    async fn wait_for_responses(&self, input: &mut Input<'_>, bytes: usize) {
        while self.responses().awaited_bytes > bytes {
            input.flush().await;
            self.answered.notified().await;
        }
    }

    /// Waits until `line` may be sent.
    async fn examine(&self, line: &InputLine, input: &mut Input<'_>) -> Result<(), Failure> {
        let Some((_, command)) = parse_batch_entry(&line.bytes, self.timeout) else {
            return Ok(());
        };
        let position = input.requests;
        input.requests += 1;
        let Ok(command) = command else { return Ok(()) };
        if line.is_truncated {
            return Ok(());
        }
        self.wait_for_responses(input, UNANSWERED_BYTES_MAX).await;
        // The line's timeout must not include the time that the lines before it take.
        let earlier_lines = async {
            input.flush().await;
            self.wait_for_responses(input, 0).await;
        };
        if let Some(delete) = Forwarded::begin(self.cluster, &command, earlier_lines).await? {
            let mut responses = self.responses();
            responses.awaited_bytes += delete.bytes();
            responses.awaited.push_back((position, delete));
        }
        Ok(())
    }

    /// Counts the responses in a chunk of the node's output, and records the outcomes of deletes.
    pub(in crate::sidecar) fn observe(&self, output: &[u8]) {
        let responses = &mut *self.responses();
        for piece in output.split_inclusive(|byte| *byte == b'\n') {
            let is_awaited =
                responses.awaited.front().is_some_and(|(position, _)| *position == responses.count);
            if is_awaited && responses.line.len() < EXAMINED_BYTES_MAX {
                responses.line.extend_from_slice(piece);
            }
            if !piece.ends_with(b"\n") {
                continue;
            }
            responses.count += 1;
            if let Some((_, delete)) = responses.awaited.pop_front_if(|_| is_awaited) {
                responses.awaited_bytes -= delete.bytes();
                delete.end(!is_unknown(&std::mem::take(&mut responses.line)));
                self.answered.notify_one();
            }
        }
    }
}

/// Returns whether a response reports an unknown outcome. `observe` keeps only the beginning of a
/// very long response, for which this returns false. That is correct, because an error response is
/// short.
fn is_unknown(response: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Failed {
        error: Failure,
    }
    serde_json::from_slice(response).is_ok_and(|it: Failed| it.error.code == Code::UnknownOutcome)
}
