//! Tests the shared fixtures in `tests/support`: the port allocator, and the checker that compares
//! a history of writes with the contents of the store.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::time::Instant;
use support::workload::{Outcome, Stored, Write, contradictions, value_of};
use support::{OccupiedPort, PortAllocator};

/// A local node serves HTTP this far above its SSH port.
const HTTP_OFFSET: u16 = 1000;

#[test]
fn two_allocators_never_share_an_ssh_or_http_port() {
    let (mut allocators, mut taken) = (<[PortAllocator; 2]>::default(), BTreeSet::new());
    for index in 0..=usize::from(HTTP_OFFSET) {
        let port = allocators[index % 2].take();
        assert!(taken.insert(port) && taken.insert(port + HTTP_OFFSET), "{port} is used twice");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_released_port_refuses_connections_even_if_a_child_has_inherited_the_socket() {
    let port = OccupiedPort::bind();
    let (address, _inherited) = (port.address(), port.0.try_clone().unwrap());
    drop(port);
    assert!(TcpStream::connect(address).is_err());
}

#[test]
fn the_history_checker_detects_each_kind_of_contradiction() {
    let now = Instant::now();
    let write = |key: &str, outcome| Write { key: key.into(), begun: now, ended: now, outcome };
    let entry = |key: &str, revision, version| {
        let stored = Stored { value: Some(value_of(key)), revision, version };
        (key.to_owned(), stored)
    };
    let history = [
        write("a", Outcome::Applied(7)),
        write("b", Outcome::Unknown),
        write("c", Outcome::Unknown),
        write("d", Outcome::NotApplied),
    ];
    let consistent = BTreeMap::from([entry("a", 7, 1), entry("c", 8, 1)]);
    assert_eq!(contradictions(&history, &consistent), Vec::<String>::new());
    // Counts the contradictions after one key in the store is added or replaced.
    let contradictions_with = |key, revision, version| {
        let mut changed = consistent.clone();
        changed.extend([entry(key, revision, version)]);
        contradictions(&history, &changed).len()
    };
    assert_eq!(contradictions_with("a", 7, 2), 1, "a write was applied twice");
    assert_eq!(contradictions_with("a", 9, 1), 1, "the revision is not the reported one");
    assert_eq!(contradictions_with("d", 9, 1), 1, "a rejected write was applied");
    assert_eq!(contradictions_with("e", 9, 1), 1, "a key was never written");
    let mut lost = consistent.clone();
    lost.remove("a");
    assert_eq!(contradictions(&history, &lost).len(), 1, "an acknowledged write was lost");
    let mut changed = consistent.clone();
    changed.extend([("a".to_owned(), Stored { value: None, revision: 7, version: 1 })]);
    assert_eq!(contradictions(&history, &changed).len(), 1, "a value differs from the written one");
}
