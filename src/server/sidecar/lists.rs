//! Serves `paxos list` on the sidecar's local socket, with the same output as a node.
//!
//! The sidecar reads the keys page by page at a fixed revision, and fetches a page only after the
//! client has read the previous one. It does not simply forward the command to a node, because that
//! would provide no backpressure: the node would send the whole list to the sidecar regardless of
//! how fast the client reads.

use super::budget::{AS_TEXT, Budget, Prepaid, RequestLimits};
use super::cluster::Cluster;
use crate::api::command::CommandError;
use crate::api::list::wildcard_note;
use crate::api::{send_all, send_failure, send_stderr};
use crate::network::server::session::Output;
use crate::tenants::memory::{Account, ResponseBuffer};
use bytes::Bytes;
use paxos_ssh_interface::command::show::answer::{Page, write_record_with_lease, write_row};
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::recipes::key_leases::{self, KeyLeases};
use paxos_ssh_interface::wire::client_request::{At, Consistency, Request, Response, Scan};
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_interface::wire::rpc::mismatch;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of keys per page. A byte limit alone is not enough, because each key has a
/// fixed memory overhead that can far exceed its length.
const PAGE_KEYS: u64 = 8192;

/// A `list` command in progress.
pub(super) struct Listing<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) budget: &'a Budget,
    /// Tracks and limits the memory used by output that the client has not read yet.
    pub(super) unread: &'a Arc<Account>,
    /// The range that remains to be listed.
    pub(super) scan: Scan,
    pub(super) format: Format,
}

impl Listing<'_> {
    /// Writes the list to `output`. Returns the exit status. `timeout` applies to each page.
    pub(super) async fn stream(
        mut self,
        timeout: Duration,
        output: &Output,
    ) -> Result<u8, CommandError> {
        let note = wildcard_note(&self.scan, self.format);
        let mut page = self.next(RequestLimits::of_call(timeout, AS_TEXT), true).await?;
        if let Some(note) = note
            && page.0.iter().all(Bytes::is_empty)
        {
            send_stderr(output, note).await?;
        }
        loop {
            let (chunks, is_last) = page;
            send_all(output, chunks).await?;
            if is_last {
                return Ok(0);
            }
            page = match self.next(RequestLimits::of_stream(timeout), false).await {
                Ok(page) => page,
                // Report the error on standard error even in JSON mode, because standard output
                // holds an incomplete JSON object.
                Err(failure) => {
                    let message = format!("the list is incomplete: {}", failure.message);
                    let hint = "list again and read the output without pausing, or in parts: \
                        --limit N --after KEY";
                    let failure = Failure::new(failure.code, message, hint);
                    return Ok(send_failure(output, &failure, Format::Table).await?);
                }
            };
        }
    }

    /// Fetches and renders the next page. Also returns whether it is the last page.
    async fn next(
        &mut self,
        limits: RequestLimits,
        is_first: bool,
    ) -> Result<(Vec<Bytes>, bool), Failure> {
        let mut scan = self.scan.clone();
        scan.limit = Some(self.scan.limit.map_or(PAGE_KEYS, |left| left.min(PAGE_KEYS)));
        let request = &mut Request::List(scan).into();
        let (response, _reserved) = self.budget.send(self.cluster, request, limits).await?;
        let Response::Listed(Page { revision, items, more }) = response else {
            return Err(mismatch());
        };
        let is_json = self.format == Format::Json;
        // Only the JSON output shows each key's lease, which takes further requests.
        let leases = if is_json {
            let cluster = Prepaid(self.cluster, limits.timeout);
            let start = (&self.scan.prefix, self.scan.after.take());
            Box::pin(key_leases::of_page(&cluster, start, revision, &items)).await?
        } else {
            KeyLeases::new()
        };
        // Later pages are read at the revision of the first page, so they need no quorum.
        (self.scan.at, self.scan.consistency) = (At::Revision(revision), Consistency::Local);
        // Copy the key, so that it does not keep the page's buffer alive.
        self.scan.after = items.last().map(|last| Bytes::copy_from_slice(&last.key));
        self.scan.limit = self.scan.limit.map(|left| left.saturating_sub(items.len() as u64));
        let is_last = !more || items.is_empty() || self.scan.limit == Some(0);
        let mut out = ResponseBuffer::new(self.unread);
        let mut row = Vec::new();
        if is_json && is_first {
            out.push(format!("{{\"ok\":true,\"revision\":{revision},\"items\":[").as_bytes());
        }
        for (at, record) in items.iter().enumerate() {
            row.clear();
            if is_json {
                row.extend((at > 0 || !is_first).then_some(b','));
                write_record_with_lease(&mut row, record, leases.get(&record.key).copied());
            } else {
                write_row(&mut row, record);
            }
            out.push(&row);
        }
        if is_json && is_last {
            out.push(format!("],\"more\":{more}}}\n").as_bytes());
        }
        Ok((out.finish(), is_last))
    }
}
