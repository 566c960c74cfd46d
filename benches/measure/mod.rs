//! Measures one row of a benchmark table: the latency and throughput of closed-loop clients, and
//! the CPU time of the nodes.

pub mod batch;
pub mod commands;
pub mod grpc;
pub mod watchers;

use bytes::Bytes;
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::rpc::RpcClient;
use paxos_ssh_client::rpc_error::RpcError;
use paxos_ssh_client::ssh_config::SshConfig;
use paxos_ssh_controller::tools::bench::loops::{Client, Kind, Load, closed_loop};
use paxos_ssh_interface::command::words::request::Consistency;
use paxos_ssh_interface::transport::client;
use paxos_ssh_interface::transport::client::Connection;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::Arc;
use std::time::{Duration, Instant};
use support::Cluster;
use tokio::task::JoinSet;

/// The same allocator as in the shipped binaries.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The value that puts write.
pub const VALUE: &[u8] = &[b'v'; 256];

/// Keys that are written and read.
pub const KEYS: u64 = 10_000;

/// Clients that write every key once before anything is measured.
pub const FILLING: usize = 64;

/// The unmeasured time at the start of each row, while connections and batching settle.
const WARM_UP: Duration = Duration::from_millis(500);

/// The request timeout.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Connections that are opened at once; nodes bound the number of concurrent logins.
const DIALS: usize = 8;

/// The unit of CPU times in `/proc` (`USER_HZ`), which does not depend on the kernel's timer rate.
const TICKS_PER_SECOND: u64 = 100;

/// Which nodes the clients of a row are connected to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum To {
    Leader,
    Follower,
    All,
}

/// What was measured.
#[derive(Clone, Copy)]
pub struct Row {
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub per_second: f64,
    /// The CPU time of all nodes per completed request.
    pub cpu_micros: f64,
    pub failed: u64,
}

/// The key with this number.
pub fn key(number: u64) -> String {
    format!("bench/{number:08}")
}

/// A client of our nodes: one connection to one of them, which its clones share.
#[derive(Clone)]
pub struct NodeClient {
    /// The value that this client writes.
    pub value: Bytes,
    client: RpcClient,
    consistency: Consistency,
    /// Kept for as long as the client is used.
    pub connection: Arc<Connection>,
}

impl Client for NodeClient {
    async fn request(&mut self, kind: Kind, number: u64) -> Result<(), Failure> {
        let key = Bytes::from(key(number));
        let call = match kind {
            Kind::Put => ClientRequest::put(key, self.value.clone()),
            Kind::Get => ClientRequest::get(key, self.consistency),
        };
        match self.client.submit(call, TIMEOUT).await {
            Ok(_) => Ok(()),
            Err(RpcError::Failed(failure)) => Err(failure),
            Err(lost) => Err(Failure::new(Code::Internal, lost.to_string(), "see the nodes' logs")),
        }
    }
}

/// Connects `clients` clients, spread evenly over the selected nodes.
pub async fn connect(
    cluster: &Cluster,
    clients: usize,
    to: To,
    consistency: Consistency,
) -> Vec<NodeClient> {
    let leader = (to != To::All).then(|| tokio::task::block_in_place(|| cluster.leader()));
    let nodes = cluster.nodes.iter().copied().filter(|node| match to {
        To::All => true,
        To::Leader => Some(*node) == leader,
        To::Follower => Some(*node) != leader,
    });
    let nodes: Vec<&str> = nodes.collect();
    let config = SshConfig::load(&cluster.ssh_config()).expect("the controller wrote it");
    let settings = Settings::default();
    let mut open = Vec::with_capacity(clients);
    while open.len() < clients {
        let dials = (open.len()..clients.min(open.len() + DIALS)).map(|at| {
            let node = config.node(nodes[at % nodes.len()], None).expect("it is in the file");
            let settings = &settings;
            async move {
                let dialled = client::dial(&node.endpoint, &node.identity, settings).await;
                let connection = dialled.unwrap_or_else(|error| panic!("{}: {error}", node.name));
                let client = RpcClient::open(&connection).await.expect("the channel opens");
                let value = Bytes::from_static(VALUE);
                NodeClient { value, client, consistency, connection: Arc::new(connection) }
            }
        });
        open.extend(futures::future::join_all(dials).await);
    }
    open
}

