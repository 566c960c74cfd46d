//! The binary RPC subsystem: concurrent framed requests on one SSH channel, completed in any order.
//!
//! A request needs no task, channel or timer of its own. The loop that reads the SSH connection
//! submits the request directly to the node's event loop (the driver). If no other request is in
//! flight, the thread that completes the request hands the response straight to the SSH library.
//! One task per channel does everything else: it batches responses, runs list requests, resumes
//! input after backpressure, and detects a stuck driver.
//!
//! A channel is *full* when it has too many requests or bytes in flight (see [`super::load`]).
//!
//! A watch is a series of long polls. A *push* is a poll that the node repeats on the client's
//! behalf; see [`push`].
//!
//! Large messages are decoded and encoded on worker threads. While a large frame is being decoded
//! or the channel is full, later frames are queued in order. Only lease renewals skip that queue.

mod push;
mod state;

use super::access::Access;
use super::executor::{Executor, GRACE};
use super::load::frames::{Reader, corrupt, is_large, is_renewal};
use super::load::size::{self, Size};
use super::load::{self, LISTS_MAX, OUTPUT_BYTES};
use super::node::Backend;
use super::{data, fail, finish, send};
use crate::network::client_threads::Mailbox;
use crate::network::server::session::{Output, Stdin};
use crate::tenants::Resource;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use paxos_ssh_core::codec::DecodeError;
use paxos_ssh_core::store::events::Events;
use paxos_ssh_core::store::request::{Effect, Request, Response};
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::{self, RequestFrame};
use paxos_ssh_interface::wire::rpc_size;
use push::Push;
use state::{Call, Deferred, Handling, IN_FLIGHT_MAX, ReadyFrame, State};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The maximum number of watch polls (long polls for key changes) per channel. They mostly wait, so
/// they do not count towards `IN_FLIGHT_MAX`.
const POLLS_MAX: usize = 32 * 1024;

/// How many lease renewals a channel may have in flight in addition to `IN_FLIGHT_MAX`.
const RENEWALS_MAX: usize = 1024;

/// How many bytes of requests are still read and queued while the channel is full. Reading ahead
/// lets the node find and serve a lease renewal that was sent after those requests.
const WAITING_BYTES_MAX: usize = 2 << 20;

/// The approximate size of a response, excluding its value.
const RESPONSE_BYTES: usize = 64;

/// How often the node repeats its *greeting*, the first frame that it sends on a channel. The
/// repetitions tell the client the current replicated time.
const GREETING_INTERVAL: Duration = Duration::from_secs(10);

/// The result of decoding a large frame.
enum Decoded {
    /// The request, its memory use, and the result of the limit and permission checks.
    Request(Box<RequestFrame>, usize, Result<(), Failure>),
    /// The id and the error of a request that was rejected before it was fully decoded.
    Refused(u64, Failure),
}

/// Encoded responses, and the polls to resume once those responses have been sent.
struct Replies {
    frames: Vec<u8>,
    pushes: Vec<Push>,
}

/// The requests of one channel.
struct Calls<B> {
    executor: Arc<Executor<B>>,
    access: Access,
    output: Output,
    state: Mutex<State>,
    /// Wakes the channel's task.
    wake_task: Notify,
    /// Passes completions to the connection's thread, if the driver runs on a different thread.
    mailbox: Option<Arc<Mailbox>>,
}

impl<B: Backend> Calls<B> {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Consumes frames from `bytes` while there is capacity. Returns the number of bytes consumed.
    fn take(self: &Arc<Self>, reader: &mut Reader, bytes: &[u8]) -> usize {
        let mut input = bytes;
        let now = Instant::now();
        while !input.is_empty() {
            let may_start = {
                let mut state = self.lock();
                state.is_paused = state.has_queue() || !state.has_space(&self.output);
                // While input is paused, frames are still queued up to this many bytes. If the node
                // is short of memory, queueing stops after one frame.
                let queue_bytes_max =
                    || if self.output.holder().has_backpressure() { 1 } else { WAITING_BYTES_MAX };
                let is_queue_full = state.is_paused && state.waiting_bytes >= queue_bytes_max();
                if is_queue_full || state.corrupt.is_some() {
                    break;
                }
                !state.is_paused
            };
            let taken = reader.next(&mut input).and_then(|body| match body {
                Some(body) => self.take_frame(body, may_start, !input.is_empty(), now),
                None => {
                    self.lock().has_more = false;
                    Ok(())
                }
            });
            if let Err(failure) = taken {
                self.abort(failure);
            }
        }
        bytes.len() - input.len()
    }

