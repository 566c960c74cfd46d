//! Lists of keys: page by page out of one unchanging view, so that a list of any length takes
//! little memory and shows the store as it was at one revision. A list of an older revision needs
//! no view: each page is read from the history.

use super::access::Access;
use super::executor::{Attempt, Executor, failure};
use super::load::size::{INLINE_ANSWER_BYTES_MAX, ITEM_BYTES};
use super::node::{Backend, Reads};
use super::send;
use crate::node::runtime::handle::{OldView, VIEW_ENDED};
use crate::store::range::Detail;
use crate::store::request::{At, Consistency, Request, Response, Scan};
use crate::tenants::holdings::{ConnectionBudget, Reservation};
use crate::transport::server::session::{Gone, Output};
use crate::wire::error::{Code, Failure};
use crate::wire::peer::store_call::{Found, LISTED_MAX};
use crate::wire::rpc::mismatch;
use crate::wire::show::answer::{Page, Record, write_record, write_row};
use crate::wire::words::request::{Format, LIST_ANSWER_BYTES_MAX};
use bytes::Bytes;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Keys taken from the view at a time: some tens of kilobytes with values of usual size. Another
/// node's view gives no more at once.
const PAGE_KEYS: usize = LISTED_MAX;

/// A page keeps its values in memory until the client has read them, so it ends at this size.
const PAGE_BYTES: usize = 1 << 20;

/// Keys of one answer. Short keys that fill its bytes would take 200 MB, and fit into no frame.
const ANSWER_KEYS_MAX: usize = 128 * 1024;

/// Bytes of rendered output that are sent at once.
const OUTPUT_BYTES: usize = 64 << 10;

/// A list being read.
pub(super) struct Listing<'a, B: Backend> {
    source: Source<'a, B>,
    access: &'a Access,
    prefix: Bytes,
    after: Option<Bytes>,
    /// How many may still be shown; none if there is no limit.
    left: Option<u64>,
    keys_only: bool,
    /// Read and not shown yet: the first page is read before anything is said.
    ready: Option<Found>,
    /// Whether the list goes on behind what was read.
    more: bool,
    revision: u64,
}

/// Where pages come from.
enum Source<'a, B: Backend> {
    View(OldView<Arc<B::View>>),
    /// With the time for each page.
    History(&'a Executor<B>, At, Consistency, Duration),
}

