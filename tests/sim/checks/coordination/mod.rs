//! The promises of transactions, watches, leases and locks.
//!
//! All of them are judged against one list of changes, taken from the first store that makes each
//! revision. `digests.rs` shows that all stores make the same ones.

pub mod leases;
pub mod locks;
pub mod model;
pub mod transactions;
pub mod watches;

use super::violated;
use bytes::Bytes;
use model::{Keys, Row};
use paxos_ssh::disk::engine::MemoryEngine;
use paxos_ssh::paxos::message::{Entry, Payload};
use paxos_ssh::store::Store;
use paxos_ssh::store::request::Request;
use paxos_ssh::store::upkeep::Upkeep;
use paxos_ssh::wire::log::command::request_in;
use paxos_ssh::wire::log::marks::decode_upkeep;
use std::collections::BTreeMap;

/// What the keys of these clients start with.
pub const ROOT: &str = "x/";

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
}

impl Truth {
    pub fn keys_at(&self, revision: u64) -> Keys {
        let row = |key: &Bytes| Some((key.clone(), self.row_at(key, revision)?.clone()));
        self.versions.keys().filter_map(row).collect()
    }

    pub fn row_at(&self, key: &[u8], revision: u64) -> Option<&Row> {
        self.versions.get(key)?.range(..=revision).next_back()?.1.as_ref()
    }

    /// A request for this revision was refused as compacted.
    pub fn is_compacted(&self, check: &str, revision: u64) {
        if revision >= self.compacted {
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
    pub fn count(&mut self, what: &'static str, times: usize) {
        *self.counts.entry(what).or_default() += times as u64;
    }

    /// An acceptor votes for this.
    pub fn accepted(&mut self, entry: &Entry<Bytes>) {
        let Payload::Command(command) = &entry.payload else { return };
        if let (Ok(Upkeep::Compact(revision)), _) | (_, Some(Request::Compact(revision))) =
            (decode_upkeep(command), request_in(command))
        {
            self.truth.compacted = self.truth.compacted.max(revision);
        }
    }

    /// A store shows this, at this real time.
    pub fn applied(&mut self, store: &Store<MemoryEngine>, micros: u64) {
        self.leases.applied(store, micros);
        if store.revision() <= self.truth.revision {
            return;
        }
        for event in store.changes_after(self.truth.revision) {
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
