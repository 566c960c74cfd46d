//! The promises of transactions, watches, leases and locks.
//!
//! All of them are judged against one list of changes, taken from the first store that makes each
//! revision. `digests.rs` shows that all stores make the same ones.

pub mod leases;
pub mod locks;
pub mod model;
pub mod transactions;
pub mod watches;

use super::versions::BUDGETS;
use super::violated;
use crate::world::shape::Shape;
use bytes::Bytes;
use model::{Keys, Row};
use paxos_ssh::disk::engine::MemoryEngine;
use paxos_ssh::paxos::message::{Entry, Payload};
use paxos_ssh::store::Store;
use paxos_ssh::store::command::VALUE_BYTES_MAX;
use paxos_ssh::store::request::Request;
use paxos_ssh::store::upkeep::Upkeep;
use paxos_ssh::wire::log::command::request_in;
use paxos_ssh::wire::log::marks::decode_upkeep;
use std::collections::BTreeMap;

/// What the keys of these clients start with.
pub const ROOT: &str = "x/";

/// A change takes at most so much of the history beside its key and the value that it replaced.
const CHANGE_BYTES: u64 = 128 + 32;

/// Values are no longer than this, unless the shape has large ones.
const SMALL_VALUE_BYTES: usize = 16;

/// A key and what it holds since; none if it was deleted.
pub type Change = (Bytes, Option<Row>);

/// What really happened.
#[derive(Default)]
pub struct Truth {
    /// The newest revision that a store has made.
    pub revision: u64,
    changes: BTreeMap<u64, Vec<Change>>,
    versions: BTreeMap<Bytes, BTreeMap<u64, Option<Row>>>,
    /// The highest revision that a proposed compaction names.
    compacted: u64,
    /// The lowest limit of the history that was proposed.
    history_limit: Option<u64>,
    /// At least the memory that all changes so far take in a history, and the same before each
    /// revision.
    history_bytes: u64,
    history_bytes_before: BTreeMap<u64, u64>,
    value_bytes_max: u64,
    /// Later revisions were certainly made under cluster version 5.
    pub budgets_after: Option<u64>,
}

impl Truth {
    pub fn keys_at(&self, revision: u64) -> Keys {
        let row = |key: &Bytes| Some((key.clone(), self.row_at(key, revision)?.clone()));
        self.versions.keys().filter_map(row).collect()
    }

    pub fn row_at(&self, key: &[u8], revision: u64) -> Option<&Row> {
        self.versions.get(key)?.range(..=revision).next_back()?.1.as_ref()
    }

    /// Whether the changes from this revision on may take more than a store keeps of the limit in
    /// the log: seven eighths.
    fn may_exceed_limit(&self, revision: u64) -> bool {
        let before = self.history_bytes_before.range(revision..).next();
        let bytes = before.map_or(0, |(_, before)| self.history_bytes - before);
        self.history_limit.is_some_and(|limit| bytes > limit - limit / 8)
    }

    /// A request for this revision was refused as compacted.
    pub fn is_compacted(&self, check: &str, revision: u64) {
        if revision >= self.compacted && !self.may_exceed_limit(revision) {
            let most = self.compacted;
            violated(check, &format!("{revision} is called compacted; no entry goes past {most}"));
        }
    }
}

/// See the module's documentation.
#[derive(Default)]
pub struct Coordination {
    pub truth: Truth,
    pub transactions: transactions::Transactions,
    pub leases: leases::Leases,
    pub locks: locks::Locks,
    /// How often each promise was checked.
    pub counts: BTreeMap<&'static str, u64>,
}

impl Coordination {
    pub fn new(shape: &Shape) -> Coordination {
        let value_bytes_max = shape.large_every.map_or(SMALL_VALUE_BYTES, |_| VALUE_BYTES_MAX);
        let truth = Truth { value_bytes_max: value_bytes_max as u64, ..Truth::default() };
        Coordination { truth, ..Coordination::default() }
    }

    pub fn count(&mut self, what: &'static str, times: usize) {
        *self.counts.entry(what).or_default() += times as u64;
    }

    /// An acceptor votes for this.
    pub fn accepted(&mut self, entry: &Entry<Bytes>) {
        let Payload::Command(command) = &entry.payload else { return };
        let truth = &mut self.truth;
        match (decode_upkeep(command), request_in(command)) {
            (Ok(Upkeep::Compact(revision)), _) | (_, Some(Request::Compact(revision))) => {
                truth.compacted = truth.compacted.max(revision);
            }
            (Ok(Upkeep::HistoryLimit(limit)), _) => {
                truth.history_limit = truth.history_limit.into_iter().chain([limit.bytes]).min();
            }
            _ => {}
        }
    }

    /// A store shows this, at this real time.
    pub fn applied(&mut self, store: &Store<MemoryEngine>, micros: u64) {
        self.leases.applied(store, micros);
        if store.cluster_version() >= BUDGETS {
            self.truth.budgets_after.get_or_insert(store.revision());
        }
        if store.revision() <= self.truth.revision {
            return;
        }
        for event in store.changes_after(self.truth.revision) {
            let truth = &mut self.truth;
            truth.history_bytes_before.entry(event.revision).or_insert(truth.history_bytes);
            truth.history_bytes += CHANGE_BYTES + event.key.len() as u64 + truth.value_bytes_max;
            if event.key.starts_with(ROOT.as_bytes()) {
                let row = event.item.as_ref().map(Row::of);
                self.transactions.changed(&event.key, row.as_ref());
                let versions = self.truth.versions.entry(event.key.clone()).or_default();
                versions.insert(event.revision, row.clone());
                self.truth.changes.entry(event.revision).or_default().push((event.key, row));
            }
        }
        self.truth.revision = store.revision();
    }
}
