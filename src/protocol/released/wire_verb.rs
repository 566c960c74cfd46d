//! The backward-compatible version of `wire::verb`. A *verb* is a parsed subcommand of `paxos`,
//! such as `put` or `status`.

use crate::paxos::members::change::MemberChange;
use crate::store::command::Condition;
use crate::wire::show::probe::Probe;
use crate::wire::words::grammar::VerbSpec;
use crate::wire::words::logs::LogQuery;
use crate::wire::words::verb::{self, SnapshotCommand};
pub use crate::wire::words::verb::{ConfigVerb, Consistency, Format, MetricsFormat};
use bytes::Bytes;

/// The source of the value for a put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ValueSource {
    /// A command-line argument.
    Given(Bytes),
    /// All of standard input, byte for byte.
    Stdin,
}

/// A subcommand of `paxos snapshot`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotVerb {
    /// Describe the node's latest snapshot.
    Newest,
    /// Describe a snapshot file and verify its integrity.
    Check {
        /// The path of the file.
        file: Bytes,
    },
    /// Write a snapshot to standard output.
    Save {
        /// The consistency level of the snapshot.
        consistency: Consistency,
    },
}

impl SnapshotVerb {
    fn of(command: SnapshotCommand) -> Option<SnapshotVerb> {
        match command {
            SnapshotCommand::Newest => Some(SnapshotVerb::Newest),
            SnapshotCommand::Check { file } => Some(SnapshotVerb::Check { file }),
            SnapshotCommand::Save { consistency } => Some(SnapshotVerb::Save { consistency }),
            SnapshotCommand::SaveTo(_) | SnapshotCommand::Confirm => None,
        }
    }

    fn current(self) -> SnapshotCommand {
        match self {
            SnapshotVerb::Newest => SnapshotCommand::Newest,
            SnapshotVerb::Check { file } => SnapshotCommand::Check { file },
            SnapshotVerb::Save { consistency } => SnapshotCommand::Save { consistency },
        }
    }
}

/// A subcommand with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verb {
    /// Show the cluster's status as the node sees it.
    Status,
    /// Summarise the health in one word.
    Health,
    /// Run a pass/fail probe of the node, for use by process supervisors.
    Probe(Probe),
    /// List the cluster's members.
    Members,
    /// Add, modify or remove a member.
    ChangeMembers(MemberChange),
    /// Store a value.
    Put {
        /// The key to write.
        key: Bytes,
        /// The new value.
        value: ValueSource,
        /// The condition that the key must satisfy.
        condition: Condition,
        /// An idempotency key, which prevents a manual retry from being applied twice.
        request_id: Option<String>,
    },
    /// Read a value.
    Get {
        /// The key to read.
        key: Bytes,
        /// Whether to print the value without a trailing newline.
        raw: bool,
        /// The consistency level of the read.
        consistency: Consistency,
    },
    /// Remove a key.
    Delete {
        /// The key to remove.
        key: Bytes,
        /// The condition that the key must satisfy.
        condition: Condition,
        /// An idempotency key, which prevents a manual retry from being applied twice.
        request_id: Option<String>,
    },
    /// List the keys under a prefix.
    List {
        /// The prefix that the keys must start with. An empty prefix matches all keys.
        prefix: Bytes,
        /// If set, only keys that sort after this key are listed.
        after: Option<Bytes>,
        /// The maximum number of keys to return, or `None` for no limit.
        limit: Option<u64>,
        /// Whether to omit the values.
        keys_only: bool,
        /// The consistency level of the read.
        consistency: Consistency,
    },
    /// Run the requests read from standard input, one per line.
    Batch {
        /// The maximum number of concurrent requests. At least 1.
        window: usize,
        /// Whether to treat the lines as raw bytes instead of text.
        raw: bool,
    },
    /// Show the current leader.
    Leader,
    /// Transfer leadership to another member.
    Transfer {
        /// The new leader's name or id, or `None` to pick the best candidate.
        to: Option<String>,
    },
    /// Print the metrics.
    Metrics(MetricsFormat),
    /// Show the node's log file or its recorded protocol events.
    Logs(LogQuery),
    /// Show how a slot was chosen.
    Trace {
        /// The slot to trace.
        slot: u64,
    },
    /// Inspect or reload the settings.
    Config(ConfigVerb),
    /// Inspect or save a snapshot of the store.
    Snapshot(SnapshotVerb),
    /// Show the version of the binary.
    Version,
    /// Raise the cluster version.
    RaiseVersion {
        /// The new cluster version, which must be the current version plus one.
        to: u16,
    },
    /// Show the active trust bundle (the signed list of trusted CAs).
    Trust,
    /// Publish the active trust bundle through the replicated log.
    PublishTrust,
    /// Show the help for one verb, or a summary of all verbs.
    Help(Option<&'static VerbSpec>),
}

