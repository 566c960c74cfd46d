//! The protocol between the controller and its agent, the helper process that it starts on a remote
//! host.
//!
//! The agent first sends a [`Hello`], and then sends one [`Answer`] for each [`Call`], in order.
//! Messages are framed by [`paxos_ssh_interface::wire::agent_frame`]. The controller rejects an
//! agent with a different protocol version. That is rare, because both sides are usually the same
//! build.

use super::found::PortHolder;
use super::lock::{Busy, LockOwner};
use super::probed::{Dial, Dialled, Probed};
use super::remains::Remains;
use super::service::Service;
use super::sidecar::call::{SidecarCall, SidecarState};
use super::{Halt, Halted, HostState, NodePaths, names};
use paxos_ssh_interface::files::home_path;
use paxos_ssh_interface::wire::error::Failure;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::path::PathBuf;

/// The protocol version of this build. Increase it for any change that an older build would
/// misinterpret.
pub const PROTOCOL: u32 = 1;

/// SHA-256 of an executable.
pub type Digest = [u8; 32];

/// The first message of an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The agent's [`PROTOCOL`] version.
    pub protocol: u32,
    /// The release version of the agent's binary.
    pub version: String,
}

/// A request to a [`Host`](super::interface::Host); see [`interface`](super::interface).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Call {
    /// Inspect the node's files and process without changing anything.
    Find {
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The checksum that the node's executable should have.
        executable: Option<Digest>,
        /// The files whose contents to return.
        files: Vec<String>,
    },
    /// Generate the node's key pair, unless it exists.
    EnsureNodeKey {
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The comment for the OpenSSH public key.
        comment: String,
    },
    /// Write a file atomically.
    Receive {
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The file's path, relative to the node's data directory.
        name: String,
        mode: u32,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// Append a chunk to a file that is too large for one call.
    ReceivePart {
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The file's path, relative to the node's data directory.
        name: String,
        /// The chunk's byte offset. An offset of 0 starts a new file.
        offset: u64,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// Make an uploaded executable the node's current binary.
    Adopt {
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The executable's path on the host.
        #[serde(deserialize_with = "home_path::deserialize")]
        executable: PathBuf,
    },
    /// Start the node.
    Start(NodePaths),
    /// Stop or kill the node's process.
    Halt(NodePaths, Halt),
    /// Return the given number of lines from the end of the node's log output.
    LogTail(NodePaths, usize),
    /// Acquire the host's lock, which excludes other controllers.
    #[serde(rename = "Hold")]
    Acquire(NodePaths, LockOwner),
    /// Renew the host's lock.
    #[serde(rename = "Touch")]
    Renew(NodePaths),
    /// Release the host's lock.
    Release(NodePaths),
    /// Stop the node and delete its files.
    Remove(NodePaths),
    /// Measure the host for `paxos-ctl check`.
    Probe(NodePaths),
    /// Start a test listener. This is a temporary SSH server that listens in place of a node that
    /// is not running, so that other hosts can test their connections to the node's addresses.
    Listen {
        /// The node, and the addresses to listen on.
        #[serde(rename = "place")]
        paths: NodePaths,
        cluster: String,
        /// Public keys that may log in.
        callers: Vec<String>,
    },
    /// Stop the test listener.
    Unlisten(NodePaths),
    /// Try to log in to the nodes or test listeners on other hosts.
    Dial {
        /// The node whose host makes the connections.
        #[serde(rename = "place")]
        paths: NodePaths,
        to: Vec<Dial>,
    },
    /// Have the node reload its keys.
    Reload(NodePaths),
    /// Query the node's status over its local socket.
    Status(NodePaths),
    /// Summarise the write-ahead log of the stopped node.
    Survey(NodePaths),
    /// Generate the node's next key pair for a key rotation, unless it exists.
    NextNodeKey {
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The comment for the OpenSSH public key.
        comment: String,
    },
    /// Complete a key rotation by replacing the node's key with its next key.
    SettleNodeKey(NodePaths),
    /// Perform an operation on a sidecar, the proxy that runs on an application's host. The
    /// variant's name is not serialised, as installed agents expect.
    #[serde(untagged)]
    Sidecar(Box<SidecarCall>),
}

impl Call {
    /// Returns the target and a description of the operation. The description is a verb phrase
    /// such as "start it", for use in an error message such as "cannot start it".
    pub fn subject(&self) -> (Service<'_>, Cow<'static, str>) {
        let (paths, what) = match self {
            Call::Receive { paths, name, .. } | Call::ReceivePart { paths, name, .. } => {
                return (paths.into(), format!("write {name}").into());
            }
            Call::Find { paths, .. } | Call::Probe(paths) => (paths, "inspect the host"),
            Call::EnsureNodeKey { paths, .. } => (paths, "generate its key"),
            Call::NextNodeKey { paths, .. } => (paths, "generate its next key"),
            Call::SettleNodeKey(paths) => (paths, "switch to its next key"),
            Call::Adopt { paths, .. } => (paths, "install the executable"),
            Call::Start(paths) => (paths, "start it"),
            Call::Halt(paths, Halt::Gently) => (paths, "stop it"),
            Call::Halt(paths, Halt::AtOnce) => (paths, "kill it"),
            Call::Reload(paths) => (paths, "reload its keys"),
            Call::Status(paths) => (paths, "query its status"),
            Call::Survey(paths) => (paths, "read its write-ahead log"),
            Call::LogTail(paths, _) => (paths, "read its log"),
            Call::Acquire(paths, _) => (paths, "lock the host"),
            Call::Renew(paths) => (paths, "continue"),
            Call::Release(paths) => (paths, "unlock the host"),
            Call::Remove(paths) => (paths, "remove its files"),
            Call::Listen { paths, .. } => (paths, "start a test listener"),
            Call::Unlisten(paths) => (paths, "stop the test listener"),
            Call::Dial { paths, .. } => (paths, "log in to the other nodes"),
            Call::Sidecar(call) => return ((&call.paths).into(), "manage it on its host".into()),
        };
        (paths.into(), what.into())
    }

    /// Returns whether the call can take long enough to be shown in the progress display.
    pub(crate) fn takes_long(&self) -> bool {
        matches!(
            self,
            Call::EnsureNodeKey { .. }
                | Call::Receive { .. }
                | Call::ReceivePart { .. }
                | Call::Start(_)
                | Call::Halt(..)
                | Call::Reload(_)
                | Call::Remove(_)
                | Call::Dial { .. }
        )
    }

    /// Returns whether the call changes the node or its files. Such a call is rejected if the
    /// controller has lost the host's lock. The lock is checked only for nodes, so the result is
    /// false for every sidecar call.
    pub(crate) fn is_change(&self) -> bool {
        !matches!(
            self,
            Call::Find { .. }
                | Call::LogTail(..)
                | Call::Status(_)
                | Call::Survey(_)
                | Call::Probe(_)
                | Call::Listen { .. }
                | Call::Unlisten(_)
                | Call::Dial { .. }
                | Call::Acquire(..)
                | Call::Renew(_)
                | Call::Release(_)
                | Call::Sidecar(_)
        )
    }
}

/// The result of a call.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    /// The call succeeded and has no return value.
    Done,
    /// The state of the host.
    Found(Box<HostState>),
    /// A line of text.
    Line(String),
    /// Lines of text.
    Lines(Vec<String>),
    /// The node's pid.
    Pid(u32),
    /// The result of stopping the node.
    Halted(Halted),
    /// The other controller that holds the host's lock, or `None` if the lock was acquired.
    Held(Option<Busy>),
    /// The files that were not removed.
    Left(Vec<PathBuf>),
    /// The measurements of the host.
    Probed(Box<Probed>),
    /// The result of each test login.
    Dialled(Vec<Dialled>),
    /// The pid of the node that was signalled to reload its keys, or `None` if the node is not
    /// running.
    #[serde(rename = "Told")]
    Signalled(Option<u32>),
    /// The summary of the write-ahead log.
    Surveyed(Box<Remains>),
    /// The state of a sidecar.
    #[serde(rename = "Ok")]
    Sidecar(Box<SidecarState>),
    /// A sidecar call failed. Unlike `Failed`, this variant carries an error code.
    #[serde(rename = "Err")]
    Refused(Failure),
    /// The call failed. The fields correspond to those of `HostError`.
    Failed {
        what: String,
        reason: String,
        hint: String,
        /// Whether a full disk caused the failure.
        #[serde(default)]
        is_disk_full: bool,
    },
}

