//! What can be asked for, as types. Words become one of them in [`line`](super::line), and
//! they become words again in [`spelling`](super::spelling). What a verb is (a write, endless,
//! worth asking again) is said here once, and nowhere by its name.

use super::data_words::DataWords;
use super::grammar::{Sorted, VerbSpec};
use super::logs::LogQuery;
use super::recipe::Recipe;
use super::top::TopQuery;
use crate::paxos::members::change::MemberChange;
pub use crate::store::request::Consistency;
use crate::wire::client_request::{ClientRequest, Request};
use crate::wire::show::probe::Probe;
use bytes::Bytes;
use std::path::PathBuf;

#[doc(hidden)]
pub use crate::released::wire_verb::SnapshotVerb;

/// How to answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Format {
    /// For people; `-o table`.
    #[default]
    Table,
    /// For programs; `-o json`.
    Json,
}

/// In which text format metrics are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MetricsFormat {
    /// What Prometheus asks servers for.
    #[default]
    OpenMetrics,
    /// The older one, which node_exporter reads from files.
    Prometheus,
}

/// What is asked about settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigVerb {
    /// The values in force.
    Show,
    /// What a setting is for.
    Explain {
        /// Which.
        key: String,
    },
    /// Whether a file is in order.
    Check {
        /// Its path.
        file: Bytes,
    },
    /// In what the node's file differs from the values in force.
    Diff,
    /// Have the node take up its file.
    Reload,
}

/// What is asked about snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SnapshotCommand {
    /// The node's newest.
    Newest,
    /// What a file holds, and whether it is in order.
    Check {
        /// Its path.
        file: Bytes,
    },
    /// A snapshot's file, to standard output.
    Save {
        /// How fresh.
        consistency: Consistency,
    },
    /// The same into a file or folder, which the local program does.
    SaveTo(SaveTo),
    /// A backup was checked and stored just now.
    Confirm,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SaveTo {
    pub(crate) path: PathBuf,
    pub(crate) keep: Option<u64>,
    pub(crate) consistency: Consistency,
}

/// What is asked for.
#[derive(Debug)]
pub(crate) enum Verb {
    /// One request about keys or leases.
    Data(DataWords),
    /// Several of them, and the words that asked for it.
    Recipe(Recipe, Sorted),
    /// The live view.
    Top(TopQuery, Sorted),
    /// What the keys under this prefix take.
    Usage(Bytes),
    /// What each tenant holds and does.
    Users,
    /// The cluster as the node sees it.
    Status,
    /// In one word.
    Health,
    /// A question of yes or no about the node, for supervisors.
    Probe(Probe),
    /// The registered nodes.
    Members,
    /// Register a node, or change or end what it is there for.
    ChangeMembers(MemberChange),
    /// Many requests from standard input.
    Batch {
        /// How many may run at once; at least 1.
        window: usize,
        /// Lines are bytes in no encoding.
        raw: bool,
    },
    /// Which node leads.
    Leader,
    /// Hand leadership over, to that member or to the best-placed one.
    Transfer {
        /// A member's name or id.
        to: Option<String>,
    },
    /// Metrics as text.
    Metrics(MetricsFormat),
    /// The node's own log, or its protocol's events.
    Logs(LogQuery),
    /// How a slot was chosen.
    Trace {
        /// Which.
        slot: u64,
    },
    /// How the latest write of this key was chosen.
    TraceKey(Bytes),
    /// The settings.
    Config(ConfigVerb),
    /// Snapshots of the store.
    Snapshot(SnapshotCommand),
    /// The program's version.
    Version,
    /// Raise the cluster version.
    RaiseVersion {
        /// To this one, the next.
        to: u16,
    },
    /// The active trust bundle.
    Trust,
    /// Put that bundle into the log.
    PublishTrust,
    /// The manual: all of it in short, or one verb.
    Help(Option<&'static VerbSpec>),
}

impl Verb {
    /// Whether standard input belongs to the request.
    pub(crate) fn reads_stdin(&self) -> bool {
        self.is_batch() || matches!(self, Verb::Data(words) if words.reads_stdin())
    }

    pub(crate) fn is_batch(&self) -> bool {
        matches!(self, Verb::Batch { .. })
    }

    /// Whether it goes on for as long as its client reads, whatever its timeout is.
    pub(crate) fn is_endless(&self) -> bool {
        matches!(
            self,
            Verb::Recipe(..)
                | Verb::Logs(LogQuery { follow: true, .. })
                | Verb::Snapshot(SnapshotCommand::Save { .. })
        )
    }

    /// Its name, as in the grammar.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Verb::Data(DataWords { sorted, .. }) | Verb::Recipe(_, sorted) => {
                sorted.verb.map_or("", |spec| spec.name)
            }
            Verb::Top(..) => "top",
            Verb::Usage(_) => "usage",
            Verb::Users => "users",
            Verb::Status => "status",
            Verb::Health | Verb::Probe(_) => "health",
            Verb::Members | Verb::ChangeMembers(_) => "members",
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

    /// Whether it can be asked again, elsewhere, without anything happening twice.
    pub(crate) fn is_repeatable(&self) -> bool {
        match self {
            Verb::Data(words) => words.asked.is_repeatable(),
            Verb::Recipe(..)
            | Verb::Batch { .. }
            | Verb::Transfer { .. }
            | Verb::Config(ConfigVerb::Reload) => false,
            _ => true,
        }
    }

    /// Whether it is about what the cluster keeps, and not about how a node is: for that it is
    /// worth waiting until a node is there.
    pub(crate) fn wants_keys(&self) -> bool {
        self.is_write() || matches!(self, Verb::Data(_) | Verb::Usage(_) | Verb::TraceKey(_))
    }

    /// The verb for a person at a terminal, who is told how to undo the deletion of a range.
    pub(crate) fn at_terminal(self) -> Verb {
        match self {
            Verb::Data(DataWords {
                asked: ClientRequest { request: Request::DeleteRange(keys), request_id: None },
                sorted,
                ..
            }) => Verb::Recipe(Recipe::Delete { keys, is_dry: false }, sorted),
            other => other,
        }
    }

    /// Whether it may change anything.
    pub(crate) fn is_write(&self) -> bool {
        match self {
            Verb::Data(words) => words.asked.writes(),
            Verb::Recipe(..)
            | Verb::Batch { .. }
            | Verb::Transfer { .. }
            | Verb::ChangeMembers(_)
            | Verb::RaiseVersion { .. }
            | Verb::PublishTrust
            | Verb::Config(ConfigVerb::Reload) => true,
            _ => false,
        }
    }

    /// Whether it is for any node that has a quorum, and certainly fails at one that has none.
    pub(crate) fn needs_quorum(&self) -> bool {
        match self {
            Verb::Data(words) => {
                words.asked.writes() || words.sorted.value("--consistency") != Some(b"local")
            }
            Verb::Snapshot(SnapshotCommand::Save { consistency }) => {
                *consistency != Consistency::Local
            }
            Verb::Recipe(..) | Verb::Batch { .. } => false,
            Verb::Usage(_) | Verb::TraceKey(_) => true,
            _ => self.is_write(),
        }
    }
}
