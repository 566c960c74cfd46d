//! Rotates the process's log file, and reopens it after an external tool such as logrotate has
//! rotated it.
//!
//! `paxos-ctl` starts nodes and sidecars with standard output and standard error redirected to a
//! file. When the file reaches its size limit, it is renamed to `NAME.1` and a new file is created.
//! Both file descriptors are then redirected with `dup2`, so that panic messages also go to the new
//! file.

use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The log file in a node's data directory.
pub const NODE_LOG: &str = "paxos.log";

/// The log file in the working directory of a sidecar (a proxy that runs next to an application).
/// The file is not used under systemd.
pub const SIDECAR_LOG: &str = "sidecar.log";

/// The size at which a sidecar's log file is rotated (about 40,000 lines). The limit is small
/// because the file may be on a memory-backed file system.
pub const SIDECAR_BYTES_MAX: u64 = 8 << 20;

/// How many rotated files are kept.
const KEPT: usize = 3;

/// Returns the names of a log's rotated files, newest first.
pub fn rotated_names(name: &str) -> [String; KEPT] {
    std::array::from_fn(|index| format!("{name}.{}", index + 1))
}

/// Returns the path of the current log file followed by the paths of its rotated files, newest
/// first.
pub fn newest_first(path: &Path) -> Vec<PathBuf> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let rotated = rotated_names(&name).map(|name| path.with_file_name(name));
    std::iter::once(path.to_owned()).chain(rotated).collect()
}

/// Reads at most `bytes_max` bytes from the end of a log, starting at a line boundary. `files` are
/// the current log file and its rotated files, newest first. Returns the text, and the offset in
/// the current file at which the text ends.
pub fn read_end(files: impl Iterator<Item = File>, bytes_max: u64) -> io::Result<(Vec<u8>, u64)> {
    let mut text = Vec::new();
    let mut first_end = None;
    for mut file in files {
        let budget = bytes_max.saturating_sub(text.len() as u64);
        let start = file.metadata()?.len().saturating_sub(budget);
        file.seek(SeekFrom::Start(start))?;
        let mut older = Vec::new();
        // Limit the read, because the file may still be growing.
        file.take(budget).read_to_end(&mut older)?;
        // Keep an unfinished last line of a rotated file apart from the next file's first line.
        if first_end.is_some() && older.last().is_some_and(|byte| *byte != b'\n') {
            older.push(b'\n');
        }
        first_end.get_or_insert(start + older.len() as u64);
        // The read probably began in the middle of a line, so drop that line.
        if start > 0 {
            let newline = older.iter().position(|byte| *byte == b'\n');
            older.drain(..newline.map_or(older.len(), |at| at + 1));
        }
        older.append(&mut text);
        text = older;
        if start > 0 {
            break;
        }
    }
    Ok((text, first_end.unwrap_or_default()))
}

/// The file to which this process's standard error is redirected.
#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    file: File,
    /// Redirects the process's output to a file. Tests replace this function.
    redirect: fn(&File) -> io::Result<()>,
}

impl LogFile {
    /// Returns the log file at `path`, or `None` if standard error goes elsewhere (a terminal, a
    /// pipe, the journal or another file).
    pub fn at(path: &Path) -> Option<LogFile> {
        let file = File::from(io::stderr().as_fd().try_clone_to_owned().ok()?);
        // Do not follow symlinks: rotation would rename only the link, and its target would keep
        // growing.
        let named = path.symlink_metadata().ok()?;
        let open = file.metadata().ok()?;
        let is_ours = named.is_file() && is_same(&named, &open);
        is_ours.then(|| LogFile { path: path.to_owned(), file, redirect: redirect_output })
    }

    /// Reopens the path if another process has renamed or removed the file. If reopening fails,
    /// output continues to go to the old file.
    pub fn reopen_if_moved(&mut self) {
        let both = self.path.metadata().ok().zip(self.file.metadata().ok());
        if !both.is_some_and(|(named, open)| is_same(&named, &open)) {
            // The next call tries again.
            let _ = self.reopen();
        }
    }

    /// Rotates the file if appending `bytes` bytes would make it larger than `bytes_max`.
    pub fn rotate_if_needed(&mut self, bytes: u64, bytes_max: u64) {
        self.reopen_if_moved();
        // Query the size every time, because other writers append to the file and logrotate may
        // truncate it.
        let length = self.file.metadata().map_or(0, |open| open.len());
        if length > 0 && length + bytes > bytes_max && self.rotate().is_err() {
            // Rotation failed, so empty the file. Losing old log lines is better than filling the
            // node's data disk.
            let _ = self.file.set_len(0);
        }
    }

    fn rotate(&mut self) -> io::Result<()> {
        for pair in newest_first(&self.path).windows(2).rev() {
            match fs::rename(&pair[0], &pair[1]) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        self.reopen()
    }

    fn reopen(&mut self) -> io::Result<()> {
        let file = File::options().append(true).create(true).mode(0o600).open(&self.path)?;
        (self.redirect)(&file)?;
        self.file = file;
        Ok(())
    }
}

fn is_same(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

fn redirect_output(file: &File) -> io::Result<()> {
    rustix::stdio::dup2_stderr(file)?;
    Ok(rustix::stdio::dup2_stdout(file)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    /// A test log that is rotated after every two lines.
    struct Log(LogFile, tempfile::TempDir);

    impl Log {
        fn new() -> Log {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join(NODE_LOG);
            let file = File::options().append(true).create(true).open(&path).unwrap();
            Log(LogFile { path, file, redirect: |_| Ok(()) }, folder)
        }

        fn write(&mut self, letters: &str) {
            for letter in letters.chars() {
                self.0.rotate_if_needed(2, 4);
                writeln!(self.0.file, "{letter}").unwrap();
            }
        }

        /// Returns the contents of each file without newlines, ordered by file name.
        fn files(&self) -> Vec<String> {
            let entries = fs::read_dir(self.1.path()).unwrap();
            let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
            paths.sort();
            let read = |path| fs::read_to_string(path).unwrap_or_default().replace('\n', "");
            paths.into_iter().map(read).collect()
        }
    }

    #[test]
    fn only_the_newest_files_are_kept() {
        let mut log = Log::new();
        log.write("abc");
        assert_eq!(log.files(), ["c", "ab"]);
        log.write("defghijk");
        assert_eq!(log.files(), ["k", "ij", "gh", "ef"]);
    }

    #[test]
    fn a_file_that_was_renamed_removed_or_truncated_is_followed() {
        let mut log = Log::new();
        log.write("a");
        fs::rename(&log.0.path, log.1.path().join("paxos.log-yesterday")).unwrap();
        log.write("b");
        assert_eq!(log.files(), ["b", "a"]);
        fs::remove_file(&log.0.path).unwrap();
        log.write("cd");
        assert_eq!(log.files(), ["cd", "a"]);
        fs::write(&log.0.path, "").unwrap();
        log.write("ef");
        assert_eq!(log.files(), ["ef", "a"]);
    }

    #[test]
    fn a_file_that_cannot_be_rotated_is_still_bounded() {
        let mut log = Log::new();
        for name in rotated_names(NODE_LOG) {
            fs::create_dir_all(log.1.path().join(name).join("inside")).unwrap();
        }
        log.write("abcde");
        assert_eq!(log.files()[0], "e");
    }

    #[test]
    fn a_file_that_is_not_standard_error_is_left_alone() {
        assert!(LogFile::at(&Log::new().0.path).is_none());
    }
}
