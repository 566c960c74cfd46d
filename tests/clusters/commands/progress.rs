//! Tests the progress output of `paxos-ctl`: plain lines, JSON events and terminal animation.

use crate::{exit, permit};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use support::{Cluster, CommandOutput, NODES, run};

/// The escape sequence that erases the current line, so that it can be redrawn.
const ERASE_LINE: &str = "\x1b[2K";

/// The first character of every ANSI escape sequence.
const ESCAPE: char = '\x1b';

/// Writes the inventory of a three-node cluster, without deploying it.
fn undeployed_cluster() -> Cluster {
    let cluster = Cluster::undeployed(NODES.to_vec());
    let ports: Vec<u16> = NODES.iter().map(|_| support::free_port()).collect();
    let nodes = NODES.map(|node| (node, support::ALL_ROLES));
    let text = support::inventory(&nodes, &ports, support::Quorums::Majority);
    fs::write(cluster.path("inventory.yaml"), text).unwrap();
    cluster
}

/// Asserts that every step that began has finished. Returns their final states, such as `done`.
#[track_caller]
fn final_states(events: &[Value]) -> Vec<String> {
    let mut unfinished: BTreeMap<String, usize> = BTreeMap::new();
    let mut states = Vec::new();
    for event in events.iter().filter(|event| event["event"] == "step") {
        assert!(event["run"].is_string() || event["run"].is_null(), "{event}");
        let step = format!("{} {}", event["host"], event["step"]);
        let state = event["state"].as_str().unwrap();
        if state == "begun" {
            assert!(event["seconds"].is_null(), "{event}");
            *unfinished.entry(step).or_default() += 1;
        } else {
            assert!(event["seconds"].as_f64().is_some_and(|seconds| seconds >= 0.0), "{event}");
            assert_eq!(unfinished.remove(&step), Some(1), "the step began exactly once: {event}");
            states.push(state.to_owned());
        }
    }
    assert!(unfinished.is_empty(), "these steps never finished: {unfinished:?}");
    states
}

#[test]
fn events_report_each_step_and_then_the_result() {
    let _permit = permit::ordinary();
    let cluster = undeployed_cluster();
    let events = cluster.ctl(&["deploy", "--yes", "-o", "json"]).expect(0).events();
    assert!(final_states(&events).iter().all(|state| state == "done"), "{events:?}");
    let last = events.last().unwrap();
    assert_eq!((&last["event"], &last["ok"]), (&"done".into(), &true.into()));
    assert_eq!(last["changed"], true);
    // All events carry the same run ID.
    let runs: Vec<&Value> = events.iter().filter_map(|event| event.get("run")).collect();
    assert!(runs.iter().all(|run| run.is_string() && *run == runs[0]), "{runs:?}");
    // For each node, the events report the upload of the binary and the start of the process.
    for node in NODES {
        let of_node = |event: &&Value| event["host"] == node;
        let node_events: Vec<&Value> = events.iter().filter(of_node).collect();
        let bytes: Vec<(u64, u64)> = node_events
            .iter()
            .filter(|event| event["event"] == "bytes")
            .map(|event| (event["sent"].as_u64().unwrap(), event["total"].as_u64().unwrap()))
            .collect();
        assert!(bytes.is_sorted(), "{bytes:?}");
        let size = fs::metadata(support::paxos_ctl()).unwrap().len();
        assert_eq!(bytes.last(), Some(&(size, size)), "the whole binary was sent");
        assert!(node_events.iter().any(|event| event["step"] == "start"), "{node_events:?}");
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
    // With node1 down, restarting node2 would lose the quorum, so that step fails.
    let result = cluster.ctl(&["restart", "node2", "-o", "json"]).expect(exit::NO_QUORUM);
    let events = result.events();
    assert_eq!(final_states(&events), ["failed"]);
    let last = events.last().unwrap();
    assert_eq!((&last["ok"], &last["error"]["code"]), (&false.into(), &"no_quorum".into()));
    assert_eq!(last.get("event"), None);
    // The `keys` commands report their steps in the same way.
    let events = cluster.keys(&["renew", "node3", "-o", "json"]).expect(0).events();
    assert!(final_states(&events).len() > 1, "{events:?}");
    assert_eq!(events.last().unwrap()["event"], "done");
}

#[test]
fn without_a_terminal_each_step_is_a_plain_line() {
    let _permit = permit::ordinary();
    let cluster = undeployed_cluster();
    let result = cluster.deploy().expect(0);
    assert!(!result.output().contains(ESCAPE), "{}", result.output());
    for node in NODES {
        assert!(result.stdout().contains(&format!("\n- {node}: start\n")), "{}", result.stdout());
    }
    assert!(String::from_utf8_lossy(&result.stderr).is_empty(), "{}", result.output());
}

/// Runs `paxos-ctl restart` on a pseudo-terminal, with these additional environment variables.
fn restart_on_a_terminal(cluster: &Cluster, environment: &[(&str, &str)]) -> CommandOutput {
    let restart = cluster.ctl_command(&["restart"]);
    let args = std::iter::once(restart.get_program()).chain(restart.get_args());
    let args = args.map(|arg| shell_words::quote(arg.to_str().unwrap()).into_owned());
    let line = args.collect::<Vec<_>>().join(" ");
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
    let screen = restart_on_a_terminal(&cluster, &[]).stdout();
    assert!(screen.contains(ERASE_LINE), "a line is redrawn: {screen:?}");
    for node in NODES {
        assert!(screen.contains(&format!("- {node}: restart (")), "{screen:?}");
    }
    assert!(screen.contains("restart: stop it"), "{screen:?}");
    for environment in [("NO_COLOR", "1"), ("TERM", "dumb")] {
        let screen = restart_on_a_terminal(&cluster, &[environment]).stdout();
        assert!(!screen.contains(ESCAPE), "{environment:?}: {screen:?}");
        for node in NODES {
            assert!(screen.contains(&format!("- {node}: restart\r\n")), "{screen:?}");
        }
    }
    let screen = restart_on_a_terminal(&cluster, &[("NO_COLOR", "")]).stdout();
    assert!(screen.contains(ESCAPE), "an empty NO_COLOR has no effect: {screen:?}");
}
