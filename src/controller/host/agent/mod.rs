//! The agent: a helper process that runs on the host of a node or a sidecar and executes the
//! controller's calls.
//!
//! The controller starts the agent over SSH, as the login account or as root. The agent does not
//! authenticate its caller, because anyone who can start it already has the same permissions. It
//! exits when its standard input closes; the nodes that it started keep running.
//!
//! * [`local`] executes each call on this machine. The controller also uses it directly for local
//!   nodes.
//! * `inspect` inspects a node's files and process.
//! * `installed` finds the clusters that have a node or a sidecar on the host, and
//!   `command_link` puts `paxos` on the `PATH`.
//! * `ports` finds the process that holds a port.
//! * [`remains`] summarises the write-ahead log of a stopped node.
//! * `install` writes files, and `ownership` corrects the owner of files that root created.
//! * `service` starts and stops a node or a sidecar, under [`systemd`] or in the [`background`],
//!   where `logind` keeps it alive after the logout.
//! * [`lifecycle`] adds the steps that only a node needs.
//! * `probe`, `directory` and `disk` measure the host for `paxos-ctl check`.
//! * `trial_login` and `test_listener` test SSH connections between hosts, also for
//!   `paxos-ctl check`.

pub mod background;
pub(crate) mod command_link;
pub(crate) mod directory;
pub(crate) mod disk;
pub(crate) mod inspect;
pub(crate) mod install;
pub mod installed;
pub mod lifecycle;
pub mod local;
pub(crate) mod logind;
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
use super::names;
use super::protocol::{Answer, Call, Hello, PROTOCOL, Reply};
use super::service::Service;
use local::LocalHost;
use paxos_ssh_interface::wire::agent_frame::{read_frame, write_frame};
use paxos_ssh_interface::wire::build::Build;
use rustix::fs::Mode;
use std::fs;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};

pub use super::protocol::AGENT;

/// Deletes the running binary if the controller has uploaded it only for this session.
fn delete_if_temporary() -> io::Result<()> {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    if name.starts_with(names::TEMPORARY_AGENT_PREFIX) { fs::remove_file(&program) } else { Ok(()) }
}

/// Reads calls from `input` and writes the responses to `output`, until `input` is closed.
///
/// # Errors
/// Fails if the input is not a valid call, or if the output is closed.
pub fn serve(mut input: impl Read, mut output: impl Write) -> io::Result<()> {
    // Override the umask of the login shell or sudo, so that files get the mode requested at
    // creation.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    delete_if_temporary()?;
    write_frame(&mut output, &Hello { protocol: PROTOCOL, version: Build::own().version.clone() })?;
    let agent = Agent::default();
    std::thread::scope(|threads| {
        // The sender is dropped when this closure returns, which stops the renewal thread.
        let (_until_it_ends, ended) = sync_channel::<()>(0);
        threads.spawn(|| agent.keep_renewing(ended));
        loop {
            let call = match read_frame(|bytes| input.read_exact(bytes)) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                call => call?,
            };
            agent.is_busy.store(true, Ordering::Relaxed);
            let missing_addresses =
                Reply::queries_addresses(&call).map_or_else(Vec::new, inspect::missing_addresses);
            let response = agent.execute(call).unwrap_or_else(Answer::from);
            agent.is_busy.store(false, Ordering::Relaxed);
            write_frame(&mut output, &Reply { response, missing_addresses }.encode())?;
        }
    })
}

#[derive(Default)]
struct Agent {
    host: LocalHost,
    /// Whether a call is in progress.
    is_busy: AtomicBool,
}

impl Agent {
    /// Renews this host's locks while a call is in progress. The locks keep other controllers from
    /// changing the host. The controller normally renews them itself, but cannot do so while it
    /// waits for the call's response.
    ///
    /// The agent deliberately does not renew them between calls. If the controller dies, its locks
    /// therefore expire, even if its connection still appears open.
    fn keep_renewing(&self, ended: Receiver<()>) {
        while let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(RENEW_EVERY) {
            if self.is_busy.load(Ordering::Relaxed) {
                self.host.locks.renew_all();
            }
        }
    }

    /// Executes a call. Rejects a call that changes the host if another controller has taken over
    /// the host lock.
    fn execute(&self, call: Call) -> Result<Answer, HostError> {
        if call.is_change()
            && let (Service::Node(paths), _) = call.subject()
        {
            self.host.renew(paths)?;
        }
        self.host.call(call)
    }
}
