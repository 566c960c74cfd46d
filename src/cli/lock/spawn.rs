//! Starts this program once more, under a hidden word.
//!
//! A helper's standard input is a socket, over which it also answers. `paxos` ends a helper through
//! that socket, and never by a signal: once the helper is reaped, its pid may be another process's.

use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

/// For a helper to start, or to answer, on a machine that is very busy.
pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// A helper's only word. First it means that the helper is ready.
pub(super) const YES: &[u8] = b"y";

/// The command that starts a helper in a process group of its own.
pub(super) fn command(word: &str) -> io::Result<Command> {
    // The link still leads to the program after an upgrade has replaced its file.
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
    // It holds our copy of the far end.
    drop(command);
    let mut link = for_runtime(near)?;
    match tokio::time::timeout(ANSWER_LIMIT, says_yes(&mut link)).await {
        Ok(true) => Ok(link),
        _ => Err(io::Error::other("a helper process did not start")),
    }
}

/// False if the other end closes instead. Cancelling is safe.
pub(super) async fn says_yes(link: &mut (impl AsyncReadExt + Unpin)) -> bool {
    link.read_u8().await.is_ok()
}

pub(super) fn for_runtime(link: net::UnixStream) -> io::Result<UnixStream> {
    link.set_nonblocking(true)?;
    UnixStream::from_std(link)
}

/// In a helper: tells `paxos` that it is ready.
pub(super) fn ready() -> io::Result<net::UnixStream> {
    let mut link = net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    link.write_all(YES)?;
    Ok(link)
}
