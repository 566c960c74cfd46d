//! The client side of one RPC channel. It runs many calls concurrently, and matches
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

mod dates;
mod pushed;
mod tasks;
mod traffic;

use super::endpoint::{StreamInput, StreamOutput};
use super::rpc_error::RpcError;
use bytes::Bytes;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::command::words::request::TIMEOUT_MAX;
use paxos_ssh_interface::transport::RPC_SUBSYSTEM;
use paxos_ssh_interface::transport::client::ChannelError;
use paxos_ssh_interface::transport::client::{
    ChannelEvent, ChannelReceiver, ChannelSender, Connection, DirectChannel,
};
use paxos_ssh_interface::transport::shortcut::{SHORTCUT_BYTES_MAX, Shortcut};
use paxos_ssh_interface::wire::client_request::{ClientRequest, Request, Response};
use paxos_ssh_interface::wire::frame::FrameDecoder;
use paxos_ssh_interface::wire::rpc::{self, ClusterId, ClusterTime, Credit, RequestFrame};
use pushed::{BusyWatches, Source, UNUSED_MAX};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tasks::{ReaderGuard, dispatch_responses, read, write};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use traffic::Traffic;

/// The capacity of the writer's queue. It equals the number of calls that a node runs concurrently
/// per channel.
const QUEUED_CALLS_MAX: usize = 1024;

/// The approximate size of a request, excluding its key and values.
const REQUEST_BYTES: usize = 192;

/// Extra time that the client waits beyond a call's timeout, to allow for the network round trip. A
/// working node always responds by the timeout, if only with an error. If no response arrives
/// within the extra time either, the call fails, and its outcome is reported as unknown.
pub(crate) const GRACE: Duration = Duration::from_millis(500);

/// The minimum time between two searches for late calls, because each search visits all calls.
const SEARCH_INTERVAL_MIN: Duration = Duration::from_millis(10);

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

pub(crate) type RpcResult = Result<Response, RpcError>;

/// A call whose caller has not collected the result yet.
#[derive(Debug)]
struct PendingCall {
    /// The call's timeout, including `GRACE`.
    limit: Duration,
    deadline: Instant,
    /// When the call becomes *late*, so that the caller may try another node. The time is postponed
    /// while the link is busy with this call's bytes or earlier ones. `None` once the call is late.
    late_at: Option<Instant>,
    /// Whether the call has become late, and the caller has not been told yet.
    is_late: bool,
    /// The id of the response that was arriving when `late_at` first passed, or 0 if none was. This
    /// call's response may be queued behind it. `None` until `late_at` has passed.
    ahead: Option<u64>,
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
    traffic: Traffic,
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
    /// The cluster's replicated time in that greeting, and when the greeting arrived.
    time: Option<(ClusterTime, Instant)>,
}

impl RpcState {
    /// Fails the calls that have timed out, marks those that are late, and sets the next alarm.
    fn expire(&mut self, now: Instant) {
        let mut earliest = self.watches.expire(now, &mut self.waiting);
        for (id, call) in self.waiting.iter_mut().filter(|(_, call)| call.reply.is_none()) {
            if call.deadline <= now {
                let reason = format!("no response within {}", rounded(call.limit));
                call.reply(Err(RpcError::Lost(reason)));
                continue;
            }
            if call.late_at.is_some_and(|at| at <= now) {
                // If a slow link explains the delay, check again later. Otherwise the call is late.
                let ahead = *call.ahead.get_or_insert(self.traffic.arriving(now).unwrap_or(0));
                call.late_at = self.traffic.delays(*id, ahead, now).then(|| now + GRACE);
                call.is_late = call.late_at.is_none();
                call.caller.iter().for_each(Waker::wake_by_ref);
            }
            earliest = earliest.into_iter().chain(call.late_at).chain([call.deadline]).min();
        }
        self.alarm = earliest.map(|at| at.max(now + SEARCH_INTERVAL_MIN));
    }
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<RpcState>,
    /// Writes directly to the SSH library's send queue. `None` for other transports.
    shortcut: Option<Shortcut>,
    alarm_moved: Notify,
    /// Whether the server's greeting has arrived.
    greeted: watch::Sender<bool>,
    closed: CancellationToken,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, RpcState> {
        self.state.lock().expect("no holder of this lock panics")
    }

