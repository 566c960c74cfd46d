//! What the controller does on hosts: the one interface to them, and a method for each [`Call`].
//!
//! A host answers calls. This machine and a remote agent use the same function; see
//! [`LocalHost`](super::agent::local::LocalHost). Sending an executable is not a call,
//! because it takes long and is too large for a message.

use super::connection::Connection;
use super::error::HostError;
use super::examine::{Examined, Unexamined};
use super::executable::checked;
use super::lock::{Busy, LockOwner};
use super::probed::{Dial, Dialled};
use super::protocol::{Answer, Call};
use super::remains::Remains;
use super::sidecar::paths::SidecarPaths;
use super::{Halt, Halted, HostState, NodePaths, Wanted, release};
use crate::wire::error::REPORT_DEFECT;
use crate::wire::show::report::StatusReport;
use std::path::{Path, PathBuf};

/// What [`Host::fetch_executable`] tries.
pub(crate) const FETCH: &str = "copy its program";

/// A host of nodes and sidecars.
pub(crate) trait Host: Send + Sync {
    /// Does what a call says.
    fn call(&self, call: Call) -> Result<Answer, HostError>;

    /// Installs an executable as the node's.
    fn receive_executable(&self, paths: &NodePaths, source: &Path) -> Result<(), HostError>;

    /// Installs an executable as a sidecar's. A running one keeps the old one until its next start.
    fn receive_for_sidecar(
        &self,
        at: &Connection,
        paths: &SidecarPaths,
        source: &Path,
    ) -> Result<(), HostError> {
        self.receive_executable(&paths.as_node(at), source)
    }

    /// Copies the program of the process `running`, or else the installed one, to a file here.
    fn fetch_executable(
        &self,
        paths: &NodePaths,
        _running: Option<u32>,
        _to: &Path,
    ) -> Result<(), HostError> {
        Err(HostError::new(paths, FETCH, "this kind of host does not give it out", "keep your own"))
    }

    /// The `uname -m` of a host over ssh; none for other hosts, and for one that cannot be reached.
    fn architecture(&self, _paths: &NodePaths) -> Option<String> {
        None
    }

    /// The addresses that a running node is to listen on after a restart, and that its host does
    /// not have.
    fn missing_addresses(&self, _paths: &NodePaths) -> Result<Vec<String>, HostError> {
        Ok(Vec::new())
    }

    /// Examines the host for a check. `source` is the program to send if none is there.
    fn examine(&self, paths: &NodePaths, _source: &Path) -> Result<Examined, Unexamined> {
        Examined::by(|call| self.call(call), paths)
    }
}

/// Makes a call, and takes the value out of its answer.
macro_rules! ask {
    ($host:expr, $call:expr, $answer:pat => $value:expr) => {{
        let call = $call;
        let (paths, what) = call.subject();
        match $host.call(call)? {
            $answer => Ok($value),
            answer => Err(unexpected(&paths, what, &answer)),
        }
    }};
}

/// The error for an answer to another call.
pub(crate) fn unexpected(paths: &NodePaths, what: impl Into<String>, answer: &Answer) -> HostError {
    let reason = format!("the agent answered something else: {answer:?}");
    HostError::new(paths, what, reason, REPORT_DEFECT)
}

