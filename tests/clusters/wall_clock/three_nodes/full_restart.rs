//! Tests that acknowledged writes survive when all nodes are killed at once, and that `deploy`
//! starts stopped nodes but leaves running nodes alone.

use crate::permit;
use rustix::process::Signal;
use std::time::Instant;
use support::workload::{self, Workload};
use support::{Cluster, NODES, poll_until};

#[test]
fn killing_all_nodes_loses_no_write_and_deploy_restarts_only_stopped_nodes() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let pids = || NODES.map(|node| cluster.pid(node).expect("the node is running"));
    let before = pids();
    let repeated = cluster.deploy().expect(0);
    assert!(repeated.stdout().contains("nothing to do"), "{}", repeated.output());
    assert_eq!(pids(), before, "a node was restarted");

    let writers = Workload::start(&cluster);
    writers.next_acknowledged(Instant::now());
    let killed = Instant::now();
    NODES.iter().for_each(|node| cluster.signal(node, Signal::KILL));
    poll_until("all nodes have exited", || {
        NODES.iter().all(|node| cluster.pid(node).is_none()).then_some(())
    });
    cluster.deploy().expect(0);
    writers.next_acknowledged(killed);
    cluster.wait_healthy();
    let history = writers.finish();
    println!("writes (applied, unknown, not applied): {:?}", workload::count(&history));
    workload::check(&cluster, &history);
    assert!(cluster.deploy().expect(0).stdout().contains("nothing to do"));
}
