//! The settings of a node: their definitions, and where each value comes from.
//!
//! [`definitions`] is the one list of all settings. The reader of the file and of the environment,
//! `paxos config`, and the page `docs/reference/settings.md` are made from it. `kind` has the types
//! of values, `given` finds the values in a file and in the environment, `loaded` makes settings of
//! them, `memory` computes the store's default limit, `autopilot` has the autopilot's settings,
//! [`tenants`] has quotas and rates, [`live`] replaces values while the node runs, and [`report`]
//! shows them.

pub mod autopilot;
pub mod definitions;
mod given;
pub mod kind;
pub mod leader;
pub mod live;
mod loaded;
pub(crate) mod memory;
pub(crate) mod report;
pub mod tenants;

pub use definitions::DEFINITIONS;
pub use given::{Environment, Location, Problem, Source};
pub(crate) use loaded::overlaps;
pub use loaded::{Loaded, read_some};

use crate::paxos::ballot::NodeId;
use crate::wire::error::{Code, Failure};
use autopilot::AutopilotSettings;
use std::fmt;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[doc(hidden)]
pub use crate::released::renamed::Place;

/// The longest settings file; a ConfigMap holds as much.
pub const FILE_BYTES_MAX: u64 = 1 << 20;

/// A node of the cluster, and where it can be dialled before the log says otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerHint {
    /// Its name; with the cluster's it makes the principal of its host certificate.
    pub name: String,
    /// Its id.
    pub id: u64,
    /// `host:port`.
    pub address: String,
}

/// Bounds between which an adaptive timeout moves. Equal bounds fix it.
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
    /// The default bounds of the election timeout.
    fn default() -> TimeoutBounds {
        Settings::default().election_timeout
    }
}

/// The protocol's timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// The silence after which a leader is given up.
    pub election: TimeoutBounds,
    /// A leader sends a heartbeat at least this often.
    pub heartbeat: Duration,
    /// How long a phase 1 may take, and the interval of retries.
    pub request: TimeoutBounds,
}

/// How many heartbeats fit into the shortest election timeout, unless set otherwise: three may be
/// lost or late and the fourth still counts.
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

/// How much memory the store may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreLimit {
    /// In bytes.
    pub bytes: u64,
    /// Whether it follows from the node's memory, and no operator set it.
    pub is_default: bool,
}

/// The quorum sizes that a cluster is formed with; 0 where none is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuorumSizes {
    /// Promises that make a leader.
    pub phase1: usize,
    /// Votes that choose a value.
    pub phase2: usize,
}

/// The SSH server, and the links to peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshSettings {
    /// The time limit of a login.
    pub login_timeout: Duration,
    /// The most concurrent logins.
    pub logins_max: usize,
    /// The most concurrent logins from one address.
    pub logins_per_source_max: usize,
    /// Keys that may be tried in a login.
    pub keys_per_login_max: usize,
    /// The delay before a key is refused.
    pub refusal_delay: Duration,
    /// The most concurrent sessions on a connection.
    pub sessions_max: usize,
    /// The interval between probes of a silent client.
    pub client_keepalive: Duration,
    /// The time after which a client that does not answer counts as gone.
    pub client_timeout: Duration,
    /// The interval between probes of a silent peer.
    pub peer_keepalive: Duration,
    /// Probes that a peer may leave unanswered.
    pub peer_keepalives_max: usize,
    /// The time limit for connecting to a peer.
    pub dial_timeout: Duration,
    /// The pause between two dials of a lost peer.
    pub redial_pause: TimeoutBounds,
    /// The time limit for a peer to accept sent data.
    pub send_timeout: Duration,
    /// Bytes of messages that may wait for a peer.
    pub send_queue: usize,
}

