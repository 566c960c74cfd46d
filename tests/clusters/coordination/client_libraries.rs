//! Tests the Rust and Python client libraries against a cluster of three nodes.

use super::{Background, one_node, shell, wait_for_key_count};
use crate::permit;
use paxos_ssh_client::blocking::Client;
use paxos_ssh_client::{Attach, Compare, Error, KeyRange, LockOptions, Op, Txn, WatchOptions};
use rustix::process::Signal;
use std::process::Command;
use std::time::Duration;
use support::skip::{has_python_client, skip};
use support::{Cluster, paxos_ctl};

/// Four threads each increment a counter 50 times, and a node is killed part of the way through.
/// The watch must see every value from 0 to 200 exactly once.
#[test]
fn the_rust_client_neither_loses_nor_repeats_a_write_or_event_when_its_node_dies() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let client = Client::open(cluster.ssh_config()).unwrap();
    let first = client.put("n", "0").unwrap();
    let watch = client.watch(KeyRange::key("n"), WatchOptions::default().initial()).unwrap();
    let increment = || {
        loop {
            let read = client.get("n").unwrap();
            let next = read.text().unwrap().parse::<u64>().unwrap() + 1;
            let compares = vec![Compare::revision("n", read.revision)];
            let txn = Txn { compares, ..Txn::of(vec![Op::put("n", next.to_string())]) };
            if client.txn(txn).unwrap().succeeded {
                return;
            }
        }
    };
    std::thread::scope(|scope| {
        (0..4).for_each(|_| drop(scope.spawn(|| (0..50).for_each(|_| increment()))));
        for (number, event) in watch.take(201).enumerate() {
            assert_eq!(event.unwrap().item.unwrap().value, number.to_string());
            if number == 60 {
                cluster.kill("node1");
            }
        }
    });
    assert_eq!(client.get("n").unwrap().value, "200");
    assert_eq!(client.get_at("n", first).unwrap().value, "0");

    // An export can be imported after the key has been deleted and its history compacted.
    let saved = client.export("n").unwrap();
    client.compact(client.delete_prefix("n").unwrap()).unwrap();
    assert!(matches!(client.get_at("n", first), Err(Error::Compacted(_))));
    assert_eq!((client.import(&saved), client.count("")), (Ok(1), Ok(1)));
}

#[test]
fn the_rust_client_renews_leases_and_reports_a_lost_lock() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let client = Client::open(cluster.ssh_config()).unwrap();
    let short_ttl = || LockOptions::default().ttl(Duration::from_secs(3));
    let lease = client.lease(Duration::from_secs(3)).unwrap();
    client.put_with("leased", "v", Attach::Lease(lease.id())).unwrap();
    let leadership = client.elect("m", "me", short_ttl()).unwrap();
    assert_eq!(client.observe("m").next().unwrap().unwrap().create_revision, leadership.token());
    // This wait is longer than the TTL, so both leases must be renewed in the background.
    let contender = client.lock("m", short_ttl().wait(Duration::from_secs(4)));
    assert!(matches!(contender, Err(Error::NotAcquired(_))), "{contender:?}");
    assert!(!leadership.is_lost() && client.lease_info(lease.id()).unwrap().keys == ["leased"]);
    // This transaction succeeds only while the leadership is held.
    let fenced = Txn { compares: vec![leadership.is_held()], ..Txn::default() };
    assert!(client.txn(fenced.clone()).unwrap().succeeded);
    drop((leadership, lease));
    assert!(!client.txn(fenced).unwrap().succeeded && client.count("") == Ok(0));

    // While all nodes are paused, the lease cannot be renewed, so the lock is reported as lost.
    let lock = client.lock("m", short_ttl()).unwrap();
    cluster.nodes.iter().for_each(|node| cluster.signal(node, Signal::STOP));
    assert!(matches!(lock.lost(), Error::Lost(_)) && lock.is_lost());
    cluster.nodes.iter().for_each(|node| cluster.signal(node, Signal::CONT));
}

#[test]
fn the_fence_of_the_rust_client_is_false_however_the_lock_has_passed_on() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    let other_lease = client.lease(Duration::from_secs(60)).unwrap();
    for way in ["deleted", "without-lease", "with-other-lease"] {
        let first = client.lock(way, LockOptions::default()).unwrap();
        let key = format!("{way}/{}", first.lease());
        let fenced = Txn { compares: vec![first.is_held()], ..Txn::default() };
        assert!(client.txn(fenced.clone()).unwrap().succeeded, "{way}");
        let change = match way {
            "deleted" => Op::delete(&key),
            "without-lease" => Op::put(&key, "page 3"),
            _ => Op::put_with(&key, "page 3", Attach::Lease(other_lease.id())),
        };
        client.txn(Txn { then: vec![change], ..Txn::default() }).unwrap();
        assert!(matches!(first.lost(), Error::Lost(_)), "{way}");
        assert!(!client.txn(fenced).unwrap().succeeded, "{way}");
    }
}

#[test]
fn every_operation_of_the_python_client_works() {
    if !has_python_client() {
        return;
    }
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let root = env!("CARGO_MANIFEST_DIR");
    let mut python = shell(&cluster, "exec python3 -Bu \"$0\"");
    python.arg(format!("{root}/tests/clusters/coordination/client.py"));
    let mut python = Background::start(python.env("PYTHONPATH", format!("{root}/examples")));
    // The script prints the name of a node to kill, and continues when its input is closed.
    cluster.kill(&python.next_line());
    python.close_stdin();
    assert_eq!(python.wait_for_exit(), Some(0));
    wait_for_key_count(&cluster, "m/", 0);
}

/// Runs the pytest suite in `python/tests/`.
#[test]
#[ignore = "long, so .ci/run runs it; see every_operation_of_the_python_client_works"]
fn the_tests_of_the_python_client_pass() {
    if !has_python_client() {
        return;
    }
    let invocations: [&[&str]; 2] = [&["pytest"], &["python3", "-m", "pytest"]];
    let command = |invocation: &[&str]| {
        let mut command = Command::new(invocation[0]);
        command.args(&invocation[1..]).current_dir(env!("CARGO_MANIFEST_DIR"));
        command.env("PYTHONDONTWRITEBYTECODE", "1").env("PAXOS_CTL", paxos_ctl());
        command.env("PAXOS", env!("CARGO_BIN_EXE_paxos"));
        command
    };
    let is_installed = |invocation: &&[&str]| {
        command(invocation).arg("--version").output().is_ok_and(|output| output.status.success())
    };
    let Some(invocation) = invocations.into_iter().find(is_installed) else {
        return skip("pytest is not installed (python3-pytest, or pip install pytest)");
    };
    let _permit = permit::ordinary();
    let result = command(invocation).arg("--quiet").output().unwrap();
    let [stdout, stderr] =
        [result.stdout, result.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    assert!(result.status.success(), "{stdout}{stderr}");
}
