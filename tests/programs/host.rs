//! Tests how a node adapts to its host: huge pages, a restricted `/proc`, and a copy-on-write file
//! system.

use crate::fixtures::node_process::NodeProcess;
use rustix::fs::{IFlags, ioctl_getflags};
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use support::skip::skip;

/// Returns a command prefix that runs `script` in a new mount namespace before the command.
fn after_mounts(script: &str) -> [&str; 6] {
    ["unshare", "-m", "sh", "-ec", script, "-"]
}

fn succeeds(args: &[&str], directory: &Path) -> bool {
    let output = Command::new(args[0]).args(&args[1..]).current_dir(directory).output();
    output.is_ok_and(|output| output.status.success())
}

#[test]
fn a_node_disables_transparent_huge_pages() {
    let mut node = NodeProcess::with_settings("");
    node.start(&[]);
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    assert!(status.contains("THP_enabled:\t0"), "{status}");
}

/// The default of `store_bytes_max` depends on the host's memory, but `/proc/meminfo` may be
/// hidden.
#[test]
fn the_default_store_limit_is_the_same_when_systemd_hides_most_of_proc() {
    // Imitate systemd's `ProcSubset=pid`.
    let hide_proc = after_mounts("mount -t proc -o subset=pid proc /proc; exec \"$@\"");
    if !succeeds(&hide_proc, Path::new("/")) {
        return skip("mounting /proc needs root");
    }
    let store_limit = |wrapper: &[&str]| {
        let mut node = NodeProcess::with_settings("");
        node.start(wrapper);
        let settings = node.paxos("config show");
        let line = settings.lines().find(|line| line.starts_with("store_bytes_max")).unwrap();
        line.split_whitespace().nth(1).map(str::to_owned)
    };
    assert_eq!(store_limit(&hide_proc), store_limit(&[]));
}

/// On btrfs, a node must disable copy-on-write for the segments of its Paxos log.
#[test]
fn btrfs_overwrites_the_log_in_place() {
    let mut node = NodeProcess::with_settings("");
    File::create(node.directory.join("image")).unwrap().set_len(256 << 20).unwrap();
    let mounted = after_mounts("mkdir -p log; mount -o loop image log; chmod 700 log; exec \"$@\"");
    if !succeeds(&["mkfs.btrfs", "-q", "image"], &node.directory)
        || !succeeds(&mounted, &node.directory)
    {
        return skip("the test needs mkfs.btrfs, btrfs in the kernel, and root");
    }
    node.start(&mounted);
    let pid = node.process.as_ref().unwrap().0.id();
    let segment = File::open(format!("/proc/{pid}/cwd/log/{:020}.log", 1)).unwrap();
    assert!(ioctl_getflags(segment).unwrap().contains(IFlags::NOCOW));
}
