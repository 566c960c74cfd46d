//! Writes a new backup to a file, a folder, a pipe or standard output.

use super::folder;
use super::read::{CheckedFile, check_open};
use super::unpack::{STDIO_PATH, is_backup, temporary};
use crate::output;
use paxos_ssh_interface::command::show::escape::harmless;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::files::file_lock::FileLock;
use paxos_ssh_interface::wire::error::{Code, Failure};
use rustix::fs::OFlags;
use rustix::io::Errno;
use serde_json::{Value, json};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, IsTerminal, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// How long to wait for a reader to open a named pipe. Scripts often start the reader and the
/// backup together, so the reader may not be ready yet.
const READER_WAIT: Duration = Duration::from_secs(5);

/// The destination of a backup. It is not modified until the backup is complete.
pub(crate) struct Destination {
    path: PathBuf,
    /// The temporary file that holds the backup while it is downloaded and verified.
    pub(crate) part: File,
    delivery: Delivery,
}

enum Delivery {
    /// The temporary file at `part` is renamed to the destination path.
    Rename { part: PathBuf, _lock: Option<FileLock>, keep: Option<u64> },
    /// The temporary file is copied to the stream `to`.
    Stream { to: File, is_stdout: bool },
}

/// The report about a backup that has reached its destination.
pub(crate) struct Saved {
    pub(crate) text: String,
    pub(crate) json: Value,
    /// Whether the backup was written to standard output. If so, the report must be printed
    /// elsewhere.
    pub(crate) took_stdout: bool,
    /// Whether the backup is known to be stored in a file. False if it was written to a pipe,
    /// because the process that reads the pipe might discard the data.
    pub(crate) is_stored: bool,
}

impl Saved {
    /// Returns the report in the given output format.
    pub(crate) fn rendered(&self, format: Format) -> String {
        match format {
            Format::Json => format!("{}\n", self.json),
            Format::Table => harmless(&self.text),
        }
    }

    /// Prints the report to standard error, for use when the backup went to standard output.
    pub(crate) fn report_to_stderr(&self, format: Format) {
        if !is_stderr_stdout() {
            output::stderr(self.rendered(format).as_bytes());
        }
    }
}

fn refused(path: &Path, why: &str, hint: &str) -> Failure {
    Failure::usage(format!("cannot write a backup to {}: {why}", path.display()), hint)
}

fn write_error(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| {
        let message = format!("cannot write {}: {error}", path.display());
        let hint = match error.kind() {
            io::ErrorKind::BrokenPipe => "check the command that reads the backup",
            _ => "choose a writable folder with enough space for the backup",
        };
        Failure::new(Code::Internal, message, hint)
    }
}

