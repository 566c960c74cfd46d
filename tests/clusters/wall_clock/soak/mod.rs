//! A soak test of five real nodes, whose connections all pass through a fault-injecting proxy.
//! Nodes are killed, frozen, partitioned and slowed, and their disks are filled. Clients read and
//! write throughout, and every response must be correct. There are two kinds of client: the writers
//! of a [`Workload`], and the [`Clients`] that record a history for the linearizability checker.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `PAXOS_TEST_SOAK_SECONDS` | 12 | how long faults are injected |
//! | `PAXOS_TEST_SEED` | random | the seed for faults and requests |
//! | `PAXOS_TEST_SOAK_WITHOUT_DISKS` | | `1`: no disk is filled |
//! | `PAXOS_TEST_SOAK_SLOW` | | `1`: slow links make writers hedge (resend to another node) |
//!
//! A run of at least [`FULL_RUN_MIN`] fails unless every kind of fault took effect. Kinds that did
//! not occur in the first half are forced in the second. Filling disks requires root, so other
//! users must opt out of it. The last line of output reports whether disks were filled.
//!
//! `scripts/soak` sets these variables. A seed reproduces the faults and requests, but not their
//! outcomes, which depend on timing.

mod checks;
mod disks;
mod faults;
mod fixture;
mod injector;
mod report;

use self::faults::Kind;
use self::fixture::{NODES, ProxiedCluster};
use self::injector::{Injector, sleep_until};
use self::report::InjectedFault;
use crate::history::{Clients, Pace};
use crate::permit;
use crate::proxy::Shape;
use std::time::{Duration, Instant, SystemTime};
use support::failover::Pauses;
use support::random::Random;
use support::workload::Workload;

/// How soon a new write must be acknowledged after all faults are healed. This exceeds the sum of
/// the longest election timeout (5 s), a failing connection attempt (5 s) and its backoff (2 s).
const RECOVERY_LIMIT: Duration = Duration::from_secs(15);

/// The assumed total speed of log replay, used to extend `RECOVERY_LIMIT` after nodes were killed.
/// A node reads its whole log at startup. Five nodes together read 400 MB/s on two idle cores, but
/// here they share the CPUs with the clients and the proxy.
const REPLAY_BYTES_PER_SECOND: u64 = 200 << 20;

/// The interval between a writer's writes. It is long enough to keep an hour of writes in memory,
/// and short enough to detect pauses.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// The one-way delay between nodes in a slow run, to which as much jitter is added. The writers
/// then use `SLOW_TIMEOUT`, which makes them hedge a write after half a second.
const SLOW_DELAY: Duration = Duration::from_millis(120);
const SLOW_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How many nodes have a writer.
const WRITERS: usize = 3;

/// The minimum request interval of each client whose history is checked for linearizability.
const REQUEST_INTERVAL: Duration = Duration::from_millis(15);

/// Pauses of at least this length are reported individually.
const LONG_PAUSE: Duration = Duration::from_secs(1);

/// The shortest run that fills disks, because filling one takes several seconds.
const DISK_RUN_MIN: Duration = Duration::from_secs(60);

/// The shortest run in which every kind of fault must take effect. Half of this time is enough to
/// inject each kind once.
const FULL_RUN_MIN: Duration = Duration::from_secs(600);

fn from_environment(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, which is not a number")))
}

fn seed() -> u64 {
    from_environment("PAXOS_TEST_SEED").unwrap_or_else(|| {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        u64::from(now.expect("the clock is past 1970").subsec_nanos())
    })
}

/// Creates the cluster. It gets fillable disks unless they are disabled or the run is too short.
///
/// # Panics
/// If the run requires fillable disks and they cannot be mounted.
fn start_cluster(length: Duration) -> ProxiedCluster {
    let opted_out = std::env::var("PAXOS_TEST_SOAK_WITHOUT_DISKS").is_ok_and(|value| value == "1");
    let fixture = ProxiedCluster::start(match opted_out {
        true => Err("the run opted out".to_owned()),
        false if length < DISK_RUN_MIN => Err("the run is too short".to_owned()),
        false => Ok(()),
    });
    if let Err(reason) = &fixture.disks {
        println!("no disk is filled: {reason}");
        assert!(
            opted_out || length < FULL_RUN_MIN,
            "a run of {} s must fill disks, but cannot: {reason}; run as root with permission to \
             mount, or pass --without-disks to scripts/soak (PAXOS_TEST_SOAK_WITHOUT_DISKS=1)",
            length.as_secs()
        );
    }
    fixture
}

/// Starts the writers. For a slow run, first adds latency to all links between nodes.
fn start_writers(fixture: &mut ProxiedCluster, is_slow: bool) -> Workload {
    if !is_slow {
        return Workload::start_every(WRITE_INTERVAL, &fixture.cluster, &NODES[..WRITERS]);
    }
    fixture.proxy.between_nodes =
        Shape { delay: SLOW_DELAY, jitter: SLOW_DELAY, ..Shape::default() };
    fixture.proxy.heal();
    Workload::start_with((WRITE_INTERVAL, SLOW_TIMEOUT), &fixture.cluster, &NODES[..WRITERS])
}

/// Returns the kinds of fault that have not yet taken effect.
fn missing_kinds(injected: &[InjectedFault], has_disks: bool) -> Vec<Kind> {
    let is_possible = |kind: &Kind| has_disks || *kind != Kind::DiskFull;
    Kind::all()
        .filter(is_possible)
        .filter(|kind| report::count_effective(injected, *kind) == 0)
        .collect()
}

