//! `paxos-ctl bench`: measures a cluster's throughput and latency.
//!
//! Requests use the ordinary client library. Each client has its own connection and fails over if
//! its node goes down. [`loops`] generates the load, [`latencies`] records the latencies, and
//! [`report`] formats the result.
//!
//! Each benchmark run writes under its own key prefix, and deletes its keys at the end, even after
//! Ctrl-C. If the process is killed, its keys remain until `clean_up` deletes them. Later runs
//! leave such keys alone, because they might belong to a benchmark that is still running.

pub mod latencies;
pub mod loops;
pub mod report;

use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::observe::client::Contact;
use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use loops::{Client, Kind, Load, Measured, closed_loop, open_loop};
use paxos_ssh_client::cluster::Cluster as ClusterClient;
use paxos_ssh_client::ssh_config::Node;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::command::show::answer::Page;
use paxos_ssh_interface::command::words::request::{Consistency, TIMEOUT_DEFAULT};
use paxos_ssh_interface::wire::client_request::{
    At, Attach, Condition, Detail, Request, Response, Scan,
};
use paxos_ssh_interface::wire::error::{Code, Failure};
use report::{BenchReport, LeftKeys};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

/// The key prefix for benchmarks. Each run appends a random ID to form its own prefix.
pub const PREFIX: &str = "_bench/";

/// Maximum concurrent logins. By default, a bastion's sshd starts rejecting connections when ten
/// logins are pending.
const LOGINS_AT_ONCE: usize = 8;

/// How long requests are sent before the measurement starts, so that connections and batching can
/// reach a steady state.
const WARM_UP: Duration = Duration::from_millis(500);

/// Maximum concurrent writes during setup and cleanup.
const WRITES_AT_ONCE: usize = 256;

/// The maximum total size of the values in flight while the keys are first written. It is a quarter
/// of what a node is willing to queue.
const BYTES_AT_ONCE: usize = 16 << 20;

/// Page size for listing keys.
const LISTED_AT_ONCE: u64 = 10_000;

/// Maximum cleanup passes. A pass is repeated if a delete has an unknown outcome, for example after
/// a leader change.
const CLEANINGS_MAX: usize = 3;

/// What to measure.
#[derive(Debug, Clone)]
pub struct BenchOptions {
    /// How many clients there are; at least one.
    pub clients: usize,
    /// The percentage of requests that are puts; the others are gets.
    pub puts_percent: u8,
    /// Target requests per second. If `None`, each client sends its next request as soon as it gets
    /// a response.
    pub rate: Option<u32>,
    /// The duration of the measurement.
    pub length: Duration,
    /// Bytes of each value.
    pub value_bytes: usize,
    /// The number of distinct keys; at least one.
    pub keys: u64,
}

/// A benchmark client, connected to the first reachable node in its list.
#[derive(Clone)]
struct BenchClient {
    cluster: Arc<ClusterClient<Node>>,
    prefix: Arc<str>,
    value: Bytes,
}

impl BenchClient {
    async fn call(&self, request: Request) -> Result<Response, Failure> {
        self.cluster.send(&request.into(), TIMEOUT_DEFAULT).await
    }

    /// Deletes a key. Succeeds if the key is already gone.
    async fn delete(&self, key: Bytes) -> Result<(), Failure> {
        match self.call(Request::Delete { key, condition: Condition::Always }).await {
            Err(failure) if failure.code != Code::NotFound => Err(failure),
            _ => Ok(()),
        }
    }

    /// Lists the next page of keys, starting after `after`.
    async fn list(&self, after: Option<Bytes>) -> Result<Page, Failure> {
        let prefix = Bytes::copy_from_slice(self.prefix.as_bytes());
        let call = Request::List(Scan::new(prefix, after, Some(LISTED_AT_ONCE), Detail::Keys));
        match self.call(call).await? {
            Response::Listed(page) => Ok(page),
            other => {
                let message = format!("unexpected response to a list request: {other:?}");
                let hint = "use a paxos-ctl of the same version as the nodes";
                Err(Failure::new(Code::Internal, message, hint))
            }
        }
    }
}

impl Client for BenchClient {
    async fn request(&mut self, kind: Kind, key: u64) -> Result<(), Failure> {
        let key = Bytes::from(format!("{}{key:08}", self.prefix));
        let call = match kind {
            Kind::Put => Request::Put {
                key,
                value: self.value.clone(),
                condition: Condition::Always,
                lease: Attach::None,
            },
            Kind::Get => {
                Request::Get { key, consistency: Consistency::Linearizable, at: At::Newest }
            }
        };
        self.call(call).await.map(drop)
    }
}

