//! Finds the process of a node, and sends it signals that can reach no other.
//!
//! A pid file may be old, and its pid another process's by now. So a process counts as a node only
//! if it runs the executable in the node's own directory with the node's own settings, and a signal
//! goes through a pidfd that was opened before that was checked: the process that gets it is the
//! one that was looked at. Without pidfds (macOS, Linux before 5.3) the check comes just before.

use super::wait::{comes_true, poll_until};
use super::{ps, system};
use crate::transport::pki::no_follow;
use rustix::io::Errno;
use rustix::process::{Pid, Signal};
use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

/// The last argument of a supervised node, so that it ends with its supervisor.
pub const SUPERVISED: &str = "--supervised";

/// How often a stopping process is polled. Polling more often would gain nothing.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// How long a process may show no words at most. The kernel shows the new executable of a process
/// that becomes another program a moment before its words; on a busy machine the moment may last.
const EXEC_LIMIT: Duration = Duration::from_secs(1);

/// How often such a process is looked at.
const EXEC_LOOK_EVERY: Duration = Duration::from_millis(1);

/// So much of a command line is read. Ours have a few paths, of at most 4 KiB each.
const COMMAND_LINE_BYTES_MAX: usize = 64 << 10;

/// The kernel adds this to the name of an executable whose file was replaced.
const DELETED: &[u8] = b" (deleted)";

/// The attributes that identify a node's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The node's executable, or a link to it.
    pub executable: PathBuf,
    /// Whether another version beside it counts as well: the one that runs while the link already
    /// leads to the next.
    pub any_version: bool,
    /// The settings that it was started with.
    pub settings: PathBuf,
    /// Where its pid is noted.
    pub pid_file: PathBuf,
}

impl Identity {
    /// The node's process, if it runs: the noted one, else one that is found by looking at all, for
    /// a pid file may be lost while its process lives.
    pub fn find(&self) -> Option<u32> {
        // The node can write to this directory, so the file is untrusted.
        let noted = no_follow::read(&self.pid_file).ok();
        let noted = noted.and_then(|text| String::from_utf8(text).ok()?.trim().parse().ok());
        noted
            .filter(|pid| self.is_process(*pid))
            .or_else(|| pids()?.find(|pid| self.is_process(*pid)))
    }

    /// Like [`Identity::find`], but below a supervisor it finds the node itself. A supervisor has
    /// the node's arguments as well, and its pid is the one in the pid file.
    pub fn find_beneath(&self) -> Option<u32> {
        let mut beneath = pids()?.filter(|pid| self.is_process(*pid) && is_supervised(*pid));
        beneath.next().or_else(|| self.find())
    }

    /// Ends every process that is the node, whatever the pid file says, and first the supervisors.
    /// Says whether all are gone in time.
    ///
    /// # Errors
    /// When one may not be signalled.
    pub fn end_all(&self, limit: Duration) -> io::Result<bool> {
        let look = || -> io::Result<Option<()>> {
            let mut all: Vec<u32> = pids().into_iter().flatten().collect();
            all.retain(|pid| self.is_process(*pid));
            all.sort_by_key(|pid| is_supervised(*pid));
            for pid in &all {
                self.signal(*pid, Signal::KILL)?;
            }
            Ok(all.is_empty().then_some(()))
        };
        Ok(poll_until(limit, LOOK_EVERY, look)?.is_some())
    }

    /// Whether the process of this pid is the node now. A zombie is not: it has no executable any
    /// more. Of another account's process only the arguments can be seen, and they decide.
    pub fn is_process(&self, pid: u32) -> bool {
        if ps::IS_NEEDED {
            return ps::one(pid)
                .is_some_and(|it| self.is_program(it.program()) && self.is_given(&it.words));
        }
        wait_for_exec(pid);
        match fs::read_link(format!("/proc/{pid}/exe")) {
            Ok(link) => {
                let bytes = link.into_os_string().into_vec();
                let path = bytes.strip_suffix(DELETED).unwrap_or(&bytes);
                self.is_program(path) && words_of(pid).is_some_and(|words| self.is_given(&words))
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let words = command_line(pid).unwrap_or_default();
                let program = words.split(|byte| *byte == 0).next().unwrap_or_default();
                self.is_program(program) && self.is_given(&words)
            }
            Err(_gone) => false,
        }
    }

