//! The controller's interface to the machines that run nodes, and the types that this interface
//! uses.
//!
//! A [`Host`](interface::Host) executes calls, such as inspecting the machine, writing a file, or
//! starting a process. [`interface`] has a method for each [`Call`](protocol::Call). `agent`
//! executes the calls on the host itself, and `reach` forwards them there over SSH or `kubectl`.
//!
//! Results of calls:
//!
//! * [`HostState`] and the types in `found` describe a node's files and process.
//! * `probed`, `examine` and [`mount`] describe the measurements for `paxos-ctl check`.
//! * [`remains`] summarises a stopped node's write-ahead log for disaster recovery.
//! * `error` describes a failed call.
//!
//! File locations:
//!
//! * [`NodePaths`] and [`names`] give the paths of a node's files.
//! * [`service`] lets the same code manage either a node or a [`sidecar`].
//! * [`system`] defines the system-wide layout, and [`unit`](mod@unit) defines the systemd unit.
//! * [`pod`] defines the layout in Kubernetes.
//!
//! Files and processes:
//!
//! * [`executable`] compares binaries.
//! * [`process`] finds a node's process. On macOS it uses `ps` instead of `/proc`.
//! * [`started`] records checksums of the files that a node was started with.
//! * `remove` deletes a node's files.
//! * [`lock`] prevents two controllers from changing a host at the same time.
//!
//! Connections:
//!
//! * [`connection`] describes how a host is reached, and [`reach::connect_error`] explains
//!   failures.
//! * [`reach::login`] builds the arguments for `ssh`, and [`reach::tunnel`] forwards a connection
//!   to a pod's port.
//! * [`reach::run`] runs a shell command on a host, and `node_command` runs a `paxos` command on a
//!   node.
//! * [`reach::child`] starts child processes that survive Ctrl-C, and `pipe` reads their output.

pub mod agent;
mod checksum;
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
pub mod protocol;
pub mod reach;
pub(crate) mod release;
pub mod remains;
pub(crate) mod remove;
pub mod service;
pub mod sidecar;
pub mod started;
pub mod system;
pub mod unit;
pub mod wait;
pub mod watch;

use connection::Connection;
use found::{FileState, OtherBinary, PortHolder};
use paxos_ssh_interface::files::home_path;
use paxos_ssh_interface::transport::pki::no_follow::{self, Confined};
use serde::{Deserialize, Serialize};
use started::Outdated;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The names of the files in a node's data directory.
pub mod names {
    use paxos_ssh_interface::transport::pki::{identity, logins};

    /// The node's copy of the `paxos` binary.
    pub const EXECUTABLE: &str = "paxos";
    /// The node's settings.
    pub const SETTINGS: &str = "config.yaml";
    /// The genesis file, which describes the initial cluster. It exists until the node has
    /// initialised its log from it.
    pub const GENESIS: &str = "genesis.yaml";
    /// A backup to restore from. It exists until the node has loaded it.
    pub const BACKUP: &str = paxos_ssh_server::formats::log::genesis::BACKUP_FILE;
    /// The instructions for an unsafe recovery from quorum loss. The file exists until the node has
    /// applied them.
    pub const UNSAFE_RECOVERY: &str = paxos_ssh_server::formats::log::recovery_file::RECOVERY_FILE;
    /// The directory of keys and certificates.
    pub const KEYS: &str = "keys";
    /// The directory of the write-ahead log.
    pub const LOG: &str = "log";
    /// The log file that receives the node's standard output and standard error.
    pub const OUTPUT: &str = paxos_ssh_server::telemetry::log_file::NODE_LOG;
    /// The node's pid file.
    pub const PID: &str = "paxos.pid";
    /// Checksums of the files that the node was last started with. See [`started`](super::started).
    pub const STARTED: &str = "started";
    /// Begins the name of the agent that the controller uploads if the installed one is too old.
    pub(crate) const TEMPORARY_AGENT_PREFIX: &str = ".paxos.agent-";
    /// The controller's lock; see [`lock`](crate::host::lock).
    pub const LOCK: &str = "controller.lock";

    /// The files that the controller installs in [`KEYS`]. The node's private key is not included,
    /// because it is generated on the host.
    pub const KEY_FILES: [&str; 6] = [
        identity::ROOT,
        identity::BUNDLE,
        identity::PEOPLE,
        identity::MEMBERS,
        identity::HOST_CERTIFICATE,
        identity::PEER_CERTIFICATE,
    ];

    /// Optional files in the keys directory. A missing file is equivalent to an empty file.
    pub(crate) const LOGIN_FILES: [&str; 2] = [logins::ACCOUNTS, logins::USER_CAS];

