//! Tests how `paxos-ctl` handles SIGINT and SIGTERM. After the first signal, it finishes the
//! current step and exits. A second signal aborts it at once. Either way, the run can be resumed.

use super::controller::{Controller, lock_holder, undeployed_cluster};
use super::next_release::THIS_VERSION;
use crate::exit::{CHANGES_PENDING, INTERRUPTED, NOT_FOUND};
use crate::permit;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use std::fs;
use std::io::read_to_string;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};
use support::{ChildGuard, Cluster, NODES, poll_until, time_limits};

/// Starts `paxos-ctl` in its own process group. A signal to that group reaches it and its children,
/// as Ctrl-C would, but does not reach the tests.
fn spawn_in_group(ctl: &Controller, args: &[&str]) -> ChildGuard {
    let mut command = ctl.command(args);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    ChildGuard(command.process_group(0).spawn().expect("paxos-ctl starts"))
}

fn signal_group(child: &ChildGuard, signal: Signal) -> rustix::io::Result<()> {
    kill_process_group(Pid::from_child(&child.0), signal)
}

/// Starts `paxos-ctl`, and sends it a signal as soon as it has begun this step (counted from 1).
fn signal_at_step(ctl: &Controller, args: &[&str], step: usize, signal: Signal) -> ChildGuard {
    let earlier_runs = ctl.journals().len();
    let mut child = spawn_in_group(ctl, args);
    let has_begun = || ctl.journals().len() > earlier_runs && ctl.count_events("step") >= step;
    child.wait_for_step(&format!("step {step} of {}", args.join(" ")), has_begun);
    signal_group(&child, signal).expect("paxos-ctl is running");
    child
}

/// Waits until the process exits with the code for an interruption, and returns its standard error.
#[track_caller]
fn expect_interrupted(mut child: ChildGuard) -> String {
    let status = poll_until("paxos-ctl exits", || child.0.try_wait().unwrap());
    let stderr = read_to_string(child.0.stderr.take().unwrap()).unwrap();
    assert_eq!(status.code(), Some(INTERRUPTED), "{stderr}");
    stderr
}

/// Returns whether a process is a session leader, and so detached from the controller's terminal.
fn is_session_leader(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    // After the command name come the state, the parent, the process group and the session.
    let (_, fields) = stat.rsplit_once(')').unwrap();
    fields.split_ascii_whitespace().nth(3) == Some(&pid.to_string())
}

