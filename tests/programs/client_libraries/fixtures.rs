//! The setup that the tests of both client libraries need.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::skip::skip;
use support::{ALL_ROLES, Cluster, Quorums};

pub fn start_single_node() -> Cluster {
    Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority)
}

pub fn examples_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples")
}

/// Issues a certificate for the read-only user `reader`, and returns an `ssh_config` that uses it.
pub fn read_only_config(cluster: &Cluster) -> PathBuf {
    cluster.keys(&["issue", "reader", "--role", "read"]).expect(0);
    let text = fs::read_to_string(cluster.ssh_config()).unwrap();
    let config = cluster.path("reader_config");
    fs::write(&config, text.replace("people/operator", "people/reader")).unwrap();
    config
}

/// Returns whether `python3` and `ssh` are installed, and reports a skip if not.
pub fn has_python() -> bool {
    let is_installed = |name: &str, flag: &str| {
        Command::new(name).arg(flag).output().is_ok_and(|output| output.status.success())
    };
    let has_both = is_installed("python3", "--version") && is_installed("ssh", "-V");
    if !has_both {
        skip("python3 or ssh is not installed");
    }
    has_both
}
