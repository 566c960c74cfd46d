//! The output of `paxos status`, `paxos health` and `paxos members`, as JSON and as text. Scripts
//! and `paxos-ctl` parse the JSON, so fields may be added but never change their meaning.

use super::access::AccessReport;
use super::coordination::CoordinationReport;
use super::escape::{harmless, one_line};
use super::last_backup::LastBackupReport;
use super::margin::MarginReport;
pub use super::members_table::members_table;
use super::placement::PlacementReport;
use super::table::short_duration;
pub use super::table::{mebibytes, table};
pub use crate::wire::error::{health_exit, status_exit};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// An id that is always a JSON string, because many JSON parsers lose precision above 2⁵³.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JsonId(pub u64);

impl Serialize for JsonId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for JsonId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<JsonId, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map(JsonId).map_err(serde::de::Error::custom)
    }
}

/// The highest ballot that a node knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BallotReport {
    /// The ballot number, which is `counter` × 100 + `proposer`.
    pub number: JsonId,
    /// The part of the ballot number that a proposer increases to start a new election.
    pub counter: u64,
    /// The id of the proposer that owns the ballot.
    pub proposer: u8,
}

/// An acceptor that this node cannot reach.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct UnreachableMember {
    /// The acceptor's name.
    pub name: String,
    /// The time since the acceptor's last message, or null if none has been received.
    pub since_seconds: Option<f64>,
    /// The connection error.
    pub error: Option<String>,
}

/// The quorum sizes, and which acceptors are reachable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct QuorumReport {
    /// The number of promises needed to become leader.
    pub phase1: u64,
    /// The number of votes needed to choose a value.
    pub phase2: u64,
    /// The total number of acceptors.
    pub acceptors: u64,
    /// The number of acceptors that this node can reach, including itself.
    pub reachable: u64,
    /// The acceptors that this node cannot reach.
    pub unreachable_members: Vec<UnreachableMember>,
}

/// The latest status that a non-voting member has published through gossip.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GossipReport {
    /// The member's own health: `healthy`, `degraded` or `no_quorum`. An unreachable peer does not
    /// make it `degraded`.
    pub health: String,
    /// The address that the member listens on, as `host:port`.
    pub address: String,
    /// The member's software version.
    pub version: String,
    /// The last slot that the member has applied, or null if it stores no data.
    pub applied_slot: Option<u64>,
    /// The time since any node last heard from the member.
    pub last_heard_seconds: f64,
}

/// One member as the node sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The member's name.
    pub name: String,
    /// The member's node id.
    pub id: JsonId,
    /// Any of `proposer`, `acceptor` and `learner`. Empty for a member that is only a client.
    pub roles: Vec<String>,
    /// The member's address, as `host:port`.
    pub address: String,
    /// The member's reachability: `up`, `suspect`, `down` or `unknown`.
    pub state: String,
    /// The smoothed round-trip time to the member.
    pub rtt_seconds: Option<f64>,
    /// The member's latest report of its progress: it knows that all slots up to this one are
    /// chosen.
    pub chosen_slot: Option<u64>,
    /// The last applied slot. It is null for every member except this node.
    pub applied_slot: Option<u64>,
    /// The time since the member's last message.
    pub last_heard_seconds: Option<f64>,
    /// The status that the member last published through gossip, or null for an acceptor.
    #[serde(default)]
    pub gossip: Option<GossipReport>,
}

/// An event loop in the node's process that has stopped making progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StallReport {
    /// The name of the event loop, as used in the metrics.
    #[serde(rename = "loop")]
    pub name: String,
    /// How long the loop has been stalled.
    pub for_seconds: f64,
    /// The operation in which the loop is stuck.
    pub what: String,
}

/// A node's active trust bundle, the signed list of certificate authorities and revocations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleReport {
    /// The trust bundle's version number.
    pub epoch: u64,
    /// The number of revocations in the bundle.
    pub revocations: u64,
    /// Why the bundle in the node's keys directory is not active, or null if it is active.
    pub problem: Option<String>,
    /// The version of the newest valid bundle in the replicated log, or null if there is none.
    #[serde(default)]
    pub in_log: Option<u64>,
}

/// A certificate of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateReport {
    /// The certificate's serial number.
    pub serial: JsonId,
    /// The time until the certificate expires. It is negative if the certificate has expired.
    pub remaining_seconds: i64,
}

