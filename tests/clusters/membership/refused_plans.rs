//! Tests that an operation that cannot finish is rejected before it stops a node or installs a
//! file.

use crate::{exit, permit};
use std::fs;
use std::net::TcpListener;
use support::{Cluster, NODES, free_port};

#[test]
fn a_node_that_would_not_start_again_is_not_stopped() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let pids = NODES.map(|node| cluster.pid(node));
    let (settings, certificate) = ("config.yaml", "keys/peer-cert.pub");
    let text = fs::read_to_string(cluster.directory("node3").join(settings)).unwrap();
    // Each case has a file of node3, its broken content (`None` deletes it), and the expected
    // error.
    for (name, broken, reason) in [
        (settings, Some(format!("{text}log_level: verbose\n")), "log_level"),
        (settings, Some(text.replace("\nid: 3\n", "\nid: 9\n")), "id in "),
        (settings, None, "is missing"),
        (certificate, None, "is missing"),
        ("paxos", None, "its binary is missing"),
    ] {
        let path = cluster.directory("node3").join(name);
        let original = fs::read(&path).unwrap();
        broken.map_or_else(|| fs::remove_file(&path), |text| fs::write(&path, text)).unwrap();
        let output = cluster.ctl(&["restart"]).expect(exit::BAD_SETTINGS).output();
        assert!(output.contains("node3 would not start") && output.contains(reason), "{output}");
        fs::write(path, original).unwrap();
    }
    assert_eq!(NODES.map(|node| cluster.pid(node)), pids);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other test of refused plans"]
fn plan_refuses_what_deploy_could_not_finish() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let original = fs::read_to_string(cluster.path("inventory.yaml")).unwrap();
    let node3_line = original.lines().find(|line| line.contains("node3:")).unwrap();
    // Replaces node3's line of the inventory. Both a dry run and a real deployment must then fail
    // with `exit_code` and `reason`, without restarting a node.
    let assert_refused = |line: &str, flags: &[&str], exit_code: i32, reason: &str| {
        cluster.edit_inventory(|_| original.replace(node3_line, line));
        let pids = NODES.map(|node| cluster.pid(node));
        for args in [["deploy", "--dry-run"], ["deploy", "--yes"]] {
            let output = cluster.ctl(&[&args, flags].concat()).expect(exit_code).output();
            assert!(output.contains(reason), "{line}: {output}");
        }
        assert_eq!(NODES.map(|node| cluster.pid(node)), pids, "{line}");
    };
    let listener = TcpListener::bind(("127.0.0.1", free_port())).unwrap();
    let port_in_use = listener.local_addr().unwrap().port();
    assert_refused(
        &format!("    node3: {{paxos_id: 3, paxos_port: {port_in_use}}}"),
        &[],
        exit::BAD_SETTINGS,
        "is in use",
    );
    // This address is reserved for documentation, so no host has it. It is only bound, never
    // dialled.
    let absent = node3_line.replace('}', ", paxos_listen: 192.0.2.1}");
    assert_refused(&absent, &[], exit::BAD_SETTINGS, "no such address");
    assert_refused(
        &node3_line.replace("paxos_id: 3", "paxos_id: 9"),
        &[],
        exit::BAD_SETTINGS,
        "paxos_id of node3 differs",
    );

    // This setting needs a restart of node3, which would lose the quorum while node2 is down.
    cluster.ctl(&["stop", "node2"]).expect(0);
    let needs_restart = node3_line.replace('}', ", paxos_http: 'off'}");
    assert_refused(&needs_restart, &["--limit", "node3"], exit::NO_QUORUM, "would be refused");
    cluster.ctl(&["start"]).expect(0);

    // `status` reports a member that the inventory omits.
    cluster.edit_inventory(|_| original.replace(node3_line, ""));
    let status = cluster.ctl(&["status", "-o", "json"]).json();
    let differences = status["differences"].as_array().unwrap();
    assert!(differences.len() == 1 && differences[0]["in_inventory"].is_null(), "{status}");
    assert!(cluster.ctl(&["status"]).stdout().contains("not listed"));

    // The name of a removed node cannot be reused, even with another ID.
    let removed =
        cluster.ctl(&["deploy", "--yes", "--remove", "node3", "--purge"]).expect(0).stdout();
    assert!(removed.contains("clients need a new ssh_config"), "{removed}");
    assert_refused(
        &node3_line.replace("paxos_id: 3", "paxos_id: 9"),
        &[],
        exit::BAD_SETTINGS,
        "another name",
    );
    assert!(!cluster.directory("node3").exists());
}

#[test]
fn the_settings_of_one_host_cannot_shorten_the_history_of_all() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(vec!["node1", "node2"]);
    let plan_with = |own_settings: &str| {
        let mut text = "all:\n  vars: {paxos_cluster: c, ansible_connection: local, paxos_http: \
                        'off', paxos_settings: {history_keep: 24h}}\n  hosts:\n"
            .to_owned();
        for (id, more) in [(1, ""), (2, own_settings)] {
            let port = free_port();
            text += &format!("    node{id}: {{paxos_id: {id}, paxos_port: {port}{more}}}\n");
        }
        fs::write(cluster.path("inventory.yaml"), text).unwrap();
        cluster.ctl(&["plan"])
    };
    let refused = plan_with(", paxos_settings: {log_level: info}").expect(exit::BAD_SETTINGS);
    assert!(refused.output().contains("history_keep is 15m on node2"), "{}", refused.output());
    plan_with(", paxos_settings: {log_level: info, history_keep: 1d}")
        .expect(exit::CHANGES_PENDING);
}
