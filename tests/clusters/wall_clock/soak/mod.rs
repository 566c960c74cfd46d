//! A soak test of five real nodes, whose connections all pass through a fault-injecting proxy.
//! Nodes are killed, frozen, partitioned and slowed, and their disks are filled. Clients read and
//! write throughout, and every response must be correct.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `PAXOS_TEST_SOAK_SECONDS` | 12 | how long faults are injected |
//! | `PAXOS_TEST_SEED` | random | the seed for faults and requests |
//! | `PAXOS_TEST_SOAK_WITHOUT_DISKS` | | `1`: no disk is filled |
//! | `PAXOS_TEST_SOAK_SLOW` | | `1`: slow links and a short timeout make the writers hedge |
//!
//! A run of at least [`DEMANDING_FROM`] fails unless every kind of fault took effect. Kinds that
//! did not occur in the first half are forced in the second. Filling disks requires root, so other
//! users must opt out, which the last line of output reports.
//!
//! `scripts/soak` sets these variables. A seed reproduces the faults and requests, but not their
//! outcomes, which depend on timing.

mod dialler;
mod disks;
mod faults;
pub mod proxy;
mod report;
pub mod rig;
mod stage;
pub mod stream;
mod truth;

use self::faults::Kind;
use self::report::Noted;
use self::rig::{NODES, Rig};
use self::stage::{Stage, last_until};
use self::stream::Shape;
use crate::history::{Clients, Pace, Record};
use crate::{linearizable, permit};
use std::time::{Duration, Instant, SystemTime};
use support::failover::Pauses;
use support::random::Random;
use support::workload::{self, Workload, Write};

/// How soon a new write must be acknowledged after all faults are healed. This exceeds the sum of
/// the longest election timeout (5 s), a failing connection attempt (5 s) and its backoff (2 s).
const ANSWERS_WITHIN: Duration = Duration::from_secs(15);

/// The assumed total speed of log replay, used to extend `ANSWERS_WITHIN` after nodes were killed.
/// A node reads its whole log at startup. Five nodes together read 400 MB/s on two idle cores, but
/// here they share the CPUs with the clients and the proxy.
const READ_BYTES_PER_SECOND: u64 = 200 << 20;

/// The interval between a writer's writes. It is long enough to keep an hour of writes in memory,
/// and short enough to detect pauses.
const WRITES_EVERY: Duration = Duration::from_millis(20);

/// The one-way delay between nodes in a slow run, to which as much jitter is added. The writers
/// then use `SLOW_TIMEOUT`, with which a write is late after half a second.
const SLOW_DELAY: Duration = Duration::from_millis(120);
const SLOW_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How many nodes have a writer.
const WRITERS: usize = 3;

/// The minimum request interval of each client whose history is checked for linearizability.
const REQUESTS_EVERY: Duration = Duration::from_millis(15);

/// Pauses of at least this length are reported individually.
const LONG: Duration = Duration::from_secs(1);

/// The shortest run that fills disks, because filling one takes several seconds.
const FILLED_FROM: Duration = Duration::from_secs(60);

/// The shortest run in which every kind of fault must take effect. Half of this time is enough to
/// inject each kind once.
const DEMANDING_FROM: Duration = Duration::from_secs(600);

fn from_environment(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, which is no number")))
}

fn seed() -> u64 {
    from_environment("PAXOS_TEST_SEED").unwrap_or_else(|| {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        u64::from(now.expect("it is later than 1970").subsec_nanos())
    })
}

/// Creates the cluster. It gets fillable disks unless they are disabled or the run is too short.
///
/// # Panics
/// If the run requires fillable disks and they cannot be mounted.
fn found(length: Duration) -> Rig {
    let without = std::env::var("PAXOS_TEST_SOAK_WITHOUT_DISKS").is_ok_and(|value| value == "1");
    let rig = Rig::found(match without {
        true => Err("that was asked for".to_owned()),
        false if length < FILLED_FROM => Err("that takes longer".to_owned()),
        false => Ok(()),
    });
    if let Err(why) = &rig.disks {
        println!("no disk is filled: {why}");
        assert!(
            without || length < DEMANDING_FROM,
            "a run of {} s must fill disks, and cannot: {why}; be root where file systems may be \
             mounted, or say --without-disks to scripts/soak (PAXOS_TEST_SOAK_WITHOUT_DISKS=1)",
            length.as_secs()
        );
    }
    rig
}

