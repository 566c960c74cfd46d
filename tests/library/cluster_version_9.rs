//! A log and a snapshot at cluster version 9, which changes only the tokens of sidecars.
//!
//! `cluster_version_9/` was written by the first binaries that supported this version. It must
//! never be written again.

use crate::cluster_version_4::{write_log, write_snapshot};
use crate::cluster_version_8::check_sample;
use crate::stored_node::{StoredNode, put};
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use std::path::Path;
use support::disk::owner;

fn write_sample(directory: &Path) {
    write_log(directory, 5);
    let mut node = StoredNode::start(directory, &owner().cluster_name);
    for to in [8, 9] {
        node.write(None, Operation::RaiseVersion { to });
    }
    node.write(Some("first"), put("in the snapshot", "1"));
    write_snapshot(directory, &node);
    node.write(None, put("in the log", "2"));
}

#[test]
fn the_version_and_the_keys_are_read_from_the_log_and_from_a_snapshot() {
    check_sample("cluster_version_9", write_sample, |mut node| {
        let store = node.driver.store().unwrap();
        assert_eq!(store.cluster_version(), 9);
        for (key, value) in [("in the snapshot", "1"), ("in the log", "2")] {
            assert_eq!(store.view().get(key.as_bytes()).unwrap().value, value);
        }
        assert!(matches!(node.write(None, put("new", "")), Outcome::Written { .. }));
    });
}
