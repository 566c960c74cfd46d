//! Checks the guarantees of transactions, watches, leases and locks.
//!
//! All checks use one reference list of changes, which is taken from the first store to reach each
//! revision, or from `replay` if that store has already compacted it. `digests.rs` checks that all
//! stores make the same changes.

pub mod leases;
pub mod locks;
pub mod model;
pub mod replay;
pub mod transactions;
pub mod watches;

use super::violated;
use crate::world::params::Params;
use bytes::Bytes;
use model::{Keys, Row};
use paxos_ssh_core::codec::command::request_in;
use paxos_ssh_core::codec::marks::decode_upkeep;
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::command::VALUE_BYTES_MAX;
use paxos_ssh_core::store::request::Request;
use paxos_ssh_core::store::upkeep::Upkeep;
use paxos_ssh_core::store::versions::SERVING_VERSION;
use paxos_ssh_server::disk::engine::MemoryEngine;
use std::collections::BTreeMap;
use transactions::Transactions;

/// The prefix of all keys that the coordination clients use.
pub const ROOT: &str = "x/";

/// The maximum overhead of a change in the store's revision history, excluding its key and the
/// replaced value.
const CHANGE_BYTES: u64 = 128 + 32;

/// The maximum value size, unless the run is configured to write large values.
const SMALL_VALUE_BYTES: usize = 16;

/// A key and its new row, or `None` if the key was deleted.
pub type Change = (Bytes, Option<Row>);

/// The reference list of all changes.
#[derive(Default)]
pub struct ChangeLog {
    /// The newest revision that any store has reached.
    pub revision: u64,
    pub changes: BTreeMap<u64, Vec<Change>>,
    /// The rows of each key, by the revision that wrote them.
    versions: BTreeMap<Bytes, BTreeMap<u64, Option<Row>>>,
    /// The highest revision in any proposed compaction.
    compacted: u64,
    /// The lowest size limit that was proposed for the revision history.
    history_limit: Option<u64>,
    /// An upper bound on the memory that all changes so far occupy in the revision history.
    /// `history_bytes_before` holds this bound as it was before each revision.
    history_bytes: u64,
    history_bytes_before: BTreeMap<u64, u64>,
    value_bytes_max: u64,
}

impl ChangeLog {
    pub fn keys_at(&self, revision: u64) -> Keys {
        let row = |key: &Bytes| Some((key.clone(), self.row_at(key, revision)?.clone()));
        self.versions.keys().filter_map(row).collect()
    }

    pub fn row_at(&self, key: &[u8], revision: u64) -> Option<&Row> {
        self.versions.get(key)?.range(..=revision).next_back()?.1.as_ref()
    }

    /// Returns whether the store has compacted changes that are not in this list yet.
    fn has_missed_changes_of(&self, store: &Store<MemoryEngine>) -> bool {
        let first_kept = store.changes_after(self.revision).next().map(|event| event.revision);
        first_kept.map_or(store.revision(), |first| first - 1) > self.revision
    }

    /// Adds the store's changes that are newer than this list. Every revision must have a change,
    /// which holds because no simulated client imports revisions, and none sees a recovery.
    fn add_changes(&mut self, store: &Store<MemoryEngine>, transactions: &mut Transactions) {
        if self.has_missed_changes_of(store) {
            violated("history", &format!("the changes after {} are missing", self.revision));
        }
        for event in store.changes_after(self.revision) {
            self.history_bytes_before.entry(event.revision).or_insert(self.history_bytes);
            self.history_bytes += CHANGE_BYTES + event.key.len() as u64 + self.value_bytes_max;
            if event.key.starts_with(ROOT.as_bytes()) {
                let row = event.item.as_ref().map(Row::of);
                transactions.check_value_is_unique(&event.key, row.as_ref());
                let versions = self.versions.entry(event.key.clone()).or_default();
                versions.insert(event.revision, row.clone());
                self.changes.entry(event.revision).or_default().push((event.key, row));
            }
        }
        self.revision = self.revision.max(store.revision());
    }

    /// Returns whether the changes from `revision` onwards may exceed seven eighths of the history
    /// limit, which is as much as a store keeps when it compacts.
    fn may_exceed_limit(&self, revision: u64) -> bool {
        let before = self.history_bytes_before.range(revision..).next();
        let bytes = before.map_or(0, |(_, before)| self.history_bytes - before);
        self.history_limit.is_some_and(|limit| bytes > limit - limit / 8)
    }

    /// Checks that `revision` can have been compacted, after a request was rejected for that
    /// reason.
    pub fn check_compacted(&self, check: &str, revision: u64) {
        if revision >= self.compacted && !self.may_exceed_limit(revision) {
            let highest = self.compacted;
            violated(check, &format!("{revision} is reported as compacted, above {highest}"));
        }
    }
}

/// The state of all coordination checks.
#[derive(Default)]
pub struct Coordination {
    pub change_log: ChangeLog,
    pub replay: replay::Replay,
    pub transactions: Transactions,
    pub leases: leases::Leases,
    pub locks: locks::Locks,
    /// How often each guarantee was checked.
    pub counts: BTreeMap<&'static str, u64>,
}

impl Coordination {
    pub fn new(params: &Params) -> Coordination {
        let value_bytes_max =
            params.large_value_every.map_or(SMALL_VALUE_BYTES, |_| VALUE_BYTES_MAX);
        let change_log =
            ChangeLog { value_bytes_max: value_bytes_max as u64, ..ChangeLog::default() };
        Coordination { change_log, ..Coordination::default() }
    }

    /// Adds `times` to the statistic `name`.
    pub fn count(&mut self, name: &'static str, times: usize) {
        *self.counts.entry(name).or_default() += times as u64;
    }

    /// Records any compaction or history limit in an entry that an acceptor voted for.
    pub fn record_vote(&mut self, entry: &Entry<Bytes>) {
        let Payload::Command(command) = &entry.payload else { return };
        let change_log = &mut self.change_log;
        // A compaction comes either from the leader's own maintenance (upkeep) or from a client.
        match (decode_upkeep(command), request_in(command)) {
            (Ok(Upkeep::Compact(revision)), _) | (_, Some(Request::Compact(revision))) => {
                change_log.compacted = change_log.compacted.max(revision);
            }
            (Ok(Upkeep::HistoryLimit(limit)), _) => {
                change_log.history_limit =
                    change_log.history_limit.into_iter().chain([limit.bytes]).min();
            }
            _ => {}
        }
    }

    /// Records the new changes in a store. `micros` is the current real time.
    pub fn observe_store(&mut self, store: &Store<MemoryEngine>, micros: u64) {
        self.leases.observe_store(store, micros);
        if store.revision() <= self.change_log.revision {
            return;
        }
        if store.cluster_version() < SERVING_VERSION {
            violated("versions", "a write was applied before the cluster version was raised");
        }
        if self.change_log.has_missed_changes_of(store) {
            self.count("replays of the log", 1);
            while let Some(replayed) = self.replay.apply_next(store.applied()) {
                if replayed.applied() == store.applied() && replayed.digest() != store.digest() {
                    violated("history", "the replay of the log differs from a node's store");
                }
                self.change_log.add_changes(replayed, &mut self.transactions);
            }
        }
        self.change_log.add_changes(store, &mut self.transactions);
    }
}
