//! Starts the helper processes of `paxos lock`. Each helper is the `paxos` binary itself, run with
//! an internal subcommand.
//!
//! A helper's standard input is a socket that carries messages in both directions. The parent
//! process stops a helper through this socket, and never with a signal.

use crate::paxos::child::{Child, Reaper};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use std::io::{self, IoSlice, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

/// The timeout for a helper to start or respond. It allows for a heavily loaded machine.
pub(super) const HELPER_TIMEOUT: Duration = Duration::from_secs(10);

/// Every helper sends this message once to report that it is ready. The monitor sends it again to
/// report that it has received an interrupt.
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
pub(super) async fn start(
    mut command: Command,
    reaper: &Reaper,
) -> io::Result<(Child, UnixStream)> {
    let (near, far) = net::UnixStream::pair()?;
    command.stdin(OwnedFd::from(far)).stdout(Stdio::null()).stderr(Stdio::null());
    let helper = reaper.spawn(&mut command)?;
    // `command` still holds `far`, the helper's end of the socket. Close it in this process, so
    // that reads from `near` return end-of-file when the helper exits.
    drop(command);
    let mut link = for_runtime(near)?;
    match tokio::time::timeout(HELPER_TIMEOUT, read_ack(&mut link)).await {
        Ok(true) => Ok((helper, link)),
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

/// Passes the standard input, output and error of this process to a helper.
pub(super) fn send_standard_streams(link: &UnixStream) -> io::Result<()> {
    let streams = [rustix::stdio::stdin(), rustix::stdio::stdout(), rustix::stdio::stderr()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&streams));
    sendmsg(link, &[IoSlice::new(ACK)], &mut control, SendFlags::empty())?;
    Ok(())
}

/// Runs in a helper process, and returns the streams from [`send_standard_streams`].
pub(super) fn receive_standard_streams(link: &net::UnixStream) -> io::Result<[OwnedFd; 3]> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(link, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty())?;
    let streams: Vec<OwnedFd> = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(streams)) => streams.collect(),
        _ => Vec::new(),
    };
    for stream in &streams {
        fcntl_setfd(stream, FdFlags::CLOEXEC)?;
    }
    streams.try_into().map_err(|_| io::Error::other("the standard streams did not arrive"))
}
