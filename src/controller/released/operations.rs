//! The backward-compatible version of the `Host` trait, through which the controller (`paxos-ctl`)
//! manages nodes on their hosts. The trait and its [`Call`] type keep the form that they had in
//! earlier releases.

use super::agent_call::{Answer, Call};
use super::host_error::HostError;
use crate::host::agent::local::LocalHost;
use crate::host::connection::Connection;
use crate::host::examine::{Examined, Unexamined};
use crate::host::interface::{self, FETCH};
use crate::host::lock::{Busy, LockOwner};
use crate::host::probed::{Dial, Dialled};
use crate::host::reach::host_pool::HostPool;
use crate::host::reach::pod_host::PodHost;
use crate::host::reach::remote::RemoteHost;
use crate::host::remains::Remains;
use crate::host::sidecar::paths::SidecarPaths;
use crate::host::watch::Watched;
use crate::host::{Halt, Halted, HostState, NodePaths, Wanted, error, protocol};
use crate::wire::show::report::StatusReport;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// A host on which nodes run.
pub trait Host: Send + Sync {
    /// Performs the requested operation on the host.
    ///
    /// # Errors
    /// The error describes the failed operation, the cause and a suggested fix.
    fn call(&self, call: Call) -> Result<Answer, HostError>;

    /// Installs the local file `source` as the node's executable.
    ///
    /// # Errors
    /// Fails if the file cannot be read locally or written on the host.
    fn receive_executable(&self, paths: &NodePaths, source: &Path) -> Result<(), HostError>;

    /// Downloads an executable from the host to a local file. If `running` is a pid, this is the
    /// executable of that process. If it is `None`, this is the installed executable.
    ///
    /// # Errors
    /// Fails if the file cannot be read on the host or written locally.
    fn fetch_executable(
        &self,
        paths: &NodePaths,
        _running: Option<u32>,
        _to: &Path,
    ) -> Result<(), HostError> {
        let reason = "this type of host does not support downloads";
        Err(HostError::of(error::HostError::new(
            paths,
            FETCH,
            reason,
            "keep your own copy of the binary",
        )))
    }

    /// Returns the output of `uname -m` on the host. Returns `None` if the host is unreachable or
    /// is not managed over SSH.
    fn architecture(&self, _paths: &NodePaths) -> Option<String> {
        None
    }

    /// Returns the listen addresses in the node's settings that are not assigned to its host. Even
    /// if the node is running now, it could not bind these addresses after a restart.
    ///
    /// # Errors
    /// Fails if the host cannot be queried.
    fn missing_addresses(&self, _paths: &NodePaths) -> Result<Vec<String>, HostError> {
        Ok(Vec::new())
    }

    /// Examines the host for `paxos-ctl check`. `source` is the executable to upload if the host
    /// has none.
    ///
    /// # Errors
    /// The error reports which stage failed, and why.
    fn examine(
        &self,
        paths: &NodePaths,
        _source: &Path,
    ) -> Result<Examined, Unexamined<HostError>> {
        Examined::by(|call| dispatch(self, call), paths).map_err(Unexamined::of)
    }
}

/// The connections used to manage sidecars (the proxies next to applications). The [`Host`] trait
/// in this module has no sidecar operations. Those operations therefore always use this pool, even
/// if the caller supplies its own `Host`.
static SIDECAR_HOSTS: LazyLock<HostPool> = LazyLock::new(|| HostPool::watched(Watched::default()));

fn dispatch(
    host: &(impl Host + ?Sized),
    call: protocol::Call,
) -> Result<protocol::Answer, error::HostError> {
    match Call::of(call.clone()) {
        Some(call) => host.call(call).map(Answer::current).map_err(HostError::current),
        None => interface::Host::call(&*SIDECAR_HOSTS, call),
    }
}

/// Adapts an implementation of the released `Host` trait to the current trait.
pub(super) struct HostAdapter<H>(pub H);

