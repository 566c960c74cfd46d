//! What a client's request looks like to the code that answers it: its words, an input stream, an
//! output stream.
//!
//! An [`ExecSession`] is one channel of a connection, or one conversation over a local socket; the
//! code that answers it cannot tell them apart and needs no SSH. Nothing here waits for the network
//! while it holds anything that others need: input is kept in a bounded buffer whose fullness is
//! told to the sender, and output goes through a bounded queue to one writer task that is never
//! cancelled (a write that is cancelled in the middle would cost window for ever).

use super::probe::Probe;
use super::stdin::{STDIN_HIGH_WATER_BYTES, StdinFeed, stdin};
use crate::tenants::holdings::ConnectionBudget;
use crate::transport::pki::identity::Principal;
use crate::transport::shortcut::Shortcut;
use bytes::Bytes;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

pub use super::stdin::Stdin;

/// Pieces of output that wait for the writer; each is at most [`OUTPUT_PIECE_BYTES`].
const OUTPUT_PIECES_MAX: usize = 8;

/// Longer output is cut into pieces of this size, which bounds what one session has waiting.
const OUTPUT_PIECE_BYTES: usize = 64 << 10;

/// One request of a client, and the streams that go with it.
#[derive(Debug)]
pub struct ExecSession {
    /// The client, by its key or certificate; never by a user name.
    pub principal: Principal,
    /// From where; all zero for a local socket.
    pub source: SocketAddr,
    /// What is asked for.
    pub request: ExecRequest,
    /// The terminal, if the client asked for one (`ssh -t`).
    pub pty: Option<Pty>,
    /// What the client sends.
    pub stdin: Stdin,
    /// What the client gets.
    pub output: Output,
}

/// The three ways to ask for something on a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecRequest {
    /// `ssh node WORDS`: the words as one string of bytes, quoting lost.
    Exec(Vec<u8>),
    /// `ssh node` without a command.
    Shell,
    /// `ssh -s node NAME`, by its name.
    Subsystem(String),
}

/// The client's terminal.
#[derive(Debug, Clone)]
pub struct Pty {
    /// Its kind, as in `TERM`.
    pub term: String,
    /// Columns and rows; changes when the client's window does.
    pub size: watch::Receiver<(u32, u32)>,
}

/// The client is not there any more: nothing that is sent would arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the client closed its channel or its connection")]
pub struct Gone;

/// One thing for the client, in the order in which it was said.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutputEvent {
    /// Bytes of standard output.
    Stdout(Bytes),
    /// Bytes of standard error.
    Stderr(Bytes),
    /// The end, with the exit status. Nothing follows.
    Exit(u32),
}

/// What the client gets. Clones share one order. When the last one is dropped without
/// [`finish`](Output::finish), the client gets exit status [`EXIT_UNFINISHED`].
#[derive(Debug, Clone)]
pub struct Output {
    queue: mpsc::Sender<OutputEvent>,
    life: Life,
    shortcut: Option<Arc<Shortcut>>,
    /// The connection; none for a local socket.
    probe: Option<Probe>,
    pub(super) no_color: bool,
}

