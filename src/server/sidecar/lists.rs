//! Serves `paxos list` on the sidecar's local socket, with the same output as a node.
//!
//! The sidecar reads the keys page by page at a fixed revision, and fetches a page only after the
//! client has read the previous one. It does not simply forward the command to a node, because that
//! would provide no backpressure: the node would send the whole list to the sidecar regardless of
//! how fast the client reads.

use super::budget::{AS_TEXT, Budget, Prepaid, RequestLimits};
use super::cluster::Cluster;
use crate::api::command::CommandError;
use crate::api::list::pages::{ListPrinter, SLOW_READER_HINT, rest_of};
use crate::api::send_all;
use crate::network::server::session::Output;
use crate::tenants::memory::{Account, ResponseBuffer};
use bytes::Bytes;
use paxos_ssh_interface::recipes::key_leases::{self, KeyLeases};
use paxos_ssh_interface::wire::client_request::{Consistency, Request, Response, Scan};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::mismatch;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of keys per page. A byte limit alone is not enough, because each key has a
/// fixed memory overhead that can far exceed its length.
const PAGE_KEYS: u64 = 8192;

/// Reads and prints the pages of a `list` command.
pub(super) struct Listing<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) budget: &'a Budget,
    /// Tracks and limits the memory used by output that the client has not read yet.
    pub(super) unread: &'a Arc<Account>,
    /// The timeout of each page.
    pub(super) timeout: Duration,
}

impl Listing<'_> {
    /// Streams the list to standard output at the client's pace.
    pub(super) async fn stream(
        &self,
        scan: &Scan,
        printer: &mut ListPrinter,
        output: &Output,
    ) -> Result<(), CommandError> {
        let limits = RequestLimits::of_call(self.timeout, AS_TEXT);
        let (mut chunks, mut rest) = self.render_page(scan, limits, printer).await?;
        loop {
            send_all(output, chunks).await?;
            let Some(mut scan) = rest else { return Ok(()) };
            // Later pages are read at the revision of the first page, so they need no quorum.
            scan.consistency = Consistency::Local;
            let limits = RequestLimits::of_stream(self.timeout);
            (chunks, rest) = self.render_page(&scan, limits, printer).await.map_err(incomplete)?;
        }
    }

    /// Fetches and renders the first page of `scan`. Also returns the request for the keys after
    /// that page, if there are any.
    async fn render_page(
        &self,
        scan: &Scan,
        limits: RequestLimits,
        printer: &mut ListPrinter,
    ) -> Result<(Vec<Bytes>, Option<Scan>), Failure> {
        let limit = Some(scan.limit.map_or(PAGE_KEYS, |left| left.min(PAGE_KEYS)));
        let request = &mut Request::List(Scan { limit, ..scan.clone() }).into();
        let (response, _reserved) = self.budget.send(self.cluster, request, limits).await?;
        let Response::Listed(page) = response else { return Err(mismatch()) };
        let leases = if printer.shows_leases() {
            let cluster = Prepaid(self.cluster, limits.timeout);
            let start = (&scan.prefix, scan.after.clone());
            Box::pin(key_leases::of_page(&cluster, start, page.revision, &page.items)).await?
        } else {
            KeyLeases::new()
        };
        let rest = rest_of(scan, &page);
        let mut out = ResponseBuffer::new(self.unread);
        let mut text = Vec::new();
        printer.begin_page(&mut text, page.revision);
        for record in &page.items {
            printer.record(&mut text, record, &leases);
            out.push(&text);
            text.clear();
        }
        if rest.is_none() {
            printer.end(&mut text, page.more);
        }
        out.push(&text);
        Ok((out.finish(), rest))
    }
}

/// Returns the error for a list that has failed after its first page.
fn incomplete(cause: Failure) -> Failure {
    let hint = match cause.code {
        Code::Busy | Code::Compacted => SLOW_READER_HINT,
        _ => &cause.hint,
    };
    Failure::new(cause.code, format!("the list is incomplete: {}", cause.message), hint)
}
