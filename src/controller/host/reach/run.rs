//! Runs a shell command on a host, either over SSH or locally. A pod has no shell, so its command
//! is split into arguments locally and executed directly.
//!
//! Output is captured up to a size limit. Further output is read and discarded, so that the command
//! does not block. The command has no standard input, and it has no timeout because the operator
//! can interrupt it.

use super::connect_error::{ConnectError, NO_KUBECTL, lacks_program};
use super::login::SSH;
use super::pipe::{STDERR_DRAIN_TIMEOUT, each_chunk};
use crate::host::connection::Connection;
use crate::host::pod::{KUBECTL, Pod};
use std::io::{self, Read, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The maximum number of bytes to capture from each output stream. Commands with more output should
/// write to a file.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// The exit status of ssh when it could not run the command; the reason is on standard error.
const SSH_FAILED: i32 = 255;

/// The exit status of `kubectl` when it could not run the command. The command itself may also exit
/// with this status.
const KUBECTL_FAILED: i32 = 1;

/// The message that `kubectl` prints last if the command itself exited with status
/// [`KUBECTL_FAILED`].
const COMMAND_FAILED: &str = "command terminated with exit code 1";

/// The output and exit status of a command that ran on a host or a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CommandOutput {
    /// The exit status. `None` if the command was killed by a signal or no status was received.
    pub exit: Option<i32>,
    /// The command's standard output.
    pub stdout: Vec<u8>,
    /// The command's standard error.
    pub stderr: Vec<u8>,
}

/// Runs the shell command `line` on a host. If `sudo` is true, the command runs as root.
///
/// # Errors
/// Fails if the local process cannot be started, or if the host is unreachable. In the latter case
/// the error contains the message from `ssh` or `kubectl`.
pub fn run(on: &Connection, sudo: bool, line: &str) -> Result<CommandOutput, String> {
    if let Connection::Kubectl(pod) = on {
        return run_in_pod(pod, sudo, line);
    }
    let line =
        if sudo { format!("sudo -n sh -c {}", shell_words::quote(line)) } else { line.to_owned() };
    let mut command = match on.login() {
        Some(login) => {
            if let Some(alias) = login.node_alias() {
                let error = ConnectError::of_node_alias(login, &alias);
                return Err(format!("{}; {}", error.reason, error.hint));
            }
            let mut ssh = Command::new(SSH);
            ssh.arg("-T").args(login.words()).arg(line);
            ssh
        }
        None => {
            let mut shell = Command::new("sh");
            shell.args(["-c", &line]);
            shell
        }
    };
    let ran = capture(&mut command).map_err(|error| format!("cannot run the command: {error}"))?;
    match (on.login(), ran.exit) {
        (Some(_), Some(SSH_FAILED)) => Err(String::from_utf8_lossy(&ran.stderr).trim().to_owned()),
        _ => Ok(ran),
    }
}

fn run_in_pod(pod: &Pod, sudo: bool, line: &str) -> Result<CommandOutput, String> {
    let args =
        shell_words::split(line).map_err(|error| format!("cannot run the command: {error}"))?;
    if sudo {
        return Err("sudo is not available in a pod; omit --sudo".to_owned());
    }
    let ran = capture(Command::new(KUBECTL).args(pod.exec(&args)));
    let ran = ran.map_err(|error| format!("cannot run {KUBECTL}: {error}; {NO_KUBECTL}"))?;
    let stderr = String::from_utf8_lossy(&ran.stderr);
    if ran.exit != Some(0) && lacks_program(&stderr) {
        return Err(format!(
            "{}\nthe image contains only paxos, with no shell; to run other programs: {} \
             --image=busybox --target={}",
            stderr.trim(),
            pod.to_command("debug --stdin --tty"),
            pod.container
        ));
    }
    if kubectl_failed(&ran) {
        let error = ConnectError::of_pod(pod, &stderr, &io::ErrorKind::UnexpectedEof.into());
        return Err(format!("{}; {}", error.reason, error.hint));
    }
    Ok(ran)
}

