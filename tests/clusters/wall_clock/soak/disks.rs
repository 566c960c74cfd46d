//! Separate file systems for the nodes' logs, which can be filled without affecting anything else.
//! Mounting them requires root.
//!
//! Each is held in memory until [`Disks`] is dropped. Like a real disk, it keeps its data when a
//! node is killed and restarted.

use bytes::Bytes;
use paxos_ssh_client::cluster::Cluster as Client;
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::ssh_config::Node;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use support::workload;
use support::{Cluster, pause, poll_until};
use tokio::runtime::Runtime;

/// How many nodes get their own file system. The remaining nodes use the machine's, with its real
/// sync latency.
pub const FILLABLE_NODES: usize = 2;

/// The mount size, which exceeds what any run writes. Only written data uses memory.
const MOUNT_SIZE: &str = "size=8g";

/// How much filler data is written to fill a disk: one log segment, plus most of the next, which
/// may be preallocated.
const FILLER_BYTES: usize = 28 << 20;

/// The size of each filler value.
const VALUE_BYTES: usize = 1 << 20;

/// The number of concurrent filler writes.
const CONCURRENT_WRITES: usize = 8;

/// The timeout of a filler write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node may take to report that its disk is full. The filler data is replicated to all
/// nodes, which share the same CPUs.
const FULL_WITHIN: Duration = Duration::from_secs(30);

/// The mounted file systems. They are unmounted when this value is dropped.
pub struct Disks {
    mounted: Vec<PathBuf>,
}

impl Disks {
    /// Mounts a log file system for each of the first `FILLABLE_NODES` nodes, before deployment.
    ///
    /// # Errors
    /// Returns the reason if mounting is not possible.
    pub fn mount(cluster: &Cluster) -> Result<Disks, String> {
        if !rustix::process::getuid().is_root() {
            return Err("mounting needs root".to_owned());
        }
        let mut disks = Disks { mounted: Vec::new() };
        for node in &cluster.nodes[..FILLABLE_NODES] {
            let path = log_directory(cluster, node);
            let mut builder = DirBuilder::new();
            builder.recursive(true).mode(0o700);
            builder.create(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            let options = format!("{MOUNT_SIZE},mode=0700");
            mount(Command::new("mount").args(["-t", "tmpfs", "-o", &options, "soak"]), &path)?;
            disks.mounted.push(path);
        }
        Ok(disks)
    }

    /// Shrinks the file system of `node` to its used size, then writes filler data through another
    /// node until the log must grow. Returns whether `node` reported a full disk.
    pub fn fill(runtime: &Runtime, cluster: &Cluster, node: &'static str, through: &str) -> bool {
        let path = log_directory(cluster, node);
        // Retry, because the node may allocate another page between measuring and resizing.
        poll_until("the file system is shrunk to its used size", || {
            let stats = rustix::fs::statvfs(&path).expect("the file system is mounted");
            let used = (stats.f_blocks - stats.f_bfree) * stats.f_frsize;
            resize(&path, &format!("size={used}")).ok()
        });
        let client = workload::client(&cluster.ssh_config(), &[through], 0);
        let filler = runtime.spawn(write_filler(client));
        let deadline = Instant::now() + FULL_WITHIN;
        let mut reported_full = is_full(cluster, node);
        while !reported_full && !filler.is_finished() && Instant::now() < deadline {
            pause();
            reported_full = is_full(cluster, node);
        }
        filler.abort();
        reported_full
    }

    /// Restores the original size of the node's file system.
    pub fn heal(cluster: &Cluster, node: &str) {
        resize(&log_directory(cluster, node), MOUNT_SIZE).expect("the file system can grow again");
    }

    /// Copies the logs to directories that survive the unmount.
    pub fn keep_logs(&self) {
        for path in &self.mounted {
            let copy = path.with_extension("kept");
            let _created = fs::create_dir_all(&copy);
            for entry in fs::read_dir(path).into_iter().flatten().flatten() {
                let _copied = fs::copy(entry.path(), copy.join(entry.file_name()));
            }
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for path in &self.mounted {
            let unmounted = Command::new("umount").arg(path).status();
            if !unmounted.is_ok_and(|status| status.success()) {
                eprintln!("{} stays mounted", path.display());
            }
        }
    }
}

/// Returns whether the node reports a full disk.
pub fn is_full(cluster: &Cluster, node: &str) -> bool {
    cluster.ssh(node, "paxos metrics").stdout().contains("\npaxos_log_disk_full 1")
}

fn log_directory(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.directory(node).join("log")
}

fn resize(path: &Path, size: &str) -> Result<(), String> {
    let options = format!("remount,{size}");
    mount(Command::new("mount").args(["-o", &options]), path)
}

/// Runs a `mount` command on this path. The error is the command's message.
fn mount(command: &mut Command, path: &Path) -> Result<(), String> {
    let output = command.arg(path).output().map_err(|error| format!("mount: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}

/// Repeatedly overwrites keys with large values, ignoring errors.
async fn write_filler(client: Client<Node>) {
    let client = Arc::new(client);
    let mut writers = tokio::task::JoinSet::new();
    for number in 0..CONCURRENT_WRITES {
        let client = Arc::clone(&client);
        writers.spawn(async move {
            for _ in 0..FILLER_BYTES / VALUE_BYTES / CONCURRENT_WRITES {
                let put = ClientRequest::put(
                    Bytes::from(format!("ballast/{number}")),
                    Bytes::from(vec![b'x'; VALUE_BYTES]),
                );
                let _any_outcome = client.submit(put, WRITE_TIMEOUT).await;
            }
        });
    }
    while writers.join_next().await.is_some() {}
}
