//! Abstracts the log's file system operations, so that tests can inject failures and the simulator
//! can drop unsynced data.
//!
//! The log accesses its files only through these traits, and never writes to one file from two
//! threads. Creating and locking the directory are not covered, because they happen once, before
//! the log is opened.
//!
//! The abstraction costs one indirect call per system call.

use super::large_files;
pub(super) use paxos_ssh_interface::files::is_out_of_space;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

/// Only the node's user may read the log.
const FILE_MODE: u32 = 0o600;

/// A file system.
pub trait Storage: Send + Sync + 'static {
    /// Returns the names of all entries in the directory, in any order.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// Any I/O error.
    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>>;

    /// Creates an empty file for reading and writing; an existing file is truncated.
    ///
    /// # Errors
    /// Any I/O error.
    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>>;

    /// Renames a file. Only [`Storage::sync_directory`] makes that durable.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates a hard link.
    ///
    /// # Errors
    /// Any I/O error; not every file system has hard links.
    fn link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Removes a file. Only [`Storage::sync_directory`] makes that durable.
    ///
    /// # Errors
    /// Any I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the directory's entries durable.
    ///
    /// # Errors
    /// Any I/O error. As with [`Handle::sync`], the state on disk is then unknown.
    fn sync_directory(&self, directory: &Path) -> io::Result<()>;

    /// Renames a file within `directory`, and makes the new name durable.
    ///
    /// # Errors
    /// Any I/O error, together with whether the operation may be repeated.
    fn rename_durably(&self, directory: &Path, from: &Path, to: &Path) -> Result<(), RenameError> {
        self.rename(from, to).map_err(RenameError::of_rename)?;
        self.sync_directory(directory).map_err(RenameError::Uncertain)
    }

    /// Returns the free space for files in `directory`, or `None` if it is unknown.
    fn free_bytes(&self, _directory: &Path) -> Option<u64> {
        None
    }

    /// Returns a random seed for a new log file. The log fills each new file with a pattern derived
    /// from the seed, and later overwrites the pattern with records. If a record still contains
    /// part of the pattern, the record was only partly written. The seed must be unpredictable, so
    /// that a client cannot write a value that imitates the pattern.
    fn seed(&self) -> u64;
}

/// Why a file did not durably get its new name.
#[derive(Debug)]
pub enum RenameError {
    /// The file certainly has not been renamed, so the operation may be repeated.
    NotRenamed(io::Error),
    /// The device or the sync failed. After a crash, the file may have either name.
    Uncertain(io::Error),
}

impl RenameError {
    pub(super) fn of_rename(error: io::Error) -> RenameError {
        if is_missing(&error) || !is_damage(&error) {
            RenameError::NotRenamed(error)
        } else {
            RenameError::Uncertain(error)
        }
    }
}

impl From<RenameError> for io::Error {
    fn from((RenameError::NotRenamed(error) | RenameError::Uncertain(error)): RenameError) -> Self {
        error
    }
}

/// An open file.
pub trait Handle: Send + Sync {
    /// Returns the file's length in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn length(&self) -> io::Result<u64>;

    /// Preallocates the first `bytes` bytes of the file, extending it if necessary.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::StorageFull`] or [`io::ErrorKind::QuotaExceeded`] if there is not
    /// enough space.
    fn allocate(&self, bytes: u64) -> io::Result<()>;

    /// Fills the buffer from `offset` on.
    ///
    /// # Errors
    /// Any I/O error, and when the file ends before the buffer is full.
    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all of `bytes` at `offset`.
    ///
    /// # Errors
    /// Any I/O error; how much was written is then unknown.
    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes all data written to the file durable.
    ///
    /// # Errors
    /// Any I/O error. The data may then be lost even if a later call succeeds.
    fn sync(&self) -> io::Result<()>;

    /// Makes the next reads come from the disk instead of the page cache, where possible.
    fn drop_cache(&self) {}

    /// Returns the device and inode numbers, which distinguish the file from a copy with the same
    /// name. Returns `None` if they are unknown.
    fn identity(&self) -> Option<(u64, u64)> {
        None
    }
}

/// The real file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct Kernel;

