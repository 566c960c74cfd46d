//! Separate file systems for the nodes' logs, which can be filled without affecting anything else.
//! Mounting them requires root.
//!
//! Each is held in memory until [`Disks`] is dropped. Like a real disk, it keeps its data when a
//! node is killed and restarted.

use bytes::Bytes;
use paxos_ssh::internal::client::Submit;
use paxos_ssh::internal::wire::ClientRequest;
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
pub const NODES: usize = 2;

/// The mount size, which exceeds what any run writes. Only written data uses memory.
const ROOM: &str = "size=8g";

/// How much filler data to write: one log segment, plus half of the next, which may be
/// preallocated.
const BALLAST_BYTES: usize = 28 << 20;

/// The size of each filler value.
const PIECE_BYTES: usize = 1 << 20;

/// The number of concurrent filler writes.
const PIECES_AT_ONCE: usize = 8;

/// The timeout of a filler write.
const PIECE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node may take to report that its disk is full, or free again. The filler data is
/// replicated to all nodes, which share the same CPUs.
pub const FULL_WITHIN: Duration = Duration::from_secs(30);

/// The logs' file systems.
pub struct Disks {
    mounted: Vec<PathBuf>,
}

impl Disks {
    /// Mounts a log file system for the first `NODES` nodes of a cluster that is not yet deployed.
    ///
    /// # Errors
    /// Returns the reason if mounting is not possible.
    pub fn mount(cluster: &Cluster) -> Result<Disks, String> {
        if !rustix::process::getuid().is_root() {
            return Err("only root may mount".to_owned());
        }
        let mut disks = Disks { mounted: Vec::new() };
        for node in &cluster.nodes[..NODES] {
            let path = log(cluster, node);
            let mut builder = DirBuilder::new();
            builder.recursive(true).mode(0o700);
            builder.create(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            let options = format!("{ROOM},mode=0700");
            mount(Command::new("mount").args(["-t", "tmpfs", "-o", &options, "soak"]), &path)?;
            disks.mounted.push(path);
        }
        Ok(disks)
    }

    /// Shrinks the file system of `node` to its used size, then writes through the node `by` until
    /// the log must grow. Returns whether `node` reported a full disk.
    pub fn fill(runtime: &Runtime, cluster: &Cluster, node: &'static str, by: &str) -> bool {
        let path = log(cluster, node);
        // Retry, because the node may allocate another page between measuring and resizing.
        poll_until("the disk is as small as what is on it", || {
            let now = rustix::fs::statvfs(&path).expect("it is mounted");
            let used = (now.f_blocks - now.f_bfree) * now.f_frsize;
            resize(&path, &format!("size={used}")).ok()
        });
        let ballast = runtime.spawn(ballast(workload::client(&cluster.ssh_config(), &[by], 0)));
        let deadline = Instant::now() + FULL_WITHIN;
        let mut said_so = is_full(cluster, node);
        while !said_so && !ballast.is_finished() && Instant::now() < deadline {
            pause();
            said_so = is_full(cluster, node);
        }
        ballast.abort();
        said_so
    }

    /// Restores the original size of the node's file system.
    pub fn heal(cluster: &Cluster, node: &str) {
        resize(&log(cluster, node), ROOM).expect("it had as much before");
    }

    /// Copies the logs to directories that survive the unmount.
    pub fn keep(&self) {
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

fn log(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.directory(node).join("log")
}

fn resize(path: &Path, size: &str) -> Result<(), String> {
    let options = format!("remount,{size}");
    mount(Command::new("mount").args(["-o", &options]), path)
}

fn mount(command: &mut Command, path: &Path) -> Result<(), String> {
    let output = command.arg(path).output().map_err(|error| format!("mount: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}

/// Repeatedly overwrites keys with large values, ignoring errors.
async fn ballast(client: Client) {
    let client = Arc::new(client);
    let mut writers = tokio::task::JoinSet::new();
    for number in 0..PIECES_AT_ONCE {
        let client = Arc::clone(&client);
        writers.spawn(async move {
            for _ in 0..BALLAST_BYTES / PIECE_BYTES / PIECES_AT_ONCE {
                let put = ClientRequest::put(
                    Bytes::from(format!("ballast/{number}")),
                    Bytes::from(vec![b'x'; PIECE_BYTES]),
                );
                let _any_outcome = client.submit(put, PIECE_TIMEOUT).await;
            }
        });
    }
    while writers.join_next().await.is_some() {}
}

type Client = paxos_ssh::client::cluster::Cluster<paxos_ssh::client::ssh_config::Node>;