/// Exit status of a session that was dropped without one: the answerer failed.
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

    /// Ends the session: everything sent before, then the exit status, then the channel's end.
    /// Does not wait until the client has it.
    pub async fn finish(self, exit: u32) {
        self.hold(1);
        let _gone = self.put(OutputEvent::Exit(exit)).await;
    }

    /// Resolves when the client is gone, or asked by a signal (INT, TERM, HUP, QUIT) to stop. After
    /// a signal, output still arrives.
    pub async fn gone(&self) {
        self.life.unwanted.cancelled().await;
    }

    /// Ends a session on a local socket, without the output that still waits.
    pub(crate) fn cut_off(&self) {
        self.life.close();
    }

    /// Counts the memory that is kept for this client.
    pub(crate) fn holder(&self) -> &ConnectionBudget {
        &self.life.holder
    }

    /// Whether nothing can be sent any more.
    pub(crate) fn is_closed(&self) -> bool {
        self.life.is_closed()
    }

    /// Resolves when the client has answered a new question, and never if it is cut off.
    pub(crate) async fn answered_probe(&self) {
        if let Some(probe) = &self.probe {
            probe.answered().await;
        }
        if self.life.is_closed() {
            std::future::pending::<()>().await;
        }
    }

    /// Whether the client has sent the variable `NO_COLOR`.
    pub(crate) fn wants_no_color(&self) -> bool {
        self.no_color
    }

    pub(super) fn set_probe(&mut self, probe: Probe) {
        self.probe = Some(probe);
    }

    pub(super) fn set_shortcut(&mut self, shortcut: Option<Arc<Shortcut>>) {
        self.shortcut = shortcut;
    }

    /// Whether [`Output::try_stdout`] can ever succeed.
    pub(crate) fn has_shortcut(&self) -> bool {
        self.shortcut.is_some()
    }

    /// Sends to standard output without a wait, if nothing else is on its way; else false.
    pub(crate) fn try_stdout(&self, bytes: Bytes) -> bool {
        self.shortcut.as_ref().is_some_and(|shortcut| shortcut.try_write(bytes))
    }

    /// Keeps the shortcut closed until the writer has written so many bytes more.
    fn hold(&self, bytes: usize) {
        if let Some(shortcut) = &self.shortcut {
            shortcut.hold(bytes);
        }
    }

    /// For what the client typed, to be shown among the output.
    pub(crate) fn echo(&self) -> Echo {
        Echo(self.queue.downgrade())
    }

    async fn send(&self, bytes: Bytes, make: fn(Bytes) -> OutputEvent) -> Result<(), Gone> {
        let mut bytes = self.life.holder.count(bytes);
        self.hold(bytes.len());
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(OUTPUT_PIECE_BYTES));
            self.put(make(piece)).await?;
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

/// Shows a client what it typed. Holds the session's output open no longer than the session does.
#[derive(Debug)]
pub(crate) struct Echo(mpsc::WeakSender<OutputEvent>);

impl Echo {
    /// Never waits: while the client does not take its output, it does not see its keys either.
    pub(crate) fn show(&self, bytes: Bytes) {
        if let Some(queue) = self.0.upgrade()
            && !bytes.is_empty()
        {
            let _full_or_gone = queue.try_send(OutputEvent::Stdout(bytes));
        }
    }
}

/// Whether a session's client is still there.
#[derive(Debug, Clone, Default)]
pub(crate) struct Life {
    /// Nothing can be sent any more.
    closed: CancellationToken,
    /// The client does not want the rest; also set once `closed` is.
    unwanted: CancellationToken,
    /// Counts the memory of its connection.
    pub(super) holder: ConnectionBudget,
}

impl Life {
    pub(crate) fn close(&self) {
        self.closed.cancel();
        self.unwanted.cancel();
    }

    pub(super) fn unwant(&self) {
        self.unwanted.cancel();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    pub(crate) async fn closed(&self) {
        self.closed.cancelled().await;
    }
}

/// The far ends of a session's streams, for the task that moves the bytes.
#[derive(Debug)]
pub(crate) struct FarEnds {
    pub(crate) stdin: StdinFeed,
    pub(crate) output: mpsc::Receiver<OutputEvent>,
    pub(crate) life: Life,
}

impl ExecSession {
    pub(crate) fn open(
        principal: Principal,
        source: SocketAddr,
        request: ExecRequest,
        pty: Option<Pty>,
        holder: ConnectionBudget,
    ) -> (ExecSession, FarEnds) {
        let (feed, stdin) = stdin(&holder);
        let (queue, output) = mpsc::channel(OUTPUT_PIECES_MAX);
        let life = Life { holder, ..Life::default() };
        let near =
            Output { queue, life: life.clone(), shortcut: None, probe: None, no_color: false };
        let session = ExecSession { principal, source, request, pty, stdin, output: near };
        (session, FarEnds { stdin: feed, output, life })
    }

    /// A session that no SSH connection stands behind: for a local socket, and for tests.
    pub fn detached(
        principal: Principal,
        source: SocketAddr,
        request: ExecRequest,
    ) -> (ExecSession, Attachment) {
        ExecSession::detached_for(principal, source, request, ConnectionBudget::default())
    }

