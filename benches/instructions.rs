//! Counts the instructions and allocations for each kind of request, summed over three nodes.
//! Requests through the etcd API also include the sidecar. Two more rows count local commands: see
//! [`commands`].
//!
//! `cargo bench --bench instructions -- [WORD...]` runs the rows whose name contains a `WORD`, or
//! all rows. With `--exact`, each `WORD` is the whole name of a row.
//!
//! The nodes run under Valgrind's callgrind, and 64 clients with one connection each send 256-byte
//! values. Work done on timer ticks is excluded. Other periodic work, such as sending heartbeats,
//! is included, and a slower machine does more of it per request. The *net* instructions leave out
//! that work, as estimated from the idle cluster.
//!
//! To measure another build, set `PAXOS_TEST_CTL` to its `paxos` binary, which must have symbols so
//! that ticks can be excluded. Set `PAXOS_BENCH_PROFILES` to a folder to keep the profiles for
//! `callgrind_annotate`.

#[allow(dead_code, reason = "other benchmarks use more of it")]
mod measure;

use futures::future::join_all;
use measure::batch::{BatchClient, Holder};
use measure::commands;
use measure::grpc::{EtcdClient, Tls, as_sidecar};
use measure::watchers;
use measure::{KEYS, To, connect, fill};
use paxos_ssh_controller::tools::bench::loops::{Client, Kind};
use paxos_ssh_interface::command::words::request::Consistency;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use support::{ALL_ROLES, ChildGuard, Cluster, NODES, Quorums};
use support::{free_port, inventory, poll_until, poll_within, run};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

const CLIENTS: usize = 64;

/// Requests per client in one round. A tenth as many are sent first as a warm-up.
const REQUESTS: u64 = 50;

/// The number of rounds. The lowest count is reported, which excludes occasional background work.
const ROUNDS: usize = 3;

/// How long the idle processes are measured for each row. It covers two health probes.
const IDLE_TIME: Duration = Duration::from_secs(4);

/// Callgrind slows a node down about fifty times.
const START_LIMIT: Duration = Duration::from_secs(120);

/// The pause between attempts, which leaves CPU time to the starting sidecar.
const START_PAUSE: Duration = Duration::from_millis(200);

/// The whole run writes less than half a segment, so no node prepares the next one. Valgrind runs
/// one thread at a time, so that work could make a request miss its deadline.
const LOG_SEGMENT: &str = "64MiB";

/// How many log lines of each process to show on failure. More would bury the failure itself.
const LOG_LINES: usize = 30;

/// The type whose methods run the ticks, as the symbols spell it.
const RUNNER: &str = "<paxos_ssh_server::node::runtime::event_loop::Runner<\
    paxos_ssh_server::disk::log::DiskLog, \
    paxos_ssh_server::node::runtime::departures::Departures, \
    paxos_ssh_server::node::runtime::clock::SystemWorld>>";

/// Functions to exclude, because their work depends on time and not on requests: ticks and log
/// scrubbing. The names are complete, because callgrind missed one of two patterns that began with
/// the same wildcard.
const TICKS: [(&str, &str); 3] = [
    (RUNNER, "tick"),
    (RUNNER, "publish"),
    ("<paxos_ssh_server::disk::log::reader::Reader>", "scrub"),
];

/// The work of one process during a measurement.
struct Work {
    /// The instructions and the allocations.
    counts: [u64; 2],
    millis: u64,
}

impl Work {
    /// Returns the instructions, less those that the idle process would execute in that time.
    fn above(&self, idle: &Work) -> u64 {
        self.counts[0].saturating_sub(idle.counts[0] * self.millis / idle.millis)
    }
}

/// A node or a sidecar under callgrind.
struct Counted {
    name: &'static str,
    process: ChildGuard,
    log: PathBuf,
    profile: PathBuf,
    dumps: u32,
    zeroed: Instant,
}

impl Counted {
    fn node(cluster: &Cluster, name: &'static str) -> Counted {
        let config = cluster.directory(name).join("config.yaml");
        let text = fs::read_to_string(&config).expect("it was deployed");
        // A slow leader must not be replaced. Heartbeats keep their usual pace.
        let text = format!("{text}\nelection_timeout: {{min: 3s}}\nheartbeat_interval: 50ms\n");
        fs::write(&config, text).expect("the directory is ours");
        Counted::start(cluster, name, |command| _ = command.args(["node", "--config"]).arg(config))
    }

