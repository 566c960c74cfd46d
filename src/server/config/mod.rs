//! The settings of a node, which come from `config.yaml` and from environment variables.
//!
//! * [`definitions`] is the table of all settings. It drives the parser, `paxos config` and the
//!   generated page `docs/reference/settings.md`.
//! * `kind` parses and formats each type of value.
//! * `given` collects the raw values from the file and the environment.
//! * `loaded` validates the raw values and fills in the defaults.
//! * `memory` computes the default size limit of the store.
//! * `autopilot`, `leader` and [`tenants`] hold the settings for replacing dead acceptors, for
//!   leader placement, and for quotas and rate limits.
//! * [`live`] reloads the settings while the node runs.
//! * [`report`] builds the output of `paxos config`.

pub mod autopilot;
pub mod definitions;
mod given;
pub mod kind;
pub mod leader;
pub mod live;
pub mod loaded;
pub(crate) mod memory;
pub mod report;
mod table;
pub mod tenant_name;
pub mod tenants;

pub use definitions::DEFINITIONS;
pub use given::{Environment, Location, Problem, Source};
pub use loaded::overlaps;
pub use loaded::{Loaded, read_some};

use autopilot::AutopilotSettings;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::fmt;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The maximum size of a settings file. It equals the size limit of a Kubernetes ConfigMap.
pub const FILE_BYTES_MAX: u64 = 1 << 20;

/// A node as listed in the settings. The listed address is used only until the node's address is
/// known from the replicated log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerHint {
    /// The node's name. Together with the cluster's name, it forms the principal of the node's host
    /// certificate.
    pub name: String,
    /// The node's id.
    pub id: u64,
    /// The node's SSH address, as `host:port`.
    pub address: String,
}

/// The range of an adaptive timeout. If both bounds are equal, the timeout is fixed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeoutBounds {
    /// The lower bound.
    pub min: Duration,
    /// The upper bound.
    pub max: Duration,
}

impl TimeoutBounds {
    const ZERO: TimeoutBounds = TimeoutBounds { min: Duration::ZERO, max: Duration::ZERO };
}

impl Default for TimeoutBounds {
    /// Returns the default bounds of the election timeout.
    fn default() -> TimeoutBounds {
        Settings::default().election_timeout
    }
}

/// The protocol's timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// How long a node waits without hearing from the leader before it starts an election.
    pub election: TimeoutBounds,
    /// A leader sends a heartbeat at least this often.
    pub heartbeat: Duration,
    /// The timeout of Paxos phase 1. The same value is used as the interval between retries of
    /// requests to peers.
    pub request: TimeoutBounds,
}

/// By default, the heartbeat interval is the minimum election timeout divided by this number. Even
/// if three heartbeats in a row are lost or late, the fourth arrives before an election starts.
const HEARTBEATS_PER_ELECTION: u32 = 5;

impl From<TimeoutBounds> for Timeouts {
    /// Derives the other timeouts from the election timeout.
    fn from(election: TimeoutBounds) -> Timeouts {
        Timeouts {
            election,
            heartbeat: election.min / HEARTBEATS_PER_ELECTION,
            request: TimeoutBounds { min: Duration::ZERO, max: election.max },
        }
    }
}

/// The memory limit of the key-value store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreLimit {
    /// The limit in bytes.
    pub bytes: u64,
    /// Whether the limit was derived from the available memory rather than set by an operator.
    pub is_default: bool,
}

/// The quorum sizes with which a cluster is created. A size of 0 means that it is not set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuorumSizes {
    /// The number of promises needed to become leader.
    pub phase1: usize,
    /// The number of votes needed to choose a value.
    pub phase2: usize,
}

/// Settings of the SSH server and of the connections to peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshSettings {
    /// The time limit of a login.
    pub login_timeout: Duration,
    /// The maximum number of logins in progress.
    pub logins_max: usize,
    /// The maximum number of logins in progress from one source address.
    pub logins_per_source_max: usize,
    /// The maximum number of keys that a client may try in one login.
    pub keys_per_login_max: usize,
    /// How long the server waits before it tells a client that the offered key was rejected.
    pub refusal_delay: Duration,
    /// The maximum number of concurrent sessions on a connection.
    pub sessions_max: usize,
    /// The interval between keepalive probes to an idle client.
    pub client_keepalive: Duration,
    /// The time after which an unresponsive client is disconnected.
    pub client_timeout: Duration,
    /// The interval between keepalive probes to an idle peer.
    pub peer_keepalive: Duration,
    /// The number of keepalive probes that a peer may miss before the node reconnects to it.
    pub peer_keepalives_max: usize,
    /// The time limit for connecting to a peer.
    pub dial_timeout: Duration,
    /// The range of the backoff between attempts to reconnect to a peer.
    pub redial_pause: TimeoutBounds,
    /// How long a write to a peer may make no progress before the node reconnects to that peer.
    pub send_timeout: Duration,
    /// The capacity of a peer's send queue, in bytes.
    pub send_queue: usize,
}

