//! Measures the speed of three local nodes, and how long writes pause when the leader fails.
//!
//! Run with `cargo bench --bench cluster`. The nodes are deployed by `paxos-ctl deploy`. Each
//! client has one SSH connection and sends its next request as soon as it gets a response. Every
//! write is on disk at a quorum before it is acknowledged. Clients and nodes share the machine's
//! CPUs.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `PAXOS_BENCH_SECONDS` | 5 | how long each row of the table is measured |
//! | `PAXOS_BENCH_CLIENTS` | `1,64,256` | the numbers of clients |
//! | `PAXOS_BENCH_KILLS` | 20 | how often the leader is killed, and how often it hands over |
//! | `PAXOS_BENCH_FREEZES` | 5 | how often the leader is frozen with SIGSTOP |
//! | `TMPDIR` | `/tmp` | must be on a real disk for meaningful results |

#[allow(dead_code, reason = "other benchmarks use more of it")]
mod measure;

use measure::{FILLING, To, connect, fill, from_environment, measure, pids};
use paxos_ssh_controller::tools::bench::loops::Kind;
use paxos_ssh_interface::command::words::request::Consistency;
use std::time::{Duration, Instant};
use support::Cluster;
use support::failover::{self, Pauses};
use support::workload::{self, Workload};

fn main() {
    let length = Duration::from_secs(from_environment("PAXOS_BENCH_SECONDS", 5));
    let text = std::env::var("PAXOS_BENCH_CLIENTS").unwrap_or_else(|_| "1,64,256".to_owned());
    let sizes: Vec<usize> = text.split(',').map(|n| n.parse().expect("a number")).collect();
    let cluster = Cluster::start();
    println!("three nodes in {}", cluster.path("").display());
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.expect("threads can be started").block_on(throughput(&cluster, &sizes, length));
    pauses(&cluster);
}

async fn throughput(cluster: &Cluster, sizes: &[usize], length: Duration) {
    fill(connect(cluster, FILLING, To::All, Consistency::Linearizable).await).await;
    println!("{:32} {:>9} {:>9} {:>10} {:>11}", "", "p50 ms", "p99 ms", "per second", "CPU µs/op");
    let works = [
        ("put", Kind::Put, Consistency::Linearizable),
        ("get", Kind::Get, Consistency::Linearizable),
        ("local get", Kind::Get, Consistency::Local),
    ];
    for (name, kind, consistency) in works {
        for clients in sizes {
            let places = match clients {
                1 => &[(To::Leader, " at the leader"), (To::Follower, " at a follower")][..],
                _ => &[(To::All, "s")],
            };
            for (to, place) in places {
                let open = connect(cluster, *clients, *to, consistency).await;
                let row = measure(open, kind, &pids(cluster), length).await;
                println!(
                    "{:32} {:9.2} {:9.2} {:10.0} {:11.1}{}",
                    format!("{name}, {clients} client{place}"),
                    row.p50_ms,
                    row.p99_ms,
                    row.per_second,
                    row.cpu_micros,
                    if row.failed > 0 { format!("  {} failed", row.failed) } else { String::new() }
                );
            }
        }
    }
}

fn pauses(cluster: &Cluster) {
    let kills = from_environment("PAXOS_BENCH_KILLS", 20);
    let freezes = from_environment("PAXOS_BENCH_FREEZES", 5);
    let work = Workload::start(cluster);
    work.next_acknowledged(Instant::now());
    println!("\npauses to the next acknowledged write, with a writer at each node:");
    let repeat = |what, times, fault: fn(&Cluster, &Workload) -> Duration| {
        let mut pauses = Pauses::default();
        (0..times).for_each(|_| pauses.add(fault(cluster, &work)));
        println!("{}", pauses.line(what));
    };
    // Freeze first. After kills, all writers use one node, and freezing it would measure their
    // timeout.
    repeat("leader stopped (SIGSTOP)", freezes, failover::freeze_leader);
    repeat("leader killed (-9)", kills, failover::kill_leader);
    repeat("leadership transferred", kills, failover::transfer);
    let history = work.finish();
    let (done, unknown, not_applied) = workload::count(&history);
    println!("writes meanwhile: {done} done, {unknown} unknown, {not_applied} not applied");
    workload::check(cluster, &history);
    println!("each acknowledged write is there, once");
}
