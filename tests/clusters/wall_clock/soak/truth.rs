//! Validates the responses that clients received, at the end of a soak run.
//!
//! Three properties are checked, on independent records:
//!
//! - Each key's history is linearizable, including its final value on every node.
//! - Every acknowledged write was applied exactly once, at the reported revision.
//! - All nodes hold the same data.
//!
//! A broken checker could pass everything, so each check is repeated with an injected error.

use crate::history::Clients;
use crate::linearizable::{self, Event, Operation};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;
use support::workload::{self, Outcome, Stored, Write};
use support::{Cluster, poll_until};

/// The final data of one node.
pub struct Held {
    pub node: &'static str,
    pub begun: Instant,
    pub ended: Instant,
    /// The keys that were each written only once.
    pub once: BTreeMap<String, Stored>,
    /// The shared keys, whose histories are checked for linearizability.
    pub shared: BTreeMap<String, Stored>,
}

/// Reads the data of each node in turn.
pub fn held(cluster: &Cluster) -> Vec<Held> {
    let ask = |node: &&'static str| {
        let begun = Instant::now();
        let once = workload::stored(cluster, node);
        let shared = workload::stored_under(Clients::PREFIX, cluster, node);
        Held { node, begun, ended: Instant::now(), once, shared }
    };
    cluster.nodes.iter().map(ask).collect()
}

/// Waits until all nodes have applied the same slot, and returns that slot and the revision.
pub fn same_position(cluster: &Cluster) -> (u64, u64) {
    poll_until("all nodes have applied the same", || {
        let mut positions = BTreeSet::new();
        for node in &cluster.nodes {
            let status = cluster.status(node)?;
            let slot = number(&status["applied_slot"])?;
            positions.insert((slot, number(&status["revision"])?));
        }
        positions.first().copied().filter(|_| positions.len() == 1)
    })
}

/// Parses a number. Fields that can be large are encoded as JSON strings.
fn number(value: &serde_json::Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

/// Returns a read event for each key in `events`, with the key's final value on one node.
pub fn last_reads(events: &[Event], held: &Held) -> Vec<Event> {
    let keys: BTreeSet<&str> = events.iter().map(|event| event.key.as_str()).collect();
    let read = |key: &str| {
        let stored = held.shared.get(key).and_then(|stored| stored.value.as_ref());
        let value = stored.map(|value| String::from_utf8_lossy(value).into_owned());
        let operation = Operation::Read(value);
        Event { key: key.to_owned(), operation, begun: held.begun, ended: Some(held.ended) }
    };
    keys.into_iter().map(read).collect()
}

/// Returns the keys of acknowledged writes that are missing from the store.
pub fn lost<'a>(history: &'a [Write], stored: &BTreeMap<String, Stored>) -> Vec<&'a str> {
    let is_lost = |write: &&Write| {
        matches!(write.outcome, Outcome::Applied(_)) && !stored.contains_key(&write.key)
    };
    history.iter().filter(is_lost).map(|write| write.key.as_str()).collect()
}

/// Acknowledged writes among the events.
pub fn acknowledged(events: &[Event]) -> usize {
    let is_one = |event: &&Event| match event.operation {
        Operation::Write(_) => event.ended.is_some(),
        Operation::WriteIf { told, .. } | Operation::Delete { told } => told == Some(true),
        Operation::Read(_) => false,
    };
    events.iter().filter(is_one).count()
}

/// Injects errors into valid records and asserts that they are detected. The last `reads` entries
/// of `events` must come from [`last_reads`].
pub fn planted_lies_are_found(history: &[Write], held: &Held, events: &mut [Event], reads: usize) {
    let first = events.len() - reads;
    // Skip keys with an operation of unknown outcome, which could explain a missing key.
    let open: BTreeSet<&str> =
        events.iter().filter(|e| e.ended.is_none()).map(|e| e.key.as_str()).collect();
    let is_sure = |event: &Event| !open.contains(event.key.as_str());
    let there = |event: &Event| matches!(event.operation, Operation::Read(Some(_)));
    let at = (first..events.len()).find(|at| is_sure(&events[*at]) && there(&events[*at]));
    let at = at.expect("something was written and is there");
    let truth = std::mem::replace(&mut events[at].operation, Operation::Read(None));
    let key = events[at].key.clone();
    assert!(!explained(events, &key), "a value of {key} that is gone in the end is not missed");
    events[at].operation = truth;
    assert!(explained(events, &key), "the truth is one again");

    let key = linearizable::plant_stale_read(events).expect("values were read twice");
    assert!(!explained(events, &key), "a stale read of {key} is not found");

    let done = history.iter().find(|write| matches!(write.outcome, Outcome::Applied(_)));
    let key = &done.expect("something was acknowledged").key;
    let mut without = held.once.clone();
    without.remove(key);
    assert_eq!(lost(history, &without), [key], "a lost write is not missed");
    assert_eq!(workload::contradictions(history, &without).len(), 1, "a lost write is no lie");
}

fn explained(events: &[Event], key: &str) -> bool {
    let of_key: Vec<Event> = events.iter().filter(|event| event.key == key).cloned().collect();
    linearizable::unexplained(&of_key).is_empty()
}
