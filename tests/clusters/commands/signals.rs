//! Tests that a signal interrupts `paxos-ctl` while it waits for nodes, and `paxos` as process 1.

use crate::coordination::sh;
use crate::permit;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::process::Stdio;
use support::skip::skip;
use support::{ALL_ROLES, COMMAND_TIMEOUT, ChildGuard, Cluster, NODES, Quorums, poll_within};

/// Sends SIGTERM once `step` is in the journal, and checks that the command exits without
/// completing the step.
fn is_stopped_in(cluster: &Cluster, words: &[&str], step: &str) {
    let journals = || {
        let runs = fs::read_dir(cluster.path("keys/runs")).unwrap();
        runs.map(|run| run.unwrap().path())
    };
    let before = journals().max();
    let journal = || {
        let newest = journals().max().filter(|newest| Some(newest) != before.as_ref());
        newest.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default()
    };
    let mut command = cluster.ctl_command(words);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = ChildGuard(command.spawn().unwrap());
    child.wait_for_step(step, || journal().contains(step));
    kill_process(Pid::from_child(&child.0), Signal::TERM).unwrap();
    let status =
        poll_within(COMMAND_TIMEOUT, "the controller ends", || child.0.try_wait().unwrap());
    let said = std::io::read_to_string(child.0.stderr.take().unwrap()).unwrap();
    assert_eq!(status.code(), Some(130), "{said}");
    assert!(said.contains("stopped by SIGTERM while waiting"), "{said}");
    let journal = journal();
    let lines: Vec<&str> = journal.lines().collect();
    let [.., unfinished, end] = lines[..] else { panic!("{journal}") };
    assert!(unfinished.contains(step) && end.contains("\"interrupted\":true"), "{journal}");
}

/// A single node out of three can never elect a leader, so the wait cannot succeed.
#[test]
fn a_signal_ends_a_wait_for_nodes_and_its_step_is_not_done() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    NODES.into_iter().for_each(|node| cluster.kill(node));
    is_stopped_in(&cluster, &["start", "node1"], "wait for");
    is_stopped_in(&cluster, &["restart", "node1", "--force"], "node1: restart");
    cluster.ctl(&["start"]).expect(0);
}

#[test]
fn sigterm_ends_every_command_that_runs_as_process_1() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    if sh(&cluster, "unshare --pid --fork true").code() != 0 {
        return skip("it needs root, for a pid namespace");
    }
    for command in ["batch", "logs --follow", "put key -", "import", "watch key", "lock name"] {
        // Repeat the signal, because it is discarded until the program has started.
        let script = format!(
            "mkfifo input; unshare --pid --fork --kill-child paxos {command} 0<>input & parent=$!
            (while sleep 0.2; do pkill -x -P $parent paxos; done) >&- 2>&- &
            wait $parent; status=$?; kill $!; rm input; exit $status"
        );
        sh(&cluster, &script).expect(143);
    }
}
