//! The setup that the tests of both client libraries need.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::skip::{has_python_client, skip};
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

/// Returns whether the Python client and `ssh` can run, and reports a skip if not.
pub fn has_python() -> bool {
    let has_ssh = Command::new("ssh").arg("-V").output().is_ok_and(|it| it.status.success());
    if !has_ssh {
        skip("ssh is not installed");
    }
    has_ssh && has_python_client()
}