fn start_writers(rig: &mut Rig, is_slow: bool) -> Workload {
    if !is_slow {
        return Workload::start_every(WRITES_EVERY, &rig.cluster, &NODES[..WRITERS]);
    }
    rig.network.between_nodes = Shape { delay: SLOW_DELAY, jitter: SLOW_DELAY, ..Shape::default() };
    rig.network.heal();
    Workload::start_with((WRITES_EVERY, SLOW_TIMEOUT), &rig.cluster, &NODES[..WRITERS])
}

/// Kinds of faults that did not take effect yet.
fn owed(noted: &[Noted], has_disks: bool) -> Vec<Kind> {
    let may_be = |kind: &Kind| has_disks || *kind != Kind::DiskFull;
    Kind::all().filter(may_be).filter(|kind| report::happened(noted, *kind) == 0).collect()
}

/// Returns the extra time allowed for log replay if these faults killed any nodes.
fn reading(rig: &Rig, faults: &[Noted]) -> Duration {
    if !faults.iter().any(|fault| fault.kind.kills()) {
        return Duration::ZERO;
    }
    let bytes = |node: &&str| -> u64 {
        let entries = std::fs::read_dir(rig.cluster.directory(node).join("log"));
        let entries = entries.into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
    };
    Duration::from_secs(NODES.iter().map(bytes).sum::<u64>() / READ_BYTES_PER_SECOND)
}

/// The injected faults and the recovery times.
#[derive(Default)]
struct Played {
    noted: Vec<Noted>,
    /// For each round of faults, the time from healing to the next acknowledged write.
    back: Pauses,
}

/// Injects rounds of faults until `length` has elapsed.
fn play(
    rig: &Rig,
    seed: u64,
    length: Duration,
    begun: Instant,
    work: &Workload,
    clients: &Clients,
) -> Played {
    let stage = Stage { cluster: &rig.cluster, network: &rig.network };
    let mut random = Random::new(seed);
    let mut noted: Vec<Noted> = Vec::new();
    let mut back = Pauses::default();
    while begun.elapsed() < length {
        let demanding = length >= DEMANDING_FROM && begun.elapsed() > length / 2;
        let owed = owed(&noted, rig.disks.is_ok()).first().copied().filter(|_| demanding);
        let turn = match owed {
            Some(kind) => faults::draw_kind(&mut random, NODES.len(), kind),
            None => faults::draw(&mut random, NODES.len(), rig.disks.is_ok()),
        };
        let first = noted.len();
        clients.next_keys();
        stage.play(&turn, |kind, effective, text| {
            let from = Instant::now();
            let text = format!("{:.1} s: {text}", begun.elapsed().as_secs_f64());
            println!("{text}");
            noted.push(Noted { kind, effective, text, from, to: from });
        });
        let healed = Instant::now();
        noted[first..].iter_mut().for_each(|fault| fault.to = healed);
        clients.next_keys();
        let took = work.next_acknowledged(healed);
        let limit = ANSWERS_WITHIN + reading(rig, &noted[first..]);
        assert!(
            took <= limit,
            "all was healed, and no write acknowledged for {took:?}; the limit is {limit:?}"
        );
        back.add(took);
        last_until(Instant::now() + turn.quiet);
        for node in NODES {
            assert!(rig.cluster.pid(node).is_some(), "{node} ended by itself; see its paxos.log");
        }
    }
    Played { noted, back }
}

