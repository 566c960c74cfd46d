//! The client side of an SSH channel.
//!
//! russh delivers incoming data to callbacks, which store it in an [`Inbox`] without ever waiting.
//! On a channel that runs a command, the client extends the SSH flow-control window only while the
//! inbox has free space. A slow reader therefore applies backpressure to the node.
//!
//! On an `ExecChannel`, outgoing data passes through a short queue to a task that owns the
//! channel's write half. This makes sending cancel safe. A direct write is not: if it is cancelled
//! partway, the window space that it has reserved may be lost permanently. `RawChannel` and
//! `DirectChannel` have no such task.

use crate::transport::settings::CLIENT_WINDOW_BYTES;
use crate::transport::shortcut::Shortcut;
use bytes::Bytes;
use russh::client::Msg;
use russh::{ChannelReadHalf, ChannelWriteHalf, Sig};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The limit on unread data per channel. For an `ExecChannel`, flow control keeps the output below
/// this limit. A channel without flow control is closed if it exceeds the limit.
pub const INBOX_BYTES_MAX: usize = 64 << 20;

/// The client stops extending the SSH window once this much of a command's output is unread. The
/// value is large because the caller may send all of its input before it starts to read.
///
/// The value is two windows less than `INBOX_BYTES_MAX`, because that much data can still arrive
/// afterwards: one window may be in flight, and the client may have just granted another.
pub(super) const UNREAD_BYTES_MAX: usize = INBOX_BYTES_MAX - 2 * CLIENT_WINDOW_BYTES as usize;

/// A lower alternative to `UNREAD_BYTES_MAX`, for callers that read output while they send input.
pub(super) const STREAMED_BYTES_MAX: usize = 256 << 10;

/// The number of input chunks that can be queued for a channel's writer task.
const SEND_QUEUE: usize = 16;

/// How long the node has to close a channel after it has sent the exit status. The client waits for
/// the node because, if the client closes a channel first, russh keeps the channel's state until
/// the connection ends.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// An event received on a channel. Events are delivered in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChannelEvent {
    /// Bytes of standard output.
    Stdout(Bytes),
    /// Bytes of standard error.
    Stderr(Bytes),
    /// The exit status.
    Exit(u32),
    /// The channel has closed for the given reason. Every later read returns this event again.
    Closed(String),
}

/// The unread events of one channel.
#[derive(Default)]
pub(crate) struct Inbox {
    state: Mutex<InboxState>,
    arrived: Notify,
    taken: Notify,
    on_close: CancellationToken,
}

#[derive(Default)]
struct InboxState {
    events: VecDeque<ChannelEvent>,
    bytes: usize,
    /// Whether the server accepted the channel's exec or subsystem request. `None` until it
    /// responds.
    accepted: Option<bool>,
    has_exited: bool,
    closed: Option<String>,
    /// If set, standard output is passed to this function instead of being queued in `events`.
    sink: Option<Sink>,
}