    fn is_program(&self, path: &[u8]) -> bool {
        let ours = fs::canonicalize(&self.executable).unwrap_or_else(|_| self.executable.clone());
        let version = self.any_version && system::is_version(Path::new(OsStr::from_bytes(path)));
        let names = [ours.as_os_str().as_bytes(), self.executable.as_os_str().as_bytes()];
        version || names.contains(&path)
    }

    /// Whether the path of the node's settings is among these arguments, or another path to the
    /// same file.
    fn is_given(&self, words: &[u8]) -> bool {
        let wanted = self.settings.as_os_str().as_bytes();
        let mut words = words.split(|byte| *byte == 0).filter(|word| !word.is_empty());
        if words.clone().any(|word| word == wanted) {
            return true;
        }
        let Ok(settings) = fs::canonicalize(&self.settings) else { return false };
        let is_same = |word: &[u8]| {
            let path = Path::new(OsStr::from_bytes(word));
            path.is_absolute() && fs::canonicalize(path).is_ok_and(|path| path == settings)
        };
        words.any(is_same)
    }

    /// Sends a signal to the process of this pid if it is the node. Says whether it was.
    ///
    /// # Errors
    /// When it is the node and may not be signalled.
    pub fn signal(&self, pid: u32, signal: Signal) -> io::Result<bool> {
        let Some(number) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
            return Ok(false);
        };
        let send = signaller(number);
        if !self.is_process(pid) {
            return Ok(false);
        }
        match send(signal) {
            Ok(()) => Ok(true),
            Err(Errno::SRCH) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until the process of this pid is not the node any more. Says whether that came in
    /// time.
    pub fn wait_gone(&self, pid: u32, limit: Duration) -> bool {
        comes_true(limit, LOOK_EVERY, || !self.is_process(pid))
    }
}

/// Sends a signal to the process that has this pid now.
#[cfg(target_os = "linux")]
fn signaller(pid: Pid) -> impl FnOnce(Signal) -> Result<(), Errno> {
    let process = rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty());
    move |signal| match process {
        Err(Errno::NOSYS) => rustix::process::kill_process(pid, signal),
        process => rustix::process::pidfd_send_signal(process?, signal),
    }
}

#[cfg(not(target_os = "linux"))]
fn signaller(pid: Pid) -> impl FnOnce(Signal) -> Result<(), Errno> {
    move |signal| rustix::process::kill_process(pid, signal)
}

/// Whether a supervisor starts this process of a node again.
fn is_supervised(pid: u32) -> bool {
    let words = words_of(pid).unwrap_or_default();
    let mut words = words.strip_suffix(&[0]).unwrap_or(&words).rsplit(|byte| *byte == 0);
    words.next() == Some(SUPERVISED.as_bytes())
}

/// When a process began, in ticks since its machine did; none if it ended.
pub(crate) fn began(pid: u32) -> Option<u64> {
    // The 22nd field of proc_pid_stat(5); the second one, a name in brackets, may have blanks.
    const FIELDS_BETWEEN: usize = 19;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_whitespace().nth(FIELDS_BETWEEN)?.parse().ok()
}

/// Every process there is.
pub(crate) fn pids() -> Option<impl Iterator<Item = u32>> {
    if ps::IS_NEEDED {
        return Some(ps::ours()?.into_iter());
    }
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Some(pids.collect::<Vec<u32>>().into_iter())
}

/// Linux lets a parent go on a moment before its child shows the new program. Until then the child
/// has the flag `PF_FORKNOEXEC`; see proc_pid_stat(5).
fn wait_for_exec(pid: u32) {
    const FORKED_WITHOUT_EXEC: u64 = 0x40;
    let look = || -> io::Result<Option<()>> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        let numbers: Vec<u64> = fields.take(7).map(|field| field.parse().unwrap_or(0)).collect();
        let is_starting = matches!(numbers[..], [_, parent, .., flags]
            if parent == u64::from(std::process::id()) && flags & FORKED_WITHOUT_EXEC != 0);
        Ok((!is_starting).then_some(()))
    };
    let _ended = poll_until(EXEC_LIMIT, EXEC_LOOK_EVERY, look);
}

