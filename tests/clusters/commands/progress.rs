//! Tests the progress output of `paxos-ctl`: plain lines, JSON events and terminal animation.

use crate::permit;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use support::{Cluster, CommandOutput, NODES, run};

/// The first character of every ANSI escape sequence.
const ESCAPE: char = '\x1b';

fn planned() -> Cluster {
    let cluster = Cluster::undeployed(NODES.to_vec());
    let ports: Vec<u16> = NODES.iter().map(|_| support::free_port()).collect();
    let nodes = NODES.map(|node| (node, support::ALL_ROLES));
    let text = support::inventory(&nodes, &ports, support::Quorums::Majority);
    fs::write(cluster.path("inventory.yaml"), text).unwrap();
    cluster
}

/// Asserts that every started step finished, and returns the final states.
#[track_caller]
fn ends(events: &[Value]) -> Vec<String> {
    let mut open: BTreeMap<String, usize> = BTreeMap::new();
    let mut ends = Vec::new();
    for event in events.iter().filter(|event| event["event"] == "step") {
        assert!(event["run"].is_string() || event["run"].is_null(), "{event}");
        let step = format!("{} {}", event["host"], event["step"]);
        let state = event["state"].as_str().unwrap();
        if state == "begun" {
            assert!(event["seconds"].is_null(), "{event}");
            *open.entry(step).or_default() += 1;
        } else {
            assert!(event["seconds"].as_f64().is_some_and(|seconds| seconds >= 0.0), "{event}");
            assert_eq!(open.remove(&step), Some(1), "it began once: {event}");
            ends.push(state.to_owned());
        }
    }
    assert!(open.is_empty(), "no end came of {open:?}");
    ends
}

#[test]
fn events_report_each_step_and_then_the_result() {
    let _permit = permit::ordinary();
    let cluster = planned();
    let events = cluster.ctl(&["deploy", "--yes", "-o", "json"]).expect(0).events();
    assert!(ends(&events).iter().all(|state| state == "done"), "{events:?}");
    let last = events.last().unwrap();
    assert_eq!((&last["event"], &last["ok"]), (&"done".into(), &true.into()));
    assert_eq!(last["changed"], true);
    let runs: Vec<&Value> = events.iter().filter_map(|event| event.get("run")).collect();
    assert!(runs.iter().all(|run| run.is_string() && *run == runs[0]), "{runs:?}");
    for node in NODES {
        let of_node = |event: &&Value| event["host"] == node;
        let sent: Vec<&Value> = events.iter().filter(of_node).collect();
        let bytes: Vec<(u64, u64)> = sent
            .iter()
            .filter(|event| event["event"] == "bytes")
            .map(|event| (event["sent"].as_u64().unwrap(), event["total"].as_u64().unwrap()))
            .collect();
        assert!(bytes.is_sorted(), "{bytes:?}");
        let size = fs::metadata(support::paxos_ctl()).unwrap().len();
        assert_eq!(bytes.last(), Some(&(size, size)), "all of it was sent");
        assert!(sent.iter().any(|event| event["step"] == "start"), "{sent:?}");
    }
    // A deployment with nothing to do still reports a result.
    let again = cluster.ctl(&["deploy", "--yes", "-o", "json"]).expect(0).events();
    assert_eq!(again.len(), 1, "{again:?}");
    assert_eq!((&again[0]["event"], &again[0]["changed"]), (&"done".into(), &false.into()));
}

#[test]
fn events_report_the_failed_step_and_then_the_error() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.kill("node1");
    let ran = cluster.ctl(&["restart", "node2", "-o", "json"]).expect(69);
    let events = ran.events();
    assert_eq!(ends(&events), ["failed"]);
    let last = events.last().unwrap();
    assert_eq!((&last["ok"], &last["error"]["code"]), (&false.into(), &"no_quorum".into()));
    assert_eq!(last.get("event"), None);
    let events = cluster.keys(&["renew", "node3", "-o", "json"]).expect(0).events();
    assert!(ends(&events).len() > 1, "{events:?}");
    assert_eq!(events.last().unwrap()["event"], "done");
}

#[test]
fn without_a_terminal_each_step_is_a_line_and_no_byte_moves_a_cursor() {
    let _permit = permit::ordinary();
    let cluster = planned();
    let ran = cluster.deploy().expect(0);
    assert!(!ran.output().contains(ESCAPE), "{}", ran.output());
    for node in NODES {
        assert!(ran.stdout().contains(&format!("\n- {node}: start\n")), "{}", ran.stdout());
    }
    assert!(String::from_utf8_lossy(&ran.stderr).is_empty(), "{}", ran.output());
}

/// `paxos-ctl restart` on a terminal of its own, with this in its environment.
fn restarted_on_a_terminal(cluster: &Cluster, environment: &[(&str, &str)]) -> CommandOutput {
    let restart = cluster.ctl_command(&["restart"]);
    let words = std::iter::once(restart.get_program()).chain(restart.get_args());
    let words = words.map(|word| shell_words::quote(word.to_str().unwrap()).into_owned());
    let line = words.collect::<Vec<_>>().join(" ");
    let mut script = Command::new("script");
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    script.env("TERM", "xterm").env_remove("NO_COLOR");
    script.env("XDG_STATE_HOME", cluster.path("state"));
    script.envs(environment.iter().copied());
    run(&mut script, b"").expect(0)
}

#[test]
fn progress_is_animated_on_a_terminal_unless_turned_off() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let shown = restarted_on_a_terminal(&cluster, &[]).stdout();
    assert!(shown.contains("\x1b[2K"), "a line is drawn anew: {shown:?}");
    for node in NODES {
        assert!(shown.contains(&format!("- {node}: restart (")), "{shown:?}");
    }
    assert!(shown.contains("restart: stop it"), "{shown:?}");
    for environment in [("NO_COLOR", "1"), ("TERM", "dumb")] {
        let shown = restarted_on_a_terminal(&cluster, &[environment]).stdout();
        assert!(!shown.contains(ESCAPE), "{environment:?}: {shown:?}");
        for node in NODES {
            assert!(shown.contains(&format!("- {node}: restart\r\n")), "{shown:?}");
        }
    }
    let shown = restarted_on_a_terminal(&cluster, &[("NO_COLOR", "")]).stdout();
    assert!(shown.contains(ESCAPE), "an empty NO_COLOR says nothing: {shown:?}");
}
