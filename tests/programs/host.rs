//! A node and its host: the log file, the memory that it sees, and the file system of its log.

use crate::notify::first_of_three;
use crate::program::{paxos, text};
use rustix::fs::{IFlags, ioctl_getflags};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use support::skip::skip;
use support::{ChildGuard, poll_until};
use tempfile::TempDir;

const PAXOS: &str = env!("CARGO_BIN_EXE_paxos");

/// One node of three, with its output in `paxos.log`.
struct Node {
    process: Option<ChildGuard>,
    directory: PathBuf,
    _folder: TempDir,
}

impl Node {
    fn with(settings: &str) -> Node {
        let folder = tempfile::tempdir().unwrap();
        let directory = first_of_three(folder.path());
        let mut file = File::options().append(true).open(directory.join("config.yaml")).unwrap();
        writeln!(file, "http: off\n{settings}").unwrap();
        Node { process: None, directory, _folder: folder }
    }

    /// Starts the node under the wrapper command `through`, and waits until it listens.
    fn start(&mut self, through: &[&str]) -> SocketAddr {
        let log = File::options().append(true).create(true).open(self.log()).unwrap();
        let words = [through, &[PAXOS, "node", "--config", "config.yaml"]].concat();
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).current_dir(&self.directory).stdin(Stdio::null());
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.process = Some(ChildGuard(command.spawn().unwrap()));
        self.wait_ready()
    }

    fn wait_ready(&self) -> SocketAddr {
        poll_until("the node is ready", || {
            let log = fs::read_to_string(self.log()).ok()?;
            log.split_once(" addresses=[")?.1.split_once(']')?.0.parse().ok()
        })
    }

    fn log(&self) -> PathBuf {
        self.directory.join("paxos.log")
    }

    /// Returns the PID of the node itself, even if it runs under a supervisor.
    fn pid(&self) -> i32 {
        let holder = fs::read_to_string(self.directory.join("log/LOCK")).unwrap();
        holder.trim().trim_start_matches("process ").parse().unwrap()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.pid()).unwrap(), signal).unwrap();
    }

    fn ask(&self, words: &str) -> String {
        let socket = self.directory.join("paxos.sock");
        let output = paxos().arg("--socket").arg(socket).args(words.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        text(&output.stdout).to_owned()
    }
}

/// Opens connections that end without a login.
fn fail_logins(address: SocketAddr, count: usize) {
    for _ in 0..count {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(b"SSH-2.0-test\r\n").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let _reset = stream.read_to_end(&mut Vec::new());
    }
}

/// Returns a command prefix that runs `script` in a new mount namespace before the command.
fn after_mounts(script: &str) -> [&str; 6] {
    ["unshare", "-m", "sh", "-ec", script, "-"]
}

fn succeeds(words: &[&str], directory: &Path) -> bool {
    let output = Command::new(words[0]).args(&words[1..]).current_dir(directory).output();
    output.is_ok_and(|output| output.status.success())
}

#[test]
fn the_log_file_is_rotated_at_its_limit() {
    let mut node =
        Node::with("log_file_bytes_max: 64K\nlog_level: info,paxos_ssh::transport=debug");
    let address = node.start(&[]);
    let rotated = |number: u32| node.directory.join(format!("paxos.log.{number}"));
    poll_until("the first lines are dropped", || {
        fail_logins(address, 50);
        fs::read_to_string(rotated(3)).ok().filter(|oldest| !oldest.contains(" starts "))
    });
    assert!(!rotated(4).exists());
    let lines = node.ask("logs --lines 32768");
    assert!((128 << 10..=256 << 10).contains(&lines.len()), "{} bytes", lines.len());
}

/// Users' log filters and alerts name these targets, whichever crate holds the code.
#[test]
fn log_lines_keep_the_targets_of_earlier_releases() {
    let mut node = Node::with("log_level: info,paxos_ssh::transport=debug");
    fail_logins(node.start(&[]), 1);
    let log = poll_until("the filter enables a debug line", || {
        fs::read_to_string(node.log()).ok().filter(|it| it.contains("DEBUG paxos_ssh::transport::"))
    });
    assert!(log.contains("INFO paxos_ssh::cli::daemon: "), "{log}");
    assert!(!log.contains("paxos_ssh_"), "a target has the name of a crate:\n{log}");
}

#[test]
fn a_flood_of_failed_logins_writes_few_lines() {
    let mut node = Node::with("");
    fail_logins(node.start(&[]), 500);
    let lines = node.ask("logs --lines 32768 --grep authentication").lines().count();
    assert!((1..250).contains(&lines), "{lines} lines");
}

#[test]
fn a_node_and_its_supervisor_follow_logrotate() {
    let mut node = Node::with("");
    node.start(&[PAXOS, "become-supervisor"]);
    let has = |part: &str| {
        poll_until(part, || fs::read_to_string(node.log()).ok().filter(|log| log.contains(part)))
    };
    // Rotate with and without logrotate's `create` option.
    for creates in [true, false] {
        fs::rename(node.log(), node.directory.join("paxos.log-yesterday")).unwrap();
        if creates {
            File::options().append(true).create(true).open(node.log()).unwrap();
        }
        node.signal(Signal::HUP);
        has("settings reloaded");
    }
    let stderr = fs::read_link(format!("/proc/{}/fd/2", node.pid())).unwrap();
    assert!(stderr.ends_with("paxos.log"), "a panic would go to {}", stderr.display());
    // With `copytruncate`.
    fs::write(node.log(), "").unwrap();
    node.signal(Signal::HUP);
    assert!(!has("settings reloaded").contains('\0'));
    node.signal(Signal::KILL);
    has("restarting it in");
    node.wait_ready();
}

#[test]
fn a_node_takes_no_huge_pages() {
    let mut node = Node::with("");
    node.start(&[]);
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    assert!(status.contains("THP_enabled:\t0"), "{status}");
}

#[test]
fn the_store_has_the_same_limit_when_the_unit_hides_most_of_proc() {
    // Imitate systemd's `ProcSubset=pid`.
    let hidden = after_mounts("mount -t proc -o subset=pid proc /proc; exec \"$@\"");
    if !succeeds(&hidden, Path::new("/")) {
        return skip("mounting /proc needs root");
    }
    let limit = |through: &[&str]| {
        let mut node = Node::with("");
        node.start(through);
        let shown = node.ask("config show");
        shown.lines().find(|line| line.starts_with("store_bytes_max")).unwrap().to_owned()
    };
    let words = |line: String| line.split_whitespace().nth(1).map(str::to_owned);
    assert_eq!(words(limit(&hidden)), words(limit(&[])));
}

#[test]
fn btrfs_overwrites_the_log_in_place() {
    let mut node = Node::with("");
    File::create(node.directory.join("image")).unwrap().set_len(256 << 20).unwrap();
    let mounted = after_mounts("mkdir -p log; mount -o loop image log; chmod 700 log; exec \"$@\"");
    if !succeeds(&["mkfs.btrfs", "-q", "image"], &node.directory)
        || !succeeds(&mounted, &node.directory)
    {
        return skip("it needs mkfs.btrfs, btrfs in the kernel, and root");
    }
    node.start(&mounted);
    let pid = node.process.as_ref().unwrap().0.id();
    let segment = File::open(format!("/proc/{pid}/cwd/log/{:020}.log", 1)).unwrap();
    assert!(ioctl_getflags(segment).unwrap().contains(IFlags::NOCOW));
}
