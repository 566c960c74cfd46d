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
//! * Inspecting a host leaves it unchanged.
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
use crate::host::service::Service;
use crate::host::watch::Watched;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// All hosts of an inventory: this machine, SSH hosts and pods. Each connection is opened on first
/// use and kept until the pool is dropped.
pub struct HostPool {
    hosts: Mutex<HashMap<Connection, Arc<dyn Host>>>,
    watched: Watched,
    binaries: Vec<PathBuf>,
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
    /// Creates a pool that reports the progress of slow operations to `watched`. If a host's
    /// binary is too old to be the agent, the first of `binaries` that suits the host is uploaded.
    pub fn new(watched: Watched, binaries: Vec<PathBuf>) -> HostPool {
        HostPool { hosts: Mutex::default(), watched, binaries }
    }

    /// Returns the service's host, without connecting to it. Connecting here would hold the lock on
    /// `hosts`, so one slow host would block calls to all others.
    fn host(&self, service: Service<'_>) -> Arc<dyn Host> {
        let new = || -> Arc<dyn Host> {
            let watched = self.watched.clone();
            match service.connection() {
                Connection::Local => Arc::new(LocalHost { watched, ..LocalHost::default() }),
                Connection::Ssh(login) => {
                    let target = Destination::Host(login.clone());
                    Arc::new(RemoteHost::new(target, watched, self.binaries.clone()))
                }
                Connection::Kubectl(pod) => Arc::new(PodHost::new(pod.clone(), watched)),
            }
        };
        let mut hosts = self.hosts.lock().expect("the lock is not poisoned");
        hosts.entry(service.connection().clone()).or_insert_with(new).clone()
    }
}

impl Host for HostPool {
    fn call(&self, call: Call) -> Result<Answer, HostError> {
        let (service, what) = call.subject();
        let host = self.host(service);
        if call.takes_long() {
            let name = service.name();
            self.watched.during(&name, &what, || host.call(call))
        } else {
            host.call(call)
        }
    }

    fn upload(&self, service: Service<'_>, source: &Path) -> Result<(), HostError> {
        let upload = || self.host(service).upload(service, source);
        self.watched.during(&service.name(), "upload the binary", upload)
    }

    fn fetch_executable(
        &self,
        paths: &NodePaths,
        running: Option<u32>,
        to: &Path,
    ) -> Result<(), HostError> {
        let fetch = || self.host(paths.into()).fetch_executable(paths, running, to);
        self.watched.during(&paths.node, FETCH, fetch)
    }

    fn architecture(&self, paths: &NodePaths) -> Option<String> {
        self.host(paths.into()).architecture(paths)
    }

    fn missing_addresses(&self, paths: &NodePaths) -> Result<Vec<String>, HostError> {
        self.host(paths.into()).missing_addresses(paths)
    }

    fn examine(&self, paths: &NodePaths, source: &Path) -> Result<Examined, Unexamined> {
        self.watched.during(&paths.node, "inspect the host", || {
            self.host(paths.into()).examine(paths, source)
        })
    }
}
