//! The client side of one `paxos-rpc` channel. It runs many calls concurrently, and matches
//! responses to calls by id.
//!
//! To keep calls cheap, no task, queue or timer is created per call:
//!
//! * A call that is the only one in flight writes its request directly to the SSH library's send
//!   queue. Concurrent calls pass their requests to a shared writer task, which combines them into
//!   packets.
//! * The task that runs the SSH connection delivers each response to its caller.
//! * A single timer enforces the timeouts of all calls.
//!
//! If the channel breaks, every call in flight fails with [`RpcError::Lost`]. That error means that
//! the node may have received the request.

mod pushed;

use super::endpoint::{StreamInput, StreamOutput};
use super::rpc_error::RpcError;
use crate::advice::rounded;
use crate::transport::client::{
    ChannelEvent, ChannelReceiver, ChannelSender, Connection, DirectChannel,
};
use crate::transport::shortcut::{SHORTCUT_BYTES_MAX, Shortcut, next_queued};
use crate::transport::when_woken::when_woken;
use crate::transport::{RPC_SUBSYSTEM, SECOND_RPC_SUBSYSTEM, client::ChannelError};
use crate::wire::client_request::{ClientRequest, Request, Response};
use crate::wire::error::{Code, Failure};
use crate::wire::frame::{FrameDecoder, FrameKind};
use crate::wire::rpc::Dialect;
use crate::wire::rpc::{self, ClusterId, Credit, RequestFrame};
use crate::wire::words::request::TIMEOUT_MAX;
use bytes::Bytes;
use pushed::{BusyWatches, Source, UNUSED_MAX};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

#[doc(hidden)]
pub use crate::released::CallError;

/// The capacity of the writer's queue. It equals the number of calls that a node runs concurrently
/// per channel.
const QUEUED_CALLS_MAX: usize = 1024;

/// The writer combines requests into writes of about this many bytes.
const WRITE_BYTES: usize = 64 << 10;

/// The approximate size of a request, excluding its key and values.
const REQUEST_BYTES: usize = 192;

/// Extra time that the client waits beyond a call's timeout, to allow for the network round trip. A
/// working node always responds by the timeout, if only with an error. If no response arrives
/// within the extra time either, the call fails, and its outcome is reported as unknown.
const GRACE: Duration = Duration::from_millis(500);

/// The sending side of a transport for RPC frames.
pub trait Sends: Send + 'static {
    /// Sends bytes. Returns false if the transport is closed.
    fn send(&mut self, bytes: Bytes) -> impl Future<Output = bool> + Send;
}

/// The receiving side of a transport for RPC frames.
pub trait Receives: Send + 'static {
    /// Waits for the next event.
    fn next(&mut self) -> impl Future<Output = ChannelEvent> + Send;
}

impl Sends for ChannelSender {
    async fn send(&mut self, bytes: Bytes) -> bool {
        ChannelSender::send(self, bytes).await.is_ok()
    }
}

impl Sends for DirectChannel {
    async fn send(&mut self, bytes: Bytes) -> bool {
        DirectChannel::send(self, bytes).await.is_ok()
    }
}

impl Sends for StreamInput {
    async fn send(&mut self, bytes: Bytes) -> bool {
        StreamInput::send(self, bytes).await.is_ok()
    }
}

impl Receives for StreamOutput {
    async fn next(&mut self) -> ChannelEvent {
        StreamOutput::next(self).await
    }
}

impl Receives for ChannelReceiver {
    async fn next(&mut self) -> ChannelEvent {
        ChannelReceiver::next(self).await
    }
}

type RpcResult = Result<Response, RpcError>;

/// A call whose caller has not collected the result yet.
#[derive(Debug)]
struct PendingCall {
    /// The call's timeout and the resulting deadline.
    limit: (Duration, Instant),
    reply: Option<RpcResult>,
    caller: Option<Waker>,
}

impl PendingCall {
    /// Stores the result unless there already is one, and wakes the caller.
    fn reply(&mut self, reply: RpcResult) {
        self.reply.get_or_insert(reply);
        if let Some(caller) = self.caller.take() {
            caller.wake();
        }
    }
}

