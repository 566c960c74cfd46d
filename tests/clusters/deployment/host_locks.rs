//! Tests the lock file on each host, which keeps two controllers (`paxos-ctl`) from changing a
//! cluster at the same time. The test simulates the other controller by writing its lock on node2.

use super::controller::{Controller, lock_holder};
use crate::exit::{BUSY, NOT_FOUND};
use crate::permit;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};
use support::{Cluster, NODES};

/// The lock file of the other controller, and the description that it contains.
const OTHER_LOCK: &str = "{\"who\":\"bob@elsewhere: upgrade\",\"run\":\"0\",\"token\":1}\n";
const OTHER_HOLDER: &str = "bob@elsewhere: upgrade";

/// The age at which a lock that has not been renewed is certainly considered abandoned.
const STALE_AGE: Duration = Duration::from_secs(31);

/// Returns the epoch of node2's trust bundle. It starts at 1, and each revocation increments it.
fn bundle_epoch(cluster: &Cluster) -> Option<u64> {
    cluster.status("node2").expect("the node responds")["bundle"]["epoch"].as_u64()
}

#[test]
fn two_controllers_exclude_each_other() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let ctl = Controller::new(&cluster);
    let lock = cluster.directory("node2").join("controller.lock");
    a_held_lock_blocks_changes(&cluster, &ctl, &lock);
    a_revocation_can_take_over_the_lock(&cluster, &ctl, &lock);
    killing_a_node_ignores_the_lock(&ctl, &lock);
    a_stale_lock_is_taken_and_released(&ctl, &lock);
    a_blocked_revocation_is_completed_by_resume(&cluster, &ctl, &lock);
}

/// Leaves the lock held, and the user alice with a certificate.
fn a_held_lock_blocks_changes(cluster: &Cluster, ctl: &Controller, lock: &Path) {
    cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
    fs::write(lock, OTHER_LOCK).unwrap();
    let pids = NODES.map(|node| cluster.pid(node));
    let run_blocked = |args: &[&str]| {
        let output = ctl.run(args).expect(BUSY).output();
        assert!(output.contains(OTHER_HOLDER), "{args:?}: {output}");
        output
    };
    run_blocked(&["restart"]);
    for (args, can_take_over) in [
        (&["keys", "revoke", "alice"][..], true),
        (&["keys", "issue", "carol", "--role", "read"], false),
        (&["keys", "renew", "node1"], false),
        (&["keys", "resume"], true),
    ] {
        let output = run_blocked(args);
        assert_eq!(output.contains("--take-over"), can_take_over, "{args:?}: {output}");
    }
    run_blocked(&["stop", "node1"]);
    assert_eq!(NODES.map(|node| cluster.pid(node)), pids, "a node was stopped or restarted");
    assert_eq!(bundle_epoch(cluster), Some(1), "a new bundle was installed");
}

/// A hung controller must not be able to block a revocation.
fn a_revocation_can_take_over_the_lock(cluster: &Cluster, ctl: &Controller, lock: &Path) {
    ctl.run(&["keys", "revoke", "nobody", "--take-over"]).expect(NOT_FOUND);
    assert_eq!(fs::read_to_string(lock).unwrap(), OTHER_LOCK, "a mistyped name took the lock");
    ctl.run(&["keys", "revoke", "alice", "--take-over"]).expect(0);
    assert_eq!(bundle_epoch(cluster), Some(2));
    // The lock is free, and its former holder can see which command took it.
    assert_eq!(lock_holder(lock), Value::Null);
    assert!(fs::read_to_string(lock).unwrap().contains("keys revoke"));
}

fn killing_a_node_ignores_the_lock(ctl: &Controller, lock: &Path) {
    fs::write(lock, OTHER_LOCK).unwrap();
    ctl.run(&["kill", "node1"]).expect(0);
    assert_eq!(fs::read_to_string(lock).unwrap(), OTHER_LOCK, "`kill` changed the lock");
    // Starting the node again does need the lock.
    ctl.run(&["deploy", "--yes"]).expect(BUSY);
    ctl.run(&["keys", "resume", "--take-over"]).expect(0);
    ctl.run(&["deploy", "--yes"]).expect(0);
}

fn a_stale_lock_is_taken_and_released(ctl: &Controller, lock: &Path) {
    fs::write(lock, OTHER_LOCK).unwrap();
    let renewed = SystemTime::now() - STALE_AGE;
    fs::File::options().write(true).open(lock).unwrap().set_modified(renewed).unwrap();
    ctl.run(&["restart", "node2"]).expect(0);
    assert_eq!(lock_holder(lock), Value::Null, "the lock was not released");
}

fn a_blocked_revocation_is_completed_by_resume(cluster: &Cluster, ctl: &Controller, lock: &Path) {
    cluster.keys(&["issue", "bob", "--role", "read"]).expect(0);
    fs::write(lock, OTHER_LOCK).unwrap();
    ctl.run(&["keys", "revoke", "bob"]).expect(BUSY);
    // An empty file means that the lock is free.
    fs::write(lock, "").unwrap();
    let output = ctl.run(&["resume", "--yes"]).expect(0).output();
    assert!(output.contains("revoked certificate"), "{output}");
    assert_eq!(bundle_epoch(cluster), Some(3));
}
