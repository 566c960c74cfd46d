//! The agent's protocol as it was released: without calls about sidecars.

use crate::controller::host::lock::{Busy, Holder};
use crate::controller::host::probed::{Dial, Dialled, Probed};
use crate::controller::host::remains::Remains;
use crate::controller::host::{Halt, Halted, HostState, NodePaths, protocol};
use crate::files::home_path;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::path::PathBuf;

pub use protocol::{AGENT, Digest, Hello, PROTOCOL};

/// A request to a host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Call {
    /// Look, and change nothing.
    Find {
        /// The node.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The checksum that its executable should have.
        executable: Option<Digest>,
        /// Files whose bytes are wanted.
        files: Vec<String>,
    },
    /// Make the node's key unless it has one.
    EnsureNodeKey {
        /// The node.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The comment in its public line.
        comment: String,
    },
    /// Put a file whole.
    Receive {
        /// The node.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// Its name in the node's directory.
        name: String,
        /// Its mode.
        mode: u32,
        /// The file's content.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// Add to a file that is too large for one call.
    ReceivePart {
        /// The node.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// Its name in the node's directory.
        name: String,
        /// Where the part begins; the first begins the file anew.
        offset: u64,
        /// The bytes of this part.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// Make an executable that is already on the host the node's program.
    Adopt {
        /// The node.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// Its path on the host.
        #[serde(deserialize_with = "home_path::deserialize")]
        executable: PathBuf,
    },
    /// Start the node.
    Start(NodePaths),
    /// End its process.
    Halt(NodePaths, Halt),
    /// The last lines of its log.
    LogTail(NodePaths, usize),
    /// Keep other controllers out.
    #[serde(rename = "Hold")]
    Acquire(NodePaths, Holder),
    /// Renew that lock.
    #[serde(rename = "Touch")]
    Renew(NodePaths),
    /// Release the host's lock.
    Release(NodePaths),
    /// Remove what it keeps.
    Remove(NodePaths),
    /// Look at the host, for a check.
    Probe(NodePaths),
    /// Start a test listener in place of the node, which does not run.
    Listen {
        /// The node, and the addresses to listen on.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// Its cluster.
        cluster: String,
        /// Public keys that may log in.
        callers: Vec<String>,
    },
    /// End the test listener.
    Unlisten(NodePaths),
    /// Log in at the nodes of other hosts, or at their test listeners.
    Dial {
        /// The node on the host that dials.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The nodes to dial.
        to: Vec<Dial>,
    },
    /// Have the node reload its keys.
    Reload(NodePaths),
    /// Ask the node for its status, through its socket.
    Status(NodePaths),
    /// Read what its log holds, while it does not run.
    Survey(NodePaths),
    /// Create the node's next key, unless it exists.
    NextNodeKey {
        /// The node.
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The comment in its public line.
        comment: String,
    },
    /// Make that key the node's only one.
    SettleNodeKey(NodePaths),
}

impl Call {
    /// The node that it is about, and what it does there, as it reads after "cannot".
    pub fn subject(&self) -> (&NodePaths, Cow<'static, str>) {
        let (paths, what) = match self {
            Call::Receive { paths, name, .. } | Call::ReceivePart { paths, name, .. } => {
                return (paths, format!("write {name}").into());
            }
            Call::Find { paths, .. } | Call::Probe(paths) => (paths, "look at the host"),
            Call::EnsureNodeKey { paths, .. } => (paths, "make its key"),
            Call::NextNodeKey { paths, .. } => (paths, "make its next key"),
            Call::SettleNodeKey(paths) => (paths, "keep its next key only"),
            Call::Adopt { paths, .. } => (paths, "install the executable"),
            Call::Start(paths) => (paths, "start it"),
            Call::Halt(paths, Halt::Gently) => (paths, "stop it"),
            Call::Halt(paths, Halt::AtOnce) => (paths, "end it"),
            Call::Reload(paths) => (paths, "reload its keys"),
            Call::Status(paths) => (paths, "ask it how it is"),
            Call::Survey(paths) => (paths, "read what its log holds"),
            Call::LogTail(paths, _) => (paths, "read its log"),
            Call::Acquire(paths, _) => (paths, "keep other controllers out"),
            Call::Renew(paths) => (paths, "continue"),
            Call::Release(paths) => (paths, "let others in"),
            Call::Remove(paths) => (paths, "remove what it keeps"),
            Call::Listen { paths, .. } => (paths, "listen for it"),
            Call::Unlisten(paths) => (paths, "listen no longer"),
            Call::Dial { paths, .. } => (paths, "log in at the others"),
        };
        (paths, what.into())
    }
}

/// The result of a call.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    /// It is done.
    Done,
    /// The state of the host.
    Found(Box<HostState>),
    /// A line of text.
    Line(String),
    /// Lines of text.
    Lines(Vec<String>),
    /// The node's pid.
    Pid(u32),
    /// How halting ended.
    Halted(Halted),
    /// The run that has the host's lock, if it is another one.
    Held(Option<Busy>),
    /// The files that were not removed.
    Left(Vec<PathBuf>),
    /// The measurements of the host.
    Probed(Box<Probed>),
    /// The result of each dial.
    Dialled(Vec<Dialled>),
    /// The pid of the node that was signalled to reload its keys, if it runs.
    Told(Option<u32>),
    /// The summary of the log.
    Surveyed(Box<Remains>),
    /// It could not be done.
    Failed {
        /// What was tried.
        what: String,
        /// What went wrong.
        reason: String,
        /// What to do.
        hint: String,
    },
}

/// The conversions of an enum whose released variants are unchanged, except that those after
/// the semicolon have gained an optional field.
macro_rules! same_variants {
    (
        $name:ident: $($variant:ident $fields:tt),*;
        $($grown:ident { $($old:ident),* } + $new:ident,)*
    ) => {
        impl $name {
            pub(super) fn of(current: protocol::$name) -> Option<$name> {
                match current {
                    $(protocol::$name::$variant $fields => Some($name::$variant $fields),)*
                    $(protocol::$name::$grown { $($old,)* .. } => {
                        Some($name::$grown { $($old),* })
                    })*
                    _ => None,
                }
            }

            pub(super) fn current(self) -> protocol::$name {
                match self {
                    $($name::$variant $fields => protocol::$name::$variant $fields,)*
                    $($name::$grown { $($old),* } => {
                        protocol::$name::$grown { $($old,)* $new: None }
                    })*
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
    Told(a),
    Surveyed(a);
    Failed { what, reason, hint } + is_disk_full,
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
