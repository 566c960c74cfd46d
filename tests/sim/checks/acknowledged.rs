//! Checks responses to clients: an acknowledged write is never lost, later reads see it, and a
//! write that was reported as not applied never takes effect.
//!
//! Comparing revisions makes this cheap to check for all keys. `linearizable.rs` does a full
//! linearizability search for a few shared keys.
//!
//! Sources: the durability guarantee in `docs/internals/protocol.md`, "What is agreed on", and the
//! real-time order of Herlihy and Wing, "Linearizability" (1990), §2.

use super::violated;
use bytes::Bytes;
use paxos_ssh_interface::command::show::answer::Record;
use paxos_ssh_server::formats::peer::store_call::Found;
use paxos_ssh_server::node::driver::StoreView;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The responses that clients have received.
#[derive(Default)]
pub struct Acknowledged {
    /// The value and revision of each acknowledged write to a key that is written only once.
    writes: BTreeMap<Vec<u8>, (Bytes, u64)>,
    /// The highest revision acknowledged to any client.
    revision: u64,
    /// The write-once keys whose write was reported as definitely not applied.
    rejected: BTreeSet<Vec<u8>>,
    /// The number of acknowledged writes, including writes to shared keys.
    count: u64,
    reads: u64,
}

impl Acknowledged {
    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn reads(&self) -> u64 {
        self.reads
    }

    /// Returns the lowest revision that a read starting now may see.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Records that a change was acknowledged at this revision.
    pub fn record_change(&mut self, revision: u64) {
        self.revision = self.revision.max(revision);
        self.count += 1;
    }

    /// Records an acknowledged write to a write-once key.
    pub fn record_write(&mut self, key: &[u8], value: Bytes, revision: u64) {
        self.record_change(revision);
        if self.writes.insert(key.to_vec(), (value, revision)).is_some() {
            violated("acknowledged", "one write was acknowledged twice");
        }
    }

    /// Records that the write to a write-once key was reported as definitely not applied.
    pub fn record_rejection(&mut self, key: &[u8]) {
        self.rejected.insert(key.to_vec());
    }

    /// Checks a read that saw revision `seen`. `min_revision` was the highest acknowledged revision
    /// when the read began.
    pub fn check_read(&mut self, min_revision: u64, seen: u64) {
        self.reads += 1;
        if seen < min_revision {
            let message = format!(
                "a read saw revision {seen} though {min_revision} was acknowledged before it"
            );
            violated("acknowledged", &message);
        }
    }

    /// Checks a listing of the write-once keys that follow `after`. It must be sorted, and must
    /// contain every acknowledged write up to its revision.
    pub fn check_listing(&self, after: &[u8], page: &Found) {
        let mut last = after;
        for record in &page.records {
            if record.key[..] <= *last {
                let message = format!("a listing repeats or misorders {:?}", record.key);
                violated("acknowledged", &message);
            }
            last = &record.key;
        }
        let listed: BTreeMap<&[u8], &Record> =
            page.records.iter().map(|record| (&record.key[..], record)).collect();
        // The last page must have all remaining keys, and any other page those up to its last key.
        let end = if page.ended { Bound::Unbounded } else { Bound::Included(last.to_vec()) };
        let expected = self.writes.range((Bound::Excluded(after.to_vec()), end));
        for (key, (value, revision)) in
            expected.filter(|(_, (_, revision))| *revision <= page.revision)
        {
            let name = String::from_utf8_lossy(key);
            match listed.get(&key[..]) {
                None => violated("acknowledged", &format!("a listing omits {name}")),
                Some(record)
                    if record.value.as_ref() != Some(value) || record.revision != *revision =>
                {
                    violated("acknowledged", &format!("a listing has the wrong record for {name}"));
                }
                Some(_) => {}
            }
        }
    }

    /// Checks that the final store contains every acknowledged write and no rejected write.
    pub fn check_final_store(&self, view: &StoreView) {
        for (key, (value, revision)) in &self.writes {
            let name = String::from_utf8_lossy(key);
            let Some(stored) = view.get(key) else {
                violated("acknowledged", &format!("{name} was acknowledged and is lost"));
            };
            if stored.value[..] != value[..] || stored.mod_revision != *revision {
                violated("acknowledged", &format!("{name} differs from its acknowledged write"));
            }
        }
        for key in &self.rejected {
            if view.get(key).is_some() {
                let name = String::from_utf8_lossy(key);
                violated("acknowledged", &format!("{name} was rejected but applied"));
            }
        }
    }
}
