//! The controller's interface to the machine of a node, and the types that cross it.
//!
//! A [`Host`](interface::Host) answers calls: inspect the machine, write a file, start or stop a
//! process. [`interface`] has a method for each [`Call`](protocol::Call). The implementations are
//! in `agent` and `reach`; nothing here imports them.
//!
//! * What a host reports: [`HostState`] with its parts in `found`; `probed`, `examine` and
//!   [`mount`] for a check; [`remains`] for a recovery; `error` if a call fails.
//! * Where a node's files are: [`NodePaths`] and [`names`]. [`system`] and [`unit`](mod@unit) are
//!   the layout with root and systemd, [`pod`] the layout in Kubernetes.
//! * A node's files and process: [`executable`] compares programs, [`process`] finds the process,
//!   [`started`] records the files that it started with, `remove` deletes them, and [`lock`] keeps
//!   two controllers apart.
//! * `ps` stands in for `/proc` on macOS.
//! * How a host is reached: [`connection`], [`login`] (the arguments of `ssh`), [`tunnel`] (to a
//!   pod's port) and [`connect_error`]. [`run`] runs a command on a host, `node_command` on a node.
//! * [`child`] is a child process that survives Ctrl-C, and `pipe` reads its output.

pub mod agent;
pub mod connection;
pub(crate) mod error;
pub(crate) mod examine;
pub mod executable;
pub(crate) mod found;
pub(crate) mod interface;
pub mod lock;
pub mod mount;
pub(crate) mod node_command;
pub mod pod;
pub(crate) mod probed;
pub mod process;
pub(crate) mod program;
pub(crate) mod protocol;
mod ps;
pub mod reach;
pub(crate) mod release;
pub mod remains;
pub(crate) mod remove;
pub(crate) mod sidecar;
pub mod started;
pub mod system;
pub mod unit;
pub mod wait;
pub(crate) mod watch;

#[doc(hidden)]
pub use crate::released::controller::host::*;

use crate::files::home_path;
use crate::transport::pki::no_follow::{self, Confined};
use connection::Connection;
use found::{FileState, PortHolder};
use process::Identity;
use serde::{Deserialize, Serialize};
use started::Outdated;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Names in a node's data directory.
pub mod names {
    use crate::transport::pki::{identity, logins};

    /// The copy of the executable.
    pub const EXECUTABLE: &str = "paxos";
    /// The node's settings.
    pub const SETTINGS: &str = "config.yaml";
    /// The genesis, until the node has consumed it.
    pub const GENESIS: &str = "genesis.yaml";
    /// The backup that the node starts from, until the node has consumed it.
    pub const BACKUP: &str = crate::wire::log::genesis::BACKUP_FILE;
    /// The file of an unsafe recovery, until the node has applied it.
    pub const UNSAFE_RECOVERY: &str = crate::wire::log::recovery_file::RECOVERY_FILE;
    /// Keys and certificates.
    pub const KEYS: &str = "keys";
    /// The acceptor's log.
    pub const LOG: &str = "log";
    /// The output of the process.
    pub const OUTPUT: &str = crate::telemetry::log_file::OF_NODE;
    /// Its pid.
    pub const PID: &str = "paxos.pid";
    /// A checksum of what it was last started with; see [`started`](super::started).
    pub const STARTED: &str = "started";
    /// The controller's lock; see [`lock`](crate::controller::host::lock).
    pub const LOCK: &str = "controller.lock";

    /// The files that a controller delivers to [`KEYS`]: all but the node's private key.
    pub const KEY_FILES: [&str; 6] = [
        identity::ROOT,
        identity::BUNDLE,
        identity::PEOPLE,
        identity::MEMBERS,
        identity::HOST_CERTIFICATE,
        identity::PEER_CERTIFICATE,
    ];

    /// Further files there, of which a missing one is as good as an empty one.
    pub(crate) const LOGIN_FILES: [&str; 2] = [logins::ACCOUNTS, logins::USER_CAS];