/// What `config.yaml` and the environment hold together.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The cluster's name.
    pub cluster: String,
    /// This node's name.
    pub node: String,
    /// This node's id.
    pub id: u64,
    /// All nodes of the cluster, this one included; empty where the file is for one node.
    pub members: Vec<PeerHint>,
    /// Where the others can be dialled before the log says otherwise.
    pub peers: Vec<PeerHint>,
    /// Addresses that its SSH server listens on.
    pub listen: Vec<String>,
    /// Whether it calls back the peers that cannot dial it.
    pub dials_out: bool,
    /// Where health and metrics are served over HTTP; none if they are not.
    pub http: Option<SocketAddr>,
    /// Holds `log/ keys/ paxos.log paxos.pid paxos.sock genesis.yaml`.
    pub data_dir: PathBuf,
    /// This node's key, certificates and the trust bundle.
    pub keys_dir: PathBuf,
    /// The quorum sizes of the first deployment.
    pub quorum: QuorumSizes,
    /// What is logged, in the syntax of `PAXOS_LOG`.
    pub log_level: String,
    /// The size at which `paxos.log` is rotated.
    pub log_file_bytes_max: usize,
    /// How long a leader may be silent before an election.
    pub election_timeout: TimeoutBounds,
    /// How often a leader sends heartbeats.
    pub heartbeat_interval: Duration,
    /// How long a phase 1 may take.
    pub request_timeout: TimeoutBounds,
    /// SSH connections at a time; a client beyond them is refused with that reason.
    pub connections_max: usize,
    /// The most concurrent connections to the node's local socket.
    pub local_connections_max: usize,
    /// Bytes of a file of the log.
    pub log_segment: usize,
    /// Memory that the store may take, in bytes.
    pub store_bytes_max: usize,
    /// Whether an operator set `store_bytes_max`.
    pub is_store_limit_given: bool,
    /// Memory that the history of changes may take, in bytes.
    pub history_bytes_max: usize,
    /// How long changes stay in the history.
    pub history_keep: Duration,
    /// Quotas and rates.
    pub tenants: tenants::TenantLimits,
    /// Replacing dead acceptors.
    pub autopilot: AutopilotSettings,
    /// The leader's place.
    pub leader: leader::LeaderSettings,
    /// The SSH server, and the links to peers.
    pub ssh: SshSettings,
}

impl Default for Settings {
    /// The defaults. Settings without one are empty.
    fn default() -> Settings {
        Loaded::defaults()
    }
}

impl Settings {
    /// Reads and checks a settings file, with the environment of this process.
    ///
    /// # Errors
    /// Names the file, what is wrong with it and where.
    pub fn load(path: &Path) -> Result<Settings, SettingsError> {
        Loaded::read(path, &Environment::of_process()).map(|loaded| loaded.settings)
    }

    /// How much memory the store may take.
    pub fn store_limit(&self) -> StoreLimit {
        StoreLimit { bytes: self.store_bytes_max as u64, is_default: !self.is_store_limit_given }
    }

    /// This node's id.
    pub fn node_id(&self) -> NodeId {
        NodeId(self.id)
    }

    /// The protocol's timeouts.
    pub fn timeouts(&self) -> Timeouts {
        Timeouts {
            election: self.election_timeout,
            heartbeat: self.heartbeat_interval,
            request: self.request_timeout,
        }
    }

    /// Empty settings, to be filled in.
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

/// Why settings cannot be used.
#[derive(Debug)]
pub enum SettingsError {
    /// The file cannot be read.
    Read {
        /// The settings file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The file or the environment has mistakes.
    Mistakes {
        /// The settings file.
        path: PathBuf,
        /// All mistakes; at least one.
        problems: Vec<Problem>,
    },
    /// The file changes all the time.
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
    /// The first mistake, and how many more there are: for a line of a status.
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
                let hint = "the node loads the file by itself as soon as it stays the same";
                return Failure::new(Code::Busy, message, hint);
            }
            SettingsError::Read { .. } => {
                let hint = "give the path of an existing file that this user may read";
                (error.to_string(), hint.to_owned())
            }
            SettingsError::Mistakes { problems, .. } => {
                let hint = paxos_hint!(
                    "mend the file; \"{}\" tells what a setting takes",
                    "config explain KEY"
                );
                match problems.len() {
                    1 => (format!("the settings cannot be used: {error}"), hint),
                    many => {
                        let what = "the settings cannot be used, for";
                        (format!("{what} {many} reasons:\n{error}"), hint)
                    }
                }
            }
        };
        Failure::new(Code::BadSettings, message, hint)
    }
}

/// The bytes of a settings file.
fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let what = format!("it has more than {FILE_BYTES_MAX} bytes, so it holds no settings");
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    Ok(bytes)
}
