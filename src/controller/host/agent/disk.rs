//! Measures a disk's free space and fsync latency for `paxos-ctl check`.
//!
//! The measurement writes a scratch file and then removes it. If the process is killed first, a
//! later check removes the file.

use crate::host::probed::{Disk, Syncs};
use paxos_ssh_interface::transport::pki::no_follow::Confined;
use rand::RngExt;
use rustix::fs::statvfs;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The number of blocks to write and sync, one at a time. With 200 samples, the 99th percentile is
/// the third slowest, so a single outlier does not affect it.
const SYNCS: usize = 200;

/// The size of each write, which is similar to a small batch of write-ahead log records.
const BLOCK_BYTES: usize = 4096;

/// The measurement stops after this time, even if it has fewer than `SYNCS` samples. The samples
/// taken by then are enough to show that the disk is slow.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(2);

/// A scratch file is considered abandoned if it has not been modified for this long. The time is
/// generous, so that a running check does not lose its file while the disk stalls.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);

/// The byte that fills each block. It is not zero because a file system may skip writing zeros.
const PATTERN: u8 = 0x5a;

impl Disk {
    /// Examines the disk that holds `directory`, which must exist. Measures fsync latency only if
    /// `is_usable` is true.
    pub(crate) fn of(directory: PathBuf, is_usable: bool) -> io::Result<Disk> {
        let measured = is_usable.then(|| measure(&directory).map_err(|error| error.to_string()));
        let found = statvfs(&directory)?;
        Ok(Disk {
            at: directory,
            free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
            // A file system without a fixed inode table reports a total of 0 inodes.
            free_files: (found.f_files > 0).then_some(found.f_favail),
            syncs: measured,
        })
    }
}

/// A scratch file, removed on drop.
///
/// Unlinking the file right after opening it would guarantee cleanup, but would spoil the
/// measurement: some file systems skip fsync for unlinked files.
struct Scratch {
    file: File,
    name: String,
    directory: Confined,
}

/// The prefix of a scratch file's name. The rest of the name is 16 hexadecimal digits.
const SCRATCH: &str = ".paxos-check-";

impl Scratch {
    fn create(directory: &Path) -> io::Result<Scratch> {
        let directory = Confined::open_own(directory)?;
        remove_scratch(&directory, ABANDONED_AFTER);
        let name = format!("{SCRATCH}{:016x}", rand::rng().random::<u64>());
        let file = directory.create(&name, 0o600)?;
        Ok(Scratch { file, name, directory })
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _gone_already = self.directory.remove(&self.name);
    }
}

/// Removes the scratch files in `directory` that have not been modified for at least `age`.
pub(crate) fn remove_scratch(directory: &Confined, age: Duration) {
    let is_ours = |name: &str| {
        let number = name.strip_prefix(SCRATCH).unwrap_or_default();
        number.len() == 16 && number.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    let is_old = |name: &str| -> io::Result<bool> {
        let written = directory.file(name)?.metadata()?.modified()?;
        // Treat a modification time in the future as an age of zero.
        Ok(written.elapsed().unwrap_or_default() >= age)
    };
    for path in directory.names().unwrap_or_default() {
        // Ignore errors, because a leftover file only wastes disk space.
        if let Some(name) = path.to_str().filter(|name| is_ours(name))
            && is_old(name).unwrap_or(false)
        {
            let _left = directory.remove(name);
        }
    }
}

/// Measures fsync latency. Like the write-ahead log, it overwrites preallocated blocks and syncs
/// after each write.
fn measure(directory: &Path) -> io::Result<Syncs> {
    let scratch = Scratch::create(directory)?;
    scratch.file.write_all_at(&vec![0; SYNCS * BLOCK_BYTES], 0)?;
    scratch.file.sync_all()?;
    let deadline = Instant::now() + MEASURE_TIMEOUT;
    let mut took = Vec::with_capacity(SYNCS);
    for block in 0..SYNCS {
        let started = Instant::now();
        scratch.file.write_all_at(&[PATTERN; BLOCK_BYTES], (block * BLOCK_BYTES) as u64)?;
        scratch.file.sync_data()?;
        took.push(u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX));
        if Instant::now() >= deadline {
            break;
        }
    }
    Ok(summary(took))
}

/// Summarises latency samples, given in microseconds. `took` must not be empty.
fn summary(mut took: Vec<u64>) -> Syncs {
    took.sort_unstable();
    let rank = (took.len() * 99).div_ceil(100).max(1);
    let at = |rank: usize| took.get(rank - 1).copied().unwrap_or_default();
    Syncs { count: took.len() as u64, p99_micros: at(rank), max_micros: at(took.len().max(1)) }
}

#[cfg(test)]
mod tests {
    use super::super::lifecycle::remove;
    use super::*;
    use crate::host::NodePaths;
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::time::SystemTime;

    #[test]
    fn the_percentile_is_a_measured_value() {
        let summed = |took: &[u64]| {
            let Syncs { count, p99_micros, max_micros } = summary(took.to_vec());
            (count, p99_micros, max_micros)
        };
        assert_eq!(summed(&[7]), (1, 7, 7));
        assert_eq!(summed(&[3, 1, 2]), (3, 3, 3));
        let rising: Vec<u64> = (1..=200).rev().collect();
        assert_eq!(summed(&rising), (200, 198, 200));
    }

    #[test]
    fn a_measurement_that_fails_leaves_nothing_behind_either() {
        let folder = tempfile::tempdir().unwrap();
        let scratch = Scratch::create(folder.path()).unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        drop(scratch);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
        assert!(measure(&folder.path().join("missing")).is_err());
    }

    #[test]
    fn the_next_check_removes_the_file_of_a_killed_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let old = ".paxos-check-0123456789abcdef";
        let young = ".paxos-check-fedcba9876543210";
        let others = [".paxos-check-notes", "paxos-check-0123456789abcdef"];
        let link = ".paxos-check-00000000000000ff";
        for name in [&[old, young][..], &others].concat() {
            let file = File::create(path(name)).unwrap();
            let hour_ago = SystemTime::now() - Duration::from_secs(3600);
            if name != young {
                file.set_modified(hour_ago).unwrap();
            }
        }
        symlink(path(others[0]), path(link)).unwrap();
        measure(folder.path()).unwrap();
        let mut left: Vec<String> = fs::read_dir(folder.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        left.sort();
        assert_eq!(left, [link, young, others[0], others[1]]);
        let paths = NodePaths::in_test(folder.path());
        let left = remove(&paths).unwrap();
        assert_eq!(left, [link, others[0], others[1]].map(path), "only unrelated files remain");
    }
}
