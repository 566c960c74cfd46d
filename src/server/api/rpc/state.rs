//! The state of one RPC channel: its running requests, queued frames and unsent responses.

use super::push::{Push, Pushes};
use crate::api::alarm::Alarm;
use crate::api::load::{self, size::Size};
use crate::network::server::session::Output;
use crate::tenants::memory::Charge;
use bytes::Bytes;
use paxos_ssh_core::store::events::Position;
use paxos_ssh_core::store::request::Response;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_interface::wire::rpc;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// The maximum number of requests per channel whose responses have not been sent. Further requests
/// wait, which applies backpressure to the client.
pub(super) const IN_FLIGHT_MAX: usize = 1024;

/// The fixed memory overhead of a queued frame.
const WAITING_FRAME_BYTES: usize = 64;

/// How many reads may be repeated concurrently after their responses were dropped to save memory.
const REPEATS_MAX: usize = 4;

/// A request whose response has not been sent yet.
pub(super) struct Call {
    /// The id that the client chose for the request.
    pub(super) id: u64,
    /// The memory that the request uses, without its response.
    pub(super) bytes: usize,
    /// The command name for the metrics.
    pub(super) name: &'static str,
    pub(super) writes: bool,
    pub(super) started: Instant,
    /// If the request is still running at this time, the driver is assumed to be stuck and the
    /// request fails. `None` for a list request, which has its own timers.
    pub(super) overdue: Option<Instant>,
    pub(super) role: Handling,
    /// The size of the response, set when the request completes.
    pub(super) size: Size,
}

impl Call {
    /// Creates a call that writes nothing, uses no memory, and is never overdue.
    #[inline]
    pub(super) fn new(id: u64, name: &'static str, role: Handling, started: Instant) -> Call {
        let size = Size::default();
        Call { id, bytes: 0, name, writes: false, started, overdue: None, role, size }
    }

    /// Appends the frame of this request's response to `out`.
    #[inline]
    pub(super) fn put_response(&self, result: &Result<Response, Failure>, out: &mut Vec<u8>) {
        match (&self.role, result) {
            (Handling::Poll(_, Some(_)), Ok(Response::Events(page))) => {
                rpc::put_continued(self.id, page, out);
            }
            _ => rpc::put_response(self.id, result.as_ref(), out),
        }
    }

    /// Takes the poll that must be resumed once the response has been sent.
    pub(super) fn take_push(&mut self) -> Option<Box<Push>> {
        match &mut self.role {
            Handling::Poll(_, push) => push.take(),
            _ => None,
        }
    }
}

/// How a request's response is handled.
pub(super) enum Handling {
    /// The response is always kept, and is sent in order of completion.
    Plain,
    /// A lease renewal, whose response is sent ahead of the others.
    Renewal,
    /// A watch poll and its start position. If the channel is full, the response omits the events,
    /// and the client polls again from that position.
    ///
    /// The second field is set while the client's *credit* (an allowance of pages and bytes) lets
    /// the node send a further page of events without waiting for another poll.
    Poll(Position, Option<Box<Push>>),
    /// A read and its frame. If the channel is full, a large response is dropped and the read is
    /// repeated later.
    Read(Bytes),
    /// A repeated read, whose response is kept regardless of its size.
    Repeated,
}

/// A request that the channel's task must run, because it cannot go directly to the driver.
pub(super) struct Deferred {
    pub(super) ticket: u64,
    pub(super) request: Box<ClientRequest>,
    pub(super) deadline: Instant,
}

/// A frame that is ready to be decoded and started.
pub(super) struct ReadyFrame {
    pub(super) body: Bytes,
    pub(super) is_repeated: bool,
    /// How long the frame was queued.
    pub(super) waited: Duration,
}

#[derive(Default)]
pub(super) struct State {
    /// The running requests, keyed by an internal number (a ticket) because a client may reuse its
    /// own ids. Boxing saves memory, because ascending keys leave the B-tree's nodes half empty.
    pub(super) running: BTreeMap<u64, Box<Call>>,
    pub(super) last_ticket: u64,
    /// The number of watch polls in `running`.
    pub(super) polls: usize,
    pub(super) pushes: Pushes,
    /// Responses waiting to be encoded. They refer to the store's values instead of copying them.
    pub(super) unsent: VecDeque<(Box<Call>, Result<Response, Failure>)>,
    /// The total size of all requests in flight and of the responses in `unsent`.
    pub(super) bytes: usize,
    /// The total size of the responses in `unsent`.
    pub(super) unsent_bytes: usize,
    /// Requests that wait to be run by the channel's task. The task runs only a few of the requests
    /// in `lists` at a time, but starts all those in `others` immediately.
    pub(super) lists: VecDeque<Deferred>,
    pub(super) others: Vec<Deferred>,
    /// Frames queued because the channel is full or a large frame is ahead of them.
    waiting: VecDeque<(Bytes, Instant)>,
    pub(super) waiting_bytes: usize,
    /// Reads to repeat because their responses were dropped. `repeats` counts those now running.
    dropped: VecDeque<(Bytes, Instant)>,
    pub(super) repeats: usize,
    /// Whether a frame taken from the queue is being decoded.
    pub(super) is_decoding: bool,
    /// The memory charged to the connection's budget, for queued frames and unsent responses. Keys
    /// and values that a response shares with the store are not charged.
    pub(super) held: Charge,
    /// Whether more input is being processed, which means that more responses will follow.
    pub(super) has_more: bool,
    /// Whether input is paused until the channel has capacity.
    pub(super) is_paused: bool,
    /// When to check next for overdue requests.
    pub(super) alarm: Alarm,
    /// The decoding error that stopped the input, if there was one.
    pub(super) corrupt: Option<Failure>,
}

impl State {
    pub(super) fn new(output: &Output) -> State {
        State { held: output.holder().hold(0), ..State::default() }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.running.len() - self.polls + self.unsent.len()
    }

    #[inline]
    pub(super) fn has_space(&self, output: &Output) -> bool {
        self.in_flight() < IN_FLIGHT_MAX && !load::is_full(self.bytes, output.holder())
    }

    /// Returns whether a new frame must queue behind earlier frames.
    pub(super) fn has_queue(&self) -> bool {
        self.waiting_bytes > 0 || self.is_decoding
    }

    /// Queues a frame. `is_dropped` marks a read that must be repeated.
    pub(super) fn enqueue(&mut self, body: Bytes, is_dropped: bool) {
        let bytes = WAITING_FRAME_BYTES + body.len();
        self.waiting_bytes += bytes;
        self.held.set(self.held.bytes() + bytes);
        let queue = if is_dropped { &mut self.dropped } else { &mut self.waiting };
        queue.push_back((body, Instant::now()));
    }

    /// Dequeues the next frame if the channel has capacity for it.
    pub(super) fn next_frame(&mut self, output: &Output) -> Option<ReadyFrame> {
        if self.waiting_bytes == 0 || self.is_decoding || !self.has_space(output) {
            return None;
        }
        let is_repeated = !self.dropped.is_empty();
        let (body, since) = match is_repeated {
            true => self.dropped.pop_front_if(|_| self.repeats < REPEATS_MAX)?,
            false => self.waiting.pop_front()?,
        };
        let bytes = WAITING_FRAME_BYTES + body.len();
        self.waiting_bytes -= bytes;
        self.held.set(self.held.bytes() - bytes);
        // Hold later frames back until this one has started.
        self.is_decoding = true;
        Some(ReadyFrame { body, is_repeated, waited: since.elapsed() })
    }
}
