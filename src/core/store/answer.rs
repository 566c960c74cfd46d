//! Serves reads from a view (an immutable state of the store), and computes the results of applied
//! transactions.
//!
//! When the store applies a transaction, it records only a short *outcome*: the revision, whether
//! the comparisons succeeded, and whether anything was written. The *results* of the individual
//! operations, such as the values read, are computed afterwards by the node that responds to the
//! client. That node uses the history of changes to reconstruct the state before the transaction.
//! It evaluates the comparisons on that state, and then replays the transaction's changes.

#![deny(clippy::wildcard_enum_match_arm)]

use super::cost::{Meter, check_budgets, work_of_row};
use super::engine::{ReadEngine, Row, Space};
use super::history::lookback::NodeContext;
use super::history::{KeyChange, check_revision};
use super::import::ImportStep;
use super::import::steps;
use super::leases::holders::{LeaseHolder, Visibility};
use super::leases::scope::Requester;
use super::leases::{self, LeaseInfo, holders};
use super::leases::{filter::LeaseFilter, tenants};
use super::outcome::{Refusal, TxnOutcome};
use super::past::Past;
use super::range::{Detail, Item, Items, KeyRange, LeaseId, RangeRead};
use super::request::{At, Page, Part, Record, Request, Response, Scan};
use super::rows::split_key_value;
use super::txn::compares::Path;
use super::txn::{Op, OpResult, Txn, TxnResult};
use super::versions::SERVING_VERSION;
use super::view::{KeyValue, View};

/// A response is full once its keys and values reach this size. The last value is included whole,
/// so a response can exceed the limit by one value. Even such a response fits into a network frame.
pub const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The maximum number of leases in a response. This many take about a quarter of
/// `RESPONSE_BYTES_MAX`.
const LEASES_LISTED_MAX: usize = 100_000;

/// The maximum number of bytes that a list of leases may use to describe the leases' holders. Once
/// the limit is reached, the remaining leases are listed without their holders.
pub const HOLDERS_BYTES_MAX: usize = RESPONSE_BYTES_MAX / 4;

/// A query for a node that stores data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    pub request: Request,
    pub purpose: Purpose,
    /// The client that sent the request.
    pub requester: Requester,
    /// How much the client may see about lease holders and storage usage.
    pub visibility: Visibility,
    /// Values that are not part of the store, such as the current time and the free memory. The
    /// responding node fills them in for history and import queries.
    pub context: NodeContext,
}

/// Specifies what a query should compute for its request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Purpose {
    /// Return the response to a read, a watch or a lease renewal.
    Respond,
    /// Return the results of a write that has already been applied.
    Results(TxnOutcome),
    /// Check whether a write may be proposed. `request_id` is prefixed with the user's name, as it
    /// is in the store.
    Check { request_id: Option<String> },
}

/// The store's reply to a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The request succeeded.
    Response(Response),
    /// The request was rejected.
    Refused(Refusal),
    /// The checked write may be proposed.
    Passed {
        /// The cluster version of the responding store.
        cluster_version: u16,
    },
    /// There is no space for the checked write, for the given reason.
    NoSpace(String),
}

impl From<Result<Response, Refusal>> for Answer {
    fn from(result: Result<Response, Refusal>) -> Answer {
        result.map_or_else(Answer::Refused, Answer::Response)
    }
}

impl Question {
    pub fn new(
        request: Request,
        purpose: Purpose,
        requester: Requester,
        visibility: Visibility,
    ) -> Question {
        Question { request, purpose, requester, visibility, context: NodeContext::default() }
    }

    /// Returns the outcome of the applied write whose results this query requests, if any.
    fn applied(&self) -> Option<TxnOutcome> {
        if let Purpose::Results(outcome) = self.purpose { Some(outcome) } else { None }
    }

    /// Returns the lowest and highest revision that the query refers to, if it refers to any.
    pub fn revisions(&self) -> Option<(u64, u64)> {
        let mut bounds = self.applied().map(|outcome| (outcome.revision, outcome.revision));
        self.request.parts(&mut |part| {
            if let Part::Revision(revision) = part {
                let (lowest, highest) = bounds.unwrap_or((revision, revision));
                bounds = Some((lowest.min(revision), highest.max(revision)));
            }
        });
        bounds
    }
}

