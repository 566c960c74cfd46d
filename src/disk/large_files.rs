//! Removes large files without holding up the disk.
//!
//! The kernel frees the pages and blocks of a removed file all at once. For a snapshot of some
//! hundred megabytes, syncs of the log wait tens of milliseconds for that. So such a file is
//! unlinked first, and then truncated piece by piece. The rest is freed at once when the next large
//! file needs room, so that it does not add to the node's disk usage. Another process that still
//! reads a removed file finds it cut short.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// A smaller file is freed at once. No segment of the log is this large by default.
const LARGE_FILE_BYTES: u64 = 128 << 20;

/// This much is freed at a time, followed by [`PAUSE`]: 50 MiB a second at most.
const PIECE_BYTES: u64 = 512 << 10;

const PAUSE: Duration = Duration::from_millis(10);

/// The files that are being emptied, each by its thread. There are few: no large file is made
/// without [`make_room_for`].
static SHRINKING: Mutex<Vec<Weak<File>>> = Mutex::new(Vec::new());

fn shrinking() -> MutexGuard<'static, Vec<Weak<File>>> {
    SHRINKING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Frees what is left of removed files, if the file that is about to be made is large.
pub(super) fn make_room_for(bytes: u64) {
    if bytes >= LARGE_FILE_BYTES {
        free_all();
    }
}

/// Frees the rest of all removed files. Returns whether there were any.
pub(super) fn free_all() -> bool {
    let files = std::mem::take(&mut *shrinking());
    files.iter().filter_map(Weak::upgrade).filter(|file| file.set_len(0).is_ok()).count() > 0
}

/// Removes a file; the room of a large one comes free over the next seconds.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    let is_large = path.symlink_metadata().is_ok_and(|found| found.len() >= LARGE_FILE_BYTES);
    let file = is_large.then(|| File::options().write(true).open(path).ok()).flatten();
    std::fs::remove_file(path)?;
    let (Some(file), Some(directory)) = (file, path.parent()) else { return Ok(()) };
    // A power cut must not bring the name back with half of the contents.
    let is_durable = File::open(directory).and_then(|directory| directory.sync_all()).is_ok();
    if is_durable && file.metadata().is_ok_and(|found| found.nlink() == 0) {
        let file = Arc::new(file);
        shrinking().push(Arc::downgrade(&file));
        // Without a thread it is freed here.
        let thread = std::thread::Builder::new().name("free-disk".into());
        let _thread = thread.spawn(move || shrink(&file));
    }
    Ok(())
}

/// Empties a file. After an error, closing it frees the rest.
#[expect(clippy::disallowed_methods, reason = "a pause in which the disk is left to the log")]
fn shrink(file: &File) -> io::Result<()> {
    while let left @ 1.. = file.metadata()?.len() {
        file.set_len(left.saturating_sub(PIECE_BYTES))?;
        // Else the file system would free many pieces together, with its next commit.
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
        make_room_for(LARGE_FILE_BYTES);
        assert_eq!(file.metadata().unwrap().len(), LARGE_FILE_BYTES, "it has another name");
        remove(&second).unwrap();
        make_room_for(LARGE_FILE_BYTES);
        // The thread may have extended the file again, but without blocks.
        assert!(file.metadata().unwrap().blocks() * 512 < PIECE_BYTES);
        assert_eq!(remove(&second).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