impl dyn Host + '_ {
    /// Looks, and changes nothing.
    pub fn find(&self, paths: &NodePaths, wanted: &Wanted<'_>) -> Result<HostState, HostError> {
        let program =
            wanted.executable.map(|source| release::for_host(source, || self.architecture(paths)));
        let executable = match program.as_deref().map(checked).transpose() {
            // With nothing to compare, the error is reported when the executable is to be sent.
            Err(_) if paths.connection == Connection::Local && !paths.executable().exists() => None,
            Err(error) => {
                let reason = format!("the executable cannot be read here: {error}");
                let hint = "give the path of the program with paxos_binary";
                return Err(HostError::new(paths, "look at the host", reason, hint));
            }
            Ok(checked) => checked.map(|(digest, _version)| digest),
        };
        let (paths, files) = (paths.clone(), wanted.files.to_vec());
        ask!(self, Call::Find { paths, executable, files }, Answer::Found(found) => *found)
    }

    /// Makes the node's private key unless it has one; gives the public line. The private half
    /// stays there.
    pub fn ensure_node_key(&self, paths: &NodePaths, comment: &str) -> Result<String, HostError> {
        let (paths, comment) = (paths.clone(), comment.to_owned());
        ask!(self, Call::EnsureNodeKey { paths, comment }, Answer::Line(line) => line)
    }

    /// Creates the node's next key, unless it exists, and returns its public line. The node uses it
    /// as soon as its certificates are for that key. The private key stays on the host.
    pub fn next_node_key(&self, paths: &NodePaths, comment: &str) -> Result<String, HostError> {
        let (paths, comment) = (paths.clone(), comment.to_owned());
        ask!(self, Call::NextNodeKey { paths, comment }, Answer::Line(line) => line)
    }

    /// Makes the next key, whose certificates are installed, the node's only key. Does nothing if
    /// there is no next key.
    pub fn settle_node_key(&self, paths: &NodePaths) -> Result<(), HostError> {
        ask!(self, Call::SettleNodeKey(paths.clone()), Answer::Done => ())
    }

    /// Puts a file whole into the node's data directory, which is made (0700) if it is missing.
    pub fn receive(
        &self,
        paths: &NodePaths,
        name: &str,
        mode: u32,
        bytes: &[u8],
    ) -> Result<(), HostError> {
        let (paths, name, bytes) = (paths.clone(), name.to_owned(), bytes.to_vec());
        ask!(self, Call::Receive { paths, name, mode, bytes }, Answer::Done => ())
    }

    /// Adds a part to a file in the node's data directory, whose first part begins it anew.
    pub fn receive_part(
        &self,
        paths: &NodePaths,
        name: &str,
        offset: u64,
        bytes: Vec<u8>,
    ) -> Result<(), HostError> {
        let (paths, name) = (paths.clone(), name.to_owned());
        ask!(self, Call::ReceivePart { paths, name, offset, bytes }, Answer::Done => ())
    }

    /// Starts the node in a session of its own, its output appended to its log; gives the pid.
    pub fn start(&self, paths: &NodePaths) -> Result<u32, HostError> {
        ask!(self, Call::Start(paths.clone()), Answer::Pid(pid) => pid)
    }

    /// Ends the node's process, and waits for that as long as the kind of halt allows.
    pub fn halt(&self, paths: &NodePaths, how: Halt) -> Result<Halted, HostError> {
        ask!(self, Call::Halt(paths.clone(), how), Answer::Halted(halted) => halted)
    }

    /// Signals the node to reload its keys directory (SIGHUP). Returns its pid; none if it does not
    /// run. Its status shows whether it accepted the keys.
    pub fn reload(&self, paths: &NodePaths) -> Result<Option<u32>, HostError> {
        ask!(self, Call::Reload(paths.clone()), Answer::Told(pid) => pid)
    }

    /// The node's status, through the socket on its host, which asks for no key.
    pub fn status(&self, paths: &NodePaths) -> Result<StatusReport, HostError> {
        let text = ask!(self, Call::Status(paths.clone()), Answer::Line(text) => text)?;
        serde_json::from_str(&text).map_err(|error| {
            let reason = format!("it answered something else than a status: {error}");
            let hint = "see that the node and paxos-ctl are of one version";
            HostError::new(paths, "ask it how it is", reason, hint)
        })
    }

    /// Summarises the log of a stopped node.
    pub fn survey(&self, paths: &NodePaths) -> Result<Remains, HostError> {
        ask!(self, Call::Survey(paths.clone()), Answer::Surveyed(remains) => *remains)
    }

    /// The last lines of the node's log.
    pub fn log_tail(&self, paths: &NodePaths, lines: usize) -> Result<Vec<String>, HostError> {
        ask!(self, Call::LogTail(paths.clone(), lines), Answer::Lines(lines) => lines)
    }

    /// Locks the node's host against other controllers, until it is released or this program ends.
    /// Returns the holder if another run has the lock. Where nothing of ours is installed yet there
    /// is nothing to lock.
    pub fn acquire(
        &self,
        paths: &NodePaths,
        holder: &LockOwner,
    ) -> Result<Option<Busy>, HostError> {
        ask!(self, Call::Acquire(paths.clone(), holder.clone()), Answer::Held(busy) => busy)
    }

    /// Renews the lock, unless a call is in progress on the host, which then does so itself.
    pub fn renew(&self, paths: &NodePaths) -> Result<(), HostError> {
        ask!(self, Call::Renew(paths.clone()), Answer::Done => ())
    }

    /// Releases the lock. One that cannot be released expires.
    pub fn release(&self, paths: &NodePaths) {
        let _expires = self.call(Call::Release(paths.clone()));
    }

    /// Ends the node and its supervisor, and removes the node's files and nothing else. Returns
    /// what was left because it is not a node's.
    pub fn remove(&self, paths: &NodePaths) -> Result<Vec<PathBuf>, HostError> {
        ask!(self, Call::Remove(paths.clone()), Answer::Left(left) => left)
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
        let (paths, cluster, callers) = (paths.clone(), cluster.to_owned(), callers.to_vec());
        ask!(self, Call::Listen { paths, cluster, callers }, Answer::Line(line) => line)
    }

    /// Ends the test listener, if there is one.
    pub fn dismiss(&self, paths: &NodePaths) -> Result<(), HostError> {
        ask!(self, Call::Unlisten(paths.clone()), Answer::Done => ())
    }

    /// Dials from this host, and returns the results in the same order.
    pub fn dial(&self, paths: &NodePaths, to: &[Dial]) -> Result<Vec<Dialled>, HostError> {
        let (paths, to) = (paths.clone(), to.to_vec());
        ask!(self, Call::Dial { paths, to }, Answer::Dialled(dialled) => dialled)
    }
}
