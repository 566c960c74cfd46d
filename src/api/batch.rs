//! `paxos batch`: requests line by line, answers line by line, in the order of the lines.
//!
//! Up to `window` lines run at once. Memory is bounded whatever comes: by the window, by the bytes
//! of the lines in it, and by the longest line. Answers hold references into the store until they
//! are written, and become text one by one. Once those that wait are too large, the answer to a
//! read is dropped, and its line runs again when its turn to be written has come.

use super::access::Access;
use super::executor::Executor;
use super::load::size::{self, INLINE_REQUEST_BYTES_MAX, Size};
use super::load::{self, CHANNEL_BYTES_MAX, LISTS_MAX};
use super::node::Backend;
use super::{data, finish, send};
use crate::files::encoding::{self, Decoder};
use crate::transport::holdings::{Held, Holder};
use crate::transport::server::session::{Gone, Output, Stdin};
use crate::wire::error::{Code, Failure};
use crate::wire::show::answer::LineId;
use crate::wire::show::answer::{Answer, write_line};
use crate::wire::words::data_words::DataWords;
use crate::wire::words::line::{self, Line};
use crate::wire::words::request::{self, LINE_BYTES_MAX, Verb};
use futures::{Stream, StreamExt, stream};
use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Permits are counted in pieces of this size, because there are fewer of them than bytes.
const PERMIT_BYTES: usize = 1024;

/// A line or an answer up to this size is bounded by the window alone.
const SMALL_BYTES: usize = 1024;

/// Answers that are ready go out together, up to about this many bytes.
const OUTPUT_BYTES: usize = 64 << 10;

/// How many ready answers are taken at a time.
const READY_MAX: usize = 128;

/// How the lines of a batch are taken.
#[derive(Debug, Clone, Copy)]
pub(super) struct Way {
    /// How many may run at once.
    pub(super) window: usize,
    /// As bytes, and not as text.
    pub(super) raw: bool,
    /// What a line gets that names no timeout of its own.
    pub(super) timeout: Duration,
}

/// Serves a batch to the end of its input.
pub(super) async fn serve<B: Backend>(
    executor: &Arc<Executor<B>>,
    access: &Access,
    way: Way,
    stdin: Stdin,
    output: Output,
) {
    let started = Instant::now();
    let batch = Batch {
        executor,
        access,
        way,
        output: &output,
        room: Arc::new(Semaphore::new(CHANNEL_BYTES_MAX / PERMIT_BYTES)),
        lists: Semaphore::new(LISTS_MAX),
        unsent_bytes: AtomicUsize::new(0),
        is_blocked: AtomicBool::new(false),
    };
    let served = tokio::select! {
        biased;
        () = output.gone() => None,
        served = batch.run(stdin) => Some(served),
    };
    executor.count("batch", started, None);
    match served {
        Some(Ok(())) => finish(output, 0).await,
        Some(Err(Gone)) => {}
        None => finish(output, Code::Interrupted.exit()).await,
    }
}

/// What the lines of one batch share.
struct Batch<'a, B> {
    executor: &'a Arc<Executor<B>>,
    access: &'a Access,
    way: Way,
    output: &'a Output,
    /// For the lines whose answers are not written yet.
    room: Arc<Semaphore>,
    lists: Semaphore,
    /// The answers that wait to be written, but for small ones.
    unsent_bytes: AtomicUsize,
    /// No line begins while an answer waits for the client or for another thread.
    is_blocked: AtomicBool,
}

/// A line that has run.
struct Done {
    id: LineId,
    /// None if the answer was dropped.
    result: Option<Result<Answer, Failure>>,
    /// The line, if it only reads.
    read: Option<Vec<u8>>,
    size: Size,
    held: Held,
    _room: OwnedSemaphorePermit,
}

