//! Manages the local `ssh` or `kubectl` child process through which the controller runs a command
//! on a host or in a pod.

use super::child;
use super::child::ChildGuard;
use super::connect_error::{ConnectError, NO_CLIENT, NO_KUBECTL, SshExit};
use super::login::{Login, SSH};
use super::pipe::{StderrCollector, TimedReader};
use crate::host::pod::{KUBECTL, Pod};
use paxos_ssh_interface::transport::client::terminal::TerminalLogin;
use paxos_ssh_interface::wire::agent_frame::{read_frame, write_frame};
use paxos_ssh_interface::wire::error::REPORT_DEFECT;
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, Write};
use std::process::{Child, ChildStdin};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// The target of a connection.
#[derive(Debug, Clone)]
pub(crate) enum Destination {
    /// A host's sshd.
    Host(Login),
    /// A pod's container.
    Pod(Pod),
}

/// A running `ssh` or `kubectl` process, which is killed when this value is dropped.
pub(crate) struct RemoteProcess {
    target: Destination,
    /// The process's standard input. Closing it makes the remote command exit. The field is
    /// declared before `child`, so that it is closed before the local process is killed.
    input: Option<ChildStdin>,
    /// The local process. It is killed on drop, because it might never exit by itself if the host
    /// is unreachable.
    pub(super) child: ChildGuard,
    pub(crate) output: TimedReader,
    stderr_tail: StderrCollector,
    /// Whether an SSH host has responded yet. Until it has, any error output comes from `ssh`
    /// itself.
    pub(crate) responded: bool,
    /// The output of `uname -m` on an SSH host.
    pub(super) architecture: Option<String>,
}

impl RemoteProcess {
    /// Runs a shell command on a host over SSH. The command must print something at once, which
    /// shows that the login has completed. Also returns the deadline for that output, which is
    /// `limit` after the login started. A login that may prompt for a password or passphrase has to
    /// wait until the terminal is free.
    pub(super) fn over_ssh(
        login: &Login,
        command: &str,
        limit: Duration,
    ) -> Result<(RemoteProcess, Instant), ConnectError> {
        // Check this before the login, because the node's `ProxyCommand` may log in to the same
        // host, and `ssh` would then start itself without end.
        if let Some(alias) = login.node_alias() {
            return Err(ConnectError::of_node_alias(login, &alias));
        }
        let ssh = || {
            let mut ssh = child::ignoring_sigint(SSH);
            ssh.arg("-T").args(login.words_of_master()).arg(command);
            ssh
        };
        // Only a login through a jump host may need the terminal. `BatchMode` forbids prompts, but
        // the `ssh` for a jump host does not inherit that option.
        let started = match TerminalLogin::new().filter(|_| login.is_behind_another() == Ok(true)) {
            Some(terminal) => child::log_in_at_terminal(terminal, ssh, limit).transpose(),
            None => Some(child::spawn_piped(ssh()).map(|child| (child, Instant::now()))),
        };
        let started = started.ok_or_else(|| {
            let reason = "the logins to other hosts are still prompting";
            ConnectError::new(reason, "add the key for the jump host to an ssh-agent")
        })?;
        let deadline = started.as_ref().map_or_else(|_| Instant::now(), |(_, at)| *at + limit);
        let host = Destination::Host(login.clone());
        let child = started.map(|(child, _)| child);
        Ok((RemoteProcess::of(host, child, SSH, NO_CLIENT)?, deadline))
    }

    /// Runs `kubectl` with the arguments `args`. `pod` is used for error messages.
    pub(super) fn at_pod(pod: &Pod, args: &[String]) -> Result<RemoteProcess, ConnectError> {
        let mut kubectl = child::ignoring_sigint(KUBECTL);
        kubectl.args(args);
        RemoteProcess::of(
            Destination::Pod(pod.clone()),
            child::spawn_piped(kubectl),
            KUBECTL,
            NO_KUBECTL,
        )
    }

