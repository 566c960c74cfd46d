//! Reads the lines of a batch from the sidecar's socket, within the memory limit for requests.

use crate::api::batch::job::{BatchOptions, Job};
use crate::api::batch::lines::Lines;
use crate::network::server::session::{Output, Stdin};
use crate::tenants::memory::{Account, BODY_WAIT_MAX, Charge, SMALL_BYTES};
use paxos_ssh_interface::command::words::request::LINE_BYTES_MAX;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::Arc;

/// A parsed line, with the memory that it occupies if it is large.
pub(super) type Line = (Job, Option<Charge>);

pub(super) struct Input<'a> {
    stdin: Stdin,
    output: &'a Output,
    options: BatchOptions,
    memory: &'a Arc<Account>,
    lines: Lines,
    /// The memory for a long line that is still arriving.
    reserved: Option<Charge>,
    /// Whether a line has ended the batch.
    has_failed: bool,
}

impl<'a> Input<'a> {
    pub(super) fn new(
        stdin: Stdin,
        output: &'a Output,
        options: BatchOptions,
        memory: &'a Arc<Account>,
    ) -> Input<'a> {
        let lines = Lines::new(options.raw);
        Input { stdin, output, options, memory, lines, reserved: None, has_failed: false }
    }

    /// Returns the next line that needs a response, or `None` at the end of the input.
    pub(super) async fn next(&mut self) -> Result<Option<Line>, Failure> {
        while !self.has_failed {
            let Some(line) = self.lines.next() else {
                if self.lines.has_ended {
                    break;
                }
                self.receive().await?;
                continue;
            };
            let mut charge = self.reserved.take();
            if charge.is_some() {
                self.lines.shrink();
            }
            // The node checks the limits and permissions when it gets the request.
            let Some(job) = Job::parse(line, self.options, |_| Ok(())) else { continue };
            match &mut charge {
                Some(charge) => charge.set(job.bytes),
                None if job.bytes > SMALL_BYTES => charge = Some(self.reserve(job.bytes).await?),
                None => {}
            }
            self.has_failed = job.input_failure.is_some();
            return Ok(Some((job, charge)));
        }
        Ok(None)
    }

    async fn receive(&mut self) -> Result<(), Failure> {
        if self.reserved.is_none() && self.lines.waiting_bytes() > SMALL_BYTES {
            self.reserved = Some(self.reserve(LINE_BYTES_MAX).await?);
        }
        let chunk = match &self.reserved {
            Some(held) => held.unless_stalled(self.stdin.next()).await.ok_or_else(no_memory)?,
            None => self.stdin.next().await,
        };
        match chunk {
            Some(chunk) => self.lines.push(&chunk),
            // The last line of a client that has disconnected may have been cut off.
            None if self.output.is_closed() => self.has_failed = true,
            None => self.lines.end(),
        }
        Ok(())
    }

    async fn reserve(&self, bytes: usize) -> Result<Charge, Failure> {
        self.memory.reserve(bytes, BODY_WAIT_MAX).await.map_err(|_busy| no_memory())
    }
}

/// The code is not `busy`, which would mean that the batch has changed nothing.
fn no_memory() -> Failure {
    Failure::new(
        Code::UnknownOutcome,
        "other requests need the sidecar's memory, so the lines without a response were not run",
        "send these lines again, without a pause within a long line",
    )
}
