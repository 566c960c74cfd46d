//! Summarises the write-ahead log of a stopped node, so that disaster recovery can choose among the
//! surviving nodes.
//!
//! The node's own binary reads the whole log in a child process, without changing it. The child
//! does not need root, and runs as the node's account, which owns the log. Reading takes about as
//! long as starting the node. If the node's binary is too old, the agent's binary reads the log.

use crate::host::error::HostError;
use crate::host::executable::describe;
use crate::host::reach::pipe::{StderrCollector, TimedReader};
use crate::host::wait::poll_until;
use crate::host::{NodePaths, names, system};
use paxos_ssh_interface::wire::agent_frame::read_frame;
use paxos_ssh_interface::wire::build::is_too_old;
use serde::de::DeserializeOwned;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub use crate::host::remains::{Remains, VOTES_BYTES_MAX};

/// The hidden subcommand that summarises a node's write-ahead log. Its argument is the node's
/// settings file.
pub const SURVEY: &str = "survey-log";

/// The hidden subcommand that reads the cluster version from a node's disk.
pub const SURVEY_VERSION: &str = "survey-version";

/// The time limit for reading a log. A node reads the same log at startup, so this limit is the
/// same as the startup timeout of a node in Kubernetes.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// How long to wait for the child process to exit after killing it. A hung disk can delay the exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The polling interval while waiting for the child process to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs the node's binary with `subcommand` (`SURVEY` or `SURVEY_VERSION`) and decodes its output.
pub(crate) fn survey<T: DeserializeOwned>(
    paths: &NodePaths,
    subcommand: &str,
) -> Result<T, HostError> {
    let failed = |reason: String| {
        let hint = format!(
            "stop the node if it is running; add {} to --lost only if its log is damaged",
            paths.node
        );
        HostError::new(paths, "read its write-ahead log", reason, hint)
    };
    let program = log_reader(paths);
    let mut command = Command::new(&program);
    command.arg(subcommand).arg(paths.path(names::SETTINGS));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let account = system::account_of(&paths.layout).map_err(|error| failed(error.to_string()))?;
    if let Some(account) = account {
        // Use a working directory that the node's account may enter.
        command.current_dir(&paths.directory).uid(account.user).gid(account.group);
    }
    let child = command
        .spawn()
        .map_err(|error| failed(format!("cannot run {}: {error}", program.display())))?;
    read_response(child, READ_TIMEOUT).map_err(failed)
}

/// Returns the binary that reads the node's log.
fn log_reader(paths: &NodePaths) -> PathBuf {
    let installed = paths.executable();
    if describe(&installed).is_some_and(|binary| is_too_old(&binary.version)) {
        // Unlike the agent's path, this link also works after a temporary agent has deleted itself.
        return PathBuf::from("/proc/self/exe");
    }
    installed
}

/// Waits up to `limit` for the child's response, and then kills the child.
fn read_response<T: DeserializeOwned>(mut child: Child, limit: Duration) -> Result<T, String> {
    let (Some(output), Some(errors)) = (child.stdout.take(), child.stderr.take()) else {
        return Err("cannot capture the output of the node's binary".to_owned());
    };
    let mut output = TimedReader::new(output);
    let stderr_tail = StderrCollector::new(errors);
    let deadline = Instant::now() + limit;
    let response = read_frame(|part| output.read_exact(part, deadline));
    if response.is_err() {
        stderr_tail.finish();
    }
    // Kill the child even if it has responded, instead of waiting for it to exit by itself. The
    // child runs under the node's Unix account, so an attacker who controls that account could keep
    // it from exiting.
    let _ended_already = child.kill();
    let _ended_or_hangs = poll_until(EXIT_TIMEOUT, POLL_INTERVAL, || child.try_wait());
    response.map_err(|error| match stderr_tail.text() {
        message if !message.is_empty() => message,
        _ if error.kind() == io::ErrorKind::TimedOut => {
            format!(
                "the node's binary did not finish reading within {}",
                paxos_ssh_interface::advice::rounded(limit)
            )
        }
        _ => format!("unexpected response from the node's binary: {error}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_does_not_answer_is_not_waited_for() {
        let mut command = Command::new("sleep");
        command.arg("600").stdout(Stdio::piped()).stderr(Stdio::piped());
        let why =
            read_response::<()>(command.spawn().unwrap(), Duration::from_millis(50)).unwrap_err();
        assert!(why.contains("within 50ms"), "{why}");
    }
}