/// The agent's full response to a call: the `Answer`, and the node's *missing addresses*. These are
/// listen addresses whose IP is not assigned to the host.
///
/// Protocol version 1 has no field for missing addresses, but it does have a list of the addresses
/// that other processes are using. Each missing address is sent in that list, as if it were used by
/// a process with pid 0 and the name "no such address".
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Reply {
    pub(crate) response: Answer,
    /// See [`Host::missing_addresses`](super::interface::Host::missing_addresses).
    pub(crate) missing_addresses: Vec<String>,
}

impl Reply {
    /// Returns a call whose reply includes the node's missing addresses.
    pub(crate) fn address_query(paths: &NodePaths) -> Call {
        let files = vec![names::SETTINGS.to_owned()];
        Call::Find { paths: paths.clone(), executable: None, files }
    }

    /// Returns the target node if the reply to `call` should include its missing addresses.
    pub(crate) fn queries_addresses(call: &Call) -> Option<&NodePaths> {
        match call {
            Call::Find { paths, files, .. } if files.iter().any(|it| it == names::SETTINGS) => {
                Some(paths)
            }
            Call::Probe(paths) => Some(paths),
            _ => None,
        }
    }

    /// Adds the missing addresses to the response's list of addresses in use. `decode` reverses
    /// this.
    pub(crate) fn encode(self) -> Answer {
        let Reply { mut response, missing_addresses } = self;
        let process = || Some((0, "no such address".to_owned()));
        let missing = missing_addresses.into_iter();
        let missing = missing.map(|address| PortHolder { address, process: process(), node: None });
        if let Some(held) = held_in(&mut response) {
            held.splice(..0, missing);
        }
        response
    }