/// The certificates of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificatesReport {
    /// The host certificate, which is used for incoming connections.
    pub host: CertificateReport,
    /// The peer certificate, which is used for outgoing connections.
    pub peer: CertificateReport,
}

/// Where a node serves its health and its metrics over HTTP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpReport {
    /// The HTTP address, as `host:port`.
    pub address: String,
    /// Why the node cannot serve HTTP on this address, or null if HTTP is working.
    pub problem: Option<String>,
}

/// The newest snapshot of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SnapshotReport {
    /// The last slot that the snapshot includes.
    pub slot: u64,
    /// The time since the snapshot's last slot was applied. If the node has restarted since then,
    /// the real age may be higher.
    pub age_seconds: f64,
    /// The size of the snapshot file, or null if it was written before the node last started.
    pub bytes: Option<u64>,
}

/// The memory usage of a node's key-value store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreReport {
    /// The memory that the store uses.
    pub bytes: u64,
    /// The store's memory limit, from the setting `store_bytes_max`.
    pub bytes_max: u64,
}

impl StoreReport {
    fn to_text(self) -> String {
        format!("{} of at most {}", mebibytes(self.bytes), mebibytes(self.bytes_max))
    }
}

/// The progress of a snapshot that a node is receiving.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SnapshotTransferReport {
    /// The name of the node that is sending the snapshot.
    pub from: String,
    /// The last slot that the snapshot includes.
    pub slot: u64,
    /// The number of bytes received so far.
    pub received_bytes: u64,
    /// The total size of the snapshot file.
    pub bytes: u64,
}

/// The state of a node's autopilot, which replaces dead acceptors with learners.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AutopilotReport {
    /// The autopilot's mode: `on` or `dry_run`.
    pub mode: String,
    /// What the autopilot is doing, or would do in a dry run, and why. Only the leader's autopilot
    /// takes action.
    pub decision: String,
    /// The last replacement made while this node was the leader, or null if there was none.
    pub last_change: Option<String>,
    /// The time since the last replacement.
    pub last_change_seconds: Option<f64>,
}

/// The pointer to the runbook for nodes with different *histories*, that is, with different chosen
/// entries in the same slot. Nodes and `paxos-ctl status` append it to their advice.
pub const HISTORIES_RUNBOOK: &str =
    "see \"The nodes have two histories\" in docs/repair/recovery.md";

/// The start of a node's explanation of its health when some members do not respond.
pub const MEMBERS_UNREACHABLE: &str = "not all members can be reached";

/// Why an acceptor waits to check its log with the other acceptors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VoteWait {
    /// The host has booted. The wait lasts at most [`BOOT_WAIT_MAX`].
    Boot,
    /// The data directory is a copy.
    Copy,
}

/// How long an acceptor waits for its peers after a boot. It then votes without their reports, so
/// that a quorum recovers from a power cut even if the other hosts do not.
pub const BOOT_WAIT_MAX: Duration = Duration::from_secs(60);

/// The output of `paxos health`. Text output shows only the `health` field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HealthReport {
    /// The cluster's health as this node sees it: `healthy`, `degraded` or `no_quorum`.
    pub health: String,
    /// The reason why the cluster is not healthy.
    pub why: String,
    /// The node's event loops that have stopped making progress.
    pub stalled: Vec<StallReport>,
}