impl<S: ReadEngine> View<S> {
    /// Executes a query. Returns `None` if `meter` cancelled the work.
    pub fn execute(&self, query: &Question, meter: &Meter<'_>) -> Option<Answer> {
        let reply = match &query.purpose {
            _ if !meter.allows(1 + query.request.part_count()) => return None,
            _ if self.cluster_version() < SERVING_VERSION => {
                Answer::Refused(Refusal::Version(self.cluster_version()))
            }
            // The node has checked the free space. The store checks the rest when it applies the
            // write.
            Purpose::Check { .. } => Answer::Passed { cluster_version: self.cluster_version() },
            Purpose::Respond | Purpose::Results(_) => self.respond(query, meter).into(),
        };
        (!meter.has_stopped()).then_some(reply)
    }

    fn respond(&self, query: &Question, meter: &Meter<'_>) -> Result<Response, Refusal> {
        let outcome = query.applied();
        match &query.request {
            Request::Get { key, at, .. } => {
                let read = RangeRead::new(KeyRange::Key(key.clone()));
                let (_, mut found) = self.read_at(read, *at, meter)?;
                let value = |item| Response::Value(KeyValue::from(Record::of(item, true)));
                Ok(found.items.pop().map_or(Response::Missing, value))
            }
            Request::List(scan) => self.list_page(scan, meter),
            Request::Txn { txn, .. } => self.txn(txn, None, outcome, meter).map(Response::Txn),
            Request::Contend { contender, .. } => {
                let lock = Some(contender.name());
                self.txn(&contender.join(), lock, outcome, meter).map(Response::Txn)
            }
            Request::DeleteRange(_) => Ok(self.deleted(outcome)),
            Request::ShowLease { id, keys } => {
                let mut info = self.lease(*id).ok_or(Refusal::NoLease)?;
                info.holder = self.holder(*id, &query.visibility);
                let mut budget = RESPONSE_BYTES_MAX;
                let all = keys.then(|| leases::keys(self.rows(), *id)).into_iter().flatten();
                for key in all.take_while(|key| meter.allows(work_of_row(key.len()))) {
                    info.more_keys = budget == 0;
                    if info.more_keys {
                        break;
                    }
                    budget = budget.saturating_sub(key.len() + size_of_val(&key));
                    info.keys.push(key);
                }
                Ok(Response::Lease(info))
            }
            Request::ListLeases => Ok(self.list_leases(&query.visibility, meter)),
            Request::FindEmptyLeases { ttl_seconds, after } => {
                let filter = LeaseFilter { ttl_seconds: Some(*ttl_seconds), ..Default::default() };
                Ok(self.find_leases(&filter, *after, meter))
            }
            Request::FindLeases(filter, after) if **filter == LeaseFilter::ALL => {
                Ok(self.next_leases(*after, &query.visibility, meter))
            }
            Request::FindLeases(filter, after) => Ok(self.find_leases(filter, *after, meter)),
            Request::History(lookback) => {
                let now = (self.revision(), query.context);
                let allows = |it| meter.allows(it);
                self.history().read_page(lookback, now, allows).map(Response::Changes)
            }
            Request::CountLeases => Ok(Response::LeaseCounts(tenants::count(self.rows(), meter))),
            Request::Usage(prefix) => {
                Ok(Response::Usage(Box::new(self.usage(prefix, &query.visibility, meter))))
            }
            Request::ImportStep(step) => self.import_step(step, query.context),
            // These requests are handled elsewhere. Only a faulty peer sends one here.
            Request::Put { .. }
            | Request::Delete { .. }
            | Request::Watch(_)
            | Request::GrantLease { .. }
            | Request::RenewLease(_)
            | Request::RevokeLease(_)
            | Request::Compact(_)
            | Request::Begin
            | Request::Import(_) => Ok(Response::Missing),
        }
    }