impl<B: Backend> Listing<'_, B> {
    async fn page_of_view(&self, view: &OldView<Arc<B::View>>) -> Result<Found, Failure> {
        let left = self.left.map_or(PAGE_KEYS, |left| left.min(PAGE_KEYS as u64) as usize);
        let view = view.with(|view| Arc::clone(view)).ok_or_else(|| {
            let hint = "list again and read the output at once, or in parts: --limit N --after KEY";
            Failure::new(Code::Busy, format!("the list is incomplete: {VIEW_ENDED}"), hint)
        })?;
        let found = view.list(&self.prefix, self.after.as_ref(), left, self.keys_only).await;
        let mut found = found.map_err(|error| failure(error, Attempt::Read))?;
        // Another node has cut its page already, and lets the view go after the last one.
        if view.origin().is_some() {
            shorten(&mut found, self.keys_only);
        }
        let bytes = |it: &Record| it.key.len() + it.value.as_ref().map_or(0, Bytes::len);
        let activity = self.access.caller().activity();
        activity.requested(found.records.iter().map(bytes).sum());
        activity.worked(found.records.len() as u64);
        Ok(found)
    }

    /// Reads the next keys.
    async fn read(&mut self) -> Result<(), Failure> {
        let found = match &self.source {
            Source::View(view) => self.page_of_view(view).await?,
            Source::History(executor, at, consistency, timeout) => {
                // Later pages are read at the revision of the first.
                let at = if self.revision > 0 { At::Revision(self.revision) } else { *at };
                let (prefix, after, limit) = (self.prefix.clone(), self.after.clone(), self.left);
                let (detail, consistency) = (Detail::of(self.keys_only), *consistency);
                let asked = Request::List(Scan { prefix, after, limit, detail, consistency, at });
                let response =
                    executor.wait_for(self.access, asked.into(), Instant::now() + *timeout);
                let Response::Listed(page) = response.await? else { return Err(mismatch()) };
                Found { revision: page.revision, records: page.items, ended: !page.more }
            }
        };
        self.more = !found.ended;
        self.revision = found.revision;
        self.after = found.records.last().map(|record| record.key.clone()).or(self.after.take());
        self.left = self.left.map(|left| left.saturating_sub(found.records.len() as u64));
        self.ready = Some(found);
        Ok(())
    }

    /// The next keys; none at the end or at the limit.
    async fn next_page(&mut self) -> Result<Option<Vec<Record>>, Failure> {
        if self.ready.is_none() {
            if !self.more || self.left == Some(0) {
                return Ok(None);
            }
            // The driver may share this thread.
            tokio::task::yield_now().await;
            self.read().await?;
        }
        let mut page = self.ready.take().map(|found| found.records).unwrap_or_default();
        // The prefix was asked for already; nothing is shown on the strength of that alone.
        page.retain(|record| self.access.may_read(&record.key));
        if self.keys_only {
            page.iter_mut().for_each(|record| record.value = None);
        }
        Ok(Some(page))
    }

    /// Everything in one answer, as far as it fits.
    pub(super) async fn collect(self) -> Result<Page, Failure> {
        self.collect_for(&ConnectionBudget::default()).await
    }

    /// The same for a client whose memory is counted.
    pub(super) async fn collect_for(mut self, holder: &ConnectionBudget) -> Result<Page, Failure> {
        let mut answer = Page { revision: self.revision, ..Page::default() };
        let (mut bytes, mut held) = (0, Reservation::default());
        while let Some(page) = self.next_page().await? {
            let keys = answer.items.len() + page.len();
            if keys * ITEM_BYTES + bytes > held.bytes().max(INLINE_ANSWER_BYTES_MAX) {
                // Most lists are short. A long one reserves all that it may come to.
                let keys = (LIST_ANSWER_BYTES_MAX * keys / bytes.max(1)).min(ANSWER_KEYS_MAX);
                let rest = if held.bytes() == 0 { 0 } else { keys * ITEM_BYTES };
                held = holder.reserve((LIST_ANSWER_BYTES_MAX + rest).max(2 * held.bytes())).await;
            }
            for record in page {
                bytes += record.key.len() + record.value.as_ref().map_or(0, Bytes::len);
                let is_full =
                    bytes > LIST_ANSWER_BYTES_MAX || answer.items.len() == ANSWER_KEYS_MAX;
                if is_full && !answer.items.is_empty() {
                    return Ok(Page { more: true, ..answer });
                }
                answer.items.push(record);
            }
        }
        Ok(Page { more: self.more, ..answer })
    }

    /// Everything to standard output, as fast as the client takes it. A failure in the middle of
    /// it is told after what was sent already.
    pub(super) async fn stream(
        mut self,
        format: Format,
        output: &Output,
    ) -> Result<Result<(), Failure>, Gone> {
        let mut out = Vec::new();
        if format == Format::Json {
            let revision = self.revision;
            out.extend_from_slice(format!("{{\"ok\":true,\"revision\":{revision},").as_bytes());
            out.extend_from_slice(b"\"items\":[");
        }
        let mut first = true;
        loop {
            let page = match self.next_page().await {
                Ok(Some(page)) => page,
                Ok(None) => break,
                Err(failure) => {
                    send(output, out.into()).await?;
                    return Ok(Err(failure));
                }
            };
            for record in page {
                let bytes = record.value.as_ref().map_or(0, Bytes::len);
                if bytes > INLINE_ANSWER_BYTES_MAX {
                    // Its text counts from the send below on.
                    drop(output.holder().reserve(bytes).await);
                }
                if format == Format::Table {
                    write_row(&mut out, &record);
                } else {
                    if !first {
                        out.push(b',');
                    }
                    write_record(&mut out, &record);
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

/// Cuts a page after the record with which it reaches [`PAGE_BYTES`].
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

/// Makes a list ready that was admitted: the read that it starts from.
pub(super) async fn open<'a, B: Backend>(
    executor: &'a Executor<B>,
    access: &'a Access,
    Scan { prefix, after, limit, detail, consistency, at }: Scan,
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
    let (left, keys_only, ready, more, revision) = (limit, detail == Detail::Keys, None, true, 0);
    let mut listing =
        Listing { source, access, prefix, after, left, keys_only, ready, more, revision };
    listing.read().await?;
    Ok(listing)
}
