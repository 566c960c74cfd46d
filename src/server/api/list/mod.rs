//! Lists keys page by page, so that a list of any length uses little memory.
//!
//! All pages reflect the same revision. Normally they are read from one *view* (an immutable
//! snapshot of the store). If the request specifies a revision, no view is needed, because each
//! page is read from the store's history.

pub(crate) mod pages;

use super::access::Access;
use super::command::CommandError;
use super::executor::{Attempt, Executor, failure};
use super::load::OUTPUT_BYTES;
use super::load::size::{INLINE_RESPONSE_BYTES_MAX, ITEM_BYTES};
use super::node::{Backend, Reads};
use super::send;
use crate::formats::peer::store_call::{Found, LISTED_MAX};
use crate::network::server::session::Output;
use crate::node::runtime::handle::{OldView, VIEW_REVOKED};
use crate::tenants::buffers::ConnectionBudget;
use crate::tenants::memory::Charge;
use bytes::Bytes;
use pages::{ListPrinter, SLOW_READER_HINT, rest_of};
use paxos_ssh_core::store::range::Detail;
use paxos_ssh_core::store::request::{At, Request, Response, Scan};
use paxos_ssh_interface::command::show::answer::{Page, Record};
use paxos_ssh_interface::command::words::request::LIST_ANSWER_BYTES_MAX;
use paxos_ssh_interface::recipes::KvClient;
use paxos_ssh_interface::recipes::key_leases::{self, KeyLeases};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::mismatch;
use std::mem::take;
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

/// A list request in progress.
pub(super) struct Listing<'a, B: Backend> {
    source: Source<'a, B>,
    access: &'a Access,
    /// The request for the current page.
    scan: Scan,
    /// The current page. The first page is read before any output is sent.
    page: Page,
    /// The request for the next page, if there is one.
    rest: Option<Scan>,
}

/// Where pages come from.
enum Source<'a, B: Backend> {
    /// A view of the store, which the node may revoke if it keeps too much old data in memory.
    View(OldView<Arc<B::View>>),
    /// The store's history. The duration is the timeout for each page.
    History(&'a Executor<B>, Duration),
}