type Sink = Box<dyn FnMut(&Bytes) + Send>;

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, InboxState> {
        self.state.lock().expect("no holder of this lock panics")
    }

    /// Delivers an event. If too much data is unread, closes the inbox and returns `false`.
    pub(crate) fn push(&self, event: ChannelEvent, bytes: usize) -> bool {
        let mut state = self.lock();
        if state.closed.is_some() {
            return true;
        }
        if let (Some(sink), ChannelEvent::Stdout(bytes)) = (&mut state.sink, &event) {
            sink(bytes);
            return true;
        }
        if state.bytes + bytes > INBOX_BYTES_MAX {
            drop(state);
            self.close("its reader fell too far behind");
            return false;
        }
        state.bytes += bytes;
        state.has_exited |= matches!(event, ChannelEvent::Exit(_));
        state.events.push_back(event);
        drop(state);
        self.arrived.notify_one();
        true
    }

    pub(crate) fn set_accepted(&self, accepted: bool) {
        self.lock().accepted = Some(accepted);
        self.arrived.notify_one();
    }

    pub(crate) fn close(&self, reason: &str) {
        self.lock().closed.get_or_insert_with(|| reason.to_string());
        self.on_close.cancel();
        self.arrived.notify_one();
    }

    async fn next(&self) -> ChannelEvent {
        loop {
            let arrived = self.arrived.notified();
            {
                let mut state = self.lock();
                if let Some(event) = state.events.pop_front() {
                    if let ChannelEvent::Stdout(bytes) | ChannelEvent::Stderr(bytes) = &event {
                        state.bytes -= bytes.len();
                        self.taken.notify_one();
                    }
                    return event;
                }
                if let Some(reason) = &state.closed {
                    return ChannelEvent::Closed(reason.clone());
                }
            }
            arrived.await;
        }
    }

    /// Lets russh extend the SSH window while fewer than `limit` bytes are unread.
    ///
    /// russh delivers incoming data twice: to the callbacks, which copy it to the inbox, and to
    /// `queue`. It extends the window only as data is taken from `queue`. So this function reads
    /// and discards the data in `queue`, and pauses while the inbox is at the limit.
    async fn grant_window(&self, mut queue: ChannelReadHalf, limit: usize) {
        while queue.wait().await.is_some() {
            while self.lock().bytes >= limit {
                self.taken.notified().await;
            }
        }
    }

    /// Waits for the response to the channel's exec or subsystem request, and returns whether the
    /// request was accepted. Fails if the channel closes first.
    pub(crate) async fn wait_accepted(&self) -> Result<bool, String> {
        loop {
            let arrived = self.arrived.notified();
            {
                let state = self.lock();
                if let Some(accepted) = state.accepted {
                    return Ok(accepted);
                }
                if let Some(reason) = &state.closed {
                    return Err(reason.clone());
                }
            }
            arrived.await;
        }
    }
}

/// A channel without a writer task. Its owner writes to it directly.
pub struct RawChannel {
    pub write: ChannelWriteHalf<Msg>,
    pub(super) inbox: Arc<Inbox>,
}

impl RawChannel {
    pub async fn next(&self) -> ChannelEvent {
        self.inbox.next().await
    }
}

/// A channel for many small requests, which avoids the overhead of a writer task and a send queue.
pub struct DirectChannel {
    write: Arc<ChannelWriteHalf<Msg>>,
    inbox: Arc<Inbox>,
}

impl DirectChannel {
    pub(super) fn new(RawChannel { write, inbox }: RawChannel) -> DirectChannel {
        DirectChannel { write: Arc::new(write), inbox }
    }

    /// Returns a handle through which other tasks can write to the channel directly.
    pub fn shortcut(&self) -> Shortcut {
        Shortcut::to(&self.write)
    }

    /// Registers `sink` to receive standard output, and returns a receiver for all other events.
    /// `sink` runs on the connection's task and must not block.
    pub fn receive(&self, sink: impl FnMut(&Bytes) + Send + 'static) -> ChannelReceiver {
        self.inbox.lock().sink = Some(Box::new(sink));
        ChannelReceiver { inbox: Arc::clone(&self.inbox), _open: None }
    }

    /// Sends input. The caller must follow two rules:
    ///
    /// * Close the channel after cancelling this future, because a partial write leaks window
    ///   space.
    /// * Cancel this future when the receiver reports that the channel has closed, because russh
    ///   may never complete it.
    pub async fn send(&self, bytes: Bytes) -> Result<(), ChannelGone> {
        self.write.data_bytes(bytes).await.map_err(|_| ChannelGone)
    }

    pub async fn close(self) {
        let _ = self.write.close().await;
    }
}

/// A running command or subsystem. Dropping its receiver closes it.
pub struct ExecChannel {
    /// Sends input to the node.
    pub sender: ChannelSender,
    /// Receives output from the node.
    pub receiver: ChannelReceiver,
}

/// Sends input to a running command. All clones feed the same queue, and EOF is sent when the last
/// clone is dropped.
#[derive(Clone)]
pub struct ChannelSender {
    queue: mpsc::Sender<Input>,
}

