//! Lists keys page by page, so that a list of any length uses little memory.
//!
//! All pages reflect the same revision. Normally they are read from one *view* (an immutable
//! snapshot of the store). If the request specifies a revision, no view is needed, because each
//! page is read from the store's history.

use super::access::Access;
use super::executor::{Attempt, Executor, failure};
use super::load::size::{INLINE_RESPONSE_BYTES_MAX, ITEM_BYTES};
use super::node::{Backend, Reads};
use super::send;
use crate::formats::peer::store_call::{Found, LISTED_MAX};
use crate::network::server::session::{Gone, Output};
use crate::node::runtime::handle::{OldView, VIEW_REVOKED};
use crate::tenants::buffers::ConnectionBudget;
use crate::tenants::memory::Charge;
use bytes::Bytes;
use paxos_ssh_core::store::range::Detail;
use paxos_ssh_core::store::request::{At, Consistency, Request, Response, Scan};
use paxos_ssh_interface::command::show::answer::{
    Page, Record, write_record_with_lease, write_row,
};
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::command::words::request::{Format, LIST_ANSWER_BYTES_MAX};
use paxos_ssh_interface::recipes::KvClient;
use paxos_ssh_interface::recipes::key_leases::{self, KeyLeases};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::mismatch;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The number of keys per page. With typical values, a page has some tens of kilobytes. A node that
/// stores no data fetches its pages from another node, which also returns at most this many keys.
const PAGE_KEYS: usize = LISTED_MAX;

/// The size at which a page is cut off. This limits memory use, because a page's values stay in
/// memory until the client has read them.
const PAGE_BYTES: usize = 1 << 20;

/// The maximum number of keys in a response that is collected in memory instead of streamed. The
/// size limit `LIST_ANSWER_BYTES_MAX` is not enough, because it ignores the overhead per key. A
/// response full of very short keys could use 200 MB of memory and exceed the maximum size of an
/// RPC frame.
const RESPONSE_KEYS_MAX: usize = 128 * 1024;

/// Rendered output is buffered until it reaches this size, and is then sent to the client.
const OUTPUT_BYTES: usize = 64 << 10;

/// A list request in progress.
pub(super) struct Listing<'a, B: Backend> {
    source: Source<'a, B>,
    access: &'a Access,
    prefix: Bytes,
    /// The next page starts after this key.
    after: Option<Bytes>,
    /// The value that `after` had before the latest page was read.
    before_page: Option<Bytes>,
    /// How many more keys may be returned, or `None` if there is no limit.
    left: Option<u64>,
    keys_only: bool,
    /// A page that has been read but not returned yet. The first page is read before any output is
    /// sent.
    ready: Option<Found>,
    /// Whether more keys follow the pages read so far.
    more: bool,
    /// The revision that all pages reflect, or 0 until the first page has been read.
    revision: u64,
}

/// Where pages come from.
enum Source<'a, B: Backend> {
    /// A view of the store, which the node may revoke if it keeps too much old data in memory.
    View(OldView<Arc<B::View>>),
    /// The store's history. The duration is the timeout for each page.
    History(&'a Executor<B>, At, Consistency, Duration),
}

