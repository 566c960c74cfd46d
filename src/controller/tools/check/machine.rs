//! The per-host checks of `paxos-ctl check`. Each check produces one row of the report:
//!
//! * `reach`: the controller can log in to the host.
//! * `program`: the `paxos` binary runs there.
//! * `look`: the binary can inspect the host. This row appears only on failure.
//! * `directory`, `mount`: the data directory is usable, and is on a suitable file system.
//! * `space`, `sync`: the disk has enough free space, and fsync is fast enough.
//! * `files`, `memory`: the open file limit and the available memory are sufficient.

use super::report::{Grade, Row, size, span};
use crate::desired::{Connection, NodeSpec};
use crate::host::examine::{FailedAt, Unexamined};
use crate::host::mount::{Mount, MountKind, OVERLAY};
use crate::host::probed::{DirectoryState, Disk, Probed};
use std::time::Duration;

/// Warning threshold for p99 fsync latency, as recommended for etcd. Every write waits for an fsync
/// on a quorum.
pub const SYNC_WARN: Duration = Duration::from_millis(10);

/// Failure threshold for p99 fsync latency. A leader with such a slow disk keeps losing leadership.
pub const SYNC_FAIL: Duration = Duration::from_millis(500);

/// Minimum free space. A node needs space for several log segments, because it always allocates the
/// next segment before the current segment is full.
pub const SPACE_FAIL_BYTES: u64 = 256 << 20;

/// Recommended free space: enough for the log to grow until its first truncation, plus the
/// snapshots of a small store.
pub const SPACE_WARN_BYTES: u64 = 2 << 30;

/// Minimum free inodes: roughly what a node needs for segments, snapshots, keys and settings.
pub const FILES_FAIL: u64 = 64;

/// Recommended free inodes. With fewer, other software may soon use them up.
pub const FILES_WARN: u64 = 1024;

/// Minimum open file limit: enough for the peers, the log and a few clients.
pub const OPEN_FILES_FAIL: u64 = 256;

/// Recommended open file limit. It is twice a node's default connection limit, because serving a
/// connection may require open files in addition to its socket.
pub const OPEN_FILES_WARN: u64 = 4096;

/// Recommended available memory: roughly enough for a million small keys.
pub const MEMORY_WARN_BYTES: u64 = 512 << 20;

/// Returns the rows of a host that could not be examined.
pub fn grade_unexamined(node: &NodeSpec, unexamined: &Unexamined) -> Vec<Row> {
    let name = node.name.as_str();
    let error = &unexamined.error;
    let reached = || Row::pass(name, "reach", reached(node));
    match unexamined.failed_at {
        FailedAt::Reach => vec![Row::failed(name, "reach", error)],
        FailedAt::Program => vec![reached(), Row::failed(name, "program", error)],
        FailedAt::Look => vec![reached(), Row::failed(name, "look", error)],
    }
}

fn reached(node: &NodeSpec) -> String {
    match &node.connection {
        Connection::Local => "this machine".to_owned(),
        Connection::Ssh(login) if login.becomes_root => {
            format!("logs in at {} and becomes root", login.host)
        }
        Connection::Ssh(login) => format!("logs in at {}", login.host),
        Connection::Kubectl(pod) => format!("runs the agent in pod {}", pod.name),
    }
}

/// Returns the report rows for a host that was examined. The host's clock and its network
/// connections to other hosts are checked elsewhere.
pub fn grade_host(node: &NodeSpec, probed: &Probed) -> Vec<Row> {
    let name = node.name.as_str();
    let libc = probed.libc.as_ref().map_or(String::new(), |libc| format!(", {libc}"));
    let mut rows = vec![
        Row::pass(name, "reach", reached(node)),
        Row::pass(name, "program", format!("runs on {}{libc}", probed.architecture)),
        grade_directory(node, &probed.directory),
        grade_space(name, &probed.disk),
    ];
    rows.extend(probed.mount.as_ref().and_then(|mount| grade_mount(node, mount)));
    rows.extend(grade_syncs(name, &probed.disk));
    rows.push(grade_open_files(name, probed.open_files));
    if let Some(memory) = probed.memory {
        let result = Grade::at_least(memory, MEMORY_WARN_BYTES, 0);
        let detail = format!("{} available", size(memory));
        let remedy = "the whole store is kept in memory; add memory, or stop other processes";
        rows.push(Row::new(result, name, "memory", detail, remedy));
    }
    rows
}

fn grade_directory(node: &NodeSpec, directory: &DirectoryState) -> Row {
    let name = node.name.as_str();
    let path = node.data_dir.display();
    match directory {
        DirectoryState::Held => Row::pass(name, "directory", format!("{path} belongs to the node")),
        DirectoryState::Free => Row::pass(name, "directory", format!("{path} can be created")),
        DirectoryState::Unusable(why) => {
            let remedy = format!(
                "check the owner and the mount of {path}, or give {name} another paxos_data_dir"
            );
            Row::new(Grade::Fail, name, "directory", why, remedy)
        }
    }
}