fn is_same(one: &fs::Metadata, other: &fs::Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

fn metadata_of(stream: impl AsFd) -> io::Result<fs::Metadata> {
    File::from(stream.as_fd().try_clone_to_owned()?).metadata()
}

/// Returns whether standard error and standard output are the same file, as after `2>&1`. In that
/// case, any message would corrupt the backup.
fn is_stderr_stdout() -> bool {
    let both = metadata_of(io::stdout()).and_then(|out| Ok((out, metadata_of(io::stderr())?)));
    both.is_ok_and(|(out, error)| is_same(&out, &error))
}

/// Returns whether `path` is an existing folder or ends with a slash.
pub(crate) fn is_folder(path: &Path) -> bool {
    path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/")
}

/// Opens standard output for writing a backup. If it is redirected to a file, makes the file
/// readable only by its owner.
pub(crate) fn private_stdout() -> Result<File, Failure> {
    let path = Path::new("standard output");
    let stdout = io::stdout().as_fd().try_clone_to_owned().map_err(write_error(path))?;
    let stdout = File::from(stdout);
    if stdout.is_terminal() {
        return Err(refused(path, "it is a terminal", "redirect it, or specify a file"));
    }
    if stdout.metadata().is_ok_and(|found| found.is_file() && found.len() > 0) {
        let hint = "redirect it with >, not with >>";
        return Err(refused(path, "it is redirected to a non-empty file", hint));
    }
    output::make_stdout_private()?;
    Ok(stdout)
}

/// Fails if everybody can read the file, as on a file system that ignores modes.
fn must_be_private(path: &Path, file: &File) -> Result<(), Failure> {
    if file.metadata().map_err(write_error(path))?.mode() & 0o004 == 0 {
        return Ok(());
    }
    let hint = "mount it with file_mode=0600, or write through a pipe: - | cat > FILE";
    Err(refused(path, "everybody can read the files there", hint))
}

fn warn_of_suffix(path: &Path) {
    if path.extension().is_some_and(|it| ["gz", "zst", "xz", "bz2", "lz4"].iter().any(|s| it == *s))
    {
        output::stderr(b"warning: the backup is not compressed; to compress it, use: - | gzip\n");
    }
}

impl Destination {
    /// Prepares to write a backup to `path`. If `path` is a folder, `keep` is the number of backups
    /// to retain in it.
    pub(crate) fn open(path: &Path, keep: Option<u64>) -> Result<Destination, Failure> {
        if is_folder(path) {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path)
                .map_err(write_error(path))?;
            // All backups to this folder use the same name for their temporary file. If a backup is
            // killed, the next backup therefore finds the leftover file and removes it.
            let part = path.join("paxos.snapshot.part");
            return Destination::file(path.join(folder::name_at(SystemTime::now())), part, keep);
        }
        if keep.is_some() {
            return Err(refused(path, "--keep requires a folder", "end the folder's name with /"));
        }

        let found = fs::metadata(path);
        let is_stdout =
            |found: &fs::Metadata| metadata_of(io::stdout()).is_ok_and(|out| is_same(found, &out));
        let is_device =
            |found: fs::Metadata| found.file_type().is_char_device() && !io::stdout().is_terminal();
        let takes_stdout = path == Path::new(STDIO_PATH) || found.as_ref().is_ok_and(is_stdout);
        if takes_stdout && metadata_of(io::stdout()).is_ok_and(is_device) {
            return Err(refused(path, "standard output is a device", "specify a file or a pipe"));
        }

        let stream = |to, is_stdout| {
            let delivery = Delivery::Stream { to, is_stdout };
            Ok(Destination { path: path.to_owned(), part: temporary()?, delivery })
        };
        let path = match found {
            _ if takes_stdout => return stream(private_stdout()?, true),
            Ok(found) if found.file_type().is_fifo() => return stream(open_pipe(path)?, false),
            Ok(found) if !found.is_file() => {
                return Err(refused(
                    path,
                    "it is a device or a socket",
                    "specify a file or a pipe",
                ));
            }
            // Keep the symlink and replace its target.
            Ok(_) if path.is_symlink() => path.canonicalize().map_err(write_error(path))?,
            Err(_) if path.is_symlink() => {
                let hint = "mount the link's target, or remove the link";
                return Err(refused(path, "it is a link to a missing file", hint));
            }
            _ => path.to_owned(),
        };
        let part = path.with_added_extension("part");
        Destination::file(path, part, None)
    }

    fn file(path: PathBuf, part: PathBuf, keep: Option<u64>) -> Result<Destination, Failure> {
        must_be_replaceable(&path)?;
        let (file, _lock) = create_locked(&part)?;
        let delivery = Delivery::Rename { part, _lock, keep };
        let destination = Destination { path, part: file, delivery };
        must_be_private(&destination.path, &destination.part)?;
        Ok(destination)
    }

    /// Returns the path that error messages show for [`Destination::part`].
    pub(crate) fn part_name(&self) -> PathBuf {
        match &self.delivery {
            Delivery::Rename { part, .. } => part.clone(),
            Delivery::Stream { .. } => std::env::temp_dir().join("(temporary file)"),
        }
    }

    /// Verifies the backup that was downloaded from `node`, and moves it to the destination.
    pub(crate) fn finish(mut self, node: &str) -> Result<Saved, Failure> {
        let mut checked = check_open(&self.part_name(), &self.part)?;
        checked.taken.get_or_insert_with(SystemTime::now);
        let path = self.path.clone();
        let mut json = checked.to_json();
        let mut text = format!("{} contains all data from {node}\n", path.display());
        text.push_str(&checked.to_text());
        json["ok"] = json!(true);
        json["node"] = json!(node);
        json["file"] = json!(path.to_string_lossy());

        let took_stdout = matches!(self.delivery, Delivery::Stream { is_stdout: true, .. });
        let mut is_stored = true;
        match &mut self.delivery {
            Delivery::Stream { to, .. } => {
                is_stored = copy_to_stream(&mut self.part, to).map_err(write_error(&path))?;
            }
            Delivery::Rename { part, keep, .. } => {
                if let Some((aside, why)) =
                    set_aside(&path, &checked).map_err(write_error(&path))?
                {
                    let kept = format!(
                        "the older backup {why}, so it was renamed to {}\n",
                        aside.display()
                    );
                    output::stderr(format!("warning: {}", harmless(&kept)).as_bytes());
                    json["kept"] = json!(aside.to_string_lossy());
                }
                rename(part, &path).map_err(write_error(&path))?;
                warn_of_suffix(&path);
                let pruned = keep.map(|keep| folder::prune(&path, &checked.report, keep));
                for old in pruned.transpose().map_err(prune_error(&path))?.unwrap_or_default() {
                    text.push_str(&format!("deleted {}\n", old.display()));
                }
            }
        }
        Ok(Saved { text, json, took_stdout, is_stored })
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        if let Delivery::Rename { part, .. } = &self.delivery
            && is_at_path(&self.part, part)
        {
            // Ignore a cleanup error, because the error that aborted the backup matters more.
            let _ = fs::remove_file(part);
        }
    }
}

fn is_at_path(file: &File, path: &Path) -> bool {
    let both = file.metadata().and_then(|open| Ok((open, fs::symlink_metadata(path)?)));
    both.is_ok_and(|(open, named)| is_same(&open, &named))
}

