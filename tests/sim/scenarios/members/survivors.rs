//! Tests disaster recovery: the quorum is lost permanently, and the cluster is rebuilt from the
//! logs of the surviving nodes.
//!
//! Simulated nodes write the logs, with crashes and power cuts. The test then copies their disks
//! and calls the same functions as `paxos-ctl recover` and node startup. Three properties must
//! hold:
//!
//! * Every entry that a survivor's log knows to be chosen stays chosen. This includes entries
//!   beyond the log's chosen prefix, because a node that is catching up logs the entries before it
//!   extends the prefix.
//! * If the controller reports that no data is lost, every acknowledged write is present.
//! * No revision that a client has seen is reused.

use crate::checks::violated;
use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::disk::SimDisk;
use crate::world::node::SimNode;
use crate::world::params::Params;
use bytes::Bytes;
use paxos_ssh::controller::host::remains::Remains;
use paxos_ssh::disk::log::writer::{Step, Writer};
use paxos_ssh::disk::log::{DiskLog, LogSettings, open_stepped};
use paxos_ssh::disk::{Log, LogOwner, watched};
use paxos_ssh::internal::controller::{ClusterState, Sources, Topology, decide, ranking};
use paxos_ssh::paxos::ballot::{ClusterId, NodeId, Slot, VoterGeneration};
use paxos_ssh::paxos::members::unsafe_recovery::{known_chosen, recovery_records};
use paxos_ssh::paxos::message::{Entry, Payload};
use paxos_ssh::paxos::record::{Record, Recovered};
use paxos_ssh::telemetry::metrics::LogMetrics;
use paxos_ssh::telemetry::watchdog::Watchdog;
use paxos_ssh::wire::log::marks::revision_jump;
use paxos_ssh::wire::log::recovery_file::{decode_recovery, encode_recovery};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use support::random::Random;

/// Seeds for each case.
const SEEDS: u64 = 20;

/// The number of slots until the survivors' configuration takes effect. Recovery writes an entry
/// for each.
const WINDOW: u32 = 64;

/// Small enough that fetched entries take several disk writes, so that a node can be stopped
/// between those writes.
const SEGMENT_BYTES: u64 = 8 * 1024;

/// How long the cluster runs before and after each failure.
const WORK: Duration = Duration::from_millis(200);

/// The number of simulation events within which a node writes its fetched entries to disk.
const WRITING_MAX: usize = 5_000;

/// The revision to which recovery jumps. It is roughly the number of microseconds in a year.
const REVISION: u64 = 31_000_000_000_000;

const FOREVER_MICROS: u64 = 3_600_000_000;

/// A survivor's log, opened on a copy of its disk.
struct Survivor {
    id: NodeId,
    disk: SimDisk,
    log: DiskLog,
    writer: Writer,
    holds: Recovered<Bytes>,
}

impl Survivor {
    /// Opens a copy of a machine's log, in the state that a power cut would leave now.
    fn of(world: &World, id: NodeId) -> Survivor {
        let disk = world.nodes[&id].disk.backup();
        let owner = LogOwner { cluster_name: "sim".to_owned(), node: id };
        let settings = LogSettings { segment_bytes: SEGMENT_BYTES };
        let (storage, beat) = (Arc::new(disk.clone()), Watchdog::default().watch(watched()));
        let metrics = LogMetrics::default();
        let opened = open_stepped(Path::new("/log"), owner, settings, storage, metrics, beat);
        let (log, writer, holds) = opened.expect("nothing was done to this disk");
        Survivor { id, disk, log, writer, holds }
    }

    fn name(&self) -> String {
        name(self.id)
    }

    /// Returns the highest slot whose chosen entry is in this log.
    fn knows(&self) -> Slot {
        self.holds.learned.keys().next_back().copied().unwrap_or_default().max(self.holds.chosen)
    }

    fn append(&mut self, records: Vec<Record<Bytes>>) {
        self.log.append(records);
        while self.writer.step().expect("nothing is done to this disk") != Step::Idle {}
    }