/// Returns a row if the file system is unsuitable for a node's data.
fn grade_mount(node: &NodeSpec, mount: &Mount) -> Option<Row> {
    let name = &mount.name;
    let path = node.data_dir.display();
    let (detail, remedy) = match mount.kind {
        // `name` is empty for the file system types that need no warning.
        MountKind::Disk if name.is_empty() => return None,
        MountKind::Disk if name == OVERLAY => (
            format!("{path} is on {name}: removing the container deletes the node's log"),
            "a node that loses its log cannot vote again",
        ),
        MountKind::Disk => {
            let detail = format!(
                "{path} is on {name}, which is copy-on-write: when full, deletions and reads fail"
            );
            let remedy = format!(
                "reserve space for {path} (with ZFS: a dataset of its own with refreservation), or \
                 give {} a paxos_data_dir on ext4 or XFS",
                node.name
            );
            return Some(Row::new(Grade::Warn, &node.name, "mount", detail, remedy));
        }
        MountKind::Memory => (
            format!("{path} is on {name}, in memory: a reboot deletes the node's log"),
            "a node that loses its log cannot vote again",
        ),
        MountKind::Network => (
            format!("{path} is on {name}, on another host: every write waits for the network"),
            "a log on a network file system may lose writes that were reported as durable",
        ),
        MountKind::Program => (
            format!("{path} is on a user-space file system ({name})"),
            "such a file system may lose writes that were reported as durable",
        ),
    };
    let remedy = format!("{remedy}; give {} a paxos_data_dir on a local disk", node.name);
    let is_refused = mount.kind == MountKind::Memory && node.needs_disk();
    let grade = if is_refused { Grade::Fail } else { Grade::Warn };
    Some(Row::new(grade, &node.name, "mount", detail, remedy))
}

fn grade_space(name: &str, disk: &Disk) -> Row {
    let mut result = Grade::at_least(disk.free_bytes, SPACE_WARN_BYTES, SPACE_FAIL_BYTES);
    let mut detail = format!("{} free under {}", size(disk.free_bytes), disk.at.display());
    if let Some(files) = disk.free_files {
        let grade = Grade::at_least(files, FILES_WARN, FILES_FAIL);
        if grade > Grade::Pass {
            detail.push_str(&format!(", {files} inodes free"));
        }
        result = result.max(grade);
    }
    let remedy = "free up disk space, or give the node a paxos_data_dir on another disk";
    Row::new(result, name, "space", detail, remedy)
}

fn grade_syncs(name: &str, disk: &Disk) -> Option<Row> {
    let remedy = "give the node a paxos_data_dir on a faster or dedicated disk";
    // `syncs` is `None` if the data directory is unusable. Omit this row in that case, because the
    // `directory` row already reports the problem.
    match disk.syncs.as_ref()? {
        Ok(syncs) => {
            let result =
                Grade::at_most(Duration::from_micros(syncs.p99_micros), SYNC_WARN, SYNC_FAIL);
            let p99 = span(syncs.p99_micros);
            let max = span(syncs.max_micros);
            let detail = format!("p99 {p99}, slowest of {} syncs {max}", syncs.count);
            Some(Row::new(result, name, "sync", detail, remedy))
        }
        Err(error) => {
            let detail = format!("cannot write under {}: {error}", disk.at.display());
            let remedy = "check that the disk is healthy and has free space";
            Some(Row::new(Grade::Fail, name, "sync", detail, remedy))
        }
    }
}

