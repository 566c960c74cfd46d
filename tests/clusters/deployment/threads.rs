//! Tests both threading models of a node. With few CPUs, the node's own thread also serves clients.
//! With more, clients get separate threads. `TOKIO_WORKER_THREADS` overrides the number of CPUs.

use crate::permit;
use rustix::process::Signal;
use std::fs;
use std::time::Instant;
use support::workload::{self, Workload};
use support::{ALL_ROLES, Cluster, NODES, Quorums, free_port, inventory, run};

/// Checks that nodes with this many worker threads serve writes, and that the leader stops cleanly.
fn check_with_worker_threads(workers: usize) {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(NODES.to_vec());
    let (nodes, ports) = (NODES.map(|node| (node, ALL_ROLES)), NODES.map(|_| free_port()));
    let inventory = inventory(&nodes, &ports, Quorums::Majority);
    fs::write(cluster.path("inventory.yaml"), &inventory).unwrap();
    let mut deploy = cluster.ctl_command(&["deploy", "--yes"]);
    run(deploy.env("TOKIO_WORKER_THREADS", workers.to_string()), b"").expect(0);
    // The nodes are running already, so this only writes `ssh_config` and waits for them.
    cluster.deploy_inventory(&inventory);
    let leader = cluster.leader();
    let environment = fs::read(format!("/proc/{}/environ", cluster.pid(leader).unwrap())).unwrap();
    let expected = format!("TOKIO_WORKER_THREADS={workers}");
    assert!(String::from_utf8_lossy(&environment).contains(&expected));

    let writers = Workload::start(&cluster);
    writers.next_acknowledged(Instant::now());
    cluster.signal(leader, Signal::TERM);
    cluster.wait_for_exit(leader);
    let log = fs::read_to_string(cluster.directory(leader).join("paxos.log")).unwrap();
    assert!(log.lines().any(|line| line.ends_with(": stopped")), "{log}");
    writers.next_acknowledged(Instant::now());
    let history = writers.finish();
    cluster.start_node(leader);
    cluster.wait_healthy();
    workload::check(&cluster, &history);
}

#[test]
fn a_node_with_one_worker_thread_serves_and_stops() {
    check_with_worker_threads(1);
}

#[test]
fn a_node_with_four_worker_threads_serves_and_stops() {
    check_with_worker_threads(4);
}
