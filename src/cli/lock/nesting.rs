//! A lock that is taken under another: the links between their guards.
//!
//! The inner command has a process group of its own, which the outer guard's SIGKILL would miss. So
//! the inner guard connects to the outer one, at the abstract socket that [`VARIABLE`] names. It is
//! sent each deadline as a line, and answers one byte when its group is gone.
//!
//! Both must be in one session. That keeps other users out, and leaves a daemon free, which has
//! left the outer group too. Only Linux has such sockets; elsewhere no guard has an outer one.

use super::spawn::{self, ANSWER_LIMIT, YES};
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

/// In the command's environment.
pub(super) const VARIABLE: &str = "PAXOS_LOCK_GUARD";

/// After a failed accept, as when the guard has no file descriptor left.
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

/// None if the peer is outside of this pid namespace, or has ended.
fn is_of_our_session(link: &UnixStream) -> Option<bool> {
    let pid = link.peer_cred().ok()?.pid().filter(|pid| *pid > 0)?;
    Some(getsid(Some(Pid::from_raw(pid))).ok()? == getsid(None).ok()?)
}

/// The guard of the lock under which this one is taken.
pub(super) struct Outer {
    lines: Lines<BufReader<UnixStream>>,
    pub(super) deadline: Moment,
    is_closed: bool,
}

impl Outer {
    /// None if there is none, or it has ended.
    pub(super) async fn join() -> io::Result<Option<Outer>> {
        let address = std::env::var_os(VARIABLE).and_then(|name| address(&name));
        let Some(Ok(link)) = address.as_ref().map(net::UnixStream::connect_addr) else {
            return Ok(None);
        };
        let link = spawn::for_runtime(link)?;
        if is_of_our_session(&link) == Some(false) {
            return Ok(None);
        }
        let mut lines = BufReader::new(link).lines();
        let first = tokio::time::timeout(ANSWER_LIMIT, lines.next_line()).await?;
        let deadline = first.ok().flatten().and_then(|line| Moment::parse(&line));
        Ok(deadline.map(|deadline| Outer { lines, deadline, is_closed: false }))
    }

    /// Waits for a new deadline. Without its guard the outer lock counts as lost. Cancelling is
    /// safe.
    pub(super) async fn changed(&mut self) {
        if self.is_closed {
            return std::future::pending().await;
        }
        let told = self.lines.next_line().await.ok().flatten().and_then(|it| Moment::parse(&it));
        (self.deadline, self.is_closed) = (told.unwrap_or_else(Moment::now), told.is_none());
    }

    pub(super) async fn tell_gone(&mut self) {
        let _may_have_ended = self.lines.get_mut().write_all(YES).await;
    }
}

/// The guards of the locks that the command takes. Each costs a file descriptor, which bounds them.
pub(super) struct Inners {
    listener: Option<UnixListener>,
    deadline: watch::Sender<Moment>,
    links: JoinSet<bool>,
    /// One has ended without saying that its group is gone.
    pub(super) has_lost_one: bool,
}

impl Inners {
    pub(super) fn listen(name: &OsStr) -> io::Result<Inners> {
        let bind = |address| {
            let listener = net::UnixListener::bind_addr(&address)?;
            listener.set_nonblocking(true)?;
            UnixListener::from_std(listener)
        };
        Ok(Inners {
            listener: address(name).map(bind).transpose()?,
            deadline: watch::Sender::new(Moment::now()),
            links: JoinSet::new(),
            has_lost_one: false,
        })
    }

    pub(super) fn tell(&self, deadline: Moment) {
        self.deadline.send_if_modified(|told| std::mem::replace(told, deadline) != deadline);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    /// After the deadline, when they end by themselves: whether all their groups are gone.
    pub(super) async fn are_gone(&mut self) -> bool {
        let ending = tokio::time::timeout(ANSWER_LIMIT, std::mem::take(&mut self.links).join_all());
        ending.await.is_ok_and(|gone| !self.has_lost_one && !gone.contains(&false))
    }

    /// Waits until one comes or goes. Cancelling is safe.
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

/// Answers whether the inner group is known to be gone.
async fn serve(mut link: UnixStream, mut deadline: watch::Receiver<Moment>) -> bool {
    let (mut from, mut to) = link.split();
    let telling = async {
        loop {
            let line = format!("{}\n", deadline.borrow_and_update().to_words());
            if to.write_all(line.as_bytes()).await.is_err() || deadline.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    };
    tokio::select! {
        is_gone = spawn::says_yes(&mut from) => is_gone,
        never = telling => never,
    }
}