impl Verb {
    /// Returns whether the command reads standard input.
    pub fn reads_stdin(&self) -> bool {
        matches!(self, Verb::Batch { .. } | Verb::Put { value: ValueSource::Stdin, .. })
    }

    /// Returns whether the command ignores its timeout and streams output for as long as the client
    /// reads it.
    pub fn is_endless(&self) -> bool {
        matches!(
            self,
            Verb::Logs(LogQuery { follow: true, .. }) | Verb::Snapshot(SnapshotVerb::Save { .. })
        )
    }

    /// Returns the verb's name on the command line.
    pub fn name(&self) -> &'static str {
        match self {
            Verb::Status => "status",
            Verb::Health | Verb::Probe(_) => "health",
            Verb::Members | Verb::ChangeMembers(_) => "members",
            Verb::Put { .. } => "put",
            Verb::Get { .. } => "get",
            Verb::Delete { .. } => "delete",
            Verb::List { .. } => "list",
            Verb::Batch { .. } => "batch",
            Verb::Leader | Verb::Transfer { .. } => "leader",
            Verb::Metrics(_) => "metrics",
            Verb::Logs(_) => "logs",
            Verb::Trace { .. } => "trace",
            Verb::Config(_) => "config",
            Verb::Snapshot(_) => "snapshot",
            Verb::Version | Verb::RaiseVersion { .. } => "version",
            Verb::Trust | Verb::PublishTrust => "trust",
            Verb::Help(_) => "help",
        }
    }

    /// Returns whether the command can be retried on another node without taking effect twice.
    pub fn is_repeatable(&self) -> bool {
        match self {
            Verb::Put { request_id, .. } | Verb::Delete { request_id, .. } => request_id.is_some(),
            Verb::Batch { .. } | Verb::Transfer { .. } | Verb::Config(ConfigVerb::Reload) => false,
            _ => true,
        }
    }

    /// Returns whether the command reads keys or changes state. If no node is reachable, a client
    /// should keep retrying such a command, whereas a status query should fail immediately.
    pub fn wants_keys(&self) -> bool {
        self.is_write() || matches!(self, Verb::Get { .. } | Verb::List { .. })
    }

    /// Returns whether the command may change any state.
    pub fn is_write(&self) -> bool {
        matches!(
            self,
            Verb::Put { .. }
                | Verb::Delete { .. }
                | Verb::Batch { .. }
                | Verb::Transfer { .. }
                | Verb::ChangeMembers(_)
                | Verb::RaiseVersion { .. }
                | Verb::PublishTrust
                | Verb::Config(ConfigVerb::Reload)
        )
    }
}

/// Generates the conversions between this `Verb` and the current `verb::Verb`, for the variants
/// that are identical in both. `Put`, `Get`, `Delete` and `List` differ, and are not converted
/// here.
macro_rules! convert {
    ($($variant:ident $(($one:ident))? $({ $($field:ident),* })?),*) => {
        impl Verb {
            pub(super) fn of_node_verb(verb: verb::Verb) -> Option<Verb> {
                match verb {
                    verb::Verb::Snapshot(it) => SnapshotVerb::of(it).map(Verb::Snapshot),
                    $(verb::Verb::$variant $(($one))? $({ $($field),* })? => {
                        Some(Verb::$variant $(($one))? $({ $($field),* })?)
                    })*
                    _ => None,
                }
            }

            pub(super) fn into_node_verb(self) -> Option<verb::Verb> {
                match self {
                    Verb::Snapshot(it) => Some(verb::Verb::Snapshot(it.current())),
                    $(Verb::$variant $(($one))? $({ $($field),* })? => {
                        Some(verb::Verb::$variant $(($one))? $({ $($field),* })?)
                    })*
                    _ => None,
                }
            }
        }
    };
}

convert! {
    Status, Health, Probe(probe), Members, ChangeMembers(change), Batch { window, raw }, Leader,
    Transfer { to }, Metrics(format), Logs(query), Trace { slot }, Config(verb),
    Version, RaiseVersion { to }, Trust, PublishTrust, Help(about)
}
