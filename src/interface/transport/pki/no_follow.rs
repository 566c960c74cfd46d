//! Safe file access in a directory that a less privileged account can write to.
//!
//! The controller's helper process on a host runs as root, but a node's directory belongs to the
//! node's account. An attacker who controls the node can change the directory while root works in
//! it. A symlink could redirect root to another file, and a FIFO could block the helper. Root could
//! also be tricked into making the node's account the owner of another user's file.
//!
//! The directory is therefore opened once, and each entry is opened relative to that descriptor
//! with a single path component. Symlinks are not followed, and only regular files are read, up to
//! a size limit. Each write creates a new file and sets its owner before renaming it into place.
//!
//! Invariant: nothing outside the directory is read, written or given a new owner, regardless of
//! concurrent changes to the directory's entries.
//!
//! This module does not protect the path that leads to the directory. If the node's account can
//! write to the parent directory, it can replace the whole directory with another one that it owns.

use rand::Rng as _;
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The size limit for files that are read into memory. Legitimate files are much smaller.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Flags that open a file without following a symlink or blocking on a FIFO.
const PLAIN: OFlags =
    OFlags::NOFOLLOW.union(OFlags::NONBLOCK).union(OFlags::NOCTTY).union(OFlags::CLOEXEC);

/// The numeric ids of an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Account {
    /// The user ID.
    pub user: u32,
    /// The group ID.
    pub group: u32,
}

/// An open directory to which file operations are confined.
#[derive(Debug)]
pub struct Confined {
    directory: OwnedFd,
    /// The path, for messages.
    path: PathBuf,
    /// The owner for new files and directories. `None` means the account of this process.
    owner: Option<Account>,
}

impl Confined {
    /// Opens a directory without following a symlink.
    ///
    /// # Errors
    /// Fails if `path` is missing, is a symlink, or is not a directory.
    pub fn open(path: &Path) -> io::Result<Confined> {
        Confined::at(fs::CWD, path, path.to_owned(), OFlags::NOFOLLOW)
    }

    /// Opens a directory, following symlinks. Use this only for a path that the current user
    /// created.
    ///
    /// # Errors
    /// Fails if `path` is missing or is not a directory.
    pub fn open_own(path: &Path) -> io::Result<Confined> {
        Confined::at(fs::CWD, path, path.to_owned(), OFlags::empty())
    }

