//! Supports nested locks, as in `paxos lock a -- paxos lock b -- COMMAND`.
//!
//! Each `paxos lock` has a *guard*, a process that kills the command's process group before the
//! lock expires. The inner command runs in a separate process group, so the outer guard's SIGKILL
//! would not reach it. The inner guard must therefore enforce the outer lock's deadline too.
//!
//! To learn that deadline, the inner guard connects to the outer guard, through the abstract socket
//! given in [`VARIABLE`]. The outer guard sends each new deadline as a line of text. The inner
//! guard replies with one byte when the inner command's process group has exited.
//!
//! A connection is accepted only if both guards are in the same Unix session. This prevents other
//! users from connecting. It also means that a daemon started with `setsid` is independent of the
//! outer lock.
//!
//! Abstract sockets exist only on Linux, so on other systems the guards are not connected.

use super::spawn::{self, ACK, HELPER_TIMEOUT};
use crate::files::environment;
use crate::recipes::clock::Moment;
use nix::unistd::{Pid, getsid};
use std::ffi::OsStr;
use std::io;
use std::os::unix::net;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The environment variable that passes the guard's socket name to the command.
pub(super) const VARIABLE: &str = "PAXOS_LOCK_GUARD";

/// The delay after a failed `accept`, for example when the guard is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

#[cfg(target_os = "linux")]
fn address(name: &OsStr) -> Option<net::SocketAddr> {
    use std::os::linux::net::SocketAddrExt;
    net::SocketAddr::from_abstract_name(name.as_encoded_bytes()).ok()
}

#[cfg(not(target_os = "linux"))]
fn address(_name: &OsStr) -> Option<net::SocketAddr> {
    None
}

/// Returns whether the peer is in the same Unix session as this process. Returns `None` if the peer
/// has exited or is in another PID namespace.
fn is_of_our_session(link: &UnixStream) -> Option<bool> {
    let pid = link.peer_cred().ok()?.pid().filter(|pid| *pid > 0)?;
    Some(getsid(Some(Pid::from_raw(pid))).ok()? == getsid(None).ok()?)
}

/// The connection to the guard of the enclosing lock.
pub(super) struct OuterGuard {
    lines: Lines<BufReader<UnixStream>>,
    pub(super) deadline: Moment,
    is_closed: bool,
}

impl OuterGuard {
    /// Connects to the outer guard. Returns `None` if there is no enclosing lock or its guard has
    /// exited.
    pub(super) async fn join() -> io::Result<Option<OuterGuard>> {
        let address = environment::variable(VARIABLE).and_then(|name| address(&name));
        let Some(Ok(link)) = address.as_ref().map(net::UnixStream::connect_addr) else {
            return Ok(None);
        };
        let link = spawn::for_runtime(link)?;
        if is_of_our_session(&link) == Some(false) {
            return Ok(None);
        }
        let mut lines = BufReader::new(link).lines();
        let first = tokio::time::timeout(HELPER_TIMEOUT, lines.next_line()).await?;
        let deadline = first.ok().flatten().and_then(|line| Moment::parse(&line));
        Ok(deadline.map(|deadline| OuterGuard { lines, deadline, is_closed: false }))
    }

    /// Waits for a new deadline. If the outer guard disconnects, the outer lock is considered lost
    /// and the deadline is set to now. Cancel safe.
    pub(super) async fn changed(&mut self) {
        if self.is_closed {
            return std::future::pending().await;
        }
        let latest = self.lines.next_line().await.ok().flatten().and_then(|it| Moment::parse(&it));
        (self.deadline, self.is_closed) = (latest.unwrap_or_else(Moment::now), latest.is_none());
    }

    pub(super) async fn report_gone(&mut self) {
        let _may_have_ended = self.lines.get_mut().write_all(ACK).await;
    }
}

/// The connections from the guards of nested locks. Their number is bounded by the file descriptor
/// limit.
pub(super) struct InnerGuards {
    listener: Option<UnixListener>,
    deadline: watch::Sender<Moment>,
    /// One task per inner guard. Its result is whether that guard confirmed its group's exit.
    links: JoinSet<bool>,
    /// Whether an inner guard disconnected without confirming that its group had exited.
    pub(super) has_lost_one: bool,
}

impl InnerGuards {
    pub(super) fn listen(name: &OsStr) -> io::Result<InnerGuards> {
        let bind = |address| {
            let listener = net::UnixListener::bind_addr(&address)?;
            listener.set_nonblocking(true)?;
            UnixListener::from_std(listener)
        };
        Ok(InnerGuards {
            listener: address(name).map(bind).transpose()?,
            deadline: watch::Sender::new(Moment::now()),
            links: JoinSet::new(),
            has_lost_one: false,
        })
    }

    pub(super) fn set_deadline(&self, deadline: Moment) {
        self.deadline.send_if_modified(|latest| std::mem::replace(latest, deadline) != deadline);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    /// Waits for the inner guards, and returns whether each has confirmed that its command's
    /// process group has exited. Call this only after the deadline has passed, because it is the
    /// deadline that makes the inner guards kill their commands.
    pub(super) async fn are_gone(&mut self) -> bool {
        let ending =
            tokio::time::timeout(HELPER_TIMEOUT, std::mem::take(&mut self.links).join_all());
        ending.await.is_ok_and(|gone| !self.has_lost_one && !gone.contains(&false))
    }

    /// Waits until an inner guard connects or disconnects. Cancel safe.
    pub(super) async fn changed(&mut self) {
        let Some(listener) = &self.listener else { return std::future::pending().await };
        tokio::select! {
            Some(is_gone) = self.links.join_next() => {
                self.has_lost_one |= !is_gone.unwrap_or(false);
            }
            accepted = listener.accept() => match accepted {
                Ok((link, _)) if is_of_our_session(&link) == Some(true) => {
                    self.links.spawn(serve(link, self.deadline.subscribe()));
                }
                Ok(_stranger) => {}
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

/// Sends deadlines to one inner guard. Returns whether that guard confirmed that its group has
/// exited.
async fn serve(mut link: UnixStream, mut deadline: watch::Receiver<Moment>) -> bool {
    let (mut from, mut to) = link.split();
    let sending = async {
        loop {
            let line = format!("{}\n", deadline.borrow_and_update().encode());
            if to.write_all(line.as_bytes()).await.is_err() || deadline.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    };
    tokio::select! {
        is_gone = spawn::read_ack(&mut from) => is_gone,
        never = sending => never,
    }
}
