//! The `Host` trait, through which the controller operates on a node's machine, and a typed wrapper
//! method for each [`Call`].
//!
//! Calls are executed by [`LocalHost`](super::agent::local::LocalHost), either in the controller
//! itself or in the agent (the controller's helper process on a remote host). Transferring an
//! executable is a separate trait method, because it is slow and the file is too large for one
//! message.

use super::connection::Connection;
use super::error::HostError;
use super::examine::{Examined, Unexamined};
use super::executable::sha256;
use super::lock::{Busy, LockOwner};
use super::probed::{Dial, Dialled};
use super::protocol::{Answer, Call};
use super::remains::Remains;
use super::service::Service;
use super::sidecar::call::{SidecarCall, SidecarState};
use super::{Halt, Halted, HostState, NodePaths, Wanted, release};
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::wire::error::{Failure, REPORT_DEFECT};
use std::path::{Path, PathBuf};

/// Describes [`Host::fetch_executable`] in error and progress messages.
pub(crate) const FETCH: &str = "download its binary";

/// A machine or pod that runs nodes or sidecars.
pub trait Host: Send + Sync {
    /// Executes a call on the host and returns the response.
    fn call(&self, call: Call) -> Result<Answer, HostError>;

    /// Installs the local file `source` as the service's executable. A running process keeps using
    /// the old executable until it restarts.
    fn upload(&self, service: Service<'_>, source: &Path) -> Result<(), HostError>;

    /// Downloads the node's executable to a local file. Prefers the executable of the `running`
    /// process, and falls back to the installed file.
    fn fetch_executable(
        &self,
        paths: &NodePaths,
        _running: Option<u32>,
        _to: &Path,
    ) -> Result<(), HostError> {
        Err(HostError::new(
            paths,
            FETCH,
            "this type of host does not support downloads",
            "keep your own copy of the binary",
        ))
    }

    /// Returns the output of `uname -m` on an SSH host. Returns `None` for other kinds of host, or
    /// if the host is unreachable.
    fn architecture(&self, _paths: &NodePaths) -> Option<String> {
        None
    }

    /// Returns the addresses in `paths.listen` that are not assigned to the host, so the node could
    /// not bind them after a restart. Addresses that the running node already uses are not checked.
    fn missing_addresses(&self, _paths: &NodePaths) -> Result<Vec<String>, HostError> {
        Ok(Vec::new())
    }

    /// Collects the facts about the host that `paxos-ctl check` evaluates. `source` is the `paxos`
    /// binary to upload if the host has none.
    fn examine(&self, paths: &NodePaths, _source: &Path) -> Result<Examined, Unexamined> {
        Examined::by(|call| self.call(call), paths)
    }
}

/// Makes a call and extracts the value from the expected response variant.
macro_rules! ask {
    ($host:expr, $call:expr, $($answer:pat => $value:expr),+) => {{
        let call = $call;
        let (service, what) = call.subject();
        let name = service.name();
        match $host.call(call)? {
            $($answer => Ok($value),)+
            answer => Err(unexpected(&name, what, &answer)),
        }
    }};
}

/// Returns the error for a response whose type does not match the call.
pub(crate) fn unexpected(name: &str, what: impl Into<String>, response: &Answer) -> HostError {
    HostError {
        node: name.to_owned(),
        what: what.into(),
        reason: format!("unexpected response from the agent: {response:?}"),
        hint: REPORT_DEFECT.to_owned(),
        is_disk_full: false,
    }
}

impl dyn Host + '_ {
    /// Calls [`Host::upload`] for a node or a sidecar.
    pub fn receive_executable<'a>(
        &self,
        service: impl Into<Service<'a>>,
        source: &Path,
    ) -> Result<(), HostError> {
        self.upload(service.into(), source)
    }

    /// Executes a task for a sidecar.
    pub(crate) fn manage_sidecar(&self, call: SidecarCall) -> Result<SidecarState, Failure> {
        ask!(
            self,
            Call::Sidecar(call.into()),
            Answer::Sidecar(found) => Ok(*found),
            Answer::Refused(failure) => Err(failure)
        )?
    }

    /// Inspects the node's files and process without changing anything.
    pub fn find(&self, paths: &NodePaths, wanted: &Wanted<'_>) -> Result<HostState, HostError> {
        let program =
            wanted.executable.map(|source| release::for_host(source, || self.architecture(paths)));
        let executable = match program.as_deref().map(sha256).transpose() {
            // The executable to be installed cannot be read. Its checksum is not needed yet,
            // because the node has no installed executable to compare with. Ignore the error here;
            // the installation step will report it.
            Err(_) if paths.connection == Connection::Local && !paths.executable().exists() => None,
            Err(error) => {
                let reason = format!("cannot read the local executable: {error}");
                let hint = "set paxos_binary to the path of the binary";
                return Err(HostError::new(paths, "inspect the host", reason, hint));
            }
            Ok(checked) => checked,
        };
        let paths = paths.clone();
        let files = wanted.files.to_vec();
        ask!(self, Call::Find { paths, executable, files }, Answer::Found(found) => *found)
    }

    /// Generates the node's key pair unless it exists, and returns the public key in OpenSSH
    /// format. The private key stays on the host.
    pub fn ensure_node_key(&self, paths: &NodePaths, comment: &str) -> Result<String, HostError> {
        let paths = paths.clone();
        let comment = comment.to_owned();
        ask!(self, Call::EnsureNodeKey { paths, comment }, Answer::Line(line) => line)
    }

    /// Generates the node's next key pair for a key rotation, unless it exists, and returns the
    /// public key in OpenSSH format.
    ///
    /// The node switches to the new key once it has certificates for it. The private key stays on
    /// the host.
    pub fn next_node_key(&self, paths: &NodePaths, comment: &str) -> Result<String, HostError> {
        let paths = paths.clone();
        let comment = comment.to_owned();
        ask!(self, Call::NextNodeKey { paths, comment }, Answer::Line(line) => line)
    }

    /// Completes a key rotation by replacing the node's key with its next key, whose certificates
    /// must already be installed. Does nothing if there is no next key.
    pub fn settle_node_key(&self, paths: &NodePaths) -> Result<(), HostError> {
        ask!(self, Call::SettleNodeKey(paths.clone()), Answer::Done => ())
    }

    /// Atomically writes a file in the node's data directory. Creates the directory with mode 0700
    /// if it is missing.
    pub fn receive(
        &self,
        paths: &NodePaths,
        name: &str,
        mode: u32,
        bytes: &[u8],
    ) -> Result<(), HostError> {
        let paths = paths.clone();
        let name = name.to_owned();
        let bytes = bytes.to_vec();
        ask!(self, Call::Receive { paths, name, mode, bytes }, Answer::Done => ())
    }

    /// Appends a chunk to a file in the node's data directory. An `offset` of 0 starts a new file.
    pub fn receive_part(
        &self,
        paths: &NodePaths,
        name: &str,
        offset: u64,
        bytes: Vec<u8>,
    ) -> Result<(), HostError> {
        let paths = paths.clone();
        let name = name.to_owned();
        ask!(self, Call::ReceivePart { paths, name, offset, bytes }, Answer::Done => ())
    }

    /// Starts the node as a daemon and returns its pid. The node's output is appended to its log
    /// file.
    pub fn start(&self, paths: &NodePaths) -> Result<u32, HostError> {
        ask!(self, Call::Start(paths.clone()), Answer::Pid(pid) => pid)
    }

    /// Stops or kills the node's process and waits for it to exit. The timeout depends on `how`.
    pub fn halt(&self, paths: &NodePaths, how: Halt) -> Result<Halted, HostError> {
        ask!(self, Call::Halt(paths.clone(), how), Answer::Halted(halted) => halted)
    }

    /// Sends SIGHUP so that the node reloads its keys. Returns the pid, or `None` if the node is
    /// not running. Query the node's status to see whether it accepted the keys.
    pub fn reload(&self, paths: &NodePaths) -> Result<Option<u32>, HostError> {
        ask!(self, Call::Reload(paths.clone()), Answer::Signalled(pid) => pid)
    }

    /// Queries the node's status over its Unix socket on the host, which requires no SSH key.
    pub fn status(&self, paths: &NodePaths) -> Result<StatusReport, HostError> {
        let text = ask!(self, Call::Status(paths.clone()), Answer::Line(text) => text)?;
        serde_json::from_str(&text).map_err(|error| {
            let reason = format!("invalid status response: {error}");
            let hint = "check that the node and paxos-ctl have the same version";
            HostError::new(paths, "query its status", reason, hint)
        })
    }

    /// Summarises the write-ahead log of a stopped node.
    pub fn survey(&self, paths: &NodePaths) -> Result<Remains, HostError> {
        ask!(self, Call::Survey(paths.clone()), Answer::Surveyed(remains) => *remains)
    }

    /// Returns the last `lines` lines of the node's log output.
    pub fn log_tail(&self, paths: &NodePaths, lines: usize) -> Result<Vec<String>, HostError> {
        ask!(self, Call::LogTail(paths.clone(), lines), Answer::Lines(lines) => lines)
    }

    /// Locks the node's host against other controllers, until the lock is released or this process
    /// exits.
    ///
    /// Returns `None` on success, or the current holder if another controller has the lock. If
    /// `paxos` is not installed on the host yet, this succeeds without taking a lock.
    pub fn acquire(
        &self,
        paths: &NodePaths,
        holder: &LockOwner,
    ) -> Result<Option<Busy>, HostError> {
        ask!(self, Call::Acquire(paths.clone(), holder.clone()), Answer::Held(busy) => busy)
    }

    /// Renews the host lock. Does nothing while another call is in progress on the host, because
    /// the agent then renews the lock itself.
    pub fn renew(&self, paths: &NodePaths) -> Result<(), HostError> {
        ask!(self, Call::Renew(paths.clone()), Answer::Done => ())
    }

    /// Releases the host lock. Errors are ignored, because the lock expires anyway.
    pub fn release(&self, paths: &NodePaths) {
        let _expires = self.call(Call::Release(paths.clone()));
    }

    /// Stops the node and its supervisor, and removes the node's files. Returns the paths that were
    /// kept because they do not belong to the node.
    pub fn remove(&self, paths: &NodePaths) -> Result<Vec<PathBuf>, HostError> {
        ask!(self, Call::Remove(paths.clone()), Answer::Left(left) => left)
    }

    /// Starts a temporary SSH server on the node's addresses to test connectivity; `stop_listener`
    /// stops it. Returns the public key, in OpenSSH format, of the CA that signed the server's host
    /// certificate.
    ///
    /// Call `examine` on the host first.
    pub fn test_listener(
        &self,
        paths: &NodePaths,
        cluster: &str,
        callers: &[String],
    ) -> Result<String, HostError> {
        let paths = paths.clone();
        let cluster = cluster.to_owned();
        let callers = callers.to_vec();
        ask!(self, Call::Listen { paths, cluster, callers }, Answer::Line(line) => line)
    }

    /// Stops the server started by `test_listener`, if it is running. Call `examine` on the host
    /// first.
    pub fn stop_listener(&self, paths: &NodePaths) -> Result<(), HostError> {
        ask!(self, Call::Unlisten(paths.clone()), Answer::Done => ())
    }

    /// Tries to log in from this host to each target in `to`, and returns the results in the same
    /// order. Call `examine` on the host first.
    pub fn dial(&self, paths: &NodePaths, to: &[Dial]) -> Result<Vec<Dialled>, HostError> {
        let paths = paths.clone();
        let to = to.to_vec();
        ask!(self, Call::Dial { paths, to }, Answer::Dialled(dialled) => dialled)
    }
}
