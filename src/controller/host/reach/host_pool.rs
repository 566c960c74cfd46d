//! Hosts that are reached over their own sshd, and pods.
//!
//! The stock `ssh` program makes the connection, so that an operator's `~/.ssh/config`, agent,
//! hardware key, bastion and `known_hosts` work as always. On the host the same program as here
//! runs under a hidden word: an agent that does what [`LocalHost`] does and answers in frames over
//! standard input and output.
//!
//! What must never happen: a host key is trusted on first use; ssh asks a question in the middle of
//! a run; a look changes the host; a wait has no end. Looking at a host on which nothing was
//! installed is done by the shell alone.
//!
//! The cost: one `ssh` process and one connection for each host and run, and `ssh` on the
//! operator's machine. For [pods](super::pod_host) the same with `kubectl`.

use super::login;
use super::pod_host::PodHost;
use super::remote::RemoteHost;
use super::remote_process::Destination;
use crate::controller::host::NodePaths;
use crate::controller::host::agent::local::LocalHost;
use crate::controller::host::connection::Connection;
use crate::controller::host::error::HostError;
use crate::controller::host::examine::{Examined, Unexamined};
use crate::controller::host::interface::{FETCH, Host};
use crate::controller::host::protocol::{Answer, Call};
use crate::controller::host::sidecar::paths::SidecarPaths;
use crate::controller::host::watch::Watched;
use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// Every host of an inventory: this machine, and those over ssh and pods, each connected when it is
/// first needed and then for the rest of the run.
pub struct HostPool {
    hosts: Mutex<HashMap<Connection, Arc<dyn Host>>>,
    watched: Watched,
}

impl Drop for HostPool {
    fn drop(&mut self) {
        // The programs that share connections end with their hosts.
        if let Ok(hosts) = self.hosts.get_mut() {
            hosts.clear();
        }
        login::forget_shared();
    }
}

impl HostPool {
    /// Hosts whose longer work is reported to `watched` while it lasts.
    pub fn watched(watched: Watched) -> HostPool {
        HostPool { hosts: Mutex::default(), watched }
    }

    /// The host of a node. Other hosts need not wait for this one.
    fn host(&self, paths: &NodePaths) -> Arc<dyn Host> {
        let new = || -> Arc<dyn Host> {
            let watched = self.watched.clone();
            match &paths.connection {
                Connection::Local => Arc::new(LocalHost { watched, ..LocalHost::default() }),
                Connection::Ssh(login) => {
                    Arc::new(RemoteHost::new(Destination::Host(login.clone()), watched))
                }
                Connection::Kubectl(pod) => Arc::new(PodHost::new(pod.clone(), watched)),
            }
        };
        let mut hosts = self.hosts.lock().expect("no holder of this lock panics");
        hosts.entry(paths.connection.clone()).or_insert_with(new).clone()
    }
}

impl Host for HostPool {
    fn call(&self, call: Call) -> Result<Answer, HostError> {
        let (ref paths, what) = call.subject();
        let (node, host) = (paths.node.clone(), self.host(paths));
        if call.takes_long() {
            self.watched.during(&node, &what, || host.call(call))
        } else {
            host.call(call)
        }
    }

    fn receive_executable(&self, paths: &NodePaths, source: &Path) -> Result<(), HostError> {
        let receive = || self.host(paths).receive_executable(paths, source);
        self.watched.during(&paths.node, "send the program", receive)
    }

    fn fetch_executable(
        &self,
        paths: &NodePaths,
        running: Option<u32>,
        to: &Path,
    ) -> Result<(), HostError> {
        let fetch = || self.host(paths).fetch_executable(paths, running, to);
        self.watched.during(&paths.node, FETCH, fetch)
    }

    fn receive_for_sidecar(
        &self,
        at: &Connection,
        paths: &SidecarPaths,
        source: &Path,
    ) -> Result<(), HostError> {
        self.host(&paths.as_node(at)).receive_for_sidecar(at, paths, source)
    }

    fn architecture(&self, paths: &NodePaths) -> Option<String> {
        self.host(paths).architecture(paths)
    }

    fn missing_addresses(&self, paths: &NodePaths) -> Result<Vec<String>, HostError> {
        self.host(paths).missing_addresses(paths)
    }

    fn examine(&self, paths: &NodePaths, source: &Path) -> Result<Examined, Unexamined> {
        self.watched.during(&paths.node, "look at it", || self.host(paths).examine(paths, source))
    }
}