    /// Returns the names in `KEY_FILES` followed by those in `LOGIN_FILES`. The controller requests
    /// the files from a host in this order.
    pub(crate) fn delivered() -> impl Iterator<Item = &'static str> {
        KEY_FILES.into_iter().chain(LOGIN_FILES)
    }

    /// Returns the paths of the files that determine whom a node trusts: the files from
    /// `delivered`, followed by `BUNDLE`.
    pub(crate) fn of_trust() -> Vec<String> {
        delivered().map(super::in_keys).chain([BUNDLE.to_owned()]).collect()
    }

    /// The path prefix of virtual files that resolve a user or group name. These files do not exist
    /// on disk. When the controller asks to read one, the `paxos` binary on the host runs `getent`
    /// instead. `/getent/passwd/NAME` returns the UID, and `/getent/group/NAME` returns the GID.
    pub(crate) const NUMBER_OF: &str = "/getent/";
    /// The prefix of a virtual file that resolves a UID or GID to its name. It is the reverse of
    /// `NUMBER_OF`.
    pub(crate) const NAME_OF: &str = "/getent-name/";

    /// A virtual file that contains the cluster version stored on the node's disk, as a big-endian
    /// `u16`.
    pub(crate) const CLUSTER_VERSION: &str = "/survey/cluster-version";

    /// A virtual file that lists the clusters with a node or a sidecar on the host, one per line.
    pub const INSTALLED_CLUSTERS: &str = "/survey/clusters";

    /// A virtual file that joins the files in [`KEYS`] whose names begin with [`USER_FILE_PREFIX`].
    pub(crate) const USER_CERTIFICATES: &str = "/survey/user-certificates";
    /// Begins the name of a file that holds the last certificate of one user.
    pub(crate) const USER_FILE_PREFIX: &str = "person.";

    /// A virtual file that exists while a run of `paxos-ctl` holds the host's [`LOCK`].
    pub(crate) const LOCK_HELD: &str = "/survey/lock-held";

    /// The file in which the node saves the newest trust bundle (CA keys and revocations) that it
    /// has put into effect.
    pub const BUNDLE: &str = paxos_ssh_server::network::keyring::KEPT;
    /// The node's local Unix socket.
    pub const SOCKET: &str = paxos_ssh_interface::wire::local::SOCKET_NAME;

    /// The entries of a data directory that belong to the node. Removing a node deletes only these
    /// entries.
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

/// The arrangement of a node's files on its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Layout {
    /// All files are in the data directory, and belong to the account that the controller logs in
    /// as.
    Own,
    /// The files are installed system-wide, like a package. See [`system`].
    System {
        /// The cluster name, which determines the name of the settings file.
        cluster: String,
    },
    /// The node runs in a container. The binary comes from the image, the settings come from a
    /// ConfigMap, and all other files are in the data directory. See [`pod`].
    Image,
}

/// Where the files of a node are on its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePaths {
    /// The node's name.
    pub node: String,
    /// The node's data directory. A leading `~/` is expanded on the host.
    #[serde(deserialize_with = "home_path::deserialize")]
    pub directory: PathBuf,
    /// The node's listen addresses.
    pub listen: Vec<String>,
    /// The layout of the node's files.
    pub layout: Layout,
    /// Whether a supervisor restarts the node when it exits on its own.
    pub supervised: bool,
    /// How the controller reaches the host. This field is not sent to the host.
    #[serde(skip)]
    pub connection: Connection,
}

impl NodePaths {
    /// Creates the paths for a local node when only its name and data directory are known.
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

    /// Returns the full path of the node's file or directory `name`.
    pub fn path(&self, name: &str) -> PathBuf {
        match (&self.layout, name) {
            (Layout::System { .. } | Layout::Image, names::EXECUTABLE) => self.executable(),
            (Layout::Image, names::SETTINGS) => pod::SETTINGS.into(),
            (Layout::System { cluster }, names::SETTINGS) => system::settings_path(cluster),
            (Layout::System { cluster }, names::STARTED | names::LOCK) => {
                // Keep these files in a directory that the node's account cannot write to.
                Path::new(system::SETTINGS).join(format!("{cluster}.{name}"))
            }
            _ => self.directory.join(name),
        }
    }

    /// Opens the node's data directory. Its contents are untrusted, because a compromised node
    /// could have placed anything there, such as a symlink.
    ///
    /// # Errors
    /// Fails if the directory is missing. In a system-wide installation, where this runs as root,
    /// it also fails if the directory is a symlink.
    pub fn open(&self) -> io::Result<Confined> {
        match self.layout {
            // In these layouts, the data directory may be a symlink to another directory of the
            // same user.
            Layout::Own | Layout::Image => Confined::open_own(&self.directory),
            Layout::System { .. } => Confined::open(&self.directory),
        }
    }

