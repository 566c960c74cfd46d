//! Runs a deployed node on a disk whose faults a test can switch on and off.
//!
//! The real binary cannot inject faults, so this test program starts a copy of itself, which runs
//! the node. A fault is active while its marker file exists in the node's data directory.

use super::probe::Probe;
use paxos_ssh_cli::daemon;
use paxos_ssh_server::disk::files::Handle;
use rustix::process::{Pid, Signal, kill_process};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::{fs, io};
use support::disk::{Faults, faulty};
use support::skip::skip;
use support::{ChildGuard, Cluster, NODES, pause, poll_until};

/// The environment variable that passes the settings path to the child process.
const CONFIG_VARIABLE: &str = "PAXOS_TEST_FAULTY_DISK";

/// The faults, by the names of their marker files.
pub const DISK_FULL: &str = "full";
pub const READS_HANG: &str = "reads-hang";
pub const SYNCS_HANG: &str = "syncs-hang";

/// A disk that looks for marker files in this directory.
struct FaultyDisk(PathBuf);

impl FaultyDisk {
    fn has(&self, fault: &str) -> bool {
        self.0.join(fault).exists()
    }

    fn check_space(&self) -> io::Result<()> {
        if self.has(DISK_FULL) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl Faults for FaultyDisk {
    fn allocate(&self, file: &dyn Handle, bytes: u64) -> io::Result<()> {
        self.check_space().and_then(|()| file.allocate(bytes))
    }

    fn read(&self, file: &dyn Handle, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        while self.has(READS_HANG) {
            pause();
        }
        file.read(buffer, offset)
    }

    fn write(&self, file: &dyn Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.check_space().and_then(|()| file.write(bytes, offset))
    }

    fn sync(&self, file: &dyn Handle) -> io::Result<()> {
        while self.has(SYNCS_HANG) {
            pause();
        }
        file.sync()
    }
}

#[test]
#[ignore = "run by FaultyNode::start, as its child process"]
fn node_on_a_faulty_disk() {
    let Some(config) = std::env::var_os(CONFIG_VARIABLE).map(PathBuf::from) else {
        return skip("only its parent test runs it");
    };
    let disk = FaultyDisk(config.parent().expect("the path has a parent").to_owned());
    let wait_for_keys = false;
    assert_eq!(daemon::run_on(&config, wait_for_keys, faulty(Arc::new(disk))), 0);
}

/// The child process that runs the node.
pub struct FaultyNode<'a> {
    cluster: &'a Cluster,
    directory: PathBuf,
    process: ChildGuard,
    pub probe: Probe,
}

impl<'a> FaultyNode<'a> {
    /// Starts a node that is currently stopped, with these faults active.
    pub fn start(cluster: &'a Cluster, node: &str, faults: &[&str]) -> FaultyNode<'a> {
        let directory = cluster.directory(node);
        for fault in faults {
            fs::write(directory.join(fault), "").expect("the directory is writable");
        }
        let mut command = Command::new(std::env::current_exe().expect("the test has a path"));
        command.args(["--exact", "wall_clock::health::faulty_node::node_on_a_faulty_disk"]);
        command.args(["--ignored", "--nocapture"]);
        command.env(CONFIG_VARIABLE, directory.join("config.yaml"));
        let log = fs::OpenOptions::new().append(true).open(directory.join("paxos.log"));
        let log = log.expect("the node has a log");
        let stdout = log.try_clone().expect("the descriptor can be cloned");
        command.stdin(Stdio::null()).stdout(stdout).stderr(log);
        let process = ChildGuard(command.spawn().expect("the child process starts"));
        FaultyNode { cluster, directory, process, probe: Probe::new(cluster, node) }
    }

    /// Activates a fault, and writes a key so that the node notices it.
    pub fn inject(&self, fault: &str) {
        fs::write(self.directory.join(fault), "").expect("the directory is writable");
        self.cluster.ssh(NODES[0], "paxos put fault x").expect(0);
    }

    pub fn heal(&self, fault: &str) {
        fs::remove_file(self.directory.join(fault)).expect("the fault is active");
    }

    /// Sends SIGTERM to the node.
    pub fn terminate(&self) {
        kill_process(Pid::from_child(&self.process.0), Signal::TERM).expect("the node is running");
    }

    /// Waits for the process to exit, and asserts that it succeeded.
    #[track_caller]
    pub fn expect_clean_exit(&mut self) {
        let status = poll_until("the node exits", || self.process.0.try_wait().unwrap());
        assert!(status.success(), "{status}");
    }
}