    /// Both lists, in the order in which hosts are asked for them.
    pub(crate) fn delivered() -> impl Iterator<Item = &'static str> {
        KEY_FILES.into_iter().chain(LOGIN_FILES)
    }

    /// With `passwd/NAME` or `group/NAME` behind it: the number that the host's `getent` has for
    /// that name. It is asked for like a file, so that an older agent finds none, and goes on.
    pub(crate) const NUMBER_OF: &str = "/getent/";
    /// Likewise, the name for a number.
    pub(crate) const NAME_OF: &str = "/getent-name/";

    /// Asked for in the same way: the cluster version on the node's disk, in two bytes.
    pub(crate) const CLUSTER_VERSION: &str = "/survey/cluster-version";

    /// The newest trust bundle that was ever active.
    pub const BUNDLE: &str = crate::transport::pki::keyring::KEPT;
    /// Its own socket.
    pub const SOCKET: &str = crate::wire::local::SOCKET_NAME;

    /// All that a node may leave in its data directory, and so all that is removed with it.
    pub const ALL: [&str; 14] = [
        EXECUTABLE,
        SETTINGS,
        GENESIS,
        BACKUP,
        UNSAFE_RECOVERY,
        KEYS,
        BUNDLE,
        LOG,
        OUTPUT,
        PID,
        "store",
        SOCKET,
        STARTED,
        LOCK,
    ];
}

/// How a host is laid out for its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Layout {
    /// Everything in the data directory, of the account that logs in.
    Own,
    /// In system directories, like a package; see [`system`].
    System {
        /// The settings file is named after it.
        cluster: String,
    },
    /// In a container: program and settings come with the image and a ConfigMap, all else is in the
    /// data directory; see [`pod`].
    Image,
}

/// Where the files of a node are on its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePaths {
    /// The node's name.
    pub node: String,
    /// Its data directory; one in the home directory (`~/…`) is resolved on its host.
    #[serde(deserialize_with = "home_path::deserialize")]
    pub directory: PathBuf,
    /// Addresses that it binds.
    pub listen: Vec<String>,
    /// The layout of its files.
    pub layout: Layout,
    /// Whether a supervisor starts it again when it ends by itself.
    pub supervised: bool,
    /// How its host is reached. Not sent to the host.
    #[serde(skip)]
    pub connection: Connection,
}

impl NodePaths {
    /// A node of this machine of which only the directory is known.
    pub(crate) fn local(node: &str, directory: &Path) -> NodePaths {
        NodePaths {
            node: node.to_owned(),
            directory: directory.to_owned(),
            listen: Vec::new(),
            layout: Layout::Own,
            supervised: false,
            connection: Connection::Local,
        }
    }

    #[cfg(test)]
    pub(crate) fn in_test(directory: &Path) -> NodePaths {
        NodePaths::local("n1", directory)
    }

    /// A file or directory of the node's.
    pub fn path(&self, name: &str) -> PathBuf {
        match (&self.layout, name) {
            (Layout::System { .. } | Layout::Image, names::EXECUTABLE) => self.executable(),
            (Layout::Image, names::SETTINGS) => pod::SETTINGS.into(),
            (Layout::System { cluster }, names::SETTINGS) => system::settings_path(cluster),
            (Layout::System { cluster }, names::STARTED | names::LOCK) => {
                // Where the node's account cannot write.
                Path::new(system::SETTINGS).join(format!("{cluster}.{name}"))
            }
            _ => self.directory.join(name),
        }
    }

    /// Opens its data directory, whose content is untrusted: the node's account can write there.
    ///
    /// # Errors
    /// When it is missing, or a link on a host where root works in it.
    pub fn open(&self) -> io::Result<Confined> {
        match self.layout {
            // A link to another directory of the same user is fine.
            Layout::Own | Layout::Image => Confined::open_own(&self.directory),
            Layout::System { .. } => Confined::open(&self.directory),
        }
    }

