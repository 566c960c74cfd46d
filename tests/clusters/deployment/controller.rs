//! A fixture that runs `paxos-ctl` (the controller) on a cluster, and can kill it at a chosen step.
//!
//! The controller keeps its state in a keys directory. For each run, it writes a journal to `runs/`
//! in that directory: a "step" event before each step, a "done" event after it, and an "end" event
//! when the run is over.

use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use support::{ALL_ROLES, CLUSTER, COMMAND_TIMEOUT, NODES, Quorums};
use support::{ChildGuard, Cluster, CommandOutput, free_port, poll_until, poll_within, run};

/// Returns a cluster of three nodes that has an inventory, but has not been deployed.
pub fn undeployed_cluster() -> Cluster {
    let cluster = Cluster::undeployed(NODES.to_vec());
    let (nodes, ports) = (NODES.map(|node| (node, ALL_ROLES)), NODES.map(|_| free_port()));
    let inventory = support::inventory(&nodes, &ports, Quorums::Majority);
    fs::write(cluster.path("inventory.yaml"), inventory).unwrap();
    cluster
}

/// Returns the ID of the run that holds this host lock, or null if the lock is free.
pub fn lock_holder(lock: &Path) -> Value {
    let content: Value = serde_json::from_slice(&fs::read(lock).unwrap()).unwrap();
    content["run"].clone()
}

/// A `paxos-ctl` binary and its keys directory.
pub struct Controller<'a> {
    cluster: &'a Cluster,
    program: PathBuf,
    pub keys: PathBuf,
}

impl<'a> Controller<'a> {
    /// Uses this build of `paxos-ctl`, and the cluster's usual keys directory.
    pub fn new(cluster: &'a Cluster) -> Controller<'a> {
        Controller::with_program(cluster, support::paxos_ctl())
    }

    /// Like `new`, with another `paxos-ctl` binary.
    pub fn with_program(cluster: &'a Cluster, program: &Path) -> Controller<'a> {
        Controller { cluster, program: program.to_owned(), keys: cluster.path("keys") }
    }

    /// Builds the command `paxos-ctl -i INVENTORY --keys-dir KEYS ARGS…`.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.env_remove("PAXOS_INVENTORY").env_remove("PAXOS_KEYS_DIR");
        command.env("XDG_STATE_HOME", self.cluster.path("state"));
        command.arg("-i").arg(self.cluster.path("inventory.yaml"));
        command.arg("--keys-dir").arg(&self.keys).args(args);
        command
    }

    /// Runs a command to completion.
    #[track_caller]
    pub fn run(&self, args: &[&str]) -> CommandOutput {
        run(&mut self.command(args), b"")
    }

    /// Starts a command in the background, and discards its output.
    pub fn spawn(&self, args: &[&str]) -> ChildGuard {
        let mut command = self.command(args);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        ChildGuard(command.spawn().expect("paxos-ctl starts"))
    }

    /// Runs a command, and kills it as soon as it has begun this step (counted from 1). Returns
    /// false if the command finished first.
    pub fn kill_at_step(&self, args: &[&str], step: usize) -> bool {
        let earlier_runs = self.journals().len();
        let mut child = self.spawn(args);
        poll_within(COMMAND_TIMEOUT, "the controller reaches the step or exits", || {
            if self.journals().len() > earlier_runs && self.count_events("step") >= step {
                child.0.kill().expect("the child can be killed");
                let status = child.0.wait().expect("the child can be waited for");
                // The controller may have finished its work just before the kill.
                return Some(status.code().is_none() && self.count_events("end") == 0);
            }
            child.0.try_wait().expect("the child can be waited for").map(|_| false)
        })
    }

    /// Returns the paths of all journals, oldest first.
    pub fn journals(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.keys.join("runs")).into_iter().flatten().flatten();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        paths.sort();
        paths
    }

    /// Returns the text of the newest journal, which is empty if there is none.
    pub fn last_journal(&self) -> String {
        self.journals().pop().and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default()
    }

    /// Counts the events of this kind in the newest journal.
    pub fn count_events(&self, kind: &str) -> usize {
        let field = format!("\"event\":\"{kind}\"");
        self.last_journal().lines().filter(|line| line.contains(&field)).count()
    }

    /// Resumes the run that was killed at this step. The keys directory is first moved to a new
    /// path, as if a controller on another machine had taken over.
    #[track_caller]
    pub fn resume_elsewhere(&mut self, step: usize) {
        let copy = self.cluster.path(&format!("keys-{step}"));
        run(Command::new("cp").arg("-a").arg(&self.keys).arg(&copy), b"").expect(0);
        fs::remove_dir_all(&self.keys).unwrap();
        self.keys = copy;
        let resumed = self.run(&["resume", "--yes"]);
        assert_eq!(resumed.code(), 0, "killed at step {step}: {}", resumed.output());
    }

    /// Makes [`Cluster::ssh`] log in with the keys of this controller.
    pub fn update_ssh_config(&self) {
        let config = self.run(&["ssh-config"]).expect(0);
        fs::write(self.cluster.ssh_config(), &config.stdout).unwrap();
    }

    /// Asserts that no changes are pending, and that all nodes are healthy and run `version`.
    #[track_caller]
    pub fn assert_converged(&self, version: &str) {
        self.run(&["plan"]).expect(0);
        poll_until("the cluster is healthy", || (self.run(&["status"]).code() == 0).then_some(()));
        self.update_ssh_config();
        for node in NODES {
            let status = self.cluster.status(node).expect("the node responds");
            assert_eq!(status["version"], version);
            assert_eq!(status["cluster"], CLUSTER);
            assert!(status["chosen_slot"].as_u64().is_some_and(|slot| slot > 0), "{status}");
        }
    }
}