    /// Registers a new call. Returns its id, and whether it is the only call in flight.
    fn enter(
        &self,
        timeout: Duration,
        late_after: Option<Duration>,
    ) -> Result<(u64, bool), RpcError> {
        let limit = timeout.min(TIMEOUT_MAX) + GRACE;
        let now = Instant::now();
        let state = &mut *self.lock();
        if let Some(reason) = &state.broken {
            return Err(RpcError::NotSent(reason.clone()));
        }
        let deadline = now + limit;
        let late_at = late_after.map(|it| now + it);
        self.set_alarm(state, late_at.unwrap_or(deadline));
        state.next_id += 1;
        let waiting = PendingCall {
            limit,
            deadline,
            late_at,
            is_late: false,
            ahead: None,
            reply: None,
            caller: None,
        };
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

    /// Polls for the result of the call `id`. Returns `Ready(None)` once, when the call becomes
    /// late.
    fn poll_reply(
        &self,
        id: u64,
        request: &Request,
        context: &Context<'_>,
    ) -> Poll<Option<RpcResult>> {
        let mut state = self.lock();
        let waiting = state.waiting.get_mut(&id).expect("only its caller removes a call");
        let Some(reply) = waiting.reply.take() else {
            waiting.caller = Some(context.waker().clone());
            return if std::mem::take(&mut waiting.is_late) {
                Poll::Ready(None)
            } else {
                Poll::Pending
            };
        };
        // A watch becomes *busy* when a poll returns events, and the client then keeps state for it
        // (see `pushed`). Schedule the check that drops this state once the watch is unused.
        if matches!(request, Request::Watch(poll) if state.watches.note(poll, &reply)) {
            self.set_alarm(&mut state, Instant::now() + UNUSED_MAX);
        }
        Poll::Ready(Some(match reply {
            // A request that is still in `overflow` has never left this process.
            Err(RpcError::Lost(reason)) if state.overflow.remove(&id).is_some() => {
                Err(RpcError::NotSent(reason))
            }
            reply => reply,
        }))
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

    /// Fails each call when its deadline passes, and tells its caller when it is late. Never
    /// returns.
    async fn expire_calls(&self) {
        loop {
            let Some(alarm) = self.lock().alarm else {
                self.alarm_moved.notified().await;
                continue;
            };
            if tokio::time::timeout_at(alarm, self.alarm_moved.notified()).await.is_ok() {
                continue;
            }
            self.lock().expire(Instant::now());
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
        let name = delegation.as_deref().unwrap_or(RPC_SUBSYSTEM);
        let mut channel = connection.direct_subsystem(name).await?;
        let (client, requests) = RpcClient::unconnected(Some(channel.shortcut()));
        client.shared.lock().traffic.upload = connection.upload();
        // The closure below must hold `shared` weakly, to avoid a reference cycle: the connection's
        // task owns the closure, `shared` holds a handle to this channel, and that handle keeps the
        // connection's task running.
        let mut decoder = FrameDecoder::new();
        let shared = Arc::downgrade(&client.shared);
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
        Ok(RpcClient { delegation, ..client })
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

    /// Processes the server's greeting, which the caller has already read.
    pub(super) fn greeted_by(self, greeting: &Bytes) -> RpcClient {
        if let Err(reason) = dispatch_responses(&mut FrameDecoder::new(), greeting, &self.shared) {
            self.shared.finish(&reason);
        }
        self
    }

    /// Waits up to `limit` for the server's greeting, and returns whether it has arrived.
    async fn is_greeted_within(&self, limit: Duration) -> bool {
        let mut greeted = self.shared.greeted.subscribe();
        let waiting = self.shared.closed.run_until_cancelled(greeted.wait_for(|it| *it));
        matches!(tokio::time::timeout(limit, waiting).await, Ok(Some(Ok(_))))
    }

    fn unconnected(shortcut: Option<Shortcut>) -> (RpcClient, mpsc::Receiver<RequestFrame>) {
        let shared = Arc::new(Shared { shortcut, ..Shared::default() });
        let (queue, requests) = mpsc::channel(QUEUED_CALLS_MAX);
        let open = shared.closed.clone().drop_guard();
        (RpcClient { shared, queue, delegation: None, _open: Arc::new(open) }, requests)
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
        let in_flight = InFlight::start(self, call, timeout, None).await?;
        poll_fn(|context| in_flight.poll_response(&call.request, context)).await
    }
}

/// A call that has been sent. Dropping it cancels the call, although the node may still serve it.
pub(crate) struct InFlight<C: Borrow<RpcClient>> {
    client: C,
    id: u64,
}

impl<C: Borrow<RpcClient>> InFlight<C> {
    /// Sends a request. If `late_after` is given, the call counts as late after that time, which
    /// must be less than `timeout`.
    pub(crate) async fn start(
        owner: C,
        call: &ClientRequest,
        timeout: Duration,
        late_after: Option<Duration>,
    ) -> Result<InFlight<C>, RpcError> {
        let (id, is_alone) = owner.borrow().shared.enter(timeout, late_after)?;
        let in_flight = InFlight { client: owner, id };
        let RpcClient { shared, queue, .. } = in_flight.client();
        // A watch poll needs no request if the node already pushes that watch's pages.
        let Source::Request(credit) = shared.source(id, &call.request, timeout) else {
            return Ok(in_flight);
        };
        if is_alone && shared.send_directly(id, timeout, call, credit) {
            return Ok(in_flight);
        }
        let client_request = call.clone();
        match queue.try_send(RequestFrame { id, timeout, client_request, credit }) {
            Ok(()) => {}
            Err(TrySendError::Closed(_)) => {
                return Err(RpcError::NotSent("the channel is closed".to_owned()));
            }
            Err(TrySendError::Full(request)) => {
                shared.lock().overflow.insert(id, request);
                shared.refill(queue);
            }
        }
        Ok(in_flight)
    }

    pub(crate) fn client(&self) -> &RpcClient {
        self.client.borrow()
    }

    /// Like `poll_response`, but also returns `None` once, when the call has become late.
    pub(crate) fn poll_unless_late(
        &self,
        request: &Request,
        context: &Context<'_>,
    ) -> Poll<Option<RpcResult>> {
        self.client().shared.poll_reply(self.id, request, context)
    }

    /// Polls for the response to `request`, which must be the request of this call.
    pub(crate) fn poll_response(
        &self,
        request: &Request,
        context: &Context<'_>,
    ) -> Poll<RpcResult> {
        match self.poll_unless_late(request, context) {
            Poll::Ready(Some(result)) => Poll::Ready(result),
            _ => Poll::Pending,
        }
    }
}

impl<C: Borrow<RpcClient>> Drop for InFlight<C> {
    fn drop(&mut self) {
        let mut state = self.client().shared.lock();
        state.waiting.remove(&self.id);
        state.overflow.remove(&self.id);
    }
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
