//! Wraps the byte stream underneath an SSH connection, adding read buffering, write buffering and
//! throttling.
//!
//! The wrapper works around two behaviours of russh, without needing a task or a lock:
//!
//! * russh's session loop does not read while it flushes. If both ends have more to send than the
//!   kernel's buffers hold, they deadlock. The wrapper therefore buffers the data that the kernel
//!   does not accept, so the loop can keep reading. Every later read, write or flush also tries to
//!   send the buffered data.
//! * russh makes two system calls to read each packet. With read-ahead, one call reads many
//!   packets.
//!
//! A write would still wait if the write buffer were full. That cannot happen if the buffer has
//! space for one SSH window per channel, because flow control allows no more data to be
//! outstanding. Only one end of the connection needs such a buffer: that end always keeps reading,
//! so the other end's writes complete too.
//!
//! A [`SocketControl`] can throttle reads for backpressure (see [`THROTTLE_PAUSE`] and
//! `server/channel.rs`). It can also abort the connection by making the stream fail, which is the
//! only way to stop russh's tasks from outside.
//!
//! Outgoing data is copied into the write buffer only when the network cannot keep up. Each thread
//! has one spare read buffer, which a connection borrows until russh has consumed the data in it.

use super::when_woken::{WhenWoken, when_woken};
use std::cell::Cell;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};

/// The size of the read-ahead buffer, which holds dozens of small packets. Larger reads bypass the
/// buffer.
const READ_AHEAD_BYTES: usize = 16 << 10;

/// How long a closing connection may take to send its buffered data. The limit frees the memory if
/// the remote end has stopped reading.
const CLOSE_DRAIN: Duration = Duration::from_secs(2);

/// How long to wait for the remote end to close after this end has shut down. russh itself would
/// wait forever.
const HANG_UP: Duration = Duration::from_secs(2);

/// The pause between reads during backpressure. It is long enough to keep the CPU cost low, and
/// short enough that the connection's other channels are barely affected.
pub const THROTTLE_PAUSE: Duration = Duration::from_millis(2);

/// The pause between reads during backpressure if the node is low on memory. With a longer pause,
/// more of the client's data waits in the kernel's buffers instead of in this process's memory.
pub const LOW_MEMORY_PAUSE: Duration = Duration::from_millis(50);

/// A write buffer that has grown beyond this capacity is freed once it is empty.
const KEPT_CAPACITY_BYTES: usize = 64 << 10;

