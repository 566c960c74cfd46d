//! Wraps an HTTP client's socket to distinguish a disconnect from a half-close.
//!
//! A client may close its sending side after a request and still wait for the response, as `nc -N`
//! does. However, a watch or a lock request must be cancelled when the client really disconnects. A
//! read returns end-of-file in both cases, so the server has to write to tell them apart:
//!
//! * On a Unix socket, a write of zero bytes fails if the client has disconnected.
//! * On TCP, a disconnect causes an error only after data has been sent. The server therefore sends
//!   single *filler* bytes, which do not change the meaning of the response: see [`Filler`].

use bytes::{Buf, BytesMut};
use hyper::Version;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{sleep, timeout};

/// How often a half-closed connection is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The server sends the first filler byte after this long without output. Most responses are ready
/// sooner and need no filler. The delay doubles for each further byte. The server sends at most
/// seven filler bytes in a row; after that, only TCP keepalive can detect a disconnect.
const FILL_AFTER: Duration = Duration::from_millis(500);

/// How much input is read ahead to detect a half-close. The client may have sent a stray line
/// ending or a pipelined request, and the end of input becomes visible only after those bytes are
/// read.
const AHEAD_BYTES_MAX: usize = 1 << 10;

/// After the last response, the server reads and discards input for at most `LINGER_MAX`. It stops
/// sooner if nothing arrives for `LINGER_SILENCE_MAX`.
const LINGER_MAX: Duration = Duration::from_secs(30);
const LINGER_SILENCE_MAX: Duration = Duration::from_secs(2);

/// The bytes that can be sent at the current position of a response without changing its meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Filler {
    /// The prefix `HTTP/1.`, with which every response starts. When the actual response is written,
    /// the bytes that were already sent as filler are omitted from it.
    StatusLine,
    /// Leading zeros for the size of the next chunk.
    ChunkSize,
    /// Spaces before the next JSON line. Used for HTTP/1.0, which has no chunks.
    Spaces,
    /// Empty lines between server-sent events. Used for HTTP/1.0.
    EmptyLines,
}

impl Filler {
    /// Returns the filler to use between the messages of a stream.
    pub(crate) fn of_stream(version: Version, is_events: bool) -> Filler {
        match (version, is_events) {
            (Version::HTTP_10, true) => Filler::EmptyLines,
            (Version::HTTP_10, false) => Filler::Spaces,
            _ => Filler::ChunkSize,
        }
    }

    fn bytes(self) -> &'static [u8; 7] {
        match self {
            Filler::StatusLine => b"HTTP/1.",
            Filler::ChunkSize => b"0000000",
            Filler::Spaces => b"       ",
            Filler::EmptyLines => b"\n\n\n\n\n\n\n",
        }
    }
}

/// Erases the stream type, so that the server code is compiled only once for all kinds of listener.
trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Io for S {}

/// A client's socket. Clones share the socket, and must all be used from the same task.
#[derive(Clone)]
pub(crate) struct Peer(Arc<Mutex<State>>);

struct State {
    stream: Box<dyn Io>,
    /// Whether a disconnect shows only after data has been sent, as on TCP.
    hides_close: bool,
    /// Input that was read ahead, and that the HTTP server has not consumed yet.
    ahead: BytesMut,
    /// The filler to use while the client waits for output, or `None` if it is not waiting.
    filler: Option<Filler>,
    /// The number of filler bytes sent since response data was last written.
    filled: usize,
    /// When response data or filler was last written.
    silent_since: Instant,
    /// How many bytes at the start of the next write have already been sent as filler.
    sent_early: usize,
    /// Whether the server has flushed all its buffered output.
    is_flushed: bool,
}

