//! Measures how puts scale with value size, node count, key count, link latency and idle
//! connections. Real nodes and their clients run on this machine.
//!
//! Run with `cargo bench --bench scale`. To select parts, append `--` and any of
//! `values nodes keys links idle`.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `PAXOS_BENCH_SECONDS` | 5 | how long each row is measured |
//! | `PAXOS_BENCH_KEYS` | 1000000 | the largest key count; ten million take 13 GiB of memory |
//! | `PAXOS_BENCH_IDLE` | 10000 | the number of idle connections |

#[allow(dead_code, reason = "other benches use more of it")]
mod measure;

use measure::{NodeClient, To, connect, fill_keys, from_environment, measure_keys, pids};
use paxos_ssh_controller::tools::bench::loops::Kind;
use paxos_ssh_interface::command::words::request::Consistency;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::time::Duration;
use support::relay::Relay;
use support::{ALL_ROLES, Cluster, NODES, Quorums, free_port, inventory};

const CLIENTS: usize = 64;

/// Few, so that the largest values fit into memory.
const KEYS: u64 = 100;

/// Half of the round trip between two nodes that are far apart.
const ONE_WAY: Duration = Duration::from_millis(25);

/// The most requests in flight that a node allows per connection.
const WINDOW_MAX: usize = 1024;

#[tokio::main]
async fn main() {
    let named: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    let all = ["values", "nodes", "keys", "links", "idle"].map(str::to_owned).to_vec();
    println!("| puts | per second | p50 ms | p99 ms | CPU µs each |\n|---|---|---|---|---|");
    for part in if named.is_empty() { &all } else { &named } {
        match part.as_str() {
            "values" => values().await,
            "nodes" => nodes().await,
            "keys" => keys().await,
            "links" => links().await,
            "idle" => idle().await,
            _ => panic!("no part is named {part}; there are: {}", all.join(", ")),
        }
    }
}

async fn clients(cluster: &Cluster, count: usize, to: To) -> Vec<NodeClient> {
    connect(cluster, count, to, Consistency::Linearizable).await
}

/// Returns clients that keep `requests` in flight to the leader, over as few connections as
/// possible.
async fn window(cluster: &Cluster, requests: usize) -> Vec<NodeClient> {
    let open = clients(cluster, requests.div_ceil(WINDOW_MAX), To::Leader).await;
    open.iter().cycle().take(requests).cloned().collect()
}

async fn row(what: &str, cluster: &Cluster, clients: Vec<NodeClient>, keys: u64) {
    let length = Duration::from_secs(from_environment("PAXOS_BENCH_SECONDS", 5));
    let row = measure_keys(clients, Kind::Put, keys, &pids(cluster), length).await;
    assert_eq!(row.failed, 0, "{what}: puts failed");
    println!(
        "| {what} | {:.0} | {:.1} | {:.1} | {:.0} |",
        row.per_second, row.p50_ms, row.p99_ms, row.cpu_micros
    );
}

async fn values() {
    let cluster = Cluster::start();
    for kibibytes in [1, 16, 256, 1024] {
        let mut open = clients(&cluster, CLIENTS / 4, To::All).await;
        open.iter_mut().for_each(|client| client.value = vec![b'v'; kibibytes << 10].into());
        row(&format!("{kibibytes} KiB, {} clients", open.len()), &cluster, open, KEYS).await;
    }
    // Enough for several snapshots of the store and its history.
    const VALUES: u64 = 1000;
    let mut open = clients(&cluster, 4, To::All).await;
    open.iter_mut().for_each(|client| client.value = vec![b'v'; 1 << 20].into());
    let written = || pids(&cluster).into_iter().map(|pid| of_process(pid, "io", "write_bytes:"));
    let before: u64 = written().sum();
    for _ in 0..VALUES / KEYS {
        fill_keys(open.clone(), 0, KEYS).await;
    }
    let each = (written().sum::<u64>() - before) / VALUES;
    println!("| 1024 KiB: {:.1} MB written to all disks for each | | | | |", each as f64 / 1e6);
}

/// A number in a file of /proc.
fn of_process(pid: u32, file: &str, name: &str) -> u64 {
    measure::of_process(pid, file, name).expect("the kernel tells it")
}

async fn nodes() {
    let all = ["n1", "n2", "n3", "n4", "n5", "n6", "n7"].map(|name| (name, ALL_ROLES));
    for count in [3, 5, 7] {
        let cluster = Cluster::start_with(&all[..count], Quorums::Majority);
        let open = clients(&cluster, CLIENTS, To::All).await;
        row(&format!("{count} nodes"), &cluster, open, KEYS).await;
    }
}

async fn keys() {
    let cluster = Cluster::start();
    let (mut written, mut keys) = (0, 1000);
    while keys <= from_environment("PAXOS_BENCH_KEYS", 1_000_000) {
        fill_keys(window(&cluster, WINDOW_MAX).await, written, keys).await;
        let open = clients(&cluster, CLIENTS, To::All).await;
        row(&format!("{keys} keys"), &cluster, open, keys).await;
        (written, keys) = (keys, keys * 10);
    }
}

/// Creates three nodes, each with these additional inventory variables.
fn start_cluster(variables: impl Fn() -> String) -> Cluster {
    let host = |(id, node)| format!("    {node}: {{paxos_id: {id}, {}}}\n", variables());
    let hosts: String = (1..).zip(NODES).map(host).collect();
    let cluster = Cluster::undeployed(NODES.to_vec());
    cluster.deploy_inventory(&(inventory(&[], &[], Quorums::Majority) + &hosts));
    cluster
}

/// Measures high-latency links. The client has the same latency to the leader as the peers do.
async fn links() {
    let cluster = start_cluster(|| {
        let (outer, inner) = (free_port(), free_port());
        Relay::start(outer, inner, ONE_WAY);
        format!("paxos_port: {outer}, paxos_listen: '127.0.0.1:{inner}'")
    });
    for requests in [1, 16, 256, 1024, 4096] {
        let what = format!("round trips of {:?}, {requests} under way", 2 * ONE_WAY);
        row(&what, &cluster, window(&cluster, requests).await, KEYS).await;
    }
}

async fn idle() {
    let count = from_environment("PAXOS_BENCH_IDLE", 10_000);
    // Raise the open file limit, which the nodes inherit.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("it is allowed");
    let most = count + 1000;
    let cluster =
        start_cluster(|| format!("paxos_port: {}, paxos_connections_max: {most}", free_port()));
    let leader = cluster.pid(cluster.leader()).expect("it runs");
    let memory = || of_process(leader, "status", "VmRSS:") << 10;
    let busy = clients(&cluster, CLIENTS, To::All).await;
    row("no idle connections", &cluster, busy.clone(), KEYS).await;
    let before = memory();
    let _idle = clients(&cluster, count as usize, To::Leader).await;
    let each = memory().saturating_sub(before) / count / 1000;
    row(&format!("{count} idle connections at the leader, {each} kB each"), &cluster, busy, KEYS)
        .await;
}