impl<B: Backend> Listing<'_, B> {
    async fn page_of_view(&self, view: &OldView<Arc<B::View>>) -> Result<Page, Failure> {
        let Scan { prefix, after, limit, detail, .. } = &self.scan;
        let keys_only = *detail == Detail::Keys;
        let keys_max = limit.map_or(PAGE_KEYS, |limit| limit.min(PAGE_KEYS as u64) as usize);
        let view = view.with(|view| Arc::clone(view)).ok_or_else(|| {
            let message = format!("the list is incomplete: {VIEW_REVOKED}");
            Failure::new(Code::Busy, message, SLOW_READER_HINT)
        })?;
        let found = view.list(prefix, after.as_ref(), keys_max, keys_only).await;
        let mut found = found.map_err(|error| failure(error, Attempt::Read))?;
        // Shorten only pages from this node's own store. A remote node limits the size of its pages
        // itself. It also releases its view once it has sent the final page, so keys that were cut
        // from that page could not be fetched again.
        if view.origin().is_some() {
            shorten(&mut found, keys_only);
        }
        let bytes = |it: &Record| it.key.len() + it.value.as_ref().map_or(0, Bytes::len);
        let activity = self.access.caller().activity();
        activity.requested(found.records.iter().map(bytes).sum());
        activity.worked(found.records.len() as u64);
        Ok(Page { revision: found.revision, items: found.records, more: !found.ended })
    }

    /// Reads the page that `scan` asks for.
    async fn read(&mut self) -> Result<(), Failure> {
        self.page = match &self.source {
            Source::View(view) => self.page_of_view(view).await?,
            Source::History(executor, timeout) => {
                let request = Request::List(self.scan.clone());
                let response =
                    executor.wait_for(self.access, request.into(), Instant::now() + *timeout);
                let Response::Listed(page) = response.await? else { return Err(mismatch()) };
                page
            }
        };
        self.rest = rest_of(&self.scan, &self.page);
        // The prefix has already been authorized, but check each key as well, for defence in depth.
        self.page.items.retain(|record| self.access.may_read(&record.key));
        if self.scan.detail == Detail::Keys {
            self.page.items.iter_mut().for_each(|record| record.value = None);
        }
        Ok(())
    }

    /// Reads the next page. Returns false if the current page is the last one.
    async fn advance(&mut self) -> Result<bool, Failure> {
        let Some(rest) = self.rest.take() else { return Ok(false) };
        self.scan = rest;
        // Yield, because the node's event loop may run on this thread.
        tokio::task::yield_now().await;
        self.read().await?;
        Ok(true)
    }

    /// Takes the keys of the current page. With `node`, also finds their leases.
    async fn take_page(
        &mut self,
        node: Option<&dyn KvClient>,
    ) -> Result<(Vec<Record>, KeyLeases), Failure> {
        let page = take(&mut self.page.items);
        let Some(node) = node else { return Ok((page, KeyLeases::new())) };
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
            let start = (&self.scan.prefix, self.scan.after.clone());
            Box::pin(key_leases::of_page(node, start, self.page.revision, &page)).await?
        };
        Ok((page, leases))
    }

    /// Collects the list into a single response, and sets `more` if it does not fit. The response's
    /// memory counts against `budget`. With `node`, also returns the leases of the keys.
    pub(super) async fn collect(
        mut self,
        budget: Option<&ConnectionBudget>,
        node: Option<&dyn KvClient>,
    ) -> Result<(Page, KeyLeases), Failure> {
        let mut all_leases = KeyLeases::new();
        let mut result = Page { revision: self.page.revision, ..Page::default() };
        let mut bytes = 0;
        let mut held = None;
        loop {
            let (page, leases) = self.take_page(node).await?;
            all_leases.extend(leases);

            let keys = result.items.len() + page.len();
            let reserved = held.as_ref().map_or(0, Charge::bytes);
            if let Some(budget) = budget
                && keys * ITEM_BYTES + bytes > reserved.max(INLINE_RESPONSE_BYTES_MAX)
            {
                // Most lists are short and need no reservation. For a long list, first reserve the
                // size limit of a response. If that is outgrown, add the per-key overhead of a full
                // response, whose number of keys is extrapolated from the keys so far.
                let expected_keys =
                    (LIST_ANSWER_BYTES_MAX * keys / bytes.max(1)).min(RESPONSE_KEYS_MAX);
                let overhead = if held.is_none() { 0 } else { expected_keys * ITEM_BYTES };
                held = Some(
                    budget.reserve((LIST_ANSWER_BYTES_MAX + overhead).max(2 * reserved)).await,
                );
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
            if !self.advance().await? {
                return Ok((Page { more: self.page.more, ..result }, all_leases));
            }
        }
    }

    /// Streams the list to standard output at the client's pace.
    pub(super) async fn stream(
        mut self,
        node: &dyn KvClient,
        printer: &mut ListPrinter,
        output: &Output,
    ) -> Result<(), CommandError> {
        let node = printer.shows_leases().then_some(node);
        loop {
            let (page, leases) = self.take_page(node).await?;
            let mut out = Vec::new();
            printer.begin_page(&mut out, self.page.revision);
            for record in page {
                let bytes = record.value.as_ref().map_or(0, Bytes::len);
                if bytes > INLINE_RESPONSE_BYTES_MAX {
                    // Before rendering a large value, wait until the client's memory budget has
                    // room for it. Release the reservation immediately, because `send` counts the
                    // rendered text against the same budget.
                    drop(output.holder().reserve(bytes).await);
                }
                printer.record(&mut out, &record, &leases);
                if out.len() >= OUTPUT_BYTES {
                    send(output, take(&mut out).into()).await?;
                }
            }
            if self.rest.is_none() {
                printer.end(&mut out, self.page.more);
            }
            send(output, out.into()).await?;
            if !self.advance().await? {
                return Ok(());
            }
        }
    }
}

/// Truncates a page after the record that brings its size to [`PAGE_BYTES`].
fn shorten(page: &mut Found, keys_only: bool) {
    let mut bytes = 0;
    let last = page.records.iter_mut().position(|record| {
        if keys_only {
            record.value = None;
        }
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
    scan: Scan,
    deadline: Instant,
) -> Result<Listing<'a, B>, Failure> {
    let source = if scan.at == At::Newest {
        let view = executor.view(scan.consistency, deadline).await?;
        let origin = view.origin();
        Source::View(OldView::new(Arc::new(view), origin))
    } else {
        Source::History(executor, deadline.saturating_duration_since(Instant::now()))
    };
    let mut listing = Listing { source, access, scan, page: Page::default(), rest: None };
    listing.read().await?;
    Ok(listing)
}
