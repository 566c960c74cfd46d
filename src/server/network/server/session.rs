//! The interface between the transport and a request handler: a command, an input stream and an
//! output stream.
//!
//! An [`ExecSession`] represents either an SSH channel or a connection to the local socket.
//! Handlers treat both alike, and do not depend on SSH.
//!
//! While a session waits for the network, it holds no resource that other sessions need. Input goes
//! into a bounded buffer that applies backpressure to the client. Output normally goes through a
//! bounded queue to a single writer task.
//!
//! The writer task is never cancelled while its channel is open. If a write were cancelled partway,
//! the space that it had reserved in the SSH flow-control window could be lost permanently.

use super::probe::Probe;
use super::stdin::{STDIN_HIGH_WATER_BYTES, StdinFeed, stdin};
use crate::tenants::buffers::ConnectionBudget;
use bytes::Bytes;
use paxos_ssh_interface::transport::pki::identity::Principal;
use paxos_ssh_interface::transport::shortcut::Shortcut;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

pub use super::stdin::Stdin;

/// The number of output chunks that can be queued. Each is at most [`OUTPUT_CHUNK_BYTES`] long.
const OUTPUT_CHUNKS_MAX: usize = 8;

/// Output is split into chunks of this size, which bounds the bytes queued per session.
const OUTPUT_CHUNK_BYTES: usize = 64 << 10;

/// A client's request, with its input and output streams.
#[derive(Debug)]
pub struct ExecSession {
    /// The client, as identified by its key or certificate. The SSH user name is ignored.
    pub principal: Principal,
    /// The client's address. It is all zeros for the local socket.
    pub source: SocketAddr,
    /// The requested command, shell or subsystem.
    pub request: ExecRequest,
    /// The terminal, if the client asked for one (`ssh -t`).
    pub pty: Option<Pty>,
    /// The input from the client.
    pub stdin: Stdin,
    /// The output to the client.
    pub output: Output,
}

/// The SSH request that started a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecRequest {
    /// `ssh node COMMAND`. The client joins the arguments into one string, so their original
    /// quoting is lost.
    Exec(Vec<u8>),
    /// `ssh node` without a command.
    Shell,
    /// `ssh -s node NAME`, which requests the subsystem `NAME`.
    Subsystem(String),
}

/// The client's terminal.
#[derive(Debug, Clone)]
pub struct Pty {
    /// The terminal type, as in `TERM`.
    pub term: String,
    /// The size in columns and rows. It is updated when the client's window is resized.
    pub size: watch::Receiver<(u32, u32)>,
}

/// The error returned when the client has disconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the client closed its channel or its connection")]
pub struct Gone;

/// An item of output. Items are delivered in the order in which they were sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutputEvent {
    /// Bytes of standard output.
    Stdout(Bytes),
    /// Bytes of standard error.
    Stderr(Bytes),
    /// The exit status, which is always the last event.
    Exit(u32),
}

/// Sends output to the client. All clones feed the same queue. If the last clone is dropped without
/// a call to [`finish`](Output::finish), the client gets the exit status [`EXIT_UNFINISHED`].
#[derive(Debug, Clone)]
pub struct Output {
    queue: mpsc::Sender<OutputEvent>,
    life: Lifecycle,
    /// Writes directly to the SSH channel. `None` for a terminal or the local socket.
    shortcut: Option<Arc<Shortcut>>,
    /// Checks that the SSH client is responsive. `None` for the local socket.
    probe: Option<Probe>,
    pub(super) variables: Variables,
    pub(super) login_period: Option<Range<Instant>>,
}

/// The environment variables that a client has set to a non-empty value.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Variables {
    pub no_color: bool,
    pub failover: bool,
}

impl Variables {
    /// Returns the flag of a variable, or `None` if the server does not accept the variable.
    pub fn flag(&mut self, name: &str) -> Option<&mut bool> {
        match name {
            "NO_COLOR" => Some(&mut self.no_color),
            "PAXOS_FAILOVER" => Some(&mut self.failover),
            _ => None,
        }
    }
}

/// The exit status sent when a handler fails and drops its session without setting a status.
pub const EXIT_UNFINISHED: u32 = 1;

impl Output {
    /// Sends to standard output; waits while the client reads too slowly.
    pub async fn stdout(&self, bytes: Bytes) -> Result<(), Gone> {
        self.send(bytes, OutputEvent::Stdout).await
    }

