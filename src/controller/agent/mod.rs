//! The agent on a host: does what the controller asks, as long as the controller is connected.
//!
//! Only the controller starts it, over ssh, with the rights of the account that logs in or of root.
//! It does not authenticate its caller: anyone who can start it can do all of this without it. It
//! ends with its standard input, and leaves nothing running but the nodes that it started.

pub mod background;
pub(crate) mod install;
pub mod lifecycle;
pub mod local;
pub(in crate::controller) mod look;
pub mod mount;
pub(in crate::controller) mod ownership;
pub(in crate::controller) mod ports;
pub mod systemd;

use crate::controller::host::agent_call::{Answer, Call, Hello, PROTOCOL};
use crate::controller::host::lock::RENEW_EVERY;
use crate::controller::host::{Host, HostError};
use crate::wire::agent_frame::{read_frame, write_frame};
use crate::wire::build::Build;
use local::LocalHost;
use rustix::fs::Mode;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};

/// The hidden word that makes the program an agent.
pub const AGENT: &str = "become-agent";

/// Answers calls until there are no more.
///
/// # Errors
/// When the input is not a call, or the output is closed.
pub fn serve(mut input: impl Read, mut output: impl Write) -> io::Result<()> {
    // Each file gets the mode that it is made with, whatever umask the login or sudo set.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    let version = Build::own().version.clone();
    write_frame(&mut output, &Hello { protocol: PROTOCOL, version })?;
    let agent = Agent::default();
    std::thread::scope(|threads| {
        let (_until_it_ends, ended) = sync_channel::<()>(0);
        threads.spawn(|| agent.keep_renewing(ended));
        loop {
            let call = match read_frame(|bytes| input.read_exact(bytes)) {
                Ok(call) => call,
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                Err(error) => return Err(error),
            };
            agent.works.store(true, Ordering::Relaxed);
            let answer = agent.answer(call).unwrap_or_else(|error| {
                let HostError { node: _, what, reason, hint } = error;
                Answer::Failed { what, reason, hint }
            });
            agent.works.store(false, Ordering::Relaxed);
            write_frame(&mut output, &answer)?;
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
            self.host.renew(call.subject().0)?;
        }
        self.host.call(call)
    }
}
