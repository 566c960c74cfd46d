//! Starts the helper processes of `paxos lock`, by running the same binary with an internal
//! subcommand.
//!
//! A helper's standard input is a socket that carries messages in both directions. `paxos` stops a
//! helper through this socket and never with a signal, because the helper may already have been
//! reaped and its PID reused.

use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

/// The timeout for a helper to start or respond. It allows for a heavily loaded machine.
pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// The only message that helpers send. The first occurrence means that the helper is ready. The
/// meaning of a second occurrence depends on the helper.
pub(super) const YES: &[u8] = b"y";

/// Builds the command that starts a helper in a new process group.
pub(super) fn command(word: &str) -> io::Result<Command> {
    // `/proc/self/exe` still refers to the running binary after an upgrade has replaced the file.
    let link = std::path::Path::new("/proc/self/exe");
    let mut command =
        Command::new(if link.exists() { link.into() } else { std::env::current_exe()? });
    command.arg0("paxos").arg(word).process_group(0);
    Ok(command)
}

/// Starts a helper, and waits until it is ready.
pub(super) async fn start(mut command: Command) -> io::Result<UnixStream> {
    let (near, far) = net::UnixStream::pair()?;
    command.stdin(OwnedFd::from(far)).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    // Dropping `command` closes this process's copy of the helper's end of the socket.
    drop(command);
    let mut link = for_runtime(near)?;
    match tokio::time::timeout(ANSWER_LIMIT, says_yes(&mut link)).await {
        Ok(true) => Ok(link),
        _ => Err(io::Error::other("a helper process did not start")),
    }
}

/// Waits for one byte from the peer. Returns false if the peer closes the socket instead. Cancel
/// safe.
pub(super) async fn says_yes(link: &mut (impl AsyncReadExt + Unpin)) -> bool {
    link.read_u8().await.is_ok()
}

pub(super) fn for_runtime(link: net::UnixStream) -> io::Result<UnixStream> {
    link.set_nonblocking(true)?;
    UnixStream::from_std(link)
}

/// Reports to `paxos` that the calling helper is ready, and returns the socket.
pub(super) fn ready() -> io::Result<net::UnixStream> {
    let mut link = net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    link.write_all(YES)?;
    Ok(link)
}
