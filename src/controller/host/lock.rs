//! A lock file that prevents two controllers from changing a host at the same time.
//!
//! The lock is held by a *run*, which is one execution of a `paxos-ctl` command. The run acquires
//! the lock through a process on the host, and renews it every [`RENEW_EVERY`]. The lock expires as
//! soon as that process exits, or after [`TTL`] without a renewal. So if a controller's machine
//! fails, other controllers wait for up to half a minute.
//!
//! The contents of the file record which run holds the lock. An `flock` is held only briefly, while
//! the file is read or written. Releasing the lock does not delete the file. Otherwise one
//! controller could get the `flock` on the deleted file while another created a new file, and both
//! would believe that they hold the lock.
//!
//! # Losing the lock
//!
//! A stalled controller can lose the lock, either through expiry or because another controller
//! takes it by force. The stalled controller may later continue without knowing this. Before each
//! change, a controller must therefore call [`HostLock::renew`], which reports whether it still
//! holds the lock. The lock can also be lost between that check and the change. Two controllers may
//! then execute the same steps, which is safe because the steps are idempotent.
//!
//! A run that has lost the lock to another run can never reacquire it, because the other run may
//! have changed the host. To enforce this, the file records the last holder even while the lock is
//! free. A request to reacquire the lock (`comes_again`) is refused if the last holder was a
//! different run.

use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

/// How often a lock is renewed.
pub const RENEW_EVERY: Duration = Duration::from_secs(10);

/// How long a lock stays valid without a renewal. This tolerates two late or lost renewals.
pub const TTL: Duration = Duration::from_secs(30);

/// The maximum number of bytes to read from a lock file. Valid lock files are smaller.
const FILE_BYTES_MAX: u64 = 4096;

/// Flags for `open` that avoid following a symlink or blocking on a FIFO at the lock file's path.
const PLAIN_FILE: i32 = (OFlags::NOFOLLOW.bits() | OFlags::NONBLOCK.bits()) as i32;

/// A controller run that holds or requests the lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockOwner {
    /// A human-readable description with the user, the machine and the command.
    pub who: String,
    /// The unique ID of the run. A run uses the same ID on all hosts.
    pub run: String,
    /// Whether to take the lock even if another run holds it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "takes_over")]
    pub force: bool,
    /// Whether the run is reacquiring a lock that it held before its connection to the host was
    /// lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub comes_again: bool,
}

/// Describes the other run that caused a lock request to be refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Busy {
    /// The other run's description, from [`LockOwner::who`].
    pub who: String,
    /// The number of seconds since the lock was last renewed.
    #[serde(rename = "touched_seconds")]
    pub renewed_seconds: u64,
    /// Whether the requesting run lost the lock to the other run, and so cannot reacquire it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub took_it: bool,
}

/// The content of the lock file.
#[derive(Default, Serialize, Deserialize)]
struct Content {
    /// The holder, if there is one.
    #[serde(flatten)]
    line: Option<LockRecord>,
    /// The previous holder. Set only while the lock is free.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last: Option<LockOwner>,
}

impl Content {
    /// Returns the current holder, or else the previous one.
    fn last(&self) -> Option<&LockOwner> {
        self.line.as_ref().map(|line| &line.holder).or(self.last.as_ref())
    }
}

#[derive(Serialize, Deserialize)]
struct LockRecord {
    #[serde(flatten)]
    holder: LockOwner,
    /// A random value that identifies this acquisition. If a run acquires the lock twice, a delayed
    /// release of the first acquisition must not release the second.
    token: u64,
    /// The local process that holds the lock, if it could be identified.
    process: Option<Process>,
}

/// Uniquely identifies a process on this host. A pid alone is not enough, because pids are reused
/// and are valid only within one pid namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Process {
    pid: u32,
    /// The process's start time, in clock ticks since the host booted.
    began: u64,
    /// The process's pid namespace.
    namespace: PathBuf,
    /// The boot id of the host.
    boot: String,
}

impl Process {
    fn own() -> Option<Process> {
        let pid = std::process::id();
        let namespace = namespace()?;
        let boot = boot()?;
        Some(Process { pid, began: began(pid)?, namespace, boot })
    }