impl<B: Backend> Batch<'_, B> {
    fn holder(&self) -> &Holder {
        self.output.holder()
    }

    fn is_full(&self) -> bool {
        load::is_full(self.unsent_bytes.load(Relaxed), self.holder())
    }

    async fn run(&self, stdin: Stdin) -> Result<(), Gone> {
        let lines = Lines::new(stdin, self.way.raw, self.holder().clone());
        let mut jobs = pin!(stream::unfold(lines, |mut lines| async move {
            Some((self.next_job(&mut lines).await?, lines))
        }));
        // This needs no waker: the stream is polled again after each answer that is written.
        let jobs = stream::poll_fn(|context| {
            let may_begin = !self.is_blocked.load(Relaxed) && !self.is_full();
            if may_begin { jobs.as_mut().poll_next(context) } else { Poll::Pending }
        });
        let answers = jobs.map(|(job, room)| self.run_job(job, room)).buffered(self.way.window);
        let mut answers = pin!(answers.ready_chunks(READY_MAX).fuse());
        let mut out = Vec::new();
        while let Some(first) = answers.next().await {
            let mut ready = VecDeque::from(first);
            while let Some(done) = ready.pop_front() {
                if done.size.total() > 0 {
                    self.unsent_bytes.fetch_sub(done.size.total(), Relaxed);
                }
                match &done.result {
                    Some(result) if !done.size.is_large() => {
                        write_line(&mut out, Some(&done.id), result.as_ref());
                    }
                    _ => {
                        let writing = Box::pin(self.write_large(done, std::mem::take(&mut out)));
                        out = self.blocked(writing, answers.as_mut(), &mut ready).await;
                    }
                }
                if out.len() >= OUTPUT_BYTES || ready.is_empty() {
                    let sending = send(self.output, std::mem::take(&mut out).into());
                    self.blocked(sending, answers.as_mut(), &mut ready).await?;
                }
            }
        }
        Ok(())
    }

    /// Waits for `work`. The lines that run go on meanwhile, so that their answers are counted.
    async fn blocked<T>(
        &self,
        work: impl Future<Output = T>,
        mut answers: Pin<&mut impl Stream<Item = Vec<Done>>>,
        ready: &mut VecDeque<Done>,
    ) -> T {
        let mut work = pin!(work);
        self.is_blocked.store(true, Relaxed);
        let result = std::future::poll_fn(|context| {
            let polled = work.as_mut().poll(context);
            while polled.is_pending()
                && let Poll::Ready(Some(more)) = answers.as_mut().poll_next(context)
            {
                ready.extend(more);
            }
            polled
        });
        let result = result.await;
        self.is_blocked.store(false, Relaxed);
        result
    }

    /// The next line that wants an answer, once there is room for it among those that run.
    async fn next_job(&self, lines: &mut Lines) -> Option<(Job, OwnedSemaphorePermit)> {
        let mut job = loop {
            // The driver may share this thread, and buffered lines come without a wait.
            tokio::task::coop::consume_budget().await;
            let line = lines.next().await?;
            let job = match line.bytes.len() > INLINE_REQUEST_BYTES_MAX {
                true => Box::pin(self.parse_large(line)).await,
                false => Job::new(line, self.way),
            };
            if let Some(job) = job {
                break job;
            }
        };
        if job.bytes > SMALL_BYTES {
            job.held = self.holder().hold(job.bytes);
        }
        // While memory is tight, fewer lines fit.
        let share =
            if load::is_full(job.bytes, self.holder()) { CHANNEL_BYTES_MAX } else { job.bytes };
        let permits = u32::try_from(share.div_ceil(PERMIT_BYTES).max(1)).expect("it is bounded");
        // The lines before it end by their deadlines, and their answers are taken or given up.
        let room = Arc::clone(&self.room).acquire_many_owned(permits).await;
        Some((job, room.expect("the semaphore is never closed")))
    }

    /// Parses and admits a line on another thread.
    async fn parse_large(&self, line: InputLine) -> Option<Job> {
        let (executor, access, way) = (Arc::clone(self.executor), self.access.clone(), self.way);
        let _held = self.holder().hold(line.bytes.len());
        let parse = move || {
            let mut job = Job::new(line, way)?;
            if let Ok(Line { verb: Verb::Data(words), .. }) = &job.request {
                match executor.admit_counted(&access, &words.asked) {
                    Ok(()) => job.is_admitted = true,
                    Err(failure) => job.request = Err(failure),
                }
            }
            Some(job)
        };
        self.executor.turns.run(self.access.name(), parse).await
    }

    async fn run_job(&self, job: Job, room: OwnedSemaphorePermit) -> Done {
        let Job { id, request, is_admitted, read, mut held, .. } = job;
        let mut result = Some(self.execute(request, is_admitted).await);
        let mut size = size_of(&result);
        if size.total() <= SMALL_BYTES {
            size = Size::default();
        } else if read.is_some() && self.way.window > 1 && self.is_full() {
            (result, size) = (None, Size::default());
        } else {
            self.unsent_bytes.fetch_add(size.total(), Relaxed);
            held = self.holder().hold(held.bytes() + size.own);
        }
        Done { id, result, read, size, held, _room: room }
    }

    async fn execute(
        &self,
        request: Result<Line, Failure>,
        is_admitted: bool,
    ) -> Result<Answer, Failure> {
        let Line { verb, timeout, .. } = request?;
        match verb {
            Verb::Data(words) if words.listing().is_some() => {
                Box::pin(self.list(words, timeout)).await
            }
            Verb::Data(words) if is_admitted => {
                Box::pin(self.executor.run_admitted(self.access, words, Instant::now() + timeout))
                    .await
            }
            other => self.executor.run(self.access, other, Instant::now() + timeout).await,
        }
    }

    async fn list(&self, words: DataWords, timeout: Duration) -> Result<Answer, Failure> {
        let (executor, asked) = (self.executor, &words.asked);
        executor.admit_counted(self.access, asked)?;
        let _turn = self.lists.acquire().await;
        let (started, deadline) = (Instant::now(), Instant::now() + timeout);
        if asked.request.facts().scan().is_none() {
            return executor.run_admitted(self.access, words, deadline).await;
        }
        let listed = executor.run_list(self.access, asked, deadline, self.holder()).await;
        executor.count(data::name(asked), started, listed.as_ref().err());
        Ok(Answer::of(words.asked.request, listed?, words.raw))
    }

    /// Appends an answer that is large, or was dropped.
    async fn write_large(&self, done: Done, mut out: Vec<u8>) -> Vec<u8> {
        let Done { id, mut result, read, mut held, .. } = done;
        if let (None, Some(line)) = (&result, read) {
            let (timeout, bytes) = (self.way.timeout, line.len());
            let parse = move || line::of_batch(&line, timeout).expect("it was parsed before").1;
            let request = match bytes > INLINE_REQUEST_BYTES_MAX {
                true => self.executor.turns.run(self.access.name(), parse).await,
                false => parse(),
            };
            result = Some(self.execute(request, true).await);
            held = self.holder().hold(held.bytes() + size_of(&result).own);
        }
        let size = size_of(&result);
        let write = move || {
            result.inspect(|result| write_line(&mut out, Some(&id), result.as_ref()));
            out
        };
        if !size.is_large() {
            return write();
        }
        let _held = (held, self.holder().reserve(size.total()).await);
        self.executor.turns.run(self.access.name(), write).await
    }
}