thread_local! {
    /// This thread's spare read buffer. It is empty while a connection has borrowed it.
    static FREE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Shows whether a connection is sending data as fast as its link allows.
#[derive(Debug, Clone, Default)]
pub struct Upload(Arc<Mutex<Option<Instant>>>);

impl Upload {
    /// Returns whether data from the write buffer was sent within the last `period`. Data enters
    /// that buffer only while the kernel's own buffer is full.
    pub fn has_advanced_within(&self, period: Duration) -> bool {
        let advanced = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        advanced.is_some_and(|at| at.elapsed() < period)
    }

    fn advance(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }
}

/// Receives reports of the resources that a connection uses. Each method ignores its report by
/// default.
pub trait Meter: fmt::Debug + Send + Sync {
    /// Reports bytes that were written to the network.
    fn sent(&self, _bytes: usize) {}

    /// Reports bytes that were read from the network.
    fn received(&self, _bytes: usize) {}

    /// Reports the new size of the write buffer.
    fn buffered(&self, _bytes: usize) {}

    /// Reports a new key exchange on a connection that this end has dialled.
    fn rekeyed(&self) {}
}

/// A handle for throttling, aborting and metering a connection from outside russh.
#[derive(Debug, Clone, Default)]
pub struct SocketControl {
    /// The pause between reads, in milliseconds.
    throttle: Arc<AtomicU32>,
    abort: CancellationToken,
    meter: Arc<OnceLock<Arc<dyn Meter>>>,
    pub(super) upload: Upload,
}

impl SocketControl {
    /// Sets the pause after each read. Zero turns throttling off.
    #[inline]
    pub fn throttle(&self, pause: Duration) {
        let millis = u32::try_from(pause.as_millis()).unwrap_or(u32::MAX);
        self.throttle.store(millis, Ordering::Relaxed);
    }

    /// Aborts the connection immediately, without an SSH disconnect message.
    pub fn abort(&self) {
        self.abort.cancel();
    }

    /// Returns a token that aborts the connection when cancelled.
    pub fn abort_token(&self) -> CancellationToken {
        self.abort.clone()
    }

    /// Returns a guard that aborts the connection when dropped, unless it is disarmed first.
    pub(super) fn abort_on_drop(&self) -> DropGuard {
        self.abort.clone().drop_guard()
    }

    /// Starts reporting to `meter`. A connection keeps its first meter.
    pub fn report_to(&self, meter: Arc<dyn Meter>) {
        let _ = self.meter.set(meter);
    }

    fn sent(&self, bytes: usize) {
        if let Some(meter) = self.meter.get() {
            meter.sent(bytes);
        }
    }

    fn received(&self, bytes: usize) {
        if let Some(meter) = self.meter.get() {
            meter.received(bytes);
        }
    }

    fn buffered(&self, bytes: usize) {
        if let Some(meter) = self.meter.get() {
            meter.buffered(bytes);
        }
    }

    fn pause(&self) -> Option<Duration> {
        let millis = self.throttle.load(Ordering::Relaxed);
        (millis > 0).then(|| Duration::from_millis(millis.into()))
    }
}

/// Wraps the stream that russh runs on.
pub struct Socket<S> {
    stream: S,
    /// The borrowed read buffer. It is empty when there is no unread data.
    read_ahead: Vec<u8>,
    /// The unread data is `read_ahead[read_from..read_to]`.
    read_from: usize,
    read_to: usize,
    /// The write buffer. The bytes before `unsent_from` have been sent already.
    unsent: Vec<u8>,
    unsent_from: usize,
    unsent_max: usize,
    control: SocketControl,
    abort: WhenWoken<WaitForCancellationFutureOwned>,
    pause: Option<Pin<Box<Sleep>>>,
    /// The timer for `CLOSE_DRAIN`. It starts if a shutdown finds unsent data.
    closing: Option<Pin<Box<Sleep>>>,
    /// The timer for the remote end to close. It starts when this end shuts down.
    hung_up: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Socket<S> {
    /// Wraps `stream`. `unsent_max` is the size limit of the write buffer, and 0 disables that
    /// buffer.
    pub fn new(stream: S, unsent_max: usize, control: SocketControl) -> Socket<S> {
        let abort = when_woken(control.abort.clone().cancelled_owned());
        Socket {
            stream,
            read_ahead: Vec::new(),
            read_from: 0,
            read_to: 0,
            unsent: Vec::new(),
            unsent_from: 0,
            unsent_max,
            control,
            abort,
            pause: None,
            closing: None,
            hung_up: None,
        }
    }

    fn unsent_bytes(&self) -> usize {
        self.unsent.len() - self.unsent_from
    }

    /// Writes buffered data to the stream, and returns `Ready` once the buffer is empty. On
    /// `Pending`, the stream has registered the waker.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unsent.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while self.unsent_bytes() > 0 {
            let rest = &self.unsent[self.unsent_from..];
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, rest))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.control.sent(written);
            self.control.upload.advance();
            self.unsent_from += written;
        }
        self.unsent_from = 0;
        self.control.buffered(0);
        if self.unsent.capacity() > KEPT_CAPACITY_BYTES {
            self.unsent = Vec::new();
        } else {
            self.unsent.clear();
        }
        Poll::Ready(Ok(()))
    }

    /// Copies as much of `bytes` as fits into the write buffer, which must not be full. Returns the
    /// number of bytes copied.
    fn buffer(&mut self, bytes: &[u8]) -> usize {
        if self.unsent_from > 0 && self.unsent.len() + bytes.len() > self.unsent.capacity() {
            self.unsent.drain(..self.unsent_from);
            self.unsent_from = 0;
        }
        let taken = bytes.len().min(self.unsent_max - self.unsent_bytes());
        self.unsent.extend_from_slice(&bytes[..taken]);
        self.control.buffered(self.unsent.len());
        taken
    }

    /// Polls `work`, or fails if the connection has been aborted.
    ///
    /// If `work` is pending, a later abort also wakes the task.
    fn unless_aborted<T>(
        &mut self,
        context: &mut Context<'_>,
        work: impl FnOnce(&mut Self, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if Pin::new(&mut self.abort).poll(context).is_pending() {
            return work(self, context);
        }
        Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
    }

    /// Returns `Pending` until the current throttling pause has elapsed.
    fn poll_throttle(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        Poll::Ready(())
    }

    fn poll_stream(
        &mut self,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if out.remaining() >= READ_AHEAD_BYTES {
            let before = out.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(context, out))?;
            self.control.received(out.filled().len() - before);
            return Poll::Ready(Ok(()));
        }
        self.read_ahead = FREE_BUFFER.take();
        self.read_ahead.resize(READ_AHEAD_BYTES, 0);
        let mut ahead = ReadBuf::new(&mut self.read_ahead);
        let read = Pin::new(&mut self.stream).poll_read(context, &mut ahead);
        self.read_from = 0;
        self.read_to = ahead.filled().len();
        // Do this even if the read is pending or has failed, because it returns the spare buffer.
        self.copy_out(out);
        ready!(read)?;
        self.control.received(self.read_to);
        Poll::Ready(Ok(()))
    }

    fn copy_out(&mut self, out: &mut ReadBuf<'_>) {
        let given = out.remaining().min(self.read_to - self.read_from);
        out.put_slice(&self.read_ahead[self.read_from..][..given]);
        self.read_from += given;
        if self.read_from == self.read_to {
            FREE_BUFFER.set(std::mem::take(&mut self.read_ahead));
        }
    }

    fn poll_input(
        &mut self,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Report EOF if the remote end has not closed within `HANG_UP`.
        if let Some(hung_up) = &mut self.hung_up
            && hung_up.as_mut().poll(context).is_ready()
        {
            return Poll::Ready(Ok(()));
        }
        if self.unsent_bytes() > 0
            && let Poll::Ready(Err(error)) = self.poll_drain(context)
        {
            return Poll::Ready(Err(error));
        }
        if self.read_from < self.read_to {
            self.copy_out(out);
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_throttle(context));
        ready!(self.poll_stream(context, out))?;
        if let Some(pause) = self.control.pause() {
            self.pause = Some(Box::pin(tokio::time::sleep(pause)));
        }
        Poll::Ready(Ok(()))
    }

    fn poll_output(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let direct_write = match self.poll_drain(context) {
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) => Pin::new(&mut self.stream).poll_write(context, bytes),
            Poll::Pending => Poll::Pending,
        };
        // If the stream accepts nothing at the moment, buffer the bytes and report them as written.
        match direct_write {
            Poll::Pending if self.unsent_bytes() < self.unsent_max => {
                return Poll::Ready(Ok(self.buffer(bytes)));
            }
            Poll::Ready(Ok(written)) => self.control.sent(written),
            _ => {}
        }
        direct_write
    }
}