#[derive(Debug, Default)]
struct RpcState {
    next_id: u64,
    waiting: BTreeMap<u64, PendingCall>,
    watches: BusyWatches,
    /// Requests that did not fit into the writer's queue. `refill` queues them later.
    ///
    /// Awaiting `Sender::send` instead could block other calls. tokio reserves free queue capacity
    /// for the caller that has waited longest, even if the application has stopped polling that
    /// caller's future.
    overflow: BTreeMap<u64, RequestFrame>,
    /// The next time at which to check for timed-out calls.
    alarm: Option<Instant>,
    /// The reason why the channel is broken, or `None` while it works.
    broken: Option<String>,
    /// The cluster ID in the server's latest *greeting*, the `Hello` frame with which the server
    /// describes itself.
    cluster_id: Option<ClusterId>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<RpcState>,
    shortcut: Option<Shortcut>,
    alarm_moved: Notify,
    /// The newest cluster version that the server supports, once its greeting has arrived.
    greeted: watch::Sender<Option<u16>>,
    closed: CancellationToken,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, RpcState> {
        self.state.lock().expect("no holder of this lock panics")
    }

    /// Registers a new call. Returns its id, and whether it is the only call in flight.
    fn enter(&self, timeout: Duration) -> Result<(u64, bool), RpcError> {
        let limit = timeout.min(TIMEOUT_MAX) + GRACE;
        let (until, state) = (Instant::now() + limit, &mut *self.lock());
        if let Some(reason) = &state.broken {
            return Err(RpcError::NotSent(reason.clone()));
        }
        self.set_alarm(state, until);
        state.next_id += 1;
        let waiting = PendingCall { limit: (limit, until), reply: None, caller: None };
        state.waiting.insert(state.next_id, waiting);
        Ok((state.next_id, state.waiting.len() == 1))
    }

    /// Ensures that `expire_calls` runs no later than `until`.
    fn set_alarm(&self, state: &mut RpcState, until: Instant) {
        if state.alarm.is_none_or(|alarm| until < alarm) {
            state.alarm = Some(until);
            self.alarm_moved.notify_one();
        }
    }

    /// Decides how the call `id` gets its response.
    fn source(&self, id: u64, request: &Request, timeout: Duration) -> Source {
        let Request::Watch(poll) = request else { return Source::Request(None) };
        let state = &mut *self.lock();
        state.watches.poll(id, poll, timeout, &mut state.waiting)
    }

    fn poll_reply(&self, id: u64, request: &Request, context: &Context<'_>) -> Poll<RpcResult> {
        let mut state = self.lock();
        let waiting = state.waiting.get_mut(&id).expect("only its caller removes a call");
        let Some(reply) = waiting.reply.take() else {
            waiting.caller = Some(context.waker().clone());
            return Poll::Pending;
        };
        if matches!(request, Request::Watch(poll) if state.watches.note(poll, &reply)) {
            self.set_alarm(&mut state, Instant::now() + UNUSED_MAX);
        }
        Poll::Ready(reply)
    }

    /// Sends a small request directly if the writer task is idle. Returns whether it was sent.
    fn send_directly(
        &self,
        id: u64,
        timeout: Duration,
        call: &ClientRequest,
        credit: Option<Credit>,
    ) -> bool {
        let bytes = REQUEST_BYTES + call.request.bytes();
        self.shortcut.as_ref().is_some_and(|shortcut| {
            bytes <= SHORTCUT_BYTES_MAX && {
                let mut out = Vec::with_capacity(bytes);
                rpc::put_request(id, timeout, call, credit, &mut out);
                shortcut.try_write(out.into())
            }
        })
    }

    /// Moves requests from `overflow` to the writer's queue, oldest first, until the queue is full.
    fn refill(&self, queue: &mpsc::Sender<RequestFrame>) {
        let overflow = &mut self.lock().overflow;
        while let Some(first) = overflow.first_entry()
            && let Ok(permit) = queue.try_reserve()
        {
            permit.send(first.remove());
        }
    }

    /// Fails each call when its deadline passes. Never returns.
    async fn expire_calls(&self) {
        loop {
            let Some(alarm) = self.lock().alarm else {
                self.alarm_moved.notified().await;
                continue;
            };
            if tokio::time::timeout_at(alarm, self.alarm_moved.notified()).await.is_ok() {
                continue;
            }
            let state = &mut *self.lock();
            let next_check = state.watches.expire(alarm, &mut state.waiting);
            let times = state.waiting.values().map(|waiting| waiting.limit.1);
            state.alarm = times.filter(|until| *until > alarm).chain(next_check).min();
            for waiting in state.waiting.values_mut().filter(|waiting| waiting.limit.1 <= alarm) {
                let reason = format!("no response within {}", rounded(waiting.limit.0));
                waiting.reply(Err(RpcError::Lost(reason)));
            }
        }
    }

    /// Marks the channel as broken, which fails all current and future calls.
    fn finish(&self, reason: &str) {
        let mut state = self.lock();
        state.broken.get_or_insert_with(|| reason.to_owned());
        for waiting in state.waiting.values_mut() {
            waiting.reply(Err(RpcError::Lost(reason.to_owned())));
        }
        self.closed.cancel();
    }
}