/// Writes every key once.
pub async fn fill<C: Client>(clients: Vec<C>) {
    fill_keys(clients, 0, KEYS).await;
}

/// Writes the keys in `start..end`.
pub async fn fill_keys<C: Client>(clients: Vec<C>, start: u64, end: u64) {
    let count = clients.len();
    let share = |(first, mut client): (u64, C)| async move {
        for number in (first..end).step_by(count) {
            client.request(Kind::Put, number).await.expect("the cluster is healthy");
        }
    };
    (start..).zip(clients).map(share).collect::<JoinSet<()>>().join_all().await;
}

/// Measures requests of one kind. `pids` are the processes whose CPU time is counted.
pub async fn measure<C: Client>(
    clients: Vec<C>,
    kind: Kind,
    pids: &[u32],
    length: Duration,
) -> Row {
    measure_keys(clients, kind, KEYS, pids, length).await
}

/// Like `measure`, with a custom number of keys.
pub async fn measure_keys<C: Client>(
    clients: Vec<C>,
    kind: Kind,
    keys: u64,
    pids: &[u32],
    length: Duration,
) -> Row {
    let puts_percent = if kind == Kind::Put { 100 } else { 0 };
    let from = Instant::now() + WARM_UP;
    let load = Load { puts_percent, keys, from, length, is_stopped: || false };
    let spent = async {
        tokio::time::sleep_until(from.into()).await;
        let before = processor_time(pids);
        tokio::time::sleep_until((from + length).into()).await;
        processor_time(pids).saturating_sub(before)
    };
    let (measured, spent) = tokio::join!(closed_loop(clients, load), spent);
    let counted = if kind == Kind::Put { measured.puts } else { measured.gets };
    let (latencies, count) = (&counted.latencies, counted.latencies.count() as f64);
    let within = |percent| latencies.percentile(percent).as_secs_f64() * 1e3;
    Row {
        p50_ms: within(50.0),
        p99_ms: within(99.0),
        per_second: count / length.as_secs_f64(),
        cpu_micros: spent.as_secs_f64() * 1e6 / count,
        failed: counted.failures.values().map(|(count, _)| count).sum(),
    }
}

/// Returns the total CPU time that these processes have used.
pub fn processor_time(pids: &[u32]) -> Duration {
    pids.iter().flat_map(|pid| user_and_kernel_time(*pid)).sum()
}

/// Returns the CPU time that a process has used in user mode and in the kernel.
pub fn user_and_kernel_time(pid: u32) -> [Duration; 2] {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
    // The command name, in parentheses, may contain spaces. The third field follows it.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let ticks = |at: usize| fields.split_whitespace().nth(at).and_then(|n| n.parse::<u64>().ok());
    [11, 12].map(|at| Duration::from_millis(ticks(at).unwrap_or(0) * 1000 / TICKS_PER_SECOND))
}

/// Reads the number after `name` in `/proc/PID/FILE`. Returns `None` once the process has exited.
pub fn of_process(pid: u32, file: &str, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// The processes of our nodes.
pub fn pids(cluster: &Cluster) -> Vec<u32> {
    cluster.nodes.iter().map(|node| cluster.pid(node).expect("it runs")).collect()
}

pub fn from_environment(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Formats the median, minimum and maximum of the figures, or an empty string if there are none.
pub fn with_range(figures: impl Iterator<Item = f64>) -> String {
    let mut figures: Vec<f64> = figures.collect();
    figures.sort_by(f64::total_cmp);
    let text = |figure: f64| match figure.round() as u64 {
        ..10 => format!("{figure:.2}"),
        10..100 => format!("{figure:.1}"),
        whole @ 100..1000 => whole.to_string(),
        whole => format!("{},{:03}", whole / 1000, whole % 1000),
    };
    match figures[..] {
        [] => String::new(),
        [only] => text(only),
        [low, .., high] => {
            format!("{} ({} to {})", text(figures[figures.len() / 2]), text(low), text(high))
        }
    }
}
