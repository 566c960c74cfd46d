//! Validates the responses that clients received, at the end of a soak run.
//!
//! Three properties are checked, on independent records:
//!
//! - Each key's history is linearizable, including its final value on every node.
//! - Every acknowledged write was applied exactly once, at the reported revision.
//! - All nodes hold the same data.
//!
//! A broken checker could pass everything, so the first two checks are repeated on falsified data.

use super::report;
use crate::history::{Clients, Record};
use crate::linearizable::{self, Event, Operation};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;
use support::workload::{self, Outcome, Stored, Write};
use support::{Cluster, poll_until};

/// Asserts that all responses to clients were correct, and prints statistics. `history` comes from
/// the writers, which use a new key for each write, and `record` from the clients with shared keys.
pub fn check_responses(cluster: &Cluster, history: &[Write], mut record: Record) {
    let (slot, revision) = wait_for_same_slot(cluster);
    let nodes = read_all_nodes(cluster);
    let operations = record.events.len();
    print_write_counts(history, &record);

    for data in &nodes {
        let lost = lost_writes(history, &data.unique);
        let contradictions = workload::contradictions(history, &data.unique);
        let first: Vec<&String> = contradictions.iter().take(10).collect();
        assert!(
            contradictions.is_empty(),
            "{}: {} lost writes, {} contradictions: {first:#?}",
            data.node,
            lost.len(),
            contradictions.len()
        );
        let is_same = data.unique == nodes[0].unique && data.shared == nodes[0].shared;
        assert!(is_same, "{} and {} hold different data", data.node, nodes[0].node);
    }
    println!("lost: 0, applied twice: 0, read back from each of {} nodes", nodes.len());

    let reads: Vec<_> = nodes.iter().flat_map(|data| final_reads(&record.events, data)).collect();
    record.events.extend(reads);
    let bad_keys = linearizable::non_linearizable_keys(&record.events);
    for key in &bad_keys {
        report::key_history(&record.events, key).iter().for_each(|line| eprintln!("{line}"));
    }
    assert!(bad_keys.is_empty(), "these keys are not linearizable: {bad_keys:?}");
    let keys = linearizable::by_key(&record.events).len();
    println!("histories: {keys} keys with {operations} operations, all linearizable");
    println!("state: equal on all nodes, slot {slot}, revision {revision}");

    a_lost_value_is_detected(&mut record.events, operations);
    a_stale_read_is_detected(&mut record.events);
    a_lost_write_is_detected(history, &nodes[0]);
    println!("falsified data (a stale read, a lost value, a lost write): all detected");
}

fn print_write_counts(history: &[Write], record: &Record) {
    let (applied, unknown, not_applied) = workload::count(history);
    let acknowledged = applied + count_acknowledged(&record.events);
    let unknown = unknown + record.events.iter().filter(|event| event.ended.is_none()).count();
    println!(
        "writes: {acknowledged} acknowledged ({applied} of them to a key of their own), {unknown} \
         unknown, {not_applied} failed and certainly not applied; {} other requests failed",
        record.refused
    );
}

/// The final data of one node.
struct NodeData {
    node: &'static str,
    /// When reading the data began and ended.
    begun: Instant,
    ended: Instant,
    /// The keys that were each written only once.
    unique: BTreeMap<String, Stored>,
    /// The shared keys, whose histories are checked for linearizability.
    shared: BTreeMap<String, Stored>,
}

/// Reads the data of each node in turn.
fn read_all_nodes(cluster: &Cluster) -> Vec<NodeData> {
    let read_node = |node: &&'static str| {
        let begun = Instant::now();
        let unique = workload::stored(cluster, node);
        let shared = workload::stored_under(Clients::PREFIX, cluster, node);
        NodeData { node, begun, ended: Instant::now(), unique, shared }
    };
    cluster.nodes.iter().map(read_node).collect()
}