impl<S> Drop for Socket<S> {
    fn drop(&mut self) {
        if !self.unsent.is_empty() {
            self.control.buffered(0);
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Socket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.unless_aborted(context, |this, context| this.poll_input(context, out))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.unless_aborted(context, |this, context| this.poll_output(context, bytes))
    }

    /// Treats buffered data as flushed, so that russh keeps reading while the network is congested.
    #[inline]
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.poll_drain(context) {
            Poll::Ready(Ok(())) => Pin::new(&mut self.stream).poll_flush(context),
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        match this.poll_drain(context) {
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) => {}
            Poll::Pending => {
                let sleep = || Box::pin(tokio::time::sleep(CLOSE_DRAIN));
                let deadline = this.closing.get_or_insert_with(sleep);
                ready!(deadline.as_mut().poll(context));
            }
        }
        this.hung_up.get_or_insert_with(|| Box::pin(tokio::time::sleep(HANG_UP)));
        Pin::new(&mut this.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn writes_do_not_wait_for_a_peer_until_the_bound() {
        let (near, mut far) = tokio::io::duplex(8);
        let mut socket = Socket::new(near, 100, SocketControl::default());
        let write = socket.write_all(&[1; 108]);
        tokio::time::timeout(Duration::from_secs(5), write).await.expect("waited").unwrap();
        socket.flush().await.unwrap();

        let full = tokio::time::timeout(Duration::from_millis(20), socket.write_all(&[2; 1])).await;
        assert!(full.is_err(), "the buffer limit was exceeded");

        // A pending read alone must be enough to drain the write buffer.
        let reading = tokio::spawn(async move {
            let mut byte = [0];
            let _ended = socket.read_exact(&mut byte).await;
            socket
        });
        let mut got = vec![0; 108];
        far.read_exact(&mut got).await.unwrap();
        assert_eq!(got, [1; 108]);
        far.write_all(&[9]).await.unwrap();
        reading.await.unwrap();
    }

    #[tokio::test]
    async fn bytes_stay_in_order_through_any_buffering() {
        let (near, far) = tokio::io::duplex(7);
        let (mut far_read, mut far_write) = tokio::io::split(far);
        let (mut read, mut write) =
            tokio::io::split(Socket::new(near, 1 << 20, SocketControl::default()));
        let sent: Vec<u8> = (0..50_000_u32).map(|n| n as u8).collect();
        let expected = sent.clone();
        let echo = tokio::spawn(async move {
            tokio::io::copy(&mut far_read, &mut far_write).await.unwrap();
        });
        for chunk in sent.chunks(333) {
            write.write_all(chunk).await.unwrap();
        }
        let mut got = vec![0; expected.len()];
        read.read_exact(&mut got).await.unwrap();
        assert!(got == expected);
        echo.abort();
    }

    #[tokio::test]
    async fn closing_does_not_wait_for_ever() {
        let (near, _far) = tokio::io::duplex(8);
        let mut socket = Socket::new(near, 100, SocketControl::default());
        socket.write_all(&[1; 50]).await.unwrap();
        tokio::time::timeout(CLOSE_DRAIN * 10, socket.shutdown()).await.expect("hangs").unwrap();
    }

    #[tokio::test]
    async fn who_does_not_hang_up_is_not_waited_for() {
        let (near, _far) = tokio::io::duplex(8);
        let mut socket = Socket::new(near, 0, SocketControl::default());
        socket.shutdown().await.unwrap();
        let read = tokio::time::timeout(HANG_UP * 2, socket.read(&mut [0])).await;
        assert_eq!(read.expect("waited").unwrap(), 0);
    }

    #[tokio::test]
    async fn the_brake_spaces_reads_out() {
        let (near, mut far) = tokio::io::duplex(64);
        let control = SocketControl::default();
        control.throttle(THROTTLE_PAUSE);
        let mut socket = Socket::new(near, 0, control);
        let started = Instant::now();
        for n in 0..5 {
            far.write_all(&[n]).await.unwrap();
            let mut byte = [0];
            socket.read_exact(&mut byte).await.unwrap();
            assert_eq!(byte, [n]);
        }
        assert!(started.elapsed() >= THROTTLE_PAUSE * 4, "reads were not throttled");
    }

    #[tokio::test]
    async fn cutting_ends_a_read_that_waits() {
        let (near, _far) = tokio::io::duplex(8);
        let control = SocketControl::default();
        let mut socket = Socket::new(near, 0, control.clone());
        let reading = tokio::spawn(async move { socket.read_u8().await });
        tokio::task::yield_now().await;
        control.abort();
        let error = reading.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    }
}