    /// Sends to standard error; waits while the client reads too slowly.
    pub async fn stderr(&self, bytes: Bytes) -> Result<(), Gone> {
        self.send(bytes, OutputEvent::Stderr).await
    }

    /// Finishes the session. The client receives any queued output and the exit status, and the
    /// channel then closes. This method does not wait for delivery.
    pub async fn finish(self, exit: u32) {
        // Disable direct writes permanently, so that no output can follow the exit status. The byte
        // that is announced here is never queued, so this hold is never released.
        self.hold(1);
        let _ = self.put(OutputEvent::Exit(exit)).await;
    }

    /// Waits until the client disconnects or sends a stop signal (INT, TERM, HUP or QUIT). Output
    /// can still be sent after a signal.
    pub async fn gone(&self) {
        self.life.interrupted.cancelled().await;
    }

    /// Aborts a session on a local socket, discarding queued output.
    pub fn cut_off(&self) {
        self.life.close();
    }

    /// Returns the budget that limits how much memory the node uses for this client's connection.
    pub fn holder(&self) -> &ConnectionBudget {
        &self.life.holder
    }

    /// Returns whether the session has closed, so that no more output can be sent.
    pub fn is_closed(&self) -> bool {
        self.life.is_closed()
    }

    /// Sends a liveness probe and waits for the client's response. If the session has closed, this
    /// future never completes.
    pub async fn ping(&self) {
        if let Some(probe) = &self.probe {
            probe.ping().await;
        }
        if self.life.is_closed() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns whether the client has sent the environment variable `NO_COLOR`.
    pub fn wants_no_color(&self) -> bool {
        self.variables.no_color
    }

    /// Returns whether the client has sent the environment variable `PAXOS_FAILOVER`. Such a client
    /// resumes a failed stream on another node.
    pub fn can_fail_over(&self) -> bool {
        self.variables.failover
    }

    /// Returns when the client's SSH login began and ended, or `None` for the local socket.
    pub fn login_period(&self) -> Option<Range<Instant>> {
        self.login_period.clone()
    }

    pub(super) fn set_probe(&mut self, probe: Probe) {
        self.probe = Some(probe);
    }

    pub(super) fn set_shortcut(&mut self, shortcut: Option<Arc<Shortcut>>) {
        self.shortcut = shortcut;
    }

    /// Returns whether [`Output::try_stdout`] can ever succeed for this session.
    pub fn has_shortcut(&self) -> bool {
        self.shortcut.is_some()
    }

    /// Writes to standard output directly, bypassing the queue. Returns `false` if that is not
    /// possible, for example because earlier output is still queued.
    #[inline]
    pub fn try_stdout(&self, bytes: Bytes) -> bool {
        self.shortcut.as_ref().is_some_and(|shortcut| shortcut.try_write(bytes))
    }

    /// Records that `bytes` bytes are about to be queued. `try_stdout` fails until the writer task
    /// has written them, so that a direct write cannot overtake queued output.
    fn hold(&self, bytes: usize) {
        if let Some(shortcut) = &self.shortcut {
            shortcut.hold(bytes);
        }
    }

    /// Returns a handle for echoing terminal input to the client.
    pub(crate) fn echo(&self) -> Echo {
        Echo(self.queue.downgrade())
    }

    async fn send(&self, bytes: Bytes, make: fn(Bytes) -> OutputEvent) -> Result<(), Gone> {
        // Charge the bytes to the connection's memory budget until they are dropped.
        let mut bytes = self.life.holder.count(bytes);
        self.hold(bytes.len());
        while !bytes.is_empty() {
            let chunk = bytes.split_to(bytes.len().min(OUTPUT_CHUNK_BYTES));
            self.put(make(chunk)).await?;
        }
        Ok(())
    }

    async fn put(&self, event: OutputEvent) -> Result<(), Gone> {
        if self.life.is_closed() {
            return Err(Gone);
        }
        let Err(refused) = self.queue.try_send(event) else { return Ok(()) };
        tokio::select! {
            biased;
            () = self.life.closed.cancelled() => Err(Gone),
            sent = self.queue.send(refused.into_inner()) => sent.map_err(|_| Gone),
        }
    }
}

/// Echoes terminal input to the client. It holds a weak reference, so it does not keep the
/// session's output open.
#[derive(Debug)]
pub(crate) struct Echo(mpsc::WeakSender<OutputEvent>);

impl Echo {
    /// Queues `bytes` without waiting. They are dropped if the output queue is full.
    pub(crate) fn show(&self, bytes: Bytes) {
        if let Some(queue) = self.0.upgrade()
            && !bytes.is_empty()
        {
            let _ = queue.try_send(OutputEvent::Stdout(bytes));
        }
    }
}

/// Tracks whether a session has been closed or interrupted.
#[derive(Debug, Clone, Default)]
pub(crate) struct Lifecycle {
    /// Cancelled when no more output can be sent.
    closed: CancellationToken,
    /// Cancelled when the client sends a stop signal or the session closes.
    interrupted: CancellationToken,
    /// The memory budget of the session's connection.
    pub(super) holder: ConnectionBudget,
}

impl Lifecycle {
    pub(crate) fn close(&self) {
        self.closed.cancel();
        self.interrupted.cancel();
    }

