//! Tests transactions, watches, leases and locks on clusters of real processes.
//!
//! This file provides the fixtures that run the `paxos` command against such a cluster. Tests in
//! other folders use them too.

mod client_libraries;
mod commands;
mod contention;
mod descendants;
mod failed_requests;
mod flock;
mod haproxy;
mod lock_holders;
mod locks;
mod outages;
mod permissions;
mod processes;
mod pruning;
mod pushed_events;
mod recipes;
mod register;
mod round_trips;
mod undo;
mod views;
mod whole_responses;
mod wrappers;

use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use support::{
    ALL_ROLES, ChildGuard, Cluster, CommandOutput, Quorums, WAIT_TIMEOUT, poll_until, run,
};

/// Creates a cluster whose only node is `node1`, for tests that need no replication.
pub fn one_node() -> Cluster {
    Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority)
}

/// Creates a cluster of three nodes with all roles, plus `edge`, which stores no data.
pub fn with_edge() -> Cluster {
    let nodes = [("node1", ALL_ROLES), ("node2", ALL_ROLES), ("node3", ALL_ROLES), ("edge", "")];
    Cluster::start_with(&nodes, Quorums::Majority)
}

/// Builds a shell command that runs in the cluster's directory, with `paxos` on the `PATH` and
/// configured for the cluster.
pub fn shell(cluster: &Cluster, script: &str) -> Command {
    let programs = Path::new(env!("CARGO_BIN_EXE_paxos")).parent().unwrap().display();
    let mut command = Command::new("sh");
    command.arg("-c").arg(script).current_dir(cluster.path("")).env_remove("SSH_AUTH_SOCK");
    command.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()));
    command.env("PAXOS_SSH_CONFIG", cluster.ssh_config());
    command
}

/// Runs a [`shell`] script to completion.
#[track_caller]
pub fn sh(cluster: &Cluster, script: &str) -> CommandOutput {
    run(&mut shell(cluster, script), b"")
}

/// A background process whose output the test reads line by line.
pub struct Background {
    pub process: ChildGuard,
    lines: Receiver<String>,
}

impl Background {
    /// Starts the command, with pipes as its standard input and output.
    pub fn start(command: &mut Command) -> Background {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Background { process: ChildGuard(child), lines }
    }

    /// Starts `script` with `exec`, so that the command replaces the shell.
    fn sh(cluster: &Cluster, script: &str) -> Background {
        Background::start(&mut shell(cluster, &format!("exec {script}")))
    }

    /// Waits for the next line of standard output.
    #[track_caller]
    pub fn next_line(&self) -> String {
        self.lines.recv_timeout(WAIT_TIMEOUT).expect("the process prints a line")
    }

    fn close_stdin(&mut self) {
        drop(self.process.0.stdin.take());
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.0), signal).unwrap();
    }

    /// Returns the exit code, or `None` if a signal killed the process.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> Option<i32> {
        poll_until("the process has exited", || self.process.0.try_wait().unwrap()).code()
    }
}

/// Waits until exactly `count` keys have the prefix.
#[track_caller]
fn wait_for_key_count(cluster: &Cluster, prefix: &str, count: usize) {
    poll_until(&format!("{prefix} has {count} keys"), || {
        let counted = sh(cluster, &format!("paxos list {prefix} --count")).stdout();
        (counted.trim() == count.to_string()).then_some(())
    });
}

/// Returns whether the process exists and is not a zombie.
fn is_running(pid: &str) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

/// Asserts the exit code of a command, and the error code in its JSON output.
#[track_caller]
fn assert_error(output: CommandOutput, exit_code: i32, error_code: &str) {
    assert_eq!(output.expect(exit_code).json()["error"]["code"], error_code);
}
