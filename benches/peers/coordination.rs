//! Compares watches, locks and leases with etcd's. Each client has its own connection, and the
//! clients are spread over the nodes.

use super::etcd::calls::EtcdNode;
use crate::measure::{VALUE, pids, processor_time};
use futures::stream::{ReadyChunks, StreamExt};
use paxos_ssh_client::{Attach, Client, KeyRange, Lease, Lock, Watch};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use support::Cluster;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::sleep;

const WATCHERS: usize = 100;
const WRITERS: usize = 16;
const CONTENDERS: usize = 8;
const MANY: usize = 10_000;
pub const LEASE_TTL: Duration = Duration::from_secs(10);

/// One client of either system. Requests that fail end the benchmark.
pub trait Coordinator: Send + Sized + 'static {
    type Events: Send;
    /// A handle to leases that are renewed for as long as their runtime runs.
    type Leases: Send;

    fn put(&mut self, key: &str) -> impl Future<Output = ()> + Send;
    fn count(&mut self, prefix: &str) -> impl Future<Output = u64> + Send;
    /// Watches these prefixes, and returns once all watches are established.
    fn watch(self, prefixes: Vec<String>) -> impl Future<Output = Self::Events> + Send;
    /// Waits for events and returns their number.
    fn next(events: &mut Self::Events) -> impl Future<Output = u64> + Send;
    fn lock(&mut self) -> impl Future<Output = ()> + Send;
    fn unlock(&mut self) -> impl Future<Output = ()> + Send;
    /// Puts each key under a lease of its own.
    fn lease(self, keys: Vec<String>) -> impl Future<Output = Self::Leases> + Send;
}

struct Ours(Client, Option<Lock>);

impl Coordinator for Ours {
    type Events = futures::stream::SelectAll<ReadyChunks<Watch>>;
    type Leases = Vec<Lease>;

    async fn put(&mut self, key: &str) {
        self.0.put(key, VALUE).await.expect("the cluster is healthy");
    }

    async fn count(&mut self, prefix: &str) -> u64 {
        self.0.count(prefix).await.expect("the cluster is healthy")
    }

    async fn watch(self, prefixes: Vec<String>) -> Self::Events {
        let one = |prefix| self.0.watch(KeyRange::prefix(prefix), Default::default());
        let watches = futures::future::try_join_all(prefixes.into_iter().map(one)).await;
        let watches = watches.expect("the cluster is healthy").into_iter();
        futures::stream::select_all(watches.map(|watch| watch.ready_chunks(64)))
    }

    async fn next(events: &mut Self::Events) -> u64 {
        let events = events.next().await.expect("it has no end");
        assert!(events.iter().all(Result::is_ok), "a watch fell behind the history");
        events.len() as u64
    }

    async fn lock(&mut self) {
        self.1 = Some(self.0.lock("lock", Default::default()).await.expect("it waits"));
    }

    async fn unlock(&mut self) {
        self.1.take().expect("it is held").release().await.expect("the cluster is healthy");
    }

    async fn lease(self, keys: Vec<String>) -> Vec<Lease> {
        let mut leases = Vec::new();
        for key in keys {
            let lease = self.0.lease(LEASE_TTL).await.expect("the cluster is healthy");
            self.0.put_with(key, "", Attach::Lease(lease.id())).await.expect("it is renewed");
            leases.push(lease);
        }
        leases
    }
}

/// The rows of the table.
pub const ROWS: [&str; 7] = [
    "100 watchers and 16 writers, events per second",
    "from a write to its event, p50 ms",
    "hand-over of a lock among 8, p50 ms",
    "10,000 leases of 10 s, CPU of all nodes per renewal, µs",
    "from their last renewal until all are gone, s",
    "10,000 idle watches at one node, kB each there",
    "p99 of 16 writers beside them, against without",
];

fn percentile(mut times: Vec<Duration>, percent: usize) -> f64 {
    times.sort();
    times[times.len() * percent / 100].as_secs_f64() * 1e3
}

/// The latencies of all writes.
async fn write<C: Coordinator>(node: &impl Fn(usize) -> C, length: Duration) -> Vec<Duration> {
    let end = Instant::now() + length;
    let writer = |(number, mut client): (usize, C)| async move {
        let (key, mut times) = (format!("hot/{number}"), Vec::new());
        // The first write connects.
        client.put(&key).await;
        while Instant::now() < end {
            let sent = Instant::now();
            client.put(&key).await;
            times.push(sent.elapsed());
        }
        times
    };
    let writers: JoinSet<_> = (0..WRITERS).map(node).enumerate().map(writer).collect();
    writers.join_all().await.concat()
}

pub async fn events_per_second<C: Coordinator>(
    node: &impl Fn(usize) -> C,
    length: Duration,
) -> f64 {
    let (count, mut watchers) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
    for number in 0..WATCHERS {
        let (mut events, count) =
            (node(number).watch(vec!["hot/".to_owned()]).await, Arc::clone(&count));
        watchers.spawn(async move {
            loop {
                count.fetch_add(C::next(&mut events).await, Ordering::Relaxed);
            }
        });
    }
    let started = Instant::now();
    write(node, length).await;
    count.load(Ordering::Relaxed) as f64 / started.elapsed().as_secs_f64()
}

