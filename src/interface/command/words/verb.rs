//! `Verb`, the parsed form of a `paxos` subcommand. [`line`](super::line) parses arguments into a
//! `Verb`, and [`spelling`](super::spelling) converts it back to arguments.
//!
//! The properties of a subcommand, such as whether it writes or can be retried, are defined only
//! here. Other code must call these methods instead of checking the subcommand's name.

use super::data_command::DataCommand;
use super::grammar::{Sorted, VerbSpec};
use super::logs::LogQuery;
use super::recipe::Recipe;
use super::top::TopQuery;
use crate::command::show::probe::Probe;
use crate::wire::client_request::{ClientRequest, Request};
use bytes::Bytes;
use paxos_ssh_core::paxos::members::change::MemberChange;
pub use paxos_ssh_core::store::request::Consistency;
use std::path::PathBuf;

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Format {
    /// Human-readable text, selected by `-o table`.
    #[default]
    Table,
    /// JSON, selected by `-o json`.
    Json,
}

/// The text format of metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MetricsFormat {
    /// OpenMetrics, which Prometheus requests when it scrapes a server.
    #[default]
    OpenMetrics,
    /// The older Prometheus text format, which node_exporter reads from files.
    Prometheus,
}

/// A subcommand of `paxos config`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigVerb {
    /// Shows the settings in effect.
    Show,
    /// Describes one setting.
    Explain {
        /// The setting's name.
        key: String,
    },
    /// Validates a settings file.
    Check {
        /// The path of the file.
        file: Bytes,
    },
    /// Compares the node's settings file with the settings in effect.
    Diff,
    /// Reloads the node's settings file.
    Reload,
}

/// A subcommand of `paxos snapshot`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotCommand {
    /// Describes the node's newest snapshot.
    Newest,
    /// Verifies and describes a snapshot file.
    Check {
        /// The path of the file.
        file: Bytes,
    },
    /// Streams a snapshot to standard output.
    Save {
        /// Whether the snapshot must be linearizable, or may be stale.
        consistency: Consistency,
    },
    /// Saves a snapshot to a file or directory. The `paxos` client writes the file on its own
    /// machine.
    SaveTo(SaveTo),
    /// Tells the node that the client has just verified and stored a backup, so that `paxos status`
    /// can show the age of the last backup.
    Confirm,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SaveTo {
    pub path: PathBuf,
    /// If `path` is a directory, the number of backups to keep in it.
    pub keep: Option<u64>,
    pub consistency: Consistency,
}

/// A parsed subcommand.
#[derive(Debug)]
pub enum Verb {
    /// Sends a single request about keys or leases.
    Data(DataCommand),
    /// Runs a command that needs several requests. The second field holds its original arguments.
    Recipe(Recipe, Sorted),
    /// Shows the live view of the cluster.
    Top(TopQuery, Sorted),
    /// Shows the storage used by the keys under a prefix.
    Usage(Bytes),
    /// Shows each user's resources and load.
    Users,
    /// Shows the cluster's status as this node sees it.
    Status,
    /// Shows the cluster's health as a single word.
    Health,
    /// Runs a liveness, readiness or startup probe.
    Probe(Probe),
    /// Lists the members.
    Members,
    /// Changes the members, their roles or addresses, or the quorum sizes.
    ChangeMembers(MemberChange),
    /// Lets the node with this name vote, although its log may be an old copy.
    AcceptLog(String),
    /// Runs one request for each line of standard input.
    Batch {
        /// The maximum number of concurrent requests. It is at least 1.
        window: usize,
        /// Whether to treat the input as raw bytes, even if it starts with a byte-order mark.
        raw: bool,
    },
    /// Shows the leader.
    Leader,
    /// Transfers leadership.
    Transfer {
        /// The name or id of the new leader, or `None` to pick the most suitable member.
        to: Option<String>,
    },
    /// Shows the node's metrics.
    Metrics(MetricsFormat),
    /// Shows the node's log file or its recorded protocol events.
    Logs(LogQuery),
    /// Shows how a slot was chosen.
    Trace {
        /// The slot to trace.
        slot: u64,
    },
    /// Like `Trace`, for the slot that holds the latest write to this key.
    TraceKey(Bytes),
    /// Inspects or reloads the settings.
    Config(ConfigVerb),
    /// Inspects or saves snapshots of the store.
    Snapshot(SnapshotCommand),
    /// Shows the software version.
    Version,
    /// Raises the cluster version, which enables newer features and formats.
    RaiseVersion {
        /// The new version, which must be the current version plus one.
        to: u16,
    },
    /// Shows the active trust bundle, which lists the trusted CAs and the revocations.
    Trust,
    /// Publishes the active trust bundle in the replicated log.
    PublishTrust,
    /// Shows the help of one subcommand, or the overview if `None`.
    Help(Option<&'static VerbSpec>),
}

impl Verb {
    /// Returns whether the command reads its request or value from standard input.
    pub(crate) fn reads_stdin(&self) -> bool {
        self.is_batch() || matches!(self, Verb::Data(data) if data.reads_stdin())
    }