    /// Opens the directory `name` relative to `from`. `links` is `NOFOLLOW` or empty.
    fn at(from: impl AsFd, name: &Path, path: PathBuf, links: OFlags) -> io::Result<Confined> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | links;
        let directory = fs::openat(from.as_fd(), name, flags, Mode::empty()).map_err(|error| {
            // With `O_DIRECTORY`, the kernel reports a link as "not a directory".
            let is_link = || {
                let found = fs::statat(from.as_fd(), name, AtFlags::SYMLINK_NOFOLLOW);
                found.is_ok_and(|found| kind(&found) == FileType::Symlink)
            };
            match error {
                Errno::NOTDIR | Errno::LOOP if is_link() => symlink_error(),
                error => error.into(),
            }
        })?;
        Ok(Confined { directory, path, owner: None })
    }

    /// Sets the account that owns new files and directories.
    pub fn owned_by(self, owner: Option<Account>) -> Confined {
        Confined { owner, ..self }
    }

    /// Returns the owner for new files, or `None` for the account of this process.
    pub fn owner(&self) -> Option<Account> {
        self.owner
    }

    /// Returns the path, for use in messages.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a path that refers to the open directory even if it has been renamed or replaced.
    ///
    /// macOS has no such paths, so the original path is returned there. This is safe because on
    /// macOS a node always runs as the user who deploys it. Replacing the directory would give an
    /// attacker no additional privileges.
    pub fn held_path(&self) -> PathBuf {
        if !cfg!(target_os = "linux") {
            return self.path.clone();
        }
        PathBuf::from(format!("/proc/self/fd/{}", self.directory.as_raw_fd()))
    }

    /// Makes `account` the owner of the directory.
    ///
    /// # Errors
    /// Fails if the directory belongs to another user and is not empty.
    pub fn take(&self, account: Account) -> io::Result<()> {
        if fs::fstat(&self.directory)?.st_uid == account.user {
            return Ok(());
        }
        if !self.names()?.is_empty() {
            return Err(io::Error::other("it belongs to another user and is not empty"));
        }
        fs::fchmod(&self.directory, Mode::RWXU)?;
        chown(&self.directory, account)
    }

    /// Lists the names of the directory's entries.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn names(&self) -> io::Result<Vec<PathBuf>> {
        let entries = std::fs::read_dir(self.held_path())?;
        entries.map(|entry| Ok(entry?.file_name().into())).collect()
    }

    /// Opens a subdirectory.
    ///
    /// # Errors
    /// Fails if the entry is missing, is a symlink, or is not a directory.
    pub fn folder(&self, name: &str) -> io::Result<Confined> {
        let opened =
            Confined::at(&self.directory, component(name)?, self.path.join(name), OFlags::NOFOLLOW);
        Ok(opened?.owned_by(self.owner))
    }

    /// Like [`Confined::folder`], but creates a missing directory with mode 0700.
    ///
    /// # Errors
    /// Fails if the entry is a symlink, is not a directory, belongs to another user, or cannot be
    /// created.
    pub fn make_folder(&self, name: &str) -> io::Result<Confined> {
        match fs::mkdirat(&self.directory, component(name)?, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        let folder = self.folder(name)?;
        if let Some(owner) = self.owner {
            folder.take(owner)?;
        }
        Ok(folder)
    }

    /// Returns whether an entry called `name` exists. A dangling symlink counts as existing.
    ///
    /// # Errors
    /// Fails if the entry cannot be examined.
    pub fn has(&self, name: &str) -> io::Result<bool> {
        match fs::statat(&self.directory, component(name)?, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(_) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens a regular file for reading.
    ///
    /// # Errors
    /// Fails if the entry is missing or is not a regular file.
    pub fn file(&self, name: &str) -> io::Result<File> {
        self.open_regular(name, OFlags::RDONLY)
    }

    /// Returns the contents and the permission bits of a small file.
    ///
    /// # Errors
    /// Fails like [`Confined::file`], and also if the file is too large.
    pub fn read(&self, name: &str) -> io::Result<(Vec<u8>, u32)> {
        let file = self.file(name)?;
        let mode = file.metadata()?.mode() & 0o7777;
        let mut bytes = Vec::new();
        // Limit the read itself, because the file may grow while it is being read.
        if file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
            let message =
                format!("it is larger than {FILE_BYTES_MAX} bytes, so paxos did not write it");
            Err(io::Error::new(io::ErrorKind::FileTooLarge, message))
        } else {
            Ok((bytes, mode & 0o777))
        }
    }

    /// Like [`Confined::read`], but returns `None` if the file does not exist.
    ///
    /// # Errors
    /// Returns any other error of [`Confined::read`].
    pub fn read_optional(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match self.read(name) {
            Ok((bytes, _mode)) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates a new file.
    ///
    /// # Errors
    /// Fails if `name` already exists, even as a symlink, or if the file cannot be created.
    pub fn create(&self, name: &str, mode: u32) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | PLAIN;
        let mode = Mode::from_raw_mode(mode as fs::RawMode);
        Ok(File::from(fs::openat(&self.directory, component(name)?, flags, mode)?))
    }

    /// Writes a file atomically: writes and syncs a temporary file, sets its owner, renames it, and
    /// syncs the directory. An existing symlink is replaced, not followed.
    ///
    /// # Errors
    /// Fails if the file cannot be written, in which case the old contents remain.
    pub fn write(&self, name: &str, bytes: &[u8], mode: u32) -> io::Result<()> {
        // Use a random name, so that two writers never share a temporary file.
        let temporary = format!(".{name}.{:016x}", rand::rng().next_u64());
        let mut file = self.create(&temporary, mode)?;
        let mut attempt = || -> io::Result<()> {
            file.write_all(bytes)?;
            if let Some(owner) = self.owner {
                chown(&file, owner)?;
            }
            file.sync_data()?;
            self.rename(&temporary, name)
        };
        attempt().inspect_err(|_| {
            // The cleanup is best effort. The write error is the one to report.
            let _ = self.remove(&temporary);
        })
    }

    /// Opens a regular file for appending, and creates it if it is missing.
    ///
    /// # Errors Fails if the entry is not a regular file. If an owner was set with `owned_by`, also
    /// fails if the file belongs to another user or has a second hard link. A hard link could lead
    /// to a file that the account is not allowed to access.
    pub fn append(&self, name: &str) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::APPEND;
        let file = match self.open_regular(name, flags) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.write(name, b"", 0o600)?;
                self.open_regular(name, flags)?
            }
            opened => opened?,
        };
        let found = fs::fstat(&file)?;
        match self.owner {
            Some(owner) if found.st_uid != owner.user || found.st_nlink != 1 => {
                Err(io::Error::other("the file belongs to another user; remove it"))
            }
            _ => Ok(file),
        }
    }

    /// Returns a path to the socket `name` without following a symlink. The path is valid as long
    /// as the returned descriptor stays open.
    ///
    /// # Errors
    /// Fails if the entry is missing or is not a socket.
    #[cfg(target_os = "linux")]
    pub fn socket(&self, name: &str) -> io::Result<(PathBuf, OwnedFd)> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let socket = fs::openat(&self.directory, component(name)?, flags, Mode::empty())?;
        match kind(&fs::fstat(&socket)?) {
            FileType::Socket => {
                Ok((PathBuf::from(format!("/proc/self/fd/{}", socket.as_raw_fd())), socket))
            }
            other => Err(wrong_file_type(other)),
        }
    }

    /// Returns the path of the socket `name`, after checking that it is not currently a symlink.
    ///
    /// # Errors
    /// Fails if the entry is missing or is not a socket.
    #[cfg(not(target_os = "linux"))]
    pub fn socket(&self, name: &str) -> io::Result<(PathBuf, OwnedFd)> {
        match kind(&fs::statat(&self.directory, component(name)?, AtFlags::SYMLINK_NOFOLLOW)?) {
            FileType::Socket => Ok((self.path.join(name), self.directory.try_clone()?)),
            other => Err(wrong_file_type(other)),
        }
    }

    /// Renames an entry, and syncs the directory so that the rename survives a power cut.
    ///
    /// # Errors
    /// Fails if the rename or the sync fails.
    pub fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::renameat(&self.directory, component(from)?, &self.directory, component(to)?)?;
        self.sync()
    }

    /// Syncs the directory, so that its entries survive a power cut.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn sync(&self) -> io::Result<()> {
        Ok(fs::fsync(&self.directory)?)
    }

    /// Removes a file. For a symlink, removes the link and not its target. A missing file is not an
    /// error.
    ///
    /// # Errors
    /// Fails if the entry cannot be removed.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        match fs::unlinkat(&self.directory, component(name)?, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn open_regular(&self, name: &str, how: OFlags) -> io::Result<File> {
        let opened = fs::openat(&self.directory, component(name)?, how | PLAIN, Mode::empty());
        let file = match opened {
            Ok(file) => File::from(file),
            Err(Errno::LOOP) => return Err(symlink_error()),
            // The entry is a socket or a FIFO without a reader, neither of which can be opened.
            Err(Errno::NXIO) => return Err(wrong_file_type(FileType::Unknown)),
            Err(error) => return Err(error.into()),
        };
        match kind(&fs::fstat(&file)?) {
            FileType::RegularFile => Ok(file),
            other => Err(wrong_file_type(other)),
        }
    }
}