    /// Returns true only if the process is known to have exited.
    fn is_gone(&self) -> bool {
        let (Some(namespace), Some(boot)) = (namespace(), boot()) else { return false };
        match (self.boot == boot, self.namespace == namespace) {
            // The host has rebooted since.
            (false, _) => true,
            (true, true) => began(self.pid) != Some(self.began),
            // A pid from another namespace cannot be checked.
            (true, false) => false,
        }
    }
}

fn namespace() -> Option<PathBuf> {
    fs::read_link("/proc/self/ns/pid").ok()
}

fn boot() -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(boot.trim().to_owned())
}

/// Returns the start time of a process, or `None` if it has exited or is a zombie.
fn began(pid: u32) -> Option<u64> {
    let stat = super::process::stat(pid)?;
    (stat.state != 'Z').then_some(stat.starttime)
}

/// Returns whether the lock at `path` is held, and has not expired.
pub(crate) fn is_held(path: &Path) -> bool {
    let Ok(mut file) = locked(path, false) else { return false };
    let Some(record) = read(&mut file).line else { return false };
    let has_holder_exited = record.process.is_some_and(|process| process.is_gone());
    !has_holder_exited && since_renewal(&file).is_ok_and(|age| age < TTL)
}

/// The locks that this process holds, by path. An entry is removed when its lock is released or its
/// node's directory is deleted.
#[derive(Debug, Default)]
pub struct Locks(Mutex<BTreeMap<PathBuf, HostLock>>);

impl Locks {
    /// Acquires a lock with [`HostLock::acquire`] and stores the guard. Returns `None` on success.
    /// If the lock is refused, returns a description of the conflicting run.
    pub fn acquire(&self, path: &Path, holder: &LockOwner) -> io::Result<Option<Busy>> {
        let again = self.held().get(path).is_some_and(|lock| lock.run == holder.run);
        let holder = LockOwner { comes_again: holder.comes_again || again, ..holder.clone() };
        match HostLock::acquire(path, &holder, rand::random())? {
            Err(busy) => Ok(Some(busy)),
            Ok(lock) => {
                // This drops any earlier guard for the same path. Dropping it does not release the
                // new lock, because the lock file now holds a different token.
                self.held().insert(path.to_owned(), lock);
                Ok(None)
            }
        }
    }

    /// Renews the lock at `path`. Returns false if this process has lost the lock. Returns true if
    /// it still holds the lock, and also if it never acquired it.
    pub fn renew(&self, path: &Path) -> io::Result<bool> {
        self.held().get(path).map_or(Ok(true), HostLock::renew)
    }

    /// Renews every lock that this process holds.
    pub fn renew_all(&self) {
        for lock in self.held().values() {
            // Ignore the result, because the lock is checked again before the next change to the
            // host.
            let _ = lock.renew();
        }
    }