impl<B: Backend> Listing<'_, B> {
    async fn page_of_view(&self, view: &OldView<Arc<B::View>>) -> Result<Found, Failure> {
        let left = self.left.map_or(PAGE_KEYS, |left| left.min(PAGE_KEYS as u64) as usize);
        let view = view.with(|view| Arc::clone(view)).ok_or_else(|| {
            let hint = "list again and read the output without pausing, or in parts: --limit N \
                --after KEY";
            Failure::new(Code::Busy, format!("the list is incomplete: {VIEW_REVOKED}"), hint)
        })?;
        let found = view.list(&self.prefix, self.after.as_ref(), left, self.keys_only).await;
        let mut found = found.map_err(|error| failure(error, Attempt::Read))?;
        // Shorten only pages from this node's own store. A remote node limits the size of its pages
        // itself. It also releases its view once it has sent the final page, so keys that were cut
        // from that page could not be fetched again.
        if view.origin().is_some() {
            shorten(&mut found, self.keys_only);
        }
        let bytes = |it: &Record| it.key.len() + it.value.as_ref().map_or(0, Bytes::len);
        let activity = self.access.caller().activity();
        activity.requested(found.records.iter().map(bytes).sum());
        activity.worked(found.records.len() as u64);
        Ok(found)
    }

    /// Returns whether a list that has just been opened has no keys.
    pub(super) fn is_empty(&self) -> bool {
        self.ready.as_ref().is_some_and(|page| page.records.is_empty())
    }

    /// Reads the next page into `ready`.
    async fn read(&mut self) -> Result<(), Failure> {
        let found = match &self.source {
            Source::View(view) => self.page_of_view(view).await?,
            Source::History(executor, at, consistency, timeout) => {
                // Later pages are read at the revision of the first page.
                let at = if self.revision > 0 { At::Revision(self.revision) } else { *at };
                let prefix = self.prefix.clone();
                let after = self.after.clone();
                let limit = self.left;
                let mut scan = Scan::new(prefix, after, limit, Detail::of(self.keys_only));
                (scan.consistency, scan.at) = (*consistency, at);
                let request = Request::List(scan);
                let response =
                    executor.wait_for(self.access, request.into(), Instant::now() + *timeout);
                let Response::Listed(page) = response.await? else { return Err(mismatch()) };
                Found { revision: page.revision, records: page.items, ended: !page.more }
            }
        };
        self.more = !found.ended;
        self.revision = found.revision;
        if let Some(last) = found.records.last() {
            self.before_page = self.after.replace(last.key.clone());
        }
        self.left = self.left.map(|left| left.saturating_sub(found.records.len() as u64));
        self.ready = Some(found);
        Ok(())
    }

    /// Returns the next page, or `None` if no keys remain or the requested limit has been reached.
    async fn next_page(&mut self) -> Result<Option<Vec<Record>>, Failure> {
        if self.ready.is_none() {
            if !self.more || self.left == Some(0) {
                return Ok(None);
            }
            // Yield, because the node's event loop may run on this thread.
            tokio::task::yield_now().await;
            self.read().await?;
        }
        let mut page = self.ready.take().map(|found| found.records).unwrap_or_default();
        // The prefix has already been authorized, but check each key as well, for defence in depth.
        page.retain(|record| self.access.may_read(&record.key));
        if self.keys_only {
            page.iter_mut().for_each(|record| record.value = None);
        }
        Ok(Some(page))
    }

    /// Returns the next page. With `node`, also finds the leases of its keys.
    async fn next_page_with(
        &mut self,
        node: Option<&dyn KvClient>,
    ) -> Result<Option<(Vec<Record>, KeyLeases)>, Failure> {
        let Some(page) = self.next_page().await? else { return Ok(None) };
        let Some(node) = node else { return Ok(Some((page, KeyLeases::new()))) };
        let store = match &self.source {
            Source::View(view) => view.with(|view| view.here()).flatten(),
            Source::History(..) => None,
        };
        // Look up the leases directly if the view is in this node's memory, and otherwise request
        // them.
        let leases = if let Some(store) = store {
            let leased = |it: &Record| store.lease_of(&it.key).map(|id| (it.key.clone(), id));
            page.iter().filter_map(leased).collect()
        } else {
            let start = (&self.prefix, self.before_page.take());
            Box::pin(key_leases::of_page(node, start, self.revision, &page)).await?
        };
        Ok(Some((page, leases)))
    }

    /// Collects the list into a single response, and sets `more` if it does not fit. The response's
    /// memory counts against `budget`. With `node`, also returns the leases of the keys.
    pub(super) async fn collect(
        mut self,
        budget: Option<&ConnectionBudget>,
        node: Option<&dyn KvClient>,
    ) -> Result<(Page, KeyLeases), Failure> {
        let mut all_leases = KeyLeases::new();
        let mut result = Page { revision: self.revision, ..Page::default() };
        let mut bytes = 0;
        let mut held = None;
        while let Some((page, leases)) = self.next_page_with(node).await? {
            all_leases.extend(leases);
            let keys = result.items.len() + page.len();
            let reserved = held.as_ref().map_or(0, Charge::bytes);
            if let Some(budget) = budget
                && keys * ITEM_BYTES + bytes > reserved.max(INLINE_RESPONSE_BYTES_MAX)
            {
                // Most lists are short and need no reservation. For a long list, first reserve the
                // size limit of a response. If that is outgrown, add the per-key overhead of a full
                // response, whose number of keys is extrapolated from the keys so far.
                let keys = (LIST_ANSWER_BYTES_MAX * keys / bytes.max(1)).min(RESPONSE_KEYS_MAX);
                let rest = if held.is_none() { 0 } else { keys * ITEM_BYTES };
                held = Some(budget.reserve((LIST_ANSWER_BYTES_MAX + rest).max(2 * reserved)).await);
            }
            for record in page {
                bytes += record.key.len() + record.value.as_ref().map_or(0, Bytes::len);
                let is_full =
                    bytes > LIST_ANSWER_BYTES_MAX || result.items.len() == RESPONSE_KEYS_MAX;
                if is_full && !result.items.is_empty() {
                    return Ok((Page { more: true, ..result }, all_leases));
                }
                result.items.push(record);
            }
        }
        Ok((Page { more: self.more, ..result }, all_leases))
    }

    /// Streams the list to standard output at the client's pace. If a page fails, the preceding
    /// output is flushed and the error is returned.
    pub(super) async fn stream(
        self,
        node: &dyn KvClient,
        format: Format,
        output: &Output,
    ) -> Result<Result<(), Failure>, Gone> {
        let mut out = Vec::new();
        if format == Format::Json {
            let revision = self.revision;
            out.extend_from_slice(format!("{{\"ok\":true,\"revision\":{revision},").as_bytes());
            out.extend_from_slice(b"\"items\":[");
        }
        self.stream_after(out, true, node, format, output).await
    }

    /// Like `stream`, for a list whose beginning is already rendered in `out`. `first` says that
    /// this beginning has no keys.
    pub(super) async fn stream_after(
        mut self,
        mut out: Vec<u8>,
        mut first: bool,
        node: &dyn KvClient,
        format: Format,
        output: &Output,
    ) -> Result<Result<(), Failure>, Gone> {
        let node = (format == Format::Json).then_some(node);
        loop {
            let (page, leases) = match self.next_page_with(node).await {
                Ok(Some(page)) => page,
                Ok(None) => break,
                Err(failure) => {
                    send(output, out.into()).await?;
                    return Ok(Err(failure));
                }
            };
            for record in page {
                let bytes = record.value.as_ref().map_or(0, Bytes::len);
                if bytes > INLINE_RESPONSE_BYTES_MAX {
                    // Before rendering a large value, wait until the client's memory budget has
                    // room for it. Release the reservation immediately, because `send` counts the
                    // rendered text against the same budget.
                    drop(output.holder().reserve(bytes).await);
                }
                if format == Format::Table {
                    write_row(&mut out, &record);
                } else {
                    if !first {
                        out.push(b',');
                    }
                    write_record_with_lease(&mut out, &record, leases.get(&record.key).copied());
                }
                first = false;
                if out.len() >= OUTPUT_BYTES {
                    send(output, std::mem::take(&mut out).into()).await?;
                }
            }
        }
        if format == Format::Json {
            let end = format!("],\"more\":{}}}\n", self.more);
            out.extend_from_slice(end.as_bytes());
        }
        send(output, out.into()).await.map(Ok)
    }
}