/// Reads a command line in one call. If the process executed a program between two calls, the
/// result would be cut short, or be parts of two lines.
fn command_line(pid: u32) -> io::Result<Vec<u8>> {
    let mut words = vec![0; COMMAND_LINE_BYTES_MAX];
    let length = fs::File::open(format!("/proc/{pid}/cmdline"))?.read(&mut words)?;
    words.truncate(length);
    Ok(words)
}

/// The words that a process was started with, once it shows any; none if it ended.
fn words_of(pid: u32) -> Option<Vec<u8>> {
    if ps::IS_NEEDED {
        return Some(ps::one(pid)?.words);
    }
    let look = || -> io::Result<Option<Vec<u8>>> {
        let words = command_line(pid)?;
        // An exited process has an empty command line too, but no executable, so this fails for it.
        fs::read_link(format!("/proc/{pid}/exe"))?;
        Ok((!words.is_empty()).then_some(words))
    };
    poll_until(EXEC_LIMIT, EXEC_LOOK_EVERY, look).ok().flatten()
}

/// Whether a process handles SIGHUP. The signal would end any other: a node of an older version, or
/// one that is just starting.
pub fn catches_hangup(pid: u32) -> bool {
    if ps::IS_NEEDED {
        // macOS does not show handlers. A node installs this one first of all.
        return ps::one(pid).is_some_and(|process| !process.age.is_zero());
    }
    hangup_is_in(pid, "SigCgt:")
}

/// Whether this process was started with SIGHUP ignored, as `nohup` does.
pub fn ignores_hangup() -> bool {
    hangup_is_in(std::process::id(), "SigIgn:")
}

/// A mask of signals of `/proc/PID/status`, see proc(5).
fn hangup_is_in(pid: u32, mask: &str) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let signals = status.lines().find_map(|line| line.strip_prefix(mask));
    let signals = signals.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    // Signals count from 1, and so do the bits.
    let bit = 1 << (Signal::HUP.as_raw() - 1);
    signals.is_some_and(|mask| mask & bit != 0)
}

/// The kernel's name for a process.
pub(crate) fn name_of(pid: u32) -> String {
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    name.trim().to_owned()
}

/// The settings that a node of paxos was started with, if the process is one, under any account.
pub(crate) fn settings_of(pid: u32) -> Option<PathBuf> {
    let words = command_line(pid).ok()?;
    let words: Vec<&[u8]> = words.split(|byte| *byte == 0).collect();
    let mut ends = words.windows(3).filter(|part| part[..2] == [&b"node"[..], b"--config"]);
    ends.next().map(|part| PathBuf::from(OsStr::from_bytes(part[2])))
}

