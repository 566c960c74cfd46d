//! A node chooses between two threading models by the number of CPUs. These tests run both.

use crate::permit;
use rustix::process::Signal;
use std::fs;
use std::time::Instant;
use support::workload::{self, Workload};
use support::{ALL_ROLES, Cluster, NODES, Quorums, free_port, inventory, run};

fn serves_and_stops_with(workers: usize) {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(NODES.to_vec());
    let (nodes, ports) = (NODES.map(|node| (node, ALL_ROLES)), NODES.map(|_| free_port()));
    let inventory = inventory(&nodes, &ports, Quorums::Majority);
    fs::write(cluster.path("inventory.yaml"), &inventory).unwrap();
    let mut deploy = cluster.ctl_command(&["deploy", "--yes"]);
    run(deploy.env("TOKIO_WORKER_THREADS", workers.to_string()), b"").expect(0);
    cluster.deploy_inventory(&inventory);
    let leader = cluster.leader();
    let environment = fs::read(format!("/proc/{}/environ", cluster.pid(leader).unwrap())).unwrap();
    let wanted = format!("TOKIO_WORKER_THREADS={workers}");
    assert!(String::from_utf8_lossy(&environment).contains(&wanted));

    let work = Workload::start(&cluster);
    work.next_acknowledged(Instant::now());
    cluster.signal(leader, Signal::TERM);
    cluster.wait_for_exit(leader);
    let log = fs::read_to_string(cluster.directory(leader).join("paxos.log")).unwrap();
    assert!(log.lines().any(|line| line.ends_with(": stopped")), "{log}");
    work.next_acknowledged(Instant::now());
    let history = work.finish();
    cluster.start_node(leader);
    cluster.wait_healthy();
    workload::check(&cluster, &history);
}

#[test]
fn a_node_serves_ssh_on_its_own_thread() {
    serves_and_stops_with(1);
}

#[test]
fn a_node_serves_clients_on_threads_of_their_own() {
    serves_and_stops_with(4);
}
