//! Tracks each request of `paxos batch` from its start until its response is written. The queue of
//! these requests is called the *window*. A request is identified by its *ticket*, which is a
//! sequence number.
//!
//! Three loops share the window. The *reader* starts a request for each input line. The *runner*
//! executes the commands that need async code. The *writer* sends the responses in order.

use super::job::{BatchOptions, Job};
use crate::api::access::Access;
use crate::api::alarm::Alarm;
use crate::api::data;
use crate::api::executor::{Executor, GRACE};
use crate::api::load::size::Size;
use crate::api::load::{self, LISTS_MAX, SMALL_BYTES};
use crate::api::node::Backend;
use crate::network::client_threads::Mailbox;
use crate::network::server::session::Output;
use crate::tenants::memory::Charge;
use paxos_ssh_interface::command::show::answer::{CommandResult, LineId, write_line};
use paxos_ssh_interface::command::words::data_command::DataCommand;
use paxos_ssh_interface::command::words::line::ParsedCommand;
use paxos_ssh_interface::command::words::request::Verb;
use paxos_ssh_interface::recipes::detached::{self, BatchCheck};
use paxos_ssh_interface::recipes::remainder;
use paxos_ssh_interface::wire::client_request::{At, Request};
use paxos_ssh_interface::wire::error::{Code, Failure, Reason};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::sync::{Notify, Semaphore};

/// The approximate size of a response, excluding its value.
const RESPONSE_BYTES: usize = 192;

/// A request whose response has not been written yet.
pub(super) struct Entry {
    pub(super) id: LineId,
    is_done: bool,
    /// `None` while the request is running, or if the response was dropped to save memory.
    pub(super) result: Option<Result<CommandResult, Failure>>,
    /// The input line if the request is a read, so that the read can be repeated.
    pub(super) read: Option<Vec<u8>>,
    /// The memory that the request uses, without its response.
    bytes: usize,
    /// The size of the response in `result`.
    pub(super) size: Size,
    /// Charges a large request to the connection's memory budget.
    _held: Option<Charge>,
    /// Set while the request is waiting for the node's event loop.
    call: Option<Call>,
}

/// A request that is waiting for the node's event loop.
struct Call {
    name: &'static str,
    writes: bool,
    started: Instant,
    /// The time after which the event loop is considered stuck and the request fails.
    overdue: Instant,
}

/// A command that cannot be passed straight to the node's event loop, and so is left to the runner.
pub(super) struct Deferred {
    pub(super) ticket: u64,
    pub(super) line: ParsedCommand,
}

#[derive(Default)]
pub(super) struct Window {
    entries: VecDeque<Entry>,
    /// The maximum number of entries. It is 0 once the batch has been stopped.
    capacity: usize,
    /// The ticket of the first entry.
    ticket: u64,
    /// The total size of the requests in `entries`. `unsent_bytes` is the total size of their
    /// responses.
    line_bytes: usize,
    unsent_bytes: usize,
    /// Charges the responses to the connection's memory budget.
    held: Charge,
    /// A command that the runner has not picked up yet. Later input lines wait until this command
    /// has started.
    pub(super) deferred: Option<Box<Deferred>>,
    /// Whether responses are being rendered or written. No new request starts during that time.
    pub(super) is_writing: bool,
    /// Whether more input lines are waiting to start. The reader then relies on the writer to wake
    /// it, so responses must go through the writer and not through `load::try_send`.
    has_more: bool,
    has_ended: bool,
    pub(super) alarm: Alarm,
    /// The first reason why the batch as a whole has failed.
    pub(super) failure: Option<Failure>,
}

impl Window {
    /// Removes and returns the first entry if it has completed.
    pub(super) fn pop(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front_if(|entry| entry.is_done)?;
        self.ticket += 1;
        self.line_bytes -= entry.bytes;
        self.unsent_bytes -= entry.size.total();
        self.held.set(self.held.bytes() - entry.size.own);
        Some(entry)
    }

    /// Starts no further lines. The batch exits with `failure` after the responses to the lines
    /// that have started.
    fn stop(&mut self, failure: Failure) {
        self.capacity = 0;
        self.has_ended = true;
        self.failure = Some(failure);
    }

    pub(super) fn is_finished(&self) -> bool {
        self.has_ended && self.entries.is_empty()
    }
}

