//! Tests the write-ahead log, snapshots and backups in real directories.

mod log;
mod refusing_disk;
mod restore;
mod snapshots;

use tempfile::TempDir;

/// Creates a temporary directory, in memory if possible. Some tests recover a log thousands of
/// times, and real syncs would only slow them down.
fn temp_dir() -> TempDir {
    const IN_MEMORY: &str = "/dev/shm";
    tempfile::tempdir_in(IN_MEMORY).or_else(|_| tempfile::tempdir()).unwrap()
}