    /// Reads the entries from slot 1 up to `chosen`.
    fn prefix(&mut self, chosen: Slot) -> Vec<Arc<Entry<Bytes>>> {
        let mut entries = Vec::new();
        while (entries.len() as u64) < chosen.0 {
            let next = Slot(entries.len() as u64 + 1);
            let read = self.log.read(next, chosen, usize::MAX);
            entries.extend(read.expect("what is chosen can be read"));
        }
        entries
    }

    /// Returns every entry that this log knows to be chosen.
    fn chosen(&mut self) -> BTreeMap<Slot, Arc<Entry<Bytes>>> {
        let mut chosen = self.holds.learned.clone();
        chosen.extend((1..).map(Slot).zip(self.prefix(self.holds.chosen)));
        chosen
    }
}

fn name(id: NodeId) -> String {
    format!("n{}", id.0)
}

/// Builds the state that `paxos-ctl` would have recorded for the cluster.
fn state(world: &World) -> ClusterState {
    let mut text =
        "all:\n  vars: {paxos_cluster: sim, ansible_connection: local}\n  hosts:\n".to_owned();
    for id in world.nodes.keys() {
        text += &format!("    {}: {{paxos_id: {}, paxos_port: {}}}\n", name(*id), id.0, id.0);
    }
    let sources = Sources { file: "i.yaml".into(), text, ..Sources::default() };
    let inventory = Topology::from_sources(&sources, Path::new("/state")).expect("it is right");
    let mut voters = world.nodes.values().filter_map(|node| node.generation);
    let cluster = world.genesis.as_ref().map_or(ClusterId(0), |genesis| genesis.cluster);
    ClusterState::founded(&inventory, cluster, || {
        voters.next().map_or(0, |VoterGeneration(life)| life)
    })
}

/// Recovers the cluster from the nodes in `ids`, using one of their logs as the base. Returns how
/// many chosen entries the survivors knew beyond the base log's chosen prefix, and whether the
/// controller reported that no data is lost.
fn recover(world: &World, ids: &[NodeId]) -> (usize, bool) {
    let state = state(world);
    let mut survivors: Vec<Survivor> = ids.iter().map(|id| Survivor::of(world, *id)).collect();
    let held: BTreeMap<String, Remains> =
        survivors.iter().map(|one| (one.name(), Remains::of(&one.holds))).collect();
    let lost = world.nodes.keys().filter(|id| !ids.contains(id)).map(|id| name(*id));
    let from = ranking(&state, &held).swap_remove(0);
    let decision = decide(&state, &held, &from, &lost.collect::<Vec<_>>());
    let mut decision = decision.unwrap_or_else(|why| violated("survivors", &why));
    let jump = Entry { payload: Payload::Command(revision_jump(REVISION)), ..Entry::noop() };
    decision.recovery.last = decision.recovery.last.next();
    decision.recovery.votes.push(known_chosen(decision.recovery.last, Arc::new(jump)));
    let text = encode_recovery(&decision.recovery).expect("it was decided");
    let recovery = decode_recovery(&text).expect("it was encoded");

    let known: Vec<_> = survivors.iter_mut().map(Survivor::chosen).collect();
    let base = survivors.iter_mut().find(|one| one.name() == from).expect("it is one of them");
    let records = recovery_records(&base.holds, base.id, &recovery);
    let records = records.unwrap_or_else(|why| violated("survivors", &why.to_string()));
    base.append(records);
    let end = Slot(recovery.last.0 + 1 + u64::from(WINDOW));
    let entries = base.prefix(end);
    let mut beyond = 0;
    for (id, known) in ids.iter().zip(known) {
        for (slot, entry) in known {
            if entries[slot.0 as usize - 1] != entry {
                let what = format!("{id} knew slot {slot} to be chosen, and it is something else");
                violated("survivors", &what);
            }
            beyond += usize::from(slot > base.holds.chosen);
        }
    }
    let (life, disk) = (base.holds.generation, base.disk.clone());
    let mut node = SimNode::new(base.id, life, disk, &world.params);
    node.start(&mut Random::new(world.seed)).expect("it goes on from this log");
    let view = node.driver.as_ref().and_then(|driver| driver.views().load_full());
    let view = view.expect("it keeps a store");
    if view.revision() < world.checks.acknowledged.revision() {
        violated("survivors", &format!("revisions above {} are given again", view.revision()));
    }
    if decision.loses_nothing {
        world.checks.acknowledged.complete(&view);
    }
    (beyond, decision.loses_nothing)
}

