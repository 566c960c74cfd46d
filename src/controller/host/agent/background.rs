//! Starts a node or a sidecar as a daemon, in its own Unix session so that it outlives the
//! controller.
//!
//! The new process first runs setup code, such as writing its pid file, and then calls `exec` to
//! become the node or sidecar. That code is also in this module: `become_service` for a process
//! that systemd has started, and `become_daemon` otherwise.

use super::logind;
use crate::host::names;
use crate::host::service::Service;
use crate::host::wait::poll_until;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::no_follow::Account;
use rustix::fs::Mode;
use rustix::io::Errno;
use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The hidden subcommand that starts a daemon. See [`become_daemon`].
pub const DAEMONISE: &str = "become-daemon";

/// The hidden subcommand that runs the built-in supervisor, which restarts a service that exits.
pub const SUPERVISE: &str = "become-supervisor";

/// Starts the service from `executable` and returns its pid. The process runs as `account`, or as
/// this user, and appends its standard output and standard error to the service's log file.
pub(super) fn spawn(
    service: Service<'_>,
    executable: &Path,
    account: Option<Account>,
) -> io::Result<u32> {
    let output = service.open()?.owned_by(account).append(service.log_name())?;
    let identity = service.identity();
    let leaves_session = logind::kills_this_session();
    let mut command = if leaves_session {
        logind::outside_session(executable, account)?
    } else {
        Command::new(executable)
    };
    command.arg(DAEMONISE).arg(identity.pid_file).arg("--").arg(executable);
    if service.is_supervised() {
        command.arg(SUPERVISE).arg(executable);
    }
    command.args(service.arguments()).arg(identity.settings).current_dir(service.directory());
    if let Some(account) = account {
        command.uid(account.user).gid(account.group);
    }
    command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
    // Start the child in a new process group. Otherwise a Ctrl-C meant for this process would
    // also kill a child that has not called `setsid` yet.
    command.process_group(0);
    // The node must not inherit `PAXOS_*` settings from the operator's environment.
    environment::all().filter(|(name, _)| name.starts_with("PAXOS_")).for_each(|(name, _)| {
        command.env_remove(name);
    });
    let mut child = command.spawn()?;
    let pid = child.id();
    if leaves_session {
        wait_for_exec(&mut child, executable)?;
    }
    // Reap the child when it exits, so that it does not become a zombie.
    let _reaper = std::thread::spawn(move || child.wait());
    Ok(pid)
}

/// Waits until `child` has replaced itself with `executable`, or has exited. Before that, the
/// service would not be found among the processes.
fn wait_for_exec(child: &mut Child, executable: &Path) -> io::Result<()> {
    let wanted = executable.canonicalize()?;
    let link = PathBuf::from(format!("/proc/{}/exe", child.id()));
    let poll = || -> io::Result<Option<()>> {
        let has_started = link.read_link().is_ok_and(|running| running == wanted);
        Ok((has_started || child.try_wait()?.is_some()).then_some(()))
    };
    poll_until(logind::TIMEOUT, POLL_INTERVAL, poll)?.ok_or_else(|| io::ErrorKind::TimedOut.into())
}

/// Writes the pid file and replaces this process with `command`, which keeps the same pid. Returns
/// only on failure.
///
/// The command runs in a new Unix session, so closing the terminal or interrupting the controller
/// does not affect it.
pub fn become_daemon(pid_file: &Path, command: &[OsString]) -> io::Error {
    let Some((program, args)) = command.split_first() else {
        return io::Error::new(io::ErrorKind::InvalidInput, "no command was given");
    };
    let mut session = rustix::process::setsid();
    // `setsid` fails for the leader of a process group, and `spawn` has made this process a
    // group leader. So move into the parent's group and try again.
    if session == Err(Errno::PERM) && join_parent().is_ok() {
        session = rustix::process::setsid();
    }
    if let Err(error) = session
        && error != Errno::PERM
    {
        return error.into();
    }
    // Use the same umask as the systemd unit, so that the node's files are private to its account.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    match write_pid_file(pid_file) {
        Ok(()) => Command::new(program).args(args).exec(),
        Err(error) => error,
    }
}

fn join_parent() -> rustix::io::Result<()> {
    // If the original parent has exited, this process has been adopted by init. Give up in that
    // case, because init may not have a process group that this process could join.
    let parent =
        rustix::process::getppid().filter(|parent| !parent.is_init()).ok_or(Errno::PERM)?;
    // `getpgid` returns 0 for a process group outside this pid namespace. rustix cannot represent
    // that result, so use the nix crate for this call.
    let group = nix::unistd::getpgid(Some(nix::unistd::Pid::from_raw(parent.as_raw_pid())));
    let group = group.map_err(|errno| Errno::from_raw_os_error(errno as i32))?;
    rustix::process::setpgid(None, rustix::process::Pid::from_raw(group.as_raw()))
}

/// Runs in a process that systemd has started. Writes the pid file, and then calls `exec` to run a
/// node with the `settings` file. Returns only on failure.
///
/// The node's output goes to the log file in `directory`. This process already runs under the
/// node's Unix account, so the log file is opened without root privileges.
pub fn become_service(directory: &Path, settings: &Path) -> io::Error {
    let attempt = || -> io::Result<io::Error> {
        // Run the same binary that systemd started, even if the symlink to it has changed since.
        let program = std::env::current_exe()?;
        let log = directory.join(names::OUTPUT);
        let output = OpenOptions::new().append(true).create(true).mode(0o600).open(&log);
        let output = output.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot open {}: {error}", log.display()))
        })?;
        write_pid_file(&directory.join(names::PID))?;
        let mut command = Command::new(program);
        command.args(["node", "--config"]).arg(settings).current_dir(directory);
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        Ok(command.exec())
    };
    attempt().unwrap_or_else(|error| error)
}

fn write_pid_file(pid_file: &Path) -> io::Result<()> {
    certify::write_or_remove(pid_file, &format!("{}\n", std::process::id()))
}
