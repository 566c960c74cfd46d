//! Runs a cluster of real processes in a temporary directory. The cluster is deployed with
//! `paxos-ctl` and accessed with the standard `ssh` client.
//!
//! When a [`Cluster`] is dropped, even during a panic, every process whose executable is in its
//! directory is killed by PID, and the directory is removed. The user's files are not touched:
//! keys, state and SSH settings are all in that directory, and environment variables that point
//! elsewhere are removed.

use crate::inventory::{ALL_ROLES, Quorums, inventory};
use crate::ports::free_port;
use crate::process::{ChildGuard, CommandOutput, paxos_ctl, run};
use crate::wait::{WAIT_TIMEOUT, pause, poll_until};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Instant;

/// The nodes of the cluster that [`Cluster::start`] creates, each with all roles.
pub const NODES: [&str; 3] = ["node1", "node2", "node3"];

/// The name of every test cluster.
pub const CLUSTER: &str = "probe";

/// Returns the parent directory for clusters: `/dev/shm`, unless it is too small or `TMPDIR` is
/// set. Each node gets a copy of the binary, and syncing those copies can slow a disk so much that
/// a leader steps down. Benchmarks do not use `/dev/shm`, because they also measure the disk.
fn parent_directory() -> PathBuf {
    const MEMORY: &str = "/dev/shm";
    let is_usable = rustix::fs::statvfs(MEMORY).is_ok_and(|stats| {
        let has_space = stats.f_bavail * stats.f_frsize >= 4 << 30;
        has_space && !stats.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC)
    });
    let is_benchmark = std::env::args().any(|arg| arg == "--bench");
    if is_usable && !is_benchmark && std::env::var_os("TMPDIR").is_none() {
        MEMORY.into()
    } else {
        std::env::temp_dir()
    }
}

/// A cluster whose nodes run on this machine.
pub struct Cluster {
    root: tempfile::TempDir,
    /// The `paxos-ctl` binary that deploys and controls the nodes.
    pub program: PathBuf,
    /// The node names in order of ID, starting at ID 1.
    pub nodes: Vec<&'static str>,
    /// Nodes that were started by [`Cluster::start_node`].
    started: Mutex<BTreeMap<&'static str, ChildGuard>>,
    /// Whether the directory is kept when a test fails.
    keep: bool,
}

impl Cluster {
    /// Creates a cluster of three nodes with all roles, and waits until they are healthy.
    pub fn start() -> Cluster {
        Cluster::start_with(&NODES.map(|node| (node, ALL_ROLES)), Quorums::Majority)
    }

    /// Like `start`, but uses another build of `paxos-ctl`.
    pub fn start_with_program(program: &Path) -> Cluster {
        let mut cluster = Cluster::undeployed(NODES.to_vec());
        cluster.program = program.to_owned();
        let (nodes, ports) = (NODES.map(|node| (node, ALL_ROLES)), NODES.map(|_| free_port()));
        cluster.deploy_inventory(&inventory(&nodes, &ports, Quorums::Majority));
        cluster
    }