/// Returns the error that ends a batch after a line was refused as late. The lines behind it are
/// just as old, but after a few seconds the node could no longer tell.
#[cold]
pub(crate) fn stopped_as_late() -> Failure {
    Failure::new(
        Code::UnknownOutcome,
        "the batch may have been delayed for longer than the cluster keeps request ids, so the \
         lines without a response were not run",
        "unless you have already sent these lines to another node, send them again",
    )
}

/// The state shared by all requests of one batch.
pub(super) struct Batch<B> {
    pub(super) executor: Arc<Executor<B>>,
    pub(super) access: Access,
    pub(super) options: BatchOptions,
    pub(super) output: Output,
    /// Limits the number of concurrent list requests.
    pub(super) lists: Semaphore,
    pub(super) detached: BatchCheck,
    window: Mutex<Window>,
    /// These three signals wake the input reader, the runner of deferred commands, and the response
    /// writer.
    pub(super) to_reader: Notify,
    pub(super) to_runner: Notify,
    pub(super) to_writer: Notify,
    /// Passes the results of requests from the node's event loop to the connection's thread, if the
    /// two run on different threads.
    mailbox: Option<Arc<Mailbox>>,
}

impl<B: Backend> Batch<B> {
    pub(super) fn new(
        executor: &Arc<Executor<B>>,
        access: &Access,
        options: BatchOptions,
        output: &Output,
    ) -> Arc<Batch<B>> {
        Arc::new(Batch {
            executor: Arc::clone(executor),
            access: access.clone(),
            options,
            output: output.clone(),
            lists: Semaphore::new(LISTS_MAX),
            detached: BatchCheck::default(),
            window: Mutex::new(Window {
                capacity: options.window,
                held: output.holder().hold(0),
                ..Window::default()
            }),
            to_reader: Notify::new(),
            to_runner: Notify::new(),
            to_writer: Notify::new(),
            mailbox: Mailbox::own(),
        })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Window> {
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the request on the next input line can start. If it cannot, `to_reader` is
    /// notified when the caller should check again.
    pub(super) fn may_begin(&self) -> bool {
        let window = &mut *self.lock();
        window.has_more = true;
        let bytes = window.line_bytes.max(window.unsent_bytes);
        window.entries.len() < window.capacity
            && !window.is_writing
            && window.deferred.is_none()
            && !load::is_full(bytes, self.output.holder())
    }

    /// Records that the input has ended and all lines have been started.
    pub(super) fn end_input(&self) {
        if !std::mem::replace(&mut self.lock().has_ended, true) {
            self.to_writer.notify_one();
        }
    }

    /// Starts a line's request. `has_more` says whether further lines may be waiting.
    pub(super) fn begin(self: &Arc<Self>, job: Job, has_more: bool) {
        let Job { id, request, read, bytes, input_failure } = job;
        let _held = (bytes > SMALL_BYTES).then(|| self.output.holder().hold(bytes));
        let enter = |call| {
            let is_done = false;
            let result = None;
            let size = Size::default();
            self.enter(Entry { id, is_done, result, read, bytes, size, _held, call }, has_more)
        };
        match request {
            Ok(ParsedCommand { verb: Verb::Data(args), timeout, .. }) if self.is_direct(&args) => {
                let name = data::name(&args.client_request);
                let writes = args.client_request.writes();
                let started = Instant::now();
                let overdue = started + timeout + GRACE;
                let ticket = enter(Some(Call { name, writes, started, overdue }));
                self.call(ticket, args, started + timeout);
            }
            Ok(line) => {
                let ticket = enter(None);
                self.lock().deferred = Some(Box::new(Deferred { ticket, line }));
                self.to_runner.notify_one();
            }
            Err(failure) => {
                let ticket = enter(None);
                if let Some(failure) = input_failure {
                    self.lock().stop(*failure);
                }
                self.complete(ticket, Err(failure));
            }
        }
    }

    /// Returns whether the node's event loop can produce the whole response to a request, so that
    /// the request needs no task.
    pub(super) fn is_direct(&self, args: &DataCommand) -> bool {
        match &args.client_request.request {
            // The response includes the key's lease, which only the node's current store can add.
            Request::Get { at, .. } => *at == At::Newest && self.executor.backend().has_store(),
            request => {
                args.listing().is_none()
                    && !remainder::may_be_partial(request)
                    && !data::needs_task(&self.access, &args.client_request)
            }
        }
    }

    /// Makes the batch exit with `failure` after its last response, unless it has failed before.
    pub(super) fn fail(&self, failure: Failure) {
        self.lock().failure.get_or_insert(failure);
    }

    /// Appends `entry` to the window, and returns its ticket.
    fn enter(&self, entry: Entry, has_more: bool) -> u64 {
        let window = &mut *self.lock();
        if entry.call.as_ref().is_some_and(|call| window.alarm.bring_forward(call.overdue)) {
            self.to_runner.notify_one();
        }
        window.has_more = has_more;
        window.line_bytes += entry.bytes;
        window.entries.push_back(entry);
        window.ticket + window.entries.len() as u64 - 1
    }

    /// Submits a request to the node's event loop.
    fn call(self: &Arc<Self>, ticket: u64, args: DataCommand, deadline: Instant) {
        let DataCommand { client_request: submitted, raw, .. } = args;
        // Use a weak reference, so that a pending request does not keep a disconnected client's
        // batch alive.
        let batch = Arc::downgrade(self);
        let request = submitted.request.clone();
        let may_detach = detached::needs_check(&submitted);
        self.executor.submit(&self.access, submitted, deadline, move |result| {
            let Some(batch) = batch.upgrade() else { return };
            let mailbox = batch.mailbox.clone().filter(|mailbox| !mailbox.is_own());
            let result = result.map(|response| CommandResult::of(request, response, raw));
            // Look up the key's lease at once, before the key can change. If the lease cannot be
            // determined, the result becomes `None`, and the read is repeated.
            let result = result.map(|answer| batch.executor.add_lease(answer)).transpose();
            let end = move || match result {
                Some(result) => {
                    if may_detach && let Ok(result) = &result {
                        batch.check_leases(result);
                    }
                    batch.complete(ticket, result);
                }
                None => batch.repeat(ticket),
            };
            match mailbox {
                Some(mailbox) => mailbox.post(Box::new(end)),
                None => end(),
            }
        });
    }

    /// Completes a read without a result, so that the writer runs it again.
    fn repeat(&self, ticket: u64) {
        let window = &mut *self.lock();
        let index = ticket.checked_sub(window.ticket);
        if let Some(entry) = index.and_then(|index| window.entries.get_mut(index as usize)) {
            entry.is_done = true;
            entry.call = None;
            self.to_writer.notify_one();
        }
    }

    /// Completes a request. Does nothing if the request has already timed out.
    pub(super) fn complete(&self, ticket: u64, result: Result<CommandResult, Failure>) {
        let window = &mut *self.lock();
        if let Err(Failure { reason: Some(Reason::Late), .. }) = &result {
            window.stop(stopped_as_late());
            self.to_writer.notify_one();
        }
        // A response may bypass the writer only if the writer has nothing else to do.
        let is_alone = window.entries.len() == 1
            && !(window.has_more || window.has_ended || window.is_writing);
        let index = ticket.checked_sub(window.ticket);
        let entry = index.and_then(|index| window.entries.get_mut(index as usize));
        let Some(entry) = entry.filter(|entry| !entry.is_done) else { return };
        entry.is_done = true;
        if let Some(call) = entry.call.take() {
            self.executor.count(call.name, call.started, result.as_ref().err());
        }

        let size = result.as_ref().map(Size::of_answer).unwrap_or_default();
        let encode = |out: &mut Vec<u8>| write_line(out, Some(&entry.id), result.as_ref());
        if is_alone && load::try_send(&self.output, RESPONSE_BYTES + size.total(), encode) {
            window.pop();
            return;
        }

        // A read's result may be dropped to save memory. The writer then repeats the read.
        let may_drop = entry.read.is_some() && self.options.window > 1;
        let is_dropped =
            may_drop && load::must_drop(size, window.unsent_bytes, self.output.holder());
        if !is_dropped {
            window.unsent_bytes += size.total();
            window.held.set(window.held.bytes() + size.own);
            entry.result = Some(result);
            entry.size = size;
        }
        if index == Some(0) {
            self.to_writer.notify_one();
        }
    }

    /// Fails the requests that the node's event loop has not completed in time, and schedules the
    /// next check.
    pub(super) fn fail_overdue(&self, now: Instant) {
        let late: Vec<(u64, bool)> = {
            let window = &mut *self.lock();
            let entries = (window.ticket..).zip(&window.entries);
            let calls = entries.filter_map(|(ticket, entry)| Some((ticket, entry.call.as_ref()?)));
            window
                .alarm
                .take_overdue(now, calls.map(|(ticket, it)| (it.overdue, (ticket, it.writes))))
        };
        for (ticket, writes) in late {
            self.complete(ticket, Err(data::no_response(writes)));
        }
    }
}