    /// Releases a lock.
    pub fn release(&self, path: &Path) {
        self.held().remove(path);
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<PathBuf, HostLock>> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

/// A guard for a held lock. Dropping the guard releases the lock, unless another run has taken it.
#[derive(Debug)]
pub struct HostLock {
    path: PathBuf,
    run: String,
    token: u64,
}

impl HostLock {
    /// Acquires the lock if it is free, has expired or already belongs to this run. With
    /// [`LockOwner::force`], it also takes the lock from another run.
    pub fn acquire(
        path: &Path,
        holder: &LockOwner,
        token: u64,
    ) -> io::Result<Result<HostLock, Busy>> {
        let mut file = locked(path, true)?;
        let content = read(&mut file);
        let other_run = content.last().filter(|last| last.run != holder.run);
        // A run that has lost the lock to another run may not reacquire it.
        if holder.comes_again
            && let Some(last) = other_run
        {
            let who = last.who.clone();
            let renewed_seconds = since_renewal(&file)?.as_secs();
            return Ok(Err(Busy { who, renewed_seconds, took_it: true }));
        }

        // Without `force`, refuse if another run holds the lock and the lock has not expired.
        if let Some(line) = content.line
            && line.holder.run != holder.run
            && !holder.force
            && !line.process.is_some_and(|process| process.is_gone())
            && let age = since_renewal(&file)?
            && age < TTL
        {
            let who = line.holder.who;
            let renewed_seconds = age.as_secs();
            return Ok(Err(Busy { who, renewed_seconds, took_it: false }));
        }

        // `force` and `comes_again` apply only to this request, so do not store them.
        let holder = LockOwner { force: false, comes_again: false, ..holder.clone() };
        let run = holder.run.clone();
        let line = LockRecord { holder, token, process: Process::own() };
        let content = Content { line: Some(line), last: None };
        file.set_permissions(PermissionsExt::from_mode(0o600))?;
        write(&mut file, &content)?;
        Ok(Ok(HostLock { path: path.to_owned(), run, token }))
    }

    /// Renews the lock and returns whether this guard still holds it.
    pub fn renew(&self) -> io::Result<bool> {
        let mut file = locked(&self.path, false)?;
        let ours = read(&mut file).line.is_some_and(|line| line.token == self.token);
        if ours {
            file.set_modified(SystemTime::now())?;
        }
        Ok(ours)
    }
}

impl Drop for HostLock {
    fn drop(&mut self) {
        // Ignore errors, because the lock expires anyway.
        let _ = locked(&self.path, false).and_then(|mut file| match read(&mut file).line {
            Some(line) if line.token == self.token => {
                write(&mut file, &Content { line: None, last: Some(line.holder) })
            }
            _ => Ok(()),
        });
    }
}

/// Opens the lock file and takes its `flock`, which is held until the file is dropped.
fn locked(path: &Path, create: bool) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(create)
        .truncate(false)
        .mode(0o600)
        .custom_flags(PLAIN_FILE)
        .open(path)?;
    // This blocks only briefly, because other processes hold the `flock` just to read or write one
    // line.
    file.lock()?;
    Ok(file)
}

/// Reads the lock file. An empty or truncated file means that the lock is free.
fn read(file: &mut File) -> Content {
    let mut text = String::new();
    let read = file.rewind().and_then(|()| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
    read.ok().and_then(|_bytes| serde_json::from_str(&text).ok()).unwrap_or_default()
}

fn write(file: &mut File, content: &Content) -> io::Result<()> {
    let mut text = serde_json::to_vec(content).map_err(io::Error::other)?;
    text.push(b'\n');
    // Overwrite first and truncate afterwards. Truncating first would free the file's block, and on
    // a full disk the write might then fail to allocate a new block.
    file.rewind()?;
    file.write_all(&text)?;
    file.set_len(text.len() as u64)
}

/// Returns the time since the lock was last renewed. If the clock was set back and the renewal time
/// is in the future, returns the absolute difference.
fn since_renewal(file: &File) -> io::Result<Duration> {
    let renewed = file.metadata()?.modified()?;
    Ok(renewed.elapsed().unwrap_or_else(|ahead| ahead.duration()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock_file() -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("lock");
        (folder, path)
    }

    fn holder(run: &str) -> LockOwner {
        LockOwner {
            who: format!("ana ({run})"),
            run: run.to_owned(),
            force: false,
            comes_again: false,
        }
    }

    fn take(path: &Path, run: &str, token: u64) -> Result<HostLock, Busy> {
        HostLock::acquire(path, &holder(run), token).unwrap()
    }

    fn age(path: &Path, seconds: u64) {
        let file = OpenOptions::new().write(true).open(path).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_secs(seconds)).unwrap();
    }

    #[test]
    fn only_one_run_holds_the_lock() {
        let (_folder, path) = lock_file();
        let first = take(&path, "a", 1).unwrap();
        let busy = take(&path, "b", 2).unwrap_err();
        assert_eq!((busy.who.as_str(), busy.renewed_seconds), ("ana (a)", 0));
        assert!(first.renew().unwrap());
        drop(first);
        take(&path, "b", 2).unwrap();
    }

    #[test]
    fn an_expired_lock_is_taken_over_and_its_holder_notices() {
        let (_folder, path) = lock_file();
        let first = take(&path, "a", 1).unwrap();
        age(&path, TTL.as_secs() - 5);
        assert!(take(&path, "b", 2).is_err(), "the lock has not expired yet");
        age(&path, TTL.as_secs() + 1);
        let second = take(&path, "b", 2).unwrap();
        assert!(!first.renew().unwrap());
        drop(first);
        assert!(second.renew().unwrap(), "a former holder must not release the new lock");
    }

    #[test]
    fn a_live_lock_is_taken_over_only_by_force() {
        let (_folder, path) = lock_file();
        let hangs = take(&path, "a", 1).unwrap();
        let holder = LockOwner { force: true, ..holder("b") };
        let second = HostLock::acquire(&path, &holder, 2).unwrap().unwrap();
        assert!(!hangs.renew().unwrap());
        assert!(take(&path, "c", 3).is_err());
        assert!(!fs::read_to_string(&path).unwrap().contains("takes_over"));
        drop(second);
        drop(take(&path, "c", 3).unwrap());
    }

    #[test]
    fn a_run_that_lost_the_lock_cannot_acquire_it_again() {
        let (_folder, path) = lock_file();
        let again = |run: &str| LockOwner { comes_again: true, ..holder(run) };
        let come = |run: &str| HostLock::acquire(&path, &again(run), 9).unwrap();
        // A run can reacquire the lock as long as no other run has held it in between.
        drop(take(&path, "a", 1).unwrap());
        drop(come("a").unwrap());
        let other = take(&path, "b", 2).unwrap();
        let busy = come("a").unwrap_err();
        assert_eq!((busy.who.as_str(), busy.took_it), ("ana (b)", true));
        drop(other);
        let busy = come("a").unwrap_err();
        assert_eq!((busy.who.as_str(), busy.took_it), ("ana (b)", true));
        assert!(fs::read_to_string(&path).unwrap().find("comes_again").is_none());
        // Run "c" may take the lock, because it has never held and lost it.
        take(&path, "c", 3).unwrap();
        fs::remove_file(&path).unwrap();
        come("a").unwrap();
    }

    #[test]
    fn a_program_reacquires_the_locks_that_it_held() {
        let (_folder, path) = lock_file();
        let locks = Locks::default();
        assert_eq!(locks.acquire(&path, &holder("a")).unwrap(), None);
        assert_eq!(locks.acquire(&path, &holder("a")).unwrap(), None);
        age(&path, TTL.as_secs() + 1);
        drop(take(&path, "b", 2).unwrap());
        assert!(locks.acquire(&path, &holder("a")).unwrap().is_some_and(|busy| busy.took_it));
    }

    #[test]
    fn a_run_that_reconnects_keeps_its_lock() {
        let (_folder, path) = lock_file();
        let before = take(&path, "a", 1).unwrap();
        let after = take(&path, "a", 2).unwrap();
        drop(before);
        assert!(after.renew().unwrap());
        assert!(take(&path, "b", 3).is_err());
    }

    #[test]
    fn a_malformed_lock_file_counts_as_free() {
        let (_folder, path) = lock_file();
        for text in ["", "{\"who\":", "[]", "{}", "{\"last\":null}"] {
            fs::write(&path, text).unwrap();
            take(&path, "a", 1).unwrap();
        }
        let link = path.with_file_name("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert!(HostLock::acquire(&link, &holder("a"), 1).is_err(), "symlinks are rejected");
    }

    #[test]
    fn the_lock_of_an_exited_process_is_free() {
        let (_folder, path) = lock_file();
        let _held = take(&path, "a", 1).unwrap();
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let text = fs::read_to_string(&path).unwrap();
        let mut content: Content = serde_json::from_str(&text).unwrap();
        let line = content.line.as_mut().unwrap();
        let process = Process {
            pid: child.id(),
            began: began(child.id()).unwrap(),
            ..Process::own().unwrap()
        };
        assert_ne!(Some(&process), line.process.as_ref());
        line.process = Some(process.clone());
        fs::write(&path, serde_json::to_vec(&content).unwrap()).unwrap();
        assert!(take(&path, "b", 2).is_err(), "the holder is still running");
        child.kill().unwrap();
        child.wait().unwrap();
        take(&path, "b", 2).unwrap();
        let elsewhere = Process { namespace: "pid:[1]".into(), ..process.clone() };
        assert!(!elsewhere.is_gone(), "processes in other namespaces are not visible");
        assert!(Process { boot: "before".to_owned(), ..elsewhere }.is_gone());
        assert!(Process { began: 1, pid: std::process::id(), ..process }.is_gone());
    }

    #[test]
    fn renewal_resets_its_age() {
        let (_folder, path) = lock_file();
        let first = take(&path, "a", 1).unwrap();
        age(&path, TTL.as_secs() - 1);
        assert!(first.renew().unwrap());
        let busy = take(&path, "b", 2).unwrap_err();
        assert!(busy.renewed_seconds < 5, "{busy:?}");
    }
}
