//! Collects measurements of this host, such as available memory and fsync latency, for
//! `paxos-ctl check`. The [`machine`](crate::tools::check::machine) module evaluates
//! them.
//!
//! The only change to the host is a temporary file for measuring the [`disk`](super::disk). That
//! measurement performs about 200 small writes, each with an fsync, for at most two seconds. A node
//! that runs on the same disk is slowed down about as much as by 200 extra client writes. If an
//! fsync hangs, `paxos-ctl` gives up after the timeout that it uses for every call to a host.

use super::directory::nearest;
use super::inspect::find;
use super::service::under_systemd;
use super::trial_login;
use crate::host::error::HostError;
use crate::host::mount::Mount;
use crate::host::probed::{DirectoryState, Disk, IDENTITY_FILES, Probed, wall_clock};
use crate::host::{Layout, NodePaths, unit};
use paxos_ssh_server::config::Environment;
use procfs_core::process::{LimitValue, Limits};
use procfs_core::{FromRead, Meminfo};
use rustix::process::{Resource, getrlimit};
use std::fs;
use std::process::Command;

/// The pid of systemd when it is the init system.
const SYSTEMD: u32 = 1;

/// Collects the measurements of this machine, which hosts or will host the node described by
/// `paths`. Fails if one of the node's files exists but cannot be read.
pub(crate) fn probe(paths: &NodePaths) -> Result<Probed, HostError> {
    let came = wall_clock();
    let identity_files = IDENTITY_FILES.map(str::to_owned);
    let found = find(paths, &identity_files, None)?;
    let nearest = nearest(&paths.directory);
    let directory = DirectoryState::of(paths, &nearest);
    let mount = Mount::of(&nearest).ok();
    let is_usable = !matches!(directory, DirectoryState::Unusable(_));
    let disk = Disk::of(nearest.clone(), is_usable).map_err(|error| {
        let what = format!("inspect the disk of {}", nearest.display());
        HostError::new(paths, what, error.to_string(), "check that the directory is readable")
    })?;
    Ok(Probed {
        came,
        architecture: rustix::system::uname().machine().to_string_lossy().into_owned(),
        libc: libc(),
        memory: memory(paths),
        open_files: open_files_of(paths, found.running),
        found,
        directory,
        mount,
        disk,
        caller: trial_login::caller(),
        left: wall_clock(),
    })
}

/// Returns the memory available to the node, in bytes. In a pod, this process has the same memory
/// limit as the node.
fn memory(paths: &NodePaths) -> Option<u64> {
    let of_host = Meminfo::from_file("/proc/meminfo").ok().and_then(|it| it.mem_available);
    let of_pod =
        if paths.layout == Layout::Image { Environment::of_process().memory } else { None };
    of_host.into_iter().chain(of_pod).min()
}

/// Returns the node's limit on open files, or `None` if it is unlimited.
///
/// For a running node, the limit is read from its process. Otherwise the result is the limit that
/// the node would inherit from its systemd unit or from this process.
fn open_files_of(paths: &NodePaths, running: Option<u32>) -> Option<u64> {
    match running.and_then(limits_of) {
        Some(limits) => limits.soft,
        None if under_systemd(paths.into()).is_some() => Some(unit_open_files(limits_of(SYSTEMD))),
        None => getrlimit(Resource::Nofile).current,
    }
}

/// Returns the limit on open files that a node gets when systemd starts it. The unit file requests
/// `FILES_MAX`, but in a container systemd cannot grant more than its own hard limit.
fn unit_open_files(of_systemd: Option<OpenFileLimits>) -> u64 {
    let most = of_systemd.and_then(|limits| limits.hard).unwrap_or(u64::MAX);
    most.min(unit::FILES_MAX.into())
}

/// The soft and hard limits on open files. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OpenFileLimits {
    soft: Option<u64>,
    hard: Option<u64>,
}

fn limits_of(pid: u32) -> Option<OpenFileLimits> {
    let limit = Limits::from_file(format!("/proc/{pid}/limits")).ok()?.max_open_files;
    let number = |value| if let LimitValue::Value(number) = value { Some(number) } else { None };
    Some(OpenFileLimits { soft: number(limit.soft_limit), hard: number(limit.hard_limit) })
}

/// Returns the name of the host's C library, including the version for glibc.
fn libc() -> Option<String> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output();
    if let Ok(output) = output
        && output.status.success()
    {
        return Some(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let is_musl = |name: &str| name.starts_with("ld-musl-");
    let mut names = fs::read_dir("/lib").ok()?.flatten().map(|entry| entry.file_name());
    names.any(|name| name.to_str().is_some_and(is_musl)).then(|| "musl".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::names;
    use paxos_ssh_interface::transport::pki::identity;
    use std::net::TcpListener;

    #[test]
    fn the_limits_of_a_process_are_read() {
        let mine = getrlimit(Resource::Nofile);
        let expected = OpenFileLimits { soft: mine.current, hard: mine.maximum };
        assert_eq!(limits_of(std::process::id()), Some(expected));
    }

    #[test]
    fn a_unit_has_the_files_that_it_asks_for_if_systemd_may_allow_them() {
        let most =
            |at_most| unit_open_files(Some(OpenFileLimits { soft: Some(1024), hard: at_most }));
        assert_eq!(most(Some(1 << 20)), u64::from(unit::FILES_MAX));
        assert_eq!(most(None), u64::from(unit::FILES_MAX));
        assert_eq!(most(Some(20_000)), 20_000);
        assert_eq!(unit_open_files(None), u64::from(unit::FILES_MAX));
    }

    #[test]
    fn a_probe_measures_and_leaves_nothing_behind() {
        let folder = tempfile::tempdir().unwrap();
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let paths = NodePaths {
            listen: vec![socket.local_addr().unwrap().to_string()],
            ..NodePaths::in_test(&folder.path().join("n1"))
        };
        let before = wall_clock();
        let probed = probe(&paths).unwrap();
        assert!(before <= probed.came && probed.came <= probed.left && probed.left <= wall_clock());
        assert_eq!(probed.directory, DirectoryState::Free);
        assert_eq!(probed.found.held.len(), 1);
        assert_eq!(probed.found.files, [None, None]);
        let syncs = probed.disk.syncs.unwrap().unwrap();
        assert!(syncs.count >= 1 && syncs.p99_micros <= syncs.max_micros, "{syncs:?}");
        assert!(probed.disk.free_bytes > 0 && probed.memory.is_some());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "the scratch file is removed");
        assert!(probed.caller.unwrap().starts_with("ssh-ed25519 "));
    }

    #[test]
    fn identifying_files_have_the_paths_that_nodes_use() {
        assert_eq!(IDENTITY_FILES[1], format!("{}/{}", names::KEYS, identity::ROOT));
    }
}