    /// Reads a small file of the node; none if it does not exist.
    ///
    /// # Errors
    /// When it cannot be read, or is not a file that a node has there.
    pub fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let read = || {
            let path = self.path(name);
            let (above, name) = no_follow::split(&path)?;
            let folder = match above.strip_prefix(&self.directory).map(Path::to_str) {
                Ok(Some("")) => self.open()?,
                Ok(below) => self.open()?.folder(below.unwrap_or_default())?,
                // The kubelet makes a link of each file of a ConfigMap.
                Err(_elsewhere) if self.layout == Layout::Image => {
                    return fs::read(&path).map(Some);
                }
                // Where only root writes.
                Err(_elsewhere) => Confined::open(above)?,
            };
            folder.read_optional(name)
        };
        unless_missing(read()).map(Option::flatten)
    }

    /// The path of the node's executable.
    pub fn executable(&self) -> PathBuf {
        match &self.layout {
            Layout::Own => self.directory.join(names::EXECUTABLE),
            Layout::System { .. } => Path::new(system::CURRENT).join("paxos"),
            Layout::Image => pod::PROGRAM.into(),
        }
    }

    /// Where the node's program can be read, the best place first. A process may run another
    /// program than the one that is installed.
    pub(crate) fn program_sources(&self, running: Option<u32>) -> Vec<PathBuf> {
        let of_process = running.map(|pid| PathBuf::from(format!("/proc/{pid}/exe")));
        of_process.into_iter().chain([self.executable()]).collect()
    }

    /// The attributes that identify the node's process.
    pub fn identity(&self) -> Identity {
        Identity {
            executable: self.executable(),
            any_version: matches!(self.layout, Layout::System { .. }),
            settings: self.path(names::SETTINGS),
            pid_file: self.path(names::PID),
        }
    }
}

/// None for a file that is missing.
pub(crate) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// What is on a host now.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HostState {
    /// Whether the data directory is there.
    pub directory: bool,
    /// Whether the log has anything in it.
    pub log: bool,
    /// Whether a genesis waits.
    pub genesis: bool,
    /// The node's process.
    pub running: Option<u32>,
    /// The process that will be the node once it has its keys and its genesis: that of a pod whose
    /// node was not deployed yet.
    #[serde(default)]
    pub waiting: Option<u32>,
    /// When that process began, in ticks of its host's clock: in a container the next one has the
    /// same pid.
    #[serde(default)]
    pub began: Option<u64>,
    /// The executable, against the one it should be.
    pub executable: FileState,
    /// The public line of the node's key, if it has one.
    pub node_key: Option<String>,
    /// The bytes of those files that were asked for, where there are any; none for a missing one.
    pub files: Vec<Option<Vec<u8>>>,
    /// Addresses of the node that another process has.
    pub held: Vec<PortHolder>,
    /// The user that its process runs as, if this program may not signal it.
    #[serde(default)]
    pub other_user: Option<String>,
    /// Which files there differ from those that the node runs with.
    #[serde(default)]
    pub outdated: Outdated,
}

/// What to look for.
#[derive(Debug, Clone, Copy)]
pub struct Wanted<'a> {
    /// The executable that should be there; without one nothing is compared.
    pub executable: Option<&'a Path>,
    /// Files in the data directory whose bytes are wanted.
    pub files: &'a [String],
}

/// How to stop a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Halt {
    /// Ask it to hand over and end (SIGTERM).
    Gently,
    /// End it at once (SIGKILL).
    AtOnce,
}

/// How an attempt to halt a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Halted {
    /// There was none.
    WasNotRunning,
    /// It is gone.
    Stopped(u32),
    /// It got the signal, and is still there.
    StillRunning(u32),
}

/// The path of a key file, relative to the node's directory.
pub(crate) fn in_keys(name: &str) -> String {
    format!("{}/{name}", names::KEYS)
}
