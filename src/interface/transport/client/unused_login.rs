//! Handles *unused logins*. An unused login is a `ProxyCommand` that is still logging in when the
//! client stops needing the connection, for example because another node responded first or a
//! request timed out.
//!
//! A proxy command is usually an `ssh` that logs in to a bastion. Killing it during the login is
//! harmful: since OpenSSH 9.8, sshd penalises the source address of every connection that closes
//! before authentication, and eventually blocks that address. The command is therefore left running
//! until it produces output, or until a time limit. Any output comes from the node behind the
//! bastion, so it proves that the login to the bastion has finished.
//!
//! A shell script does the waiting, and then kills the command. Unlike a thread, the script can
//! outlive this process, so a short-lived `paxos` command can exit immediately. A login that
//! could use the terminal is the exception; see [`super::terminal`].

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The maximum total running time of an unused proxy command. After this time, the command is
/// killed even if it has printed nothing.
const LOGIN_MAX: Duration = Duration::from_secs(20);

/// The limit on unused logins per node. While this many are running, a new connection attempt to
/// that node waits. Otherwise a caller that keeps timing out and reconnecting would exceed the
/// bastion's limit on concurrent logins.
const RECENT_MAX: usize = 2;

/// An unused login counts towards `RECENT_MAX` only for this long after it started. An older login
/// may be stuck because of a network outage, and must not block new connection attempts once the
/// network is back.
const RECENT_FOR: Duration = Duration::from_secs(5);

/// The polling interval of a connection attempt that waits because of [`RECENT_MAX`].
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A script that kills process `$1` when that process prints a line, or after `$2` seconds. The
/// script reads the process's output on its standard input. On EOF the script sends no signal,
/// because the process has already exited and its PID may have been reused.
const SUPERVISOR: &str = r#"exec 3<&0
sleep "$2" & timer=$!
{ read -r line <&3 && kill -9 "$1"; kill -9 $timer; } &
wait $timer
[ $? -gt 128 ] || kill -9 "$1" $!
wait"#;

/// One run of a proxy command.
#[derive(Clone, PartialEq, Eq)]
pub struct LoginAttempt {
    /// The host and port that the command connects to.
    target: (String, u16),
    started: Instant,
}

/// Returns the unused logins that count towards `RECENT_MAX`.
fn recent() -> MutexGuard<'static, Vec<LoginAttempt>> {
    static UNUSED: Mutex<Vec<LoginAttempt>> = Mutex::new(Vec::new());
    let mut unused = UNUSED.lock().unwrap_or_else(PoisonError::into_inner);
    unused.retain(|login| login.started.elapsed() < RECENT_FOR);
    unused
}

/// Waits until another proxy command for this node may start. The caller applies the dial timeout.
pub(super) async fn wait_for_capacity(host: &str, port: u16) {
    let target = (host.to_owned(), port);
    let running = || recent().iter().filter(|login| login.target == target).count();
    while running() >= RECENT_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl LoginAttempt {
    /// Records that a command for `host` and `port` starts now.
    pub fn begin(host: &str, port: u16) -> LoginAttempt {
        LoginAttempt { target: (host.to_owned(), port), started: Instant::now() }
    }

    /// Lets process `pid` run until it writes a line to `output`, exits, or reaches [`LOGIN_MAX`].
    ///
    /// Dropping `owner` must kill and reap the process. `owner` is dropped when the supervising
    /// script exits, or immediately if the script cannot be started.
    pub fn finish_unused(self, pid: u32, output: OwnedFd, owner: impl Send + 'static) {
        let Some(left) = LOGIN_MAX.checked_sub(self.started.elapsed()) else { return };
        let Ok(mut supervisor) = supervise(pid, output, left) else { return };
        recent().push(self.clone());
        let reap = move || {
            let _ = supervisor.wait();
            drop(owner);
            recent().retain(|login| *login != self);
        };
        // If the thread cannot start, `owner` is dropped, which kills the process.
        let _ = std::thread::Builder::new().name("unused-login".into()).spawn(reap);
    }
}

fn supervise(pid: u32, output: OwnedFd, limit: Duration) -> io::Result<std::process::Child> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", SUPERVISOR, "paxos-unused-login"]);
    shell.args([pid.to_string(), limit.as_secs().to_string()]);
    shell.stdin(output).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_runs_until_it_prints_or_exits_or_times_out() {
        for (script, seconds, exit) in [
            ("sleep 0.2; exit 7", 600, Some(7)),
            ("echo SSH-2.0-node; exec sleep 600", 600, None),
            ("exec sleep 600", 0, None),
        ] {
            let mut shell = Command::new("sh");
            let mut child = shell.args(["-c", script]).stdout(Stdio::piped()).spawn().unwrap();
            let output = OwnedFd::from(child.stdout.take().unwrap());
            supervise(child.id(), output, Duration::from_secs(seconds)).unwrap().wait().unwrap();
            assert_eq!(child.wait().unwrap().code(), exit, "{script}");
        }
    }
}