/// An RPC channel. Clones share the channel, which closes when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct RpcClient {
    shared: Arc<Shared>,
    queue: mpsc::Sender<RequestFrame>,
    dialect: Dialect,
    delegation: Option<Arc<str>>,
    _open: Arc<DropGuard>,
}

impl RpcClient {
    /// Opens the RPC subsystem on `connection`. The caller must keep the connection open while the
    /// client is in use.
    ///
    /// # Errors
    /// If the node rejects the subsystem or the connection is closed.
    pub async fn open(connection: &Connection) -> Result<RpcClient, ChannelError> {
        RpcClient::open_for(connection, None).await
    }

    /// Returns the `delegation` that was passed to `open_for`, which identifies the user on whose
    /// behalf this client acts.
    pub(super) fn delegation(&self) -> Option<Arc<str>> {
        self.delegation.clone()
    }

    /// Like [`RpcClient::open`], but optionally on behalf of a user. `delegation` is an SSH
    /// subsystem name that encodes the user's name and permissions. The node restricts the channel
    /// to those permissions.
    ///
    /// Fails if the node rejects that subsystem. There is no fallback to the ordinary subsystem,
    /// because the user would then get all permissions of this connection.
    pub(super) async fn open_for(
        connection: &Connection,
        delegation: Option<Arc<str>>,
    ) -> Result<RpcClient, ChannelError> {
        let name = delegation.as_deref().unwrap_or(SECOND_RPC_SUBSYSTEM);
        let (opened, dialect) = match connection.direct_subsystem(name).await {
            Err(ChannelError::Refused { .. }) if delegation.is_none() => {
                (connection.direct_subsystem(RPC_SUBSYSTEM).await, Dialect::First)
            }
            opened => (opened, Dialect::Second),
        };
        let mut channel = opened?;
        let (client, requests) = RpcClient::unconnected(Some(channel.shortcut()));
        // The closure below must hold `shared` weakly, to avoid a reference cycle: the connection's
        // task owns the closure, `shared` holds a handle to this channel, and that handle keeps the
        // connection's task running.
        let (mut decoder, shared) = (FrameDecoder::new(), Arc::downgrade(&client.shared));
        let receiver = channel.receive(move |bytes| {
            if let Some(shared) = shared.upgrade()
                && let Err(reason) = dispatch_responses(&mut decoder, bytes, &shared)
            {
                shared.finish(&reason);
            }
        });
        let shared = Arc::clone(&client.shared);
        tokio::spawn(read(receiver, ReaderGuard(Arc::clone(&shared))));
        let queue = (client.queue.clone(), requests);
        tokio::spawn(async move {
            write(&mut channel, queue, &shared).await;
            channel.close().await;
        });
        Ok(RpcClient { dialect, delegation, ..client })
    }

    /// Creates a client on an arbitrary pair of streams.
    pub fn start(mut sender: impl Sends, receiver: impl Receives) -> RpcClient {
        let (client, requests) = RpcClient::unconnected(None);
        let shared = Arc::clone(&client.shared);
        tokio::spawn(read(receiver, ReaderGuard(Arc::clone(&shared))));
        let queue = (client.queue.clone(), requests);
        tokio::spawn(async move { write(&mut sender, queue, &shared).await });
        client
    }

    /// Switches to version 2 of the RPC protocol, given the server greeting that the caller has
    /// already read.
    pub(super) fn greeted_by(self, greeting: &Bytes) -> RpcClient {
        if let Err(reason) = dispatch_responses(&mut FrameDecoder::new(), greeting, &self.shared) {
            self.shared.finish(&reason);
        }
        RpcClient { dialect: Dialect::Second, ..self }
    }

    /// Returns whether the server supports the requests of cluster version `version`, waiting up to
    /// `limit` for its greeting.
    async fn supports_version(&self, version: u16, limit: Duration) -> Result<bool, RpcError> {
        if self.dialect == Dialect::First {
            return Ok(false);
        }
        let mut greeted = self.shared.greeted.subscribe();
        let waiting = async { *greeted.wait_for(Option::is_some).await.ok()? };
        match tokio::time::timeout(limit, self.shared.closed.run_until_cancelled(waiting)).await {
            Ok(Some(Some(newest))) => Ok(version <= newest),
            _ => Err(RpcError::NotSent("the node sent no greeting".to_owned())),
        }
    }

