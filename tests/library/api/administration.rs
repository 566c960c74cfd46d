//! Tests the commands that inspect and manage the cluster, such as `status`, `leader` and
//! `members`.
//!
//! The fake node reports that it is node1, the leader of three nodes, and that node3 is
//! unreachable.

use super::{
    EXIT_BUSY, EXIT_DEGRADED, EXIT_DENIED, EXIT_NEGATIVE, EXIT_NO_QUORUM, EXIT_UNKNOWN_OUTCOME,
    EXIT_USAGE, exec, failure, run, run_as, success, user,
};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::observe::status::Health;
use serde_json::json;
use support::fake_node::{Behaviour, FakeNode};

#[tokio::test]
async fn status_as_json_has_exactly_the_expected_fields() {
    let node = FakeNode::new();
    let report = run(&node, "paxos status -o json").await.json();
    assert_eq!(
        report["quorum"],
        json!({
            "phase1": 2, "phase2": 2, "acceptors": 3, "reachable": 2,
            "unreachable_members":
                [{"name": "node3", "since_seconds": 12.0, "error": "connection refused"}],
        })
    );
    assert_eq!(
        report["members"][1],
        json!({
            "name": "node2", "id": "2", "roles": ["proposer", "acceptor", "learner"],
            "address": "127.0.0.1:7102", "state": "up", "rtt_seconds": 0.00018,
            "chosen_slot": 10, "applied_slot": null, "last_heard_seconds": 0.0, "gossip": null,
        })
    );
    let names: Vec<&str> = report.as_object().unwrap().keys().map(String::as_str).collect();
    let mut expected = vec![
        "ok",
        "cluster",
        "cluster_id",
        "node",
        "id",
        "roles",
        "state",
        "leader",
        "ballot",
        "chosen_slot",
        "applied_slot",
        "durable_slot",
        "revision",
        "quorum",
        "voteless",
        "members",
        "health",
        "why",
        "next",
        "stalled",
        "bundle",
        "certificates",
        "http",
        "snapshot",
        "snapshot_transfer",
        "store",
        "log_first_slot",
        "stores_differing",
        "autopilot",
        "last_backup",
        "age_seconds",
        "uptime_seconds",
        "version",
        "cluster_version",
        "cluster_versions",
    ];
    expected.sort_unstable();
    assert_eq!(names, expected);
    assert_eq!(report["ballot"], json!({"number": "301", "counter": 3, "proposer": 1}));
    assert_eq!(report["cluster_id"], "00000000000000000000000000000abc");
    assert_eq!((&report["uptime_seconds"], &report["stalled"]), (&json!(61.5), &json!([])));
}

#[tokio::test]
async fn status_as_text_explains_the_health_and_lists_the_members() {
    let node = FakeNode::new();
    let output = run(&node, "paxos status").await;
    assert!(output.text().contains("\nwhy      node3 cannot be reached\nnext     start node3\n"));
    let autopilot =
        "\nautopilot on: all acceptors are responding\n         2m00s ago: node3 lost its vote\n";
    assert!(output.text().contains(autopilot), "{}", output.text());
    let members = run(&node, "paxos members").await;
    assert!(output.text().ends_with(members.text()) && members.text().starts_with("NAME"));
    let report = run(&node, "paxos status -o json").await.json();
    assert_eq!(run(&node, "paxos members --json").await.json()["members"], report["members"]);
}

#[tokio::test]
async fn the_exit_codes_of_status_and_health_reflect_the_health() {
    let node = FakeNode::new();
    for (health, name, status_exit, health_exit) in [
        (Health::Healthy, "healthy", 0, 0),
        (Health::Degraded, "degraded", EXIT_DEGRADED, 0),
        (Health::NoQuorum, "no_quorum", EXIT_NO_QUORUM, EXIT_NO_QUORUM),
    ] {
        node.health(health);
        assert_eq!(run(&node, "paxos status").await.exit, status_exit);
        let output = run(&node, "paxos health").await;
        assert_eq!((output.exit, output.text()), (health_exit, format!("{name}\n").as_str()));
        let output = run(&node, "paxos health --json").await;
        let report = output.json();
        assert_eq!((&report["ok"], &report["health"]), (&json!(true), &json!(name)));
        assert!(report["why"].is_string() && report["stalled"] == json!([]), "{report}");
    }
}