/// Returns the extra time allowed for log replay if these faults killed any nodes.
fn replay_allowance(fixture: &ProxiedCluster, faults: &[InjectedFault]) -> Duration {
    if !faults.iter().any(|fault| fault.kind.kills()) {
        return Duration::ZERO;
    }
    let bytes = |node: &&str| -> u64 {
        let entries = std::fs::read_dir(fixture.cluster.directory(node).join("log"));
        let entries = entries.into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
    };
    Duration::from_secs(NODES.iter().map(bytes).sum::<u64>() / REPLAY_BYTES_PER_SECOND)
}

/// The injected faults and the recovery times.
#[derive(Default)]
struct FaultLog {
    injected: Vec<InjectedFault>,
    /// For each round of faults, the time from healing to the next acknowledged write.
    recoveries: Pauses,
}

/// Injects rounds of faults until `length` has elapsed.
fn inject_faults(
    fixture: &ProxiedCluster,
    seed: u64,
    length: Duration,
    begun: Instant,
    workload: &Workload,
    clients: &Clients,
) -> FaultLog {
    let injector = Injector { cluster: &fixture.cluster, proxy: &fixture.proxy };
    let mut random = Random::new(seed);
    let mut injected: Vec<InjectedFault> = Vec::new();
    let mut recoveries = Pauses::default();
    while begun.elapsed() < length {
        let forces_missing = length >= FULL_RUN_MIN && begun.elapsed() > length / 2;
        let missing = missing_kinds(&injected, fixture.disks.is_ok());
        let round = match missing.first().copied().filter(|_| forces_missing) {
            Some(kind) => faults::round_of_kind(&mut random, NODES.len(), kind),
            None => faults::random_round(&mut random, NODES.len(), fixture.disks.is_ok()),
        };
        let first = injected.len();
        clients.next_keys();
        injector.run_round(&round, |kind, effective, description| {
            let started = Instant::now();
            let description = format!("{:.1} s: {description}", begun.elapsed().as_secs_f64());
            println!("{description}");
            injected.push(InjectedFault { kind, effective, description, started, healed: started });
        });
        let healed = Instant::now();
        injected[first..].iter_mut().for_each(|fault| fault.healed = healed);
        clients.next_keys();
        let took = workload.next_acknowledged(healed);
        let limit = RECOVERY_LIMIT + replay_allowance(fixture, &injected[first..]);
        assert!(
            took <= limit,
            "no write was acknowledged for {took:?} after healing; the limit is {limit:?}"
        );
        recoveries.add(took);
        sleep_until(Instant::now() + round.quiet);
        for node in NODES {
            assert!(
                fixture.cluster.pid(node).is_some(),
                "{node} exited unexpectedly; see its paxos.log"
            );
        }
    }
    FaultLog { injected, recoveries }
}

/// The soak test. `scripts/soak` runs it by name, and `scripts/evidence` parses its output.
#[test]
#[ignore = "slow, so .ci/run runs it; see the test of failover with three nodes"]
fn what_clients_are_told_is_true_whatever_goes_wrong() {
    let _permit = permit::exclusive();
    let seed = seed();
    let length = Duration::from_secs(from_environment("PAXOS_TEST_SOAK_SECONDS").unwrap_or(12));
    println!("seed {seed}, {} s of faults", length.as_secs());
    let mut fixture = start_cluster(length);
    let is_slow = from_environment("PAXOS_TEST_SOAK_SLOW") == Some(1);
    let workload = start_writers(&mut fixture, is_slow);
    workload.next_acknowledged(Instant::now());
    let begun = Instant::now();
    let mut log = FaultLog::default();
    let pace = Pace { every: REQUEST_INTERVAL, readers: true, seed };
    let record = Clients::record_at(pace, &fixture.cluster, &NODES, |clients| {
        log = inject_faults(&fixture, seed, length, begun, &workload, clients);
        fixture.cluster.wait_healthy();
    });
    let ended = Instant::now();

    let (hedges, history) = (workload.hedges(), workload.finish());
    let times = report::acknowledgements(&history);
    println!(
        "\nsoak: seed {seed}, {:.1} minutes, {} nodes, {} clients",
        (ended - begun).as_secs_f64() / 60.0,
        NODES.len(),
        2 * NODES.len() + WRITERS
    );
    let FaultLog { injected, recoveries } = log;
    println!("faults: {}; hedges: {hedges} for {} writes", injected.len(), history.len());
    report::by_kind(&injected, &times).iter().for_each(|line| println!("{line}"));
    report::long_pauses(&injected, &times, LONG_PAUSE).iter().for_each(|line| println!("{line}"));
    println!("{}", recoveries.line("from healing to the next acknowledged write"));
    let mut by_nodes = fixture.proxy.connections_opened();
    let by_clients = by_nodes.pop().expect("clients are counted");
    println!("connections: by each node {by_nodes:?}, by clients {by_clients}");
    // If the proxy mistook nodes for clients, partitions would have no effect.
    assert!(by_nodes.iter().all(|count| *count > 0), "the proxy did not identify every node");

    checks::check_responses(&fixture.cluster, &history, record);
    // A slow run must hedge at least a tenth of its writes.
    assert!(!is_slow || hedges * 10 >= history.len() as u64, "too few writes were hedged");
    let missing = missing_kinds(&injected, fixture.disks.is_ok());
    assert!(length < FULL_RUN_MIN || missing.is_empty(), "these never occurred: {missing:?}");
    let full_disks = report::count_effective(&injected, Kind::DiskFull);
    match &fixture.disks {
        Ok(_) => println!("disks: {full_disks} were full"),
        Err(reason) => println!("disks: none was filled, because {reason}"),
    }
}
