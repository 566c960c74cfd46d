//! Tests reloading settings on a running cluster.

use crate::exit::{BAD_SETTINGS, CHANGES_PENDING};
use crate::permit;
use rustix::process::Signal;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use support::workload::{self, Workload};
use support::{Cluster, CommandOutput, poll_until, run};

/// Runs `paxos ARGS…` through the node's Unix socket.
#[track_caller]
fn paxos(cluster: &Cluster, node: &str, args: &str) -> CommandOutput {
    let mut program = Command::new(env!("CARGO_BIN_EXE_paxos"));
    program.arg("--socket").arg(cluster.directory(node).join("paxos.sock"));
    run(program.args(args.split(' ')), b"")
}

fn settings_file(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.directory(node).join("config.yaml")
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test of a deployment that reloads"]
fn running_nodes_reload_their_settings_files() {
    let _permit = permit::exclusive();
    let cluster = Cluster::start();
    let read = |node: &&str| fs::read_to_string(settings_file(&cluster, node)).unwrap();
    let originals: Vec<String> = cluster.nodes.iter().map(read).collect();
    reloads_under_load_cause_no_election(&cluster, &originals);
    an_invalid_file_is_reported_until_it_is_corrected(&cluster, &originals[0]);
    the_last_of_several_quick_writes_applies(&cluster, &originals[1]);
}

/// `originals` holds the deployed settings of each node.
fn reloads_under_load_cause_no_election(cluster: &Cluster, originals: &[String]) {
    let ballot = |node| cluster.status(node).unwrap()["ballot"]["number"].clone();
    let (leader, first_ballot) = (cluster.leader(), ballot("node1"));
    let writers = Workload::start(cluster);
    for round in 0..100 {
        let index = round % cluster.nodes.len();
        let node = cluster.nodes[index];
        // The value rises from 300 ms to 306 ms, and changes at every fifth reload of a node.
        let timeout = format!("election_timeout: {{min: {}ms}}\n", 300 + round / 15);
        fs::write(settings_file(cluster, node), format!("{}{timeout}", originals[index])).unwrap();
        paxos(cluster, node, "config reload").expect(0);
    }
    workload::check(cluster, &writers.finish());
    assert_eq!((cluster.leader(), ballot("node1")), (leader, first_ballot));

    let shown = paxos(cluster, "node1", "config show -o json").json();
    let settings = shown["settings"].as_array().unwrap();
    let min = settings.iter().find(|setting| setting["key"] == "election_timeout.min").unwrap();
    assert_eq!((&min["value"], &min["source"]), (&"306ms".into(), &"file".into()));
}

/// `original` holds the deployed settings of node1.
fn an_invalid_file_is_reported_until_it_is_corrected(cluster: &Cluster, original: &str) {
    // After SIGHUP with an invalid file, the node keeps its settings and reports the error.
    let file = settings_file(cluster, "node1");
    fs::write(&file, format!("{original}log_level: debug\nhttp: 7\n")).unwrap();
    paxos(cluster, "node1", "config diff").expect(BAD_SETTINGS);
    cluster.signal("node1", Signal::HUP);
    let status = poll_until("the node reports the invalid file", || {
        cluster.status("node1").filter(|status| status["health"] == "degraded")
    });
    assert!(status["why"].as_str().unwrap().contains("http is \"7\""), "{status}");
    let metrics = paxos(cluster, "node1", "metrics").stdout();
    assert!(metrics.contains("\npaxos_config_last_reload_successful 0\n"), "{metrics}");

    // The node detects the corrected file without a signal or command.
    fs::write(&file, format!("{original}log_segment: 32MiB\n")).unwrap();
    poll_until("the node loads the corrected file", || {
        cluster.status("node1").filter(|status| status["health"] == "healthy")
    });
    // The new `log_segment` stays pending, because it needs a restart. Its default is 16 MiB.
    let diff = paxos(cluster, "node1", "config diff").expect(CHANGES_PENDING).stdout();
    assert!(diff.contains("16MiB") && diff.contains("after a restart"), "{diff}");
}

/// One of the writes is incomplete, and must not count as a failed reload. `original` holds the
/// deployed settings of node2.
fn the_last_of_several_quick_writes_applies(cluster: &Cluster, original: &str) {
    let last = format!("{original}log_level: debug\n");
    let first = last.replace("log_level: debug", "log_level: warn");
    for text in [first.as_str(), &last[..last.len() / 2], last.as_str()] {
        fs::write(settings_file(cluster, "node2"), text).unwrap();
    }
    poll_until("the node loads the last version", || {
        let shown = paxos(cluster, "node2", "config show -o json").json();
        let mut settings = shown["settings"].as_array()?.iter();
        let level = settings.find(|setting| setting["key"] == "log_level")?;
        (level["value"] == "debug").then_some(())
    });
    let metrics = paxos(cluster, "node2", "metrics").stdout();
    assert!(metrics.contains("\npaxos_config_reloads_total{result=\"failure\"} 0\n"), "{metrics}");
}

#[test]
fn a_deployment_restarts_a_node_only_for_settings_that_cannot_be_reloaded() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let pids = || cluster.nodes.iter().map(|node| cluster.pid(node)).collect::<Vec<_>>();
    let before = pids();
    let file = cluster.path("inventory.yaml");
    let edit_inventory = |from: &str, to: &str| {
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.contains(from), "{text}");
        fs::write(&file, text.replacen(from, to, 1)).unwrap();
    };

    // This setting can be reloaded.
    edit_inventory("  hosts:\n", "    paxos_settings: {local_connections_max: 9}\n  hosts:\n");
    let plan = cluster.ctl(&["plan"]).expect(CHANGES_PENDING).stdout();
    assert!(plan.contains("node1: reload settings") && !plan.contains("restart"), "{plan}");
    assert!(plan.contains("settings\n    + setting local_connections_max: 9\n"), "{plan}");
    cluster.deploy().expect(0);
    assert_eq!(pids(), before);
    for node in &cluster.nodes {
        let shown = paxos(&cluster, node, "config show").stdout();
        let line = shown.lines().find(|line| line.starts_with("local_connections_max"));
        assert!(line.is_some_and(|line| line.contains(" 9 ")), "{shown}");
    }
    cluster.ctl(&["plan"]).expect(0);

    // This setting needs a restart, and only node2 gets it.
    edit_inventory("paxos_id: 2,", "paxos_id: 2, paxos_settings: {log_segment: 32MiB},");
    let plan = cluster.ctl(&["plan"]).expect(CHANGES_PENDING).stdout();
    assert!(plan.contains("node2: restart") && !plan.contains("node1"), "{plan}");
    cluster.deploy().expect(0);
    let after = pids();
    assert_eq!((after[0], after[2]), (before[0], before[2]));
    assert_ne!(after[1], before[1]);
}
