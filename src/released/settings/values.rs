//! The values of the settings.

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

/// What `config.yaml` and the environment hold together.
#[derive(Debug, Clone, PartialEq, Eq)]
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
    /// Replacing dead acceptors.
    pub autopilot: AutopilotSettings,
    /// The SSH server, and the links to peers.
    pub ssh: SshSettings,
}

impl Default for Settings {
    /// The defaults. Settings without one are empty.
    fn default() -> Settings {
        Settings::of(config::Settings::default())
    }
}

impl Settings {
    /// Reads and checks a settings file, with the environment of this process.
    pub fn load(path: &Path) -> Result<Settings, SettingsError> {
        config::Settings::load(path).map(Settings::of)
    }

    /// How much memory the store may take.
    pub fn store_limit(&self) -> StoreLimit {
        self.today().store_limit()
    }

    /// Where health and metrics are served over HTTP; none if nowhere.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http
    }

    /// This node's id.
    pub fn node_id(&self) -> NodeId {
        NodeId(self.id)
    }

    /// The protocol's timeouts.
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

    /// Newer settings have their defaults.
    fn today(&self) -> config::Settings {
        self.over(config::Settings::default())
    }

    /// Newer settings have the values of `newer`.
    fn over(&self, newer: config::Settings) -> config::Settings {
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

/// Settings, and where each of them comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded {
    /// The values.
    pub settings: Settings,
    read: config::Loaded,
}

impl Loaded {
    /// Reads a file and the environment that overrides it.
    pub fn read(path: &Path, environment: &Environment) -> Result<Loaded, SettingsError> {
        config::Loaded::read(path, environment).map(Loaded::of)
    }

    /// The same for the bytes of a file.
    pub fn parse(bytes: &[u8], environment: &Environment) -> Result<Loaded, Vec<Problem>> {
        config::Loaded::parse(bytes, environment).map(Loaded::of)
    }

    /// The values that a running node keeps until its next start, as a text that is equal if all of
    /// them are.
    pub fn fixed_values(&self) -> String {
        self.today().fixed_values()
    }

    /// The value of a setting, as it can be written.
    pub fn value(&self, definition: &Definition) -> String {
        definition.kind.show(&mut self.settings.clone())
    }

    /// Where the value of a setting comes from.
    pub fn source(&self, definition: &Definition) -> Source {
        config::definitions::named(definition.key)
            .map_or(Source::Default, |definition| self.read.source(definition))
    }

    pub(super) fn of(read: config::Loaded) -> Loaded {
        Loaded { settings: Settings::of(read.settings.clone()), read }
    }

    pub(super) fn today(&self) -> config::Loaded {
        let mut loaded = self.read.clone();
        loaded.settings = self.settings.over(loaded.settings);
        loaded
    }
}

/// What the SSH server and the links to peers take.
pub fn transport(settings: &Settings) -> TransportSettings {
    state::settings::transport(&settings.today())
}