    fn list_leases(&self, visibility: &Visibility, meter: &Meter<'_>) -> Response {
        let all = leases::all(self.rows()).take(LEASES_LISTED_MAX).take_while(|_| meter.allows(1));
        let mut leases: Vec<_> = all.filter_map(|id| self.lease(id)).collect();
        let mut budget = HOLDERS_BYTES_MAX;
        for lease in &mut leases {
            if budget == 0 || !meter.allows(visibility.work()) {
                break;
            }
            lease.holder = self.holder(lease.id, visibility);
            budget = budget.saturating_sub(lease.holder.as_ref().map_or(0, LeaseHolder::bytes));
        }
        Response::Leases { leases, count: self.leases().count }
    }

    /// Returns a further page of the list of leases, with their holders.
    fn next_leases(
        &self,
        after: Option<LeaseId>,
        visibility: &Visibility,
        meter: &Meter<'_>,
    ) -> Response {
        let found = tenants::find(self.rows(), &LeaseFilter::ALL, after, meter);
        let found = found.into_iter().take_while(|_| meter.allows(visibility.work()));
        let described =
            |id| Some(LeaseInfo { holder: self.holder(id, visibility), ..self.lease(id)? });
        Response::Leases {
            leases: found.filter_map(described).collect(),
            count: self.leases().count,
        }
    }

    fn find_leases(
        &self,
        filter: &LeaseFilter,
        after: Option<LeaseId>,
        meter: &Meter<'_>,
    ) -> Response {
        let found = tenants::find(self.rows(), filter, after, meter);
        let leases = found.into_iter().filter_map(|id| self.lease(id)).collect();
        Response::Leases { leases, count: self.leases().count }
    }

    fn import_step(&self, step: &ImportStep, context: NodeContext) -> Result<Response, Refusal> {
        let cluster_version = self.cluster_version();
        match step {
            ImportStep::Check(size) => {
                let needed_bytes = size.memory(context.row_overhead);
                let free_bytes = context.free_bytes;
                Ok(Response::ImportRoom { needed_bytes, free_bytes, cluster_version })
            }
            ImportStep::Find(prefix) => {
                let is_complete = !steps::sources(self.rows(), prefix.as_deref()).is_empty();
                Ok(Response::ImportFound { is_complete, revision: self.revision() })
            }
            ImportStep::FindSources(prefix) => {
                let sources = steps::sources(self.rows(), prefix.as_deref());
                Ok(Response::ImportSources { sources, revision: self.revision() })
            }
            ImportStep::Begin(_)
            | ImportStep::CompleteFrom { .. }
            | ImportStep::Adopt { .. }
            | ImportStep::Complete(_) => Ok(Response::Missing),
        }
    }

    /// Returns a lease's details, without its keys and holder.
    pub fn lease(&self, id: LeaseId) -> Option<LeaseInfo> {
        leases::info(self.rows(), id, self.time())
    }

    pub fn holder(&self, id: LeaseId, visibility: &Visibility) -> Option<LeaseHolder> {
        holders::visible_holder(self.rows(), id, self.time(), visibility)
    }

    /// Returns whether this lease was created by `paxos lock --at-least`, which keeps a lock held
    /// for a minimum time even after its holder exits.
    pub fn is_carried_over(&self, id: LeaseId) -> bool {
        holders::is_carried_over(self.rows(), id)
    }

    /// Returns the lease to which `key` is attached.
    pub fn lease_of(&self, key: &[u8]) -> Option<LeaseId> {
        self.rows().peek(Space::Keys, key, |row| split_key_value(row).0.lease)?
    }

    /// Like `lease_of`, but returns `None` unless `key` was last written at `revision`.
    pub fn lease_at(&self, key: &[u8], revision: u64) -> Option<Option<LeaseId>> {
        let numbers = self.rows().peek(Space::Keys, key, |row| split_key_value(row).0)?;
        (numbers.mod_revision == revision).then_some(numbers.lease)
    }