/// Reads a small regular file, without following a symlink in the last path component.
///
/// # Errors
/// See [`Confined::read`].
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let (directory, name) = split(path)?;
    Confined::open_own(directory)?.read(name).map(|(bytes, _mode)| bytes)
}

/// Splits a path into its parent directory and its file name.
///
/// # Errors
/// Fails if either part is missing.
pub fn split(path: &Path) -> io::Result<(&Path, &str)> {
    let parts = path.parent().zip(path.file_name().and_then(|name| name.to_str()));
    parts.ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

/// Checks that `name` is a single path component.
fn component(name: &str) -> io::Result<&Path> {
    if name.is_empty() || name.contains('/') || name == ".." || name == "." {
        Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid file name {name:?}")))
    } else {
        Ok(Path::new(name))
    }
}

fn kind(found: &fs::Stat) -> FileType {
    FileType::from_raw_mode(found.st_mode)
}

fn chown(file: impl AsFd, account: Account) -> io::Result<()> {
    std::os::unix::fs::fchown(file, Some(account.user), Some(account.group))
}

fn symlink_error() -> io::Error {
    wrong_file_type(FileType::Symlink)
}

fn wrong_file_type(found: FileType) -> io::Error {
    let what = match found {
        FileType::Symlink => "a link",
        FileType::Directory => "a directory",
        FileType::Fifo => "a pipe",
        FileType::RegularFile => "a file",
        _ => "a pipe, a socket or a device",
    };
    io::Error::other(format!("it is {what}, which paxos never creates here; remove it"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs as std_fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
    use std::os::unix::net::{UnixListener, UnixStream};

    /// Returns another user's account if the tests run as root, and the current account otherwise.
    fn account(folder: &Path) -> Account {
        let own = std_fs::metadata(folder).unwrap();
        if rustix::process::geteuid().is_root() {
            Account { user: 4_242, group: 4_242 }
        } else {
            Account { user: own.uid(), group: own.gid() }
        }
    }

    #[test]
    fn a_written_file_belongs_to_the_owner_and_replaces_a_link() {
        let folder = tempfile::tempdir().unwrap();
        let account = account(folder.path());
        let secret = folder.path().join("secret");
        let inside = folder.path().join("in");
        std_fs::write(&secret, "s").unwrap();
        std_fs::create_dir(&inside).unwrap();
        let directory = Confined::open(&inside).unwrap();
        directory.take(account).unwrap();
        symlink(&secret, inside.join("people")).unwrap();
        let directory = directory.owned_by(Some(account));
        directory.write("people", b"p", 0o640).unwrap();
        directory.write("people", b"q", 0o640).unwrap();
        let found = std_fs::symlink_metadata(inside.join("people")).unwrap();
        assert!(found.is_file());
        assert_eq!((found.uid(), found.gid()), (account.user, account.group));
        assert_eq!(found.permissions().mode() & 0o137, 0);
        assert_eq!(directory.read("people").unwrap().0, b"q");
        assert_eq!(std_fs::read(&secret).unwrap(), b"s");
        let keys = directory.make_folder("keys").unwrap();
        keys.write("k", b"", 0o600).unwrap();
        for path in [inside.join("keys"), inside.join("keys/k"), inside.clone()] {
            assert_eq!(std_fs::metadata(&path).unwrap().uid(), account.user, "{}", path.display());
        }
        assert_eq!(directory.names().unwrap().len(), 2, "nothing half-written is left");
    }

    #[test]
    fn only_plain_files_with_single_names_are_opened() {
        let folder = tempfile::tempdir().unwrap();
        let directory = Confined::open(folder.path()).unwrap();
        let own = Mode::RUSR | Mode::WUSR;
        let fifo = FileType::Fifo;
        fs::mknodat(&directory.directory, "pipe", fifo, own, 0).unwrap();
        symlink("/etc/passwd", folder.path().join("link")).unwrap();
        std_fs::create_dir(folder.path().join("folder")).unwrap();
        let large = File::create(folder.path().join("large")).unwrap();
        large.set_len(FILE_BYTES_MAX + 1).unwrap();
        for name in ["pipe", "link", "folder", "large", "", ".", "..", "/etc/passwd", "folder/x"] {
            directory.read(name).unwrap_err();
        }
        for name in ["pipe", "link", "folder"] {
            directory.append(name).unwrap_err();
            directory.socket(name).unwrap_err();
        }
        for name in ["pipe", "link", "large"] {
            directory.folder(name).unwrap_err();
            directory.make_folder(name).unwrap_err();
        }
        assert!(directory.read("link").unwrap_err().to_string().contains("is a link"));
        assert!(Confined::open(&folder.path().join("link")).is_err());
        assert_eq!(directory.read_optional("missing").unwrap(), None);
    }

    #[test]
    fn a_hard_linked_file_is_not_written_for_its_owner() {
        let folder = tempfile::tempdir().unwrap();
        let account = account(folder.path());
        let directory = Confined::open(folder.path()).unwrap().owned_by(Some(account));
        directory.append("log").unwrap().write_all(b"1").unwrap();
        directory.append("log").unwrap().write_all(b"2").unwrap();
        assert_eq!(directory.read("log").unwrap().0, b"12");
        std_fs::hard_link(folder.path().join("log"), folder.path().join("other")).unwrap();
        directory.append("log").unwrap_err();
        if account.user == 4_242 {
            std_fs::write(folder.path().join("roots"), "").unwrap();
            directory.append("roots").unwrap_err();
            let roots = folder.path().join("a");
            std_fs::create_dir(&roots).unwrap();
            std_fs::write(roots.join("b"), "").unwrap();
            directory.make_folder("a").unwrap_err();
        }
    }

    #[test]
    fn a_swapped_directory_stays_the_one_that_was_opened() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        std_fs::create_dir(path("in")).unwrap();
        std_fs::create_dir(path("elsewhere")).unwrap();
        let directory = Confined::open(&path("in")).unwrap();
        std_fs::rename(path("in"), path("moved")).unwrap();
        symlink(path("elsewhere"), path("in")).unwrap();
        directory.write("x", b"", 0o600).unwrap();
        directory.make_folder("keys").unwrap().write("y", b"", 0o600).unwrap();
        assert_eq!(std_fs::read_dir(path("elsewhere")).unwrap().count(), 0);
        assert!(path("moved/keys/y").exists());
    }

    #[test]
    fn a_socket_is_checked_by_its_file_type() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("paxos.sock");
        let _listener = UnixListener::bind(&path).unwrap();
        symlink(&path, folder.path().join("link")).unwrap();
        let directory = Confined::open(folder.path()).unwrap();
        directory.socket("link").unwrap_err();
        let (by, _held) = directory.socket("paxos.sock").unwrap();
        UnixStream::connect(by).unwrap();
    }
}