    fn unconnected(shortcut: Option<Shortcut>) -> (RpcClient, mpsc::Receiver<RequestFrame>) {
        let shared = Arc::new(Shared { shortcut, ..Shared::default() });
        let (queue, requests) = mpsc::channel(QUEUED_CALLS_MAX);
        let open = shared.closed.clone().drop_guard();
        (
            RpcClient {
                shared,
                queue,
                dialect: Dialect::First,
                delegation: None,
                _open: Arc::new(open),
            },
            requests,
        )
    }

    /// Returns the ID of the cluster that the server has announced, if any.
    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        self.shared.lock().cluster_id
    }

    /// Returns whether the channel can still be used.
    pub fn is_open(&self) -> bool {
        !self.shared.closed.is_cancelled()
    }

    /// Sends a request and waits for the response.
    ///
    /// # Errors
    /// An [`RpcError`]. Only [`RpcError::NotSent`] and certain errors from the cluster guarantee
    /// that nothing was applied.
    pub(crate) async fn send(&self, call: &ClientRequest, timeout: Duration) -> RpcResult {
        let (request, mut call) = (&call.request, Cow::Borrowed(call));
        if self.dialect == Dialect::First && !call.request.note().is_empty() {
            call.to_mut().request.drop_note();
        }
        let mut unknown = too_new(&call.request).filter(|_| self.dialect == Dialect::First);
        let version = call.request.properties().cluster_version;
        if version > rpc::EMPTY_GREETING_VERSION
            && !Box::pin(self.supports_version(version, timeout)).await?
        {
            unknown.get_or_insert("such requests");
        }
        if let Some(what) = unknown {
            let message = format!("{what} need a newer version than this node or sidecar runs");
            let hint = ctl_hint!("upgrade the nodes: see {}", "upgrade --help");
            return Err(RpcError::Failed(Failure::new(Code::ConditionFailed, message, hint)));
        }
        let (id, is_alone) = self.shared.enter(timeout)?;
        // This guard unregisters the call on every exit path, including cancellation.
        let _entry = Entry { shared: &self.shared, id };
        let reply = poll_fn(|context| self.shared.poll_reply(id, request, context));
        let Source::Request(credit) = self.shared.source(id, request, timeout) else {
            return reply.await;
        };
        if is_alone && self.shared.send_directly(id, timeout, &call, credit) {
            return reply.await;
        }
        let client_request = call.into_owned();
        match self.queue.try_send(RequestFrame { id, timeout, client_request, credit }) {
            Ok(()) => reply.await,
            Err(TrySendError::Closed(_)) => {
                Err(RpcError::NotSent("the channel is closed".to_owned()))
            }
            Err(TrySendError::Full(request)) => {
                self.shared.lock().overflow.insert(id, request);
                self.shared.refill(&self.queue);
                match (reply.await, self.shared.lock().overflow.remove(&id)) {
                    (Err(RpcError::Lost(reason)), Some(_)) => Err(RpcError::NotSent(reason)),
                    (reply, _) => reply,
                }
            }
        }
    }
}

/// If `request` uses a feature that version 1 of the RPC protocol lacks, returns the name of that
/// feature for the error message.
fn too_new(request: &Request) -> Option<&'static str> {
    match request {
        Request::History(_) => Some("history and undo"),
        Request::FindLeases(..) => Some("lease queries by user"),
        Request::ImportStep(_) => Some("--add and --etcd-await-import"),
        _ => None,
    }
}

struct Entry<'a> {
    shared: &'a Shared,
    id: u64,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.waiting.remove(&self.id);
        state.overflow.remove(&self.id);
    }
}

async fn write(
    sender: &mut impl Sends,
    (queue, mut requests): (mpsc::Sender<RequestFrame>, mpsc::Receiver<RequestFrame>),
    shared: &Shared,
) {
    let writing = async {
        while let Some(first) = next_queued(&mut requests, shared.shortcut.as_ref()).await {
            // Yield so that other callers can add their requests to this packet. tokio runs this
            // task immediately after the first caller wakes it. Without the yield, each packet
            // would therefore hold only one request.
            tokio::task::yield_now().await;
            let (mut out, mut next) = (Vec::new(), Some(first));
            while let Some(RequestFrame { id, timeout, client_request: call, credit }) = next.take()
            {
                // Skip the request if its caller has been cancelled.
                if shared.lock().waiting.contains_key(&id) {
                    rpc::put_request(id, timeout, &call, credit, &mut out);
                }
                if out.len() < WRITE_BYTES {
                    next = requests.try_recv().ok();
                }
            }
            shared.refill(&queue);
            if out.is_empty() {
                continue;
            }
            if let Some(shortcut) = &shared.shortcut {
                shortcut.hold(1);
                shortcut.finish().await;
            }
            if !sender.send(out.into()).await {
                return;
            }
            shared.shortcut.iter().for_each(|shortcut| shortcut.release(1));
        }
    };
    tokio::select! {
        () = when_woken(shared.closed.cancelled()) => {}
        () = writing => {}
    }
    // Close the queue, but do not fail the pending calls here. The reader task detects the broken
    // channel too, and can report the cause to the callers.
    requests.close();
}

