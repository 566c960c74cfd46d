//! Tests the operator's views of the peer protocol: events, slot traces and merged logs.

use crate::exit::{INTERRUPTED, NOT_FOUND, USAGE};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use support::{ChildGuard, Cluster, NODES, poll_until};

/// Writes through the leader. Returns the leader's name and the slot of that write or a later one.
fn write(cluster: &Cluster) -> (&'static str, u64) {
    let leader = cluster.leader();
    cluster.ssh(leader, "paxos put story told").expect(0);
    let status = cluster.status(leader).expect("the leader responds");
    (leader, status["chosen_slot"].as_u64().expect("the slot is a number"))
}

/// Returns whether the event's range of slots includes `slot`.
fn covers(event: &Value, slot: u64) -> bool {
    let number = |field: &str| event[field].as_u64();
    number("first").zip(number("last")).is_some_and(|(first, last)| (first..=last).contains(&slot))
}

pub fn the_protocol_log_shows_the_messages_of_a_write(cluster: &Cluster) {
    let (leader, slot) = write(cluster);
    let command = "paxos logs --protocol --lines 32768 -o json";
    let events = cluster.ssh(leader, command).expect(0).events();
    // The events about this slot. `kind` is "sent", "received" or "local".
    let find = |kind: &str, what: &str| {
        let matches =
            |event: &&Value| event["event"] == kind && event["what"] == what && covers(event, slot);
        events.iter().filter(matches).cloned().collect::<Vec<_>>()
    };
    let accepts = find("sent", "accept");
    assert_eq!(accepts[0]["peers"].as_array().map(Vec::len), Some(2), "{accepts:?}");
    assert_eq!(find("sent", "accepted")[0]["peers"][0], leader, "the leader's own vote is missing");
    assert!(!find("received", "accepted").is_empty() && !find("local", "learned").is_empty());
    assert!(events.iter().any(|event| event["what"] == "leads" && event["ballot"].is_string()));
    let times: Vec<&str> = events.iter().filter_map(|event| event["at"].as_str()).collect();
    assert!(times.len() == events.len() && times.is_sorted());

    // The log can be filtered, but not by a node that does not exist.
    let shown = cluster.ssh(leader, "paxos logs --protocol --grep Accepted --lines 5").expect(0);
    assert!(shown.stdout().lines().count() == 5 && shown.stdout().contains("Accepted  ballot "));
    let unknown_node = cluster.ssh(leader, "paxos logs --protocol --node nobody");
    assert_eq!(unknown_node.code(), USAGE, "{}", unknown_node.output());
}

pub fn a_trace_shows_how_a_slot_was_chosen(cluster: &Cluster) {
    let (leader, slot) = write(cluster);
    let follower = NODES.into_iter().find(|node| *node != leader).expect("there are three nodes");
    // The other nodes learn the chosen slot a moment later.
    let report = poll_until("all nodes know the slot", || {
        let result = cluster.ssh(follower, &format!("paxos trace {slot} -o json"));
        let report = result.expect(0).json();
        let learned = report["summary"]["learned"].as_array().map(Vec::len);
        (learned == Some(3)).then_some(report)
    });
    let summary = &report["summary"];
    assert_eq!((&summary["chosen"], &summary["proposer"]), (&true.into(), &leader.into()));
    assert!(summary["voters"].as_array().is_some_and(|voters| voters.len() >= 2), "{summary}");
    assert_eq!(report["silent"], Value::Array(Vec::new()));
    let table = cluster.ssh(follower, &format!("paxos trace {slot}")).expect(0).stdout();
    assert!(table.contains(&format!("slot {slot}: chosen under ballot ")), "{table}");
    let missing = cluster.ssh(follower, "paxos trace 999999999").expect(NOT_FOUND);
    assert!(missing.output().contains("are chosen so far"), "{}", missing.output());
}

/// A running command whose output lines are available as soon as it prints them.
struct StreamingCommand {
    child: ChildGuard,
    lines: std::sync::mpsc::Receiver<String>,
}

impl StreamingCommand {
    fn start(command: &mut Command) -> StreamingCommand {
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let mut child = ChildGuard(child.expect("the command starts"));
        let stdout = BufReader::new(child.0.stdout.take().expect("the stream is piped"));
        let (sender, lines) = std::sync::mpsc::sync_channel(1024);
        std::thread::spawn(move || {
            // The receiver is gone once the test has seen enough.
            stdout.lines().map_while(Result::ok).all(|line| sender.send(line).is_ok())
        });
        StreamingCommand { child, lines }
    }

    /// Sends SIGINT, and returns the exit code.
    fn interrupt(mut self) -> i32 {
        kill_process(Pid::from_child(&self.child.0), Signal::INT).expect("the command is running");
        // Keep draining the output, so that the process never blocks on it.
        let status = poll_until("the command exits", || {
            while self.lines.try_recv().is_ok() {}
            self.child.0.try_wait().expect("a child can be waited for")
        });
        status.code().unwrap_or(-1)
    }
}

pub fn the_controller_merges_and_follows_the_logs_of_all_nodes(cluster: &Cluster) {
    let (_, slot) = write(cluster);
    let merged = cluster.ctl(&["logs", "--protocol", "-n", "500", "-o", "json"]).expect(0).json();
    let events = merged["events"].as_array().expect("the field is an array");
    let times: Vec<&str> = events.iter().filter_map(|event| event["at"].as_str()).collect();
    assert!(times.is_sorted(), "{times:?}");
    let nodes: BTreeSet<&str> = events.iter().filter_map(|event| event["node"].as_str()).collect();
    assert_eq!(nodes, BTreeSet::from(NODES));
    assert!(events.iter().any(|event| event["what"] == "accept" && covers(event, slot)));

    // With `-f`, the events of a later write appear too.
    let mut command = cluster.ctl_command(&["logs", "--protocol", "-f", "-n", "1", "-o", "json"]);
    let following = StreamingCommand::start(&mut command);
    let (_, slot) = write(cluster);
    let mut learned = BTreeSet::new();
    poll_until("the log shows that all nodes learned the slot", || {
        while let Ok(line) = following.lines.try_recv() {
            let event: Value = serde_json::from_str(&line).expect("each line is JSON");
            if event["what"] == "learned" && covers(&event, slot) {
                learned.insert(event["node"].as_str().unwrap_or_default().to_owned());
            }
        }
        (learned.len() == NODES.len()).then_some(())
    });
    assert_eq!(following.interrupt(), INTERRUPTED);
}
