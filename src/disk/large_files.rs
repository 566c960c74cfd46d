//! Removes large files without holding up the disk.
//!
//! The kernel frees the pages and blocks of a removed file all at once. For a snapshot of some
//! hundred megabytes, syncs of the log wait tens of milliseconds for that. So such a file loses its
//! name first, and then its contents piece by piece.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// A smaller file is freed at once. No segment of the log is as large unless that is set.
const LARGE_FILE_BYTES: u64 = 128 << 20;

/// So much is freed at once, and then nothing for [`PAUSE`]: several times as fast as snapshots are
/// written, so that few files wait.
const PIECE_BYTES: u64 = 4 << 20;

const PAUSE: Duration = Duration::from_millis(10);

/// Removes a file; the room of a large one comes free over the next seconds.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    let is_large = path.symlink_metadata().is_ok_and(|found| found.len() >= LARGE_FILE_BYTES);
    let file = is_large.then(|| File::options().write(true).open(path).ok()).flatten();
    std::fs::remove_file(path)?;
    if let (Some(file), Some(directory)) = (file, path.parent().map(Path::to_owned)) {
        // Without a thread it is freed here.
        let thread = std::thread::Builder::new().name("free-disk".into());
        let _thread = thread.spawn(move || shrink(&file, &directory));
    }
    Ok(())
}

/// Empties a file, unless it has another name. After an error, closing it frees the rest.
#[expect(clippy::disallowed_methods, reason = "a pause in which the disk is left to the log")]
fn shrink(file: &File, directory: &Path) -> io::Result<()> {
    // A power cut must not bring the name back with half of the contents.
    File::open(directory)?.sync_all()?;
    let found = file.metadata()?;
    let mut left = if found.nlink() == 0 { found.len() } else { 0 };
    while left > 0 {
        left = left.saturating_sub(PIECE_BYTES);
        file.set_len(left)?;
        // Else the file system would free many pieces together, with its next commit.
        file.sync_data()?;
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_without_a_name_is_emptied() {
        let directory = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second"].map(|name| directory.path().join(name));
        let file = File::create(&first).unwrap();
        file.set_len(LARGE_FILE_BYTES).unwrap();
        std::fs::hard_link(&first, &second).unwrap();
        for (path, left) in [(first, LARGE_FILE_BYTES), (second, 0)] {
            std::fs::remove_file(path).unwrap();
            shrink(&file, directory.path()).unwrap();
            assert_eq!(file.metadata().unwrap().len(), left);
        }
        let third = directory.path().join("third");
        File::create(&third).unwrap().set_len(LARGE_FILE_BYTES).unwrap();
        remove(&third).unwrap();
        assert_eq!(remove(&third).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
