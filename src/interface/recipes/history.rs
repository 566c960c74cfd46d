//! Reads past changes page by page, and prints them.

use super::KvClient;
use super::command::{Console, Style};
use crate::command::show::history::{HistoryTable, change_fields, change_type, end_fields};
use crate::command::words::recipe::HistoryPlan;
use crate::command::words::verb::Format;
use crate::wire::client_request::{Changes, Lookback, Request, Response};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;

/// Fetches one page of the change history.
pub(crate) async fn page(cluster: &dyn KvClient, query: &Lookback) -> Result<Changes, Failure> {
    match cluster.send(Request::History(Box::new(query.clone())), cluster.timeout()).await? {
        Response::Changes(page) => Ok(page),
        _ => Err(mismatch()),
    }
}

/// A cursor over the pages of a history query.
pub struct Listing {
    /// The request for the next page, or `None` after the last page.
    query: Option<Lookback>,
    /// Whether the client specified a start revision. If so, the listing fails when a requested
    /// change has been compacted, instead of skipping that change.
    is_anchored: bool,
    /// How many more changes the client's limit allows.
    left: u64,
    /// The listing has no gaps from this revision onwards. Earlier changes may have been compacted.
    first: Option<u64>,
    /// Whether the listing was truncated by the client's limit.
    pub more: bool,
}

impl Listing {
    pub fn new(HistoryPlan { query, limit }: &HistoryPlan) -> Listing {
        let is_anchored = query.from.is_some();
        let left = limit.unwrap_or(u64::MAX);
        Listing { query: Some(query.clone()), is_anchored, left, first: None, more: false }
    }

    /// Returns the next page, and whether it is the last page.
    ///
    /// If the next changes have been compacted and the client gave no start revision, the listing
    /// continues at the oldest remaining revision. The page reports that revision in `first`.
    pub async fn next(&mut self, cluster: &dyn KvClient) -> Result<(Changes, bool), Failure> {
        let mut query = self.query.take().ok_or_else(mismatch)?;
        let mut found = page(cluster, &query).await;
        if !self.is_anchored && found.as_ref().is_err_and(|it| it.code == Code::Compacted) {
            query.from = None;
            self.first = None;
            found = page(cluster, &query).await;
        }

        let mut found = found?;
        found.first = *self.first.get_or_insert(found.first);
        self.more = found.changes.len() as u64 > self.left;
        found.changes.truncate(usize::try_from(self.left).unwrap_or(usize::MAX));
        self.left -= found.changes.len() as u64;
        self.query = if self.more { None } else { query.after(&found) };
        Ok((found, self.query.is_none()))
    }
}

pub(super) async fn print(
    cluster: &dyn KvClient,
    plan: &HistoryPlan,
    style: Style,
    console: &dyn Console,
) -> Result<(), Failure> {
    let mut listing = Listing::new(plan);
    let has_values = plan.query.values;
    let mut table = (style == Style::Lines(Format::Table)).then(|| HistoryTable::new(has_values));
    loop {
        let (mut page, is_last) = listing.next(cluster).await?;
        let mut out = Vec::new();
        for change in std::mem::take(&mut page.changes) {
            let fields = || change_fields(&change, has_values);
            match &mut table {
                Some(table) => table.push(change),
                None => style.write(&mut out, change_type(&change), None, fields, String::new),
            }
        }
        // After the last page, print the rest of the table, or an `end` record in JSON.
        if is_last {
            let rest = || table.take().map(|it| it.finish(&page, listing.more)).unwrap_or_default();
            style.write(&mut out, "end", None, || end_fields(&page, listing.more), rest);
        }
        out.extend(table.as_mut().map(HistoryTable::take).unwrap_or_default().bytes());
        if !console.print(out.into()).await || is_last {
            return Ok(());
        }
    }
}
