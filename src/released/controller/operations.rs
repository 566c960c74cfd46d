//! The interface to hosts as it was released: with the released [`Call`].

use super::agent_call::{Answer, Call};
use super::host_error::HostError;
use crate::controller::host::agent::local::LocalHost;
use crate::controller::host::connection::Connection;
use crate::controller::host::examine::{Examined, Unexamined};
use crate::controller::host::interface::{self, FETCH};
use crate::controller::host::lock::{Busy, Holder};
use crate::controller::host::probed::{Dial, Dialled};
use crate::controller::host::reach::host_pool::HostPool;
use crate::controller::host::reach::pod_host::PodHost;
use crate::controller::host::reach::remote::RemoteHost;
use crate::controller::host::remains::Remains;
use crate::controller::host::sidecar::paths::SidecarPaths;
use crate::controller::host::watch::Watched;
use crate::controller::host::{Halt, Halted, HostState, NodePaths, Wanted, error, protocol};
use crate::wire::show::report::StatusReport;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// A host of nodes.
pub trait Host: Send + Sync {
    /// Does what a call says.
    ///
    /// # Errors
    /// What could not be done, why, and what to do.
    fn call(&self, call: Call) -> Result<Answer, HostError>;

    /// Installs an executable as the node's.
    ///
    /// # Errors
    /// When it cannot be read here, or not be written there.
    fn receive_executable(&self, paths: &NodePaths, source: &Path) -> Result<(), HostError>;

    /// Copies the program of the process `running`, or else the installed one, to a file here.
    ///
    /// # Errors
    /// When it cannot be read there, or not be written here.
    fn fetch_executable(
        &self,
        paths: &NodePaths,
        _running: Option<u32>,
        _to: &Path,
    ) -> Result<(), HostError> {
        let reason = "this kind of host does not give it out";
        Err(HostError::of(error::HostError::new(paths, FETCH, reason, "keep your own")))
    }

    /// The `uname -m` of a host over ssh; none for other hosts, and for one that cannot be reached.
    fn architecture(&self, _paths: &NodePaths) -> Option<String> {
        None
    }

    /// The addresses that a running node is to listen on after a restart, and that its host does
    /// not have.
    ///
    /// # Errors
    /// When the host cannot be asked.
    fn missing_addresses(&self, _paths: &NodePaths) -> Result<Vec<String>, HostError> {
        Ok(Vec::new())
    }

    /// Examines the host for a check. `source` is the program to send if none is there.
    ///
    /// # Errors
    /// How far it came, and what went wrong.
    fn examine(
        &self,
        paths: &NodePaths,
        _source: &Path,
    ) -> Result<Examined, Unexamined<HostError>> {
        Examined::by(|call| ask(self, call), paths).map_err(Unexamined::of)
    }
}

/// Sidecars were reached without the cluster's [`Host`], so a program's own does not see them.
static SIDECAR_HOSTS: LazyLock<HostPool> = LazyLock::new(|| HostPool::watched(Watched::default()));

fn ask(
    host: &(impl Host + ?Sized),
    call: protocol::Call,
) -> Result<protocol::Answer, error::HostError> {
    match Call::of(call.clone()) {
        Some(call) => host.call(call).map(Answer::current).map_err(HostError::current),
        None => interface::Host::call(&*SIDECAR_HOSTS, call),
    }
}

/// A released host as the product takes it.
pub(super) struct Current<H>(pub H);

impl<H: Deref<Target: Host> + Send + Sync> interface::Host for Current<H> {
    fn call(&self, call: protocol::Call) -> Result<protocol::Answer, error::HostError> {
        ask(&*self.0, call)
    }

    fn receive_for_sidecar(
        &self,
        at: &Connection,
        paths: &SidecarPaths,
        source: &Path,
    ) -> Result<(), error::HostError> {
        SIDECAR_HOSTS.receive_for_sidecar(at, paths, source)
    }

    fn receive_executable(&self, paths: &NodePaths, source: &Path) -> Result<(), error::HostError> {
        Host::receive_executable(&*self.0, paths, source).map_err(HostError::current)
    }