/// Asserts that all responses to clients were correct, and prints statistics.
fn judge(rig: &Rig, history: &[Write], mut record: Record) {
    let (slot, revision) = truth::same_position(&rig.cluster);
    let held = truth::held(&rig.cluster);
    let unknown = record.events.iter().filter(|event| event.ended.is_none()).count();
    let operations = record.events.len();
    let (done, unknown_once, not_applied) = workload::count(history);
    let acknowledged = done + truth::acknowledged(&record.events);
    println!(
        "writes: {acknowledged} acknowledged ({done} of them to a key of their own), {} unknown, \
         {not_applied} failed and certainly not applied; {} other requests without an answer",
        unknown + unknown_once,
        record.refused
    );
    for at in &held {
        let lost = truth::lost(history, &at.once);
        let contradictions = workload::contradictions(history, &at.once);
        let first: Vec<&String> = contradictions.iter().take(10).collect();
        assert!(
            contradictions.is_empty(),
            "{}: {} lost, {} lies: {first:#?}",
            at.node,
            lost.len(),
            contradictions.len()
        );
        let same = at.once == held[0].once && at.shared == held[0].shared;
        assert!(same, "{} holds something else than {}", at.node, held[0].node);
    }
    println!("lost: 0, applied twice: 0, read back from each of {} nodes", held.len());
    let reads: Vec<_> =
        held.iter().flat_map(|held| truth::last_reads(&record.events, held)).collect();
    let count = reads.len();
    record.events.extend(reads);
    let unexplained = linearizable::unexplained(&record.events);
    for key in &unexplained {
        report::history(&record.events, key).iter().for_each(|line| eprintln!("{line}"));
    }
    assert!(unexplained.is_empty(), "nothing explains what was told of {unexplained:?}");
    let keys = linearizable::by_key(&record.events).len();
    println!("histories: {keys} keys with {operations} operations, all linearizable");
    println!("state: equal on all nodes, slot {slot}, revision {revision}");
    truth::planted_lies_are_found(history, &held[0], &mut record.events, count);
    println!("planted lies (a stale read, a lost value, a lost write): all found");
}

#[test]
#[ignore = "slow, so .ci/run runs it; see a_leader_may_die_hang_or_resign"]
fn what_clients_are_told_is_true_whatever_goes_wrong() {
    let _permit = permit::exclusive();
    let seed = seed();
    let length = Duration::from_secs(from_environment("PAXOS_TEST_SOAK_SECONDS").unwrap_or(12));
    println!("seed {seed}, {} s of faults", length.as_secs());
    let (mut rig, is_slow) = (found(length), from_environment("PAXOS_TEST_SOAK_SLOW") == Some(1));
    let work = start_writers(&mut rig, is_slow);
    work.next_acknowledged(Instant::now());
    let begun = Instant::now();
    let mut played = Played::default();
    let pace = Pace { every: REQUESTS_EVERY, readers: true, seed };
    let record = Clients::record_at(pace, &rig.cluster, &NODES, |clients| {
        played = play(&rig, seed, length, begun, &work, clients);
        rig.cluster.wait_healthy();
    });
    let ended = Instant::now();
    let (hedges, history) = (work.hedges(), work.finish());
    let times = report::acknowledgements(&history);
    println!(
        "\nsoak: seed {seed}, {:.1} minutes, {} nodes, {} clients",
        (ended - begun).as_secs_f64() / 60.0,
        NODES.len(),
        2 * NODES.len() + WRITERS
    );
    let Played { noted, back } = played;
    println!("faults: {}; hedges: {hedges} for {} writes", noted.len(), history.len());
    report::by_kind(&noted, &times).iter().for_each(|line| println!("{line}"));
    report::long_pauses(&noted, &times, LONG).iter().for_each(|line| println!("{line}"));
    println!("{}", back.line("from when all was healed to a write that is acknowledged"));
    let mut dialled = rig.network.dialled();
    let by_clients = dialled.pop().expect("clients are counted");
    println!("connections: by each node {dialled:?}, by clients {by_clients}");
    // If the proxy mistook nodes for clients, partitions would have no effect.
    assert!(dialled.iter().all(|count| *count > 0), "a node's connections are not known as its");
    judge(&rig, &history, record);
    assert!(!is_slow || hedges * 10 >= history.len() as u64, "too few writes were hedged");
    let owed = owed(&noted, rig.disks.is_ok());
    let kinds: Vec<&str> = owed.iter().map(|kind| kind.name()).collect();
    assert!(length < DEMANDING_FROM || owed.is_empty(), "never happened: {}", kinds.join(", "));
    // `scripts/soak` has this in its last line.
    match &rig.disks {
        Ok(_) => println!("disks: {} were full", report::happened(&noted, Kind::DiskFull)),
        Err(why) => println!("disks: none was filled, for {why}"),
    }
}