    fn abort(&self, failure: Failure) {
        self.lock().corrupt = Some(failure);
        self.wake_task.notify_one();
    }

    /// Starts a frame at once or queues it. `may_start` is whether the channel has capacity and an
    /// empty queue. `has_more` is whether more input follows the frame.
    fn take_frame(
        self: &Arc<Self>,
        body: Bytes,
        may_start: bool,
        has_more: bool,
        now: Instant,
    ) -> Result<(), Failure> {
        let may_skip_queue =
            || is_renewal(&body) && self.lock().in_flight() < IN_FLIGHT_MAX + RENEWALS_MAX;
        if (may_start && !is_large(&body)) || may_skip_queue() {
            return self.start_small(
                ReadyFrame { body, is_repeated: false, waited: Duration::ZERO },
                has_more,
                now,
            );
        }
        self.lock().enqueue(body, false);
        self.wake_task.notify_one();
        Ok(())
    }

    fn start_small(
        self: &Arc<Self>,
        frame: ReadyFrame,
        has_more: bool,
        now: Instant,
    ) -> Result<(), Failure> {
        let request = rpc::decode_framed(&frame.body).map_err(|error| corrupt(&error))?;
        let admitted = self.executor.admit(&self.access, &request.client_request);
        let bytes = frame.body.len() + size::of_parts(&request.client_request.request);
        self.start(request, frame, bytes, admitted, has_more, now);
        Ok(())
    }

