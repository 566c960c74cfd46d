//! What a large store costs three real nodes on this machine: disk, memory, the time to start, and
//! the latency of writes while a snapshot is taken, sent and installed.
//!
//! `cargo bench --bench snapshots`. Keys have 24 bytes and values 256.
//!
//! | variable | default | |
//! |---|---|---|
//! | `PAXOS_BENCH_KEYS` | 1000000 | how many keys |
//! | `PAXOS_BENCH_WRITES` | 20000000 | writes over them |
//! | `PAXOS_BENCH_BEHIND` | 1000000 | writes that a node misses; more, until a snapshot is taken |
//! | `PAXOS_BENCH_SNAPSHOTS` | 3 | snapshots during which latency is measured |
//! | `PAXOS_BENCH_RATE` | 500 | writes a second while their latency is measured |
//! | `PAXOS_TEST_CTL` | this build's | the `paxos-ctl` that is deployed |
//! | `TMPDIR` | `/tmp` | must lie on a disk for the figures to mean anything |

mod load;

use load::{DATA_BYTES, Load, key};
use std::cell::Cell;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use support::relay::Relay;
use support::{Cluster, NODES, Quorums, free_port, inventory, poll_until, poll_within};

/// The same allocator as in the shipped binaries.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const LEADER: &str = "node1";

/// The node that is restarted. Its peers reach it through the relay.
const FOLLOWER: &str = "node3";

const CUTS: u64 = 10;

/// How long baseline latency is measured after each snapshot and transfer. Background noise changes
/// over minutes, so each phase is compared with an adjacent baseline.
const QUIET: Duration = Duration::from_secs(15);

/// Many times what a node with ten million keys needs to start or to install a snapshot.
const PROBE_MAX: Duration = Duration::from_secs(600);

fn setting(name: &str, default: u64) -> u64 {
    let text = std::env::var(format!("PAXOS_BENCH_{name}"));
    text.map_or(default, |text| text.parse().expect("a number"))
}

fn main() {
    let (keys, writes) = (setting("KEYS", 1_000_000), setting("WRITES", 20_000_000));
    let (cluster, relay, http) = start_cluster(keys);
    let mut load = Load::new(&cluster, LEADER, keys, setting("RATE", 500));
    let data = keys * DATA_BYTES;
    println!("{keys} keys, {} MiB of data", data >> 20);
    for (what, count) in [("new keys", keys), ("writes over them", writes)] {
        let (begun, peak) = (Instant::now(), Cell::new(0));
        load.flood(count, || {
            peak.set(NODES.iter().map(|node| disk(&cluster, node)).fold(peak.get(), u64::max));
            false
        });
        let (peak, times) = (peak.get() >> 20, peak.get() as f64 / data as f64);
        println!("{count} {what} in {:.1?}", begun.elapsed());
        println!("  disk of a node at most: {peak} MiB, {times:.2} times the data");
        print_memory(&cluster);
    }

    let (mut taking, mut quiet, mut between) = (Vec::new(), Vec::new(), 0);
    for _ in 0..setting("SNAPSHOTS", 3) {
        let before = load.written;
        taking.extend(next_snapshot(&cluster, &mut load, keys));
        between = load.written - before;
        let [deleting, after] = come_to_rest(&cluster, &mut load);
        taking.extend(deleting);
        quiet.extend(after);
    }
    print_latency("while all nodes take a snapshot and delete the old one", taking, &mut quiet);

    println!("start just after a snapshot: {:.2?}", restart(&cluster, http));
    load.flood(between * 9 / 10, || false);
    println!(
        "start {} writes later, before the next: {:.2?}",
        between * 9 / 10,
        restart(&cluster, http)
    );

    for cuts in [0, CUTS] {
        cluster.kill(FOLLOWER);
        let (before, last) = (load.written, slot(&cluster, LEADER, "chosen_slot"));
        load.flood(setting("BEHIND", 1_000_000), || false);
        while NODES[..2].iter().any(|node| slot(&cluster, node, "log_first_slot") <= last + 1) {
            next_snapshot(&cluster, &mut load, keys);
        }
        load.pace(|| !is_busy(&cluster));
        println!("a node is {} slots behind", load.written - before);
        let [sent, mut installed] = catch_up(&cluster, &mut load, (&relay, http), cuts, data);
        let [deleting, mut quiet] = come_to_rest(&cluster, &mut load);
        installed.extend(deleting);
        print_latency("while the snapshot is sent", sent, &mut quiet);
        print_latency("from then until the node is level and at rest", installed, &mut quiet);
        print_memory(&cluster);
    }
}

