//! Tests that SIGTERM interrupts `paxos-ctl` while it waits for nodes, and stops `paxos` when it is
//! PID 1 of a container.

use crate::coordination::{one_node, sh};
use crate::{exit, permit};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::process::Stdio;
use support::skip::skip;
use support::{COMMAND_TIMEOUT, ChildGuard, Cluster, NODES, poll_within};

/// Runs `paxos-ctl ARGS`, and sends SIGTERM once `step` appears in the run's journal (the file in
/// which `paxos-ctl` records its steps). Asserts that the command exits without completing the
/// step.
fn assert_interrupted_during(cluster: &Cluster, args: &[&str], step: &str) {
    let journals = || {
        let runs = fs::read_dir(cluster.path("keys/runs")).unwrap();
        runs.map(|run| run.unwrap().path())
    };
    // Journals sort by their start time. `journal` reads the one that this command creates.
    let before = journals().max();
    let journal = || {
        let newest = journals().max().filter(|newest| Some(newest) != before.as_ref());
        newest.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default()
    };
    let mut command = cluster.ctl_command(args);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = ChildGuard(command.spawn().unwrap());
    child.wait_for_step(step, || journal().contains(step));
    kill_process(Pid::from_child(&child.0), Signal::TERM).unwrap();
    let status = poll_within(COMMAND_TIMEOUT, "paxos-ctl exits", || child.0.try_wait().unwrap());
    let stderr = std::io::read_to_string(child.0.stderr.take().unwrap()).unwrap();
    assert_eq!(status.code(), Some(exit::INTERRUPTED), "{stderr}");
    assert!(stderr.contains("stopped by SIGTERM while waiting"), "{stderr}");
    let journal = journal();
    let lines: Vec<&str> = journal.lines().collect();
    let [.., unfinished, last] = lines[..] else { panic!("{journal}") };
    assert!(unfinished.contains(step) && last.contains("\"interrupted\":true"), "{journal}");
}

/// A single node out of three can never elect a leader, so the wait cannot succeed.
#[test]
fn sigterm_interrupts_a_wait_for_nodes_and_leaves_the_step_unfinished() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    NODES.into_iter().for_each(|node| cluster.kill(node));
    assert_interrupted_during(&cluster, &["start", "node1"], "wait for");
    assert_interrupted_during(&cluster, &["restart", "node1", "--force"], "node1: restart");
    cluster.ctl(&["start"]).expect(0);
}

/// The kernel discards a signal to PID 1 unless the process has installed a handler.
#[test]
fn sigterm_stops_every_waiting_command_that_runs_as_pid_1() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    if sh(&cluster, "unshare --pid --fork true").code() != 0 {
        return skip("creating a PID namespace needs root");
    }
    for command in ["batch", "logs --follow", "put key -", "import", "watch key", "lock name"] {
        // The named pipe is an input that never closes. SIGTERM is repeated, because it is
        // discarded until the program has started.
        let script = format!(
            "mkfifo input; unshare --pid --fork --kill-child paxos {command} 0<>input & parent=$!
            (while sleep 0.2; do pkill -x -P $parent paxos; done) >&- 2>&- &
            wait $parent; status=$?; kill $!; rm input; exit $status"
        );
        sh(&cluster, &script).expect(exit::TERMINATED);
    }
}