    /// Starts queued frames while there is capacity. At a large frame, it stops and returns the
    /// future that decodes the frame.
    fn start_waiting(self: &Arc<Self>) -> Option<BoxFuture<'static, ()>> {
        // Limit the frames started per call, because the driver may be waiting to run on this
        // thread. The capacity check in `next_frame` is not enough: it does not count watch polls.
        for _ in 0..IN_FLIGHT_MAX {
            let frame = self.lock().next_frame(&self.output)?;
            if is_large(&frame.body) {
                return Some(Box::pin(Arc::clone(self).start_large(frame)));
            }
            let started = self.start_small(frame, false, Instant::now());
            self.lock().is_decoding = false;
            started.map_err(|failure| self.abort(failure)).ok()?;
        }
        self.wake_task.notify_one();
        None
    }

    async fn start_large(self: Arc<Self>, frame: ReadyFrame) {
        let _held = self.output.holder().hold(frame.body.len());
        let executor = Arc::clone(&self.executor);
        let access = self.access.clone();
        let body = frame.body.clone();
        let decode = move || {
            if let Some((id, failure)) = rpc_size::refusal(&body)? {
                return Ok(Decoded::Refused(id, failure));
            }
            let request = Box::new(rpc::decode_framed(&body)?);
            let admitted = executor.admit(&access, &request.client_request);
            let bytes = body.len() + size::of_parts(&request.client_request.request);
            Ok::<_, DecodeError>(Decoded::Request(request, bytes, admitted))
        };
        match self.executor.workers.run(self.access.tenant(), decode).await {
            Ok(Decoded::Request(request, bytes, admitted)) => {
                self.start(*request, frame, bytes, admitted, false, Instant::now());
            }
            Ok(Decoded::Refused(id, failure)) => {
                let call = Call::new(id, "txn", Handling::Plain, Instant::now());
                self.end(self.enter(call, false), Err(failure));
            }
            Err(error) => self.abort(corrupt(&error)),
        }
        self.lock().is_decoding = false;
    }

    /// Starts a decoded request, or fails it at once. `bytes` is its memory use, and `admitted` is
    /// the result of the limit and permission checks.
    fn start(
        self: &Arc<Self>,
        RequestFrame { id, timeout, client_request: request, credit }: RequestFrame,
        frame: ReadyFrame,
        bytes: usize,
        admitted: Result<(), Failure>,
        has_more: bool,
        started: Instant,
    ) {
        let deadline = started + timeout;
        let facts = request.request.properties();
        // A list has its own timers, so it is never overdue.
        let overdue = facts.scan().is_none().then(|| deadline + GRACE);
        let role = match facts.effect {
            Effect::Write { .. } => Handling::Plain,
            Effect::Watch(poll) => {
                Handling::Poll(poll.from, self.lock().pushes.start(id, poll, timeout, credit))
            }
            Effect::Renew(_) => Handling::Renewal,
            _ if frame.is_repeated => Handling::Repeated,
            _ => Handling::Read(frame.body),
        };
        let name = data::name(&request);
        let writes = facts.writes();
        let is_poll = matches!(role, Handling::Poll(..));
        let bytes = if is_poll { 0 } else { bytes };
        let call = Call { bytes, writes, overdue, ..Call::new(id, name, role, started) };
        let ticket = self.enter(call, has_more);

        if is_poll && self.lock().polls > POLLS_MAX {
            let message = format!("this connection already has {POLLS_MAX} watches");
            return self.end(ticket, Err(Failure::new(Code::Busy, message, "add a connection")));
        }
        if let Err(failure) = admitted {
            return self.end(ticket, Err(failure));
        }
        if frame.waited > timeout && !is_poll {
            let message = "timed out waiting for earlier requests on this connection";
            let hint = "nothing was changed; send fewer at a time, and read the responses";
            self.access.caller().activity().refused(Resource::Buffers);
            return self.end(ticket, Err(Failure::new(Code::Busy, message, hint)));
        }

        if !data::needs_task(&self.access, &request) {
            return self.executor.submit(&self.access, request, deadline, self.callback(ticket));
        }
        let deferred = Deferred { ticket, request: Box::new(request), deadline };
        match overdue {
            None => self.lock().lists.push_back(deferred),
            Some(_) => self.lock().others.push(deferred),
        }
        self.wake_task.notify_one();
    }

    /// Returns the function with which the driver completes a request. Its weak reference lets the
    /// channel be freed on a disconnect.
    fn callback(self: &Arc<Self>, ticket: u64) -> impl FnOnce(Result<Response, Failure>) + use<B> {
        let calls = Arc::downgrade(self);
        move |result| calls.upgrade().map_or((), |calls| calls.dispatch(ticket, result))
    }

    /// Polls for the next page on the client's behalf, and checks its permissions again.
    fn resume(self: &Arc<Self>, push: Box<Push>) {
        let request = Request::Watch(push.poll.clone()).into();
        let started = Instant::now();
        let id = push.id;
        let next = push.poll.from;
        let deadline = started + push.timeout;
        let is_replaced = self.lock().pushes.is_replaced(&push);
        let name = data::name(&request);
        let role = Handling::Poll(next, Some(push));
        let call = Call { overdue: Some(deadline + GRACE), ..Call::new(id, name, role, started) };
        let ticket = self.enter(call, false);
        // If the client has sent a newer poll for this watch, end this one with an empty page.
        if is_replaced {
            return self.end(ticket, Ok(Response::Events(Events { events: Vec::new(), next })));
        }
        match self.executor.admit(&self.access, &request) {
            Ok(()) => self.executor.submit(&self.access, request, deadline, self.callback(ticket)),
            Err(failure) => self.end(ticket, Err(failure)),
        }
    }

    /// Registers a running request, and returns its ticket: its key in `State::running`.
    fn enter(&self, call: Call, has_more: bool) -> u64 {
        let state = &mut *self.lock();
        if call.overdue.is_some_and(|overdue| state.alarm.bring_forward(overdue)) {
            self.wake_task.notify_one();
        }
        state.has_more = has_more;
        state.bytes += call.bytes;
        match call.role {
            Handling::Poll(..) => state.polls += 1,
            Handling::Repeated => state.repeats += 1,
            Handling::Plain | Handling::Renewal | Handling::Read(_) => {}
        }
        state.last_ticket += 1;
        state.running.insert(state.last_ticket, Box::new(call));
        state.last_ticket
    }

    /// Calls `end` on the connection's thread, so that the response is encoded and sent there.
    fn dispatch(self: Arc<Self>, ticket: u64, result: Result<Response, Failure>) {
        match self.mailbox.clone().filter(|mailbox| !mailbox.is_own()) {
            Some(mailbox) => mailbox.post(Box::new(move || self.end(ticket, result))),
            None => self.end(ticket, result),
        }
    }

    /// Completes a request. Does nothing if the request has already timed out.
    fn end(self: &Arc<Self>, ticket: u64, mut result: Result<Response, Failure>) {
        let mut guard = self.lock();
        let state = &mut *guard;
        let Some(mut call) = state.running.remove(&ticket) else { return };
        let mut size = result.as_ref().map(Size::of).unwrap_or_default();
        let is_too_much = load::must_drop(size, state.unsent_bytes, self.output.holder());
        match &mut call.role {
            Handling::Poll(next, push) => {
                state.polls -= 1;
                // Drop the events rather than buffer them for a slow client, which will poll again.
                if is_too_much || state.unsent_bytes >= load::CHANNEL_BYTES_MAX {
                    let empty_page = Events { events: Vec::new(), next: *next };
                    result = result.map(|_| Response::Events(empty_page));
                    size = Size::default();
                }
                // Keep `push`, and so poll again on the client's behalf, only if the client's
                // credit (its allowance of pages and bytes) covers another page.
                push.take_if(|push| !state.pushes.advance(push, &result, size.shared));
            }
            // Drop the response, and queue the read to be repeated later.
            Handling::Read(body) if is_too_much => {
                state.bytes -= call.bytes;
                state.enqueue(std::mem::take(body), true);
                return self.wake_task.notify_one();
            }
            role => {
                if matches!(role, Handling::Repeated) {
                    state.repeats -= 1;
                }
                self.executor.count(call.name, call.started, result.as_ref().err());
            }
        }

        // If the channel is otherwise idle, try to send the response without waking its task.
        let is_list = matches!(result, Ok(Response::Listed(_)));
        let is_alone = state.in_flight() == 0 && !state.has_more && !state.is_paused;
        let bytes = RESPONSE_BYTES + size.shared;
        let encode = |out: &mut Vec<u8>| call.put_response(&result, out);
        if is_alone && !is_list && load::try_send(&self.output, bytes, encode) {
            state.bytes -= call.bytes;
            if state.has_queue() {
                self.wake_task.notify_one();
            }
            drop(guard);
            if let Some(push) = call.take_push() {
                self.resume(push);
            }
            return;
        }

        // Queue the response for the channel's task.
        call.size = size;
        state.bytes += size.total();
        state.unsent_bytes += size.total();
        state.held.set(state.held.bytes() + size.own);
        match call.role {
            Handling::Renewal => state.unsent.push_front((call, result)),
            _ => state.unsent.push_back((call, result)),
        }
        self.wake_task.notify_one();
    }

    /// Encodes and returns the next small responses. For a large response, puts a future that
    /// encodes it into `large`, or stops if `large` already holds a future.
    fn next_replies(self: &Arc<Self>, large: &mut Option<BoxFuture<'static, Replies>>) -> Replies {
        let mut out = Vec::new();
        let mut pushes = Vec::new();
        while out.len() < OUTPUT_BYTES {
            let mut state = self.lock();
            let can_encode =
                |(call, _): &mut (Box<Call>, _)| large.is_none() || !call.size.is_large();
            let Some((mut call, result)) = state.unsent.pop_front_if(can_encode) else { break };
            state.bytes -= call.bytes + call.size.total();
            state.unsent_bytes -= call.size.total();
            let held = state.held.bytes() - call.size.own;
            state.held.set(held);
            // Encode outside the lock, which the driver's thread also takes.
            drop(state);
            if call.size.is_large() {
                *large = Some(Box::pin(Arc::clone(self).encode_large(*call, result)));
            } else {
                out.reserve(RESPONSE_BYTES + call.size.shared);
                call.put_response(&result, &mut out);
                pushes.extend(call.take_push().map(|push| *push));
            }
        }
        Replies { frames: out, pushes }
    }

    /// Sends responses, and resumes their polls. Returns false if the client has disconnected.
    async fn send_replies(self: &Arc<Self>, Replies { frames, pushes }: Replies) -> bool {
        if send(&self.output, frames.into()).await.is_err() {
            return false;
        }
        for push in pushes {
            self.resume(Box::new(push));
        }
        true
    }

    async fn encode_large(
        self: Arc<Self>,
        mut call: Call,
        result: Result<Response, Failure>,
    ) -> Replies {
        let size = call.size;
        let holder = self.output.holder();
        let _held = (holder.hold(size.own), holder.reserve(size.shared).await);
        let mut encode = move || {
            let mut out = Vec::with_capacity(RESPONSE_BYTES + size.shared);
            call.put_response(&result, &mut out);
            Replies {
                frames: out,
                pushes: call.take_push().map(|push| *push).into_iter().collect(),
            }
        };
        // A response with few items is cheap to encode, because its values are only copied.
        if size.own <= size::INLINE_RESPONSE_BYTES_MAX {
            return encode();
        }
        self.executor.workers.run(self.access.tenant(), encode).await
    }

    /// Runs a deferred request on the channel's task, and completes it.
    async fn finish(self: &Arc<Self>, Deferred { ticket, request, deadline }: Deferred) {
        let budget = Some(self.output.holder());
        let result = self.executor.finish(&self.access, *request, deadline, budget).await;
        self.end(ticket, result);
    }

    /// Fails the requests that the driver has not completed in time, and schedules the next check.
    fn fail_overdue(self: &Arc<Self>, now: Instant) {
        let late: Vec<(u64, bool)> = {
            let state = &mut *self.lock();
            let running = state.running.iter();
            let calls =
                running.filter_map(|(ticket, it)| Some((it.overdue?, (*ticket, it.writes))));
            state.alarm.take_overdue(now, calls)
        };
        for (ticket, writes) in late {
            self.end(ticket, Err(data::no_response(writes)));
        }
    }
}