    fn start(cluster: &Cluster, name: &'static str, add: impl FnOnce(&mut Command)) -> Counted {
        let log = cluster.path(&format!("{name}.log"));
        let profile = cluster.path(&format!("{name}.profile"));
        let mut command = under_callgrind(cluster, "paxos", &profile);
        add(&mut command);
        command.stdin(Stdio::null()).stderr(fs::File::create(&log).expect("the directory is ours"));
        let process = ChildGuard(command.spawn().expect("valgrind is installed"));
        Counted { name, process, log, profile, dumps: 0, zeroed: Instant::now() }
    }

    fn tell(&self, word: &str) {
        let pid = format!("--pid={}", self.process.0.id());
        run(Command::new("vgdb").args([&pid, word]), b"").expect(0);
    }

    fn zero(&mut self) {
        self.tell("zero");
        self.zeroed = Instant::now();
    }

    /// Returns the work since `zero`.
    fn count(&mut self, row: &str) -> Work {
        let millis = self.zeroed.elapsed().as_millis() as u64;
        self.tell("dump");
        self.dumps += 1;
        let path = format!("{}.{}", self.profile.display(), self.dumps);
        let counts = read_counts(Path::new(&path));
        if let Some(folder) = std::env::var_os("PAXOS_BENCH_PROFILES") {
            let name = format!("{}.{}", row.replace(' ', "-"), self.name);
            fs::copy(&path, Path::new(&folder).join(name)).expect("the folder exists");
        }
        Work { counts, millis }
    }
}

/// Returns the command that runs the measured build under callgrind, with the name `name`.
fn under_callgrind(cluster: &Cluster, name: &str, profile: &Path) -> Command {
    // The deployed program has no symbols.
    let program = std::env::var_os("PAXOS_TEST_CTL");
    let program = program.map_or_else(|| env!("CARGO_BIN_EXE_paxos").into(), PathBuf::from);
    let excluded = TICKS.map(|(owner, method)| format!("{owner}::{method}"));
    // Callgrind ignores a name that matches nothing, and would then count the ticks as requests.
    let symbols = Command::new("nm").arg("--demangle").arg(&program).output().expect("nm runs");
    let symbols = String::from_utf8_lossy(&symbols.stdout);
    for function in &excluded {
        assert!(symbols.contains(function), "the program has no {function}; update TICKS");
    }
    let link = cluster.path(name);
    let _made_by_the_first_call = std::os::unix::fs::symlink(program, &link);
    let mut command = Command::new("valgrind");
    command.args(["--quiet", "--tool=callgrind"]);
    command.args(excluded.map(|function| format!("--toggle-collect={function}")));
    command.args(["--collect-atstart=yes", "--fair-sched=yes"]);
    command.arg(format!("--callgrind-out-file={}", profile.display())).arg(link);
    command
}

/// Waits for a profile, and returns its instructions and allocations.
fn read_counts(profile: &Path) -> [u64; 2] {
    poll_until("callgrind has written its profile", || {
        let text = fs::read_to_string(profile).ok()?;
        let total = text.lines().find_map(|line| line.strip_prefix("totals: ")?.parse().ok());
        Some([total?, allocations(&text)])
    })
}

/// Measures the local commands, against nodes that run at full speed.
fn count_commands(cluster: &Cluster) {
    for (row, program, load) in commands::ROWS.into_iter().filter(|it| is_wanted(it.0)) {
        let profile = cluster.path("command.profile");
        let [(few, small), (many, large)] = [false, true].map(|is_large| {
            let requests = load(cluster, under_callgrind(cluster, program, &profile), is_large);
            (requests, read_counts(&profile))
        });
        let [instructions, allocations] =
            [0, 1].map(|nth| large[nth].saturating_sub(small[nth]) / (many - few));
        println!(
            "{row}: {instructions} instructions, {allocations} allocations, {instructions} net"
        );
    }
}

