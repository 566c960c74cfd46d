//! Breaks down the cost of a put, and shows how it depends on the load. Consecutive rows differ in
//! one respect: the requests in flight, the connections, the nodes that the clients use, or the
//! keys.
//!
//! Run with `cargo bench --profile release --bench put_cost`. All figures are the sum over three
//! nodes, and the median of several runs. Each run measures all rows in turn.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `PAXOS_BENCH_SECONDS` | 5 | how long each row is measured in a run |
//! | `PAXOS_BENCH_RUNS` | 5 | the number of runs |
//! | `PAXOS_BENCH_PART` | | measure only the rows whose name contains this text |
//! | `PAXOS_TEST_CTL` | | another build of `paxos-ctl`, to run the nodes with |
//!
//! With 64 connections, a put takes 64 µs of CPU time on all three nodes together, on two cores of
//! an AMD EPYC. Ordering and storing the put take about 23 µs, its share of a batch's syncs and
//! messages 24 µs, and its own SSH packets and system calls 16 µs. One busy connection needs about
//! a third of that time.
//!
//! Reordering functions in the linker, holding back a follower's writes until its next vote,
//! prefetching keys in small stores, and thin link-time optimisation each save between 1 and 8 %,
//! which is not worth their cost. Letting one follower sync a quarter as often saves nothing. The
//! allocator and reference counts together take only 6 % of a put's CPU time, and puts copy no
//! nodes of the store's tree unless a reader holds an old version.

#[allow(dead_code, reason = "other benches use more of it")]
mod measure;

use measure::{FILLING, KEYS, To, connect, fill, from_environment, measure_keys, pids};
use measure::{of_process, user_and_kernel_time};
use paxos_ssh_controller::tools::bench::loops::Kind;
use paxos_ssh_interface::command::words::request::Consistency::Linearizable;
use std::fs;
use std::time::Duration;
use support::Cluster;