/// Returns the note for a list that found no key, if its prefix looks like a wildcard pattern.
pub(crate) fn wildcard_note(scan: &Scan, format: Format) -> Option<Bytes> {
    let is_pattern = scan.prefix.contains(&b'*') || scan.prefix.contains(&b'?');
    if !is_pattern || scan.after.is_some() || format != Format::Table {
        return None;
    }
    let literal = scan.prefix.split(|byte| matches!(byte, b'*' | b'?')).next().unwrap_or_default();
    let note = format!(
        "paxos: no key starts with \"{}\"; a prefix has no wildcards, so list \"{}\" instead\n",
        printable(&scan.prefix),
        printable(literal)
    );
    Some(note.into())
}

/// Truncates a page after the record that brings its size to [`PAGE_BYTES`].
fn shorten(page: &mut Found, keys_only: bool) {
    let mut bytes = 0;
    let last = page.records.iter_mut().position(|record| {
        record.value.take_if(|_| keys_only);
        bytes += record.key.len() + record.value.as_ref().map_or(0, Bytes::len);
        bytes >= PAGE_BYTES
    });
    if let Some(last) = last.filter(|last| last + 1 < page.records.len()) {
        page.records.truncate(last + 1);
        page.ended = false;
    }
}

/// Starts a list request and reads its first page. The caller must already have checked the
/// client's permissions.
pub(super) async fn open<'a, B: Backend>(
    executor: &'a Executor<B>,
    access: &'a Access,
    Scan { prefix, after, limit, detail, consistency, at, .. }: Scan,
    deadline: Instant,
) -> Result<Listing<'a, B>, Failure> {
    let source = if at == At::Newest {
        let view = executor.view(consistency, deadline).await?;
        let origin = view.origin();
        Source::View(OldView::new(Arc::new(view), origin))
    } else {
        Source::History(
            executor,
            at,
            consistency,
            deadline.saturating_duration_since(Instant::now()),
        )
    };
    let left = limit;
    let keys_only = detail == Detail::Keys;
    let ready = None;
    let more = true;
    let revision = 0;
    let mut listing = Listing {
        source,
        access,
        prefix,
        after,
        before_page: None,
        left,
        keys_only,
        ready,
        more,
        revision,
    };
    listing.read().await?;
    Ok(listing)
}
