//! Clients that write continuously through several nodes, and a check of the responses they got.
//!
//! Every write uses a unique key, so the key's version shows how often the write was applied. Half
//! of the writes carry a request ID and are retried on another node after a failure. The other half
//! are sent only once, which tests the outcomes "not applied" and "unknown". Writers send at a
//! fixed interval without waiting for responses, so a pause is measured to within that interval,
//! and writes during the pause are counted.

use crate::{Cluster, WAIT_TIMEOUT};
use bytes::Bytes;
use paxos_ssh_client::cluster::Cluster as Client;
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::ssh_config::{Node, SshConfig};
use paxos_ssh_core::store::request::{Request, Response, Scan};
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Code;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

/// The default interval between a writer's writes.
pub const INTERVAL: Duration = Duration::from_millis(5);

/// The most writes in flight per writer, enough for a pause of several seconds.
const IN_FLIGHT_MAX: usize = 1000;

/// The timeout of a write, which is longer than any leader change.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The prefix of all keys that the writers use.
pub const PREFIX: &str = "w/";

/// The number of keys per page when the keys are read back.
const PAGE_KEYS: u64 = 1000;

/// The outcome that was reported for a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The write was applied at this revision.
    Applied(u64),
    /// The write may have been applied.
    Unknown,
    /// The write was certainly not applied.
    NotApplied,
    /// A response or error that a correct cluster never returns for this write.
    Unexpected(String),
}

/// One write.
#[derive(Debug, Clone)]
pub struct Write {
    /// The key, which no other write uses.
    pub key: String,
    /// When the client sent the write.
    pub begun: Instant,
    /// When the client received the outcome.
    pub ended: Instant,
    /// The outcome that the client received.
    pub outcome: Outcome,
}

/// A set of running writers.
pub struct Workload {
    runtime: Arc<Runtime>,
    history: Arc<Mutex<Vec<Write>>>,
    stop: Arc<AtomicBool>,
    writers: Vec<JoinHandle<()>>,
    clients: Vec<Arc<Client<Node>>>,
}

/// Creates a client for these nodes that starts with the node at index `first`.
pub fn client(config: &Path, nodes: &[&str], first: usize) -> Client<Node> {
    let config = SshConfig::load(config).expect("ssh_config is valid");
    let order = (0..nodes.len()).map(|offset| nodes[(first + offset) % nodes.len()]);
    let node = |name| config.node(name, None).expect("ssh_config lists the node");
    Client::new(order.map(node).collect())
}

impl Workload {
    /// Starts a writer at each node.
    pub fn start(cluster: &Cluster) -> Workload {
        Workload::start_at(cluster, &cluster.nodes)
    }