/// Benchmarks the cluster through the named nodes, or all nodes if `names` is empty. If
/// `is_stopped` returns true, stops early and reports the partial results.
///
/// # Errors
/// Fails if a client cannot connect, the keys cannot be written, or no request succeeds.
pub fn run(
    cluster: &Cluster,
    names: &[String],
    options: &BenchOptions,
    is_stopped: fn() -> bool,
    on_step: StepCallback<'_>,
) -> Result<BenchReport, Failure> {
    let prefix = format!("{PREFIX}{:08x}/", rand::random::<u32>());
    let runtime = runtime()?;
    let nodes = nodes(cluster, names)?;
    on_step(&format!("connect {} clients", options.clients))?;
    let connected = connect(&nodes, &prefix, options.clients, options.value_bytes);
    let clients = runtime.block_on(connected)?;

    on_step(&format!("write {} keys under {prefix}", options.keys))?;
    let written = runtime.block_on(write_keys(&clients, options, is_stopped));
    let measured = written.and_then(|()| {
        on_step(&format!("send requests for {:.1} s", options.length.as_secs_f64()))?;
        let measured = runtime.block_on(measure(clients.clone(), options, is_stopped));
        must_have_successes(measured, options)
    });

    // Printing progress with `on_step` returns an error once the user has pressed Ctrl-C. Ignore
    // the error, because the keys must still be deleted.
    let _ = on_step("delete the keys");
    let left =
        runtime.block_on(delete_keys(&clients)).err().map(|why| LeftKeys::new(&prefix, &why));
    match (measured, left) {
        (Ok(measured), left) => {
            let nodes = nodes.into_iter().map(|node| node.name).collect();
            Ok(BenchReport::new(&cluster.topology.cluster, nodes, options, &measured, left))
        }
        (Err(failure), None) => Err(failure),
        (Err(failure), Some(left)) => {
            let message = format!("{}; {}", failure.message, left.message());
            let hint = format!("{}; {}", failure.hint, left.hint);
            Err(failure.with_message(message).with_hint(hint))
        }
    }
}

/// Deletes the keys of all benchmark runs, including runs in progress. Returns the number of
/// deleted keys.
///
/// # Errors
/// Fails if the cluster is unreachable or a delete fails.
pub fn clean_up(
    cluster: &Cluster,
    names: &[String],
    on_step: StepCallback<'_>,
) -> Result<u64, Failure> {
    let runtime = runtime()?;
    let nodes = nodes(cluster, names)?;
    on_step(&format!("delete all keys under {PREFIX}"))?;
    let clients = runtime.block_on(connect(&nodes, PREFIX, 1, 0))?;
    runtime.block_on(delete_keys(&clients))
}

/// Builds a runtime with one thread per CPU, because a single thread would be the bottleneck.
fn runtime() -> Result<Runtime, Failure> {
    Builder::new_multi_thread().enable_all().build().map_err(|error| {
        let message = format!("cannot start threads for the clients: {error}");
        Failure::new(Code::Internal, message, "check the limits on open files and threads")
    })
}

/// Returns the operator's connection settings for the named nodes, or for all nodes if `names` is
/// empty.
fn nodes(cluster: &Cluster, names: &[String]) -> Result<Vec<Node>, Failure> {
    let named = cluster.named_nodes(names)?;
    let operator = cluster.node_client()?;
    Ok(named.into_iter().map(|node| operator.node(&Contact::of(node))).collect())
}

/// Connects the clients, distributing them round-robin across the nodes.
async fn connect(
    nodes: &[Node],
    prefix: &str,
    clients: usize,
    value_bytes: usize,
) -> Result<Vec<BenchClient>, Failure> {
    let prefix = Arc::from(prefix);
    let value = Bytes::from(vec![b'v'; value_bytes]);
    let client = |number: usize| {
        let mut rotated = nodes.to_vec();
        rotated.rotate_left(number % nodes.len());
        let cluster = Arc::new(ClusterClient::new(rotated));
        let mut client = BenchClient { cluster, prefix: Arc::clone(&prefix), value: value.clone() };
        async move {
            // Send one read to open and test the connection. No key has been written yet, so
            // `NotFound` is the expected response.
            match client.request(Kind::Get, 0).await {
                Err(failure) if failure.code != Code::NotFound => Err(failure),
                _ => Ok(client),
            }
        }
    };
    stream::iter((0..clients).map(client)).buffered(LOGINS_AT_ONCE).try_collect().await
}

