//! Compares this project with etcd and ZooKeeper, in alternating runs on the same machine.
//!
//! `scripts/peers` downloads the other systems and starts this benchmark. Each system has three
//! nodes with default settings, which sync every write to disk. Each client has one connection
//! unless its row states otherwise. All systems get the same values, keys, clients and request
//! loop. All nodes keep running, and are idle while another system is measured. Each system is
//! first warmed up until its rate stops rising, because ZooKeeper's JIT compiler needs over a
//! minute. Many short runs follow, so that a change in the machine's speed affects all systems
//! alike. The table shows the median and range of the runs. Ratios are computed within each run.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `PAXOS_BENCH_SECONDS` | 1 | how long each row is measured in a run |
//! | `PAXOS_BENCH_RUNS` | 12 | the number of runs |
//! | `PAXOS_BENCH_PART` | | `keys`, `coordination` or `etcd`, for one of the three tables |
//! | `PAXOS_BENCH_ETCD` | | the path of the `etcd` binary |
//! | `PAXOS_BENCH_ZOOKEEPER` | | the class path of ZooKeeper |
//! | `PAXOS_BENCH_EARLIER` | | an earlier `paxos-ctl`, to compare with instead of the others |
//! | `PAXOS_BENCH_JSON` | | a file to which all figures are written |
//! | `TMPDIR` | `/tmp` | must be on a real disk for meaningful results |

mod coordination;
mod earlier;
mod etcd;
mod etcd_api;
mod floor;
#[allow(dead_code, reason = "the other bench uses more of it")]
#[path = "../measure/mod.rs"]
mod measure;
mod pipeline;
mod processes;
mod zookeeper;

use floor::FloorClient;
use measure::grpc::EtcdClient;
use measure::{FILLING, Row, To, connect, fill, from_environment, measure, pids, with_range};
use paxos_ssh_controller::tools::bench::loops::{Client, Kind};
use paxos_ssh_interface::command::words::request::Consistency;
use pipeline::Shared;
use processes::Peer;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use support::Cluster;
use zookeeper::ZookeeperClient;

#[derive(Clone, Copy)]
enum System {
    This,
    Etcd,
    Zookeeper,
    Floor,
}

/// The systems, as the table names them.
const SYSTEMS: [(&str, System); 4] = [
    ("this", System::This),
    ("etcd", System::Etcd),
    ("ZooKeeper", System::Zookeeper),
    ("floor", System::Floor),
];

/// How often a workload is tried on another system, so that one stall does not end a long run.
const PEER_ATTEMPTS_MAX: usize = 3;

/// The warm-up measures the rate for periods of this length. It ends after `WARM_PERIODS_FLAT`
/// periods in a row in which the rate has not exceeded its best value by the factor `WARM_RISE`.
const WARM_PERIOD: Duration = Duration::from_secs(5);
const WARM_PERIODS_FLAT: usize = 4;
const WARM_PERIODS_MAX: usize = 40;
const WARM_RISE: f64 = 1.05;

/// A workload: (request kind, tasks, connections).
type Work = (Kind, usize, usize);

/// What is measured in each run.
const WORKS: [Work; 7] = [
    (Kind::Put, 1, 1),
    (Kind::Put, 64, 64),
    (Kind::Put, 256, 256),
    (Kind::Put, 1000, 100),
    (Kind::Put, 1000, 1),
    (Kind::Get, 64, 64),
    (Kind::Get, 256, 256),
];

/// A function that extracts a metric from a result, and whether higher is better.
type Figure = (fn(&Row) -> f64, bool);

const RATE: Figure = (|row| row.per_second, true);
const P50: Figure = (|row| row.p50_ms, false);
const P99: Figure = (|row| row.p99_ms, false);
const CPU: Figure = (|row| row.cpu_micros, false);