/// The output of `paxos status`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StatusReport {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id as 32 hexadecimal digits, or null before the cluster is formed.
    pub cluster_id: Option<String>,
    /// This node's name.
    pub node: String,
    /// This node's id.
    pub id: JsonId,
    /// This node's roles: any of `proposer`, `acceptor` and `learner`.
    pub roles: Vec<String>,
    /// This node's state: `leader`, `follower`, `candidate`, `acceptor`, `learner` or `client`.
    pub state: String,
    /// The leader's name, or null if no leader is known.
    pub leader: Option<String>,
    /// The highest ballot that this node has seen.
    pub ballot: BallotReport,
    /// The slot up to which this node knows that all slots are chosen.
    pub chosen_slot: u64,
    /// The last slot that this node has applied.
    pub applied_slot: u64,
    /// The slot up to which all slots are both chosen and durable in this node's log.
    #[serde(default)]
    pub durable_slot: u64,
    /// The store's revision, or null if this node stores no data.
    pub revision: Option<u64>,
    /// The quorum sizes, and which acceptors are reachable.
    pub quorum: QuorumReport,
    /// The acceptors that cannot vote, because they wait to check their logs, or their logs were
    /// lost or are outdated.
    #[serde(default)]
    pub voteless: Vec<String>,
    /// All members of the cluster.
    pub members: Vec<MemberReport>,
    /// The cluster's health as this node sees it: `healthy`, `degraded` or `no_quorum`.
    pub health: String,
    /// The reason why the cluster is not healthy.
    pub why: String,
    /// The recommended action if the cluster is not healthy.
    pub next: String,
    /// The node's event loops that have stopped making progress.
    #[serde(default)]
    pub stalled: Vec<StallReport>,
    /// The active trust bundle.
    #[serde(default)]
    pub bundle: Option<BundleReport>,
    /// The node's certificates.
    #[serde(default)]
    pub certificates: Option<CertificatesReport>,
    /// The HTTP endpoint for health checks and metrics, or null if HTTP is off.
    #[serde(default)]
    pub http: Option<HttpReport>,
    /// The node's newest snapshot, or null if it has none.
    #[serde(default)]
    pub snapshot: Option<SnapshotReport>,
    /// The snapshot that this node is receiving from a peer, or null if no transfer is running.
    #[serde(default)]
    pub snapshot_transfer: Option<SnapshotTransferReport>,
    /// The store's memory usage, or null if this node stores no data.
    #[serde(default)]
    pub store: Option<StoreReport>,
    /// The oldest slot that is still in this node's log.
    #[serde(default)]
    pub log_first_slot: u64,
    /// The nodes whose data differed from this node's at the same slot, which indicates corruption.
    #[serde(default)]
    pub stores_differing: Vec<String>,
    /// The state of the node's autopilot, or null if it is off.
    #[serde(default)]
    pub autopilot: Option<AutopilotReport>,
    /// The time since the node's main loop produced this status. It is close to zero unless that
    /// loop is stalled.
    #[serde(default)]
    pub age_seconds: f64,
    /// The time since the node's process started.
    pub uptime_seconds: f64,
    /// The node's software version.
    pub version: String,
    /// The cluster version, which determines the features that nodes may use. It is null if this
    /// node stores no data.
    #[serde(default)]
    pub cluster_version: Option<u16>,
    /// The oldest and the newest cluster version that the node's software supports.
    #[serde(default)]
    pub cluster_versions: (u16, u16),
    /// Who may use this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessReport>,
    /// The last backup that this node sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<LastBackupReport>,
    /// The peer through which this node reaches the leader, if it cannot do so directly.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay: Option<String>,
    /// How many more nodes can fail, if this node knows the members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub margin: Option<MarginReport>,
    /// Why leadership was transferred to the current leader, if it was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: Option<PlacementReport>,
    /// The statistics of the history, watches and leases, if this node stores data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coordination: Option<CoordinationReport>,
    /// Why this node's acceptor waits to check its log with the others: `boot` or `copy`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vote_wait: Option<VoteWait>,
    /// The first slot at which this node's history differs from another node's, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub differing_history_slot: Option<u64>,
}

/// A status that is at least this old is shown with its age. A working node refreshes its status
/// more often than this, even in a huge cluster.
const STALE_SECONDS: f64 = 1.0;

impl StatusReport {
    /// Formats the report as human-readable text.
    pub fn to_table(&self) -> String {
        let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
        let quorum = &self.quorum;
        let mut rows = vec![
            ("cluster", format!("{} (id {})", self.cluster, or_dash(&self.cluster_id))),
            ("node", format!("{} (id {}), {}", self.node, self.id.0, roles(&self.roles))),
            ("state", self.state.clone()),
            ("leader", self.leader.clone().unwrap_or_else(|| "none known".to_owned())),
            (
                "ballot",
                format!(
                    "{} (attempt {} of proposer {})",
                    self.ballot.number.0, self.ballot.counter, self.ballot.proposer
                ),
            ),
            (
                "slots",
                format!(
                    "chosen {}, applied {}, {}",
                    self.chosen_slot,
                    self.applied_slot,
                    self.revision.map_or("no store here".to_owned(), |r| format!("revision {r}"))
                ),
            ),
            (
                "quorum",
                format!(
                    "{} of {} acceptors reachable; phase 1 needs {}, phase 2 needs {}",
                    quorum.reachable, quorum.acceptors, quorum.phase1, quorum.phase2
                ),
            ),
        ];
        rows.extend(self.optional_rows());
        let uptime = short_duration(self.uptime_seconds);
        rows.push(("uptime", format!("{uptime}, version {}", self.version)));
        rows.extend(self.autopilot.as_ref().map(AutopilotReport::row));

        let mut text = String::new();
        for (name, value) in self.health_rows().into_iter().chain(rows) {
            let value = harmless(&value).replace('\n', "\n         ");
            text.push_str(&format!("{name:<9}{value}\n"));
        }
        text.push('\n');
        text.push_str(&members_table(&self.members));
        text
    }

