//! An advisory lock on a file, using flock(2).
//!
//! The lock is released explicitly on drop. Closing the file is not enough, because the kernel
//! keeps the lock until every copy of the file descriptor is closed. A copy exists whenever another
//! thread is spawning a child process: between fork and exec, the child has all of the parent's
//! descriptors, even those marked close-on-exec. An explicit unlock takes effect regardless of such
//! copies.

use std::fs::{File, TryLockError};
use std::io;

/// A guard that keeps a file locked until the guard is dropped.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    /// Tries to lock the file. Returns `None` if it is already locked.
    ///
    /// # Errors
    /// Fails if the file system cannot lock files.
    pub fn try_new(file: File) -> io::Result<Option<FileLock>> {
        match file.try_lock() {
            Ok(()) => Ok(Some(FileLock(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Returns the locked file.
    pub fn file(&self) -> &File {
        &self.0
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // If unlocking fails, the lock is still released when the last descriptor is closed.
        let _ = self.0.unlock();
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
        // A duplicate descriptor simulates a child process between fork and exec.
        let copy = lock.file().try_clone().unwrap();
        drop(lock);
        assert!(take().is_some());
        drop(copy);
    }
}