    pub fn is_batch(&self) -> bool {
        matches!(self, Verb::Batch { .. })
    }

    /// Returns whether the command may run for longer than its timeout, as `logs --follow` does.
    pub fn ignores_timeout(&self) -> bool {
        matches!(
            self,
            Verb::Recipe(..)
                | Verb::Logs(LogQuery { follow: true, .. })
                | Verb::Snapshot(SnapshotCommand::Save { .. })
        )
    }

    /// Returns the subcommand's name.
    pub fn name(&self) -> &'static str {
        match self {
            Verb::Data(DataCommand { sorted, .. }) | Verb::Recipe(_, sorted) => {
                sorted.verb.map_or("", |spec| spec.name)
            }
            Verb::Top(..) => "top",
            Verb::Usage(_) => "usage",
            Verb::Users => "users",
            Verb::Status => "status",
            Verb::Health | Verb::Probe(_) => "health",
            Verb::Members | Verb::ChangeMembers(_) | Verb::AcceptLog(_) => "members",
            Verb::Batch { .. } => "batch",
            Verb::Leader | Verb::Transfer { .. } => "leader",
            Verb::Metrics(_) => "metrics",
            Verb::Logs(_) => "logs",
            Verb::Trace { .. } | Verb::TraceKey(_) => "trace",
            Verb::Config(_) => "config",
            Verb::Snapshot(_) => "snapshot",
            Verb::Version | Verb::RaiseVersion { .. } => "version",
            Verb::Trust | Verb::PublishTrust => "trust",
            Verb::Help(_) => "help",
        }
    }

    /// Returns whether the command can be retried, even on another node, without being applied
    /// twice.
    pub fn is_retryable(&self) -> bool {
        match self {
            Verb::Data(data) => data.client_request.is_retryable(),
            Verb::Recipe(..)
            | Verb::Batch { .. }
            | Verb::Transfer { .. }
            | Verb::Config(ConfigVerb::Reload) => false,
            _ => true,
        }
    }

    /// Returns whether the command accesses the cluster's data, rather than inspecting one node. If
    /// no node is reachable, the client retries such a command until its timeout. Other commands
    /// fail at once.
    pub fn accesses_data(&self) -> bool {
        self.is_write() || matches!(self, Verb::Data(_) | Verb::Usage(_) | Verb::TraceKey(_))
    }

    /// Adapts the command for use at a terminal. A range deletion is replaced with a variant that
    /// also prints how to undo the deletion. Other commands are unchanged.
    pub fn at_terminal(self) -> Verb {
        match self {
            Verb::Data(DataCommand {
                client_request:
                    ClientRequest { request: Request::DeleteRange(keys), request_id: None, .. },
                sorted,
                ..
            }) => Verb::Recipe(Recipe::Delete { keys, is_dry: false }, sorted),
            other => other,
        }
    }

    /// Returns whether the command may change any state.
    pub fn is_write(&self) -> bool {
        match self {
            Verb::Data(data) => data.client_request.writes(),
            Verb::Recipe(..)
            | Verb::Batch { .. }
            | Verb::Transfer { .. }
            | Verb::ChangeMembers(_)
            | Verb::AcceptLog(_)
            | Verb::RaiseVersion { .. }
            | Verb::PublishTrust
            | Verb::Config(ConfigVerb::Reload) => true,
            _ => false,
        }
    }

    /// Returns whether the command needs a quorum and can run on any node that has one. If a node
    /// refuses such a command for lack of a quorum, the client tries another node.
    pub fn needs_quorum(&self) -> bool {
        match self {
            Verb::Data(data) => {
                data.client_request.writes() || data.sorted.value("--consistency") != Some(b"local")
            }
            Verb::Snapshot(SnapshotCommand::Save { consistency }) => {
                *consistency != Consistency::Local
            }
            // These consist of many requests, so they cannot be repeated as a whole on another node
            // after one request has been refused.
            Verb::Recipe(..) | Verb::Batch { .. } => false,
            Verb::Usage(_) | Verb::TraceKey(_) => true,
            _ => self.is_write(),
        }
    }
}
