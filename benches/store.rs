//! Measures the store's write speed, read speed and memory use.
//!
//! Run with `cargo bench --bench store -- [KEYS]` (a million by default). One session puts 24-byte
//! keys with 256-byte values in random order, and acknowledges results as it goes. As in a node, a
//! read view is taken every 64 slots. Finally, a snapshot is written to the temporary directory and
//! loaded.

use bytes::Bytes;
use paxos_ssh_core::codec::command::decode_command;
use paxos_ssh_core::internal::apply;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::configuration::*;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::engine::Engine;
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::files::Kernel;
use paxos_ssh_server::disk::snapshots::thread::open_stepped;
use paxos_ssh_server::disk::snapshots::{Snapshot, SnapshotEvent, SnapshotHead, Snapshots};
use paxos_ssh_server::internal::node::encode_command;
use std::collections::BTreeMap;
use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

const KEYS_DEFAULT: u64 = 1_000_000;
const VALUE_BYTES: usize = 256;
const SLOTS_PER_VIEW: u64 = 64;
/// How far the client's acknowledgements lag behind.
const IN_FLIGHT: u64 = 64;
const READS: u64 = 200_000;

fn main() {
    // Cargo passes --bench as well.
    let keys = std::env::args().find_map(|word| word.parse().ok()).unwrap_or(KEYS_DEFAULT);
    let store = measure("memory engine", MemoryEngine::new(), keys);
    measure_snapshot(store);
}

fn key(number: u64) -> Bytes {
    // Multiplying by an odd constant shuffles the numbers without repeating one.
    Bytes::from(format!("key/{:020}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
}

fn put(session: SessionId, sequence: u64, number: u64) -> Bytes {
    let value = Bytes::from(vec![number as u8; VALUE_BYTES]);
    let condition = Condition::Always;
    encode_command(&Command {
        session,
        sequence,
        acknowledged_below: sequence.saturating_sub(IN_FLIGHT),
        principal: "bench".into(),
        requester: None,
        request_id: None,
        operation: Operation::put(key(number), value, condition),
    })
}

fn measure<E: Engine>(name: &str, engine: E, keys: u64) -> Store<E> {
    let mut store = Store::new(engine);
    let open = Command {
        session: SessionId::NONE,
        sequence: 0,
        acknowledged_below: 0,
        principal: "bench".into(),
        requester: None,
        request_id: None,
        operation: Operation::OpenSession { nonce: 1 },
    };
    let slot = store.applied().next();
    let opened = apply(&mut store, slot, ClusterTime(1), Some(open));
    let Some(Outcome::SessionOpened(session)) = opened else {
        panic!("the session did not open: {opened:?}");
    };
    let before = resident_bytes();
    let rounds = [("put new", 0), ("put again", keys)];
    for (what, first_sequence) in rounds {
        let mut view = store.view();
        let mut spent = Duration::ZERO;
        for chunk in 0..keys.div_ceil(SLOTS_PER_VIEW) {
            let numbers = chunk * SLOTS_PER_VIEW..keys.min((chunk + 1) * SLOTS_PER_VIEW);
            let commands: Vec<Bytes> =
                numbers.map(|number| put(session, first_sequence + number, number)).collect();
            let start = processor_time();
            for bytes in &commands {
                let command = decode_command(bytes).expect("it was encoded just now");
                let slot = store.applied().next();
                black_box(apply(&mut store, slot, ClusterTime(slot.0), Some(command)));
            }
            view = store.view();
            spent += processor_time() - start;
        }
        report(name, what, keys, spent);
        black_box(view);
    }
    let resident = resident_bytes().saturating_sub(before) >> 20;
    println!("{name}: {resident} MiB for {keys} keys ({} per key)", (resident << 20) / keys);
    let view = store.view();
    let start = processor_time();
    for number in 0..READS {
        black_box(view.get(&key(number * 7919 % keys)).expect("every key was put"));
    }
    report(name, "get", READS, processor_time() - start);
    let start = processor_time();
    let all = view.list(b"", None, usize::MAX);
    report(name, "list all, per key", all.len() as u64, processor_time() - start);
    let start = processor_time();
    for _ in 0..READS {
        black_box(store.view());
    }
    report(name, "view", READS, processor_time() - start);
    store
}

fn head(store: &Store<MemoryEngine>) -> SnapshotHead {
    let proposer = ProposerId::new(1).ok();
    let roles = Roles { proposer, acceptor: Some(VoterGeneration(1)), learner: true };
    let member = Member { name: "node1".into(), address: "a:1".into(), roles };
    let members = BTreeMap::from([(NodeId(1), member)]);
    let quorums = QuorumSystem::majority(1).expect("one is a majority of one");
    let configuration = Configuration::new(ConfigurationNumber(1), members, quorums);
    let configurations = vec![(Slot(1), configuration.expect("it has every role"))];
    SnapshotHead {
        cluster: ClusterId(1),
        point: SnapshotPoint { slot: store.applied(), configurations },
        time: store.time(),
        cluster_version: store.cluster_version(),
        bundles: store.bundles(),
        counted: 0,
        entry_checksums: Bytes::new(),
    }
}

fn measure_snapshot(store: Store<MemoryEngine>) {
    let directory = tempfile::tempdir().expect("there is a directory for temporary files");
    let opened = open_stepped(directory.path(), ClusterId(1), true, Arc::new(Kernel));
    let (mut snapshots, mut worker) = opened.expect("the directory can be read");
    let (clock, processor) = (Instant::now(), processor_time());
    snapshots.take(Snapshot { head: head(&store), store: Some(store.view()) });
    while worker.is_wanted() {
        if let Some(SnapshotEvent::Taken { bytes, took, .. }) = worker.step(clock.elapsed()) {
            println!("snapshot: {} MiB written in {took:.2?}", bytes >> 20);
        }
    }
    println!("snapshot: that took {:.2?} of processor time", processor_time() - processor);
    let (applied, digest) = (store.applied(), store.digest());
    drop(store);
    let (clock, processor) = (Instant::now(), processor_time());
    let loaded = snapshots.load_newest(applied).expect("it was written just now");
    let (took, processor) = (clock.elapsed(), processor_time() - processor);
    let store = loaded.and_then(|loaded| loaded.store).expect("it has a store");
    assert_eq!(store.digest(), digest);
    println!("snapshot: loaded in {took:.2?}, {processor:.2?} of processor time");
}

fn report(name: &str, what: &str, count: u64, spent: Duration) {
    let each = spent.as_secs_f64() / count as f64;
    println!("{name}: {what}: {:.2} µs each, {:.0}/s", each * 1e6, 1.0 / each);
}

/// Returns the CPU time that this thread has used.
fn processor_time() -> Duration {
    let schedule = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let spent = schedule.split(' ').next().and_then(|nanoseconds| nanoseconds.parse().ok());
    Duration::from_nanos(spent.unwrap_or(0))
}

fn resident_bytes() -> u64 {
    const PAGE_BYTES: u64 = 4096;
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
    pages.unwrap_or(0) * PAGE_BYTES
}