/// Writes each key once, so that the benchmark's reads do not fail with `NotFound`.
async fn write_keys(
    clients: &[BenchClient],
    options: &BenchOptions,
    is_stopped: fn() -> bool,
) -> Result<(), Failure> {
    let at_once = (BYTES_AT_ONCE / options.value_bytes.max(1)).clamp(1, WRITES_AT_ONCE);
    let keys = (0..options.keys).take_while(|_| !is_stopped()).zip(clients.iter().cycle());
    let write = |(key, client): (u64, &BenchClient)| {
        let mut client = client.clone();
        async move { client.request(Kind::Put, key).await }
    };
    stream::iter(keys.map(write)).buffer_unordered(at_once).try_collect().await
}

async fn measure(
    clients: Vec<BenchClient>,
    options: &BenchOptions,
    is_stopped: fn() -> bool,
) -> Measured {
    let BenchOptions { puts_percent, keys, length, .. } = *options;
    let load = Load { puts_percent, keys, from: Instant::now() + WARM_UP, length, is_stopped };
    match options.rate {
        Some(rate) => open_loop(clients, rate, load).await,
        None => closed_loop(clients, load).await,
    }
}

/// Fails with the most frequent error if no request succeeded.
fn must_have_successes(measured: Measured, options: &BenchOptions) -> Result<Measured, Failure> {
    let kinds = [&measured.puts, &measured.gets];
    if kinds.iter().any(|counted| counted.latencies.count() > 0) {
        return Ok(measured);
    }
    let failures = kinds.into_iter().flat_map(|counted| counted.failures.values());
    Err(match failures.max_by_key(|(count, _)| *count) {
        Some((count, failure)) => {
            let message = format!("no request succeeded; {count} failed: {}", failure.message);
            failure.clone().with_message(message)
        }
        None if measured.took < options.length => {
            let message = "interrupted before any request was measured";
            Failure::new(Code::Interrupted, message, "run the same command again")
        }
        None => {
            let message = format!("no request was scheduled within {}", rounded(options.length));
            Failure::usage(message, "use a higher --rate or a longer --duration")
        }
    })
}

/// Deletes all keys under the clients' prefix and returns their number.
async fn delete_keys(clients: &[BenchClient]) -> Result<u64, Failure> {
    let mut deleted = 0;
    for _cleaning in 1..CLEANINGS_MAX {
        match delete_once(clients, &mut deleted).await {
            Err(failure) if failure.code == Code::UnknownOutcome => {}
            done => return done.map(|()| deleted),
        }
    }
    delete_once(clients, &mut deleted).await.map(|()| deleted)
}

async fn delete_once(clients: &[BenchClient], deleted: &mut u64) -> Result<(), Failure> {
    let mut after = None;
    while let Some(client) = clients.first() {
        let page = client.list(after.take()).await?;
        let keys: Vec<Bytes> = page.items.into_iter().map(|record| record.key).collect();
        let count = keys.len() as u64;
        after = keys.last().cloned();
        let deletes = keys.into_iter().zip(clients.iter().cycle());
        let deletes = deletes.map(|(key, client)| client.delete(key));
        stream::iter(deletes).buffer_unordered(WRITES_AT_ONCE).try_collect::<()>().await?;
        *deleted += count;
        if !page.more || after.is_none() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> BenchOptions {
        let length = Duration::from_secs(10);
        BenchOptions { clients: 1, puts_percent: 50, rate: None, length, value_bytes: 1, keys: 1 }
    }

    #[test]
    fn without_an_answer_the_most_frequent_failure_is_the_result() {
        let failure = |code| Failure::new(code, "it broke", "fix it");
        let mut measured = Measured { took: options().length, ..Measured::default() };
        measured.puts.failures.insert("busy", (2, failure(Code::Busy)));
        measured.gets.failures.insert("no_quorum", (3, failure(Code::NoQuorum)));
        let failed = must_have_successes(measured.clone(), &options()).unwrap_err();
        assert_eq!((failed.code, failed.hint.as_str()), (Code::NoQuorum, "fix it"));
        assert!(failed.message.ends_with("3 failed: it broke"), "{failed:?}");
        measured.puts.latencies.add(Duration::from_millis(1));
        assert!(must_have_successes(measured, &options()).is_ok());
    }

    #[test]
    fn a_run_without_requests_says_why() {
        let code = |took| {
            let measured = Measured { took, ..Measured::default() };
            must_have_successes(measured, &options()).unwrap_err().code
        };
        assert_eq!(code(Duration::ZERO), Code::Interrupted);
        assert_eq!(code(options().length), Code::Usage);
    }
}
