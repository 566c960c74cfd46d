//! Runs a cluster of real processes in a temporary directory. The cluster is deployed with
//! `paxos-ctl` and accessed with the standard `ssh` client.
//!
//! When a [`Cluster`] is dropped, even during a panic, every process whose executable is in its
//! directory is killed by PID, and the directory is removed. The user's files are not touched:
//! keys, state and SSH settings are all in that directory, and environment variables that point
//! elsewhere are removed.
//!
//! Tests wait by polling for an observable condition with a deadline (see `poll_until`), and not by
//! sleeping for a fixed time.

// Other test binaries include this file by path, and would otherwise look for `ports` next to it.
#[path = "harness/ports.rs"]
mod ports;

pub use ports::free_port;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

/// The nodes of the cluster that [`Cluster::found`] makes, each with all roles.
pub const NODES: [&str; 3] = ["node1", "node2", "node3"];

/// The name of every cluster here.
pub const CLUSTER: &str = "probe";

/// The shortest interval between two polls.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// The pause after a poll, as a multiple of the poll's duration (up to `PAUSE_MAX`). Without it,
/// polls that start `ssh` would keep a CPU busy.
const PAUSE_PER_LOOK: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The default timeout. It is longer than any successful operation takes on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The timeout for a whole command. `paxos-ctl` allows a minute for each node that it restarts, and
/// it copies and hashes binaries while other tests compete for the CPUs.
pub const RUN_LIMIT: Duration = Duration::from_secs(180);

/// Sleeps for the shortest polling interval.
pub fn pause() {
    pause_after(Duration::ZERO);
}

#[expect(clippy::disallowed_methods, reason = "the pause between two looks, until a deadline")]
fn pause_after(look: Duration) {
    std::thread::sleep((look * PAUSE_PER_LOOK).clamp(LOOK_EVERY, PAUSE_MAX));
}

/// Calls `look` until it returns a value. Panics after [`PATIENCE`].
pub fn poll_until<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    poll_within(PATIENCE, what, look)
}

/// Calls `look` until it returns a value. Panics after `limit`.
pub fn poll_within<T>(limit: Duration, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        let began = Instant::now();
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited {limit:?} in vain until {what}");
        pause_after(began.elapsed());
    }
}

/// The result of a finished command.
#[derive(Debug)]
pub struct Ran {
    pub status: ExitStatus,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
    pub took: Duration,
}

impl Ran {
    /// Returns the exit code, or -1 if a signal killed the process.
    pub fn exit(&self) -> i32 {
        self.status.code().unwrap_or(-1)
    }

    /// Standard output as text.
    pub fn out(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Standard output followed by standard error, as text.
    pub fn said(&self) -> String {
        format!("{}{}", self.out(), String::from_utf8_lossy(&self.stderr))
    }

    /// Panics unless the command exited with this code.
    #[track_caller]
    pub fn expect(self, exit: i32) -> Ran {
        assert_eq!(self.exit(), exit, "{}", self.said());
        self
    }

    /// Parses standard output as JSON. If the command printed progress events, returns the last
    /// line.
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        if let Ok(value) = serde_json::from_slice(&self.stdout) {
            return value;
        }
        let mut events = self.events();
        let answer = events.pop().unwrap_or_else(|| panic!("nothing came: {}", self.said()));
        let strangers = events.iter().filter(|event| !event["event"].is_string());
        assert_eq!(strangers.count(), 0, "these are no events: {}", self.said());
        answer
    }

    /// Parses standard output as one JSON object per line.
    #[track_caller]
    pub fn events(&self) -> Vec<serde_json::Value> {
        let parse = |line: &str| match serde_json::from_str(line) {
            Ok(value) => value,
            Err(error) => panic!("this is no JSON ({error}): {}", self.said()),
        };
        self.out().lines().map(parse).collect()
    }
}