    /// Returns the first rows of the table: the health, and what is wrong.
    fn health_rows(&self) -> Vec<(&'static str, String)> {
        let mut rows = vec![("health", self.health.clone())];
        if !self.why.is_empty() {
            rows.push(("why", self.why.clone()));
        }
        if !self.next.is_empty() {
            rows.push(("next", self.next.clone()));
        }
        rows.extend(self.quorum.unreachable_members.iter().map(|it| ("missing", missing(it))));
        for stall in &self.stalled {
            let StallReport { name, for_seconds, what } = stall;
            rows.push(("stalled", format!("{name} for {}: {what}", short_duration(*for_seconds))));
        }
        rows.extend(self.age_row());
        if let Some(HttpReport { address, problem: Some(problem) }) = &self.http {
            rows.push(("http", format!("not served on {address}: {problem}")));
        }
        rows
    }

    fn optional_rows(&self) -> Vec<(&'static str, String)> {
        let bundle_and_certificates = self.bundle.as_ref().zip(self.certificates.as_ref());
        let more = [
            bundle_and_certificates
                .map(|(bundle, certificates)| ("certs", credentials(bundle, certificates))),
            self.snapshot.as_ref().map(|snapshot| ("snapshot", self.snapshot_row(snapshot))),
            self.store.map(|store| ("store", store.to_text())),
        ];
        let mut rows: Vec<_> = more.into_iter().flatten().collect();
        rows.extend(self.coordination.iter().flat_map(CoordinationReport::rows));
        rows.extend(self.last_backup.map(|backup| ("backup", backup.to_string())));
        rows.extend(self.placement.as_ref().map(|placement| ("placed", placement.to_string())));
        rows.extend(self.relay.clone().map(|name| ("relay", name)));
        rows.extend(self.margin.as_ref().and_then(MarginReport::row));
        rows
    }

    fn age_row(&self) -> Option<(&'static str, String)> {
        let age = short_duration(self.age_seconds);
        let text = format!("{age} ago: the node's thread has reported nothing since");
        (self.age_seconds >= STALE_SECONDS).then_some(("as of", text))
    }

    fn snapshot_row(&self, snapshot: &SnapshotReport) -> String {
        format!("{}; the log begins at slot {}", snapshot.to_text(), self.log_first_slot)
    }
}

impl AutopilotReport {
    fn row(&self) -> (&'static str, String) {
        let last = self.last_change.iter().zip(self.last_change_seconds);
        let last: String =
            last.map(|(what, ago)| format!("\n{} ago: {what}", short_duration(ago))).collect();
        ("autopilot", format!(" {}: {}{last}", self.mode, self.decision))
    }
}

fn missing(member: &UnreachableMember) -> String {
    let since = member.since_seconds.map_or("never reached".to_owned(), |seconds| {
        format!("silent for {}", short_duration(seconds))
    });
    let error = member.error.as_ref().map_or(String::new(), |e| format!(": {}", one_line(e)));
    format!("{} {since}{error}", member.name)
}

fn credentials(bundle: &BundleReport, certificates: &CertificatesReport) -> String {
    let BundleReport { epoch, revocations, .. } = bundle;
    let revocations = match revocations {
        0 => "nothing revoked".to_owned(),
        1 => "1 revocation".to_owned(),
        many => format!("{many} revocations"),
    };
    let left = certificates.host.remaining_seconds.min(certificates.peer.remaining_seconds);
    let time = short_duration(left.unsigned_abs() as f64);
    let end = if left > 0 { format!("expire in {time}") } else { format!("expired {time} ago") };
    format!("trust bundle {epoch}, {revocations}; this node's certificates {end}")
}