    pub(super) fn interrupt(&self) {
        self.interrupted.cancel();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    pub(crate) async fn closed(&self) {
        self.closed.cancelled().await;
    }
}

/// The side of a session's streams that the transport holds. The transport feeds the client's input
/// into `stdin`, and sends the events from `output` to the client.
#[derive(Debug)]
pub(crate) struct TransportEnds {
    pub(crate) stdin: StdinFeed,
    pub(crate) output: mpsc::Receiver<OutputEvent>,
    pub(crate) life: Lifecycle,
}

impl ExecSession {
    pub(crate) fn open(
        principal: Principal,
        source: SocketAddr,
        request: ExecRequest,
        pty: Option<Pty>,
        holder: ConnectionBudget,
    ) -> (ExecSession, TransportEnds) {
        let (feed, stdin) = stdin(&holder);
        let (queue, events) = mpsc::channel(OUTPUT_CHUNKS_MAX);
        let life = Lifecycle { holder, ..Lifecycle::default() };
        let output = Output {
            queue,
            life: life.clone(),
            shortcut: None,
            probe: None,
            variables: Variables::default(),
            login_period: None,
        };
        let session = ExecSession { principal, source, request, pty, stdin, output };
        (session, TransportEnds { stdin: feed, output: events, life })
    }

    /// Creates a *detached* session, which has no SSH connection. The local socket and tests use
    /// such sessions.
    pub fn detached(
        principal: Principal,
        source: SocketAddr,
        request: ExecRequest,
    ) -> (ExecSession, Attachment) {
        ExecSession::detached_for(principal, source, request, ConnectionBudget::default())
    }

    /// Creates a detached session whose memory is charged to `holder`.
    pub fn detached_for(
        principal: Principal,
        source: SocketAddr,
        request: ExecRequest,
        holder: ConnectionBudget,
    ) -> (ExecSession, Attachment) {
        let (session, far) = ExecSession::open(principal, source, request, None, holder);
        (session, Attachment { far })
    }
}

/// The client's side of a detached session. Dropping it disconnects the client.
#[derive(Debug)]
pub struct Attachment {
    far: TransportEnds,
}

impl Attachment {
    /// Returns separate handles for the input and the output, so that the caller can write and read
    /// concurrently. Doing one after the other can deadlock. For example, the caller may wait to
    /// send input while the handler waits for its output to be read.
    pub fn streams(&mut self) -> (AttachedInput<'_>, AttachedOutput<'_>) {
        let TransportEnds { stdin, output, life } = &mut self.far;
        (AttachedInput { stdin, life }, AttachedOutput { events: output })
    }

    /// Sends input, and waits while the input buffer is full.
    pub async fn push(&self, chunk: &[u8]) {
        AttachedInput { stdin: &self.far.stdin, life: &self.far.life }.push(chunk).await;
    }

    /// Signals the end of input.
    pub fn end(&self) {
        self.far.stdin.end();
    }

    /// Asks the session to stop, as a signal does.
    pub fn interrupt(&self) {
        self.far.life.interrupt();
    }

    /// Returns the next output event. [`OutputEvent::Exit`] is the last one.
    pub async fn next(&mut self) -> Option<OutputEvent> {
        self.far.output.recv().await
    }
}

/// The input of a detached session.
#[derive(Debug)]
pub struct AttachedInput<'a> {
    stdin: &'a StdinFeed,
    life: &'a Lifecycle,
}

/// The output of a detached session.
#[derive(Debug)]
pub struct AttachedOutput<'a> {
    events: &'a mut mpsc::Receiver<OutputEvent>,
}

