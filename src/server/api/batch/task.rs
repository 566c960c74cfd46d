//! The asynchronous parts of `paxos batch`: running commands that take several steps, such as
//! lists, and writing the responses.

use super::window::{Batch, Deferred, Entry};
use crate::api::command::CommandError;
use crate::api::exec::get_with_lease;
use crate::api::executor::GRACE;
use crate::api::list::pages::{self, ListPrinter};
use crate::api::load::OUTPUT_BYTES;
use crate::api::load::size::{INLINE_REQUEST_BYTES_MAX, Size};
use crate::api::node::Backend;
use crate::api::recipes::RecipeClient;
use crate::api::{data, list, send, send_stderr};
use crate::network::server::session::Gone;
use futures::stream::{FuturesUnordered, StreamExt};
use paxos_ssh_interface::command::show::answer::{CommandResult, Page, write_line};
use paxos_ssh_interface::command::words::data_command::DataCommand;
use paxos_ssh_interface::command::words::line::{self, ParsedCommand};
use paxos_ssh_interface::command::words::request::Verb;
use paxos_ssh_interface::recipes::detached;
use paxos_ssh_interface::wire::client_request::{Request, Scan};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::{Duration, Instant};

impl<B: Backend> Batch<B> {
    /// Runs the commands that take several steps and therefore need an async task.
    ///
    /// This function also enforces the deadlines of the requests that were submitted directly to
    /// the node's event loop: an overdue request gets an error response. All of those requests
    /// share one timer.
    pub(super) async fn run_deferred(&self) -> ! {
        let mut running = FuturesUnordered::new();
        let mut timer = std::pin::pin!(tokio::time::sleep(GRACE));
        loop {
            let (deferred, alarm) = {
                let window = &mut *self.lock();
                (window.deferred.take(), window.alarm)
            };
            if let Some(Deferred { ticket, line }) = deferred.map(|it| *it) {
                let result = self.execute(Ok(line));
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
            let mut out = Vec::new();
            let next = || self.lock().pop();
            while let Some(done) = next() {
                match &done.result {
                    Some(result) if !done.size.is_large() => {
                        write_line(&mut out, Some(&done.id), result.as_ref());
                    }
                    // The response is large, or was discarded to save memory.
                    _ => out = Box::pin(self.write_large(done, out)).await?,
                }
                if out.len() >= OUTPUT_BYTES {
                    send(&self.output, std::mem::take(&mut out).into()).await?;
                }
            }
            send(&self.output, out.into()).await?;
            self.lock().is_writing = false;
            self.to_reader.notify_one();
        }
        self.detached.end();
        Ok(())
    }

    /// Notes the result of a write that may have made a key with a lease permanent.
    pub(super) fn check_leases(&self, result: &CommandResult) {
        // Looking at this node's own history is much cheaper than the check, which is a request.
        if let CommandResult::Written { revision, .. } = result
            && self.executor.backend().has_kept_leases(*revision)
        {
            return;
        }
        self.detached.add(result);
    }

    /// Warns about puts that have made a key with a lease permanent, until the batch has ended.
    pub(super) async fn write_warnings(&self) -> Result<(), Gone> {
        let node = RecipeClient::new(&self.executor, &self.access, self.options.timeout);
        while let Some(warning) = self.detached.next_warning(&node).await {
            send_stderr(&self.output, warning.into()).await?;
        }
        Ok(())
    }

    async fn execute(
        &self,
        request: Result<ParsedCommand, Failure>,
    ) -> Result<CommandResult, Failure> {
        let ParsedCommand { verb, timeout, .. } = request?;
        match verb {
            Verb::Data(args) if args.listing().is_some() => {
                Box::pin(self.list(args, timeout)).await
            }
            Verb::Data(args) if matches!(args.client_request.request, Request::Get { .. }) => {
                Box::pin(self.get(args, timeout)).await
            }
            Verb::Data(args) => {
                let may_detach = detached::needs_check(&args.client_request);
                let deadline = Instant::now() + timeout;
                let result =
                    Box::pin(self.executor.run_admitted(&self.access, args, deadline)).await?;
                if may_detach {
                    self.check_leases(&result);
                }
                Ok(result)
            }
            other => self.executor.run(&self.access, other, Instant::now() + timeout).await,
        }
    }

    /// Reads a key together with its lease. Tries a plain read first, and falls back to
    /// `get_with_lease` if this node's own store cannot supply the lease.
    async fn get(&self, args: DataCommand, timeout: Duration) -> Result<CommandResult, Failure> {
        let executor = &*self.executor;
        let request = args.client_request.clone();
        if self.is_direct(&args) {
            let result = executor.run(&self.access, Verb::Data(args), Instant::now() + timeout);
            if let Some(result) = executor.add_lease(result.await?) {
                return Ok(result);
            }
        }
        get_with_lease(&RecipeClient::new(executor, &self.access, timeout), &request).await
    }

    /// Reads as much of a list as fits in memory. [`Batch::continue_list`] writes the rest.
    async fn list(&self, args: DataCommand, timeout: Duration) -> Result<CommandResult, Failure> {
        let executor = &*self.executor;
        let request = &args.client_request;
        let _permit = self.lists.acquire().await;
        let started = Instant::now();
        let scan = args.listing().expect("the request is a list").clone();
        let node = RecipeClient::new(executor, &self.access, timeout);
        let listed = match list::open(executor, &self.access, scan, started + timeout).await {
            Ok(listing) => listing.collect(Some(self.output.holder()), Some(&node)).await,
            Err(failure) => Err(failure),
        };
        executor.count(data::name(request), started, listed.as_ref().err());
        listed.map(|(page, leases)| CommandResult::Listed(page, leases))
    }

    /// Parses the input line of a read again, in order to repeat or continue the read.
    async fn parse_again(&self, line: Vec<u8>) -> Result<ParsedCommand, Failure> {
        let timeout = self.options.timeout;
        let bytes = line.len();
        let parse =
            move || line::parse_batch_entry(&line, timeout).expect("the line parsed before").1;
        match bytes > INLINE_REQUEST_BYTES_MAX {
            true => self.executor.workers.run(self.access.tenant(), parse).await,
            false => parse(),
        }
    }

    /// Appends a large response to `out`. It is formatted on a worker thread.
    ///
    /// `done` may be a read whose result was discarded to save memory. In that case, this function
    /// first executes the read again.
    async fn write_large(&self, done: Entry, mut out: Vec<u8>) -> Result<Vec<u8>, Gone> {
        let Entry { id, mut result, read, .. } = done;
        if let (None, Some(line)) = (&result, &read) {
            let request = self.parse_again(line.clone()).await;
            result = Some(self.execute(request).await);
        }
        let size = size_of(&result);
        let held = self.output.holder().hold(size.own);
        let rest = match (&result, read) {
            (Some(Ok(CommandResult::Listed(page, _))), Some(line)) if page.more => {
                self.parse_again(line).await.ok().and_then(|command| rest_of(&command, page))
            }
            _ => None,
        };
        let write = move || {
            result.inspect(|result| write_line(&mut out, Some(&id), result.as_ref()));
            out
        };
        let out = if size.is_large() {
            let _held = (held, self.output.holder().reserve(size.total()).await);
            self.executor.workers.run(self.access.tenant(), write).await
        } else {
            write()
        };
        match rest {
            Some((scan, timeout)) => self.continue_list(out, scan, timeout).await,
            None => Ok(out),
        }
    }

    /// Streams the rest of the list with which `out` ends, as a part of the same response. If that
    /// fails, the response ends after the keys so far, and the batch exits with the error.
    async fn continue_list(
        &self,
        mut out: Vec<u8>,
        scan: Scan,
        timeout: Duration,
    ) -> Result<Vec<u8>, Gone> {
        const PARTIAL_END: &[u8] = b"],\"more\":true}\n";
        assert!(out.ends_with(PARTIAL_END), "the output ends with a partial list");
        out.truncate(out.len() - PARTIAL_END.len());
        send(&self.output, out.into()).await?;
        let executor = &*self.executor;
        let node = RecipeClient::new(executor, &self.access, timeout);
        let streaming = async {
            let listing =
                list::open(executor, &self.access, scan, Instant::now() + timeout).await?;
            listing.stream(&node, &mut ListPrinter::continuing_json(), &self.output).await
        };
        let failure = match streaming.await {
            Ok(()) => return Ok(Vec::new()),
            Err(CommandError::Failed(failure, _)) => failure,
            Err(CommandError::Interrupted | CommandError::Disconnected) => return Err(Gone),
        };
        let message = format!("a list is incomplete: {}", failure.message);
        let hint = "list again, or continue after its last key with --after";
        // The list's own code could mean that nothing was changed, but other lines may write.
        self.fail(Failure::new(Code::Internal, message, hint));
        Ok(PARTIAL_END.to_vec())
    }
}

/// Returns the request for the keys of a list that follow `page`, and its timeout. Returns `None`
/// if the page has reached the command's own limit.
fn rest_of(command: &ParsedCommand, page: &Page) -> Option<(Scan, Duration)> {
    let Verb::Data(args) = &command.verb else { return None };
    Some((pages::rest_of(args.listing()?, page)?, command.timeout))
}

fn size_of(result: &Option<Result<CommandResult, Failure>>) -> Size {
    match result {
        Some(Ok(answer)) => Size::of_answer(answer),
        Some(Err(_)) | None => Size::default(),
    }
}
