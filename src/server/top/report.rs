//! The data that a node sends for one screen refresh (frame) of `paxos top`. These types also
//! define the output of `paxos top -o json`, to which later versions may add fields.

use base64::prelude::{BASE64_STANDARD, Engine};
use paxos_ssh_interface::command::show::event::{Moment, ProtocolEvent};
use paxos_ssh_interface::command::show::last_backup::LastBackupReport;
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::command::show::users::UsersReport;
use paxos_ssh_interface::wire::error::Failure;
use serde::{Deserialize, Serialize};

/// The maximum number of rows in each list of a report, which is enough for several screens.
pub(crate) const ROWS_MAX: usize = 200;

/// The data of one frame of `paxos top`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    /// The time of the report, according to the responding node's clock.
    pub(crate) at: Moment,
    /// The sample of the responding node.
    pub(crate) node: Sample,
    /// The samples of the other proposers, acceptors and learners that could be reached.
    pub(crate) peers: Vec<Sample>,
    /// Recent elections and connection changes at the responding node, oldest first.
    pub(crate) events: Vec<Event>,
    pub(crate) protocol: Option<Vec<ProtocolEvent>>,
    pub(crate) keys: Option<Keys>,
    /// The details of the key selected with `--key`, if that key exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<KeyDetail>,
    pub(crate) locks: Option<Locks>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) users: Option<UsersReport>,
    /// The error, if the data for the requested tab is unavailable.
    pub(crate) refused: Option<Failure>,
}

/// One node's status and counters. The counters are cumulative since the node started.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// The node's status. It lists at most [`ROWS_MAX`] members, starting with the members that
    /// have a Paxos role.
    pub(crate) status: StatusReport,
    pub(crate) member_count: usize,
    /// The time at which the counters were read, on the node's monotonic clock.
    pub(crate) at_seconds: f64,
    pub(crate) reads: Latencies,
    pub(crate) writes: Latencies,
    /// The number of reads and writes that the cluster could not serve.
    pub(crate) failures: u64,
    pub(crate) syncs: Latencies,
    pub(crate) watchers: u64,
    pub(crate) watchers_lagging: u64,
    #[serde(default)]
    pub(crate) last_backup: Option<LastBackupReport>,
    /// How many more nodes can fail without an outage.
    #[serde(default)]
    pub(crate) margin: Option<i64>,
}

/// A latency histogram. Each bucket has an upper bound in microseconds and a non-cumulative count.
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

/// The first keys under a prefix. Keys and values are escaped as in `paxos list`, and truncated if
/// they are long.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Keys {
    /// The prefix whose keys are listed. If a client with limited read access specifies no prefix,
    /// the node picks the first prefix that the client may read.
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
    /// The exact key in base64. Present only if `key` was escaped or truncated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) whole_key_base64: Option<String>,
}

impl KeyRow {
    pub(super) fn whole_key(&self) -> Vec<u8> {
        let decoded = self.whole_key_base64.as_ref().and_then(|it| BASE64_STANDARD.decode(it).ok());
        decoded.unwrap_or_else(|| self.key.clone().into_bytes())
    }
}

/// The details of one key. The key and the lines of its value are escaped as in `paxos list`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct KeyDetail {
    pub(crate) key: String,
    pub(crate) lines: Vec<String>,
    pub(crate) bytes: usize,
    /// The number of bytes of the value that are included in `lines`.
    pub(crate) shown_bytes: usize,
    pub(crate) revision: u64,
    pub(crate) create_revision: u64,
    pub(crate) version: u64,
    /// The key's lease. It is reported only by nodes that store data.
    pub(crate) lease: Option<LeaseRow>,
    /// The key's recent changes that are still in the history, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) changes: Vec<PastChange>,
}

/// A past write to a key.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PastChange {
    pub(crate) revision: u64,
    pub(crate) age_seconds: u64,
    /// The user who wrote the key, including the login name, escaped for display.
    pub(crate) user: String,
}

/// The holder of a lease. A field is omitted if it was not recorded or the client lacks permission
/// to see it.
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
    /// Whether the lists are incomplete, because there were too many locks or leases.
    pub(crate) more: bool,
}

/// A holder of a lock, the leader of an election, or a waiter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Contender {
    pub(crate) lock: String,
    /// The position in the lock's queue, where 0 is the holder.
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
    /// The first few keys attached to the lease, limited to keys that the client may read.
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

    /// Returns the leader's sample, because only the leader knows the lag and the round-trip time
    /// of every member. Falls back to the responding node's sample.
    pub(super) fn leader_or_self(&self) -> &Sample {
        let leader = self.node.status.leader.as_deref();
        leader.and_then(|name| self.sample_of(name)).unwrap_or(&self.node)
    }
}
