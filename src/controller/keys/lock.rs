//! Locks a keys directory, so that only one `paxos-ctl` process modifies it at a time.

use super::KeysError;
use super::files::read_optional;
use super::issuer::LOCK;
use paxos_ssh_interface::files::file_lock::FileLock;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Locks the directory until the returned guard is dropped. Fails with [`KeysError::Busy`] if
/// another process holds the lock.
pub(super) fn take_lock(directory: &Path) -> Result<FileLock, KeysError> {
    let path = directory.join(LOCK);
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(KeysError::file("open", &path))?;
    let Some(lock) = FileLock::try_new(file).map_err(KeysError::file("lock", &path))? else {
        let pid = read_optional(&path)?.and_then(|text| text.trim().parse().ok());
        return Err(KeysError::Busy { directory: directory.to_owned(), pid });
    };
    // Write this process's pid to the file, so that a process that finds the lock taken can show
    // the pid in its error message. The lock works without the pid, so a failed write is ignored.
    let pid = std::process::id().to_string();
    let mut file = lock.file();
    let _ = file.set_len(0).and_then(|()| file.write_all(pid.as_bytes()));
    Ok(lock)
}
