//! Transactions, watches, leases and locks on clusters of real processes.

mod contention;
mod flock;
mod haproxy;
mod holders;
mod locks;
mod long_lived;
mod processes;
mod programs;
mod pushed;
mod recipes;
mod round_trips;
mod services;
mod undo;
mod words;
mod wrappers;

use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use support::{
    ALL_ROLES, ChildGuard, Cluster, CommandOutput, Quorums, WAIT_TIMEOUT, poll_until, run,
};

/// For tests of clients that need no replication.
fn one_node() -> Cluster {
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

#[track_caller]
pub fn sh(cluster: &Cluster, script: &str) -> CommandOutput {
    run(&mut shell(cluster, script), b"")
}

/// A background process whose output the test reads line by line.
pub struct Running {
    pub process: ChildGuard,
    lines: Receiver<String>,
}

impl Running {
    pub fn start(command: &mut Command) -> Running {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (out, (send, lines)) = (BufReader::new(child.stdout.take().unwrap()), channel());
        std::thread::spawn(move || {
            out.lines().map_while(Result::ok).try_for_each(|it| send.send(it))
        });
        Running { process: ChildGuard(child), lines }
    }

    /// Starts `script` with `exec`, so that the command replaces the shell.
    fn sh(cluster: &Cluster, script: &str) -> Running {
        Running::start(&mut shell(cluster, &format!("exec {script}")))
    }

    #[track_caller]
    pub fn line(&self) -> String {
        self.lines.recv_timeout(WAIT_TIMEOUT).expect("a line comes")
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.0), signal).unwrap();
    }

    #[track_caller]
    pub fn exit(&mut self) -> Option<i32> {
        poll_until("the program has ended", || self.process.0.try_wait().unwrap()).code()
    }
}

/// Waits until exactly `count` keys have the prefix.
#[track_caller]
fn until_count(cluster: &Cluster, prefix: &str, count: usize) {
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
