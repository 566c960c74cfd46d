//! The agent's protocol: each [`Call`] has one [`Answer`].
//!
//! This is also the protocol between the controller and its agent on a host over ssh, in frames of
//! [`crate::wire::agent_frame`]. The agent begins with a [`Hello`], and answers in order. A
//! controller does not work with an agent of another protocol version: the two ends are mostly the
//! same program.

use super::found::PortHolder;
use super::lock::{Busy, LockOwner};
use super::probed::{Dial, Dialled, Probed};
use super::remains::Remains;
use super::sidecar::call::{SidecarCall, SidecarState};
use super::{Halt, Halted, HostState, NodePaths, names};
use crate::files::home_path;
use crate::wire::error::Failure;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::path::{Path, PathBuf};

/// The protocol version of this program. Raise it with any change that an older program would
/// misunderstand.
pub const PROTOCOL: u32 = 1;

/// SHA-256 of an executable.
pub type Digest = [u8; 32];

/// The first message of an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Its [`PROTOCOL`].
    pub protocol: u32,
    /// The program's version.
    pub version: String,
}

/// A request to a [`Host`](super::interface::Host); see [`interface`](super::interface).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Look, and change nothing.
    Find {
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The checksum that its executable should have.
        executable: Option<Digest>,
        /// Files whose bytes are wanted.
        files: Vec<String>,
    },
    /// Make the node's key unless it has one.
    EnsureNodeKey {
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The comment in its public line.
        comment: String,
    },
    /// Put a file whole.
    Receive {
        #[serde(rename = "place")]
        paths: NodePaths,
        /// Its name in the node's directory.
        name: String,
        mode: u32,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// Add to a file that is too large for one call.
    ReceivePart {
        #[serde(rename = "place")]
        paths: NodePaths,
        /// Its name in the node's directory.
        name: String,
        /// Where the part begins; the first begins the file anew.
        offset: u64,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// Make an executable that is already on the host the node's program.
    Adopt {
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
    Acquire(NodePaths, LockOwner),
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
        #[serde(rename = "place")]
        paths: NodePaths,
        /// The comment in its public line.
        comment: String,
    },
    /// Make that key the node's only one.
    SettleNodeKey(NodePaths),
    /// Work on a sidecar. Without a tag, as programs of 0.3.0 send and read it.
    #[serde(untagged)]
    Sidecar(Box<SidecarCall>),
}

impl Call {
    /// The node that it is about, and what it does there, as it reads after "cannot".
    pub fn subject(&self) -> (NodePaths, Cow<'static, str>) {
        let (paths, what) = match self {
            Call::Receive { paths, name, .. } | Call::ReceivePart { paths, name, .. } => {
                return (paths.clone(), format!("write {name}").into());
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
            Call::Sidecar(call) => (&call.paths.as_node(&call.connection), "work on its host"),
        };
        (paths.clone(), what.into())
    }

    /// The same call with whole paths, if those of its node begin with `~/`: agents of the first
    /// release do not resolve them.
    pub(crate) fn resolved(&self, home: &Path) -> Option<Call> {
        let whole = |path: &Path| path.strip_prefix("~").ok().map(|below| home.join(below));
        let directory = whole(&self.subject().0.directory)?;
        let mut call = self.clone();
        if let Call::Adopt { executable, .. } = &mut call
            && let Some(path) = whole(executable)
        {
            *executable = path;
        }
        call.paths_mut()?.directory = directory;
        Some(call)
    }

    fn paths_mut(&mut self) -> Option<&mut NodePaths> {
        match self {
            Call::Find { paths, .. }
            | Call::EnsureNodeKey { paths, .. }
            | Call::Receive { paths, .. }
            | Call::ReceivePart { paths, .. }
            | Call::Adopt { paths, .. }
            | Call::Start(paths)
            | Call::Halt(paths, _)
            | Call::LogTail(paths, _)
            | Call::Acquire(paths, _)
            | Call::Renew(paths)
            | Call::Release(paths)
            | Call::Remove(paths)
            | Call::Probe(paths)
            | Call::Listen { paths, .. }
            | Call::Unlisten(paths)
            | Call::Dial { paths, .. }
            | Call::Reload(paths)
            | Call::Status(paths)
            | Call::Survey(paths)
            | Call::NextNodeKey { paths, .. }
            | Call::SettleNodeKey(paths) => Some(paths),
            Call::Sidecar(_) => None,
        }
    }

    /// Whether a person would like to see that it is in progress.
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

    /// Whether it changes the node or its files, which only a controller may do that has not lost
    /// the host's lock to another.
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
pub(crate) enum Answer {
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
    /// The state of a sidecar.
    #[serde(rename = "Ok")]
    Sidecar(Box<SidecarState>),
    /// A failure with a code of its own.
    #[serde(rename = "Err")]
    Refused(Failure),
    /// It could not be done.
    Failed {
        what: String,
        reason: String,
        hint: String,
        /// Agents up to 0.4.0 do not send this field.
        #[serde(default)]
        is_disk_full: Option<bool>,
    },
}

/// All that an agent sends for a call.
///
/// Protocol 1 has no field for addresses that the host lacks. They are sent with the state of the
/// host, as held by a process with the id 0, whose name older controllers print.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Reply {
    pub(crate) answer: Answer,
    /// See [`Host::missing_addresses`](super::interface::Host::missing_addresses).
    pub(crate) missing_addresses: Vec<String>,
}

impl Reply {
    /// The call whose reply has the missing addresses.
    pub(crate) fn asking_for_addresses(paths: &NodePaths) -> Call {
        let files = vec![names::SETTINGS.to_owned()];
        Call::Find { paths: paths.clone(), executable: None, files }
    }

    /// The node whose missing addresses belong into the reply to this call.
    pub(crate) fn asks_for_addresses(call: &Call) -> Option<&NodePaths> {
        match call {
            Call::Find { paths, files, .. } if files.iter().any(|it| it == names::SETTINGS) => {
                Some(paths)
            }
            Call::Probe(paths) => Some(paths),
            _ => None,
        }
    }

    pub(crate) fn encode(self) -> Answer {
        let Reply { mut answer, missing_addresses } = self;
        let process = || Some((0, "no such address".to_owned()));
        let missing = missing_addresses.into_iter();
        let missing = missing.map(|address| PortHolder { address, process: process(), node: None });
        if let Some(held) = held_in(&mut answer) {
            held.splice(..0, missing);
        }
        answer
    }

    pub(crate) fn decode(mut answer: Answer) -> Reply {
        let is_missing = |holder: &mut PortHolder| matches!(holder.process, Some((0, _)));
        let missing = held_in(&mut answer).map(|held| held.extract_if(.., is_missing));
        let missing_addresses = missing.into_iter().flatten().map(|it| it.address).collect();
        Reply { answer, missing_addresses }
    }
}

fn held_in(answer: &mut Answer) -> Option<&mut Vec<PortHolder>> {
    match answer {
        Answer::Found(found) => Some(&mut found.held),
        Answer::Probed(probed) => Some(&mut probed.found.held),
        _ => None,
    }
}

/// The hidden word that makes the program an agent.
pub const AGENT: &str = "become-agent";

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{json, to_value};

    /// An agent that finds a field missing ends the connection.
    #[test]
    fn an_agent_of_the_first_release_finds_all_fields_by_their_names() {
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
    fn a_missing_address_is_sent_as_older_controllers_expect_it() {
        let taken = PortHolder { address: "[::1]:1".to_owned(), process: None, node: None };
        let found = HostState { held: vec![taken], ..HostState::default() };
        let missing_addresses = vec!["192.0.2.1:1".to_owned()];
        let reply = Reply { answer: Answer::Found(Box::new(found)), missing_addresses };
        let sent = reply.clone().encode();
        let first = &to_value(&sent).unwrap()["Found"]["held"][0];
        assert_eq!(first["process"], json!([0, "no such address"]));
        assert_eq!(Reply::decode(sent), reply);
    }

    #[test]
    fn paths_in_the_home_directory_can_be_sent_whole() {
        let home = Path::new("/users/ana");
        let there = |directory: &str| NodePaths::in_test(Path::new(directory));
        assert_eq!(Call::Start(there("/srv/n1")).resolved(home), None);
        let whole = Call::Start(there("/users/ana/n1"));
        assert_eq!(Call::Start(there("~/n1")).resolved(home), Some(whole));
        let adopt = |directory: &str, executable: &str| Call::Adopt {
            paths: there(directory),
            executable: executable.into(),
        };
        let whole = adopt("/users/ana/n1", "/users/ana/n1/paxos");
        assert_eq!(adopt("~/n1", "~/n1/paxos").resolved(home), Some(whole));
    }
}