    fn fetch_executable(
        &self,
        paths: &NodePaths,
        running: Option<u32>,
        to: &Path,
    ) -> Result<(), error::HostError> {
        Host::fetch_executable(&*self.0, paths, running, to).map_err(HostError::current)
    }

    fn architecture(&self, paths: &NodePaths) -> Option<String> {
        Host::architecture(&*self.0, paths)
    }

    fn missing_addresses(&self, paths: &NodePaths) -> Result<Vec<String>, error::HostError> {
        Host::missing_addresses(&*self.0, paths).map_err(HostError::current)
    }

    fn examine(&self, paths: &NodePaths, source: &Path) -> Result<Examined, Unexamined> {
        Host::examine(&*self.0, paths, source).map_err(Unexamined::current)
    }
}

macro_rules! released_host {
    ($host:ty) => {
        impl Host for $host {
            fn call(&self, call: Call) -> Result<Answer, HostError> {
                let answer = interface::Host::call(self, call.current()).map_err(HostError::of)?;
                Ok(Answer::of(answer).expect("a released call has a released answer"))
            }

            fn receive_executable(
                &self,
                paths: &NodePaths,
                source: &Path,
            ) -> Result<(), HostError> {
                interface::Host::receive_executable(self, paths, source).map_err(HostError::of)
            }

            fn fetch_executable(
                &self,
                paths: &NodePaths,
                running: Option<u32>,
                to: &Path,
            ) -> Result<(), HostError> {
                interface::Host::fetch_executable(self, paths, running, to).map_err(HostError::of)
            }

            fn architecture(&self, paths: &NodePaths) -> Option<String> {
                interface::Host::architecture(self, paths)
            }

            fn missing_addresses(&self, paths: &NodePaths) -> Result<Vec<String>, HostError> {
                interface::Host::missing_addresses(self, paths).map_err(HostError::of)
            }

            fn examine(
                &self,
                paths: &NodePaths,
                source: &Path,
            ) -> Result<Examined, Unexamined<HostError>> {
                interface::Host::examine(self, paths, source).map_err(Unexamined::of)
            }
        }
    };
}

released_host!(HostPool);
released_host!(LocalHost);
released_host!(PodHost);
released_host!(RemoteHost);