/// Returns whether the exit status shows a failure of `kubectl` itself, such as a lost connection,
/// and not a failure of the command.
fn kubectl_failed(ran: &CommandOutput) -> bool {
    // The two cases differ only in the last line of standard error. If the output was truncated,
    // that line is unknown, and the failure is attributed to the command.
    let is_whole = ran.stderr.len() < KEPT_BYTES_MAX;
    let stderr = ran.stderr.trim_ascii_end();
    ran.exit == Some(KUBECTL_FAILED) && is_whole && !stderr.ends_with(COMMAND_FAILED.as_bytes())
}

fn capture(command: &mut Command) -> io::Result<CommandOutput> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let output = child.stdout.take();
    let errors = child.stderr.take();
    // This channel carries no messages. It disconnects when the thread below finishes.
    let (end_sender, ended) = sync_channel::<()>(0);
    let kept_errors = Arc::new(Mutex::new(Vec::new()));
    let errors_buffer = Arc::clone(&kept_errors);
    std::thread::spawn(move || {
        let _end_sender = end_sender;
        keep(errors, &errors_buffer);
    });
    let kept_output = Mutex::new(Vec::new());
    keep(output, &kept_output);
    let exit = child.wait()?.code();
    // Wait only briefly for the end of standard error. With a jump host, `ssh` starts a second
    // `ssh` process, which may keep running and hold the pipe open.
    let _ = ended.recv_timeout(STDERR_DRAIN_TIMEOUT);
    let stderr = std::mem::take(&mut *locked(&kept_errors));
    let stdout = std::mem::take(&mut *locked(&kept_output));
    Ok(CommandOutput { exit, stdout, stderr })
}

fn locked(kept: &Mutex<Vec<u8>>) -> MutexGuard<'_, Vec<u8>> {
    // The captured output is still valid if the mutex is poisoned.
    kept.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads `from` into `into` until end of file. A read error is ignored, because partial output is
/// still worth showing.
fn keep(from: Option<impl Read>, into: &Mutex<Vec<u8>>) {
    let Some(from) = from else { return };
    let _ = each_chunk(from, |chunk| {
        let mut kept = locked(into);
        let space = KEPT_BYTES_MAX.saturating_sub(kept.len());
        kept.write_all(&chunk[..chunk.len().min(space)])
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn here(line: &str) -> CommandOutput {
        run(&Connection::Local, false, line).unwrap()
    }

    #[test]
    fn both_outputs_and_the_exit_status_are_kept() {
        let ran = here("echo out; echo err >&2; exit 7");
        assert_eq!(
            ran,
            CommandOutput { exit: Some(7), stdout: b"out\n".into(), stderr: b"err\n".into() }
        );
        let ran = here("kill -9 $$");
        assert_eq!(ran.exit, None);
    }

    #[test]
    fn a_failure_of_kubectl_is_distinguished_from_one_of_the_command() {
        for (exit, stderr, expected) in [
            (1, "error: unable to upgrade connection: container not found (\"paxos\")\n", true),
            (1, "Error from server (NotFound): pods \"paxos-0\" not found\n", true),
            (1, "no such key\ncommand terminated with exit code 1\n", false),
            (3, "command terminated with exit code 3\n", false),
            (0, "", false),
        ] {
            let ran = CommandOutput { exit: Some(exit), stdout: Vec::new(), stderr: stderr.into() };
            assert_eq!(kubectl_failed(&ran), expected, "{stderr}");
        }
    }

    #[test]
    fn a_background_process_that_keeps_stderr_open_is_not_waited_for() {
        let begun = std::time::Instant::now();
        let ran = here("echo out; echo err >&2; sleep 600 >/dev/null & echo $!");
        assert!(begun.elapsed() < 60 * STDERR_DRAIN_TIMEOUT);
        assert_eq!(ran.stderr, b"err\n");
        let text = String::from_utf8(ran.stdout).unwrap();
        let pid = text.lines().nth(1).unwrap();
        here(&format!("kill {pid}"));
    }

    #[test]
    fn a_flood_is_cut_and_does_not_stop_the_command() {
        let ran = here("head -c 9000000 /dev/zero; echo done >&2");
        assert_eq!(ran.stdout.len(), KEPT_BYTES_MAX);
        assert_eq!((ran.exit, ran.stderr.as_slice()), (Some(0), &b"done\n"[..]));
    }
}