    /// Returns true if the history has `revision`, and no put in it has detached a key from its
    /// lease.
    pub fn has_kept_leases(&self, revision: u64) -> bool {
        let history = self.history();
        let has_lease = |row: &Row| split_key_value(row).0.lease.is_some();
        let detaches = |change: &KeyChange| {
            change.before.as_ref().is_some_and(has_lease)
                && change.after.as_ref().is_some_and(|row| !has_lease(row))
        };
        let later = history.from(history.index_of(revision));
        (history.first()..=self.revision()).contains(&revision)
            && !later.take_while(|change| change.revision == revision).any(detaches)
    }

    /// Returns every lease with its keys.
    pub fn leases_with_keys(
        &self,
    ) -> impl Iterator<Item = (LeaseInfo, impl Iterator<Item = bytes::Bytes>)> {
        let with_keys = |id| Some((self.lease(id)?, leases::keys(self.rows(), id)));
        leases::all(self.rows()).filter_map(with_keys)
    }

    /// Returns the next keys under `prefix`, as many as fit in a response. Works at any cluster
    /// version.
    pub fn page(&self, prefix: &[u8], after: Option<bytes::Bytes>) -> Items {
        let read = RangeRead::new(KeyRange::prefix(prefix));
        let mut budget = RESPONSE_BYTES_MAX;
        Past::at(self, self.revision(), &Meter::unlimited())
            .read(&RangeRead { after, ..read }, &mut budget)
    }

    /// Fails if `revision` has been compacted or has not been reached yet.
    fn check_revision(&self, revision: u64) -> Result<(), Refusal> {
        check_revision(revision, self.history().oldest(), self.revision())
    }

    fn read_at(&self, read: RangeRead, at: At, meter: &Meter<'_>) -> Result<(u64, Items), Refusal> {
        let revision = match at {
            At::Newest | At::AtLeast(_) => self.revision(),
            At::Revision(revision) => revision,
        };
        self.check_revision(revision)?;
        let mut budget = RESPONSE_BYTES_MAX;
        Ok((revision, Past::at(self, revision, meter).read(&read, &mut budget)))
    }

    fn list_page(&self, scan: &Scan, meter: &Meter<'_>) -> Result<Response, Refusal> {
        let after = scan.after.clone();
        let limit = scan.limit;
        let detail = scan.detail;
        let all = RangeRead::new(KeyRange::Prefix(scan.prefix.clone()));
        let (revision, found) =
            self.read_at(RangeRead { after, limit, detail, ..all }, scan.at, meter)?;
        if detail == Detail::Count {
            return Ok(Response::Counted { count: found.count, revision });
        }
        let record = |item| Record::of(item, detail == Detail::Values);
        let items = found.items.into_iter().map(record).collect();
        Ok(Response::Listed(Page { revision, items, more: found.more }))
    }

    /// Builds the response to a range deletion, by counting the changes of its revision.
    fn deleted(&self, outcome: Option<TxnOutcome>) -> Response {
        let Some(TxnOutcome { revision, wrote, .. }) = outcome else { return Response::Missing };
        let history = self.history();
        let count = match wrote {
            false => Some(0),
            true if revision < history.first() => None,
            true => Some((history.index_of(revision + 1) - history.index_of(revision)) as u64),
        };
        Response::Deleted { count, revision }
    }

    /// Computes a transaction's results. `outcome` is set if the transaction has been applied, and
    /// is `None` for a read-only transaction, which is evaluated on the current state. `lock` is
    /// the name of the lock if the transaction is that of a [`Request::Contend`].
    fn txn(
        &self,
        txn: &Txn,
        lock: Option<&[u8]>,
        outcome: Option<TxnOutcome>,
        meter: &Meter<'_>,
    ) -> Result<TxnResult, Refusal> {
        let Some(TxnOutcome { revision, succeeded, wrote }) = outcome else {
            check_budgets(txn, self.rows())?;
            let (succeeded, results) = Replay::new(self, self.revision(), false, meter).run(txn)?;
            return Ok(TxnResult { succeeded, revision: self.revision(), results: Some(results) });
        };
        let before = if wrote { revision.saturating_sub(1) } else { revision };
        let is_in_history = before + 1 >= self.history().first() && revision <= self.revision();
        let replay = || Replay { lock, ..Replay::new(self, before, wrote, meter) }.run(txn).ok();
        let replayed = is_in_history.then(replay).flatten();
        Ok(TxnResult { succeeded, revision, results: replayed.map(|(_, results)| results) })
    }
}

