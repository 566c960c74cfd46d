//! Reads the input of `paxos batch`, in which each line is one request.
//!
//! Only a limited number of requests (the window) may be in progress at once. The reader starts
//! each request as soon as the window has capacity for it.

use super::job::Job;
use super::lines::{InputLine, Lines};
use super::window::Batch;
use crate::api::load::size::INLINE_REQUEST_BYTES_MAX;
use crate::api::node::Backend;
use crate::network::server::session::Stdin;
use crate::tenants::memory::Charge;
use paxos_ssh_interface::command::words::request::LINE_BYTES_MAX;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// How many requests the reader starts before it yields to other tasks. The node's event loop may
/// run on the same thread, and a long input must not starve that loop.
const BURST_LINES_MAX: usize = 128;

struct Input<B> {
    batch: Arc<Batch<B>>,
    lines: Lines,
    /// The number of lines processed since the reader last yielded.
    burst_lines: usize,
    /// A large line that must be parsed on a worker thread. The following lines are not processed
    /// until this line's request has started.
    large: Option<InputLine>,
    /// Whether such a large line is waiting for a worker thread, or is being parsed there.
    is_parsing: bool,
    /// The memory reserved for a long line that is still arriving.
    reserved: Option<Charge>,
}

/// What the reader does next.
enum Next {
    Parse(InputLine),
    /// Reserves memory for a long line before accepting more input.
    Reserve,
    Wait,
}

impl<B: Backend> Input<B> {
    fn is_long(&self) -> bool {
        self.lines.waiting_bytes() > INLINE_REQUEST_BYTES_MAX
    }

    /// Returns whether a long line is arriving for which no memory has been reserved yet.
    fn lacks_memory(&self) -> bool {
        self.is_long() && !self.lines.has_line() && self.reserved.is_none()
    }

    /// Consumes a chunk of input completely or not at all, and returns the number of bytes
    /// consumed.
    fn take(&mut self, chunk: &[u8]) -> usize {
        if self.lines.has_line() || self.is_parsing || self.lacks_memory() {
            return 0;
        }
        self.lines.push(chunk);
        self.begin_lines();
        chunk.len()
    }

    /// Starts the requests of the buffered lines, as far as the window allows.
    fn begin_lines(&mut self) {
        while !self.is_parsing && self.lines.has_line() && self.batch.may_begin() {
            if self.burst_lines == BURST_LINES_MAX {
                self.batch.to_reader.notify_one();
                break;
            }
            self.burst_lines += 1;
            let line = self.lines.next().expect("a complete line is buffered");
            if line.bytes.len() > INLINE_REQUEST_BYTES_MAX {
                self.large = Some(line);
                self.is_parsing = true;
                self.batch.to_reader.notify_one();
            } else if let Some(job) =
                Job::new(line, self.batch.options, &self.batch.executor, &self.batch.access)
            {
                self.batch.begin(job, self.lines.has_line());
            }
        }
        // Release the memory that was reserved for a long line.
        if !self.is_long() && self.reserved.take().is_some() {
            self.lines.shrink();
        }
    }

    fn next(&mut self, has_ended: bool) -> Next {
        if has_ended && !self.lines.has_ended {
            self.lines.end();
            self.begin_lines();
        }
        if let Some(line) = self.large.take() {
            return Next::Parse(line);
        }
        if has_ended && !self.lines.has_line() {
            self.batch.end_input();
        }
        if self.lacks_memory() { Next::Reserve } else { Next::Wait }
    }
}

fn lock<B>(input: &Mutex<Input<B>>) -> MutexGuard<'_, Input<B>> {
    input.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Feeds standard input to the batch, and resumes reading after backpressure. Runs until the future
/// is dropped.
pub(super) async fn read<B: Backend>(batch: &Arc<Batch<B>>, stdin: Stdin) -> ! {
    let input = Input {
        batch: Arc::clone(batch),
        lines: Lines::new(batch.options.raw),
        burst_lines: 0,
        large: None,
        is_parsing: false,
        reserved: None,
    };
    let input = Arc::new(Mutex::new(input));
    let consumer = Arc::clone(&input);
    // The connection's task passes each chunk straight to `take`. The loop below handles only what
    // that task cannot: large lines, memory reservations, backpressure and EOF.
    stdin.divert(move |chunk| lock(&consumer).take(chunk));
    loop {
        lock(&input).begin_lines();
        // If the client has disconnected, do not treat that as a normal end of input. Doing so
        // would execute the last line, which may be truncated.
        let has_ended = stdin.resume() && !batch.output.is_closed();
        let next = lock(&input).next(has_ended);
        match next {
            Next::Parse(line) => {
                if let Some(job) = parse_large(batch, line).await {
                    batch.begin(job, true);
                }
                lock(&input).is_parsing = false;
            }
            Next::Reserve => {
                let reserved = batch.output.holder().reserve(LINE_BYTES_MAX).await;
                lock(&input).reserved = Some(reserved);
            }
            Next::Wait => {
                tokio::task::yield_now().await;
                lock(&input).burst_lines = 0;
                // There is no timeout, because a client may pause indefinitely between lines.
                tokio::select! {
                    () = stdin.changed() => {}
                    () = batch.to_reader.notified() => {}
                }
            }
        }
    }
}

/// Parses and checks a large line on a worker thread.
async fn parse_large<B: Backend>(batch: &Batch<B>, line: InputLine) -> Option<Job> {
    let executor = Arc::clone(&batch.executor);
    let access = batch.access.clone();
    let options = batch.options;
    let _held = batch.output.holder().hold(line.bytes.len());
    let parse = move || Job::new(line, options, &executor, &access);
    batch.executor.workers.run(batch.access.tenant(), parse).await
}
