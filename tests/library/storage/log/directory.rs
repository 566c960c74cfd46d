//! Tests the checks on a log's directory: its owner, its lock, its permissions and unexpected
//! files.

use super::{one_record_of_each_kind, only_segment, open, open_error, replayed, try_open};
use crate::storage::temp_dir;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_server::disk::files::Kernel;
use paxos_ssh_server::disk::log::is_in_use;
use paxos_ssh_server::disk::{LogError, LogOwner};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use support::disk::{genesis, owner};

#[test]
fn a_leftover_spare_segment_is_ignored() {
    let directory = temp_dir();
    open(directory.path()).write(vec![genesis()]);
    std::fs::write(directory.path().join("spare"), b"half of a segment").unwrap();
    assert_eq!(open(directory.path()).recovered, replayed(&[genesis()]));
}

#[test]
fn the_log_of_another_node_or_cluster_is_rejected() {
    let directory = temp_dir();
    open(directory.path()).write(one_record_of_each_kind());
    let other_node = LogOwner { node: NodeId(2), ..owner() };
    let other_cluster = LogOwner { cluster_name: "prod".into(), ..owner() };
    for other in [other_node, other_cluster] {
        let error = try_open(directory.path(), other.clone(), Arc::new(Kernel)).err().unwrap();
        let LogError::Foreign { found, wanted, .. } = error else { panic!("{error}") };
        assert_eq!((found, wanted), (owner(), other));
    }
    assert_eq!(open(directory.path()).recovered, replayed(&one_record_of_each_kind()));
}

#[test]
fn a_file_that_is_not_a_segment_is_rejected() {
    let directory = temp_dir();
    std::fs::write(directory.path().join("00000000000000000001.log"), vec![b'x'; 9000]).unwrap();
    let error = open_error(directory.path()).to_string();
    assert!(error.contains("the file is not a log segment"), "{error}");
}

#[test]
fn a_directory_in_use_is_rejected_with_the_id_of_the_process() {
    let directory = temp_dir();
    let fixture = open(directory.path());
    let error = open_error(directory.path());
    assert!(matches!(error, LogError::InUse { .. }), "{error}");
    assert!(error.to_string().contains(&format!("(process {})", std::process::id())), "{error}");
    assert!(is_in_use(directory.path()));
    drop(fixture);
    assert!(!is_in_use(directory.path()));
    open(directory.path());
}

#[test]
fn a_directory_that_others_may_write_is_rejected() {
    let directory = temp_dir();
    for mode in [0o770, 0o702, 0o777] {
        std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(mode)).unwrap();
        let error = open_error(directory.path());
        assert!(matches!(error, LogError::Exposed { .. }), "{error}");
        assert!(error.to_string().contains("chmod 700"), "{error}");
    }
    std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755)).unwrap();
    open(directory.path());
}

#[test]
fn a_new_log_is_accessible_only_to_its_owner() {
    let parent = temp_dir();
    let directory = parent.path().join("a/log");
    open(&directory).write(vec![genesis()]);
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&directory), 0o700);
    assert_eq!(mode(&only_segment(&directory)), 0o600);
}

#[test]
fn the_error_for_a_path_that_is_not_a_directory_includes_the_path() {
    let parent = temp_dir();
    let path = parent.path().join("file");
    std::fs::write(&path, b"").unwrap();
    let error = open_error(&path).to_string();
    assert!(error.contains(path.to_str().unwrap()), "{error}");
}

#[test]
fn an_overlong_cluster_name_is_rejected() {
    let directory = temp_dir();
    let owner = LogOwner { cluster_name: "x".repeat(256), node: NodeId(1) };
    let error = try_open(directory.path(), owner, Arc::new(Kernel)).err().unwrap();
    assert!(matches!(error, LogError::NameTooLong { bytes: 256, bytes_max: 255 }), "{error}");
}