    /// Wraps the result of spawning `program`. `hint` is the advice to give if spawning has failed.
    fn of(
        target: Destination,
        child: io::Result<Child>,
        program: &str,
        hint: &str,
    ) -> Result<RemoteProcess, ConnectError> {
        let mut child = child
            .map_err(|error| ConnectError::new(format!("cannot run {program}: {error}"), hint))?;
        let pipes = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let child = ChildGuard::new(child);
        let (input @ Some(_), Some(output), Some(errors)) = pipes else {
            return Err(ConnectError::new(
                format!("cannot open pipes to {program}"),
                REPORT_DEFECT,
            ));
        };
        let output = TimedReader::new(output);
        let stderr_tail = StderrCollector::new(errors);
        Ok(RemoteProcess {
            target,
            child,
            input,
            output,
            stderr_tail,
            responded: false,
            architecture: None,
        })
    }

    /// Starts a watchdog that kills the process after `limit`. Dropping the returned sender cancels
    /// the watchdog. Killing the process is the only way to interrupt a write to a host that has
    /// stopped reading.
    pub(super) fn kill_after(&self, limit: Duration) -> SyncSender<()> {
        let (cancel, cancelled) = sync_channel::<()>(0);
        let child_pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        std::thread::spawn(move || {
            if let (Err(RecvTimeoutError::Timeout), Some(pid)) =
                (cancelled.recv_timeout(limit), child_pid)
            {
                // The caller has not reaped the process yet, so its pid cannot have been reused.
                let _ended_already = kill_process(pid, Signal::KILL);
            }
        });
        cancel
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let input = self.input.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        input.write_all(bytes)?;
        input.flush()
    }

    /// Like [`RemoteProcess::send`], but times out after `limit`.
    pub(super) fn send_within(&mut self, bytes: &[u8], limit: Duration) -> io::Result<()> {
        let begun = Instant::now();
        let _watchdog = self.kill_after(limit);
        match self.send(bytes) {
            // The write failed because the watchdog killed the process.
            Err(_) if begun.elapsed() >= limit => Err(io::ErrorKind::TimedOut.into()),
            sent => sent,
        }
    }

    /// Sends a request frame and reads the response frame, within a total time of `limit`.
    pub(crate) fn exchange<A: DeserializeOwned>(
        &mut self,
        call: &impl Serialize,
        limit: Duration,
    ) -> io::Result<A> {
        let deadline = Instant::now() + limit;
        let mut frame = Vec::new();
        write_frame(&mut frame, call)?;
        self.send_within(&frame, limit)?;
        read_frame(|into| self.output.read_exact(into, deadline))
    }

    /// Shuts the process down and returns a user-facing explanation of `error`.
    pub(crate) fn explain(&mut self, error: &io::Error) -> ConnectError {
        let timed_out = error.kind() == io::ErrorKind::TimedOut;
        self.input = None;
        // A process that hangs or sends invalid data would not exit on its own.
        if timed_out || error.kind() == io::ErrorKind::InvalidData {
            self.child.kill();
        }
        self.child.wait();
        self.stderr_tail.finish();
        let stderr = self.stderr_tail.text();
        if timed_out && stderr.is_empty() {
            let command = match &self.target {
                Destination::Host(login) => format!("{} true", login.to_command()),
                Destination::Pod(pod) => pod.to_command("get pod"),
            };
            let hint = format!("test the connection: {command}");
            return ConnectError::new("timed out waiting for a response", hint);
        }
        match &self.target {
            Destination::Host(login) => {
                ConnectError::explain(login, &stderr, error, self.responded)
            }
            Destination::Pod(pod) => ConnectError::of_pod(pod, &stderr, error),
        }
    }

    /// Returns the reason why `ssh` exited. Call [`RemoteProcess::explain`] first.
    pub(super) fn exit_reason(&self) -> SshExit {
        SshExit::of(&self.stderr_tail.text(), self.responded)
    }

    /// Returns the last line of the process's standard error.
    pub(super) fn last_error_line(&self) -> String {
        let text = self.stderr_tail.text();
        text.lines().last().unwrap_or("no error message").to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::pod::tests::pod;

    #[test]
    fn a_write_that_is_not_read_times_out() {
        let mut sleep = std::process::Command::new("sleep");
        sleep.arg("600");
        let mut process =
            RemoteProcess::of(Destination::Pod(pod()), child::spawn_piped(sleep), "sleep", "")
                .unwrap();
        // Send more data than the pipe buffer holds.
        let sent = process.send_within(&vec![0; 4 << 20], Duration::from_millis(50));
        assert_eq!(sent.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
