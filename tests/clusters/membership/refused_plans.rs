//! Tests that an operation that cannot finish is rejected before it stops a node or installs a
//! file.

use crate::permit;
use std::fs;
use std::net::TcpListener;
use support::{Cluster, NODES, free_port, poll_until};

#[test]
fn a_node_stops_writing_to_a_log_file_that_was_replaced() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let directory = cluster.directory("node3");
    let (segment, copy) = (directory.join("log/00000000000000000001.log"), directory.join("copy"));
    fs::copy(&segment, &copy).unwrap();
    fs::rename(&copy, &segment).unwrap();
    poll_until("a snapshot replaces the file", || (!segment.exists()).then_some(()));
    cluster.wait_healthy();
    cluster.ctl(&["restart", "node3"]).expect(0);
    cluster.wait_healthy();
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of refused plans"]
fn a_deleted_log_uses_up_the_margin() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let pids = NODES.map(|node| cluster.pid(node));
    fs::remove_dir_all(cluster.directory("node3").join("log")).unwrap();
    poll_until("node1 reports the deleted log", || {
        let status = cluster.status("node1")?;
        let is_named = status["why"].as_str()?.contains("the log of node3");
        (is_named && status["margin"]["nodes"] == 0 && status["health"] == "degraded").then_some(())
    });
    cluster.ctl(&["restart", "node3"]).expect(78);
    let said = cluster.ctl(&["restart", "node2"]).expect(69).output();
    assert!(said.contains("the log of node3"), "{said}");
    assert_eq!(NODES.map(|node| cluster.pid(node)), pids);
    cluster.ctl(&["restart", "node2", "--force"]).expect(0);
}

#[test]
fn a_node_that_would_not_start_again_is_not_stopped() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let pids = NODES.map(|node| cluster.pid(node));
    let (settings, certificate) = ("config.yaml", "keys/peer-cert.pub");
    let text = fs::read_to_string(cluster.directory("node3").join(settings)).unwrap();
    for (name, wrong, why) in [
        (settings, Some(format!("{text}log_level: verbose\n")), "log_level"),
        (settings, Some(text.replace("\nid: 3\n", "\nid: 9\n")), "id in "),
        (settings, None, "is missing"),
        (certificate, None, "is missing"),
        ("paxos", None, "its binary is missing"),
    ] {
        let path = cluster.directory("node3").join(name);
        let right = fs::read(&path).unwrap();
        wrong.map_or_else(|| fs::remove_file(&path), |text| fs::write(&path, text)).unwrap();
        let said = cluster.ctl(&["restart"]).expect(78).output();
        assert!(said.contains("node3 would not start") && said.contains(why), "{said}");
        fs::write(path, right).unwrap();
    }
    assert_eq!(NODES.map(|node| cluster.pid(node)), pids);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other test of refused plans"]
fn plan_refuses_what_deploy_could_not_finish() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let right = fs::read_to_string(cluster.path("inventory.yaml")).unwrap();
    let third = right.lines().find(|line| line.contains("node3:")).unwrap();
    let refused = |line: &str, flags: &[&str], exit: i32, why: &str| {
        cluster.edit_inventory(|_| right.replace(third, line));
        let pids = NODES.map(|node| cluster.pid(node));
        for words in [["deploy", "--dry-run"], ["deploy", "--yes"]] {
            let said = cluster.ctl(&[&words, flags].concat()).expect(exit).output();
            assert!(said.contains(why), "{line}: {said}");
        }
        assert_eq!(NODES.map(|node| cluster.pid(node)), pids, "{line}");
    };
    let other = TcpListener::bind(("127.0.0.1", free_port())).unwrap();
    let taken = other.local_addr().unwrap().port();
    refused(&format!("    node3: {{paxos_id: 3, paxos_port: {taken}}}"), &[], 78, "is in use");
    // An address for documentation, which is only bound and never dialled.
    let absent = third.replace('}', ", paxos_listen: 192.0.2.1}");
    refused(&absent, &[], 78, "no such address");
    refused(&third.replace("paxos_id: 3", "paxos_id: 9"), &[], 78, "paxos_id of node3 differs");

    cluster.ctl(&["stop", "node2"]).expect(0);
    let restarts = third.replace('}', ", paxos_http: 'off'}");
    refused(&restarts, &["--limit", "node3"], 69, "would be refused");
    cluster.ctl(&["start"]).expect(0);
    cluster.edit_inventory(|_| right.replace(third, ""));
    let status = cluster.ctl(&["status", "-o", "json"]).json();
    let differences = status["differences"].as_array().unwrap();
    assert!(differences.len() == 1 && differences[0]["in_inventory"].is_null(), "{status}");
    assert!(cluster.ctl(&["status"]).stdout().contains("not listed"));

    let removed =
        cluster.ctl(&["deploy", "--yes", "--remove", "node3", "--purge"]).expect(0).stdout();
    assert!(removed.contains("clients need a new ssh_config"), "{removed}");
    refused(&third.replace("paxos_id: 3", "paxos_id: 9"), &[], 78, "another name");
    assert!(!cluster.directory("node3").exists());
}