impl Peer {
    pub(crate) fn new(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        hides_close: bool,
    ) -> Peer {
        Peer(Arc::new(Mutex::new(State {
            stream: Box::new(stream),
            hides_close,
            ahead: BytesMut::new(),
            filler: None,
            filled: 0,
            silent_since: Instant::now(),
            sent_early: 0,
            is_flushed: true,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the filler to use while the client waits. Pass `None` when the response is complete.
    pub(crate) fn set_filler(&self, filler: Option<Filler>) {
        let mut state = self.state();
        state.filler = filler;
        state.filled = 0;
        state.silent_since = Instant::now();
    }

    /// Resolves when a client disconnects while it is waiting for output.
    ///
    /// The caller must poll this future after each poll of the HTTP connection. The connection may
    /// have called [`Peer::set_filler`], which marks the client as waiting but does not wake this
    /// future.
    pub(crate) async fn gone(&self) {
        poll_fn(|context| self.state().poll_end_of_input(context)).await;
        loop {
            sleep(POLL_INTERVAL).await;
            if poll_fn(|context| Poll::Ready(self.state().check(context))).await.is_err() {
                return;
            }
        }
    }

    /// Closes the connection after draining its input. Closing with unread input would reset the
    /// connection, and a client that is still sending could lose the response (RFC 9112, 9.6).
    pub(crate) async fn linger(mut self) {
        let draining = async {
            let _ = self.shutdown().await;
            let mut unread = vec![0; 16 << 10];
            while let Ok(Ok(1..)) = timeout(LINGER_SILENCE_MAX, self.read(&mut unread)).await {}
        };
        let _ = timeout(LINGER_MAX, draining).await;
    }
}

impl State {
    fn poll_end_of_input(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.filler.is_none() || self.ahead.len() >= AHEAD_BYTES_MAX {
            return Poll::Pending;
        }
        let mut bytes = [0; AHEAD_BYTES_MAX];
        let mut read = ReadBuf::new(&mut bytes);
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, &mut read));
        if result.is_err() || read.filled().is_empty() {
            return Poll::Ready(());
        }
        self.ahead.extend_from_slice(read.filled());
        // Wake the task, because the HTTP server may be waiting for these bytes.
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Probes the socket, and fails if the client has disconnected.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let filler = if self.hides_close && self.is_flushed { self.filler } else { None };
        if let Some(byte) = filler.and_then(|filler| filler.bytes().get(self.filled))
            && self.silent_since.elapsed() >= FILL_AFTER * (1 << self.filled)
            && Pin::new(&mut self.stream).poll_write(context, &[*byte])?.is_ready()
        {
            if filler == Some(Filler::StatusLine) {
                self.sent_early += 1;
            }
            self.filled += 1;
            self.silent_since = Instant::now();
        }
        // An empty write sends nothing, but reports the socket's error, if there is one.
        let _ = Pin::new(&mut self.stream).poll_write(context, &[])?;
        Ok(())
    }
}

impl AsyncRead for Peer {
    #[inline]
    fn poll_read(
        self: Pin<&mut Peer>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let state = &mut *self.state();
        if state.ahead.is_empty() {
            return Pin::new(&mut state.stream).poll_read(context, out);
        }
        let count = state.ahead.len().min(out.remaining());
        out.put_slice(&state.ahead[..count]);
        state.ahead.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Peer {
    fn poll_write(
        self: Pin<&mut Peer>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Peer>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let state = &mut *self.state();
        state.is_flushed = false;
        state.filled = 0;
        state.silent_since = Instant::now();
        if state.sent_early > 0 {
            let skipped = state.sent_early.min(slices.iter().map(|slice| slice.len()).sum());
            state.sent_early -= skipped;
            return Poll::Ready(Ok(skipped));
        }
        Pin::new(&mut state.stream).poll_write_vectored(context, slices)
    }

    /// Returns true, because otherwise hyper would copy responses into its own buffer, where they
    /// would not count against the memory limits.
    fn is_write_vectored(&self) -> bool {
        true
    }

    #[inline]
    fn poll_flush(self: Pin<&mut Peer>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let state = &mut *self.state();
        state.is_flushed = true;
        Pin::new(&mut state.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Peer>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.state().stream).poll_shutdown(context)
    }
}