    /// Starts a writer on each of these nodes. A writer fails over to the others if its node is
    /// down.
    pub fn start_at(cluster: &Cluster, nodes: &[&'static str]) -> Workload {
        Workload::start_every(INTERVAL, cluster, nodes)
    }

    /// Like `start_at`, with a custom interval between writes.
    pub fn start_every(interval: Duration, cluster: &Cluster, nodes: &[&'static str]) -> Workload {
        Workload::start_with((interval, TIMEOUT), cluster, nodes)
    }

    /// Like `start_every`, with a custom timeout.
    pub fn start_with(
        (interval, timeout): (Duration, Duration),
        cluster: &Cluster,
        nodes: &[&'static str],
    ) -> Workload {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let runtime = Arc::new(runtime.expect("the runtime starts"));
        let history = Arc::new(Mutex::new(Vec::new()));
        let stop = Arc::new(AtomicBool::new(false));
        let clients = (0..nodes.len()).map(|at| Arc::new(client(&cluster.ssh_config(), nodes, at)));
        let clients = Vec::from_iter(clients);
        let writers = nodes.iter().zip(clients.clone()).map(|(name, client)| {
            let writer = Writer { name, interval, timeout, client, history: Arc::clone(&history) };
            runtime.spawn(writer.run(Arc::clone(&stop)))
        });
        let writers = writers.collect();
        Workload { runtime, history, stop, writers, clients }
    }

    /// Returns how many writes were hedged: also sent to another node, because they were slow.
    pub fn hedges(&self) -> u64 {
        self.clients.iter().map(|client| client.hedges()).sum()
    }

    /// Returns the writes that have completed so far.
    pub fn ended(&self) -> Vec<Write> {
        self.history.lock().expect("no writer panics").clone()
    }

    /// Waits until a write that began after `since` is acknowledged. Returns the time from `since`
    /// to that acknowledgement.
    #[track_caller]
    pub fn next_acknowledged(&self, since: Instant) -> Duration {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let history = self.history.lock().expect("no writer panics");
            let acknowledged = history
                .iter()
                .rev()
                .take_while(|write| write.ended >= since)
                .filter(|write| {
                    write.begun >= since && matches!(write.outcome, Outcome::Applied(_))
                })
                .map(|write| write.ended)
                .min();
            drop(history);
            if let Some(at) = acknowledged {
                return at - since;
            }
            assert!(Instant::now() < deadline, "no write was acknowledged for {WAIT_TIMEOUT:?}");
            crate::pause();
        }
    }

    /// Returns the longest gap between acknowledgements that overlaps the given period.
    pub fn longest_gap(&self, from: Instant, to: Instant) -> Duration {
        let acknowledged = |write: &Write| matches!(write.outcome, Outcome::Applied(_));
        let mut times: Vec<Instant> =
            self.ended().iter().filter(|w| acknowledged(w)).map(|w| w.ended).collect();
        times.sort();
        let pairs = times.windows(2).filter(|pair| pair[1] >= from && pair[0] <= to);
        pairs.map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// Stops the writers, waits for the writes in flight, and returns the history.
    pub fn finish(self) -> Vec<Write> {
        self.stop.store(true, Ordering::Relaxed);
        for writer in self.writers {
            self.runtime.block_on(writer).expect("no writer panics");
        }
        self.history.lock().expect("no writer panics").clone()
    }
}

/// Sends writes at a fixed interval, and records their outcomes in the shared history.
struct Writer {
    name: &'static str,
    interval: Duration,
    timeout: Duration,
    client: Arc<Client<Node>>,
    history: Arc<Mutex<Vec<Write>>>,
}

impl Writer {
    async fn run(self, stop: Arc<AtomicBool>) {
        let in_flight = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
        let mut ticks = tokio::time::interval(self.interval);
        for number in 0_u64.. {
            ticks.tick().await;
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let Ok(permit) = Arc::clone(&in_flight).try_acquire_owned() else { continue };
            let key = format!("{PREFIX}{}/{number:08}", self.name);
            let request_id = (number % 2 == 0).then(|| key.clone());
            let (client, history) = (Arc::clone(&self.client), Arc::clone(&self.history));
            tokio::spawn(async move {
                let write = write(&client, key, request_id, self.timeout).await;
                history.lock().expect("no writer panics").push(write);
                drop(permit);
            });
        }
        // Wait for the writes in flight, each of which holds a permit.
        let all = u32::try_from(IN_FLIGHT_MAX).expect("the limit fits in u32");
        let _permits = in_flight.acquire_many(all).await;
    }
}

async fn write(
    client: &Client<Node>,
    key: String,
    request_id: Option<String>,
    timeout: Duration,
) -> Write {
    let begun = Instant::now();
    let put = ClientRequest::put(Bytes::from(key.clone()), value_of(&key)).with_id(request_id);
    let outcome = match client.submit(put, timeout).await {
        Ok(Response::Written { revision }) => Outcome::Applied(revision),
        Ok(other) => Outcome::Unexpected(format!("{other:?}")),
        Err(failure) => match failure.code {
            Code::UnknownOutcome => Outcome::Unknown,
            Code::NoQuorum | Code::Busy => Outcome::NotApplied,
            _ => Outcome::Unexpected(failure.to_text()),
        },
    };
    Write { key, begun, ended: Instant::now(), outcome }
}

/// Returns the value that writers put in this key.
pub fn value_of(key: &str) -> Bytes {
    Bytes::from(format!("the value of {key}"))
}

/// What the store holds for a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// The value.
    pub value: Option<Bytes>,
    /// The revision of the last write.
    pub revision: u64,
    /// How many writes were applied.
    pub version: u64,
}

/// Reads all of the workload's keys from a node, once the node has caught up.
pub fn stored(cluster: &Cluster, node: &str) -> BTreeMap<String, Stored> {
    stored_under(PREFIX, cluster, node)
}

/// Reads all keys with this prefix from a node, once the node has caught up.
pub fn stored_under(
    prefix: &'static str,
    cluster: &Cluster,
    node: &str,
) -> BTreeMap<String, Stored> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("the runtime starts");
    let config = SshConfig::load(&cluster.ssh_config()).expect("ssh_config is valid");
    let client = Client::new(vec![config.node(node, None).expect("ssh_config lists the node")]);
    let mut all = BTreeMap::new();
    let mut after = None;
    loop {
        let scan = Scan {
            prefix: Bytes::from_static(prefix.as_bytes()),
            after: after.take(),
            limit: Some(PAGE_KEYS),
            ..Scan::default()
        };
        let list = Request::List(scan).into();
        let page = match runtime.block_on(client.submit(list, WAIT_TIMEOUT)) {
            Ok(Response::Listed(page)) => page,
            other => panic!("{node} failed to list its keys: {other:?}"),
        };
        after = page.items.last().map(|record| record.key.clone());
        for record in page.items {
            let key = String::from_utf8(record.key.to_vec()).expect("the keys are UTF-8");
            let (value, revision, version) = (record.value, record.revision, record.version);
            all.insert(key, Stored { value, revision, version });
        }
        if !page.more {
            return all;
        }
    }
}

/// Returns the contradictions between the reported outcomes and the stored data.
pub fn contradictions(history: &[Write], stored: &BTreeMap<String, Stored>) -> Vec<String> {
    let mut contradictions = Vec::new();
    let outcomes: BTreeMap<&str, &Outcome> =
        history.iter().map(|w| (w.key.as_str(), &w.outcome)).collect();
    for (key, entry) in stored {
        if !outcomes.contains_key(key.as_str()) {
            contradictions.push(format!("{key} is stored, but no client wrote it"));
        }
        if entry.version != 1 {
            contradictions.push(format!("{key} was applied {} times", entry.version));
        }
        if entry.value.as_ref() != Some(&value_of(key)) {
            contradictions.push(format!("{key} holds {:?}", entry.value));
        }
    }
    for (key, outcome) in outcomes {
        match (outcome, stored.get(key)) {
            (Outcome::Applied(revision), Some(entry)) if entry.revision == *revision => {}
            (Outcome::NotApplied, None) | (Outcome::Unknown, _) => {}
            (outcome, entry) => {
                contradictions.push(format!("{key}: reported {outcome:?}, stored {entry:?}"))
            }
        }
    }
    contradictions
}

/// Asserts that the reported outcomes match the data on every node.
#[track_caller]
pub fn check(cluster: &Cluster, history: &[Write]) {
    for node in &cluster.nodes {
        let contradictions = contradictions(history, &stored(cluster, node));
        let first: Vec<&String> = contradictions.iter().take(10).collect();
        assert!(
            contradictions.is_empty(),
            "{} contradictions in {} writes at {node}: {first:#?}",
            contradictions.len(),
            history.len()
        );
    }
}

/// Counts the writes by outcome: (applied, unknown, not applied).
pub fn count(history: &[Write]) -> (usize, usize, usize) {
    let count_if =
        |wanted: fn(&Outcome) -> bool| history.iter().filter(|w| wanted(&w.outcome)).count();
    let applied = count_if(|outcome| matches!(outcome, Outcome::Applied(_)));
    (
        applied,
        count_if(|outcome| *outcome == Outcome::Unknown),
        count_if(|outcome| *outcome == Outcome::NotApplied),
    )
}