/// The number of the user that a process runs as.
pub(crate) fn user_of(pid: u32) -> Option<u32> {
    if ps::IS_NEEDED {
        return Some(ps::one(pid)?.user);
    }
    fs::metadata(format!("/proc/{pid}")).ok().map(|process| process.uid())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command, Stdio};

    /// Copies a program, by another process: one that another test forks just then would hold the
    /// copy open for writing until it executes, and what is open for writing cannot be executed.
    fn copy(program: &str, to: &Path) {
        assert!(Command::new("cp").arg(program).arg(to).status().unwrap().success());
    }

    /// A directory with a copy of `sleep` that stands for a node's executable.
    fn node() -> (tempfile::TempDir, Identity) {
        let folder = tempfile::tempdir().unwrap();
        let executable = folder.path().join("paxos");
        copy("/bin/sleep", &executable);
        // sleep takes several numbers, so this one can stand where the settings' path does.
        let settings = PathBuf::from("600");
        let pid_file = folder.path().join("paxos.pid");
        (folder, Identity { executable, any_version: false, settings, pid_file })
    }

    struct Running(Child);

    impl Drop for Running {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    fn start(program: &Path, word: &str) -> Running {
        let mut command = Command::new(program);
        Running(command.arg(word).stdin(Stdio::null()).spawn().unwrap())
    }

    #[test]
    fn only_our_executable_with_our_settings_is_ours() {
        let (_folder, identity) = node();
        let ours = start(&identity.executable, "600");
        let other_settings = start(&identity.executable, "601");
        let other_program = start(Path::new("/bin/sleep"), "600");
        assert!(identity.is_process(ours.0.id()));
        assert!(!identity.is_process(other_settings.0.id()));
        assert!(!identity.is_process(other_program.0.id()));
        for stranger in [other_settings.0.id(), other_program.0.id(), 1, u32::MAX] {
            fs::write(&identity.pid_file, stranger.to_string()).unwrap();
            assert_eq!(identity.find(), Some(ours.0.id()), "an old pid file is not believed");
            assert!(!identity.signal(stranger, Signal::KILL).unwrap());
        }
        fs::remove_file(&identity.pid_file).unwrap();
        assert_eq!(identity.find(), Some(ours.0.id()), "a lost pid file is no loss");
        assert!(identity.is_process(ours.0.id()), "nobody was signalled");
    }

    /// Like a deployment: starts the process and inspects it immediately.
    #[test]
    fn a_process_that_becomes_the_node_just_now_is_the_node() {
        let (_folder, identity) = node();
        for _ in 0..500 {
            let ours = start(&identity.executable, "600");
            assert!(identity.is_process(ours.0.id()));
        }
    }

    /// A daemon executes its program twice when it starts. This one never stops doing so.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_process_that_executes_its_program_again_stays_the_node() {
        let (_folder, identity) = node();
        copy("/bin/sh", &identity.executable);
        let again = r#"exec "$0" -c "$1" "$0" "$@""#;
        let mut command = Command::new(&identity.executable);
        command.args(["-c", again]).arg(&identity.executable).args([again, "600"]);
        let ours = Running(command.stdin(Stdio::null()).spawn().unwrap());
        let missed = (0..5_000).filter(|_| !identity.is_process(ours.0.id())).count();
        assert_eq!(missed, 0);
    }

    #[test]
    fn a_signal_reaches_the_node_and_its_end_is_seen() {
        let (_folder, identity) = node();
        let mut ours = start(&identity.executable, "600");
        let pid = ours.0.id();
        fs::write(&identity.pid_file, pid.to_string()).unwrap();
        assert!(!identity.wait_gone(pid, Duration::ZERO));
        assert!(identity.signal(pid, Signal::TERM).unwrap());
        assert!(identity.wait_gone(pid, Duration::from_secs(10)), "a zombie counts as gone");
        assert_eq!(identity.find(), None);
        ours.0.wait().unwrap();
        assert!(!identity.signal(pid, Signal::TERM).unwrap());
    }

    #[test]
    fn a_node_whose_executable_was_replaced_is_still_itself() {
        let (folder, identity) = node();
        let ours = start(&identity.executable, "600");
        let newer = folder.path().join("new");
        copy("/bin/sleep", &newer);
        fs::rename(&newer, &identity.executable).unwrap();
        assert!(identity.is_process(ours.0.id()));
        fs::remove_file(&identity.executable).unwrap();
        assert_eq!(identity.find(), Some(ours.0.id()));
    }

    #[test]
    fn a_node_is_distinguished_from_its_supervisor() {
        let (folder, identity) = node();
        // A shell takes whatever words it is given.
        copy("/bin/sh", &identity.executable);
        let start = |last: &str| {
            let mut command = Command::new(&identity.executable);
            // Waits until its standard input ends, which is when the test does.
            let script = command.args(["-c", "read line", "sh", "600", last]);
            Running(script.stdin(Stdio::piped()).spawn().unwrap())
        };
        let supervisor = start("node");
        fs::write(folder.path().join("paxos.pid"), supervisor.0.id().to_string()).unwrap();
        assert_eq!(identity.find_beneath(), Some(supervisor.0.id()), "nobody else is there");
        let node = start(SUPERVISED);
        assert_eq!(identity.find(), Some(supervisor.0.id()));
        assert_eq!(identity.find_beneath(), Some(node.0.id()));
    }

    #[test]
    fn a_handler_for_sighup_is_detected() {
        let sleeps = start(Path::new("/bin/sleep"), "600");
        assert!(!catches_hangup(sleeps.0.id()));
        // A shell that was begun with the signal ignored, as under nohup, cannot trap it.
        let mut command = Command::new("env");
        command.args(["--default-signal=HUP", "/bin/sh", "-c", "trap : HUP; echo ready; read end"]);
        command.stdin(Stdio::piped());
        let mut traps = Running(command.stdout(Stdio::piped()).spawn().unwrap());
        let mut ready = [0; 6];
        let mut stdout = traps.0.stdout.take().unwrap();
        stdout.read_exact(&mut ready).unwrap();
        assert!(catches_hangup(traps.0.id()));
        assert!(!catches_hangup(u32::MAX));
    }
}
