//! Tests who may open a sidecar's sockets.

use super::Sidecar;
use crate::permit;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use support::{ALL_ROLES, Cluster, Quorums, poll_until};

#[test]
fn the_sockets_admit_a_group_only_if_one_was_chosen() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    let folder = cluster.path("sidecar");
    let etcd_socket = folder.join("etcd.sock");
    let table: [(u32, &[&str], u32); 4] = [
        (0o775, &[], 0o600),
        (0o2775, &[], 0o660),
        (0o775, &["--access", "group"], 0o660),
        (0o2775, &["--access", "owner"], 0o600),
    ];
    for (folder_mode, flags, expected) in table {
        fs::create_dir(&folder).unwrap();
        fs::set_permissions(&folder, fs::Permissions::from_mode(folder_mode)).unwrap();
        let flags = [flags, &["--etcd-socket", etcd_socket.to_str().unwrap()]].concat();
        let sidecar = Sidecar::start(&cluster, &flags);
        for name in ["paxos.sock", "http.sock", "etcd.sock"] {
            let socket = poll_until("the socket exists", || fs::metadata(folder.join(name)).ok());
            let mode = socket.permissions().mode() & 0o777;
            assert_eq!(mode, expected, "{name} in a folder of mode {folder_mode:o}, {flags:?}");
        }
        drop(sidecar);
        fs::remove_dir_all(&folder).unwrap();
    }
}
