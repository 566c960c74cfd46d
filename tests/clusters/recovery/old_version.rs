//! Tests clusters whose logs an earlier release left at cluster version 1.

use crate::{exit, permit};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_server::disk::files::Kernel;
use paxos_ssh_server::disk::log::writer::Step;
use paxos_ssh_server::disk::log::{open_stepped, survey};
use paxos_ssh_server::disk::{Log, LogOwner, watched};
use paxos_ssh_server::telemetry::metrics::LogMetrics;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::fs;
use std::sync::Arc;
use support::disk::SMALL;
use support::old_log::chosen_records;
use support::{CLUSTER, Cluster, poll_until};

/// Returns a stopped cluster of three nodes at version 1, whose only key is `k`.
fn stopped_at_version_1() -> Cluster {
    let cluster = Cluster::start();
    cluster.kill_all();
    for (id, node) in (1..).zip(&cluster.nodes) {
        let directory = cluster.directory(node).join("log");
        let owner = LogOwner { cluster_name: CLUSTER.to_owned(), node: NodeId(id) };
        let before = survey(&directory, &owner).unwrap();
        fs::remove_dir_all(&directory).unwrap();
        fs::create_dir(&directory).unwrap();
        let (metrics, beat) = (LogMetrics::default(), Watchdog::default().watch(watched()));
        let opened = open_stepped(&directory, owner, SMALL, Arc::new(Kernel), metrics, beat);
        let (mut log, mut writer, _) = opened.unwrap();
        let genesis = before.genesis.unwrap();
        log.append(vec![Record::Genesis { genesis, generation: before.generation }]);
        log.append(chosen_records(vec![Operation::put(
            "k".into(),
            "old".into(),
            Condition::Always,
        )]));
        while writer.step().unwrap() != Step::Idle {}
    }
    cluster
}

fn wait_for_version(cluster: &Cluster, node: &str, version: u16) -> serde_json::Value {
    poll_until(&format!("{node} is at version {version}"), || {
        cluster.status(node).filter(|status| status["cluster_version"] == version)
    })
}

#[test]
fn a_cluster_at_version_1_raises_itself_once_it_has_a_quorum() {
    let _permit = permit::ordinary();
    let cluster = stopped_at_version_1();
    cluster.start_node("node1");
    assert_eq!(wait_for_version(&cluster, "node1", 1)["health"], "no_quorum");
    assert_eq!(cluster.paxos("node1", "get k --consistency local").expect(0).stdout(), "old\n");
    let refused = cluster.ssh("node1", "paxos put k lost --timeout 1s -o json").output();
    assert!(refused.contains("no_quorum") && refused.contains("reach version 8"), "{refused}");

    cluster.start_node("node2");
    cluster.paxos("node1", "lease grant 1h --timeout 30s").expect(0);
    cluster.start_node("node3");
    wait_for_version(&cluster, "node3", 8);
    assert_eq!(cluster.paxos("node3", "get k --timeout 30s").expect(0).stdout(), "old\n");
    // A controller that raises the version step by step may have been overtaken.
    assert_eq!(cluster.paxos("node3", "version raise 2 --timeout 30s").expect(0).stdout(), "8\n");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the tests of lost roles"]
fn a_cluster_at_version_1_is_recovered_without_a_jump_of_its_revisions() {
    let _permit = permit::ordinary();
    let cluster = stopped_at_version_1();
    for node in ["node2", "node3"] {
        fs::remove_dir_all(cluster.directory(node)).unwrap();
    }
    cluster.start_node("node1");
    wait_for_version(&cluster, "node1", 1);
    let preview = cluster.ctl(&["recover"]).expect(exit::CHANGES_PENDING).stdout();
    let output = cluster.run_suggested(&preview, "recover").expect(0).stdout();
    assert!(
        preview.contains("cannot be skipped") && output.contains("cannot be skipped"),
        "{preview}{output}"
    );
    let put = cluster.paxos("node1", "put k new -o json --timeout 30s").expect(0);
    assert_eq!(put.json()["revision"], 2);
    wait_for_version(&cluster, "node1", 8);
}