fn prune_error(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| {
        let message = format!("saved {}, but cannot delete older backups: {error}", path.display());
        Failure::new(Code::Internal, message, "check the owner and the mode of its folder")
    }
}

/// Opens a named pipe for writing. Waits at most `READER_WAIT` for a reader.
fn open_pipe(path: &Path) -> Result<File, Failure> {
    let open = || {
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        match OpenOptions::new().write(true).custom_flags(flags).open(path) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NXIO) => Ok(None),
            opened => opened.map(Some),
        }
    };
    let pipe = paxos_ssh_controller::host::wait::poll_until(READER_WAIT, READER_WAIT / 100, open);
    let pipe = pipe.map_err(write_error(path))?;
    let pipe =
        pipe.ok_or_else(|| refused(path, "the pipe has no reader", "start the reader first"))?;
    rustix::fs::fcntl_setfl(&pipe, OFlags::empty()).map_err(|e| write_error(path)(e.into()))?;
    Ok(pipe)
}

/// Copies the backup to `to`, and returns whether `to` is a regular file.
fn copy_to_stream(backup: &mut File, to: &mut File) -> io::Result<bool> {
    backup.rewind()?;
    io::copy(backup, to)?;
    if to.metadata()?.is_file() { to.sync_all().map(|()| true) } else { Ok(false) }
}

/// Succeeds only if `path` does not exist, is an empty file, or holds a backup. A user who mixes up
/// the arguments therefore cannot overwrite another file, such as the inventory.
fn must_be_replaceable(path: &Path) -> Result<(), Failure> {
    let is_replaceable = fs::metadata(path).and_then(|found| {
        Ok(found.is_file() && (found.len() == 0 || is_backup(&File::open(path)?)))
    });
    let why = match is_replaceable {
        Ok(true) => return Ok(()),
        Ok(false) => "the existing file is compressed or is not a backup".to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => error.to_string(),
    };
    let message = format!("{} cannot be replaced by a backup: {why}", path.display());
    Err(Failure::usage(message, "give a file that does not exist, or an older backup"))
}

/// Creates and locks the temporary file. The lock is needed because a timer may start a backup
/// before the previous backup has finished.
///
/// A leftover file is deleted instead of reused, because it may have a different owner or mode, or
/// be a symlink.
fn create_locked(part: &Path) -> Result<(File, Option<FileLock>), Failure> {
    let busy = || {
        let message = format!("another backup is being written to {}", part.display());
        Failure::new(Code::Busy, message, "wait for it to finish, or choose another file")
    };
    let lock = |file: io::Result<File>| match FileLock::try_new(file.map_err(write_error(part))?) {
        Ok(None) => Err(busy()),
        // Not every file system can lock files.
        lock => Ok(lock.ok().flatten()),
    };

    // Holds the lock on a leftover file until this function returns.
    let mut _leftover_lock = None;
    if let Ok(found) = fs::symlink_metadata(part) {
        if !found.is_symlink() {
            must_be_replaceable(part)?;
            // NFS locks only files that are open for writing.
            let file = OpenOptions::new().write(true).open(part);
            _leftover_lock = lock(file.or_else(|_| File::open(part)))?;
        }
        fs::remove_file(part).map_err(write_error(part))?;
    }

    let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(part);
    let file = file.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => busy(),
        _ => write_error(part)(error),
    })?;
    let lock = lock(file.try_clone())?;
    // Check that the path still refers to our file. The file was unlocked for a moment after we
    // created it, so a concurrent backup may have mistaken it for a leftover and deleted it.
    if is_at_path(&file, part) { Ok((file, lock)) } else { Err(busy()) }
}

/// Protects the existing backup at `path` from being overwritten, if it may contain data that the
/// new backup lacks. In that case, renames the existing file, and returns its new path and the
/// reason for keeping it.
fn set_aside(path: &Path, new: &CheckedFile) -> io::Result<Option<(PathBuf, &'static str)>> {
    let Ok(file) = File::open(path) else { return Ok(None) };
    let (why, tag) = match check_open(path, &file).map(|old| old.report) {
        Ok(old) if old.cluster_id != new.report.cluster_id => {
            ("is from another cluster", format!("{:.8}-{}", old.cluster_id, old.slot))
        }
        Ok(old) if old.revision > new.report.revision => {
            ("has newer writes", format!("{:.8}-{}", old.cluster_id, old.slot))
        }
        Err(failure) if failure.code == Code::BadSettings => {
            ("was written by a newer version", format!("newer-{}", file.metadata()?.mtime()))
        }
        // The existing backup is older or damaged, so it can be overwritten.
        _ => return Ok(None),
    };
    let aside = path.with_added_extension(tag);
    fs::rename(path, &aside)?;
    Ok(Some((aside, why)))
}

/// Renames `part` to `path` and syncs the directory.
fn rename(part: &Path, path: &Path) -> io::Result<()> {
    fs::rename(part, path)?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}
