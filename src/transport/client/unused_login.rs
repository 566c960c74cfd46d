//! Lets a proxy command finish logging in after its connection has become unnecessary.
//!
//! Since OpenSSH 9.8, sshd penalises the source address of every connection that closes before
//! authentication, and eventually blocks that address. A proxy command is usually an `ssh` that
//! logs in to a bastion, so it must not be killed just because another node responded first or a
//! request timed out. Its first output comes from the node, which proves that the login is over.
//!
//! A shell script waits for that output. Unlike a thread, the script keeps enforcing the time limit
//! after this process exits, so a short command does not have to wait for its unused logins.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long after its start an unused proxy command is killed, even if it has printed nothing.
const LOGIN_MAX: Duration = Duration::from_secs(20);

/// The number of recent unused logins for one node at which further dials wait. Without this limit,
/// a caller with a short timeout would exceed the bastion's limit on concurrent logins.
const RECENT_MAX: usize = 2;

/// How long a login counts as recent. An older one may be stuck because of an outage, and must not
/// delay the recovery.
const RECENT_FOR: Duration = Duration::from_secs(5);

/// The polling interval of a dial that waits because of [`RECENT_MAX`].
const POLL_EVERY: Duration = Duration::from_millis(50);

/// Kills process `$1` when a line arrives on standard input, or after `$2` seconds. At the end of
/// the input, the process has exited and its pid may be reused, so the script sends no signal.
const SUPERVISOR: &str = r#"exec 3<&0
sleep "$2" & timer=$!
{ read -r line <&3 && kill -9 "$1"; kill -9 $timer; } &
wait $timer
[ $? -gt 128 ] || kill -9 "$1" $!
wait"#;

/// One run of a proxy command.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct LoginAttempt {
    /// The host and port that the command connects to.
    target: (String, u16),
    started: Instant,
}

fn recent() -> MutexGuard<'static, Vec<LoginAttempt>> {
    static UNUSED: Mutex<Vec<LoginAttempt>> = Mutex::new(Vec::new());
    let mut unused = UNUSED.lock().unwrap_or_else(PoisonError::into_inner);
    unused.retain(|login| login.started.elapsed() < RECENT_FOR);
    unused
}

/// Waits until another proxy command for this node may start. The caller applies the dial timeout.
pub(super) async fn wait_for_room(host: &str, port: u16) {
    let target = (host.to_owned(), port);
    let running = || recent().iter().filter(|login| login.target == target).count();
    while running() >= RECENT_MAX {
        tokio::time::sleep(POLL_EVERY).await;
    }
}

impl LoginAttempt {
    /// Records that a command for `host` and `port` starts now.
    pub(crate) fn begin(host: &str, port: u16) -> LoginAttempt {
        LoginAttempt { target: (host.to_owned(), port), started: Instant::now() }
    }

    /// Lets process `pid` run until it writes a line to `output`, exits, or reaches [`LOGIN_MAX`].
    /// `owner` must kill and reap the process when it is dropped. That happens immediately if the
    /// process cannot be supervised.
    pub(crate) fn finish_unused(self, pid: u32, output: OwnedFd, owner: impl Send + 'static) {
        let Some(left) = LOGIN_MAX.checked_sub(self.started.elapsed()) else { return };
        let Ok(mut supervisor) = supervise(pid, output, left) else { return };
        recent().push(self.clone());
        let reap = move || {
            let _reaped_elsewhere = supervisor.wait();
            drop(owner);
            recent().retain(|login| *login != self);
        };
        let _killed_on_failure =
            std::thread::Builder::new().name("unused-login".into()).spawn(reap);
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
