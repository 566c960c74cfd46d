//! Finds a node's process and signals it, without the risk of signalling an unrelated process.
//!
//! A pid file may be stale, and its pid may have been reused. So a process counts as the node only
//! if it runs the node's executable and has the node's settings file among its arguments.
//!
//! To avoid a race with pid reuse, a pidfd is opened before this check, and the signal is sent
//! through the pidfd. Where pidfds are unavailable (macOS, and Linux before 5.3), the check is made
//! immediately before the signal is sent.

pub(super) mod without_proc;

use super::system;
use super::wait::{becomes_true, poll_until};
use paxos_ssh_interface::transport::pki::no_follow;
use procfs_core::FromRead;
use procfs_core::process::{Stat, StatFlags};
use rustix::io::Errno;
use rustix::process::{Pid, Signal};
use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

/// The last argument of a node that runs under the built-in supervisor. It makes the node exit when
/// the supervisor exits.
pub const SUPERVISED: &str = "--supervised";

/// How often a stopping process is polled. Polling more often would gain nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long to wait for a process to finish `exec`. During `exec`, `/proc` briefly shows the new
/// executable with an empty command line, and this can last longer on a busy machine.
const EXEC_TIMEOUT: Duration = Duration::from_secs(1);

/// The polling interval while waiting for `exec` to finish.
const EXEC_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The maximum number of bytes to read from a command line. A node's command line has a few paths
/// of at most 4 KiB each.
const COMMAND_LINE_BYTES_MAX: usize = 64 << 10;

/// The kernel adds this to the name of an executable whose file was replaced.
const DELETED: &[u8] = b" (deleted)";

/// The attributes that identify a node's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The node's executable, or a link to it.
    pub executable: PathBuf,
    /// Whether a process also counts as the node if it runs another installed version of the
    /// binary. During an upgrade, `executable` already links to the new version while the old
    /// version is still running.
    pub any_version: bool,
    /// The path of the settings file on the node's command line.
    pub settings: PathBuf,
    /// The path of the node's pid file.
    pub pid_file: PathBuf,
}

impl Identity {
    /// Returns the node's pid if it is running. Tries the pid file first, and then scans all
    /// processes because the pid file may have been lost.
    pub fn find(&self) -> Option<u32> {
        // The node can write to the pid file's directory, so do not trust the file: do not follow
        // symlinks, and verify the pid.
        let recorded = no_follow::read(&self.pid_file).ok();
        let recorded = recorded.and_then(|text| String::from_utf8(text).ok()?.trim().parse().ok());
        recorded
            .filter(|pid| self.is_process(*pid))
            .or_else(|| pids()?.find(|pid| self.is_process(*pid)))
    }

    /// Like [`Identity::find`], but returns the node itself and not its supervisor.
    ///
    /// For a supervised node, `find` normally returns the supervisor, whose pid is in the pid file.
    /// The supervisor passes the check in `is_process`, because it runs the same executable and its
    /// command line includes the node's arguments.
    pub fn find_beneath(&self) -> Option<u32> {
        let mut supervised = pids()?.filter(|pid| self.is_process(*pid) && is_supervised(*pid));
        supervised.next().or_else(|| self.find())
    }

    /// Kills every matching process, supervisors first, regardless of the pid file. Returns whether
    /// they all exited within `limit`.
    ///
    /// # Errors
    /// Fails if one of the processes cannot be signalled.
    pub fn end_all(&self, limit: Duration) -> io::Result<bool> {
        let poll = || -> io::Result<Option<()>> {
            let mut all: Vec<u32> = pids().into_iter().flatten().collect();
            all.retain(|pid| self.is_process(*pid));
            all.sort_by_key(|pid| is_supervised(*pid));
            for pid in &all {
                self.signal(*pid, Signal::KILL)?;
            }
            Ok(all.is_empty().then_some(()))
        };
        Ok(poll_until(limit, POLL_INTERVAL, poll)?.is_some())
    }

    /// Returns whether process `pid` is currently the node.
    ///
    /// A zombie does not match, because `/proc` shows no executable for it. For another user's
    /// process, only the command line is visible, so only the command line is checked.
    pub fn is_process(&self, pid: u32) -> bool {
        if without_proc::IS_NEEDED {
            return without_proc::find(pid).is_some_and(|it| {
                self.is_program(it.program()) && self.has_settings_arg(&it.args)
            });
        }
        wait_for_exec(pid);
        match fs::read_link(format!("/proc/{pid}/exe")) {
            Ok(link) => {
                let bytes = link.into_os_string().into_vec();
                let path = bytes.strip_suffix(DELETED).unwrap_or(&bytes);
                self.is_program(path)
                    && args_of(pid).is_some_and(|args| self.has_settings_arg(&args))
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let args = command_line(pid).unwrap_or_default();
                let program = args.split(|byte| *byte == 0).next().unwrap_or_default();
                self.is_program(program) && self.has_settings_arg(&args)
            }
            Err(_gone) => false,
        }
    }