pub(crate) fn roles(roles: &[String]) -> String {
    if roles.is_empty() { "client".to_owned() } else { roles.join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::internal::status::sample;

    #[test]
    fn the_table_is_readable() {
        let expected = "\
health   degraded
why      node3 cannot be reached
next     start node3
missing  node3 silent for 1m13s: connection refused
cluster  local (id 00000000000000000000000000abcdef)
node     node1 (id 1), proposer,acceptor,learner
state    leader
leader   node1
ballot   301 (attempt 3 of proposer 1)
slots    chosen 121, applied 120, revision 57
quorum   2 of 3 acceptors reachable; phase 1 needs 2, phase 2 needs 2
uptime   1h02m, version 0.1.0

NAME   ID  ROLES                      ADDRESS         STATE  RTT    CHOSEN  HEARD
node1  1   proposer,acceptor,learner  127.0.0.1:7101  up     -      121     20.0ms ago
node2  2   proposer,acceptor,learner  127.0.0.1:7102  up     180us  121     20.0ms ago
node3  3   proposer,acceptor,learner  127.0.0.1:7103  down   -      121     1m13s ago
";
        assert_eq!(sample().to_table(), expected);
    }

    #[test]
    fn a_snapshot_is_shown_with_its_age_and_size() {
        let snapshot = Some(SnapshotReport { slot: 90, age_seconds: 300.0, bytes: Some(3 << 19) });
        let store = Some(StoreReport { bytes: 3 << 19, bytes_max: 160 << 20 });
        let report = StatusReport { snapshot, log_first_slot: 91, store, ..sample() };
        let row = "\nsnapshot slot 90, 5m00s old, 1.5 MiB; the log begins at slot 91\n\
                   store    1.5 MiB of at most 160.0 MiB\nuptime ";
        assert!(report.to_table().contains(row), "{}", report.to_table());
    }

    #[test]
    fn keys_are_shown_except_for_older_nodes() {
        let mut report = sample();
        let life = |serial, remaining_seconds| CertificateReport {
            serial: JsonId(serial),
            remaining_seconds,
        };
        report.bundle =
            Some(BundleReport { epoch: 3, revocations: 1, problem: None, in_log: Some(3) });
        report.certificates =
            Some(CertificatesReport { host: life(7, 7_000_000), peer: life(8, 90_000) });
        let table = report.to_table();
        let shown = "certs    trust bundle 3, 1 revocation; this node's certificates expire in \
                     1d01h\nuptime ";
        assert!(table.contains(shown), "{table}");
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["bundle"]["epoch"], 3);
        assert_eq!(json["certificates"]["peer"]["serial"], "8");
        let mut older = json;
        older.as_object_mut().unwrap().retain(|field, _| field != "bundle");
        assert!(serde_json::from_value::<StatusReport>(older).unwrap().bundle.is_none());
        report.certificates = Some(CertificatesReport { host: life(7, -60), peer: life(8, 9) });
        assert!(report.to_table().contains("expired 1m00s ago"), "{}", report.to_table());
    }

    #[test]
    fn stalled_loops_and_the_age_of_an_old_status_are_shown() {
        let mut report = sample();
        assert!(serde_json::to_string(&report).unwrap().contains("\"stalled\":[],"));
        let what = "taking in a peer's message".to_owned();
        report.stalled.push(StallReport { name: "node".into(), for_seconds: 12.5, what });
        report.age_seconds = 12.5;
        let json = serde_json::to_value(&report).unwrap();
        let expected = serde_json::json!([
            {"loop": "node", "for_seconds": 12.5, "what": "taking in a peer's message"}
        ]);
        assert_eq!(json["stalled"], expected);
        let shown = "stalled  node for 12.5s: taking in a peer's message\n\
                     as of    12.5s ago: the node's thread has reported nothing since\ncluster ";
        assert!(report.to_table().contains(shown), "{}", report.to_table());
        let mut older = json;
        older.as_object_mut().unwrap().retain(|field, _| field != "stalled");
        assert!(serde_json::from_value::<StatusReport>(older).unwrap().stalled.is_empty());
    }

    #[test]
    fn json_round_trips_and_ids_are_text() {
        let mut report = sample();
        report.id = JsonId(u64::MAX);
        let json = serde_json::to_string(&report).unwrap();
        assert!(json.contains("\"id\":\"18446744073709551615\""), "{json}");
        assert!(json.contains("\"id\":\"2\","), "{json}");
        assert!(json.contains("\"number\":\"301\""), "{json}");
        assert_eq!(serde_json::from_str::<StatusReport>(&json).unwrap(), report);
    }
}
