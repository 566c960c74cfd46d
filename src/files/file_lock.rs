//! A lock on a file, which other processes of this program respect (flock(2)).
//!
//! The kernel keeps such a lock with the open file and not with the process. A process that another
//! thread starts has a copy of every open file between its fork and its exec, close-on-exec or not,
//! and so keeps a lock that was only closed here. Unlocking ends it for all copies.

use std::fs::{File, TryLockError};
use std::io;

/// A file that is locked until this is dropped.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    /// Locks the file; none if it is locked already.
    ///
    /// # Errors
    /// When its file system cannot lock files.
    pub fn try_new(file: File) -> io::Result<Option<FileLock>> {
        match file.try_lock() {
            Ok(()) => Ok(Some(FileLock(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// The file.
    pub fn file(&self) -> &File {
        &self.0
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // If it fails, closing the file unlocks it as soon as no copy is open.
        let _closed_next = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropping_a_lock_releases_it_although_a_forked_process_has_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("LOCK");
        let take = || FileLock::try_new(File::create(&path).unwrap()).unwrap();
        let lock = take().unwrap();
        assert!(take().is_none());
        // What a process has between fork and exec: the same open file once more.
        let copy = lock.file().try_clone().unwrap();
        drop(lock);
        assert!(take().is_some());
        drop(copy);
    }
}
