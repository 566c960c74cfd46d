//! Routes each call from the controller (`paxos-ctl`) to the right host, and keeps one connection
//! for each host.
//!
//! SSH connections use the system's `ssh` binary, so the operator's `~/.ssh/config`, ssh-agent,
//! hardware keys, bastions and `known_hosts` work as usual. On the host, a hidden subcommand of the
//! `paxos` binary runs a helper process, the *agent*. The agent reads calls from standard input,
//! executes them with [`LocalHost`], and writes the results to standard output. If `paxos` is not
//! installed yet, a shell script inspects the host instead.
//!
//! Invariants:
//!
//! * An unknown host key is never accepted automatically.
//! * `ssh` never prompts the operator in the middle of a `paxos-ctl` command.
//! * Inspecting a host never changes it.
//! * Every wait has a timeout.
//!
//! The operator's machine must have `ssh` installed, and runs one `ssh` process for each host.
//! [Pods](super::pod_host) use `kubectl` in the same way.

use super::login;
use super::pod_host::PodHost;
use super::remote::RemoteHost;
use super::remote_process::Destination;
use crate::host::NodePaths;
use crate::host::agent::local::LocalHost;
use crate::host::connection::Connection;
use crate::host::error::HostError;
use crate::host::examine::{Examined, Unexamined};
use crate::host::interface::{FETCH, Host};
use crate::host::protocol::{Answer, Call};
use crate::host::sidecar::paths::SidecarPaths;
use crate::host::watch::Watched;
use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// All hosts of an inventory: this machine, SSH hosts and pods. Each connection is opened on first
/// use and kept until the pool is dropped.
pub struct HostPool {
    hosts: Mutex<HashMap<Connection, Arc<dyn Host>>>,
    watched: Watched,
}

impl Drop for HostPool {
    fn drop(&mut self) {
        // Drop the hosts first, so that their `ssh` processes exit before `forget_shared` removes
        // their `ControlMaster` sockets.
        if let Ok(hosts) = self.hosts.get_mut() {
            hosts.clear();
        }
        login::forget_shared();
    }
}

impl HostPool {
    /// Creates a pool that reports the progress of slow operations to `watched`.
    pub fn watched(watched: Watched) -> HostPool {
        HostPool { hosts: Mutex::default(), watched }
    }

    /// Returns the node's host, without connecting to it. Connecting here would hold the lock on
    /// `hosts`, so one slow host would block calls to all others.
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
        let mut hosts = self.hosts.lock().expect("the lock is not poisoned");
        hosts.entry(paths.connection.clone()).or_insert_with(new).clone()
    }
}

impl Host for HostPool {
    fn call(&self, call: Call) -> Result<Answer, HostError> {
        let (ref paths, what) = call.subject();
        let node = paths.node.clone();
        let host = self.host(paths);
        if call.takes_long() {
            self.watched.during(&node, &what, || host.call(call))
        } else {
            host.call(call)
        }
    }

    fn receive_executable(&self, paths: &NodePaths, source: &Path) -> Result<(), HostError> {
        let receive = || self.host(paths).receive_executable(paths, source);
        self.watched.during(&paths.node, "upload the binary", receive)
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
        self.watched
            .during(&paths.node, "inspect the host", || self.host(paths).examine(paths, source))
    }
}
