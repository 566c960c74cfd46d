//! The data of one frame, with the field names of `paxos top -o json`. Fields may be added.

use crate::wire::error::Failure;
use crate::wire::show::event::{Moment, ProtocolEvent};
use crate::wire::show::last_backup::LastBackupReport;
use crate::wire::show::report::StatusReport;
use crate::wire::show::users::UsersReport;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};

/// Rows of one list in a report: several screens.
pub(crate) const ROWS_MAX: usize = 200;

/// The data of one frame of `paxos top`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Report {
    /// By the clock of the node that answers.
    pub(crate) at: Moment,
    /// The node that answers.
    pub(crate) node: Sample,
    /// The other members with a role that answered it.
    pub(crate) peers: Vec<Sample>,
    /// Elections and links at that node, the oldest first.
    pub(crate) events: Vec<Event>,
    pub(crate) protocol: Option<Vec<ProtocolEvent>>,
    pub(crate) keys: Option<Keys>,
    /// The key that `--key` names, if it exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<KeyDetail>,
    pub(crate) locks: Option<Locks>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) users: Option<UsersReport>,
    /// Why the data of the tab is missing.
    pub(crate) refused: Option<Failure>,
}

/// What one node reports of itself. Counters begin at its start.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// With the first [`ROWS_MAX`] members, those with a role first.
    pub(crate) status: StatusReport,
    pub(crate) member_count: usize,
    /// When the counters were read, on a steady clock of that node.
    pub(crate) at_seconds: f64,
    pub(crate) reads: Latencies,
    pub(crate) writes: Latencies,
    /// Those of the reads and writes that the cluster could not serve.
    pub(crate) failures: u64,
    pub(crate) syncs: Latencies,
    pub(crate) watchers: u64,
    pub(crate) watchers_lagging: u64,
    #[serde(default)]
    pub(crate) last_backup: Option<LastBackupReport>,
}

/// A histogram: each bucket's upper bound in microseconds, and its own count.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Latencies {
    pub(crate) buckets: Vec<(u64, u64)>,
    pub(crate) sum_seconds: f64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Event {
    pub(crate) at: Moment,
    pub(crate) text: String,
}

/// The first keys under a prefix. Keys and values are escaped as in `paxos list`, and cut.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Keys {
    /// For a client that names none and may not read everything, the first that it may read.
    pub(crate) prefix: String,
    pub(crate) revision: u64,
    pub(crate) more: bool,
    pub(crate) rows: Vec<KeyRow>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct KeyRow {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) bytes: usize,
    pub(crate) revision: u64,
    /// Only where `key` is escaped or cut.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) whole_key_base64: Option<String>,
}

impl KeyRow {
    pub(super) fn whole_key(&self) -> Vec<u8> {
        let decoded = self.whole_key_base64.as_ref().and_then(|it| BASE64_STANDARD.decode(it).ok());
        decoded.unwrap_or_else(|| self.key.clone().into_bytes())
    }
}

/// One key. It and the lines of its value are escaped as in `paxos list`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct KeyDetail {
    pub(crate) key: String,
    pub(crate) lines: Vec<String>,
    pub(crate) bytes: usize,
    /// Those that `lines` holds.
    pub(crate) shown_bytes: usize,
    pub(crate) revision: u64,
    pub(crate) create_revision: u64,
    pub(crate) version: u64,
    /// Only a node with a store tells it.
    pub(crate) lease: Option<LeaseRow>,
    /// Its last changes that the history has, the newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) changes: Vec<PastChange>,
}

/// Who has put a key, and when.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PastChange {
    pub(crate) revision: u64,
    pub(crate) age_seconds: u64,
    /// With its login name, and escaped.
    pub(crate) user: String,
}

/// Who was granted a lease, as far as that is recorded and the client may know it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct HolderReport {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) age_seconds: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) note: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Locks {
    pub(crate) contenders: Vec<Contender>,
    pub(crate) leases: Vec<LeaseRow>,
    pub(crate) lease_count: u64,
    /// Whether there are more locks or leases than were examined.
    pub(crate) more: bool,
}

/// A holder of a lock, the leader of an election, or a waiter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Contender {
    pub(crate) lock: String,
    /// 0 for the holder.
    pub(crate) place: usize,
    pub(crate) token: u64,
    pub(crate) lease: String,
    pub(crate) remaining_seconds: u64,
    pub(crate) value: String,
    #[serde(flatten)]
    pub(crate) holder: HolderReport,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LeaseRow {
    pub(crate) id: String,
    pub(crate) ttl_seconds: u64,
    pub(crate) remaining_seconds: u64,
    /// Its first keys that the client may read.
    pub(crate) keys: Vec<String>,
    #[serde(flatten)]
    pub(crate) holder: HolderReport,
}

impl Report {
    pub(super) fn samples(&self) -> impl Iterator<Item = &Sample> {
        std::iter::once(&self.node).chain(&self.peers)
    }

    pub(super) fn sample_of(&self, name: &str) -> Option<&Sample> {
        self.samples().find(|sample| sample.status.node == name)
    }

    /// The leader's sample if there is one: only the leader measures all members.
    pub(super) fn best_informed(&self) -> &Sample {
        let leader = self.node.status.leader.as_deref();
        leader.and_then(|name| self.sample_of(name)).unwrap_or(&self.node)
    }
}
