//! Answers reads from a view, and computes the results of a transaction that was applied.
//!
//! The log keeps only the outcome of each transaction. The node that answers goes back to the
//! revision before it, judges the compares there, and steps through the changes that it made.

#![deny(clippy::wildcard_enum_match_arm)]

use super::engine::{ReadEngine, Space};
use super::history::{HISTORY_VERSION, KeyChange};
use super::leases;
use super::leases::LeaseInfo;
use super::outcome::{Refusal, TxnOutcome};
use super::past::{NO_BOUNDS, Past};
use super::range::{Detail, Item, Items, KeyRange, LeaseId, RangeRead};
use super::request::{At, Page, Part, Record, Request, Response, Scan};
use super::txn::{Op, OpResult, Txn, TxnResult};
use super::view::{KeyValue, View};

/// Bytes of the keys and values in one answer. With one more value it still fits into a frame.
pub(crate) const ANSWER_BYTES_MAX: usize = 4 << 20;

/// Leases in one answer: a quarter of its bytes.
const LEASES_LISTED_MAX: usize = 100_000;

/// A request for a node with a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    pub(crate) request: Request,
    /// Its outcome, if it is a write that was applied.
    pub(crate) applied: Option<TxnOutcome>,
}

impl Question {
    /// The revision that the store must have reached before it answers.
    pub(crate) fn revision_needed(&self) -> u64 {
        let mut needed = self.applied.map_or(0, |outcome| outcome.revision);
        self.request.parts(&mut |part| {
            if let Part::Revision(revision) = part {
                needed = needed.max(revision);
            }
        });
        needed
    }
}

impl<S: ReadEngine> View<S> {
    /// About how many keys and changes the answer looks at.
    pub(crate) fn effort(&self, question: &Question) -> u64 {
        if let Request::ShowLease { id, keys } = question.request {
            return if keys { leases::key_count(self.rows(), id) } else { 0 };
        }
        let mut oldest = question.applied.map(|outcome| outcome.revision);
        let (mut ranges, mut keys) = (0, 0);
        question.request.parts(&mut |part| match part {
            Part::Revision(revision) => oldest = Some(oldest.map_or(revision, |o| o.min(revision))),
            Part::Reads(KeyRange::Key(_)) => ranges += 1,
            Part::Reads(range) => {
                let [start, end] = [Some(range.start().to_vec()), range.end()];
                let before = |key: Vec<u8>| self.rows().count_before(Space::Keys, &key);
                ranges += 1;
                keys += end.map_or(self.count(), before).saturating_sub(start.map_or(0, before));
            }
            Part::ReadsLeases => keys += self.leases().count,
            Part::Writes(_)
            | Part::Adds(..)
            | Part::Compares(_)
            | Part::After(_)
            | Part::Grants(_)
            | Part::UsesLease(_)
            | Part::Compacts
            | Part::Imports => {}
        });
        let history = self.history();
        let later = oldest.map_or(0, |oldest| history.len() - history.index_of(oldest));
        keys + later as u64 * ranges.max(1)
    }