/// A row's name, and its requests in flight, connections, target nodes and keys.
type Load = (&'static str, usize, usize, To, u64);

const LOADS: [Load; 7] = [
    ("1,000 in flight, one connection to the leader", 1000, 1, To::Leader, KEYS),
    ("64 in flight, one connection to the leader", 64, 1, To::Leader, KEYS),
    ("64 connections to the leader", 64, 64, To::Leader, KEYS),
    ("64 in flight, one connection to each node", 64, 3, To::All, KEYS),
    ("64 connections to all nodes", 64, 64, To::All, KEYS),
    ("the same with 10 keys", 64, 64, To::All, 10),
    ("256 connections to all nodes", 256, 256, To::All, KEYS),
];

/// A column's title, and the function that reads its counter from one node.
type Counter = (&'static str, fn(&Node) -> f64);

/// The counters that the table divides by the number of puts.
const COUNTERS: [Counter; 8] = [
    ("user µs", |node| user_and_kernel_time(node.pid)[0].as_secs_f64() * 1e6),
    ("kernel µs", |node| user_and_kernel_time(node.pid)[1].as_secs_f64() * 1e6),
    ("µs of the log's writer", |node| node.scheduled("log-writer")[0] / 1e3),
    ("batches", |node| node.metric("paxos_phase2_seconds_count")),
    ("syncs", |node| node.metric("paxos_log_sync_seconds_count")),
    ("peer messages", |node| node.metric("paxos_ssh_frames_sent_total")),
    ("context switches", |node| node.scheduled("")[1]),
    ("kB to disk", |node| of_process(node.pid, "io", "write_bytes:").unwrap_or(0) as f64 / 1e3),
];

/// A running node, with its metrics at one moment.
struct Node {
    pid: u32,
    metrics: String,
}

impl Node {
    /// Returns the value of a metric that has no labels of its own.
    fn metric(&self, name: &str) -> f64 {
        let mut lines = self.metrics.lines();
        let line = lines.find(|line| line.split([' ', '{']).next() == Some(name));
        let value = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
        value.unwrap_or_else(|| panic!("the node has no metric {name}"))
    }

    /// For the threads whose name starts with `prefix`, returns the nanoseconds that they have run,
    /// and how often the kernel has given them a CPU. The file's format is in Linux's
    /// `Documentation/scheduler/sched-stats.rst`.
    fn scheduled(&self, prefix: &str) -> [f64; 2] {
        let mut totals = [0.0; 2];
        for thread in fs::read_dir(format!("/proc/{}/task", self.pid)).expect("it runs").flatten() {
            // A short-lived thread may have exited already.
            let read = |file| fs::read_to_string(thread.path().join(file)).unwrap_or_default();
            let statistics = read("schedstat");
            let fields: Vec<f64> = statistics.split_whitespace().flat_map(str::parse).collect();
            if let [nanoseconds, _, turns] = fields[..]
                && read("comm").starts_with(prefix)
            {
                totals = [totals[0] + nanoseconds, totals[1] + turns];
            }
        }
        totals
    }
}

/// Returns the number of proposed commands, followed by the values of `COUNTERS`.
fn read_counters(cluster: &Cluster) -> Vec<f64> {
    let read = |(name, pid)| {
        let metrics = cluster.ssh(name, "paxos metrics --format prometheus").expect(0).stdout();
        Node { pid, metrics }
    };
    let nodes: Vec<Node> = cluster.nodes.iter().copied().zip(pids(cluster)).map(read).collect();
    let commands: fn(&Node) -> f64 = |node| node.metric("paxos_proposals_total");
    let counters = [commands].into_iter().chain(COUNTERS.map(|(_, counter)| counter));
    counters.map(|counter| nodes.iter().map(counter).sum()).collect()
}

/// Returns the puts per second, followed by `COUNTERS` per put.
async fn measure_load(cluster: &Cluster, (name, tasks, connections, to, keys): Load) -> Vec<f64> {
    let length = Duration::from_secs(from_environment("PAXOS_BENCH_SECONDS", 5));
    let open = connect(cluster, connections, to, Linearizable).await;
    let clients = open.iter().cycle().take(tasks).cloned().collect();
    let before = read_counters(cluster);
    let row = measure_keys(clients, Kind::Put, keys, &pids(cluster), length).await;
    assert_eq!(row.failed, 0, "{name}: puts failed");
    let after = read_counters(cluster);
    let growth: Vec<f64> = after.iter().zip(before).map(|(after, before)| after - before).collect();
    let per_put = growth[1..].iter().map(|count| count / growth[0]);
    [row.per_second].into_iter().chain(per_put).collect()
}

#[tokio::main]
async fn main() {
    let part = std::env::var("PAXOS_BENCH_PART").unwrap_or_default();
    let loads: Vec<Load> = LOADS.into_iter().filter(|(name, ..)| name.contains(&part)).collect();
    let cluster = Cluster::start();
    fill(connect(&cluster, FILLING, To::All, Linearizable).await).await;
    let mut results = vec![Vec::new(); loads.len()];
    for _ in 0..from_environment("PAXOS_BENCH_RUNS", 5).max(1) {
        for (load, runs) in loads.iter().zip(&mut results) {
            runs.push(measure_load(&cluster, *load).await);
        }
    }
    let titles = COUNTERS.map(|(title, _)| title).join(" | ");
    println!("| load | puts per second | {titles} |");
    println!("|{}", "---|".repeat(COUNTERS.len() + 2));
    for ((name, ..), runs) in loads.iter().zip(results) {
        let medians: Vec<String> = (0..runs[0].len()).map(|at| median(&runs, at)).collect();
        println!("| {name} | {} |", medians.join(" | "));
    }
}

/// Formats the median of one column.
fn median(runs: &[Vec<f64>], column: usize) -> String {
    let mut figures: Vec<f64> = runs.iter().map(|run| run[column]).collect();
    figures.sort_by(f64::total_cmp);
    match figures[figures.len() / 2] {
        figure @ ..1.0 => format!("{figure:.3}"),
        figure @ ..100.0 => format!("{figure:.1}"),
        figure => format!("{figure:.0}"),
    }
}