async fn greet(node: &impl Backend, output: &Output) {
    let greeting = rpc::greeting(node.cluster_id(), Some(rpc::OFFERS_PUSH), node.replicated_time());
    let _gone = send(output, greeting).await;
}

/// Serves a channel until its input ends and all responses have been sent.
pub(super) async fn serve<B: Backend>(
    executor: Arc<Executor<B>>,
    access: Access,
    stdin: Stdin,
    output: Output,
) {
    greet(executor.backend(), &output).await;
    let mut next_greeting = std::pin::pin!(tokio::time::sleep(GREETING_INTERVAL));
    let state = Mutex::new(State::new(&output));
    let wake_task = Notify::new();
    let mailbox = Mailbox::own();
    let calls = Calls { executor, access, output: output.clone(), state, wake_task, mailbox };
    let calls = &Arc::new(calls);
    let consumer = Arc::clone(calls);
    let mut reader = Reader::new(output.holder());
    stdin.divert(move |bytes| consumer.take(&mut reader, bytes));

    let mut lists = FuturesUnordered::new();
    let mut decoding = None;
    let mut encoding = None;
    let mut gone = std::pin::pin!(calls.output.gone());
    let mut timer = std::pin::pin!(tokio::time::sleep(GRACE));
    loop {
        // Yield occasionally, because the driver may be waiting to run on this thread. Reads that
        // are served locally complete immediately, so this loop might otherwise never yield.
        tokio::task::coop::consume_budget().await;
        decoding = decoding.or_else(|| calls.start_waiting());
        let has_ended = stdin.resume();
        let responses = calls.next_replies(&mut encoding);
        let has_sent = !responses.frames.is_empty();
        if has_sent && !calls.send_replies(responses).await {
            return;
        }

        let (failure, is_idle, alarm) = {
            let state = &mut *calls.lock();
            // Once the input has ended, this task must exit after the last response. Setting
            // `is_paused` makes `end` pass every response to this task instead of sending it.
            state.is_paused |= has_ended;
            let new_lists = LISTS_MAX.saturating_sub(lists.len()).min(state.lists.len());
            let begun = state.lists.drain(..new_lists).chain(state.others.drain(..));
            lists.extend(begun.map(|deferred| calls.finish(deferred)));
            let is_idle = state.in_flight() + state.polls == 0 && !state.has_queue();
            (state.corrupt.clone(), is_idle && encoding.is_none(), state.alarm)
        };
        if let Some(failure) = failure {
            return fail(output, &failure, Format::Table).await;
        } else if has_ended && is_idle {
            return finish(output, 0).await;
        }

        let is_armed = alarm.arm(timer.as_mut());
        // There is no idle timeout, because a client may keep an unused channel open.
        tokio::select! {
            biased;
            () = &mut gone => return finish(output, Code::Interrupted.exit()).await,
            () = &mut timer, if is_armed => calls.fail_overdue(timer.deadline().into_std()),
            Some(()) = OptionFuture::from(decoding.as_mut()) => decoding = None,
            Some(response) = OptionFuture::from(encoding.as_mut()) => {
                encoding = None;
                if !calls.send_replies(response).await {
                    return;
                }
            }
            Some(()) = lists.next(), if !lists.is_empty() => {}
            () = &mut next_greeting => {
                greet(calls.executor.backend(), &output).await;
                next_greeting.set(tokio::time::sleep(GREETING_INTERVAL));
            }
            () = calls.wake_task.notified() => {}
            () = stdin.changed() => {}
            // More responses may be waiting, so continue without blocking.
            () = std::future::ready(()), if has_sent => {}
        }
    }
}
