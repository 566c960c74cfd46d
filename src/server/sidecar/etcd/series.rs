//! Exports metrics under etcd's names, so that common alert rules for etcd keep working. A metric
//! is omitted if it has no equivalent in this system, or if its value is currently unknown.

use crate::etcd::methods::Method;
use crate::etcd::status::Status;
use crate::sidecar::cluster::{Cluster, query_json};
use crate::telemetry::process::resident_bytes;
use serde_json::Value;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, OnceCell};

/// The interval and the timeout for polling a node's status. Polling starts at the first scrape.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The names of the gRPC status codes, indexed by code.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

#[derive(Default)]
pub(super) struct EtcdMetrics {
    /// The number of completed calls, indexed by method and status code.
    handled: [[AtomicU64; CODES.len()]; Method::ALL.len()],
    failed_writes: AtomicU64,
    seen: Mutex<Seen>,
    /// Set once the first scrape has fetched a node's status.
    first_poll: OnceCell<()>,
    /// Starts the periodic polling in `follow`.
    scraped: Notify,
}

#[derive(Default)]
struct Seen {
    /// The most recently seen leader and its ballot (the equivalent of a Raft term). The next
    /// field, `leaders`, counts the changes of this pair.
    leadership: Option<[Value; 2]>,
    leaders: u64,
    /// The size of the store and its limit, in bytes.
    store: Option<(u64, u64)>,
}

/// Tracks a write in progress. If this guard is dropped before the outcome is known, for example
/// because the client cancelled the call, the write is counted as failed.
pub(super) struct Write<'a> {
    series: &'a EtcdMetrics,
    pub(super) has_outcome: bool,
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        if !self.has_outcome {
            self.series.failed_writes.fetch_add(1, Relaxed);
        }
    }
}

fn store_in(status: &Value) -> Option<(u64, u64)> {
    status["store"]["bytes"].as_u64().zip(status["store"]["bytes_max"].as_u64())
}

/// Returns the `status` of the connected node if that node stores data, and otherwise the statuses
/// of its peers.
pub(super) async fn storing_nodes(cluster: &Cluster, status: &Value) -> Vec<Value> {
    if store_in(status).is_some() || status.is_null() {
        return vec![status.clone()];
    }
    let view = query(cluster, "paxos top --json").await;
    view["peers"].as_array().into_iter().flatten().map(|peer| peer["status"].clone()).collect()
}

/// Returns the size of the store and its limit, given the `status` of the connected node.
pub(super) async fn store_size(cluster: &Cluster, status: &Value) -> Option<(u64, u64)> {
    let statuses = storing_nodes(cluster, status).await;
    statuses.iter().filter_map(store_in).min_by_key(|(_, limit)| *limit)
}

fn family(name: &str, help: &str) -> String {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n")
}

impl EtcdMetrics {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn count_call(&self, method: Method, status: &Status) {
        if let Some(count) = self.handled[method as usize].get(usize::from(status.code)) {
            count.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn begin_write(&self) -> Write<'_> {
        Write { series: self, has_outcome: false }
    }

    /// Waits for the first scrape, and then refreshes the metrics periodically.
    pub(super) async fn follow(&self, cluster: &Cluster) {
        self.scraped.notified().await;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.refresh(cluster).await;
        }
    }

    async fn refresh(&self, cluster: &Cluster) {
        let status = query(cluster, "paxos status --json").await;
        let store = store_size(cluster, &status).await;
        let mut seen = self.seen();
        let leadership = Some(["leader", "ballot"].map(|it| status[it].clone()));
        seen.store = store;
        if status["leader"].is_string() && seen.leadership != leadership {
            seen.leadership = leadership;
            seen.leaders += 1;
        }
    }

    /// Renders the metrics in the Prometheus text format.
    pub(super) async fn render(&self, cluster: &Cluster, serves: bool) -> String {
        self.first_poll.get_or_init(|| self.refresh(cluster)).await;
        self.scraped.notify_one();
        let Seen { leaders, store, .. } = *self.seen();
        let (bytes, limit) = store.unzip();
        let failed = self.failed_writes.load(Relaxed);
        let resident = resident_bytes().map(i64::cast_unsigned);
        let mut page = String::new();
        for (name, help, value) in [
            ("etcd_server_has_leader", "1 if this sidecar reaches a quorum", Some(serves.into())),
            ("etcd_server_leader_changes_seen_total", "number of leaders seen", Some(leaders)),
            ("etcd_server_proposals_failed_total", "writes with unknown outcome", Some(failed)),
            ("etcd_mvcc_db_total_size_in_bytes", "memory used by the store", bytes),
            ("etcd_server_quota_backend_bytes", "memory limit of the store", limit),
            ("process_resident_memory_bytes", "resident memory of this sidecar", resident),
        ] {
            page.extend(value.map(|value| format!("{}{name} {value}\n", family(name, help))));
        }
        page + &family("grpc_server_handled_total", "completed gRPC calls") + &self.calls()
    }

    fn calls(&self) -> String {
        let mut lines = String::new();
        for (method, counts) in Method::ALL.iter().zip(&self.handled) {
            let (service, name) = method.grpc_path()[1..].split_once('/').unwrap_or_default();
            let kind = match method {
                Method::Watch | Method::KeepAlive => "bidi_stream",
                _ if method.is_stream() => "server_stream",
                _ => "unary",
            };
            let labels =
                format!("grpc_method={name:?},grpc_service={service:?},grpc_type={kind:?}");
            for (code, count) in CODES.iter().zip(counts.iter().map(|it| it.load(Relaxed))) {
                lines +=
                    &format!("grpc_server_handled_total{{grpc_code={code:?},{labels}}} {count}\n");
            }
        }
        lines
    }
}

/// Runs a command on a node and returns its JSON output, or `Null` if the command fails.
async fn query(cluster: &Cluster, line: &str) -> Value {
    let reply = query_json(&cluster.client(), line.as_bytes(), POLL_INTERVAL).await;
    reply.map(|reply| reply.json).unwrap_or_default()
}