/// Runs a command to completion with this standard input. Kills it after [`RUN_LIMIT`].
#[track_caller]
pub fn run(command: &mut Command, input: &[u8]) -> Ran {
    let begun = Instant::now();
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = match command.spawn() {
        Ok(child) => Guarded(child),
        Err(error) => panic!("{command:?} does not start: {error}"),
    };
    let mut stdin = child.0.stdin.take().expect("it was piped");
    let mut stdout = child.0.stdout.take().expect("it was piped");
    let mut stderr = child.0.stderr.take().expect("it was piped");
    let input = input.to_vec();
    let writer = std::thread::spawn(move || stdin.write_all(&input));
    let reads = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        stdout.read_to_end(&mut bytes).map(|_| bytes).expect("a pipe can be read")
    });
    let errors = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        stderr.read_to_end(&mut bytes).map(|_| bytes).expect("a pipe can be read")
    });
    let status = poll_within(RUN_LIMIT, &format!("{command:?} ends"), || {
        child.0.try_wait().expect("a child can be waited for")
    });
    let took = begun.elapsed();
    // The command may exit without reading all of its input.
    let _broken_pipe = writer.join().expect("writing does not panic");
    let stdout = reads.join().expect("reading does not panic");
    let stderr = errors.join().expect("reading does not panic");
    Ran { status, stdout, stderr, took }
}

/// A child process that is killed when this value is dropped.
pub struct Guarded(pub Child);

impl Guarded {
    /// Waits until this `paxos-ctl` has begun a step, and panics if it exits first. Earlier steps
    /// may copy binaries, so the timeout is `RUN_LIMIT`.
    pub fn wait_for_step(&mut self, step: &str, mut has_begun: impl FnMut() -> bool) {
        poll_within(RUN_LIMIT, &format!("the controller begins \"{step}\""), || {
            match (self.0.try_wait().expect("it is our child"), has_begun()) {
                (Some(status), false) => panic!("the controller ended before \"{step}\": {status}"),
                (_, has_begun) => has_begun.then_some(()),
            }
        });
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        let _ended_already = self.0.kill();
        let _ended_already = self.0.wait();
    }
}

/// Returns the path of a stripped `paxos-ctl`, or of the original if `strip` is missing. Debug
/// information makes up most of the binary, which is copied to every node. Set `PAXOS_TEST_CTL` to
/// test another build with the same clients.
pub fn paxos_ctl() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let other = std::env::var_os("PAXOS_TEST_CTL");
        let built = other.map_or_else(|| env!("CARGO_BIN_EXE_paxos-ctl").into(), PathBuf::from);
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let (light, stripped) = (folder.join("paxos-ctl"), std::process::id().to_string());
        let mut strip = Command::new("strip");
        strip.current_dir(folder).args(["--strip-all", "-o", &stripped]).arg(&built);
        let done = strip.stderr(Stdio::null()).status().is_ok_and(|status| status.success());
        // Another test program may be running the existing copy. That `paxos-ctl` could not send
        // itself to a node any more if its file were replaced, so an equal copy stays.
        let stripped = folder.join(stripped);
        let install = || match fs::read(&stripped).ok() == fs::read(&light).ok() {
            true => fs::remove_file(&stripped),
            false => fs::rename(&stripped, &light),
        };
        match done && install().is_ok() {
            true => light,
            false => built,
        }
    })
}

/// Returns the parent directory for clusters: `/dev/shm`, unless it is too small or `TMPDIR` is
/// set. Each node gets a copy of the binary, and syncing those copies can slow a disk so much that
/// a leader steps down. Benchmarks do not use `/dev/shm`, because they also measure the disk.
fn folder() -> PathBuf {
    const MEMORY: &str = "/dev/shm";
    let is_fit = rustix::fs::statvfs(MEMORY).is_ok_and(|it| {
        let has_room = it.f_bavail * it.f_frsize >= 4 << 30;
        has_room && !it.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC)
    });
    let is_benchmark = std::env::args().any(|word| word == "--bench");
    if is_fit && !is_benchmark && std::env::var_os("TMPDIR").is_none() {
        MEMORY.into()
    } else {
        std::env::temp_dir()
    }
}

/// All roles on one node.
pub const ALL_ROLES: &str = "proposer acceptor learner";

/// How many acceptors must agree.
#[derive(Debug, Clone, Copy)]
pub enum Quorums {
    Majority,
    Sizes { phase1: usize, phase2: usize },
}

/// A cluster whose nodes run on this machine.
pub struct Cluster {
    root: tempfile::TempDir,
    /// The `paxos-ctl` binary that deploys and controls the nodes.
    pub program: PathBuf,
    /// The node names in order of ID, starting at ID 1.
    pub nodes: Vec<&'static str>,
    /// Nodes that were started by [`Cluster::start`].
    started: Mutex<BTreeMap<&'static str, Guarded>>,
    /// Whether the directory stays behind when a test fails.
    keep: bool,
}

