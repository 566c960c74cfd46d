//! Determines how much memory is available to a node, and derives the default size limit of its
//! key-value store (`store_bytes_max`).
//!
//! The available memory is the smaller of two amounts:
//!
//! * The full memory limit of the node's cgroup, such as the limit of a pod or the `MemoryMax` of a
//!   systemd unit.
//! * A fraction of the machine's total memory. The node cannot have all of it, because it shares
//!   the machine with other processes and possibly with other nodes.

use std::fs;
use std::path::Path;

/// `1 / RESERVED_DIVISOR` of the machine's memory is reserved for the kernel and other processes.
const RESERVED_DIVISOR: u64 = 4;

/// The memory that an overloaded node needs in addition to its store: 64 MiB of log records queued
/// for the disk, 64 MiB of pending writes, and the queued messages to peers.
const BUFFERS_BYTES: u64 = 192 << 20;

/// The number of copies of the store that must fit in memory. A second copy can exist in two cases:
///
/// * While the node writes a snapshot, it keeps the old version of every row that changes.
/// * While the node loads a peer's snapshot, it may also hold its old store. The old store is
///   normally dropped first, but it is reloaded from disk if the download stalls.
const STORE_COPIES: u64 = 2;

/// The store gets at least `1 / STORE_MIN_DIVISOR` of the node's memory. On a node with little
/// memory, subtracting `BUFFERS_BYTES` would otherwise leave almost nothing for the store. Such a
/// node has less than `BUFFERS_BYTES` left for its buffers, but seldom fills them.
const STORE_MIN_DIVISOR: u64 = 4;

/// The amount of memory that is assumed if the system does not report it.
const UNKNOWN_BYTES: u64 = 2 << 30;

/// Cgroup limits from this value upwards are ignored, because cgroup v1 reports "no limit" as a
/// number near 2⁶³.
const LIMIT_BYTES_MAX: u64 = 1 << 62;

/// The store's limit is rounded down to whole mebibytes, to make it easier to read.
const STEP_BYTES: u64 = 1 << 20;

/// Returns the memory available to this process, in bytes, or `None` if it is unknown.
pub(crate) fn of_process() -> Option<u64> {
    #[cfg(target_os = "linux")]
    let total = nix::sys::sysinfo::sysinfo().ok().map(|system| system.ram_total());
    #[cfg(not(target_os = "linux"))]
    let total = None;
    available(Path::new("/"), total)
}

/// Returns the available memory according to `/proc` and `/sys` under `root`.
///
/// `total` is the machine's memory according to sysinfo(2). It is used only if `/proc/meminfo` is
/// hidden, for example by systemd's `ProcSubset=pid`. `/proc/meminfo` is preferred because, in a
/// system container such as LXC, it shows the container's limit instead of the host's memory.
fn available(root: &Path, total: Option<u64>) -> Option<u64> {
    let machine = fs::read_to_string(root.join("proc/meminfo")).ok();
    let machine = machine.and_then(|text| {
        let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
        kibibytes.checked_mul(1024)
    });
    let machine = machine.or(total).map(|bytes| bytes - bytes / RESERVED_DIVISOR);
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = groups.lines().filter_map(|line| cgroup_limit(root, line));
    limits.chain(machine).min()
}

/// Returns the smallest memory limit of a cgroup and its ancestors.
///
/// `line` comes from `/proc/self/cgroup` and has the form `NUMBER:CONTROLLERS:PATH`. Inside a
/// container, `PATH` may be a path that exists only on the host. The container's own limit is then
/// found at the root of the mounted hierarchy.
fn cgroup_limit(root: &Path, line: &str) -> Option<u64> {
    let mut parts = line.splitn(3, ':').skip(1);
    let controllers = parts.next()?;
    let path = parts.next()?;
    let (mount_point, files): (_, &[&str]) = match controllers {
        // An empty list of controllers means cgroup v2. The next arm is for cgroup v1.
        "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
        names if names.split(',').any(|name| name == "memory") => {
            ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        }
        _ => return None,
    };
    let path = Path::new(path.trim_start_matches('/'));
    let limit = |group: &Path, file: &&str| {
        let text = fs::read_to_string(root.join(mount_point).join(group).join(file)).ok()?;
        // "max" means no limit.
        text.trim().parse::<u64>().ok().filter(|bytes| *bytes < LIMIT_BYTES_MAX)
    };
    path.ancestors().flat_map(|group| files.iter().filter_map(move |file| limit(group, file))).min()
}

