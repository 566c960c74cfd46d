//! The types of the agent protocol as earlier releases published them. They are kept for backward
//! compatibility.
//!
//! The agent is the process that performs operations on a host for the controller (`paxos-ctl`).
//! Unlike the current protocol, this version has no requests for managing sidecars.

use crate::files::home_path;
use crate::host::lock::{Busy, LockOwner};
use crate::host::probed::{Dial, Dialled, Probed};
use crate::host::remains::Remains;
use crate::host::{Halt, Halted, HostState, NodePaths, protocol};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::path::PathBuf;

pub use protocol::{AGENT, Digest, Hello, PROTOCOL};

/// A request to a host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Call {
    /// Inspect the node's files and process without changing anything.
    Find {
        /// The node.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The expected checksum of the node's executable.
        executable: Option<Digest>,
        /// The names of the files whose contents should be returned.
        files: Vec<String>,
    },
    /// Generate the node's key unless it exists.
    EnsureNodeKey {
        /// The node.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The comment to put in the OpenSSH public key.
        comment: String,
    },
    /// Write a complete file.
    Receive {
        /// The node.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The file's name in the node's directory.
        name: String,
        /// The file's permission bits.
        mode: u32,
        /// The file's content.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// Write one chunk of a file that is too large for a single request.
    ReceivePart {
        /// The node.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The file's name in the node's directory.
        name: String,
        /// The chunk's offset in the file. The first chunk replaces any existing content.
        offset: u64,
        /// The chunk's content.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// Install the node's executable from a file that is already on the host.
    Adopt {
        /// The node.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The path of the executable on the host.
        #[serde(deserialize_with = "home_path::deserialize")]
        executable: PathBuf,
    },
    /// Start the node.
    Start(NodePaths),
    /// Stop the node's process.
    Halt(NodePaths, Halt),
    /// Return the given number of lines from the end of the node's log file.
    LogTail(NodePaths, usize),
    /// Acquire the host's lock, which excludes other controllers.
    #[serde(rename = "Hold")]
    Acquire(NodePaths, LockOwner),
    /// Renew the host's lock.
    #[serde(rename = "Touch")]
    Renew(NodePaths),
    /// Release the host's lock.
    Release(NodePaths),
    /// Remove the node's files.
    Remove(NodePaths),
    /// Probe the host for `paxos-ctl check`.
    Probe(NodePaths),
    /// Start a test listener on the addresses of a node that is not running.
    Listen {
        /// The node, and the addresses to listen on.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The cluster's name.
        cluster: String,
        /// Public keys that may log in.
        callers: Vec<String>,
    },
    /// Stop the test listener.
    Unlisten(NodePaths),
    /// Test connectivity by logging in to the nodes or test listeners on other hosts.
    Dial {
        /// The node whose host opens the connections.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The nodes to connect to.
        to: Vec<Dial>,
    },
    /// Have the node reload its keys.
    Reload(NodePaths),
    /// Query the node's status through its local socket.
    Status(NodePaths),
    /// Summarise the write-ahead log of a stopped node.
    Survey(NodePaths),
    /// Generate the node's next key for a key rotation, unless it exists.
    NextNodeKey {
        /// The node.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The comment to put in the OpenSSH public key.
        comment: String,
    },
    /// Finish a key rotation by making the next key the node's only key.
    SettleNodeKey(NodePaths),
}

impl Call {
    /// Returns the target node and a description of the operation. The description is a verb phrase
    /// such as "start it", from which an error message such as "cannot start it" is built.
    pub fn subject(&self) -> (&NodePaths, Cow<'static, str>) {
        let (paths, what) = match self {
            Call::Receive { paths, name, .. } | Call::ReceivePart { paths, name, .. } => {
                return (paths, format!("write {name}").into());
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
        };
        (paths, what.into())
    }
}

/// The result of a call.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    /// The operation succeeded and returns no data.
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
    /// The other controller that holds the host's lock, or `None` if there is no conflict.
    Held(Option<Busy>),
    /// The files that were not removed.
    Left(Vec<PathBuf>),
    /// The measurements of the host.
    Probed(Box<Probed>),
    /// The result of each connection attempt.
    Dialled(Vec<Dialled>),
    /// The pid of the node that was signalled to reload its keys, or `None` if the node is not
    /// running.
    Told(Option<u32>),
    /// The summary of the write-ahead log.
    Surveyed(Box<Remains>),
    /// The operation failed.
    Failed {
        /// The operation that was attempted.
        what: String,
        /// The cause of the failure.
        reason: String,
        /// Advice on how to fix the problem.
        hint: String,
    },
}

/// Generates conversions between an enum in this file and the enum of the same name in `protocol`.
///
/// The macro takes two lists of variants, separated by a semicolon. The variants in the first list
/// are identical in both enums. Each variant in the second list has one extra optional field in
/// `protocol`, which is named after the `+`. Another semicolon may introduce a variant with one
/// field that has a different name in `protocol`, written as `Released as Current`.
macro_rules! same_variants {
    (
        $name:ident: $($variant:ident $fields:tt),*;
        $($grown:ident { $($old:ident),* } + $new:ident,)*
        $(; $released:ident as $renamed:ident)?
    ) => {
        impl $name {
            pub(super) fn of(current: protocol::$name) -> Option<$name> {
                match current {
                    $(protocol::$name::$variant $fields => Some($name::$variant $fields),)*
                    $(protocol::$name::$grown { $($old,)* .. } => {
                        Some($name::$grown { $($old),* })
                    })*
                    $(protocol::$name::$renamed(value) => Some($name::$released(value)),)?
                    _ => None,
                }
            }

            pub(super) fn current(self) -> protocol::$name {
                match self {
                    $($name::$variant $fields => protocol::$name::$variant $fields,)*
                    $($name::$grown { $($old),* } => {
                        protocol::$name::$grown { $($old,)* $new: None }
                    })*
                    $($name::$released(value) => protocol::$name::$renamed(value),)?
                }
            }
        }
    };
}

same_variants! { Call:
    Find { paths, executable, files },
    EnsureNodeKey { paths, comment },
    Receive { paths, name, mode, bytes },
    ReceivePart { paths, name, offset, bytes },
    Adopt { paths, executable },
    Start(a),
    Halt(a, b),
    LogTail(a, b),
    Acquire(a, b),
    Renew(a),
    Release(a),
    Remove(a),
    Probe(a),
    Listen { paths, cluster, callers },
    Unlisten(a),
    Dial { paths, to },
    Reload(a),
    Status(a),
    Survey(a),
    NextNodeKey { paths, comment },
    SettleNodeKey(a);
}

same_variants! { Answer:
    Done {},
    Found(a),
    Line(a),
    Lines(a),
    Pid(a),
    Halted(a),
    Held(a),
    Left(a),
    Probed(a),
    Dialled(a),
    Surveyed(a);
    Failed { what, reason, hint } + is_disk_full,
    ; Told as Signalled
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::agent_frame::{read_frame, write_frame};
    use serde::de::DeserializeOwned;
    use std::io::Read;

    fn sent<T: DeserializeOwned>(answer: &impl Serialize) -> T {
        let mut frame = Vec::new();
        write_frame(&mut frame, answer).unwrap();
        let mut input = &frame[..];
        read_frame(|bytes| input.read_exact(bytes)).unwrap()
    }

    #[test]
    fn a_failure_passes_between_released_and_current_programs() {
        let paths = NodePaths::in_test("/d".as_ref());
        for (reason, is_disk_full) in [
            ("No space left on device (os error 28)", true),
            ("Disk quota exceeded (os error 122)", true),
            ("Read-only file system (os error 30)", false),
        ] {
            let old = Answer::Failed {
                what: "write".into(),
                reason: reason.into(),
                hint: "retry".into(),
            };
            let error = sent::<protocol::Answer>(&old).into_result(&paths).unwrap_err();
            assert_eq!(error.is_disk_full, is_disk_full, "{reason}");
            assert_eq!(sent::<Answer>(&protocol::Answer::from(error)), old);
        }
    }
}