async fn time_to_event<C: Coordinator>(node: &impl Fn(usize) -> C, length: Duration) -> f64 {
    let (mut writer, mut events) = (node(0), node(1).watch(vec!["one".to_owned()]).await);
    let (end, mut times) = (Instant::now() + length, Vec::new());
    while Instant::now() < end {
        let sent = Instant::now();
        let seen = async { (C::next(&mut events).await, sent.elapsed()).1 };
        times.push(tokio::join!(writer.put("one"), seen).1);
    }
    percentile(times, 50)
}

/// Measures the time from when a holder starts to release the lock until the next client has it.
async fn hand_over<C: Coordinator>(node: &impl Fn(usize) -> C, length: Duration) -> f64 {
    let (end, released) = (Instant::now() + length, Arc::new(Mutex::new(Instant::now())));
    let contend = |mut client: C| {
        let released = Arc::clone(&released);
        async move {
            let mut times = Vec::new();
            while Instant::now() < end {
                client.lock().await;
                let last = std::mem::replace(&mut *released.lock().expect("sound"), Instant::now());
                times.push(last.elapsed());
                client.unlock().await;
            }
            times
        }
    };
    let contenders: JoinSet<_> = (0..CONTENDERS).map(node).map(contend).collect();
    percentile(contenders.join_all().await.concat(), 50)
}

fn leases<C: Coordinator>(node: &impl Fn(usize) -> C, pids: &[u32]) -> [f64; 2] {
    const CLIENTS: usize = 50;
    let holders = Runtime::new().expect("threads can be started");
    let (kept, spent) = holders.block_on(async {
        let keys =
            |client| (client..MANY).step_by(CLIENTS).map(|at| format!("leased/{at}")).collect();
        let granting: JoinSet<_> = (0..CLIENTS).map(|at| node(at).lease(keys(at))).collect();
        let (kept, before) = (granting.join_all().await, processor_time(pids));
        sleep(LEASE_TTL).await;
        let spent = processor_time(pids) - before;
        assert_eq!(node(0).count("leased/").await, MANY as u64, "leases ended while renewed");
        (kept, spent)
    });
    drop((holders, kept));
    let stopped = Instant::now();
    Runtime::new().expect("threads can be started").block_on(async {
        let mut client = node(0);
        while client.count("leased/").await > 0 {
            sleep(Duration::from_millis(50)).await;
        }
    });
    [spent.as_secs_f64() * 1e6 / (3 * MANY) as f64, stopped.elapsed().as_secs_f64()]
}

async fn idle_watches<C: Coordinator>(
    node: &impl Fn(usize) -> C,
    pid: u32,
    length: Duration,
) -> [f64; 2] {
    let resident_kb = || {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("Linux");
        line.trim_end_matches("kB").trim().parse::<f64>().expect("a number")
    };
    let (before, mut idle) = (resident_kb(), JoinSet::new());
    for client in 0..20 {
        let prefixes = (client..MANY).step_by(20).map(|at| format!("idle/{at}/")).collect();
        let mut events = node(0).watch(prefixes).await;
        idle.spawn(async move { C::next(&mut events).await });
    }
    sleep(Duration::from_secs(1)).await;
    let memory = (resident_kb() - before) / MANY as f64;
    let beside = percentile(write(node, length).await, 99);
    idle.shutdown().await;
    [memory, beside]
}

/// Returns one figure for each of [`ROWS`]. Idle watches are measured first, because reuse of freed
/// memory would hide their cost.
fn measure<C: Coordinator>(node: impl Fn(usize) -> C, pids: &[u32], length: Duration) -> [f64; 7] {
    let (node, runtime) = (&node, Runtime::new().expect("threads can be started"));
    let [memory, beside] = runtime.block_on(idle_watches(node, pids[0], length));
    let (event, lock) = runtime
        .block_on(async { (time_to_event(node, length).await, hand_over(node, length).await) });
    let quiet = percentile(runtime.block_on(write(node, length)), 99);
    let events = runtime.block_on(events_per_second(node, length));
    drop(runtime);
    let [renewal, gone] = leases(node, pids);
    [events, event, lock, renewal, gone, memory, beside / quiet]
}

/// The figures of this project.
pub fn ours(cluster: &Cluster, length: Duration) -> [f64; 7] {
    // A client takes the first node of its ssh_config, so each node gets a file of its own.
    let config = std::fs::read_to_string(cluster.ssh_config()).expect("it was deployed");
    let file_of = |node: &&str| {
        let block = config.split("\nHost ").find(|block| block.starts_with(&format!("{node}\n")));
        let path = cluster.path(&format!("keys/{node}.config"));
        std::fs::write(&path, format!("Host {}\n", block.expect("it is named"))).expect("ours");
        path
    };
    let files: Vec<_> = cluster.nodes.iter().map(file_of).collect();
    let ours = |number: usize| Ours(Client::open(&files[number % 3]).expect("it is sound"), None);
    measure(ours, &pids(cluster), length)
}

/// Measures this project and then etcd, with only one of them running at a time.
pub fn run(cluster: &Cluster, program: &Path, length: Duration) -> [[f64; 7]; 2] {
    let ours = ours(cluster, length);
    cluster.nodes.iter().for_each(|node| cluster.kill(node));
    let etcd = super::etcd::start(cluster, program, None);
    etcd.wait();
    let ports = etcd.ports();
    let theirs = |number: usize| EtcdNode::new(ports[number % 3]);
    [ours, measure(theirs, &etcd.pids(), length)]
}
