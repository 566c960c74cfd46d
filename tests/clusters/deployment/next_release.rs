//! Simulates other releases, for tests of upgrades and rollbacks.

use std::fs;
use std::path::PathBuf;
use support::Cluster;

/// The version of this build. It supports the cluster versions 1 to 9.
pub const THIS_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The version of the simulated release. It also supports cluster version 10, so its name is one
/// character shorter.
pub const NEXT_VERSION: &str = "0.99";

/// Writes the binary of the next release, and returns its path.
pub fn binary(cluster: &Cluster) -> PathBuf {
    relabelled(cluster, NEXT_VERSION, 10)
}

/// Writes a copy of `paxos-ctl` that claims to be release `version` and to support the cluster
/// versions up to `newest`. Returns its path.
pub fn relabelled(cluster: &Cluster, version: &str, newest: u16) -> PathBuf {
    let old_marker = format!("version={THIS_VERSION} cluster-versions=1-9;");
    let new_marker = format!("version={version} cluster-versions=1-{newest};");
    assert_eq!(old_marker.len(), new_marker.len(), "the markers must have the same length");
    let mut program = fs::read(support::paxos_ctl()).unwrap();
    let offsets: Vec<usize> = memchr::memmem::find_iter(&program, &old_marker).collect();
    assert_eq!(offsets.len(), 1, "the binary must contain its marker exactly once");
    program[offsets[0]..][..new_marker.len()].copy_from_slice(new_marker.as_bytes());
    let path = cluster.path(&format!("release-{version}"));
    fs::write(&path, program).unwrap();
    path
}
