//! Tests reloading settings on a running cluster.

use crate::permit;
use rustix::process::Signal;
use std::fs;
use std::process::Command;
use support::workload::{self, Workload};
use support::{Cluster, CommandOutput, poll_until, run};

/// `paxos WORDS…` at the node's own socket.
#[track_caller]
fn paxos(cluster: &Cluster, node: &str, words: &str) -> CommandOutput {
    let mut program = Command::new(env!("CARGO_BIN_EXE_paxos"));
    program.arg("--socket").arg(cluster.directory(node).join("paxos.sock"));
    run(program.args(words.split(' ')), b"")
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test of a deployment that reloads"]
fn a_hundred_reloads_under_load_change_no_leader_and_take_effect() {
    let _permit = permit::exclusive();
    let cluster = Cluster::start();
    let file = |node: &str| cluster.directory(node).join("config.yaml");
    let before = cluster.nodes.iter().map(|node| fs::read_to_string(file(node)).unwrap());
    let before: Vec<String> = before.collect();
    let ballot = |node| cluster.status(node).unwrap()["ballot"]["number"].clone();
    let (leader, first) = (cluster.leader(), ballot("node1"));
    let work = Workload::start(&cluster);
    for round in 0..100 {
        let at = round % cluster.nodes.len();
        let node = cluster.nodes[at];
        // Every fifth reload of a node has a change, which makes the node read the file twice.
        let more = format!("election_timeout: {{min: {}ms}}\n", 300 + round / 15);
        fs::write(file(node), format!("{}{more}", before[at])).unwrap();
        paxos(&cluster, node, "config reload").expect(0);
    }
    workload::check(&cluster, &work.finish());
    assert_eq!((cluster.leader(), ballot("node1")), (leader, first));

    let shown = paxos(&cluster, "node1", "config show -o json").json();
    let settings = shown["settings"].as_array().unwrap();
    let min = settings.iter().find(|setting| setting["key"] == "election_timeout.min").unwrap();
    assert_eq!((&min["value"], &min["source"]), (&"306ms".into(), &"file".into()));

    // After SIGHUP with an invalid file, the node keeps its settings and reports the error.
    fs::write(file("node1"), format!("{}log_level: debug\nhttp: 7\n", before[0])).unwrap();
    paxos(&cluster, "node1", "config diff").expect(78);
    cluster.signal("node1", Signal::HUP);
    let status = poll_until("the mistake is reported", || {
        cluster.status("node1").filter(|status| status["health"] == "degraded")
    });
    assert!(status["why"].as_str().unwrap().contains("http is \"7\""), "{status}");
    let metrics = paxos(&cluster, "node1", "metrics").stdout();
    assert!(metrics.contains("\npaxos_config_last_reload_successful 0\n"), "{metrics}");

    // The node detects the corrected file without a signal or command.
    fs::write(file("node1"), format!("{}log_segment: 32MiB\n", before[0])).unwrap();
    poll_until("the file is taken up", || {
        cluster.status("node1").filter(|status| status["health"] == "healthy")
    });
    let diff = paxos(&cluster, "node1", "config diff").expect(2).stdout();
    assert!(diff.contains("16MiB") && diff.contains("after a restart"), "{diff}");

    // After several writes within a second the last version applies, even if one was incomplete.
    let whole = format!("{}log_level: debug\n", before[1]);
    let other = whole.replace("log_level: debug", "log_level: warn");
    for text in [other.as_str(), &whole[..whole.len() / 2], whole.as_str()] {
        fs::write(file("node2"), text).unwrap();
    }
    poll_until("the last file is taken up", || {
        let shown = paxos(&cluster, "node2", "config show -o json").json();
        let mut settings = shown["settings"].as_array()?.iter();
        let level = settings.find(|setting| setting["key"] == "log_level")?;
        (level["value"] == "debug").then_some(())
    });
    let metrics = paxos(&cluster, "node2", "metrics").stdout();
    assert!(metrics.contains("\npaxos_config_reloads_total{result=\"failure\"} 0\n"), "{metrics}");
}

#[test]
fn a_deployment_restarts_no_node_for_what_it_can_reload() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let pids = || cluster.nodes.iter().map(|node| cluster.pid(node)).collect::<Vec<_>>();
    let before = pids();
    let file = cluster.path("inventory.yaml");
    let change = |from: &str, to: &str| {
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.contains(from), "{text}");
        fs::write(&file, text.replacen(from, to, 1)).unwrap();
    };
    change("  hosts:\n", "    paxos_settings: {local_connections_max: 9}\n  hosts:\n");
    let plan = cluster.ctl(&["plan"]).expect(2).stdout();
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

    change("paxos_id: 2,", "paxos_id: 2, paxos_settings: {log_segment: 32MiB},");
    let plan = cluster.ctl(&["plan"]).expect(2).stdout();
    assert!(plan.contains("node2: restart") && !plan.contains("node1"), "{plan}");
    cluster.deploy().expect(0);
    let after = pids();
    assert_eq!((after[0], after[2]), (before[0], before[2]));
    assert_ne!(after[1], before[1]);
}