/// Starts a cluster, and returns it with its node ids, leader first.
fn at_work(seed: u64, count: u64, trace: &Trace) -> (World, Vec<NodeId>) {
    let params =
        Params { window: WINDOW, segment_bytes: SEGMENT_BYTES, ..Params::fault_free(count) };
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("it is stable");
    let mut ids: Vec<NodeId> = (1..=count).map(NodeId).collect();
    ids.swap(0, leader.0 as usize - 1);
    (world, ids)
}

fn work(world: &mut World, time: Duration) {
    let until = world.now() + time;
    world.run(until, |_| false);
}

/// Three of five nodes choose entries while the other two are down. The three are then lost while a
/// fourth node is catching up. Returns how many slots only the fourth node's log knows to be
/// chosen.
fn lose_while_catching_up(seed: u64, trace: &Trace) -> usize {
    let (mut world, ids) = at_work(seed, 5, trace);
    let [laggard, ahead] = [ids[3], ids[4]];
    for id in &ids[..3] {
        world.add_client_at(id.0, *id);
    }
    work(&mut world, WORK);
    world.crash_for(laggard, FOREVER_MICROS);
    work(&mut world, WORK);
    world.crash_for(ahead, FOREVER_MICROS);
    let chosen = Survivor::of(&world, ahead).knows();
    work(&mut world, 2 * WORK);
    world.clients.stop_all();
    assert!(world.start(laggard), "its disk is sound");
    let bound = world.now() + Duration::from_secs(20);
    let has_fetched = world.run(bound, |world| {
        let driver = world.nodes[&laggard].driver.as_ref();
        driver.is_some_and(|driver| driver.applied() > chosen)
    });
    assert!(has_fetched, "[liveness] {laggard} does not catch up: {:?}", world.statuses());
    // Run until some of the fetched entries have reached the disk.
    for _ in 0..WRITING_MAX {
        if Survivor::of(&world, laggard).knows() > chosen {
            break;
        }
        world.run(bound, |_| true);
    }
    let (beyond, loses_nothing) = recover(&world, &[laggard, ahead]);
    assert!(!loses_nothing, "three of five can choose what the others never heard of");
    beyond
}

/// Loses two of four nodes, which is too few to have chosen anything without a survivor. One
/// survivor may have been down for a while.
fn lose_too_few_to_choose(seed: u64, trace: &Trace) {
    let (mut world, mut ids) = at_work(seed, 4, trace);
    for id in &ids {
        world.add_client_at(id.0, *id);
    }
    work(&mut world, WORK);
    let away = Duration::from_micros(world.random.below(WORK.as_micros() as u64));
    world.crash_for(ids[3], away.as_micros() as u64);
    let rest = Duration::from_micros(world.random.below(2 * WORK.as_micros() as u64));
    work(&mut world, rest);
    // Decide at random whether the leader is among the lost nodes.
    let first = world.random.below(3) as usize;
    ids.swap(0, first);
    let (_, loses_nothing) = recover(&world, &ids[2..]);
    assert!(loses_nothing, "two of four are no quorum");
}

/// Runs both cases for one seed, and panics on failure.
#[cfg(feature = "planted")]
pub fn schedule(seed: u64, trace: &Trace) {
    lose_while_catching_up(seed, trace);
    lose_too_few_to_choose(seed, trace);
}

pub fn entries_that_a_survivor_knows_as_chosen_stay_chosen(runner: &Runner) {
    let beyond = runner.for_each_seed(SEEDS, lose_while_catching_up);
    let lagged = beyond.iter().filter(|slots| **slots > 0).count();
    let most = beyond.iter().max().copied().unwrap_or_default();
    println!("{lagged} of {} survivors knew up to {most} slots more", beyond.len());
    assert!(beyond.len() < 10 || lagged * 2 > beyond.len(), "hardly any log knows more");
}

pub fn survivors_of_too_few_losses_hold_every_acknowledged_write(runner: &Runner) {
    runner.for_each_seed(SEEDS, lose_too_few_to_choose);
}