    /// Answers a read, or a write that was applied.
    pub(crate) fn answer(&self, question: &Question) -> Result<Response, Refusal> {
        if self.cluster_version() < HISTORY_VERSION {
            return Err(Refusal::Version(self.cluster_version()));
        }
        let outcome = question.applied;
        match &question.request {
            Request::Get { key, at, .. } => {
                let read = RangeRead::new(KeyRange::Key(key.clone()));
                let (_, mut found) = self.read_at(read, *at)?;
                let value = |item| Response::Value(KeyValue::from(Record::of(item, true)));
                Ok(found.items.pop().map_or(Response::Missing, value))
            }
            Request::List(scan) => self.list_page(scan),
            Request::Txn { txn, .. } => self.txn(txn, outcome).map(Response::Txn),
            Request::DeleteRange(_) => Ok(self.deleted(outcome)),
            Request::ShowLease { id, keys } => {
                let mut info =
                    leases::info(self.rows(), *id, self.time()).ok_or(Refusal::NoLease)?;
                let mut room = ANSWER_BYTES_MAX;
                for key in leases::keys(self.rows(), *id).take_while(|_| *keys) {
                    info.more_keys = room == 0;
                    if info.more_keys {
                        break;
                    }
                    room = room.saturating_sub(key.len() + size_of_val(&key));
                    info.keys.push(key);
                }
                Ok(Response::Lease(info))
            }
            Request::ListLeases => {
                let all = leases::all(self.rows()).take(LEASES_LISTED_MAX);
                let all = all.filter_map(|id| self.lease(id));
                Ok(Response::Leases { leases: all.collect(), count: self.leases().count })
            }
            // Their answers are made elsewhere; only a faulty peer asks for one here.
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

    /// What is known of a lease, but for its keys.
    pub(crate) fn lease(&self, id: LeaseId) -> Option<LeaseInfo> {
        leases::info(self.rows(), id, self.time())
    }

    /// Every lease, with its keys.
    pub(crate) fn leases_with_keys(
        &self,
    ) -> impl Iterator<Item = (LeaseInfo, impl Iterator<Item = bytes::Bytes>)> {
        let with_keys = |id| Some((self.lease(id)?, leases::keys(self.rows(), id)));
        leases::all(self.rows()).filter_map(with_keys)
    }

    /// The next keys under a prefix, as many as fit into an answer, at any cluster version.
    pub(crate) fn page(&self, prefix: &[u8], after: Option<bytes::Bytes>) -> Items {
        let (read, mut room) = (RangeRead::new(KeyRange::prefix(prefix)), ANSWER_BYTES_MAX);
        Past::at(self, self.revision()).read(&RangeRead { after, ..read }, &mut room)
    }

    fn check_revision(&self, revision: u64) -> Result<(), Refusal> {
        check_revision(revision, self.history().oldest(), self.revision())
    }

    fn read_at(&self, read: RangeRead, at: At) -> Result<(u64, Items), Refusal> {
        let revision = match at {
            At::Newest | At::AtLeast(_) => self.revision(),
            At::Revision(revision) => revision,
        };
        self.check_revision(revision)?;
        let mut room = ANSWER_BYTES_MAX;
        Ok((revision, Past::at(self, revision).read(&read, &mut room)))
    }

    fn list_page(&self, scan: &Scan) -> Result<Response, Refusal> {
        let (after, limit, detail) = (scan.after.clone(), scan.limit, scan.detail);
        let all = RangeRead::new(KeyRange::Prefix(scan.prefix.clone()));
        let (revision, found) = self.read_at(RangeRead { after, limit, detail, ..all }, scan.at)?;
        if detail == Detail::Count {
            return Ok(Response::Counted { count: found.count, revision });
        }
        let record = |item| Record::of(item, detail == Detail::Values);
        let items = found.items.into_iter().map(record).collect();
        Ok(Response::Listed(Page { revision, items, more: found.more }))
    }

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

    fn txn(&self, txn: &Txn, outcome: Option<TxnOutcome>) -> Result<TxnResult, Refusal> {
        let Some(TxnOutcome { revision, succeeded, wrote }) = outcome else {
            let (succeeded, results) = Replay::new(self, self.revision(), false).run(txn)?;
            return Ok(TxnResult { succeeded, revision: self.revision(), results: Some(results) });
        };
        let before = revision.saturating_sub(wrote.into());
        let is_kept = before + 1 >= self.history().first() && revision <= self.revision();
        let replayed = is_kept.then(|| Replay::new(self, before, wrote).run(txn).ok()).flatten();
        Ok(TxnResult { succeeded, revision, results: replayed.map(|(_, results)| results) })
    }
}

/// Whether a store with these bounds can be read at the revision.
pub(super) fn check_revision(revision: u64, oldest: u64, newest: u64) -> Result<(), Refusal> {
    if revision < oldest {
        Err(Refusal::Compacted { oldest })
    } else if revision > newest {
        Err(Refusal::Future { newest })
    } else {
        Ok(())
    }
}

/// Goes through a transaction again, without changing anything.
struct Replay<'a, S> {
    view: &'a View<S>,
    before: Past<'a, S>,
    now: Past<'a, S>,
    room: usize,
    /// If it made no revision, the next one is another's.
    wrote: bool,
}

impl<'a, S: ReadEngine> Replay<'a, S> {
    fn new(view: &'a View<S>, revision: u64, wrote: bool) -> Replay<'a, S> {
        let [before, now] = [revision; 2].map(|revision| Past::at(view, revision));
        Replay { view, before, now, room: ANSWER_BYTES_MAX, wrote }
    }

    fn run(&mut self, txn: &Txn) -> Result<(bool, Vec<OpResult>), Refusal> {
        let succeeded = txn.compares.iter().all(|compare| {
            compare.holds_of(self.before.items(&RangeRead::new(compare.keys.clone()), NO_BOUNDS))
        });
        let results = txn.branch(succeeded).iter().map(|operation| self.result(operation));
        Ok((succeeded, results.collect::<Result<_, _>>()?))
    }

    /// The row that a change replaced, if there is room for it.
    fn replaced(&mut self, change: &KeyChange) -> Option<Item> {
        let item = Item::of_shared(&change.key, change.before.as_ref().filter(|_| self.room > 0)?);
        self.room = self.room.saturating_sub(item.bytes());
        Some(item)
    }

    fn result(&mut self, operation: &Op) -> Result<OpResult, Refusal> {
        Ok(match operation {
            Op::Put { key, previous, .. } => {
                let change = self.now.step(|change| *change.key == **key).filter(|_| *previous);
                OpResult::Put { previous: change.and_then(|change| self.replaced(change)) }
            }
            Op::Delete { keys, previous } => {
                let (mut count, mut items) = (0, Vec::new());
                while self.wrote
                    && let Some(change) = self.now.step(|it| keys.contains(&it.key))
                {
                    count += 1;
                    items.extend(previous.then(|| self.replaced(change)).flatten());
                }
                OpResult::Delete { count, previous: items }
            }
            Op::Get(read) => OpResult::Get(match read.revision {
                None if planted!(TxnReadsMissItsWrites) => self.before.read(read, &mut self.room),
                None => self.now.read(read, &mut self.room),
                Some(revision) => {
                    self.view.check_revision(revision)?;
                    Past::at(self.view, revision).read(read, &mut self.room)
                }
            }),
            Op::Txn(nested) => {
                let (succeeded, results) = self.run(nested)?;
                OpResult::Txn { succeeded, results }
            }
        })
    }
}