impl Cluster {
    /// Creates a cluster of three nodes with all roles, and waits until they are healthy.
    pub fn found() -> Cluster {
        Cluster::found_with(&NODES.map(|node| (node, ALL_ROLES)), Quorums::Majority)
    }

    /// Like `found`, but uses another build of `paxos-ctl`.
    #[allow(dead_code, reason = "a benchmark uses it")]
    pub fn found_of(program: &Path) -> Cluster {
        let mut cluster = Cluster::planned(NODES.to_vec());
        cluster.program = program.to_owned();
        let (nodes, ports) = (NODES.map(|node| (node, ALL_ROLES)), NODES.map(|_| free_port()));
        cluster.found_by(&inventory(&nodes, &ports, Quorums::Majority));
        cluster
    }

    /// Creates a cluster and waits until it is healthy. Each node is given as its name and its
    /// space-separated roles, which are empty for a client-only node.
    pub fn found_with(nodes: &[(&'static str, &str)], quorums: Quorums) -> Cluster {
        let cluster = Cluster::planned(nodes.iter().map(|(name, _)| *name).collect());
        let ports: Vec<u16> = nodes.iter().map(|_| free_port()).collect();
        cluster.found_by(&inventory(nodes, &ports, quorums));
        cluster
    }

    /// Creates the directory for a cluster of these nodes, without deploying anything.
    pub fn planned(nodes: Vec<&'static str>) -> Cluster {
        let root = tempfile::Builder::new().prefix("paxos-").tempdir_in(folder());
        let root = root.expect("a directory");
        let program = paxos_ctl().to_owned();
        Cluster { root, program, nodes, started: Mutex::default(), keep: false }
    }

    /// Deploys this inventory and waits until all nodes are healthy. The inventory must use the
    /// cluster name `CLUSTER`.
    #[track_caller]
    pub fn found_by(&self, inventory: &str) {
        fs::write(self.path("inventory.yaml"), inventory).expect("the directory is writable");
        self.deploy().expect(0);
        let config = self.ctl(&["ssh-config"]).expect(0);
        fs::write(self.ssh_config(), &config.stdout).expect("the directory is writable");
        self.wait_healthy();
    }

    /// Keeps the directory and prints its path if the test fails.
    pub fn keep_when_it_fails(&mut self) {
        self.keep = true;
    }

    /// Returns the path of `name` in the cluster's temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// The file that `ssh -F` takes.
    pub fn ssh_config(&self) -> PathBuf {
        self.path("ssh_config")
    }

    /// A node's data directory.
    pub fn directory(&self, node: &str) -> PathBuf {
        self.directories().join(node)
    }

    /// Holds the nodes' data directories.
    pub fn directories(&self) -> PathBuf {
        self.path("state").join("paxos").join(CLUSTER)
    }

    /// `paxos-ctl WORD INVENTORY --keys-dir … REST`.
    #[track_caller]
    pub fn ctl(&self, words: &[&str]) -> Ran {
        run(&mut self.ctl_command(words), b"")
    }

    /// Builds the command that `ctl` runs, without starting it.
    pub fn ctl_command(&self, words: &[&str]) -> Command {
        let mut command = clean(Command::new(&self.program));
        command.env("XDG_STATE_HOME", self.path("state"));
        command.arg(words[0]).arg(self.path("inventory.yaml"));
        command.arg("--keys-dir").arg(self.path("keys")).args(&words[1..]);
        command
    }

    /// `paxos-ctl keys WORDS…`.
    #[track_caller]
    pub fn keys(&self, words: &[&str]) -> Ran {
        let mut command = clean(Command::new(&self.program));
        command.env("XDG_STATE_HOME", self.path("state"));
        command.env("PAXOS_INVENTORY", self.path("inventory.yaml"));
        command.arg("--keys-dir").arg(self.path("keys")).arg("keys").args(words);
        run(&mut command, b"")
    }

    /// Runs `paxos-ctl deploy`, which applies the inventory and starts stopped nodes.
    #[track_caller]
    pub fn deploy(&self) -> Ran {
        self.ctl(&["deploy", "--yes"])
    }

    /// `ssh -F … -o BatchMode=yes`, still without a host.
    pub fn ssh_with(&self, config: &Path) -> Command {
        let mut command = clean(Command::new("ssh"));
        command.arg("-F").arg(config).args(["-o", "BatchMode=yes"]);
        command
    }

    /// `ssh -F … -o BatchMode=yes NODE WORDS…` with this standard input.
    #[track_caller]
    pub fn ssh_input(&self, node: &str, words: &str, input: &[u8]) -> Ran {
        run(self.ssh_with(&self.ssh_config()).arg(node).args(words.split(' ')), input)
    }

    /// `ssh -F … -o BatchMode=yes NODE WORDS…`.
    #[track_caller]
    pub fn ssh(&self, node: &str, words: &str) -> Ran {
        self.ssh_input(node, words, b"")
    }

    /// Returns the node's `paxos status`, or `None` if the node does not respond.
    pub fn status(&self, node: &str) -> Option<serde_json::Value> {
        serde_json::from_slice(&self.ssh(node, "paxos status -o json").stdout).ok()
    }

    /// Waits until a node reports that it is the leader, and returns its name.
    #[track_caller]
    pub fn leader(&self) -> &'static str {
        poll_until("somebody leads", || {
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
        self.noted_pid(node).filter(|pid| self.is_ours(*pid))
    }

    fn noted_pid(&self, node: &str) -> Option<u32> {
        let text = fs::read_to_string(self.directory(node).join("paxos.pid")).ok()?;
        text.trim().parse().ok()
    }

    /// Whether the process runs an executable in our directory.
    fn is_ours(&self, pid: u32) -> bool {
        let root = fs::canonicalize(self.root.path()).unwrap_or_else(|_| self.path(""));
        let program = fs::read_link(format!("/proc/{pid}/exe"));
        program.is_ok_and(|program| program.starts_with(root))
    }

    /// Sends the node's process a signal. Panics if it does not run.
    #[track_caller]
    pub fn signal(&self, node: &str, signal: Signal) {
        let pid = self.pid(node).unwrap_or_else(|| panic!("{node} does not run"));
        send(pid, signal);
    }

    /// Sends SIGKILL to the node and waits until it has exited.
    #[track_caller]
    pub fn kill(&self, node: &str) {
        self.signal(node, Signal::KILL);
        self.wait_gone(node);
    }

    /// Waits until the node's process has exited and released its locks and ports. Checking
    /// `/proc/PID/exe` is not enough, because that link disappears slightly earlier.
    #[track_caller]
    pub fn wait_gone(&self, node: &str) {
        poll_until(&format!("{node} is gone"), || {
            let noted = self.noted_pid(node);
            (self.pid(node).is_none() && !noted.is_some_and(is_ending)).then_some(())
        });
    }

    /// Starts a deployed node directly, without `paxos-ctl`. Does not wait until it is ready.
    #[track_caller]
    pub fn start(&self, node: &'static str) {
        assert_eq!(self.pid(node), None, "{node} runs already");
        let directory = self.directory(node);
        let log = fs::OpenOptions::new().append(true).open(directory.join("paxos.log"));
        let mut command = clean(Command::new(directory.join("paxos")));
        command.arg("node").arg("--config").arg(directory.join("config.yaml"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.expect("it has a log"));
        let child = Guarded(command.spawn().expect("it was started from here before"));
        let pid = child.0.id().to_string();
        fs::write(directory.join("paxos.pid"), pid).expect("the directory is writable");
        // Replacing the entry reaps the node's previous process, if there was one.
        self.started.lock().expect("nothing panics under it").insert(node, child);
    }
}

impl Cluster {
    /// Changes the text of the inventory.
    pub fn edit_inventory(&self, edit: impl FnOnce(String) -> String) {
        let path = self.path("inventory.yaml");
        let text = edit(fs::read_to_string(&path).expect("it was written"));
        fs::write(path, text).expect("the directory is writable");
    }

    /// Kills a node and deletes its data directory.
    pub fn lose(&self, node: &str) {
        self.kill(node);
        fs::remove_dir_all(self.directory(node)).expect("the directory is ours");
    }

    /// Finds the last `paxos-ctl VERB` command in `text` and runs it with `--yes`.
    #[track_caller]
    pub fn run_printed(&self, text: &str, verb: &str) -> Ran {
        let at = text.rfind(&format!("paxos-ctl {verb} "));
        let at = at.unwrap_or_else(|| panic!("no {verb} is named: {text}"));
        let line = text[at..].lines().next().unwrap_or_default();
        let mut command = clean(Command::new(&self.program));
        command.env("XDG_STATE_HOME", self.path("state")).current_dir(self.path(""));
        run(command.args(line.split(' ').skip(1)).arg("--yes"), b"")
    }

    /// Runs `paxos WORDS…` on a node, using the `ssh_config` that `paxos-ctl` wrote most recently.
    #[track_caller]
    pub fn ask(&self, node: &str, words: &str) -> Ran {
        let mut command = self.ssh_with(&self.path("keys/ssh_config"));
        run(command.args([node, "paxos"]).args(words.split(' ')), b"")
    }

    /// Kills all of the cluster's processes and waits until they have closed their files.
    pub fn end(&self) {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let ours: Vec<u32> = pids.filter(|pid| self.is_ours(*pid)).collect();
        for pid in &ours {
            send(*pid, Signal::KILL);
        }
        let deadline = Instant::now() + PATIENCE;
        let is_there = |pid: &u32| self.is_ours(*pid) || is_ending(*pid);
        while ours.iter().any(is_there) && Instant::now() < deadline {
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
                eprintln!("--- the last of {node}'s log\n{}", last.join("\n"));
            }
        }
        self.end();
        if self.keep && std::thread::panicking() {
            self.root.disable_cleanup(true);
            eprintln!("--- everything is kept in {}", self.root.path().display());
        }
    }
}

/// Builds an inventory in the usual handwritten style: one line per host, grouped by role.
pub fn inventory(nodes: &[(&str, &str)], ports: &[u16], quorums: Quorums) -> String {
    let mut text = format!(
        "all:\n  vars:\n    paxos_cluster: {CLUSTER}\n    ansible_connection: local\n    \
         paxos_address: 127.0.0.1\n"
    );
    if let Quorums::Sizes { phase1, phase2 } = quorums {
        let _infallible =
            write!(text, "    paxos_quorum_phase1: {phase1}\n    paxos_quorum_phase2: {phase2}\n");
    }
    text.push_str("  hosts:\n");
    for (at, ((name, _), port)) in nodes.iter().zip(ports).enumerate() {
        let id = at + 1;
        let _infallible = writeln!(text, "    {name}: {{paxos_id: {id}, paxos_port: {port}}}");
    }
    if nodes.iter().all(|(_, roles)| *roles == ALL_ROLES) {
        return text;
    }
    text.push_str("  children:\n");
    for group in ["proposer", "acceptor", "learner", "client"] {
        let is_in = |roles: &str| {
            let roles = if roles.is_empty() { "client" } else { roles };
            roles.split(' ').any(|role| role == group)
        };
        let hosts: Vec<&str> =
            nodes.iter().filter(|(_, roles)| is_in(roles)).map(|(name, _)| *name).collect();
        if !hosts.is_empty() {
            let hosts = hosts.join(":\n        ");
            let _infallible = write!(text, "    paxos_{group}s:\n      hosts:\n        {hosts}:\n");
        }
    }
    text
}

/// Returns whether a process is exiting but may still hold files. Its main thread can be a zombie
/// while another thread is still waiting for the disk.
fn is_ending(pid: u32) -> bool {
    let has_executable = fs::read_link(format!("/proc/{pid}/exe")).is_ok();
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The state follows the command name, which is in parentheses and may contain spaces.
    let state = stat.rsplit_once(')').and_then(|(_, fields)| fields.trim_start().chars().next());
    let threads = fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    let is_zombie = state.is_none_or(|state| ['Z', 'X'].contains(&state)) && threads <= 1;
    !has_executable && !is_zombie
}

fn send(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a pid is a small number");
    // The process may have exited already.
    let _gone = kill_process(pid, signal);
}

/// Removes the variables that would make our programs or ssh read the user's own settings.
fn clean(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["PAXOS_", "SSH_"].iter().any(|start| text.starts_with(start)) {
            command.env_remove(&name);
        }
    }
    command
}