/// Creates the cluster and the relay. Also returns the follower's HTTP port.
fn start_cluster(keys: u64) -> (Cluster, Arc<Relay>, u16) {
    let cluster = Cluster::undeployed(NODES.to_vec());
    let [first, second, outer, inner, http] = [(); 5].map(|()| free_port());
    let relay = Relay::start(outer, inner, Duration::ZERO);
    let text = format!(
        "{}    node1: {{paxos_id: 1, paxos_port: {first}}}
    node2: {{paxos_id: 2, paxos_port: {second}}}
    node3:
      paxos_id: 3
      paxos_port: {outer}
      paxos_listen: 127.0.0.1:{inner}
      paxos_http: {http}\n",
        inventory(&[], &[], Quorums::Majority)
    );
    // The default is too small for ten million keys where three nodes share the memory.
    let limit = format!(
        "  vars:\n    paxos_settings: {{store_bytes_max: {}GiB}}\n",
        keys.div_ceil(1_000_000)
    );
    cluster.deploy_inventory(&text.replacen("  vars:\n", &limit, 1));
    cluster.ssh(LEADER, &format!("paxos leader transfer {LEADER}")).expect(0);
    (cluster, relay, http)
}

/// Writes until a snapshot begins, and returns the write latencies during that snapshot.
fn next_snapshot(cluster: &Cluster, load: &mut Load, keys: u64) -> Vec<Duration> {
    load.pace(|| !is_taking(cluster));
    // Nodes skip some snapshots after a transfer.
    load.flood(5 * keys.max(1_000_000), || is_taking(cluster));
    load.pace(|| !is_taking(cluster))
}

/// Returns the write latencies while nodes still write or delete snapshots, and those afterwards.
fn come_to_rest(cluster: &Cluster, load: &mut Load) -> [Vec<Duration>; 2] {
    // The log records a new snapshot before the old one is deleted.
    let (begun, moment) = (Instant::now(), Duration::from_millis(500));
    let busy = load.pace(|| begun.elapsed() > moment && !is_busy(cluster));
    let begun = Instant::now();
    [busy, load.pace(|| begun.elapsed() > QUIET)]
}

fn print_latency(what: &str, mut took: Vec<Duration>, quiet: &mut [Duration]) {
    let (count, busy, quiet) = (took.len(), p99(&mut took), p99(quiet));
    let times = busy.as_secs_f64() / quiet.as_secs_f64();
    println!("p99 {what}: {busy:.2?} of {count} writes, {times:.2} times the quiet {quiet:.2?}");
}

/// Restarts the follower and measures the time to its first local read, including `ssh`.
fn restart(cluster: &Cluster, http: u16) -> Duration {
    let get = format!("paxos get {}", key(0));
    cluster.ssh(FOLLOWER, &get).expect(0);
    cluster.kill(FOLLOWER);
    let (begun, get) = (Instant::now(), format!("{get} --consistency local"));
    cluster.start_node(FOLLOWER);
    wait_for_probe(http, "startupz");
    cluster.ssh(FOLLOWER, &get).expect(0);
    begun.elapsed()
}

