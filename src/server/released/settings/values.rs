//! The backward-compatible version of a node's `Settings`, with conversions to and from the current
//! `config::Settings`.

use super::autopilot::AutopilotSettings;
use super::definitions::Definition;
use super::{
    Environment, PeerHint, Problem, QuorumSizes, SettingsError, Source, SshSettings, StoreLimit,
    TimeoutBounds, Timeouts,
};
use crate::config;
use crate::node::state;
use crate::paxos::ballot::NodeId;
use crate::transport::settings::Settings as TransportSettings;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A node's settings, merged from `config.yaml` and the environment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The cluster's name.
    pub cluster: String,
    /// This node's name.
    pub node: String,
    /// This node's id.
    pub id: u64,
    /// All nodes of the cluster, including this node, if the nodes share one settings file. Empty
    /// if each node has its own file.
    pub members: Vec<PeerHint>,
    /// The initial addresses of the other nodes. Addresses in the replicated log override them.
    pub peers: Vec<PeerHint>,
    /// The addresses that the node's SSH server listens on.
    pub listen: Vec<String>,
    /// The HTTP address for health checks and metrics, or `None` if HTTP is disabled.
    pub http: Option<SocketAddr>,
    /// The directory that holds `log/`, `keys/`, `paxos.log`, `paxos.pid`, `paxos.sock` and
    /// `genesis.yaml`.
    pub data_dir: PathBuf,
    /// The directory that holds this node's key, its certificates and the trust bundle.
    pub keys_dir: PathBuf,
    /// The quorum sizes with which the cluster is first created.
    pub quorum: QuorumSizes,
    /// The log filter, in the syntax of `PAXOS_LOG`.
    pub log_level: String,
    /// How long a leader may be silent before an election.
    pub election_timeout: TimeoutBounds,
    /// How often a leader sends heartbeats.
    pub heartbeat_interval: Duration,
    /// The timeout for Paxos phase 1.
    pub request_timeout: TimeoutBounds,
    /// The maximum number of concurrent SSH connections. Further clients are rejected with an error
    /// that explains the limit.
    pub connections_max: usize,
    /// The maximum number of concurrent connections to the node's local socket.
    pub local_connections_max: usize,
    /// The size of a write-ahead log segment, in bytes.
    pub log_segment: usize,
    /// The store's memory limit, in bytes.
    pub store_bytes_max: usize,
    /// Whether an operator set `store_bytes_max`.
    pub is_store_limit_given: bool,
    /// The settings for automatically replacing dead acceptors.
    pub autopilot: AutopilotSettings,
    /// The settings for the SSH server and the connections to peers.
    pub ssh: SshSettings,
}

impl Default for Settings {
    /// Returns the default settings. A setting that has no default is left empty.
    fn default() -> Settings {
        Settings::of(config::Settings::default())
    }
}

impl Settings {
    /// Reads and validates a settings file, applying overrides from this process's environment.
    pub fn load(path: &Path) -> Result<Settings, SettingsError> {
        config::Settings::load(path).map(Settings::of)
    }

    /// Returns the store's memory limit.
    pub fn store_limit(&self) -> StoreLimit {
        self.today().store_limit()
    }

    /// Returns the HTTP address for health checks and metrics, or `None` if HTTP is disabled.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http
    }

    /// Returns this node's id.
    pub fn node_id(&self) -> NodeId {
        NodeId(self.id)
    }

    /// Returns the protocol's timeouts.
    pub fn timeouts(&self) -> Timeouts {
        self.today().timeouts()
    }

    pub(super) fn of(settings: config::Settings) -> Settings {
        Settings {
            cluster: settings.cluster,
            node: settings.node,
            id: settings.id,
            members: settings.members,
            peers: settings.peers,
            listen: settings.listen,
            http: settings.http,
            data_dir: settings.data_dir,
            keys_dir: settings.keys_dir,
            quorum: settings.quorum,
            log_level: settings.log_level,
            election_timeout: settings.election_timeout,
            heartbeat_interval: settings.heartbeat_interval,
            request_timeout: settings.request_timeout,
            connections_max: settings.connections_max,
            local_connections_max: settings.local_connections_max,
            log_segment: settings.log_segment,
            store_bytes_max: settings.store_bytes_max,
            is_store_limit_given: settings.is_store_limit_given,
            autopilot: settings.autopilot,
            ssh: settings.ssh,
        }
    }

    /// Converts to the current type, using defaults for the settings that this type lacks.
    fn today(&self) -> config::Settings {
        self.merged_into(config::Settings::default())
    }

    /// Converts to the current type. The settings that this type lacks are taken from `newer`.
    fn merged_into(&self, newer: config::Settings) -> config::Settings {
        let settings = self.clone();
        config::Settings {
            cluster: settings.cluster,
            node: settings.node,
            id: settings.id,
            members: settings.members,
            peers: settings.peers,
            listen: settings.listen,
            http: settings.http,
            data_dir: settings.data_dir,
            keys_dir: settings.keys_dir,
            quorum: settings.quorum,
            log_level: settings.log_level,
            election_timeout: settings.election_timeout,
            heartbeat_interval: settings.heartbeat_interval,
            request_timeout: settings.request_timeout,
            connections_max: settings.connections_max,
            local_connections_max: settings.local_connections_max,
            log_segment: settings.log_segment,
            store_bytes_max: settings.store_bytes_max,
            is_store_limit_given: settings.is_store_limit_given,
            autopilot: settings.autopilot,
            ssh: settings.ssh,
            ..newer
        }
    }
}

/// The settings, together with the source of each value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded {
    /// The values.
    pub settings: Settings,
    read: config::Loaded,
}

impl Loaded {
    /// Reads a settings file and applies the overrides in `environment`.
    pub fn read(path: &Path, environment: &Environment) -> Result<Loaded, SettingsError> {
        config::Loaded::read(path, environment).map(Loaded::of)
    }

    /// Parses the contents of a settings file and applies the overrides in `environment`.
    pub fn parse(bytes: &[u8], environment: &Environment) -> Result<Loaded, Vec<Problem>> {
        config::Loaded::parse(bytes, environment).map(Loaded::of)
    }

    /// Serializes the settings that cannot change without a restart. Comparing two such strings
    /// shows whether any of these settings differ.
    pub fn fixed_values(&self) -> String {
        self.current().fixed_values()
    }

    /// Formats the value of a setting in the syntax of the settings file.
    pub fn value(&self, definition: &Definition) -> String {
        definition.kind.show(&mut self.settings.clone())
    }

    /// Returns the source of a setting's value.
    pub fn source(&self, definition: &Definition) -> Source {
        config::definitions::named(definition.key)
            .map_or(Source::Default, |definition| self.read.source(definition))
    }

    pub(super) fn of(read: config::Loaded) -> Loaded {
        Loaded { settings: Settings::of(read.settings.clone()), read }
    }

    pub(super) fn current(&self) -> config::Loaded {
        let mut loaded = self.read.clone();
        loaded.settings = self.settings.merged_into(loaded.settings);
        loaded
    }
}

/// Extracts the settings for the SSH server and the connections to peers.
pub fn transport(settings: &Settings) -> TransportSettings {
    state::settings::transport(&settings.today())
}