    fn is_program(&self, path: &[u8]) -> bool {
        let resolved =
            fs::canonicalize(&self.executable).unwrap_or_else(|_| self.executable.clone());
        let is_installed_version =
            self.any_version && system::is_version(Path::new(OsStr::from_bytes(path)));
        let names = [resolved.as_os_str().as_bytes(), self.executable.as_os_str().as_bytes()];
        is_installed_version || names.contains(&path)
    }

    /// Returns whether one of the NUL-separated arguments in `args` is a path to the node's
    /// settings file.
    fn has_settings_arg(&self, args: &[u8]) -> bool {
        let wanted = self.settings.as_os_str().as_bytes();
        let mut args = args.split(|byte| *byte == 0).filter(|arg| !arg.is_empty());
        if args.clone().any(|arg| arg == wanted) {
            return true;
        }
        let Ok(settings) = fs::canonicalize(&self.settings) else { return false };
        let is_same = |arg: &[u8]| {
            let path = Path::new(OsStr::from_bytes(arg));
            path.is_absolute() && fs::canonicalize(path).is_ok_and(|path| path == settings)
        };
        args.any(is_same)
    }

    /// Sends `signal` to process `pid` if that process is the node. Returns whether the signal was
    /// sent.
    ///
    /// # Errors
    /// Fails if the process is the node but cannot be signalled.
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

    /// Waits up to `limit` for the node's process `pid` to exit, and returns whether it did.
    pub fn wait_gone(&self, pid: u32, limit: Duration) -> bool {
        becomes_true(limit, POLL_INTERVAL, || !self.is_process(pid))
    }
}

/// Opens a pidfd for `pid` and returns a function that signals that process, even if the pid is
/// reused in the meantime.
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

/// Returns whether the node process `pid` runs under the built-in supervisor.
fn is_supervised(pid: u32) -> bool {
    let args = args_of(pid).unwrap_or_default();
    let mut args = args.strip_suffix(&[0]).unwrap_or(&args).rsplit(|byte| *byte == 0);
    args.next() == Some(SUPERVISED.as_bytes())
}

/// Reads `/proc/PID/stat`. Returns `None` if the process or `/proc` does not exist.
pub(crate) fn stat(pid: u32) -> Option<Stat> {
    Stat::from_file(format!("/proc/{pid}/stat")).ok()
}

/// Returns the start time of a process in clock ticks since boot, or `None` if the process does not
/// exist.
pub(crate) fn start_time(pid: u32) -> Option<u64> {
    Some(stat(pid)?.starttime)
}

/// Returns the pids of all processes.
pub(crate) fn pids() -> Option<impl Iterator<Item = u32>> {
    if without_proc::IS_NEEDED {
        return Some(without_proc::pids()?.into_iter());
    }
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Some(pids.collect::<Vec<u32>>().into_iter())
}

/// If `pid` is a child of this process, waits until it has completed `exec`.
///
/// On Linux, spawning a child can return shortly before `/proc` shows the child's new executable.
/// During that time, the child has the flag `PF_FORKNOEXEC`; see proc_pid_stat(5).
fn wait_for_exec(pid: u32) {
    let is_starting = |stat: Stat| {
        stat.ppid.cast_unsigned() == std::process::id()
            && stat.flags & StatFlags::PF_FORKNOEXEC.bits() != 0
    };
    becomes_true(EXEC_TIMEOUT, EXEC_POLL_INTERVAL, || !stat(pid).is_some_and(is_starting));
}

/// Reads a process's command line with a single `read`. If the process called `exec` between two
/// reads, the result would be truncated or would mix two command lines.
fn command_line(pid: u32) -> io::Result<Vec<u8>> {
    let mut args = vec![0; COMMAND_LINE_BYTES_MAX];
    let length = fs::File::open(format!("/proc/{pid}/cmdline"))?.read(&mut args)?;
    args.truncate(length);
    Ok(args)
}

/// Returns the NUL-separated arguments of a process, waiting briefly if it is in the middle of
/// `exec`. Returns `None` if the process has exited.
fn args_of(pid: u32) -> Option<Vec<u8>> {
    if without_proc::IS_NEEDED {
        return Some(without_proc::find(pid)?.args);
    }
    let poll = || -> io::Result<Option<Vec<u8>>> {
        let args = command_line(pid)?;
        // An empty command line means either that `exec` is in progress or that the process has
        // exited. If it has exited, this call fails, which stops the polling.
        fs::read_link(format!("/proc/{pid}/exe"))?;
        Ok((!args.is_empty()).then_some(args))
    };
    poll_until(EXEC_TIMEOUT, EXEC_POLL_INTERVAL, poll).ok().flatten()
}