/// Counts the allocator calls in a profile. Callgrind prints each function's name once, and then
/// refers to it by number.
fn allocations(profile: &str) -> u64 {
    const ALLOCATORS: &[&str] = &[
        "mi_wmalloc_small",
        "mi_malloc",
        "mi_malloc_aligned",
        "mi_wzalloc_small",
        "mi_zalloc",
        "mi_zalloc_aligned",
        "mi_realloc",
        "mi_realloc_aligned",
    ];
    let (mut numbers, mut is_called, mut count) = (Vec::new(), false, 0);
    for line in profile.lines() {
        if let Some(function) = line.strip_prefix("cfn=").or(line.strip_prefix("fn=")) {
            let (number, name) = function.split_once(' ').unwrap_or((function, ""));
            numbers.extend(ALLOCATORS.contains(&name).then_some(number));
            is_called = line.starts_with('c') && numbers.contains(&number);
        } else if let Some(calls) = line.strip_prefix("calls=").filter(|_| is_called) {
            count += calls.split(' ').next().and_then(|calls| calls.parse().ok()).unwrap_or(0);
        }
    }
    count
}

impl Drop for Counted {
    /// Stops the process with SIGTERM, because Valgrind leaves its pipes behind after SIGKILL.
    fn drop(&mut self) {
        let _ended_already = kill_process(Pid::from_child(&self.process.0), Signal::TERM);
        let status = poll_until("the process ends", || self.process.0.try_wait().ok().flatten());
        if std::thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            eprintln!("--- {} under callgrind ended with {status}; its last lines:", self.name);
            let skipped = log.lines().count().saturating_sub(LOG_LINES);
            log.lines().skip(skipped).for_each(|line| eprintln!("{line}"));
        }
    }
}

/// Sends `requests` sequential requests from each client.
async fn send(clients: &mut [impl Client], kind: Kind, requests: u64) {
    let shares = (0..).zip(clients).map(|(place, client)| async move {
        for nth in 0..requests {
            // A large prime spreads the requests over the keys.
            let key = (place * REQUESTS + nth) * 7919 % KEYS;
            client.request(kind, key).await.expect("the cluster is healthy");
        }
    });
    join_all(shares).await;
}

fn is_wanted(row: &str) -> bool {
    let is_exact = std::env::args().any(|word| word == "--exact");
    let words = Vec::from_iter(std::env::args().skip(1).filter(|word| !word.starts_with('-')));
    let selects = |word: &String| if is_exact { row == word } else { row.contains(word) };
    words.is_empty() || words.iter().any(selects)
}

async fn count(row: &str, all: &mut [Counted], mut clients: Vec<impl Client>, kind: Kind) {
    send(&mut clients, kind, REQUESTS / 10).await;
    all.iter_mut().for_each(Counted::zero);
    sleep(IDLE_TIME).await;
    let idle: Vec<Work> = all.iter_mut().map(|process| process.count("idle")).collect();
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        all.iter_mut().for_each(Counted::zero);
        send(&mut clients, kind, REQUESTS).await;
        rounds.push(Vec::from_iter(all.iter_mut().map(|process| process.count(row))));
    }
    let total = |round: &[Work], nth: usize| round.iter().map(|it| it.counts[nth]).sum::<u64>();
    let lowest = rounds.iter().min_by_key(|round| total(round, 0)).expect("there are rounds");
    let net = lowest.iter().zip(&idle).map(|(work, idle)| work.above(idle)).sum();
    let [instructions, allocations, net] =
        [total(lowest, 0), total(lowest, 1), net].map(|all| all / (CLIENTS as u64 * REQUESTS));
    println!("{row}: {instructions} instructions, {allocations} allocations, {net} net");
}

/// Waits until a put succeeds; an open port is not enough. The first TLS handshake seeds AWS-LC's
/// random numbers, which under callgrind can outlast the sidecar's deadline for a handshake.
async fn wait_for_sidecar(port: u16, tls: Option<&Tls>) {
    let put = async || {
        let mut client = EtcdClient::try_connect(port, tls).await.map_err(|it| it.to_string())?;
        client.request(Kind::Put, 0).await.map_err(|failure| failure.message)
    };
    let mut last_error = None;
    let trying = async {
        while let Err(error) = put().await {
            last_error = Some(error);
            sleep(START_PAUSE).await;
        }
    };
    let is_ready = timeout(START_LIMIT, Box::pin(trying)).await.is_ok();
    assert!(is_ready, "the sidecar answered no put in {START_LIMIT:?}; last error: {last_error:?}");
}