    /// Reads one of the node's small files. Returns `None` if the file does not exist.
    ///
    /// # Errors
    /// Fails if the file cannot be read or has an unexpected type, such as a symlink or a FIFO.
    pub fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let read = || {
            let path = self.path(name);
            let (above, name) = no_follow::split(&path)?;
            let folder = match above.strip_prefix(&self.directory).map(Path::to_str) {
                Ok(Some("")) => self.open()?,
                Ok(below) => self.open()?.folder(below.unwrap_or_default())?,
                // Follow symlinks here, because the kubelet exposes each file of a ConfigMap as a
                // symlink.
                Err(_elsewhere) if self.layout == Layout::Image => {
                    return fs::read(&path).map(Some);
                }
                // The file is outside the data directory, in a directory that only root can write
                // to.
                Err(_elsewhere) => Confined::open(above)?,
            };
            folder.read_optional(name)
        };
        unless_missing(read()).map(Option::flatten)
    }

    /// Returns the path of the node's executable.
    pub fn executable(&self) -> PathBuf {
        match &self.layout {
            Layout::Own => self.directory.join(names::EXECUTABLE),
            Layout::System { .. } => Path::new(system::CURRENT).join("paxos"),
            Layout::Image => pod::PROGRAM.into(),
        }
    }

    /// Returns the paths from which the node's binary can be read, in order of preference. If
    /// `running` holds the node's pid, `/proc/PID/exe` comes first, because the installed file may
    /// have been replaced since the node started.
    pub(crate) fn program_sources(&self, running: Option<u32>) -> Vec<PathBuf> {
        let of_process = running.map(|pid| PathBuf::from(format!("/proc/{pid}/exe")));
        of_process.into_iter().chain([self.executable()]).collect()
    }
}

/// Converts a `NotFound` error into `Ok(None)`.
pub(crate) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The current state of a node's files and process on its host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HostState {
    /// Whether the data directory exists.
    pub directory: bool,
    /// Whether the directory of the write-ahead log contains any files.
    pub log: bool,
    /// Whether there is a genesis file that the node has not consumed yet.
    pub genesis: bool,
    /// The pid of the node, if it is running.
    pub running: Option<u32>,
    /// The pid of a node process that is still waiting for its keys and its genesis file. This
    /// happens only in a pod that has started before the node was deployed.
    #[serde(default)]
    pub waiting: Option<u32>,
    /// The start time of the running or waiting process, in clock ticks since boot. It is needed to
    /// detect a restart in a container, where the new process gets the same pid.
    #[serde(default)]
    pub began: Option<u64>,
    /// How the node's executable compares with the desired executable.
    pub executable: FileState,
    /// The installed executable, if it differs from the desired one.
    pub other_binary: Option<OtherBinary>,
    /// The node's public key in OpenSSH format, if the node has a key.
    pub node_key: Option<String>,
    /// The contents of the requested files, in the order of the request. A missing file is `None`.
    pub files: Vec<Option<Vec<u8>>>,
    /// The node's listen addresses that another process is using.
    pub held: Vec<PortHolder>,
    /// The user that the node runs as. Set only if the controller's account is not permitted to
    /// send signals to the node's process.
    #[serde(default)]
    pub other_user: Option<String>,
    /// Which files have changed since the running node loaded them.
    #[serde(default)]
    pub outdated: Outdated,
    /// Whether the node has no log, and would create it on a file system in memory, such as tmpfs.
    #[serde(default)]
    pub would_log_in_memory: bool,
}

/// Specifies the files to compare and read when inspecting a host.
#[derive(Debug, Clone, Copy)]
pub struct Wanted<'a> {
    /// The local path of the desired executable. `None` skips the comparison.
    pub executable: Option<&'a Path>,
    /// The files to read, relative to the data directory.
    pub files: &'a [String],
}

/// How to stop a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Halt {
    /// Send SIGTERM. The node exits, after transferring leadership if it is the leader.
    Gently,
    /// Kill the node immediately with SIGKILL.
    AtOnce,
}

/// The result of trying to stop a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Halted {
    /// The node was not running.
    WasNotRunning,
    /// The process with this pid has exited.
    Stopped(u32),
    /// The process with this pid was signalled, but did not exit in time.
    StillRunning(u32),
}

/// Returns the path of a key file, relative to the node's data directory.
pub(crate) fn in_keys(name: &str) -> String {
    format!("{}/{name}", names::KEYS)
}