    /// The same, with memory that counts for a holder.
    pub(crate) fn detached_for(
        principal: Principal,
        source: SocketAddr,
        request: ExecRequest,
        holder: ConnectionBudget,
    ) -> (ExecSession, Attachment) {
        let (session, far) = ExecSession::open(principal, source, request, None, holder);
        (session, Attachment { far })
    }
}

/// The client's side of a detached session. Dropping it means that the client is gone.
#[derive(Debug)]
pub struct Attachment {
    far: FarEnds,
}

impl Attachment {
    /// Both directions at once: a caller that waits for only one of them can deadlock with a
    /// session that waits for the other.
    pub fn streams(&mut self) -> (AttachedInput<'_>, AttachedOutput<'_>) {
        let FarEnds { stdin, output, life } = &mut self.far;
        (AttachedInput { far: (stdin, life) }, AttachedOutput { far: output })
    }

    /// Gives input; waits while the reader is behind.
    pub async fn push(&self, piece: &[u8]) {
        AttachedInput { far: (&self.far.stdin, &self.far.life) }.push(piece).await;
    }

    /// Ends the input.
    pub fn end(&self) {
        self.far.stdin.end();
    }

    /// Asks the session to stop, as a signal does.
    pub fn interrupt(&self) {
        self.far.life.unwant();
    }

    /// The next output; after [`OutputEvent::Exit`] there is none.
    pub async fn next(&mut self) -> Option<OutputEvent> {
        self.far.output.recv().await
    }
}

/// The input of a detached session.
#[derive(Debug)]
pub struct AttachedInput<'a> {
    far: (&'a StdinFeed, &'a Life),
}

/// The output of a detached session.
#[derive(Debug)]
pub struct AttachedOutput<'a> {
    far: &'a mut mpsc::Receiver<OutputEvent>,
}

impl AttachedInput<'_> {
    /// As [`Attachment::push`].
    pub async fn push(&self, piece: &[u8]) {
        let (stdin, _) = self.far;
        for part in piece.chunks(STDIN_HIGH_WATER_BYTES) {
            stdin.unclogged().await;
            let pushed = stdin.push(part);
            assert!(pushed.is_ok(), "two marks of input are less than the maximum");
        }
    }

    /// Waits until the session has taken all of its input but so many bytes.
    pub(crate) async fn taken_but(&self, bytes: usize) {
        self.far.0.taken_but(bytes).await;
    }

    /// Resolves after [`Output::cut_off`].
    pub(crate) async fn cut_off(&self) {
        self.far.1.closed().await;
    }

    /// As [`Attachment::end`].
    pub fn end(&self) {
        self.far.0.end();
    }

    /// As [`Attachment::interrupt`].
    pub fn interrupt(&self) {
        self.far.1.unwant();
    }
}

impl AttachedOutput<'_> {
    /// As [`Attachment::next`].
    pub async fn next(&mut self) -> Option<OutputEvent> {
        self.far.recv().await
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
    async fn input_that_nobody_reads_clogs_then_overflows() {
        let (session, far) = session();
        let feed = &far.far.stdin;
        assert_eq!(feed.push(&vec![0; STDIN_HIGH_WATER_BYTES]), Ok(()));
        assert!(!feed.is_clogged());
        assert_eq!(feed.push(b"x"), Ok(()));
        assert!(feed.is_clogged());
        let rest = vec![0; STDIN_BYTES_MAX - STDIN_HIGH_WATER_BYTES - 1];
        assert_eq!(feed.push(&rest), Ok(()));
        assert_eq!(feed.push(b"y"), Err(StdinOverflow));
        drop(session.stdin);
        assert_eq!(feed.push(b"z"), Ok(()), "what nobody reads is thrown away");
        assert!(!feed.is_clogged());
    }

    #[tokio::test]
    async fn a_giver_waits_for_a_slow_reader() {
        let (mut session, far) = session();
        let size = STDIN_HIGH_WATER_BYTES * 20;
        let giving = tokio::spawn(async move {
            far.push(&vec![5; size]).await;
            far.end();
            far
        });
        let mut got = 0;
        while let Some(piece) = session.stdin.next().await {
            got += piece.len();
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
            let piece = Bytes::from(vec![7; OUTPUT_PIECE_BYTES * OUTPUT_PIECES_MAX * 2]);
            output.stdout(piece).await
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