#[tokio::test]
async fn leader_shows_or_transfers_the_leadership() {
    let node = FakeNode::new();
    assert_eq!(run(&node, "paxos leader").await, success("node1\n"));
    let output = run(&node, "paxos leader --json").await;
    assert_eq!(output.json(), json!({"ok": true, "leader": "node1", "id": "1"}));
    assert_eq!(run(&node, "paxos leader transfer node3").await, success("node3\n"));
    assert_eq!(run(&node, "paxos leader transfer 3").await, success("node3\n"));
    assert_eq!(run(&node, "paxos leader resign").await, success("node2\n"));
    assert_eq!(node.transfers(), [Some(NodeId(3)), Some(NodeId(3)), None]);
    let output = run(&node, "paxos leader transfer node9").await;
    assert_eq!(
        output,
        failure(
            EXIT_NEGATIVE,
            "paxos: unknown member \"node9\" (not_found)\n\
             hint: the members are node1, node2, node3\n"
        )
    );
    node.health(Health::NoQuorum);
    assert_eq!(run(&node, "paxos leader").await.exit, EXIT_NEGATIVE);
}

#[tokio::test]
async fn an_admin_can_change_the_members() {
    let node = FakeNode::new();
    let output = run(&node, "paxos members remove node3").await;
    assert_eq!(output, success("configuration 2\nrestart node4 so that it starts storing data\n"));
    let output = run(&node, "paxos members remove node3 -o json").await;
    assert_eq!(output.json(), json!({"ok": true, "configuration": 2, "restart": "node4"}));
    let request = exec("paxos members remove node3");
    assert_eq!(run_as(&node, user(&["write"]), request, b"").await.exit, EXIT_DENIED);
    assert_eq!(node.changes().len(), 2);
    for (behaviour, exit) in [
        (Behaviour::NoQuorum, EXIT_NO_QUORUM),
        (Behaviour::Unknown, EXIT_UNKNOWN_OUTCOME),
        (Behaviour::Busy, EXIT_BUSY),
    ] {
        node.set_behaviour(behaviour);
        assert_eq!(run(&node, "paxos members replace node3").await.exit, exit);
    }
}

#[tokio::test]
async fn snapshot_commands_fail_on_a_node_that_stores_no_data() {
    let node = FakeNode::new();
    let output = run(&node, "paxos snapshot save").await;
    assert_eq!((output.exit, output.stdout.len()), (EXIT_NEGATIVE, 0), "{}", output.stderr);
    assert!(output.stderr.contains("node1 stores no data"), "{}", output.stderr);
    assert_eq!(run(&node, "paxos snapshot info").await.exit, EXIT_NEGATIVE);
    assert_eq!(run(&node, "paxos snapshot info /etc/hostname").await.exit, EXIT_USAGE);
    let request = exec("paxos snapshot save");
    assert_eq!(run_as(&node, user(&["read"]), request, b"").await.exit, EXIT_DENIED);
    node.set_behaviour(Behaviour::NoQuorum);
    let output = run(&node, "paxos snapshot save").await;
    assert!(
        output.exit == EXIT_NO_QUORUM && output.stderr.contains("--consistency local"),
        "{}",
        output.stderr
    );
}

#[tokio::test]
async fn metrics_are_printed_as_openmetrics_prometheus_text_or_json() {
    let node = FakeNode::new();
    assert!(run(&node, "paxos metrics").await.text().ends_with("# EOF\n"));
    assert!(!run(&node, "paxos metrics --format prometheus").await.text().contains("# EOF"));
    assert!(run(&node, "paxos metrics --json").await.json()["metrics"].is_string());
}

#[tokio::test]
async fn version_prints_the_package_version() {
    let node = FakeNode::new();
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(run(&node, "paxos version").await, success(&format!("{version}\n")));
    let output = run(&node, "paxos version --json").await;
    assert_eq!(output.json(), json!({"ok": true, "version": version}));
}

/// A trust bundle is a signed list of CAs and revocations. Publishing it prints its epoch.
#[tokio::test]
async fn trust_prints_or_publishes_the_trust_bundle() {
    let node = FakeNode::new();
    assert_eq!(run(&node, "paxos trust").await, success("the bundle\n"));
    assert_eq!(run(&node, "paxos trust publish").await, success("3\n"));
    assert_eq!(run(&node, "paxos trust destroy").await.exit, EXIT_USAGE);
}

#[tokio::test]
async fn help_lists_the_commands_or_describes_one() {
    let node = FakeNode::new();
    assert!(run(&node, "paxos help").await.text().contains("\n  status  "));
    assert!(run(&node, "paxos put -h").await.text().starts_with("put: store a value"));
}
