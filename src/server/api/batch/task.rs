//! The asynchronous parts of `paxos batch`: running commands that take several steps, such as
//! lists, and writing the responses.

use super::window::{Batch, Deferred, Entry};
use crate::api::executor::GRACE;
use crate::api::load::size::{INLINE_REQUEST_BYTES_MAX, Size};
use crate::api::node::Backend;
use crate::api::{data, send};
use crate::transport::server::session::Gone;
use crate::wire::error::Failure;
use crate::wire::show::answer::{CommandResult, write_line};
use crate::wire::words::data_command::DataCommand;
use crate::wire::words::line::{self, ParsedCommand};
use crate::wire::words::request::Verb;
use futures::stream::{FuturesUnordered, StreamExt};
use std::convert::Infallible;
use std::time::{Duration, Instant};

/// Completed responses are combined into writes of about this many bytes.
const OUTPUT_BYTES: usize = 64 << 10;

impl<B: Backend> Batch<B> {
    /// Runs the commands that take several steps and therefore need an async task.
    ///
    /// This function also enforces the deadlines of the requests that were submitted directly to
    /// the node's event loop: an overdue request gets an error response. All of those requests
    /// share one timer.
    pub(super) async fn run_deferred(&self) -> Infallible {
        let mut running = FuturesUnordered::new();
        let mut timer = std::pin::pin!(tokio::time::sleep(GRACE));
        loop {
            let (deferred, alarm) = {
                let window = &mut *self.lock();
                (window.deferred.take(), window.alarm)
            };
            if let Some(Deferred { ticket, line, is_admitted }) = deferred.map(|it| *it) {
                let result = self.execute(Ok(line), is_admitted);
                running.push(async move { self.complete(ticket, result.await) });
                self.to_reader.notify_one();
            }
            let is_armed = alarm.arm(timer.as_mut());
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                () = &mut timer, if is_armed => self.fail_overdue(timer.deadline().into_std()),
                () = self.to_runner.notified() => {}
            }
        }
    }

    /// Writes responses in input order, until the input has ended and every response is written.
    pub(super) async fn write_responses(&self) -> Result<(), Gone> {
        while !self.lock().is_finished() {
            // This wait needs no timeout. Every request produces a response, at the latest an error
            // when its deadline has passed.
            self.to_writer.notified().await;
            self.lock().is_writing = true;
            let (mut out, next) = (Vec::new(), || self.lock().pop());
            while let Some(done) = next() {
                match &done.result {
                    Some(result) if !done.size.is_large() => {
                        write_line(&mut out, Some(&done.id), result.as_ref());
                    }
                    // The response is large, or was discarded to save memory.
                    _ => out = Box::pin(self.write_large(done, out)).await,
                }
                if out.len() >= OUTPUT_BYTES {
                    send(&self.output, std::mem::take(&mut out).into()).await?;
                }
            }
            send(&self.output, out.into()).await?;
            self.lock().is_writing = false;
            self.to_reader.notify_one();
        }
        Ok(())
    }

    async fn execute(
        &self,
        request: Result<ParsedCommand, Failure>,
        is_admitted: bool,
    ) -> Result<CommandResult, Failure> {
        let ParsedCommand { verb, timeout, .. } = request?;
        match verb {
            Verb::Data(args) if args.listing().is_some() => {
                Box::pin(self.list(args, timeout)).await
            }
            Verb::Data(args) if is_admitted => {
                Box::pin(self.executor.run_admitted(&self.access, args, Instant::now() + timeout))
                    .await
            }
            other => self.executor.run(&self.access, other, Instant::now() + timeout).await,
        }
    }

    async fn list(&self, args: DataCommand, timeout: Duration) -> Result<CommandResult, Failure> {
        let (executor, request) = (&self.executor, &args.client_request);
        executor.admit_counted(&self.access, request)?;
        let _permit = self.lists.acquire().await;
        let (started, deadline) = (Instant::now(), Instant::now() + timeout);
        // A list at a given revision is served as a single query, not page by page.
        if request.request.properties().scan().is_none() {
            return executor.run_admitted(&self.access, args, deadline).await;
        }
        let listed = executor.run_list(&self.access, request, deadline, self.output.holder()).await;
        executor.count(data::name(request), started, listed.as_ref().err());
        Ok(CommandResult::of(args.client_request.request, listed?, args.raw))
    }

    /// Appends a large response to `out`. It is formatted on a worker thread.
    ///
    /// `done` may be a read whose result was discarded to save memory. In that case, this function
    /// first executes the read again.
    async fn write_large(&self, done: Entry, mut out: Vec<u8>) -> Vec<u8> {
        let Entry { id, mut result, read, mut held, .. } = done;
        if let (None, Some(line)) = (&result, read) {
            let (timeout, bytes) = (self.options.timeout, line.len());
            let parse =
                move || line::parse_batch_entry(&line, timeout).expect("the line parsed before").1;
            let request = match bytes > INLINE_REQUEST_BYTES_MAX {
                true => self.executor.workers.run(self.access.tenant(), parse).await,
                false => parse(),
            };
            result = Some(self.execute(request, true).await);
            held = self.output.holder().hold(held.bytes() + size_of(&result).own);
        }
        let size = size_of(&result);
        let write = move || {
            result.inspect(|result| write_line(&mut out, Some(&id), result.as_ref()));
            out
        };
        if !size.is_large() {
            return write();
        }
        let _held = (held, self.output.holder().reserve(size.total()).await);
        self.executor.workers.run(self.access.tenant(), write).await
    }
}

fn size_of(result: &Option<Result<CommandResult, Failure>>) -> Size {
    result.iter().flatten().next().map(Size::of_answer).unwrap_or_default()
}
