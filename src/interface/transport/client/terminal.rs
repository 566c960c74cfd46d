//! Lets only one login at a time use the terminal. Several `ssh` processes may log in to a bastion
//! at once. If each asked for a passphrase, they would take each other's keystrokes, and those of
//! the shell after this process has exited.
//!
//! The first login starts normally, and *owns* the terminal until it has finished. It is killed if
//! it is abandoned, or if this process dies.
//!
//! Any further login starts in a background process group, so logins that need no prompt still run
//! in parallel. If one tries to prompt, the kernel stops it with SIGTTOU or SIGTTIN. It is then
//! killed, and started again once the terminal is free.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How often a caller should ask whether its login may start, or has finished.
pub const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A script that kills process `$1` and its descendants, unless it first reads a line. Descendants
/// matter with several bastions, where `ssh` starts another `ssh`. The script succeeds if one of
/// the killed processes had opened the terminal, as it does for a prompt.
const WATCHDOG: &str = r#"trap '' INT QUIT TERM HUP
end() {
    for child in $(cat /proc/"$1"/task/*/children); do end "$child"; done
    ls -l /proc/"$1"/fd | grep -q ' /dev/tty$' && prompted=yes
    kill -9 "$1"
}
prompted=
read -r finished || end "$1"
[ "$prompted" ]"#;

/// The argument that makes GNU's `env` restore the default action of SIGTTIN and SIGTTOU, so that
/// the kernel stops a background login that tries to prompt. This is needed within `$(…)`, where an
/// interactive shell ignores these signals, and its descendants inherit that setting.
const STOPPABLE: &str = "--default-signal=TTIN,TTOU";

/// Whether some login of this process owns the terminal.
static IS_OWNED: AtomicBool = AtomicBool::new(false);

/// The state of a login that has been started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    Running,
    /// The command has produced output, or has exited.
    Finished,
    /// The command tried to prompt in the background, and was killed. Start it again.
    NeedsTerminal,
}

/// One login's use of the terminal.
pub struct TerminalLogin {
    terminal: File,
    is_owner: bool,
    /// Whether the login has tried to prompt in the background, and must wait to become the owner.
    needs_terminal: bool,
    process: Option<Pid>,
    /// Runs while this login owns the terminal and has not finished.
    watchdog: Option<Child>,
}

impl TerminalLogin {
    /// Returns `None` if this process has no controlling terminal, so that no login can prompt.
    pub fn new() -> Option<TerminalLogin> {
        let terminal = File::open("/dev/tty").ok()?;
        Some(TerminalLogin {
            terminal,
            is_owner: false,
            needs_terminal: false,
            process: None,
            watchdog: None,
        })
    }

    /// Returns whether the command may be started now. While the owner waits for a passphrase, no
    /// other login starts, because it would only be aborted, which the bastion's sshd penalises.
    pub fn may_start(&mut self) -> bool {
        if !self.is_owner {
            let was_owned = IS_OWNED.swap(true, Ordering::SeqCst);
            self.is_owner = !was_owned;
        }
        self.is_owner || !(self.needs_terminal || self.is_reading_secret())
    }

    /// Returns a command with the program and arguments of `command`. It is kept away from the
    /// terminal, unless this login owns it.
    pub fn prepare(&self, mut command: Command) -> Command {
        static HAS_GNU_ENV: LazyLock<bool> = LazyLock::new(|| {
            let trial = Command::new("env").args([STOPPABLE, "true"]).output();
            trial.is_ok_and(|output| output.status.success())
        });
        if self.is_owner {
            return command;
        }
        if *HAS_GNU_ENV {
            let plain = std::mem::replace(&mut command, Command::new("env"));
            command.arg(STOPPABLE).arg(plain.get_program()).args(plain.get_args());
        }
        command.process_group(0);
        command
    }

    /// Records that the command was started as process `pid`.
    pub fn started(&mut self, pid: u32) {
        self.process = Pid::from_raw(pid.cast_signed());
        if self.is_owner {
            let mut shell = Command::new("/bin/sh");
            shell.args(["-c", WATCHDOG, "paxos-login-watchdog", &pid.to_string()]);
            shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
            self.watchdog = shell.spawn().ok();
        }
    }

    /// Checks the command, whose standard output is `output`.
    pub fn progress(&mut self, output: impl AsFd) -> Progress {
        let mut readable = [PollFd::new(&output, PollFlags::IN)];
        if poll(&mut readable, Some(&Timespec::default())).is_ok_and(|ready| ready > 0) {
            // The newline tells the watchdog script to exit without killing the login.
            if let Some(mut watchdog) = self.watchdog.take() {
                let _ = watchdog.stdin.as_mut().map(|input| input.write_all(b"\n"));
                let _ = watchdog.wait();
            }
            return Progress::Finished;
        }
        if self.is_owner {
            return Progress::Running;
        }
        // If a background login has been stopped by a signal, it has tried to prompt.
        let Some(pid) = self.process else { return Progress::Running };
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        if !matches!(waitid(WaitId::Pid(pid), options), Ok(Some(_))) {
            return Progress::Running;
        }
        let _ = kill_process_group(pid, Signal::KILL);
        self.needs_terminal = true;
        Progress::NeedsTerminal
    }

    /// Returns whether the terminal reads lines without showing them, as at a password prompt.
    fn is_reading_secret(&self) -> bool {
        tcgetattr(&self.terminal).is_ok_and(|modes| {
            modes.local_modes.contains(LocalModes::ICANON)
                && !modes.local_modes.contains(LocalModes::ECHO)
        })
    }
}

impl Drop for TerminalLogin {
    fn drop(&mut self) {
        if let Some(mut watchdog) = self.watchdog.take() {
            // `wait` closes the script's input, so the script kills the unfinished login.
            let has_prompted = watchdog.wait().is_ok_and(|status| status.success());
            if has_prompted
                && self.is_reading_secret()
                && let Ok(mut modes) = tcgetattr(&self.terminal)
            {
                // `Flush` discards a half-typed passphrase, which the shell would otherwise get.
                modes.local_modes |= LocalModes::ECHO;
                let _ = tcsetattr(&self.terminal, OptionalActions::Flush, &modes);
            }
        }
        if self.is_owner {
            IS_OWNED.store(false, Ordering::SeqCst);
        }
    }
}