fn grade_open_files(name: &str, limit: Option<u64>) -> Row {
    let Some(limit) = limit else { return Row::pass(name, "files", "no limit on open files") };
    let result = Grade::at_least(limit, OPEN_FILES_WARN, OPEN_FILES_FAIL);
    let remedy = format!(
        "raise nofile to {OPEN_FILES_WARN} or more for the login account \
         (/etc/security/limits.conf), or LimitNOFILE= in the node's unit; then restart the node \
         if it is running"
    );
    Row::new(result, name, "files", format!("up to {limit} open files"), remedy)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::host::error::HostError;
    use crate::host::probed::Syncs;
    use crate::host::{HostState, NodePaths};
    use crate::plan::planner::tests::three_nodes;
    use std::path::PathBuf;

    pub(in crate::tools::check) fn probed() -> Probed {
        Probed {
            came: 0,
            left: 0,
            found: HostState { files: vec![None, None], ..HostState::default() },
            architecture: "x86_64".to_owned(),
            libc: Some("glibc 2.36".to_owned()),
            memory: Some(8 << 30),
            open_files: Some(1 << 20),
            directory: DirectoryState::Free,
            mount: Some(Mount { name: String::new(), kind: MountKind::Disk, noexec: false }),
            disk: Disk {
                at: PathBuf::from("/var/lib"),
                free_bytes: 100 << 30,
                free_files: Some(1 << 20),
                syncs: Some(Ok(Syncs { count: 200, p99_micros: 900, max_micros: 2_000 })),
            },
            caller: Ok(String::new()),
        }
    }

    /// Applies `change` to a healthy host and returns the only row that does not pass.
    fn fault(change: impl FnOnce(&mut Probed)) -> Row {
        let mut probed = probed();
        change(&mut probed);
        let rows = grade_host(&three_nodes().nodes[0], &probed);
        let mut bad = rows.into_iter().filter(|row| row.verdict != Grade::Pass);
        let row = bad.next().expect("something is wrong");
        assert_eq!(bad.next(), None);
        assert!(row.remedy.is_some(), "{row:?}");
        row
    }

    #[test]
    fn a_good_host_passes_everything() {
        let rows = grade_host(&three_nodes().nodes[0], &probed());
        assert!(rows.iter().all(|row| row.verdict == Grade::Pass), "{rows:?}");
        let checks: Vec<&str> = rows.iter().map(|row| row.check).collect();
        assert_eq!(checks, ["reach", "program", "directory", "space", "sync", "files", "memory"]);
        assert!(rows.iter().all(|row| row.remedy.is_none()), "{rows:?}");
    }

    #[test]
    fn each_fault_of_a_host_has_its_row() {
        let seen = |change: fn(&mut Probed)| {
            let row = fault(change);
            (row.check, row.verdict)
        };
        assert_eq!(seen(|p| p.disk.free_bytes = SPACE_FAIL_BYTES - 1), ("space", Grade::Fail));
        assert_eq!(seen(|p| p.disk.free_bytes = SPACE_FAIL_BYTES), ("space", Grade::Warn));
        assert_eq!(seen(|p| p.disk.free_files = Some(3)), ("space", Grade::Fail));
        assert_eq!(seen(|p| p.disk.free_files = Some(FILES_FAIL)), ("space", Grade::Warn));
        assert_eq!(seen(|p| p.open_files = Some(1024)), ("files", Grade::Warn));
        assert_eq!(seen(|p| p.open_files = Some(64)), ("files", Grade::Fail));
        assert_eq!(seen(|p| p.memory = Some(1 << 20)), ("memory", Grade::Warn));
        let unusable = |p: &mut Probed| {
            p.directory = DirectoryState::Unusable("it is read-only".to_owned());
            p.disk.syncs = None;
        };
        assert_eq!(seen(unusable), ("directory", Grade::Fail));
        let full = |p: &mut Probed| p.disk.syncs = Some(Err("No space left".to_owned()));
        assert_eq!(seen(full), ("sync", Grade::Fail));
        let on = |kind| {
            move |p: &mut Probed| {
                p.mount = Some(Mount { name: "fs".to_owned(), kind, noexec: false });
            }
        };
        for kind in [MountKind::Memory, MountKind::Network, MountKind::Program] {
            let row = fault(on(kind));
            assert_eq!((row.check, row.verdict), ("mount", Grade::Warn));
        }
        let slow = |micros| {
            move |p: &mut Probed| {
                let syncs = Syncs { count: 4, p99_micros: micros, max_micros: micros };
                p.disk.syncs = Some(Ok(syncs));
            }
        };
        assert_eq!(fault(slow(10_001)).verdict, Grade::Warn);
        assert_eq!(fault(slow(500_001)).verdict, Grade::Fail);
    }

    #[test]
    fn a_host_that_was_not_examined_says_how_far_it_came() {
        let node = &three_nodes().nodes[0];
        let at = |failed_at| {
            let reason = "its host key is not the one that known_hosts has";
            let hint = "ask the host's administrator";
            let error = HostError::new(&NodePaths::of(node), "log in", reason, hint);
            grade_unexamined(node, &Unexamined { failed_at, error })
        };
        let last = |failed_at| at(failed_at).pop().map(|row| (row.check, row.verdict));
        assert_eq!(last(FailedAt::Reach), Some(("reach", Grade::Fail)));
        assert_eq!(last(FailedAt::Program), Some(("program", Grade::Fail)));
        assert_eq!(last(FailedAt::Look), Some(("look", Grade::Fail)));
        let row = &at(FailedAt::Reach)[0];
        assert!(row.detail.contains("cannot log in: its host key"), "{row:?}");
        assert_eq!(row.remedy.as_deref(), Some("ask the host's administrator"));
    }

    #[test]
    fn containers_and_copy_on_write_get_a_warning() {
        for (name, part) in [(OVERLAY, "removing the container"), ("zfs", "copy-on-write")] {
            let mount = Mount { name: name.to_owned(), kind: MountKind::Disk, noexec: false };
            let row = fault(|probed| probed.mount = Some(mount));
            assert_eq!((row.check, row.verdict), ("mount", Grade::Warn));
            assert!(row.detail.contains(name) && row.detail.contains(part), "{row:?}");
        }
    }
}
