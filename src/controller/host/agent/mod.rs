//! The code that runs on the host of a node or a sidecar, and serves the controller's calls.
//!
//! Only the controller starts the agent, over SSH, as the login account or as root. It does not
//! authenticate its caller: anyone who can start it can do the same without it. It exits when its
//! standard input closes, and leaves only the nodes running.
//!
//! * [`local`] answers each call on this machine; the controller also uses it directly.
//! * `look` reports what is there, `ports` which process holds a port, and [`remains`] what the log
//!   of a stopped node contains.
//! * `install` writes files, and `ownership` gives files that root created to the right user.
//! * [`lifecycle`] starts and stops a node. `service` runs it, like a sidecar, under [`systemd`] or
//!   in the [`background`].
//! * For `paxos-ctl check`, `probe` measures the host, with its `directory` and `disk`, and
//!   `trial_login` logs in at the `test_listener` of other hosts.

pub mod background;
pub(crate) mod directory;
pub(crate) mod disk;
pub(crate) mod install;
pub mod lifecycle;
pub mod local;
pub(crate) mod look;
pub(crate) mod ownership;
pub(crate) mod ports;
pub(crate) mod probe;
pub mod remains;
pub(crate) mod service;
pub mod systemd;
pub(crate) mod test_listener;
pub(crate) mod trial_login;

use super::error::HostError;
use super::interface::Host;
use super::lock::RENEW_EVERY;
use super::protocol::{Answer, Call, Hello, PROTOCOL, Reply};
use crate::wire::agent_frame::{read_frame, write_frame};
use crate::wire::build::Build;
use local::LocalHost;
use rustix::fs::Mode;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};

pub use super::protocol::AGENT;

/// Answers calls until there are no more.
///
/// # Errors
/// When the input is not a call, or the output is closed.
pub fn serve(mut input: impl Read, mut output: impl Write) -> io::Result<()> {
    // Each file gets the mode that it is made with, whatever umask the login or sudo set.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    write_frame(&mut output, &Hello { protocol: PROTOCOL, version: Build::own().version.clone() })?;
    let agent = Agent::default();
    std::thread::scope(|threads| {
        let (_until_it_ends, ended) = sync_channel::<()>(0);
        threads.spawn(|| agent.keep_renewing(ended));
        loop {
            let call = match read_frame(|bytes| input.read_exact(bytes)) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                call => call?,
            };
            agent.works.store(true, Ordering::Relaxed);
            let missing_addresses =
                Reply::asks_for_addresses(&call).map_or_else(Vec::new, look::missing_addresses);
            let answer = agent.answer(call).unwrap_or_else(Answer::from);
            agent.works.store(false, Ordering::Relaxed);
            write_frame(&mut output, &Reply { answer, missing_addresses }.encode())?;
        }
    })
}

#[derive(Default)]
struct Agent {
    host: LocalHost,
    /// Whether a call is in progress.
    works: AtomicBool,
}

impl Agent {
    /// Renews the locks during a call, when the controller cannot. Between calls only the
    /// controller does: it may be gone although its connection still looks open.
    fn keep_renewing(&self, ended: Receiver<()>) {
        while let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(RENEW_EVERY) {
            if self.works.load(Ordering::Relaxed) {
                self.host.locks.renew_all();
            }
        }
    }

    /// Refuses changes by a controller that has lost the host's lock to another.
    fn answer(&self, call: Call) -> Result<Answer, HostError> {
        if call.is_change() {
            self.host.renew(&call.subject().0)?;
        }
        self.host.call(call)
    }
}