/// A line of the table: its label, workload and metric.
type Line = (&'static str, Work, Figure);

const LINES: [Line; 10] = [
    ("put, 1 client at the leader, p50 ms", (Kind::Put, 1, 1), P50),
    ("put, 64 clients, per second", (Kind::Put, 64, 64), RATE),
    ("put, 256 clients, per second", (Kind::Put, 256, 256), RATE),
    ("put, 256 clients, p99 ms", (Kind::Put, 256, 256), P99),
    ("put, 1,000 tasks on 100 connections, per second", (Kind::Put, 1000, 100), RATE),
    ("put, 1,000 tasks on one connection, per second", (Kind::Put, 1000, 1), RATE),
    ("linearizable get, 64 clients, per second", (Kind::Get, 64, 64), RATE),
    ("linearizable get, 256 clients, per second", (Kind::Get, 256, 256), RATE),
    ("CPU of all nodes per put, 64 clients, µs", (Kind::Put, 64, 64), CPU),
    ("CPU of all nodes per get, 64 clients, µs", (Kind::Get, 64, 64), CPU),
];

/// The results of one workload, by system and then by run.
type Runs = [Vec<Row>; SYSTEMS.len()];

/// All systems, with their nodes.
struct Bench {
    // The other systems are dropped before `cluster`, whose directory holds their data.
    etcd: Peer,
    zookeeper: Peer,
    floor: Peer,
    cluster: Cluster,
    length: Duration,
}

fn main() {
    if let Ok(ports) = std::env::var(floor::PORTS) {
        return floor::serve(&ports);
    }
    let variable = |name: &str| {
        std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set; start scripts/peers"))
    };
    let length = Duration::from_secs(from_environment("PAXOS_BENCH_SECONDS", 1));
    let runs = from_environment("PAXOS_BENCH_RUNS", 12).max(1);
    let part = std::env::var("PAXOS_BENCH_PART").unwrap_or_default();
    let is_wanted = |name: &str| part.is_empty() || part == name;
    if let Some(program) = std::env::var_os("PAXOS_BENCH_EARLIER") {
        return earlier::run(Path::new(&program), runs, length, is_wanted);
    }
    let (program, class_path) =
        (PathBuf::from(variable("PAXOS_BENCH_ETCD")), variable("PAXOS_BENCH_ZOOKEEPER"));
    // These parts need a new cluster for each run, because they measure memory or kill a node.
    if is_wanted("coordination") {
        let measure = |_| coordination::run(&Cluster::start(), &program, length);
        compare("etcd", runs, coordination::ROWS, measure);
    }
    if is_wanted("etcd") {
        let measure = |_| etcd_api::run(&Cluster::start(), &program, length);
        compare("etcd", runs, etcd_api::ROWS, measure);
    }
    if !is_wanted("keys") {
        return;
    }
    let cluster = Cluster::start();
    let etcd = etcd::start(&cluster, &program, None);
    let zookeeper = zookeeper::start(&cluster, &class_path);
    let bench = Bench { etcd, zookeeper, floor: floor::start(&cluster), cluster, length };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let measured = runtime.expect("threads can be started").block_on(async {
        tokio::select! {
            measured = bench.run(runs) => Some(measured),
            _ = tokio::signal::ctrl_c() => None,
        }
    });
    let Some(measured) = measured else { return eprintln!("interrupted") };
    let table: Vec<[String; 7]> = LINES.iter().map(|line| cells(line, &measured)).collect();
    print(&table);
    if let Some(file) = std::env::var_os("PAXOS_BENCH_JSON") {
        std::fs::write(&file, format!("{:#}\n", figures(&measured, &table, length)))
            .unwrap_or_else(|error| panic!("cannot write {}: {error}", file.display()));
    }
}

/// Prints a table of this project and one other. A row that was not measured is NaN, and left out.
fn compare<const ROWS: usize>(
    other: &str,
    runs: u64,
    rows: [&str; ROWS],
    measure: impl Fn(u64) -> [[f64; ROWS]; 2],
) {
    let run = |run| {
        let figures = measure(run);
        eprintln!("run {run}: {figures:.2?}");
        figures
    };
    let measured: Vec<_> = (1..=runs).map(run).collect();
    println!("| work | this | {other} | ratio |\n|---|---|---|---|");
    for (row, what) in
        rows.into_iter().enumerate().filter(|(row, _)| !measured[0][0][*row].is_nan())
    {
        let [this, other] =
            [0, 1].map(|system| with_range(measured.iter().map(|it| it[system][row])));
        let ratio = with_range(measured.iter().map(|[this, other]| this[row] / other[row]));
        println!("| {what} | {this} | {other} | {ratio} |");
    }
}

impl Bench {
    async fn run(&self, runs: u64) -> [Runs; WORKS.len()] {
        self.fill().await;
        let mut measured: [Runs; WORKS.len()] = Default::default();
        for (name, system) in SYSTEMS {
            if !matches!(system, System::Floor) {
                self.warm_up(name, system, Kind::Put).await;
                self.warm_up(name, system, Kind::Get).await;
            }
        }
        for run in 1..=runs {
            for (runs, work @ (kind, tasks, connections)) in measured.iter_mut().zip(WORKS) {
                for ((name, system), rows) in SYSTEMS.into_iter().zip(runs) {
                    let Some(row) = self.valid_row(system, work).await else { continue };
                    eprintln!(
                        "run {run}: {kind:?}, {tasks} tasks on {connections}, {name}: {:.0} per \
                         second, p50 {:.2} ms, p99 {:.2} ms, {:.0} µs of CPU, {} failed",
                        row.per_second, row.p50_ms, row.p99_ms, row.cpu_micros, row.failed
                    );
                    assert!(is_valid(&row), "{name} failed requests, or completed none");
                    rows.push(row);
                }
            }
        }
        measured
    }

    /// Sends requests from 64 clients until the rate has stopped rising.
    async fn warm_up(&self, name: &str, system: System, kind: Kind) {
        let (mut best, mut flat_periods) = (0.0, 0);
        for _ in 0..WARM_PERIODS_MAX {
            let row = self.row(system, (kind, 64, 64), WARM_PERIOD).await;
            let rate = row.map_or(0.0, |row| row.per_second);
            eprintln!("warm-up: {kind:?}, {name}: {rate:.0} per second");
            if rate > best * WARM_RISE {
                (best, flat_periods) = (rate, 0);
            } else {
                flat_periods += 1;
            }
            if flat_periods == WARM_PERIODS_FLAT {
                return;
            }
        }
    }

    /// Writes every key once in each system.
    async fn fill(&self) {
        tokio::task::block_in_place(|| [&self.etcd, &self.zookeeper, &self.floor].map(Peer::wait));
        let (cluster, all) = (&self.cluster, To::All);
        fill(connect(cluster, FILLING, all, Consistency::Linearizable).await).await;
        fill(open(&self.etcd, FILLING, EtcdClient::connect).await).await;
        fill(open(&self.zookeeper, FILLING, ZookeeperClient::connect).await).await;
    }

    /// Like `row`, but repeats an invalid measurement of another system. ZooKeeper sometimes stalls
    /// or fails requests on a small machine. This project gets only one attempt.
    async fn valid_row(&self, system: System, work: Work) -> Option<Row> {
        for _ in 1..PEER_ATTEMPTS_MAX {
            let row = self.row(system, work, self.length).await?;
            if is_valid(&row) || matches!(system, System::This) {
                return Some(row);
            }
            eprintln!("repeating a measurement in which requests failed or none completed");
            tokio::task::block_in_place(|| [&self.etcd, &self.zookeeper].map(Peer::wait));
        }
        self.row(system, work, self.length).await
    }

    /// Measures one workload. Returns `None` for the `floor` baseline with shared connections,
    /// because it has no request IDs to match responses with.
    async fn row(&self, system: System, work: Work, length: Duration) -> Option<Row> {
        let (kind, tasks, connections) = work;
        let is_shared = tasks > connections;
        Some(match system {
            System::Etcd if is_shared => {
                let open = open(&self.etcd, connections, EtcdClient::connect).await;
                let open: Vec<_> = open.into_iter().map(Shared::new).collect();
                measure(share(open, tasks), kind, &self.etcd.pids(), length).await
            }
            System::Etcd => {
                let open = open(&self.etcd, connections, EtcdClient::connect).await;
                measure(open, kind, &self.etcd.pids(), length).await
            }
            System::Zookeeper if is_shared => {
                let open = open(&self.zookeeper, connections, ZookeeperClient::connect).await;
                let open: Vec<_> = open.into_iter().map(Shared::new).collect();
                measure(share(open, tasks), kind, &self.zookeeper.pids(), length).await
            }
            System::Zookeeper => {
                let open = open(&self.zookeeper, connections, ZookeeperClient::connect).await;
                measure(open, kind, &self.zookeeper.pids(), length).await
            }
            System::Floor if is_shared => return None,
            System::Floor => {
                let open = open(&self.floor, connections, FloorClient::connect).await;
                measure(open, kind, &self.floor.pids(), length).await
            }
            System::This => our_row(&self.cluster, work, length).await,
        })
    }
}

fn is_valid(row: &Row) -> bool {
    row.failed == 0 && row.per_second > 0.0
}

async fn our_row(cluster: &Cluster, (kind, tasks, connections): Work, length: Duration) -> Row {
    let to = if connections == 1 { To::Leader } else { To::All };
    let open = connect(cluster, connections, to, Consistency::Linearizable).await;
    measure(share(open, tasks), kind, &pids(cluster), length).await
}

fn share<C: Clone>(connections: Vec<C>, tasks: usize) -> Vec<C> {
    connections.into_iter().cycle().take(tasks).collect()
}

/// Spreads the clients over all nodes. A single client connects to the leader.
async fn open<C: Client>(peer: &Peer, clients: usize, connect: impl AsyncFn(u16) -> C) -> Vec<C> {
    let leader = tokio::task::block_in_place(|| peer.leader());
    let ports = if clients == 1 { vec![leader] } else { peer.ports() };
    let mut open = Vec::with_capacity(clients);
    for port in ports.into_iter().cycle().take(clients) {
        open.push(connect(port).await);
    }
    open
}

/// Formats a line: the label, each system's median, and the ratios of this project and the floor to
/// the better of etcd and ZooKeeper.
fn cells(line: &Line, measured: &[Runs; WORKS.len()]) -> [String; 7] {
    let (what, work, (figure, more_is_better)) = *line;
    let at = WORKS.iter().position(|known| *known == work).expect("it is measured");
    let [ours, etcd, zookeeper, floor] = &measured[at];
    let better = if more_is_better { f64::max } else { f64::min };
    let peers = || etcd.iter().zip(zookeeper).map(|(a, b)| better(figure(a), figure(b)));
    let (what, text) = (what.to_owned(), |rows: &[Row]| with_range(rows.iter().map(figure)));
    let ratio = |rows: &[Row]| with_range(rows.iter().zip(peers()).map(|(a, b)| figure(a) / b));
    [what, text(ours), text(etcd), text(zookeeper), ratio(ours), text(floor), ratio(floor)]
}

fn print(table: &[[String; 7]]) {
    let [this, etcd, zookeeper, floor] = SYSTEMS.map(|(name, _)| name);
    println!(
        "| work | {this} | {etcd} | {zookeeper} | ratio to the better | {floor} | its ratio |"
    );
    println!("|---|---|---|---|---|---|---|");
    for cells in table {
        println!("| {} |", cells.join(" | "));
    }
}

/// The table, and the rows of all runs.
fn figures(measured: &[Runs; WORKS.len()], table: &[[String; 7]], length: Duration) -> Value {
    let row = |row: &Row| {
        json!({
            "p50_seconds": row.p50_ms / 1e3,
            "p99_seconds": row.p99_ms / 1e3,
            "per_second": row.per_second,
            "cpu_seconds": row.cpu_micros / 1e6,
            "failed": row.failed,
        })
    };
    let works = measured.iter().zip(WORKS).map(|(runs, (kind, clients, connections))| {
        let systems = SYSTEMS.iter().zip(runs);
        let systems = systems.map(|((name, _), rows)| {
            ((*name).to_owned(), rows.iter().map(row).collect::<Vec<Value>>().into())
        });
        let runs: serde_json::Map<String, Value> = systems.collect();
        let work = format!("{kind:?}").to_lowercase();
        json!({"work": work, "clients": clients, "connections": connections, "runs": runs})
    });
    json!({
        "row_seconds": length.as_secs_f64(),
        "table": table,
        "works": works.collect::<Vec<Value>>(),
    })
}
