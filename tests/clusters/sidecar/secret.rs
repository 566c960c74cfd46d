//! Maintains the sidecar's SSH credentials in the layout of a mounted Kubernetes Secret.
//!
//! The files in `sidecar/secret` are symbolic links into `..data`, which is itself a link to the
//! current version. Replacing that one link updates all files atomically.

use std::fs;
use std::os::unix::fs::symlink;
use std::sync::atomic::{AtomicU64, Ordering};
use support::Cluster;

/// Issues a certificate, puts it in the Secret, and returns its serial number.
pub fn issue_and_mount(cluster: &Cluster) -> String {
    let serial = issue_certificate(cluster);
    mount_newest_certificate(cluster);
    serial
}

/// Issues a certificate with write permission for the user `app`, and returns its serial number.
pub fn issue_certificate(cluster: &Cluster) -> String {
    let issued = cluster.keys(&["issue", "app", "--role", "write", "-o", "json"]).expect(0).json();
    issued["serial"].as_str().unwrap().to_owned()
}

/// Updates the Secret to the newest certificate by swapping its directory, as the kubelet does.
pub fn mount_newest_certificate(cluster: &Cluster) {
    static SWAPS: AtomicU64 = AtomicU64::new(0);
    let secret = cluster.path("sidecar").join("secret");
    let folder = secret.to_str().unwrap();
    let config = cluster.ctl(&["ssh-config", "--person", "app", "--files-in", folder]).expect(0);
    let data = secret.join(format!("..{}", SWAPS.fetch_add(1, Ordering::Relaxed)));
    fs::create_dir(&data).unwrap();
    let keys = cluster.path("keys");
    fs::write(data.join("ssh_config"), &config.stdout).unwrap();
    for file in ["people/app", "people/app-cert.pub", "known_hosts"] {
        let from = keys.join(file);
        fs::copy(&from, data.join(from.file_name().unwrap())).unwrap();
    }
    symlink(data.file_name().unwrap(), secret.join("..data_tmp")).unwrap();
    fs::rename(secret.join("..data_tmp"), secret.join("..data")).unwrap();
    for file in ["ssh_config", "app", "app-cert.pub", "known_hosts"] {
        let _may_exist = symlink(format!("..data/{file}"), secret.join(file));
    }
}