    /// Creates a cluster and waits until it is healthy. Each node is given as its name and its
    /// space-separated roles, which are empty for a client-only node.
    pub fn start_with(nodes: &[(&'static str, &str)], quorums: Quorums) -> Cluster {
        let cluster = Cluster::undeployed(nodes.iter().map(|(name, _)| *name).collect());
        let ports: Vec<u16> = nodes.iter().map(|_| free_port()).collect();
        cluster.deploy_inventory(&inventory(nodes, &ports, quorums));
        cluster
    }

    /// Creates the directory for a cluster of these nodes, without deploying anything.
    pub fn undeployed(nodes: Vec<&'static str>) -> Cluster {
        let root = tempfile::Builder::new().prefix("paxos-").tempdir_in(parent_directory());
        let root = root.expect("the temporary directory can be created");
        let program = paxos_ctl().to_owned();
        Cluster { root, program, nodes, started: Mutex::default(), keep: false }
    }

    /// Deploys this inventory and waits until all nodes are healthy. The inventory must use the
    /// cluster name `CLUSTER`.
    #[track_caller]
    pub fn deploy_inventory(&self, inventory: &str) {
        fs::write(self.path("inventory.yaml"), inventory).expect("the directory is writable");
        self.deploy().expect(0);
        let config = self.ctl(&["ssh-config"]).expect(0);
        fs::write(self.ssh_config(), &config.stdout).expect("the directory is writable");
        self.wait_healthy();
    }

    /// Keeps the directory and prints its path if the test fails.
    pub fn keep_on_failure(&mut self) {
        self.keep = true;
    }

    /// Returns the path of `name` in the cluster's temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Returns the path of the SSH configuration, for `ssh -F`.
    pub fn ssh_config(&self) -> PathBuf {
        self.path("ssh_config")
    }

    /// Returns a node's data directory.
    pub fn directory(&self, node: &str) -> PathBuf {
        self.directories().join(node)
    }

    /// Returns the parent of the nodes' data directories.
    pub fn directories(&self) -> PathBuf {
        self.path("state").join("paxos").join(CLUSTER)
    }

    /// Runs `paxos-ctl` on this cluster. The first argument is the subcommand.
    #[track_caller]
    pub fn ctl(&self, args: &[&str]) -> CommandOutput {
        run(&mut self.ctl_command(args), b"")
    }

    /// Builds the command that `ctl` runs, without starting it.
    pub fn ctl_command(&self, args: &[&str]) -> Command {
        let mut command = without_user_settings(Command::new(&self.program));
        command.env("XDG_STATE_HOME", self.path("state"));
        command.arg(args[0]).arg(self.path("inventory.yaml"));
        command.arg("--keys-dir").arg(self.path("keys")).args(&args[1..]);
        command
    }

    /// Runs `paxos-ctl keys ARGS…` on this cluster.
    #[track_caller]
    pub fn keys(&self, args: &[&str]) -> CommandOutput {
        run(&mut self.keys_command(args), b"")
    }

    /// Builds the command that `keys` runs, without starting it.
    pub fn keys_command(&self, args: &[&str]) -> Command {
        let mut command = without_user_settings(Command::new(&self.program));
        command.env("XDG_STATE_HOME", self.path("state"));
        command.env("PAXOS_INVENTORY", self.path("inventory.yaml"));
        command.arg("--keys-dir").arg(self.path("keys")).arg("keys").args(args);
        command
    }

    /// Runs `paxos-ctl deploy`, which applies the inventory and starts stopped nodes.
    #[track_caller]
    pub fn deploy(&self) -> CommandOutput {
        self.ctl(&["deploy", "--yes"])
    }

    /// Builds the command `ssh -F CONFIG -o BatchMode=yes`, to which the caller adds the host.
    pub fn ssh_with(&self, config: &Path) -> Command {
        let mut command = without_user_settings(Command::new("ssh"));
        command.arg("-F").arg(config).args(["-o", "BatchMode=yes"]);
        command
    }

    /// Like `ssh`, with this standard input.
    #[track_caller]
    pub fn ssh_input(&self, node: &str, args: &str, input: &[u8]) -> CommandOutput {
        run(self.ssh_with(&self.ssh_config()).arg(node).args(args.split(' ')), input)
    }

    /// Runs a command on a node over SSH. `args` is split at spaces.
    #[track_caller]
    pub fn ssh(&self, node: &str, args: &str) -> CommandOutput {
        self.ssh_input(node, args, b"")
    }

    /// Returns the node's `paxos status`, or `None` if the node does not respond.
    pub fn status(&self, node: &str) -> Option<serde_json::Value> {
        serde_json::from_slice(&self.ssh(node, "paxos status -o json").stdout).ok()
    }

    /// Waits until a node reports that it is the leader, and returns its name.
    #[track_caller]
    pub fn leader(&self) -> &'static str {
        poll_until("a node is the leader", || {
            self.nodes
                .iter()
                .copied()
                .filter(|node| self.pid(node).is_some())
                .find(|node| self.status(node).is_some_and(|status| status["state"] == "leader"))
        })
    }

    /// Waits until every node reports that it is healthy.
    #[track_caller]
    pub fn wait_healthy(&self) {
        for node in &self.nodes {
            poll_until(&format!("{node} is healthy"), || {
                self.status(node).filter(|status| status["health"] == "healthy")
            });
        }
    }

    /// Returns the PID from the node's PID file, if that process is running this cluster's binary.
    pub fn pid(&self, node: &str) -> Option<u32> {
        self.recorded_pid(node).filter(|pid| self.owns_process(*pid))
    }

    fn recorded_pid(&self, node: &str) -> Option<u32> {
        let text = fs::read_to_string(self.directory(node).join("paxos.pid")).ok()?;
        text.trim().parse().ok()
    }

    /// Returns whether the process runs an executable in the cluster's directory.
    fn owns_process(&self, pid: u32) -> bool {
        let root = fs::canonicalize(self.root.path()).unwrap_or_else(|_| self.path(""));
        let program = fs::read_link(format!("/proc/{pid}/exe"));
        program.is_ok_and(|program| program.starts_with(root))
    }

    /// Sends a signal to the node's process. Panics if the node is not running.
    #[track_caller]
    pub fn signal(&self, node: &str, signal: Signal) {
        let pid = self.pid(node).unwrap_or_else(|| panic!("{node} is not running"));
        send_signal(pid, signal);
    }

    /// Sends SIGKILL to the node and waits until it has exited.
    #[track_caller]
    pub fn kill(&self, node: &str) {
        self.signal(node, Signal::KILL);
        self.wait_for_exit(node);
    }

    /// Waits until the node's process has exited and released its locks and ports. Checking
    /// `/proc/PID/exe` is not enough, because that link disappears slightly earlier.
    #[track_caller]
    pub fn wait_for_exit(&self, node: &str) {
        poll_until(&format!("{node} has exited"), || {
            let recorded = self.recorded_pid(node);
            (self.pid(node).is_none() && !recorded.is_some_and(is_exiting)).then_some(())
        });
    }

    /// Starts a deployed node directly, without `paxos-ctl`. Does not wait until it is ready.
    #[track_caller]
    pub fn start_node(&self, node: &'static str) {
        self.start_node_under(node, &[]);
    }

    /// Like `start_node`. `wrapper` is a command that executes its last arguments, or is empty.
    #[track_caller]
    pub fn start_node_under(&self, node: &'static str, wrapper: &[&str]) {
        assert_eq!(self.pid(node), None, "{node} is already running");
        let directory = self.directory(node);
        let log = fs::OpenOptions::new().append(true).open(directory.join("paxos.log"));
        let mut words = Vec::from_iter(wrapper.iter().map(PathBuf::from));
        words.push(directory.join("paxos"));
        let mut command = without_user_settings(Command::new(&words[0]));
        command.args(&words[1..]).arg("node").arg("--config").arg(directory.join("config.yaml"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.expect("the node has a log"));
        let child = ChildGuard(command.spawn().expect("the node's binary is installed"));
        let pid = child.0.id().to_string();
        fs::write(directory.join("paxos.pid"), pid).expect("the directory is writable");
        // Replacing the entry reaps the node's previous process, if there was one.
        self.started.lock().expect("the lock is not poisoned").insert(node, child);
    }

    /// Changes the text of the inventory.
    pub fn edit_inventory(&self, edit: impl FnOnce(String) -> String) {
        let path = self.path("inventory.yaml");
        let text = edit(fs::read_to_string(&path).expect("the inventory exists"));
        fs::write(path, text).expect("the directory is writable");
    }

    /// Kills a node and deletes its data directory.
    pub fn destroy_node(&self, node: &str) {
        self.kill(node);
        fs::remove_dir_all(self.directory(node)).expect("the data directory can be removed");
    }

    /// Finds the last `paxos-ctl VERB` command in `text` and runs it with `--yes`.
    #[track_caller]
    pub fn run_suggested(&self, text: &str, verb: &str) -> CommandOutput {
        let start = text.rfind(&format!("paxos-ctl {verb} "));
        let start =
            start.unwrap_or_else(|| panic!("the output suggests no `paxos-ctl {verb}`: {text}"));
        let line = text[start..].lines().next().unwrap_or_default();
        let mut command = without_user_settings(Command::new(&self.program));
        command.env("XDG_STATE_HOME", self.path("state")).current_dir(self.path(""));
        run(command.args(line.split(' ').skip(1)).arg("--yes"), b"")
    }

    /// Runs `paxos ARGS…` on a node, using the `ssh_config` that `paxos-ctl` wrote most recently.
    #[track_caller]
    pub fn paxos(&self, node: &str, args: &str) -> CommandOutput {
        let mut command = self.ssh_with(&self.path("keys/ssh_config"));
        run(command.args([node, "paxos"]).args(args.split(' ')), b"")
    }

    /// Kills all of the cluster's processes and waits until they have closed their files.
    pub fn kill_all(&self) {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let pids: Vec<u32> = pids.filter(|pid| self.owns_process(*pid)).collect();
        for pid in &pids {
            send_signal(*pid, Signal::KILL);
        }
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let is_running = |pid: &u32| self.owns_process(*pid) || is_exiting(*pid);
        while pids.iter().any(is_running) && Instant::now() < deadline {
            pause();
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                let log = fs::read_to_string(self.directory(node).join("paxos.log"));
                let log = log.unwrap_or_default();
                let skipped = log.lines().count().saturating_sub(40);
                let last: Vec<&str> = log.lines().skip(skipped).collect();
                eprintln!("--- the end of {node}'s log\n{}", last.join("\n"));
            }
        }
        self.kill_all();
        if self.keep && std::thread::panicking() {
            self.root.disable_cleanup(true);
            eprintln!("--- everything is kept in {}", self.root.path().display());
        }
    }
}

/// Returns whether a process is exiting but may still hold files. Its main thread can be a zombie
/// while another thread is still waiting for the disk.
fn is_exiting(pid: u32) -> bool {
    let has_executable = fs::read_link(format!("/proc/{pid}/exe")).is_ok();
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The state follows the command name, which is in parentheses and may contain spaces.
    let state = stat.rsplit_once(')').and_then(|(_, fields)| fields.trim_start().chars().next());
    let threads = fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    let is_zombie = state.is_none_or(|state| ['Z', 'X'].contains(&state)) && threads <= 1;
    !has_executable && !is_zombie
}

fn send_signal(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a PID fits in i32");
    // The process may have exited already.
    let _already_exited = kill_process(pid, signal);
}

/// Removes the variables that would make our programs or ssh read the user's own settings.
fn without_user_settings(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["PAXOS_", "SSH_"].iter().any(|start| text.starts_with(start)) {
            command.env_remove(&name);
        }
    }
    command
}