impl dyn Host + '_ {
    /// Looks, and changes nothing.
    pub fn find(&self, paths: &NodePaths, wanted: &Wanted<'_>) -> Result<HostState, HostError> {
        <dyn interface::Host>::find(&Current(self), paths, wanted).map_err(HostError::of)
    }

    /// Makes the node's private key unless it has one; gives the public line. The private half
    /// stays there.
    pub fn ensure_node_key(&self, paths: &NodePaths, comment: &str) -> Result<String, HostError> {
        <dyn interface::Host>::ensure_node_key(&Current(self), paths, comment)
            .map_err(HostError::of)
    }

    /// Creates the node's next key, unless it exists, and returns its public line. The node uses it
    /// as soon as its certificates are for that key. The private key stays on the host.
    pub fn next_node_key(&self, paths: &NodePaths, comment: &str) -> Result<String, HostError> {
        <dyn interface::Host>::next_node_key(&Current(self), paths, comment).map_err(HostError::of)
    }

    /// Makes the next key, whose certificates are installed, the node's only key. Does nothing if
    /// there is no next key.
    pub fn settle_node_key(&self, paths: &NodePaths) -> Result<(), HostError> {
        <dyn interface::Host>::settle_node_key(&Current(self), paths).map_err(HostError::of)
    }

    /// Puts a file whole into the node's data directory, which is made (0700) if it is missing.
    pub fn receive(
        &self,
        paths: &NodePaths,
        name: &str,
        mode: u32,
        bytes: &[u8],
    ) -> Result<(), HostError> {
        <dyn interface::Host>::receive(&Current(self), paths, name, mode, bytes)
            .map_err(HostError::of)
    }

    /// Adds a part to a file in the node's data directory, whose first part begins it anew.
    pub fn receive_part(
        &self,
        paths: &NodePaths,
        name: &str,
        offset: u64,
        bytes: Vec<u8>,
    ) -> Result<(), HostError> {
        <dyn interface::Host>::receive_part(&Current(self), paths, name, offset, bytes)
            .map_err(HostError::of)
    }

    /// Starts the node in a session of its own, its output appended to its log; gives the pid.
    pub fn start(&self, paths: &NodePaths) -> Result<u32, HostError> {
        <dyn interface::Host>::start(&Current(self), paths).map_err(HostError::of)
    }

    /// Ends the node's process, and waits for that as long as the kind of halt allows.
    pub fn halt(&self, paths: &NodePaths, how: Halt) -> Result<Halted, HostError> {
        <dyn interface::Host>::halt(&Current(self), paths, how).map_err(HostError::of)
    }

    /// Signals the node to reload its keys directory (SIGHUP). Returns its pid; none if it does not
    /// run. Its status shows whether it accepted the keys.
    pub fn reload(&self, paths: &NodePaths) -> Result<Option<u32>, HostError> {
        <dyn interface::Host>::reload(&Current(self), paths).map_err(HostError::of)
    }

    /// The node's status, through the socket on its host, which asks for no key.
    pub fn status(&self, paths: &NodePaths) -> Result<StatusReport, HostError> {
        <dyn interface::Host>::status(&Current(self), paths).map_err(HostError::of)
    }

    /// Summarises the log of a stopped node.
    pub fn survey(&self, paths: &NodePaths) -> Result<Remains, HostError> {
        <dyn interface::Host>::survey(&Current(self), paths).map_err(HostError::of)
    }

    /// The last lines of the node's log.
    pub fn log_tail(&self, paths: &NodePaths, lines: usize) -> Result<Vec<String>, HostError> {
        <dyn interface::Host>::log_tail(&Current(self), paths, lines).map_err(HostError::of)
    }

    /// Locks the node's host against other controllers, until it is released or this program ends.
    /// Returns the holder if another run has the lock. Where nothing of ours is installed yet there
    /// is nothing to lock.
    pub fn acquire(&self, paths: &NodePaths, holder: &Holder) -> Result<Option<Busy>, HostError> {
        <dyn interface::Host>::acquire(&Current(self), paths, holder).map_err(HostError::of)
    }

    /// Renews the lock, unless a call is in progress on the host, which then does so itself.
    pub fn renew(&self, paths: &NodePaths) -> Result<(), HostError> {
        <dyn interface::Host>::renew(&Current(self), paths).map_err(HostError::of)
    }

    /// Releases the lock. One that cannot be released expires.
    pub fn release(&self, paths: &NodePaths) {
        <dyn interface::Host>::release(&Current(self), paths)
    }

    /// Ends the node and its supervisor, and removes the node's files and nothing else. Returns
    /// what was left because it is not a node's.
    pub fn remove(&self, paths: &NodePaths) -> Result<Vec<PathBuf>, HostError> {
        <dyn interface::Host>::remove(&Current(self), paths).map_err(HostError::of)
    }

    /// Starts a test listener in the node's place, which runs until it is dismissed, and returns
    /// the public line of the CA behind its host certificate. This and the methods that follow are
    /// only for a host that was examined.
    pub fn test_listener(
        &self,
        paths: &NodePaths,
        cluster: &str,
        callers: &[String],
    ) -> Result<String, HostError> {
        <dyn interface::Host>::test_listener(&Current(self), paths, cluster, callers)
            .map_err(HostError::of)
    }

    /// Ends the test listener, if there is one.
    pub fn dismiss(&self, paths: &NodePaths) -> Result<(), HostError> {
        <dyn interface::Host>::dismiss(&Current(self), paths).map_err(HostError::of)
    }

    /// Dials from this host, and returns the results in the same order.
    pub fn dial(&self, paths: &NodePaths, to: &[Dial]) -> Result<Vec<Dialled>, HostError> {
        <dyn interface::Host>::dial(&Current(self), paths, to).map_err(HostError::of)
    }
}