/// All settings of a node, merged from `config.yaml`, the environment and the defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The cluster's name.
    pub cluster: String,
    /// This node's name.
    pub node: String,
    /// This node's id.
    pub id: u64,
    /// All nodes of the cluster, including this node. They are listed only in a settings file that
    /// all nodes share. If the file is specific to this node, the list is empty.
    pub members: Vec<PeerHint>,
    /// The other nodes. Their addresses are used until the replicated log provides addresses.
    pub peers: Vec<PeerHint>,
    /// The addresses that the SSH server listens on.
    pub listen: Vec<String>,
    /// Whether some peers cannot connect to this node, for example because it is behind NAT. When
    /// such a peer needs a connection, it asks this node to open the connection instead.
    pub dials_out: bool,
    /// The address that serves health checks and metrics over HTTP, or `None` if HTTP is off.
    pub http: Option<SocketAddr>,
    /// The directory with `log/`, `keys/`, `paxos.log`, `paxos.pid`, `paxos.sock` and
    /// `genesis.yaml`.
    pub data_dir: PathBuf,
    /// The directory with this node's key, its certificates, and the list of trusted CAs.
    pub keys_dir: PathBuf,
    /// The quorum sizes of the first deployment.
    pub quorum: QuorumSizes,
    /// The log filter, in the syntax of `PAXOS_LOG`.
    pub log_level: String,
    /// The size at which `paxos.log` is rotated.
    pub log_file_bytes_max: usize,
    /// How long a leader may be silent before an election.
    pub election_timeout: TimeoutBounds,
    /// How often a leader sends heartbeats.
    pub heartbeat_interval: Duration,
    /// The timeout of Paxos phase 1 and of other requests to peers.
    pub request_timeout: TimeoutBounds,
    /// The maximum number of concurrent SSH connections. Further clients are rejected, and are told
    /// that the limit has been reached.
    pub connections_max: usize,
    /// The maximum number of concurrent connections to the node's local socket.
    pub local_connections_max: usize,
    /// The size of a segment file of the Paxos log, in bytes.
    pub log_segment: usize,
    /// The memory limit of the key-value store, in bytes.
    pub store_bytes_max: usize,
    /// Whether an operator set `store_bytes_max`.
    pub is_store_limit_given: bool,
    /// The memory limit of the change history, in bytes.
    pub history_bytes_max: usize,
    /// How long changes stay in the history.
    pub history_keep: Duration,
    /// A health probe that takes longer than this is considered slow.
    pub(crate) probe_slow_after: Duration,
    /// Storage quotas and rate limits.
    pub tenants: tenants::TenantLimits,
    /// Settings for the automatic replacement of dead acceptors.
    pub autopilot: AutopilotSettings,
    /// Settings that control which node should be the leader.
    pub leader: leader::LeaderSettings,
    /// Settings of the SSH server and of the connections to peers.
    pub ssh: SshSettings,
}

impl Default for Settings {
    /// Returns the default settings. Settings that have no default are left empty.
    fn default() -> Settings {
        Loaded::defaults()
    }
}

impl Settings {
    /// Reads and validates a settings file, with the overrides from this process's environment.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid. The error lists each problem with its location.
    pub fn load(path: &Path) -> Result<Settings, SettingsError> {
        Loaded::read(path, &Environment::of_process()).map(|loaded| loaded.settings)
    }

    /// Returns the memory limit of the key-value store.
    pub fn store_limit(&self) -> StoreLimit {
        StoreLimit { bytes: self.store_bytes_max as u64, is_default: !self.is_store_limit_given }
    }

    /// Returns this node's id.
    pub fn node_id(&self) -> NodeId {
        NodeId(self.id)
    }

    /// Returns the protocol's timeouts.
    pub fn timeouts(&self) -> Timeouts {
        Timeouts {
            election: self.election_timeout,
            heartbeat: self.heartbeat_interval,
            request: self.request_timeout,
        }
    }

