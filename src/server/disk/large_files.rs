//! Deletes large files without stalling other disk I/O.
//!
//! The kernel frees all pages and blocks of a deleted file at once. For a snapshot of several
//! hundred megabytes, this delays syncs of the log by tens of milliseconds. This module therefore
//! opens a large file, unlinks it, and then truncates it in small steps. As a side effect, another
//! process that still has the file open sees it shrink.
//!
//! Gradual deletion must not increase peak disk usage. So before the next large file is allocated,
//! all unfinished deletions are completed at once.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// Files below this size are deleted normally. By default, this includes all log segments.
const LARGE_FILE_BYTES: u64 = 128 << 20;

/// The number of bytes freed per step. With [`PAUSE`] between steps, the rate is at most 50 MiB/s.
const STEP_BYTES: u64 = 512 << 10;

const PAUSE: Duration = Duration::from_millis(10);

/// The files that background threads are truncating. The list stays short, because
/// [`free_space_for`] empties it before each large file is allocated.
static SHRINKING: Mutex<Vec<Weak<File>>> = Mutex::new(Vec::new());

fn shrinking() -> MutexGuard<'static, Vec<Weak<File>>> {
    SHRINKING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Prepares for allocating a file of `bytes` bytes. If that file is large, finishes all pending
/// deletions.
pub(super) fn free_space_for(bytes: u64) {
    if bytes >= LARGE_FILE_BYTES {
        free_all();
    }
}

/// Finishes all pending deletions immediately. Returns whether there were any.
pub(super) fn free_all() -> bool {
    let files = std::mem::take(&mut *shrinking());
    files.iter().filter_map(Weak::upgrade).filter(|file| file.set_len(0).is_ok()).count() > 0
}

/// Deletes a file. The space of a large file is freed gradually in the background.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    let is_large = path.symlink_metadata().is_ok_and(|found| found.len() >= LARGE_FILE_BYTES);
    let file = is_large.then(|| File::options().write(true).open(path).ok()).flatten();
    std::fs::remove_file(path)?;
    let (Some(file), Some(directory)) = (file, path.parent()) else { return Ok(()) };
    // Make the unlink durable before truncating. Otherwise the file could reappear after a power
    // failure, with part of its contents missing.
    let is_durable = File::open(directory).and_then(|directory| directory.sync_all()).is_ok();
    if is_durable && file.metadata().is_ok_and(|found| found.nlink() == 0) {
        let file = Arc::new(file);
        shrinking().push(Arc::downgrade(&file));
        // If the thread cannot be started, the file is closed and freed immediately.
        let thread = std::thread::Builder::new().name("free-disk".into());
        let _thread = thread.spawn(move || shrink(&file));
    }
    Ok(())
}

/// Truncates a file to zero in steps. After an error, closing the file frees the remainder.
#[expect(clippy::disallowed_methods, reason = "sleeps to leave disk bandwidth for the log")]
fn shrink(file: &File) -> io::Result<()> {
    while let left @ 1.. = file.metadata()?.len() {
        file.set_len(left.saturating_sub(STEP_BYTES))?;
        // Sync after each step. Otherwise the file system would combine many steps in one journal
        // commit, which would cause the stall that the small steps are meant to avoid.
        file.sync_data()?;
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    #[test]
    fn an_unlinked_file_is_emptied_gradually_or_at_once_when_room_is_needed() {
        let directory = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second"].map(|name| directory.path().join(name));
        let file = File::create(&first).unwrap();
        file.write_all_at(&vec![1; LARGE_FILE_BYTES as usize], 0).unwrap();
        std::fs::hard_link(&first, &second).unwrap();
        remove(&first).unwrap();
        free_space_for(LARGE_FILE_BYTES);
        assert_eq!(file.metadata().unwrap().len(), LARGE_FILE_BYTES, "it has another name");
        remove(&second).unwrap();
        free_space_for(LARGE_FILE_BYTES);
        // Check the allocated blocks instead of the length. The background thread may call
        // `set_len` once more after the file has been emptied. That increases the length again, but
        // allocates no blocks.
        assert!(file.metadata().unwrap().blocks() * 512 < STEP_BYTES);
        assert_eq!(remove(&second).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