/// The output of a running command.
pub struct ChannelReceiver {
    inbox: Arc<Inbox>,
    _open: Option<DropGuard>,
}

enum Input {
    Data(Bytes),
    Interrupt,
    End,
}

impl ExecChannel {
    /// Starts the channel's tasks. Backpressure applies once `unread_max` bytes of output are
    /// unread.
    pub(super) fn new(raw: RawChannel, read: ChannelReadHalf, unread_max: usize) -> ExecChannel {
        let RawChannel { write, inbox } = raw;
        let (queue, input) = mpsc::channel(SEND_QUEUE);
        // Cancelling this token stops both tasks.
        let receiver_dropped = CancellationToken::new();
        tokio::spawn(write_input(write, input, inbox.clone(), receiver_dropped.clone()));
        let shared = Arc::clone(&inbox);
        let granting = async move { shared.grant_window(read, unread_max).await };
        tokio::spawn(receiver_dropped.clone().run_until_cancelled_owned(granting));
        let receiver = ChannelReceiver { inbox, _open: Some(receiver_dropped.drop_guard()) };
        ExecChannel { sender: ChannelSender { queue }, receiver }
    }

    /// Sends input. See [`ChannelSender::send`].
    pub async fn send(&self, bytes: Bytes) -> Result<(), ChannelGone> {
        self.sender.send(bytes).await
    }

    /// Sends EOF. See [`ChannelSender::eof`].
    pub async fn eof(&self) -> Result<(), ChannelGone> {
        self.sender.eof().await
    }

    /// Returns the next event. See [`ChannelReceiver::next`].
    pub async fn next(&mut self) -> ChannelEvent {
        self.receiver.next().await
    }
}

/// The channel or its connection has closed. The channel's receiver reports the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the channel is closed; nothing more can be sent on it")]
pub struct ChannelGone;

impl ChannelSender {
    /// Queues input, and waits if the queue is full. If the future is cancelled, `bytes` is sent
    /// either completely or not at all.
    pub async fn send(&self, bytes: Bytes) -> Result<(), ChannelGone> {
        self.queue.send(Input::Data(bytes)).await.map_err(|_| ChannelGone)
    }

    /// Sends EOF.
    pub async fn eof(&self) -> Result<(), ChannelGone> {
        self.queue.send(Input::End).await.map_err(|_| ChannelGone)
    }

    /// Sends the signal INT.
    pub async fn interrupt(&self) -> Result<(), ChannelGone> {
        self.queue.send(Input::Interrupt).await.map_err(|_| ChannelGone)
    }
}

impl ChannelReceiver {
    /// Waits for the next event. This method is cancel safe.
    pub async fn next(&mut self) -> ChannelEvent {
        self.inbox.next().await
    }
}

/// Writes queued input to the channel. This task is the channel's only writer, and it is never
/// cancelled while the channel is open.
async fn write_input(
    write: ChannelWriteHalf<Msg>,
    mut input: mpsc::Receiver<Input>,
    inbox: Arc<Inbox>,
    receiver_dropped: CancellationToken,
) {
    let writing = async {
        // There is no timeout, because the channel's owner may stay idle indefinitely.
        while let Some(next) = input.recv().await {
            match next {
                Input::Data(bytes) => write.data_bytes(bytes).await?,
                Input::Interrupt => write.signal(Sig::INT).await?,
                Input::End => break,
            }
        }
        input.close();
        write.eof().await
    };
    // If the channel closes while a write is waiting for window space, russh never wakes that
    // write. So also wait for the inbox to report that the channel has closed. The first branch
    // never completes, because the channel must stay open for output after the input has ended.
    tokio::select! {
        () = async { let _ = writing.await; std::future::pending::<()>().await } => {}
        () = inbox.on_close.cancelled() => {}
        () = receiver_dropped.cancelled() => {}
    }
    if inbox.lock().has_exited {
        let _ = tokio::time::timeout(CLOSE_WAIT, inbox.on_close.cancelled()).await;
    }
    let _ = write.close().await;
}