    pub(crate) fn decode(mut response: Answer) -> Reply {
        let is_missing = |holder: &mut PortHolder| matches!(holder.process, Some((0, _)));
        let missing = held_in(&mut response).map(|held| held.extract_if(.., is_missing));
        let missing_addresses = missing.into_iter().flatten().map(|it| it.address).collect();
        Reply { response, missing_addresses }
    }
}

/// Returns the response's list of addresses in use, if it has one.
fn held_in(response: &mut Answer) -> Option<&mut Vec<PortHolder>> {
    match response {
        Answer::Found(found) => Some(&mut found.held),
        Answer::Probed(probed) => Some(&mut probed.found.held),
        _ => None,
    }
}

/// The hidden subcommand that runs the agent.
pub const AGENT: &str = "become-agent";

/// An alias of [`AGENT`], with which the controller starts a sidecar's binary.
pub const SIDECAR_AGENT: &str = "become-sidecar-agent";

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{json, to_value};
    use std::path::Path;

    /// Serialised field names must not change, because an older agent closes the connection if it
    /// does not find a field under the expected name.
    #[test]
    fn an_installed_agent_finds_all_fields_by_their_names() {
        let paths = NodePaths::in_test(Path::new("/d"));
        let place = json!({
            "node": "n1", "directory": "/d", "listen": [], "layout": "Own", "supervised": false,
        });
        let to = Dial {
            node: "n2".to_owned(),
            host: "h".to_owned(),
            port: 7022,
            principal: "p".to_owned(),
            ca_keys: vec!["k".to_owned()],
            test_listener: true,
        };
        let dial = json!({
            "node": "n2", "host": "h", "port": 7022, "principal": "p", "authorities": ["k"],
            "stand_in": true,
        });
        let holder =
            LockOwner { who: "w".to_owned(), run: "r".to_owned(), force: true, comes_again: false };
        let holding = json!({"who": "w", "run": "r", "takes_over": true});
        for (call, expected) in [
            (
                Call::Dial { paths: paths.clone(), to: vec![to] },
                json!({"Dial": {"place": place, "to": [dial]}}),
            ),
            (Call::Acquire(paths.clone(), holder), json!({"Hold": [place, holding]})),
            (Call::Renew(paths), json!({"Touch": place})),
        ] {
            assert_eq!(to_value(&call).unwrap(), expected);
        }
    }

    #[test]
    fn a_missing_address_is_sent_as_a_process_with_pid_0() {
        let taken = PortHolder { address: "[::1]:1".to_owned(), process: None, node: None };
        let found = HostState { held: vec![taken], ..HostState::default() };
        let missing_addresses = vec!["192.0.2.1:1".to_owned()];
        let reply = Reply { response: Answer::Found(Box::new(found)), missing_addresses };
        let sent = reply.clone().encode();
        let first = &to_value(&sent).unwrap()["Found"]["held"][0];
        assert_eq!(first["process"], json!([0, "no such address"]));
        assert_eq!(Reply::decode(sent), reply);
    }
}