/// Returns whether a process has installed a handler for SIGINT.
fn handles_sigint(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
    let mask = u64::from_str_radix(mask.trim(), 16).unwrap();
    mask & (1 << (Signal::INT.as_raw() - 1)) != 0
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_signal_stops_a_run_after_the_current_step_and_the_run_can_be_resumed() {
    let _permit = permit::ordinary();
    for signal in [Signal::INT, Signal::TERM] {
        let cluster = Cluster::start();
        let ctl = Controller::new(&cluster);
        let old_pids = NODES.map(|node| cluster.pid(node));
        let count_restarted =
            || NODES.iter().zip(old_pids).filter(|(node, pid)| cluster.pid(node) != *pid).count();
        let stderr = expect_interrupted(signal_at_step(&ctl, &["restart"], 1, signal));
        for expected in [
            "finishing the current step",
            "after this step: node",
            ": restart",
            "continue with: ",
            "paxos-ctl resume ",
        ] {
            assert!(stderr.contains(expected), "{expected:?} is missing from: {stderr}");
        }
        assert_eq!(count_restarted(), 1);
        assert_eq!((ctl.count_events("step"), ctl.count_events("done")), (1, 1));
        let last_event: Value =
            serde_json::from_str(ctl.last_journal().lines().last().unwrap()).unwrap();
        assert_eq!(last_event["interrupted"], true);
        for node in NODES {
            let lock = cluster.directory(node).join("controller.lock");
            assert_eq!(lock_holder(&lock), Value::Null, "{node} is still locked");
            assert!(is_session_leader(cluster.pid(node).unwrap()), "{node}");
        }
        let audit = ctl.run(&["audit"]).expect(0).stdout();
        assert!(audit.contains("interrupted"), "{audit}");

        // The suggested command contains `RUN_ID -i INVENTORY`.
        let (_, suggested) = stderr.split_once("paxos-ctl resume ").unwrap();
        let args = shell_words::split(suggested.lines().next().unwrap()).unwrap();
        let flag = args.iter().position(|arg| arg == "-i").unwrap();
        let (run_id, inventory) = (args[flag - 1].as_str(), Path::new(&args[flag + 1]));
        assert_eq!(inventory, fs::canonicalize(cluster.path("inventory.yaml")).unwrap());
        ctl.run(&["resume", "--yes", run_id]).expect(0);
        ctl.assert_converged(THIS_VERSION);
        assert_eq!(count_restarted(), NODES.len());
    }
}

#[test]
fn an_interrupted_deployment_and_an_interrupted_rotation_are_completed_by_resume() {
    let _permit = permit::ordinary();
    let cluster = undeployed_cluster();
    let ctl = Controller::new(&cluster);
    expect_interrupted(signal_at_step(&ctl, &["deploy", "--yes"], 5, Signal::INT));
    assert_eq!(ctl.count_events("step"), ctl.count_events("done"), "a step was left unfinished");
    ctl.run(&["resume", "--yes"]).expect(0);
    ctl.assert_converged(THIS_VERSION);

    let host_ca = || fs::read(ctl.keys.join("host-authority.pub")).unwrap();
    let old_ca = host_ca();
    let rotate = ["keys", "rotate", "--ca", "host"];
    expect_interrupted(signal_at_step(&ctl, &rotate, 3, Signal::INT));
    let plan = ctl.run(&["plan"]).expect(CHANGES_PENDING).stdout();
    assert!(plan.contains("the rotation of the host CA is unfinished"), "{plan}");
    // A failed command in between does not hide the rotation from `resume`.
    ctl.run(&["keys", "revoke", "nobody"]).expect(NOT_FOUND);
    ctl.run(&["resume", "--yes"]).expect(0);
    ctl.assert_converged(THIS_VERSION);
    assert_ne!(host_ca(), old_ca);
}

#[test]
fn an_interrupted_status_command_exits_and_changes_nothing() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let ctl = Controller::new(&cluster);
    let runs_and_pids = || (ctl.journals().len(), NODES.map(|node| cluster.pid(node)));
    let before = runs_and_pids();
    // Frozen nodes keep the controller waiting for responses.
    NODES.iter().for_each(|node| cluster.signal(node, Signal::STOP));
    let mut child = spawn_in_group(&ctl, &["status", "-o", "json"]);
    poll_until("paxos-ctl handles SIGINT", || handles_sigint(child.0.id()).then_some(()));
    let stdout = child.0.stdout.take().unwrap();
    signal_group(&child, Signal::INT).expect("paxos-ctl is still waiting for the nodes");
    assert_eq!(expect_interrupted(child), "");
    let response: Value = serde_json::from_str(&read_to_string(stdout).unwrap()).unwrap();
    assert_eq!(response["error"]["code"], "interrupted");
    NODES.iter().for_each(|node| cluster.signal(node, Signal::CONT));
    assert_eq!(runs_and_pids(), before);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_second_signal_aborts_the_current_step() {
    let _permit = permit::timed();
    let cluster = Cluster::start();
    let ctl = Controller::new(&cluster);
    // A frozen node takes a long time to stop, so the restart step blocks.
    cluster.signal("node2", Signal::STOP);
    let mut child = signal_at_step(&ctl, &["restart", "node2", "--force"], 1, Signal::INT);
    let begun = Instant::now();
    // Keep sending, because the kernel merges signals that arrive together.
    poll_until("a second signal makes paxos-ctl exit", || {
        let _already_exited = signal_group(&child, Signal::INT);
        child.0.try_wait().unwrap()
    });
    let stderr = expect_interrupted(child);
    time_limits::check("the exit", begun.elapsed(), Duration::from_secs(5));
    assert!(stderr.contains("aborted by SIGINT"), "{stderr}");
    // The journal looks as if the controller had been killed.
    assert_eq!((ctl.count_events("done"), ctl.count_events("end")), (0, 0));
    cluster.signal("node2", Signal::CONT);
    ctl.run(&["resume", "--yes"]).expect(0);
    ctl.run(&["deploy", "--yes"]).expect(0);
    ctl.assert_converged(THIS_VERSION);
}
