//! Starts child processes, mainly `ssh`, that survive Ctrl-C.
//!
//! A terminal sends SIGINT to the whole foreground process group, which would kill `ssh` in the
//! middle of a deployment step. So each child is started through a short shell script that ignores
//! SIGINT. The signal stays ignored after `exec`, and OpenSSH does not override that.
//!
//! A separate process group would also avoid the signal, but the child could then not prompt on the
//! terminal. Although [`login`](super::login) disables most prompts, some are needed: a jump host
//! may ask for a password, and a security key may need its PIN.
//!
//! A child normally does not outlive this process. It exits when its standard input closes, and
//! [`end_all`] kills all registered children immediately.
//!
//! The exception is the `ssh` that tests whether a host allows port forwarding. It gets up to 20
//! seconds to finish its login, even after this process has exited, because sshd penalises a client
//! that disconnects before logging in.

use crate::host::wait::poll_until;
use paxos_ssh_interface::transport::client::terminal::{self, Progress, TerminalLogin};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// A shell script that executes its arguments with SIGINT ignored.
const IGNORE_SIGINT: &str = r#"trap "" INT; exec "$0" "$@""#;

/// The text that precedes the command's name in the shell's "not found" error.
pub(crate) const NOT_FOUND: &str = "exec: ";

/// How long to wait for a child to exit after it has closed its output.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The polling interval while waiting for a child to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long a login waits while the user answers the prompts of other logins. It is enough for
/// about fifty passphrases.
const PROMPTS_MAX: Duration = Duration::from_secs(600);

/// The pids of the running children.
static RUNNING: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());

fn running() -> MutexGuard<'static, BTreeSet<u32>> {
    RUNNING.lock().expect("the lock is not poisoned")
}

/// Returns a command that runs `program` with SIGINT ignored.
pub fn ignoring_sigint(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", IGNORE_SIGINT]).arg(program);
    command
}

/// Starts `command` with pipes for its standard input, output and error.
pub(super) fn spawn_piped(mut command: Command) -> io::Result<Child> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
}

/// Starts a login that may prompt on the terminal, and waits until it has finished or has run for
/// `limit`. Returns the process and the time when it started, or `None` if other logins kept the
/// terminal for [`PROMPTS_MAX`].
pub(super) fn log_in_at_terminal(
    mut terminal: TerminalLogin,
    command: impl Fn() -> Command,
    limit: Duration,
) -> io::Result<Option<(Child, Instant)>> {
    let mut running: Option<(Child, Instant)> = None;
    poll_until(PROMPTS_MAX, terminal::POLL_INTERVAL, || {
        if running.is_none() && terminal.may_start() {
            let child = spawn_piped(terminal.prepare(command()))?;
            terminal.started(child.id());
            running = Some((child, Instant::now()));
        }
        let Some((child, started)) = &mut running else { return io::Result::Ok(None) };
        match child.stdout.as_ref().map(|output| terminal.progress(output)) {
            Some(Progress::Running) if started.elapsed() < limit => Ok(None),
            // The login has to prompt, so start it again when it may use the terminal.
            Some(Progress::NeedsTerminal) => {
                child.wait()?;
                running = None;
                Ok(None)
            }
            _ => Ok(Some(())),
        }
    })?;
    Ok(running)
}

/// A child process that is killed when this value is dropped or `end_all` is called.
pub struct ChildGuard(Child);

impl ChildGuard {
    /// Registers a child process. Call this immediately after spawning the child.
    pub fn new(child: Child) -> ChildGuard {
        running().insert(child.id());
        ChildGuard(child)
    }

    /// Kills the child if it is still running.
    pub(crate) fn kill(&mut self) {
        let _ended_already = self.0.kill();
    }

    /// Waits briefly for the child to exit, and checks that it succeeded.
    ///
    /// # Errors
    /// Returns a description of the failure if the child failed or did not exit in time.
    pub fn must_have_succeeded(&mut self) -> Result<(), String> {
        let failed = |error| format!("has an unknown exit status: {error}");
        let ended = poll_until(EXIT_TIMEOUT, POLL_INTERVAL, || self.0.try_wait().map_err(failed))?;
        let Some(status) = ended else { return Err("did not exit in time".to_owned()) };
        running().remove(&self.0.id());
        if status.success() { Ok(()) } else { Err(format!("failed with {status}")) }
    }

    /// Waits for the child to exit.
    pub(crate) fn wait(&mut self) {
        // Unregister the pid first, because it may be reused once the child has been reaped.
        running().remove(&self.0.id());
        let _ended_already = self.0.wait();
    }

    /// Returns the child's pid.
    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        self.kill();
        self.wait();
    }
}

/// Kills all registered children. Call this before the process exits abruptly.
pub fn end_all() {
    for number in running().iter() {
        if let Some(pid) = i32::try_from(*number).ok().and_then(Pid::from_raw) {
            let _ended_already = kill_process(pid, Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    #[test]
    fn a_child_ignores_sigint_and_keeps_its_arguments() {
        // The child sends SIGINT to itself, and prints its argument only if it survives.
        let mut command = ignoring_sigint("sh");
        command.args(["-c", r#"kill -INT $$; printf "%s" "$1""#, "sh", "a b; $c"]);
        let output = command.output().unwrap();
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"a b; $c"[..]));
    }

    #[test]
    fn a_missing_program_is_reported() {
        let output = ignoring_sigint("no-such-program").output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(stderr.contains(NOT_FOUND) && stderr.contains("no-such-program"), "{stderr}");
    }

    #[test]
    fn a_child_ends_when_it_is_dropped() {
        let mut child = ignoring_sigint("cat");
        let mut child = child.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let _input = child.stdin.take();
        let mut output = child.stdout.take().unwrap();
        let guard = ChildGuard::new(child);
        assert!(running().contains(&guard.id()));
        drop(guard);
        assert_eq!(output.read(&mut [0]).unwrap(), 0, "the output pipe is closed");
    }
}