/// Replays a transaction to compute its results, without changing the store.
struct Replay<'a, S> {
    view: &'a View<S>,
    meter: &'a Meter<'a>,
    /// The state before the transaction, on which the comparisons are evaluated.
    before: Past<'a, S>,
    /// The state after the operations that have been replayed so far.
    now: Past<'a, S>,
    /// The bytes that are still free in the response.
    budget: usize,
    /// Whether the transaction created a revision. If not, the changes that follow `before` in the
    /// history belong to another write, and must not be replayed.
    wrote: bool,
    /// The name of the lock that the transaction contends for. Its read of a prefix then needs only
    /// the keys of the lock's queue.
    lock: Option<&'a [u8]>,
}

impl<'a, S: ReadEngine> Replay<'a, S> {
    fn new(view: &'a View<S>, revision: u64, wrote: bool, meter: &'a Meter<'a>) -> Replay<'a, S> {
        let before = Past::at(view, revision, meter);
        let now = Past::at(view, revision, meter);
        Replay { view, meter, before, now, budget: RESPONSE_BYTES_MAX, wrote, lock: None }
    }

    fn run(&mut self, txn: &Txn) -> Result<(bool, Vec<OpResult>), Refusal> {
        let ranges = txn.all_compares().into_iter().map(|compare| &compare.keys);
        let path = txn.evaluate(&self.before.within(ranges), self.meter);
        Ok((path.succeeded, self.results(txn, &path)?))
    }

    fn results(&mut self, txn: &Txn, path: &Path) -> Result<Vec<OpResult>, Refusal> {
        let operations = txn.branch(path.succeeded).iter();
        let paths = &mut path.nested.iter();
        let meter = self.meter;
        operations.take_while(|_| meter.allows(1)).map(|it| self.result(it, paths)).collect()
    }

    /// Returns the item that `change` replaced, unless the response is full.
    fn replaced(&mut self, change: &KeyChange) -> Option<Item> {
        if self.budget == 0 {
            return None;
        }
        let item = Item::of_shared(&change.key, change.before.as_ref()?);
        self.budget = self.budget.saturating_sub(item.bytes());
        Some(item)
    }

    fn result<'p>(
        &mut self,
        operation: &Op,
        paths: &mut impl Iterator<Item = &'p Path>,
    ) -> Result<OpResult, Refusal> {
        Ok(match operation {
            Op::Put { key, previous, .. } => {
                let change = self.now.step(|change| *change.key == **key);
                let previous = match change {
                    Some(change) if *previous => self.replaced(change),
                    _ => None,
                };
                OpResult::Put { previous }
            }
            Op::Delete { keys, previous } => {
                let mut count = 0;
                let mut items = Vec::new();
                while self.wrote
                    && let Some(change) = self.now.step(|it| keys.contains(&it.key))
                {
                    count += 1;
                    items.extend(previous.then(|| self.replaced(change)).flatten());
                }
                OpResult::Delete { count, previous: items }
            }
            Op::Get(read) => OpResult::Get(match read.revision {
                None if planted!(TxnReadsMissItsWrites) => self.before.read(read, &mut self.budget),
                None if let (Some(name), KeyRange::Prefix(_)) = (self.lock, &read.keys) => {
                    self.now.read_queue(name, read, &mut self.budget)
                }
                None => self.now.read(read, &mut self.budget),
                Some(revision) => {
                    self.view.check_revision(revision)?;
                    Past::at(self.view, revision, self.meter).read(read, &mut self.budget)
                }
            }),
            Op::Txn(nested) => {
                let path = paths.next().expect("each nested transaction has a path");
                OpResult::Txn { succeeded: path.succeeded, results: self.results(nested, path)? }
            }
        })
    }
}