/// Returns whether a process has a SIGHUP handler. A node that is still starting has no
/// handler, and would be killed by the signal.
pub fn catches_hangup(pid: u32) -> bool {
    if without_proc::IS_NEEDED {
        // On macOS, there is no way to see another process's signal handlers. A node installs its
        // handler at the very start, so assume that the handler exists once the process is one
        // second old.
        return without_proc::find(pid).is_some_and(|process| !process.age.is_zero());
    }
    stat(pid).is_some_and(|stat| has_signal(stat.sigcatch, Signal::HUP))
}

/// Returns whether this process ignores `signal`. Returns false if `/proc` is unavailable.
pub fn is_ignored(signal: Signal) -> bool {
    Stat::from_file("/proc/self/stat").is_ok_and(|stat| has_signal(stat.sigignore, signal))
}

/// Tests a signal mask of `/proc/PID/stat`, whose lowest bit is signal number 1.
fn has_signal(mask: u64, signal: Signal) -> bool {
    mask >> (signal.as_raw() - 1) & 1 == 1
}

/// Returns the command name of a process.
pub(crate) fn name_of(pid: u32) -> String {
    stat(pid).map(|stat| stat.comm).unwrap_or_default()
}

/// Returns the path of the settings file if process `pid` is a node. This also works for other
/// users' processes.
pub(crate) fn settings_of(pid: u32) -> Option<PathBuf> {
    let args = command_line(pid).ok()?;
    let args: Vec<&[u8]> = args.split(|byte| *byte == 0).collect();
    // Look for the three arguments `node --config PATH`.
    let mut matches = args.windows(3).filter(|part| part[..2] == [&b"node"[..], b"--config"]);
    matches.next().map(|part| PathBuf::from(OsStr::from_bytes(part[2])))
}

/// Returns the UID that a process runs as.
pub(crate) fn user_of(pid: u32) -> Option<u32> {
    if without_proc::IS_NEEDED {
        return Some(without_proc::find(pid)?.user);
    }
    fs::metadata(format!("/proc/{pid}")).ok().map(|process| process.uid())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command, Stdio};

    /// Copies an executable by running `cp`, so that this process never has the copy open for
    /// writing. A child forked by a concurrent test could inherit such a descriptor, and Linux
    /// would then refuse to execute the copy (`ETXTBSY`).
    fn copy(program: &str, to: &Path) {
        assert!(Command::new("cp").arg(program).arg(to).status().unwrap().success());
    }

    /// Creates a directory in which a copy of `sleep` acts as the node's executable.
    fn node() -> (tempfile::TempDir, Identity) {
        let folder = tempfile::tempdir().unwrap();
        let executable = folder.path().join("paxos");
        copy("/bin/sleep", &executable);
        // The settings path is passed to `sleep` as an argument, so it must be a number.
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

    fn start(program: &Path, arg: &str) -> Running {
        let mut command = Command::new(program);
        Running(command.arg(arg).stdin(Stdio::null()).spawn().unwrap())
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
            assert_eq!(identity.find(), Some(ours.0.id()), "a stale pid file is ignored");
            assert!(!identity.signal(stranger, Signal::KILL).unwrap());
        }
        fs::remove_file(&identity.pid_file).unwrap();
        assert_eq!(identity.find(), Some(ours.0.id()), "found without a pid file");
        assert!(identity.is_process(ours.0.id()), "no process was signalled");
    }

    /// A deployment inspects a process immediately after starting it, when `exec` may still be in
    /// progress.
    #[test]
    fn a_node_is_recognised_right_after_it_is_spawned() {
        let (_folder, identity) = node();
        for _ in 0..500 {
            let ours = start(&identity.executable, "600");
            assert!(identity.is_process(ours.0.id()));
        }
    }

    /// A daemon calls `exec` twice at startup, and must be recognised even in the middle of an
    /// `exec`. To make that timing likely, the test process calls `exec` in an endless loop.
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
        // Use a shell, because it accepts arbitrary arguments.
        copy("/bin/sh", &identity.executable);
        let start = |last: &str| {
            let mut command = Command::new(&identity.executable);
            // The script blocks until its standard input closes at the end of the test.
            let script = command.args(["-c", "read line", "sh", "600", last]);
            Running(script.stdin(Stdio::piped()).spawn().unwrap())
        };
        let supervisor = start("node");
        fs::write(folder.path().join("paxos.pid"), supervisor.0.id().to_string()).unwrap();
        assert_eq!(identity.find_beneath(), Some(supervisor.0.id()), "it has no child yet");
        let node = start(SUPERVISED);
        assert_eq!(identity.find(), Some(supervisor.0.id()));
        assert_eq!(identity.find_beneath(), Some(node.0.id()));
    }

    #[test]
    fn a_handler_for_sighup_is_detected() {
        let sleeps = start(Path::new("/bin/sleep"), "600");
        assert!(!catches_hangup(sleeps.0.id()));
        // Reset SIGHUP first. A shell cannot trap a signal that was ignored when it started, as
        // happens under `nohup`.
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