impl<H: Deref<Target: Host> + Send + Sync> interface::Host for HostAdapter<H> {
    fn call(&self, call: protocol::Call) -> Result<protocol::Answer, error::HostError> {
        dispatch(&*self.0, call)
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
                Ok(Answer::of(answer).expect("a released call has a released response"))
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
    /// Inspects the node's files and process without changing anything.
    pub fn find(&self, paths: &NodePaths, wanted: &Wanted<'_>) -> Result<HostState, HostError> {
        <dyn interface::Host>::find(&HostAdapter(self), paths, wanted).map_err(HostError::of)
    }

    /// Generates the node's key unless it exists, and returns the public key. The private key stays
    /// on the host.
    pub fn ensure_node_key(&self, paths: &NodePaths, comment: &str) -> Result<String, HostError> {
        <dyn interface::Host>::ensure_node_key(&HostAdapter(self), paths, comment)
            .map_err(HostError::of)
    }

    /// Generates the node's next key for a rotation, unless it exists, and returns the public key.
    /// The node switches to the new key once it has certificates for that key. The private key
    /// stays on the host.
    pub fn next_node_key(&self, paths: &NodePaths, comment: &str) -> Result<String, HostError> {
        <dyn interface::Host>::next_node_key(&HostAdapter(self), paths, comment)
            .map_err(HostError::of)
    }

    /// Finishes a key rotation by making the next key the node's only key. The new certificates
    /// must already be installed. Does nothing if there is no next key.
    pub fn settle_node_key(&self, paths: &NodePaths) -> Result<(), HostError> {
        <dyn interface::Host>::settle_node_key(&HostAdapter(self), paths).map_err(HostError::of)
    }

    /// Writes a complete file to the node's data directory. Creates the directory with mode 0700 if
    /// it is missing.
    pub fn receive(
        &self,
        paths: &NodePaths,
        name: &str,
        mode: u32,
        bytes: &[u8],
    ) -> Result<(), HostError> {
        <dyn interface::Host>::receive(&HostAdapter(self), paths, name, mode, bytes)
            .map_err(HostError::of)
    }

    /// Writes one chunk of a file in the node's data directory. The first chunk replaces any
    /// existing content.
    pub fn receive_part(
        &self,
        paths: &NodePaths,
        name: &str,
        offset: u64,
        bytes: Vec<u8>,
    ) -> Result<(), HostError> {
        <dyn interface::Host>::receive_part(&HostAdapter(self), paths, name, offset, bytes)
            .map_err(HostError::of)
    }

    /// Starts the node in a new process session, with its output appended to its log file. Returns
    /// the pid.
    pub fn start(&self, paths: &NodePaths) -> Result<u32, HostError> {
        <dyn interface::Host>::start(&HostAdapter(self), paths).map_err(HostError::of)
    }

    /// Stops the node's process and waits for it to exit. The timeout depends on `how`.
    pub fn halt(&self, paths: &NodePaths, how: Halt) -> Result<Halted, HostError> {
        <dyn interface::Host>::halt(&HostAdapter(self), paths, how).map_err(HostError::of)
    }

    /// Sends SIGHUP to make the node reload its keys directory. Returns the pid, or `None` if the
    /// node is not running. The node's status shows whether it accepted the keys.
    pub fn reload(&self, paths: &NodePaths) -> Result<Option<u32>, HostError> {
        <dyn interface::Host>::reload(&HostAdapter(self), paths).map_err(HostError::of)
    }

    /// Queries the node's status through its local socket, which requires no SSH key.
    pub fn status(&self, paths: &NodePaths) -> Result<StatusReport, HostError> {
        <dyn interface::Host>::status(&HostAdapter(self), paths).map_err(HostError::of)
    }

    /// Summarises the write-ahead log of a stopped node.
    pub fn survey(&self, paths: &NodePaths) -> Result<Remains, HostError> {
        <dyn interface::Host>::survey(&HostAdapter(self), paths).map_err(HostError::of)
    }

    /// Returns the last lines of the node's log file.
    pub fn log_tail(&self, paths: &NodePaths, lines: usize) -> Result<Vec<String>, HostError> {
        <dyn interface::Host>::log_tail(&HostAdapter(self), paths, lines).map_err(HostError::of)
    }

    /// Locks the node's host against other controllers until the lock is released or this process
    /// exits. If another controller holds the lock, returns a description of that controller. If
    /// nothing has been installed on the host yet, no lock is taken.
    pub fn acquire(
        &self,
        paths: &NodePaths,
        holder: &LockOwner,
    ) -> Result<Option<Busy>, HostError> {
        <dyn interface::Host>::acquire(&HostAdapter(self), paths, holder).map_err(HostError::of)
    }

    /// Renews the lock taken by `acquire`. Does nothing while another call to the host is in
    /// progress, because the helper process on the host renews the lock during a call.
    pub fn renew(&self, paths: &NodePaths) -> Result<(), HostError> {
        <dyn interface::Host>::renew(&HostAdapter(self), paths).map_err(HostError::of)
    }

    /// Releases the host's lock. If this fails, the lock expires later.
    pub fn release(&self, paths: &NodePaths) {
        <dyn interface::Host>::release(&HostAdapter(self), paths)
    }

    /// Stops the node and its supervisor, and removes the node's files. Returns the files that were
    /// kept because they do not belong to the node.
    pub fn remove(&self, paths: &NodePaths) -> Result<Vec<PathBuf>, HostError> {
        <dyn interface::Host>::remove(&HostAdapter(self), paths).map_err(HostError::of)
    }

    /// Starts a test listener on the node's addresses, which runs until `dismiss` is called.
    /// Returns the public key of the CA that signed the listener's host certificate. Call `examine`
    /// first.
    pub fn test_listener(
        &self,
        paths: &NodePaths,
        cluster: &str,
        callers: &[String],
    ) -> Result<String, HostError> {
        <dyn interface::Host>::test_listener(&HostAdapter(self), paths, cluster, callers)
            .map_err(HostError::of)
    }

    /// Stops the test listener, if one is running. Call `examine` first.
    pub fn dismiss(&self, paths: &NodePaths) -> Result<(), HostError> {
        <dyn interface::Host>::stop_listener(&HostAdapter(self), paths).map_err(HostError::of)
    }

    /// Tries to connect from this host to each target in `to`, and returns the results in the same
    /// order. Call `examine` first.
    pub fn dial(&self, paths: &NodePaths, to: &[Dial]) -> Result<Vec<Dialled>, HostError> {
        <dyn interface::Host>::dial(&HostAdapter(self), paths, to).map_err(HostError::of)
    }
}