impl Storage for Kernel {
    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        std::fs::read_dir(directory)?.map(|item| item.map(|item| item.file_name())).collect()
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        Ok(Box::new(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(FILE_MODE);
        Ok(Box::new(options.open(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        large_files::remove(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        File::open(directory)?.sync_all()
    }

    fn rename_durably(&self, directory: &Path, from: &Path, to: &Path) -> Result<(), RenameError> {
        // Open the directory first, so that only the sync itself can fail after the rename.
        let directory = File::open(directory).map_err(RenameError::NotRenamed)?;
        self.rename(from, to).map_err(RenameError::of_rename)?;
        directory.sync_all().map_err(RenameError::Uncertain)
    }

    fn free_bytes(&self, directory: &Path) -> Option<u64> {
        let found = rustix::fs::statvfs(directory).ok()?;
        Some(found.f_bavail.saturating_mul(found.f_frsize))
    }

    fn seed(&self) -> u64 {
        RandomState::new().build_hasher().finish()
    }
}

impl Handle for File {
    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let reserve = || rustix::fs::fallocate(self, FallocateFlags::empty(), 0, bytes);
        let is_unsupported = |errno| matches!(errno, Some(Errno::OPNOTSUPP | Errno::NOSYS));
        large_files::free_space_for(bytes);
        match retry_after_freeing(|| Ok(rustix::io::retry_on_intr(reserve)?)) {
            // Some file systems cannot preallocate. That is harmless: the log then fills each new
            // file by writing to it, so a full disk is still detected before the file is needed for
            // records.
            Err(error) if is_unsupported(Errno::from_io_error(&error)) => Ok(()),
            other => other,
        }
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        retry_after_freeing(|| self.write_all_at(bytes, offset))
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn identity(&self) -> Option<(u64, u64)> {
        self.metadata().ok().map(|it| (it.dev(), it.ino()))
    }

    fn drop_cache(&self) {
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(self, 0, None, rustix::fs::Advice::DontNeed);
    }
}

/// Runs `action`. If the disk is full, tries to free space, and then retries once. There may be
/// space to free because large files are normally deleted gradually in the background. This
/// function finishes those deletions immediately.
fn retry_after_freeing(action: impl Fn() -> io::Result<()>) -> io::Result<()> {
    match action() {
        Err(error) if is_out_of_space(&error) && large_files::free_all() => action(),
        other => other,
    }
}

/// Returns whether an error means that a file or one of its directories does not exist.
pub(super) fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Returns whether an error means that bytes are missing, or that the device has failed. Any other
/// error means that the process lacks something, such as a file descriptor, memory or a permission.
/// Such an error does not indicate damage, and a later attempt may succeed.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{
        ExecutableFileBusy, Interrupted, OutOfMemory, PermissionDenied, ReadOnlyFilesystem,
        ResourceBusy, WouldBlock,
    };
    let is_refused = matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem);
    let is_busy =
        matches!(error.kind(), ResourceBusy | ExecutableFileBusy | WouldBlock | Interrupted);
    let is_exhausted = error.kind() == OutOfMemory
        || is_out_of_space(error)
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS));
    !(is_refused || is_busy || is_exhausted)
}

/// Returns a hint for an I/O error at `path`. A lack of file descriptors, memory, permissions or
/// inodes has a specific hint, and all other errors get `usual`.
pub(crate) fn advice(error: &io::Error, path: &Path, usual: &'static str) -> &'static str {
    advice_by(error, || lacks_inodes(path), usual)
}

fn advice_by(
    error: &io::Error,
    lacks_inodes: impl Fn() -> bool,
    usual: &'static str,
) -> &'static str {
    match Errno::from_io_error(error) {
        Some(Errno::MFILE) => {
            "the process has reached its limit of open files: raise it (LimitNOFILE in the unit, \
             or `ulimit -n`)"
        }
        Some(Errno::NFILE) => "the host has reached its limit of open files: raise fs.file-max",
        Some(Errno::NOMEM | Errno::NOBUFS) => {
            "the host or the node's control group is out of memory: free some, or raise its limit"
        }
        Some(Errno::ACCESS | Errno::PERM) => {
            "make the node's account the owner of its data directory and all files in it, with \
             permission to read and write them"
        }
        Some(Errno::NOSPC) if lacks_inodes() => {
            "the file system has no free inodes (`df -i`): delete files on it"
        }
        _ => usual,
    }
}

/// Returns whether the file system of `path` has run out of inodes. `path` need not exist. The
/// result is `false` on file systems that allocate inodes dynamically.
pub(super) fn lacks_inodes(path: &Path) -> bool {
    let found = path.ancestors().find_map(|ancestor| rustix::fs::statvfs(ancestor).ok());
    found.is_some_and(|system| system.f_files > 0 && system.f_favail == 0)
}

#[cfg(test)]
mod tests {
    use super::{advice_by, lacks_inodes};
    use crate::disk::LogError;
    use crate::disk::snapshots::reader::SnapshotError;
    use rustix::io::Errno;

    #[test]
    fn too_many_open_files_are_no_fault_of_the_disk() {
        for (errno, is_of_disk) in [(Errno::MFILE, false), (Errno::NFILE, false), (Errno::IO, true)]
        {
            let log = LogError::Io { action: "open", path: "log".into(), source: errno.into() };
            let path = "store".into();
            let source = errno.into();
            let snapshot = SnapshotError::Io { action: "open", path, source };
            for text in [log.to_string(), snapshot.to_string()] {
                assert_eq!(text.contains("check the disk"), is_of_disk, "{text}");
                assert_eq!(text.contains("limit of open files: raise"), !is_of_disk, "{text}");
            }
        }
    }

    #[test]
    fn used_up_inodes_are_told_from_a_lack_of_space() {
        let advice = |errno: Errno, are_used_up| advice_by(&errno.into(), || are_used_up, "usual");
        assert!(advice(Errno::NOSPC, true).contains("no free inodes"));
        assert_eq!([advice(Errno::NOSPC, false), advice(Errno::IO, true)], ["usual"; 2]);
        assert!(!lacks_inodes("/proc/missing".as_ref()), "procfs has no inode limit");
    }
}