/// Fails all calls when the reader task is dropped, as happens at runtime shutdown. That task
/// enforces the timeouts, so without it the calls would wait forever.
struct ReaderGuard(Arc<Shared>);

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        self.0.finish("the client was closed");
    }
}

async fn read(receiver: impl Receives, reading: ReaderGuard) {
    tokio::select! {
        () = read_to_end(receiver, &reading.0) => {}
        () = when_woken(reading.0.expire_calls()) => {}
    }
}

async fn read_to_end(mut receiver: impl Receives, shared: &Shared) {
    let mut decoder = FrameDecoder::new();
    // Collect standard error, where the node explains why it closes the channel.
    let mut stderr = String::new();
    let mut closed = when_woken(shared.closed.cancelled());
    let reason = loop {
        let event = tokio::select! {
            biased;
            () = &mut closed => break "the client was closed".to_owned(),
            event = receiver.next() => event,
        };
        match event {
            ChannelEvent::Stdout(bytes) => {
                if let Err(reason) = dispatch_responses(&mut decoder, &bytes, shared) {
                    break reason;
                }
            }
            ChannelEvent::Stderr(bytes) => {
                const STDERR_BYTES_MAX: usize = 1024;
                let space = STDERR_BYTES_MAX.saturating_sub(stderr.len()).min(bytes.len());
                stderr.push_str(&String::from_utf8_lossy(&bytes[..space]));
            }
            ChannelEvent::Exit(exit) => {
                break format!("the node closed the channel with status {exit} {stderr}");
            }
            ChannelEvent::Closed(reason) => break format!("{reason} {stderr}"),
        }
    };
    shared.finish(reason.trim_end());
}

/// Decodes the responses in `bytes` and delivers them to their callers.
fn dispatch_responses(
    decoder: &mut FrameDecoder,
    bytes: &Bytes,
    shared: &Shared,
) -> Result<(), String> {
    let mut input = &bytes[..];
    while let Some(frame) = decoder.next(&mut input).map_err(|error| error.to_string())? {
        match frame.kind {
            FrameKind::Answer => {}
            FrameKind::Hello => {
                shared.lock().cluster_id = rpc::greeted_cluster(&frame.body);
                shared.lock().watches.is_offered = rpc::offers_push(&frame.body);
                shared.greeted.send_replace(Some(rpc::greeted_version(&frame.body)));
                continue;
            }
            other => return Err(format!("the node sent a frame of kind {other:?}")),
        }
        let (id, result) = rpc::decode_response(&frame.body).map_err(|error| error.to_string())?;
        let result = result.map_err(|failure| RpcError::Failed(failure.received()));
        let state = &mut *shared.lock();
        // The call is missing from `waiting` if it has timed out or was cancelled.
        if let Some(watcher) = state.watches.watcher_of(id) {
            state.watches.receive(watcher, result, &frame.body, &mut state.waiting);
        } else if let Some(waiting) = state.waiting.get_mut(&id) {
            waiting.reply(result);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    impl Sends for mpsc::Sender<Bytes> {
        async fn send(&mut self, bytes: Bytes) -> bool {
            mpsc::Sender::send(self, bytes).await.is_ok()
        }
    }

    struct Silent;

    impl Receives for Silent {
        async fn next(&mut self) -> ChannelEvent {
            std::future::pending().await
        }
    }

    #[tokio::test]
    async fn a_queued_request_is_not_sent_once_its_caller_has_given_up() {
        let (sender, mut sent) = mpsc::channel(1);
        let client = RpcClient::start(sender, Silent);
        let call = Request::ListLeases.into();
        for _ in 0..10 {
            assert!(client.send(&call, TIMEOUT_MAX).now_or_never().is_none());
        }
        let bytes = tokio::select! {
            reply = client.send(&call, TIMEOUT_MAX) => panic!("{reply:?}"),
            bytes = sent.recv() => bytes.unwrap(),
        };
        let first = FrameDecoder::new().next(&mut &bytes[..]).unwrap().unwrap();
        assert_eq!(rpc::decode_framed(&first.body).unwrap().id, 11);
    }
}