/// Waits until all nodes have applied the same slot, and returns that slot and the revision.
fn wait_for_same_slot(cluster: &Cluster) -> (u64, u64) {
    poll_until("all nodes have applied the same slot", || {
        let mut positions = BTreeSet::new();
        for node in &cluster.nodes {
            let status = cluster.status(node)?;
            let slot = parse_number(&status["applied_slot"])?;
            positions.insert((slot, parse_number(&status["revision"])?));
        }
        positions.first().copied().filter(|_| positions.len() == 1)
    })
}

/// Parses a number. Fields that can be large are encoded as JSON strings.
fn parse_number(value: &serde_json::Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

/// Returns a read event for each key in `events`, with the key's final value on one node.
fn final_reads(events: &[Event], data: &NodeData) -> Vec<Event> {
    let keys: BTreeSet<&str> = events.iter().map(|event| event.key.as_str()).collect();
    let read = |key: &str| {
        let stored = data.shared.get(key).and_then(|stored| stored.value.as_ref());
        let value = stored.map(|value| String::from_utf8_lossy(value).into_owned());
        let operation = Operation::Read(value);
        Event { key: key.to_owned(), operation, begun: data.begun, ended: Some(data.ended) }
    };
    keys.into_iter().map(read).collect()
}

/// Returns the keys of acknowledged writes that are missing from the store.
fn lost_writes<'a>(history: &'a [Write], stored: &BTreeMap<String, Stored>) -> Vec<&'a str> {
    let is_lost = |write: &&Write| {
        matches!(write.outcome, Outcome::Applied(_)) && !stored.contains_key(&write.key)
    };
    history.iter().filter(is_lost).map(|write| write.key.as_str()).collect()
}

/// Counts the events that changed a key and were acknowledged.
fn count_acknowledged(events: &[Event]) -> usize {
    let is_acknowledged = |event: &&Event| match event.operation {
        Operation::Write(_) => event.ended.is_some(),
        Operation::WriteIf { succeeded, .. } | Operation::Delete { succeeded } => {
            succeeded == Some(true)
        }
        Operation::Read(_) => false,
    };
    events.iter().filter(is_acknowledged).count()
}

/// Changes one final read so that it finds no key, and then restores it. The events from
/// `first_final_read` onwards must come from [`final_reads`].
fn a_lost_value_is_detected(events: &mut [Event], first_final_read: usize) {
    // Skip keys with an operation of unknown outcome, which could explain a missing key.
    let unknown = events.iter().filter(|event| event.ended.is_none());
    let uncertain_keys: BTreeSet<&str> = unknown.map(|event| event.key.as_str()).collect();
    let is_suitable = |event: &Event| {
        !uncertain_keys.contains(event.key.as_str())
            && matches!(event.operation, Operation::Read(Some(_)))
    };
    let index = (first_final_read..events.len()).find(|index| is_suitable(&events[*index]));
    let index = index.expect("a shared key has a value at the end");
    let original = std::mem::replace(&mut events[index].operation, Operation::Read(None));
    let key = events[index].key.clone();
    assert!(!is_key_linearizable(events, &key), "the checker missed the lost value of {key}");
    events[index].operation = original;
    assert!(is_key_linearizable(events, &key), "the checker rejects the restored history of {key}");
}

fn a_stale_read_is_detected(events: &mut [Event]) {
    let key = linearizable::plant_stale_read(events).expect("values were read twice");
    assert!(!is_key_linearizable(events, &key), "the checker missed a stale read of {key}");
}

fn a_lost_write_is_detected(history: &[Write], data: &NodeData) {
    let applied = history.iter().find(|write| matches!(write.outcome, Outcome::Applied(_)));
    let key = &applied.expect("a write was acknowledged").key;
    let mut falsified = data.unique.clone();
    falsified.remove(key);
    assert_eq!(lost_writes(history, &falsified), [key]);
    assert_eq!(workload::contradictions(history, &falsified).len(), 1);
}

fn is_key_linearizable(events: &[Event], key: &str) -> bool {
    let key_events: Vec<Event> = events.iter().filter(|event| event.key == key).cloned().collect();
    linearizable::non_linearizable_keys(&key_events).is_empty()
}
