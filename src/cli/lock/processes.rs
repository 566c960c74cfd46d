//! Reads the process table from `/proc`. The table is empty on systems without `/proc`.

use paxos_ssh_interface::command::show::escape::printable;
use procfs_core::FromRead;
use procfs_core::process::Stat;
use rustix::process::{Pid, getpid};
use serde::{Deserialize, Serialize};
use std::fs;

/// Identifies a process even after its PID has been reused. Later processes compare as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Birth {
    /// The start time, in clock ticks since the boot.
    pub(super) ticks: u64,
    pub(super) pid: i32,
}

/// A row of the process table. Its IDs belong to the PID namespace that mounted `/proc`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) birth: Birth,
    pub(super) name: String,
    pub(super) is_zombie: bool,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
}

impl Process {
    pub(super) fn current() -> Option<Process> {
        Process::read("self")
    }

    pub(super) fn all() -> Vec<Process> {
        let folders = fs::read_dir("/proc").into_iter().flatten().flatten();
        let numbered = folders.filter(|it| it.file_name().as_encoded_bytes()[0].is_ascii_digit());
        numbered.filter_map(|it| Process::parse(&fs::read(it.path().join("stat")).ok()?)).collect()
    }

    /// Returns this process's children, without reading the whole table. The result is empty if the
    /// kernel was built without `CONFIG_PROC_CHILDREN`.
    pub(super) fn children(&self) -> Vec<Process> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.birth.pid));
        let mut children = Vec::new();
        for thread in threads.into_iter().flatten().flatten() {
            let pids = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            children.extend(pids.split_whitespace().filter_map(Process::read));
        }
        children
    }

    /// Reads the process whose folder in `/proc` has this name.
    fn read(folder: &str) -> Option<Process> {
        Process::parse(&fs::read(format!("/proc/{folder}/stat")).ok()?)
    }

    /// Parses a `stat` file. The process's name in it may contain any byte.
    fn parse(stat: &[u8]) -> Option<Process> {
        let stat = Stat::from_read(stat).ok()?;
        Some(Process {
            birth: Birth { ticks: stat.starttime, pid: stat.pid },
            name: printable(stat.comm.as_bytes()).to_string(),
            is_zombie: stat.state == 'Z',
            parent: stat.ppid,
            group: stat.pgrp,
            session: stat.session,
        })
    }
}

/// Translates the IDs in `/proc` into those of this process's PID namespace. The two differ if the
/// namespace has not mounted its own `/proc`, as under `unshare --pid --fork`.
pub(super) struct Namespace {
    /// How many levels this process's namespace is below that of `/proc`.
    depth: usize,
}

impl Namespace {
    pub(super) fn current() -> Namespace {
        let pids = ids_by_namespace("self", "NSpid:");
        let depth = pids.iter().rposition(|pid| *pid == getpid().as_raw_pid());
        Namespace { depth: depth.unwrap_or(0) }
    }

    pub(super) fn pid_of(&self, process: &Process) -> Option<Pid> {
        self.translate(process, process.birth.pid, "NSpid:")
    }

    pub(super) fn group_of(&self, process: &Process) -> Option<Pid> {
        self.translate(process, process.group, "NSpgid:")
    }

    /// Never returns 1, because a signal to group 1 would go to every process.
    fn translate(&self, process: &Process, id: i32, field: &str) -> Option<Pid> {
        let id = match self.depth {
            0 => id,
            depth => *ids_by_namespace(&process.birth.pid.to_string(), field).get(depth)?,
        };
        if id > 1 { Pid::from_raw(id) } else { None }
    }
}

/// Returns a process's IDs in each of its PID namespaces, starting with that of `/proc`.
fn ids_by_namespace(process: &str, field: &str) -> Vec<i32> {
    let status = fs::read(format!("/proc/{process}/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let ids = status.lines().find_map(|line| line.strip_prefix(field)).unwrap_or_default();
    ids.split_whitespace().filter_map(|id| id.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_are_parsed_whatever_their_names_hold() {
        let parse = |start: &str| {
            let rest = " 0".repeat(30);
            Process::parse(format!("{start} 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 77{rest}\n").as_bytes())
        };
        let expected = Process {
            birth: Birth { ticks: 77, pid: 9 },
            name: "a) S 1 8".to_owned(),
            is_zombie: false,
            parent: 5,
            group: 6,
            session: 7,
        };
        assert_eq!(parse("9 (a) S 1 8) S 5 6 7"), Some(expected));
        assert!(!parse("9 (\x1b[2J) S 1 7 7").unwrap().name.contains('\x1b'));
        assert!(parse("9 (gzip) Z 1 7 7").unwrap().is_zombie);
        for stat in [&b"9 (gzip) S 7 8 7"[..], b""] {
            assert_eq!(Process::parse(stat), None);
        }
    }
}
