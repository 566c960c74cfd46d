//! Utilities for files, mostly for those that users edit. This module does not depend on the rest
//! of the crate.
//!
//! * `bounded` reads files with a size limit.
//! * `encoding` converts text to UTF-8.
//! * `yaml` parses YAML and keeps line numbers, and `yaml_slips` explains common editing mistakes.
//! * `scalars` converts YAML values in the same way as Ansible.
//! * `quantity` parses sizes and durations.
//! * `home_path` expands `~/`.
//! * `descriptors` reserves file descriptors for files, so that connections cannot take them all.
//! * `file_lock` wraps flock(2).
//! * `pod` detects whether the process runs in Kubernetes.
//! * `waiting` manages the file in which a node explains why it has not started serving yet.

pub mod bounded;
pub mod descriptors;
pub mod encoding;
pub mod environment;
pub mod file_lock;
pub mod home_path;
pub mod pod;
pub mod quantity;
pub(crate) mod scalars;
pub mod waiting;
pub mod yaml;
pub mod yaml_slips;

use std::io;

/// Returns whether the error means that the disk is full or a disk quota is exceeded. Unlike other
/// I/O errors, these are treated as transient.
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