impl AttachedInput<'_> {
    /// Sends input. See [`Attachment::push`].
    pub async fn push(&self, chunk: &[u8]) {
        let stdin = self.stdin;
        for part in chunk.chunks(STDIN_HIGH_WATER_BYTES) {
            stdin.wait_for_capacity().await;
            let pushed = stdin.push(part);
            assert!(pushed.is_ok(), "twice the high-water mark fits in the input buffer");
        }
    }

    /// Waits until at most `bytes` bytes of input are unread.
    pub async fn drained_to(&self, bytes: usize) {
        self.stdin.drained_to(bytes).await;
    }

    /// Waits until [`Output::cut_off`] is called.
    pub async fn cut_off(&self) {
        self.life.closed().await;
    }

    /// Signals the end of input. See [`Attachment::end`].
    pub fn end(&self) {
        self.stdin.end();
    }

    /// Asks the session to stop. See [`Attachment::interrupt`].
    pub fn interrupt(&self) {
        self.life.interrupt();
    }
}

impl AttachedOutput<'_> {
    /// Returns the next output event. See [`Attachment::next`].
    pub async fn next(&mut self) -> Option<OutputEvent> {
        self.events.recv().await
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.far.life.close();
    }
}

#[cfg(test)]
mod tests {
    use super::super::stdin::{STDIN_BYTES_MAX, StdinOverflow};
    use super::*;

    fn session() -> (ExecSession, Attachment) {
        let source = SocketAddr::from(([0, 0, 0, 0], 0));
        ExecSession::detached(Principal::Local, source, ExecRequest::Shell)
    }

    #[tokio::test]
    async fn input_arrives_in_order_and_ends() {
        let (mut session, far) = session();
        far.push(b"one").await;
        far.push(b"two").await;
        far.end();
        far.push(b"late").await;
        assert_eq!(session.stdin.next().await.as_deref(), Some(&b"one"[..]));
        assert_eq!(session.stdin.next().await.as_deref(), Some(&b"two"[..]));
        assert_eq!(session.stdin.next().await, None);
    }

    #[tokio::test]
    async fn unread_input_causes_backpressure_then_overflows() {
        let (session, far) = session();
        let feed = &far.far.stdin;
        assert_eq!(feed.push(&vec![0; STDIN_HIGH_WATER_BYTES]), Ok(()));
        assert!(!feed.needs_backpressure());
        assert_eq!(feed.push(b"x"), Ok(()));
        assert!(feed.needs_backpressure());
        let rest = vec![0; STDIN_BYTES_MAX - STDIN_HIGH_WATER_BYTES - 1];
        assert_eq!(feed.push(&rest), Ok(()));
        assert_eq!(feed.push(b"y"), Err(StdinOverflow));
        drop(session.stdin);
        assert_eq!(feed.push(b"z"), Ok(()), "input without a reader is discarded");
        assert!(!feed.needs_backpressure());
    }

    #[tokio::test]
    async fn a_sender_waits_for_a_slow_reader() {
        let (mut session, far) = session();
        let size = STDIN_HIGH_WATER_BYTES * 20;
        let giving = tokio::spawn(async move {
            far.push(&vec![5; size]).await;
            far.end();
            far
        });
        let mut got = 0;
        while let Some(chunk) = session.stdin.next().await {
            got += chunk.len();
            assert!(session.stdin.waiting_bytes() <= STDIN_BYTES_MAX);
        }
        assert_eq!(got, size);
        giving.await.unwrap();
    }

    #[tokio::test]
    async fn output_waits_for_a_slow_client_and_stops_for_a_gone_one() {
        let (session, far) = session();
        let output = session.output.clone();
        let sending = tokio::spawn(async move {
            let chunk = Bytes::from(vec![7; OUTPUT_CHUNK_BYTES * OUTPUT_CHUNKS_MAX * 2]);
            output.stdout(chunk).await
        });
        tokio::task::yield_now().await;
        assert!(!sending.is_finished(), "output is not bounded");
        drop(far);
        assert_eq!(sending.await.unwrap(), Err(Gone));
        session.output.gone().await;
    }

    #[tokio::test]
    async fn an_interrupt_still_lets_output_through() {
        let (session, mut far) = session();
        far.interrupt();
        session.output.gone().await;
        session.output.stderr(Bytes::from_static(b"stopped")).await.unwrap();
        session.output.finish(130).await;
        assert_eq!(far.next().await, Some(OutputEvent::Stderr(Bytes::from_static(b"stopped"))));
        assert_eq!(far.next().await, Some(OutputEvent::Exit(130)));
    }
}