fn size_of(result: &Option<Result<Answer, Failure>>) -> Size {
    result.iter().flatten().next().map(Size::of_answer).unwrap_or_default()
}

/// One line that wants an answer.
struct Job {
    id: LineId,
    request: Result<Line, Failure>,
    /// Its limits and rights are checked.
    is_admitted: bool,
    /// The line, if it only reads.
    read: Option<Vec<u8>>,
    /// Its memory.
    bytes: usize,
    held: Held,
}

impl Job {
    /// None for lines that want no answer.
    fn new(line: InputLine, way: Way) -> Option<Job> {
        let number = LineId::Number(line.number);
        if line.is_cut {
            let id = request::split_id(&line.bytes).ok().and_then(|(id, _)| id);
            let id = id.map_or(number, LineId::Given);
            let message = format!("the line has more than {LINE_BYTES_MAX} bytes");
            let hint = "put values of that size one by one: paxos put KEY - < FILE";
            return Some(Job::of(id, Err(Failure::new(Code::TooLarge, message, hint)), line.bytes));
        }
        let (id, request) = line::of_batch(&line.bytes, way.timeout)?;
        let request = match encoding::check(&line.bytes, line.number) {
            Err(error) if line.is_text && !way.raw => {
                let message = format!(
                    "{error}; the input counts as text, for it is UTF-16 or begins with a \
                     byte-order mark"
                );
                let hint = "save the file as UTF-8, or send its bytes as they are: \
                            paxos batch --raw";
                Err(Failure::usage(message, hint))
            }
            _ => request,
        };
        Some(Job::of(id.map_or(number, LineId::Given), request, line.bytes))
    }

    fn of(id: LineId, request: Result<Line, Failure>, line: Vec<u8>) -> Job {
        let (parts, is_read) = match request.as_ref().map(|request| &request.verb) {
            Ok(Verb::Data(words)) => (size::of_parts(&words.asked.request), !words.asked.writes()),
            Ok(Verb::Status | Verb::Metrics(_) | Verb::Logs(_)) => (0, true),
            _ => (0, false),
        };
        let (bytes, read) = (line.len() + parts, is_read.then_some(line));
        Job { id, request, is_admitted: false, read, bytes, held: Held::default() }
    }
}