/// Returns the default store limit per node, when `nodes` nodes share `memory` bytes.
pub(super) fn store_bytes_max(memory: Option<u64>, nodes: u64) -> u64 {
    let memory = memory.unwrap_or(UNKNOWN_BYTES) / nodes.max(1);
    let per_copy = memory.saturating_sub(BUFFERS_BYTES) / STORE_COPIES;
    let bytes = per_copy.max(memory / STORE_MIN_DIVISOR);
    (bytes / STEP_BYTES).max(1) * STEP_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_store_leaves_room_for_buffers_and_a_second_store() {
        for (memory, nodes, store) in [
            (Some(256), 1, 64),
            (Some(512), 1, 160),
            (Some(1024), 1, 416),
            (Some(24 * 1024), 1, 12_192),
            (Some(24 * 1024), 3, 4_000),
            (Some(3), 1, 1),
            (Some(0), 0, 1),
            (None, 1, 928),
        ] {
            let bytes = store_bytes_max(memory.map(|mebibytes| mebibytes * MIB), nodes);
            assert_eq!(bytes, store * MIB, "{memory:?} for {nodes}");
        }
    }

    /// Returns the available memory, in MiB, of a fake system that has these files.
    fn system(files: &[(&str, &str)]) -> Option<u64> {
        system_with_total(files, None)
    }

    fn system_with_total(files: &[(&str, &str)], total: Option<u64>) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        available(root.path(), total).map(|bytes| bytes / MIB)
    }

    #[test]
    fn the_smallest_limit_counts() {
        let machine = ("proc/meminfo", "MemTotal:       16777216 kB\nMemFree:  1 kB\n");
        let second = ("proc/self/cgroup", "0::/system.slice/paxos@my.service\n");
        assert_eq!(system(&[]), None);
        assert_eq!(system(&[machine]), Some(12 * 1024), "a quarter is left to others");
        let own = "sys/fs/cgroup/system.slice/paxos@my.service/memory.max";
        assert_eq!(system(&[machine, second, (own, "max\n")]), Some(12 * 1024));
        assert_eq!(system(&[machine, second, (own, "1073741824\n")]), Some(1024));
        let above = ("sys/fs/cgroup/system.slice/memory.high", "536870912\n");
        assert_eq!(system(&[machine, second, (own, "1073741824\n"), above]), Some(512));
        assert_eq!(system(&[second, (own, "1073741824\n")]), Some(1024));
    }

    #[test]
    fn a_pod_finds_the_limit_of_its_container() {
        let machine = ("proc/meminfo", "MemTotal:       16777216 kB\n");
        let limit = ("sys/fs/cgroup/memory.max", "536870912\n");
        for path in ["/", "/kubepods.slice/pod1/container1", "/../../elsewhere"] {
            let line = format!("0::{path}\n");
            let found = system(&[machine, ("proc/self/cgroup", &line), limit]);
            assert_eq!(found, Some(512), "{path}");
        }
        let first = ("proc/self/cgroup", "5:cpu:/pod1\n4:hugetlb,memory:/pod1\n0::/\n");
        let limit = ("sys/fs/cgroup/memory/pod1/memory.limit_in_bytes", "268435456\n");
        let without = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(system(&[machine, first, limit, without]), Some(256));
    }

    #[test]
    fn the_machines_memory_is_found_when_the_unit_hides_meminfo() {
        let total = Some(16 * 1024 * MIB);
        let first = ("proc/self/cgroup", "4:memory:/\n");
        let second = ("proc/self/cgroup", "0::/");
        let without = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n");
        let limit = ("sys/fs/cgroup/memory.max", "536870912\n");
        assert_eq!(system_with_total(&[second], total), Some(12 * 1024));
        assert_eq!(system_with_total(&[first, without], total), Some(12 * 1024));
        assert_eq!(system_with_total(&[second, limit], total), Some(512));
        assert_eq!(system(&[first, without]), None);
        let container = ("proc/meminfo", "MemTotal: 1048576 kB\n");
        assert_eq!(system_with_total(&[container], total), Some(768));
    }
}