    /// Returns empty settings for the parser to fill in.
    fn blank() -> Settings {
        Settings {
            cluster: String::new(),
            node: String::new(),
            id: 0,
            members: Vec::new(),
            peers: Vec::new(),
            listen: Vec::new(),
            dials_out: false,
            http: None,
            data_dir: PathBuf::new(),
            keys_dir: PathBuf::new(),
            quorum: QuorumSizes { phase1: 0, phase2: 0 },
            log_level: String::new(),
            log_file_bytes_max: 0,
            election_timeout: TimeoutBounds::ZERO,
            heartbeat_interval: Duration::ZERO,
            request_timeout: TimeoutBounds::ZERO,
            connections_max: 0,
            local_connections_max: 0,
            log_segment: 0,
            store_bytes_max: 0,
            is_store_limit_given: false,
            history_bytes_max: 0,
            history_keep: Duration::ZERO,
            probe_slow_after: Duration::ZERO,
            tenants: tenants::TenantLimits::default(),
            autopilot: AutopilotSettings::default(),
            leader: leader::LeaderSettings::default(),
            ssh: SshSettings {
                login_timeout: Duration::ZERO,
                logins_max: 0,
                logins_per_source_max: 0,
                keys_per_login_max: 0,
                refusal_delay: Duration::ZERO,
                sessions_max: 0,
                client_keepalive: Duration::ZERO,
                client_timeout: Duration::ZERO,
                peer_keepalive: Duration::ZERO,
                peer_keepalives_max: 0,
                dial_timeout: Duration::ZERO,
                redial_pause: TimeoutBounds::ZERO,
                send_timeout: Duration::ZERO,
                send_queue: 0,
            },
        }
    }
}

/// An error in loading the settings.
#[derive(Debug)]
pub enum SettingsError {
    /// The file cannot be read.
    Read {
        /// The settings file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The file or the environment contains invalid settings.
    Mistakes {
        /// The settings file.
        path: PathBuf,
        /// All problems that were found. The list is never empty.
        problems: Vec<Problem>,
    },
    /// The file kept changing during a reload, so it may be half-written.
    Unfinished {
        /// The settings file.
        path: PathBuf,
    },
}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SettingsError::Read { path, source } => {
                write!(f, "cannot read the settings {}: {source}", path.display())
            }
            SettingsError::Mistakes { path, problems } => {
                for (number, problem) in problems.iter().enumerate() {
                    let line_end = if number == 0 { "" } else { "\n" };
                    write!(f, "{line_end}{}", problem.within(path))?;
                }
                Ok(())
            }
            SettingsError::Unfinished { path } => {
                write!(f, "{} is still being written", path.display())
            }
        }
    }
}

impl std::error::Error for SettingsError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            SettingsError::Read { source, .. } => Some(source),
            SettingsError::Mistakes { .. } | SettingsError::Unfinished { .. } => None,
        }
    }
}

impl SettingsError {
    /// Returns a copy of the error that is safe to show to clients other than admins. Errors in the
    /// setting `limits` may quote the names of other users, so their details are removed. Returns
    /// `None` for any variant other than `Mistakes`.
    pub(crate) fn without_tenants(&self) -> Option<SettingsError> {
        let SettingsError::Mistakes { path, problems } = self else { return None };
        let mut problems = problems.clone();
        for problem in problems.iter_mut().filter(|it| it.what.starts_with("limits ")) {
            "limits is invalid; the details are shown only to admins".clone_into(&mut problem.what);
        }
        Some(SettingsError::Mistakes { path: path.clone(), problems })
    }

    /// Returns a one-line summary for status output: the first problem and the number of others.
    pub fn in_short(&self) -> String {
        match self {
            SettingsError::Mistakes { path, problems } if problems.len() > 1 => {
                format!("{} (and {} more)", problems[0].within(path), problems.len() - 1)
            }
            error => error.to_string(),
        }
    }
}

impl From<&SettingsError> for Failure {
    fn from(error: &SettingsError) -> Failure {
        let (message, hint) = match error {
            SettingsError::Unfinished { .. } => {
                let message = format!("the settings were not reloaded: {error}");
                let hint = "the node reloads the file automatically once it stops changing";
                return Failure::new(Code::Busy, message, hint);
            }
            SettingsError::Read { .. } => {
                let hint = "give the path of an existing file that this user may read";
                (error.to_string(), hint.to_owned())
            }
            SettingsError::Mistakes { problems, .. } => {
                let hint = paxos_hint!(
                    "fix the file; \"{}\" shows the valid values of a setting",
                    "config explain KEY"
                );
                match problems.len() {
                    1 => (format!("the settings cannot be used: {error}"), hint),
                    many => {
                        let what = "the settings cannot be used for";
                        (format!("{what} {many} reasons:\n{error}"), hint)
                    }
                }
            }
        };
        Failure::new(Code::BadSettings, message, hint)
    }
}

/// Reads a settings file, and fails if it is larger than `FILE_BYTES_MAX`.
fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let what =
            format!("the file is too large for a settings file (over {FILE_BYTES_MAX} bytes)");
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    Ok(bytes)
}