/// A line of input.
#[derive(Debug, PartialEq, Eq)]
struct InputLine {
    /// From 1.
    number: u64,
    /// Without the line feed; the beginning only, if it was too long.
    bytes: Vec<u8>,
    is_cut: bool,
    /// Whether the input shows that it is text. Otherwise a line may hold any bytes, as it could in
    /// the first release.
    is_text: bool,
}

/// Cuts input into lines, and long lines off.
struct Lines {
    stdin: Stdin,
    decoder: Decoder,
    buffer: Vec<u8>,
    /// Bytes at the front of the buffer that belong to lines already given.
    given: usize,
    /// Where to look for the next line feed; no byte is looked at twice.
    searched: usize,
    number: u64,
    ended: bool,
    holder: Holder,
    /// The memory of the buffer, while it is large.
    held: Option<Held>,
}

/// Of a line that is too long this much is kept: enough for its ID.
const HEAD_BYTES: usize = 256;

impl Lines {
    fn new(stdin: Stdin, raw: bool, holder: Holder) -> Lines {
        let decoder = if raw { Decoder::of_bytes() } else { Decoder::default() };
        let buffer = Vec::new();
        Lines {
            stdin,
            decoder,
            buffer,
            given: 0,
            searched: 0,
            number: 0,
            ended: false,
            holder,
            held: None,
        }
    }

    /// The next line; a last one without a line feed counts.
    async fn next(&mut self) -> Option<InputLine> {
        loop {
            if let Some(line) = self.cut() {
                return Some(line);
            }
            if self.buffer.len() - self.given > LINE_BYTES_MAX {
                return Some(self.skip().await);
            }
            if self.ended {
                let rest = self.buffer.split_off(self.given);
                self.buffer.clear();
                (self.given, self.searched) = (0, 0);
                return (!rest.is_empty()).then(|| self.line(rest, false));
            }
            self.fill().await;
        }
    }

    fn line(&mut self, bytes: Vec<u8>, is_cut: bool) -> InputLine {
        self.number += 1;
        InputLine { number: self.number, bytes, is_cut, is_text: self.decoder.is_text() }
    }

    /// The first whole line in the buffer.
    fn cut(&mut self) -> Option<InputLine> {
        let found = self.buffer[self.searched..].iter().position(|&byte| byte == b'\n');
        let Some(end) = found.map(|at| self.searched + at) else {
            self.searched = self.buffer.len();
            return None;
        };
        let is_cut = end - self.given > LINE_BYTES_MAX;
        let kept = if is_cut { self.given + HEAD_BYTES } else { end };
        let bytes = self.buffer[self.given..kept].to_vec();
        self.given = end + 1;
        self.searched = self.given;
        Some(self.line(bytes, is_cut))
    }

    async fn fill(&mut self) {
        self.buffer.drain(..self.given);
        self.searched -= self.given;
        self.given = 0;
        if self.buffer.len() <= INLINE_REQUEST_BYTES_MAX {
            if self.held.take().is_some() {
                self.buffer.shrink_to_fit();
            }
        } else if self.held.is_none() {
            self.held = Some(self.holder.reserve(LINE_BYTES_MAX).await);
        }
        // A client may pause between two lines as long as it likes; when it is gone, input ends.
        match self.stdin.next().await {
            Some(piece) => self.decoder.push(&piece, &mut self.buffer),
            None => {
                self.decoder.end(&mut self.buffer);
                self.ended = true;
            }
        }
    }

    /// Keeps the beginning of a line that is too long, and throws the rest of it away as it comes.
    async fn skip(&mut self) -> InputLine {
        let head = self.buffer[self.given..self.given + HEAD_BYTES].to_vec();
        self.buffer.clear();
        (self.given, self.searched) = (0, 0);
        while let Some(piece) = self.stdin.next().await {
            self.decoder.push(&piece, &mut self.buffer);
            if let Some(end) = self.buffer.iter().position(|&byte| byte == b'\n') {
                self.buffer.drain(..=end);
                return self.line(head, true);
            }
            self.buffer.clear();
        }
        self.ended = true;
        self.line(head, true)
    }
}
