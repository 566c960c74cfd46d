//! Starts the helper processes of `paxos lock`. Each helper is the `paxos` binary itself, run with
//! an internal subcommand.
//!
//! A helper's standard input is a socket that carries messages in both directions. The parent
//! process stops a helper through this socket, and never with a signal. If the helper had already
//! exited and been reaped, a signal could hit an unrelated process with the same PID.

use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

/// The timeout for a helper to start or respond. It allows for a heavily loaded machine.
pub(super) const HELPER_TIMEOUT: Duration = Duration::from_secs(10);

/// The only message that helpers send. Every helper sends it once to report that it is ready. A
/// helper may send it again later to report an event that is specific to its job, such as having
/// received an interrupt.
pub(super) const ACK: &[u8] = b"y";

/// Builds the command that starts a helper in a new process group.
pub(super) fn command(subcommand: &str) -> io::Result<Command> {
    // `/proc/self/exe` still refers to the running binary after an upgrade has replaced the file.
    let link = std::path::Path::new("/proc/self/exe");
    let mut command =
        Command::new(if link.exists() { link.into() } else { std::env::current_exe()? });
    command.arg0("paxos").arg(subcommand).process_group(0);
    Ok(command)
}

/// Starts a helper, and waits until it is ready.
pub(super) async fn start(mut command: Command) -> io::Result<UnixStream> {
    let (near, far) = net::UnixStream::pair()?;
    command.stdin(OwnedFd::from(far)).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    // `command` still holds `far`, the helper's end of the socket. Close it in this process, so
    // that reads from `near` return end-of-file when the helper exits.
    drop(command);
    let mut link = for_runtime(near)?;
    match tokio::time::timeout(HELPER_TIMEOUT, read_ack(&mut link)).await {
        Ok(true) => Ok(link),
        _ => Err(io::Error::other("a helper process did not start")),
    }
}

/// Waits for one byte from the process at the other end of `link`. Returns false if that process
/// closes the socket instead. This function is cancel safe.
pub(super) async fn read_ack(link: &mut (impl AsyncReadExt + Unpin)) -> bool {
    link.read_u8().await.is_ok()
}

pub(super) fn for_runtime(link: net::UnixStream) -> io::Result<UnixStream> {
    link.set_nonblocking(true)?;
    UnixStream::from_std(link)
}

/// Runs in a helper process. Reports to the parent process that the helper is ready, and returns
/// the socket that connects the two.
pub(super) fn ready() -> io::Result<net::UnixStream> {
    let mut link = net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    link.write_all(ACK)?;
    Ok(link)
}