/// Polls a health probe over HTTP, because running `ssh` in a loop would take a CPU from the nodes.
fn wait_for_probe(port: u16, probe: &str) {
    poll_within(PROBE_MAX, probe, || {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        let request = format!("GET /{probe} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        stream.write_all(request.as_bytes()).ok()?;
        let mut status = [0; 12];
        stream.read_exact(&mut status).ok()?;
        status.ends_with(b"200").then_some(())
    });
}

/// Starts the lagging node. Returns the write latencies during and after the snapshot transfer.
fn catch_up(
    cluster: &Cluster,
    load: &mut Load,
    (relay, http): (&Relay, u16),
    cuts: u64,
    data: u64,
) -> [Vec<Duration>; 2] {
    let folder = cluster.directory(FOLLOWER).join("store");
    let newest = || {
        let files = fs::read_dir(&folder).into_iter().flatten().flatten().map(|file| file.path());
        files.filter(|file| file.extension().is_some_and(|kind| kind == "snapshot")).max()
    };
    let (begun, own) = (Instant::now(), newest());
    cluster.start_node(FOLLOWER);
    load.pace(|| folder.join("snapshot-received").exists());
    let (mut made, mut carried) = (0, relay.bytes());
    let sent = load.pace(|| {
        if made < cuts && relay.bytes() - carried > data / (cuts + 2) {
            relay.cut();
            (made, carried) = (made + 1, relay.bytes());
        }
        newest() > own
    });
    let installed = std::thread::scope(|scope| {
        let level = scope.spawn(|| {
            // The node is ready once it has loaded its store and has nearly caught up.
            wait_for_probe(http, "readyz");
        });
        let took = load.pace(|| level.is_finished());
        level.join().expect("the node catches up");
        took
    });
    // A linearizable read waits until the node has applied all that was acknowledged.
    cluster.ssh(FOLLOWER, &format!("paxos get {} --timeout 20s", key(0))).expect(0);
    println!("caught up after {:.1?}, its transfer cut {made} times", begun.elapsed());
    let metrics = cluster.ssh(FOLLOWER, "paxos metrics").stdout();
    for name in ["paxos_snapshot_bytes", "paxos_snapshot_received", "paxos_snapshots_installed"] {
        println!("  {}", metrics.lines().find(|line| line.starts_with(name)).expect("a metric"));
    }
    [sent, installed]
}

fn slot(cluster: &Cluster, node: &str, field: &str) -> u64 {
    poll_until("the node answers", || cluster.status(node)?[field].as_u64())
}

fn is_taking(cluster: &Cluster) -> bool {
    let writes = |node| cluster.directory(node).join("store/snapshot-written").exists();
    NODES.into_iter().any(|node| writes(node) && cluster.pid(node).is_some())
}

/// Whether a node writes a snapshot or deletes one.
fn is_busy(cluster: &Cluster) -> bool {
    let deletes = |node| {
        let open = cluster.pid(node).and_then(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok());
        let mut paths = open.into_iter().flatten().flat_map(|file| fs::read_link(file?.path()));
        paths.any(|path| path.to_string_lossy().ends_with(".snapshot (deleted)"))
    };
    is_taking(cluster) || NODES.into_iter().any(deletes)
}

/// Bytes that a node's log and snapshots take.
fn disk(cluster: &Cluster, node: &str) -> u64 {
    let folders = ["log", "store"].map(|name| fs::read_dir(cluster.directory(node).join(name)));
    let files = folders.into_iter().flatten().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.blocks() * 512).sum()
}

fn print_memory(cluster: &Cluster) {
    let mebibytes = |node, field| {
        let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(node)?)).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix(field))?;
        Some(line.split_whitespace().next()?.parse::<u64>().ok()? >> 10)
    };
    let of_all = |field| NODES.map(|node| mebibytes(node, field).expect("the node runs"));
    println!("  memory of the nodes: {:?} MiB, at most {:?}", of_all("VmRSS:"), of_all("VmHWM:"));
}

fn p99(took: &mut [Duration]) -> Duration {
    took.sort();
    took.get(took.len() * 99 / 100).copied().unwrap_or_default()
}