async fn count_rows(cluster: &Cluster, mut all: Vec<Counted>) {
    let open = |consistency| connect(cluster, CLIENTS, To::All, consistency);
    let fresh = Consistency::Linearizable;
    let of_rust = [
        ("put", Kind::Put, fresh),
        ("linearizable get", Kind::Get, fresh),
        ("local get", Kind::Get, Consistency::Local),
    ];
    for (row, kind, consistency) in of_rust.into_iter().filter(|it| is_wanted(it.0)) {
        count(row, &mut all, open(consistency).await, kind).await;
    }
    let of_batch = [("batch put", Kind::Put), ("batch get", Kind::Get)];
    for (row, kind) in of_batch.into_iter().filter(|it| is_wanted(it.0)) {
        let clients = join_all(open(fresh).await.into_iter().map(BatchClient::beside)).await;
        count(row, &mut all, clients, kind).await;
    }
    if is_wanted("batch renewal") {
        let holders = join_all(open(fresh).await.into_iter().map(Holder::beside)).await;
        count("batch renewal", &mut all, holders, Kind::Put).await;
    }
    let tls = Tls::new(cluster);
    let of_etcd = [("etcd put", "sidecar", None), ("etcd put with TLS", "tls", Some(&tls))];
    for (row, name, tls) in of_etcd.into_iter().filter(|it| is_wanted(it.0)) {
        let (port, mut clients) = (free_port(), Vec::new());
        all.push(Counted::start(cluster, name, |command| as_sidecar(command, cluster, port, tls)));
        wait_for_sidecar(port, tls).await;
        for _ in 0..CLIENTS {
            clients.push(EtcdClient::connect_with(port, tls).await);
        }
        count(row, &mut all, clients, Kind::Put).await;
        all.pop();
    }
    // This row is last, because a node keeps watch cursors for a while and matches each write
    // against them.
    if is_wanted("page of events") {
        count("page of events", &mut all, watchers::open(cluster, CLIENTS).await, Kind::Get).await;
    }
}

fn start_cluster() -> Cluster {
    let (nodes, ports) = (NODES.map(|node| (node, ALL_ROLES)), NODES.map(|_| free_port()));
    let vars = format!("vars:\n    paxos_settings: {{log_segment: {LOG_SEGMENT}}}");
    let cluster = Cluster::undeployed(NODES.to_vec());
    cluster.deploy_inventory(
        &inventory(&nodes, &ports, Quorums::Majority).replacen("vars:", &vars, 1),
    );
    cluster
}

fn main() {
    // They have their own cluster, so that their writes do not fill the log segment.
    count_commands(&Cluster::start());
    let cluster = start_cluster();
    let runtime = Runtime::new().expect("threads can be started");
    let open = |consistency| runtime.block_on(connect(&cluster, CLIENTS, To::All, consistency));
    runtime.block_on(fill(open(Consistency::Linearizable)));
    cluster.nodes.iter().for_each(|node| cluster.kill(node));
    let nodes = cluster.nodes.iter().map(|node| Counted::node(&cluster, node)).collect();
    for node in &cluster.nodes {
        let is_healthy = || cluster.status(node).filter(|status| status["health"] == "healthy");
        poll_within(START_LIMIT, "the node is healthy under callgrind", is_healthy);
    }
    // The sidecar connects to the first node, and its requests cost less if that node is the
    // leader.
    cluster.ssh("node1", "paxos leader transfer node1 --timeout 60s").expect(0);
    runtime.block_on(Box::pin(count_rows(&cluster, nodes)));
    let log = fs::read_dir(cluster.directory("node1").join("log")).expect("it has a log");
    let is_segment =
        |file: &fs::DirEntry| file.file_name() != "LOCK" && file.file_name() != "identity";
    let segments = log.flatten().filter(is_segment).count();
    assert_eq!(segments, 1, "the run has prepared another segment; raise LOG_SEGMENT");
}
