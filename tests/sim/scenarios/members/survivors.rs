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
use crate::scenarios::FOREVER_MICROS;
use crate::trace::Trace;
use crate::world::World;
use crate::world::disk::SimDisk;
use crate::world::node::SimNode;
use crate::world::params::Params;
use bytes::Bytes;
use paxos_ssh_controller::apply::recover::survivors::ranking;
use paxos_ssh_controller::desired::Topology;
use paxos_ssh_controller::desired::groups::Sources;
use paxos_ssh_controller::facts::state::ClusterState;
use paxos_ssh_controller::host::remains::Remains;
use paxos_ssh_controller::internal::decide;
use paxos_ssh_core::codec::marks::revision_jump;
use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId, Slot, VoterGeneration};
use paxos_ssh_core::paxos::members::unsafe_recovery::{known_chosen, recovery_records};
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_server::disk::log::writer::{Step, Writer};
use paxos_ssh_server::disk::log::{DiskLog, LogSettings, open_stepped};
use paxos_ssh_server::disk::{Log, LogOwner, watched};
use paxos_ssh_server::formats::log::recovery_file::{decode_recovery, encode_recovery};
use paxos_ssh_server::telemetry::metrics::LogMetrics;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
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
const PHASE: Duration = Duration::from_millis(200);

/// The number of simulation events within which a node writes its fetched entries to disk.
const WRITE_EVENTS_MAX: usize = 5_000;

/// The revision to which recovery jumps. It is roughly the number of microseconds in a year.
const REVISION: u64 = 31_000_000_000_000;

/// A survivor's log, opened on a copy of its disk.
struct Survivor {
    id: NodeId,
    disk: SimDisk,
    log: DiskLog,
    writer: Writer,
    /// The state that replaying the log produced.
    recovered: Recovered<Bytes>,
}

impl Survivor {
    /// Opens a copy of a machine's log, in the state that a power cut would leave now.
    fn open(world: &World, id: NodeId) -> Survivor {
        let disk = world.nodes[&id].disk.backup();
        let owner = LogOwner { cluster_name: "sim".to_owned(), node: id };
        let settings = LogSettings { segment_bytes: SEGMENT_BYTES };
        let (storage, heartbeat) = (Arc::new(disk.clone()), Watchdog::default().watch(watched()));
        let metrics = LogMetrics::default();
        let opened = open_stepped(Path::new("/log"), owner, settings, storage, metrics, heartbeat);
        let (log, writer, recovered) = opened.expect("the log opens");
        Survivor { id, disk, log, writer, recovered }
    }

    fn name(&self) -> String {
        name(self.id)
    }

    /// Returns the highest slot whose chosen entry is in this log.
    fn highest_chosen(&self) -> Slot {
        self.recovered
            .learned
            .keys()
            .next_back()
            .copied()
            .unwrap_or_default()
            .max(self.recovered.chosen)
    }

    fn append(&mut self, records: Vec<Record<Bytes>>) {
        self.log.append(records);
        while self.writer.step().expect("the disk works") != Step::Idle {}
    }

    /// Reads the entries from slot 1 up to `chosen`.
    fn read_prefix(&mut self, chosen: Slot) -> Vec<Arc<Entry<Bytes>>> {
        let mut entries = Vec::new();
        while (entries.len() as u64) < chosen.0 {
            let next = Slot(entries.len() as u64 + 1);
            let read = self.log.read(next, chosen, usize::MAX);
            entries.extend(read.expect("chosen entries are readable"));
        }
        entries
    }

    /// Returns every entry that this log knows to be chosen.
    fn chosen_entries(&mut self) -> BTreeMap<Slot, Arc<Entry<Bytes>>> {
        let mut chosen = self.recovered.learned.clone();
        chosen.extend((1..).map(Slot).zip(self.read_prefix(self.recovered.chosen)));
        chosen
    }
}

fn name(id: NodeId) -> String {
    format!("n{}", id.0)
}

/// Builds the state that `paxos-ctl` would have recorded for the cluster.
fn controller_state(world: &World) -> ClusterState {
    let mut text =
        "all:\n  vars: {paxos_cluster: sim, ansible_connection: local}\n  hosts:\n".to_owned();
    for id in world.nodes.keys() {
        text += &format!("    {}: {{paxos_id: {}, paxos_port: {}}}\n", name(*id), id.0, id.0);
    }
    let sources = Sources { file: "i.yaml".into(), text, ..Sources::default() };
    let inventory =
        Topology::from_sources(&sources, Path::new("/state")).expect("the inventory is valid");
    let mut voters = world.nodes.values().filter_map(|node| node.generation);
    let cluster = world.genesis.as_ref().map_or(ClusterId(0), |genesis| genesis.cluster);
    ClusterState::founded(&inventory, cluster, || {
        voters.next().map_or(0, |VoterGeneration(generation)| generation)
    })
}

/// Recovers the cluster from the nodes in `ids`, using one of their logs as the base. Returns how
/// many chosen entries the survivors knew beyond the base log's chosen prefix, and whether the
/// controller reported that no data is lost.
fn recover(world: &World, ids: &[NodeId]) -> (usize, bool) {
    // Plan the recovery, as `paxos-ctl recover` does.
    let state = controller_state(world);
    let mut survivors: Vec<Survivor> = ids.iter().map(|id| Survivor::open(world, *id)).collect();
    let remains: BTreeMap<String, Remains> = survivors
        .iter()
        .map(|survivor| (survivor.name(), Remains::of(&survivor.recovered)))
        .collect();
    let lost = world.nodes.keys().filter(|id| !ids.contains(id)).map(|id| name(*id));
    // `remains` summarizes each survivor's log. The best of these logs becomes the base.
    let base_name = ranking(&state, &remains).swap_remove(0);
    let decision = decide(&state, &remains, &base_name, &lost.collect::<Vec<_>>());
    let mut decision = decision.unwrap_or_else(|error| violated("survivors", &error));
    // Append an entry that raises the revision above any that a client may have seen.
    let jump = Entry { payload: Payload::Command(revision_jump(REVISION)), ..Entry::noop() };
    decision.recovery.last = decision.recovery.last.next();
    decision.recovery.votes.push(known_chosen(decision.recovery.last, Arc::new(jump)));
    let text = encode_recovery(&decision.recovery).expect("the recovery file can be encoded");
    let recovery = decode_recovery(&text).expect("the recovery file can be decoded");

    // Apply the plan to the base log, and compare the result with what each survivor knew.
    let known: Vec<_> = survivors.iter_mut().map(Survivor::chosen_entries).collect();
    let base = survivors
        .iter_mut()
        .find(|survivor| survivor.name() == base_name)
        .expect("the base is a survivor");
    let records = recovery_records(&base.recovered, base.id, &recovery);
    let records = records.unwrap_or_else(|error| violated("survivors", &error.to_string()));
    base.append(records);
    let end = Slot(recovery.last.0 + 1 + u64::from(WINDOW));
    let entries = base.read_prefix(end);
    let mut extra_entries = 0;
    for (id, known) in ids.iter().zip(known) {
        for (slot, entry) in known {
            if entries[slot.0 as usize - 1] != entry {
                let message = format!("recovery changed slot {slot}, which {id} knew to be chosen");
                violated("survivors", &message);
            }
            extra_entries += usize::from(slot > base.recovered.chosen);
        }
    }
    // Start a node from the recovered log, and check its store.
    let (generation, disk) = (base.recovered.generation, base.disk.clone());
    let mut node = SimNode::new(base.id, generation, disk, &world.params);
    node.start(&mut Random::new(world.seed)).expect("the node starts from the recovered log");
    let view = node.driver.as_ref().and_then(|driver| driver.views().load_full());
    let view = view.expect("the node has a store");
    if view.revision() < world.checks.acknowledged.revision() {
        violated("survivors", &format!("revisions above {} would be reused", view.revision()));
    }
    if decision.loses_nothing {
        world.checks.acknowledged.check_final_store(&view);
    }
    (extra_entries, decision.loses_nothing)
}

/// Starts a cluster, and returns it with its node ids, leader first.
fn start_cluster(seed: u64, count: u64, trace: &Trace) -> (World, Vec<NodeId>) {
    let params =
        Params { window: WINDOW, segment_bytes: SEGMENT_BYTES, ..Params::fault_free(count) };
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("the leader is stable");
    let mut ids: Vec<NodeId> = (1..=count).map(NodeId).collect();
    ids.swap(0, leader.0 as usize - 1);
    (world, ids)
}

/// Three of five nodes choose entries while the other two are down. The three are then lost while a
/// fourth node is catching up. Returns how many slots only the fourth node's log knows to be
/// chosen.
fn lose_while_catching_up(seed: u64, trace: &Trace) -> usize {
    let (mut world, ids) = start_cluster(seed, 5, trace);
    // These two nodes survive. `laggard` goes down first, so `ahead` has the longer log.
    let [laggard, ahead] = [ids[3], ids[4]];
    for id in &ids[..3] {
        world.add_client_at(id.0, *id);
    }
    world.run_for(PHASE);
    world.crash_for(laggard, FOREVER_MICROS);
    world.run_for(PHASE);
    world.crash_for(ahead, FOREVER_MICROS);
    let chosen = Survivor::open(&world, ahead).highest_chosen();
    world.run_for(2 * PHASE);
    world.clients.stop_all();
    assert!(world.start(laggard), "the node starts");
    let deadline = world.now() + Duration::from_secs(20);
    let has_fetched = world.run(deadline, |world| {
        let driver = world.nodes[&laggard].driver.as_ref();
        driver.is_some_and(|driver| driver.applied() > chosen)
    });
    assert!(has_fetched, "[liveness] {laggard} does not catch up: {:?}", world.statuses());
    // Run until some of the fetched entries have reached the disk.
    for _ in 0..WRITE_EVENTS_MAX {
        if Survivor::open(&world, laggard).highest_chosen() > chosen {
            break;
        }
        // Run a single simulation event.
        world.run(deadline, |_| true);
    }
    let (extra_entries, loses_nothing) = recover(&world, &[laggard, ahead]);
    assert!(!loses_nothing, "a quorum was lost, but no possible data loss is reported");
    extra_entries
}

/// Loses two of four nodes, which is too few to have chosen anything without a survivor. One
/// survivor may have been down for a while.
fn lose_too_few_to_choose(seed: u64, trace: &Trace) {
    let (mut world, mut ids) = start_cluster(seed, 4, trace);
    for id in &ids {
        world.add_client_at(id.0, *id);
    }
    world.run_for(PHASE);
    let downtime = Duration::from_micros(world.random.below(PHASE.as_micros() as u64));
    world.crash_for(ids[3], downtime.as_micros() as u64);
    let run_time = Duration::from_micros(world.random.below(2 * PHASE.as_micros() as u64));
    world.run_for(run_time);
    // Decide at random whether the leader is among the lost nodes.
    let first = world.random.below(3) as usize;
    ids.swap(0, first);
    let (_, loses_nothing) = recover(&world, &ids[2..]);
    assert!(loses_nothing, "data loss is reported, although the lost nodes are no quorum");
}

/// Runs both cases for one seed, and panics on failure.
#[cfg(feature = "planted")]
pub fn schedule(seed: u64, trace: &Trace) {
    lose_while_catching_up(seed, trace);
    lose_too_few_to_choose(seed, trace);
}

/// Three of five nodes are lost while a survivor is catching up. Recovery must keep every entry
/// that either survivor knew to be chosen.
pub fn entries_that_a_survivor_knows_as_chosen_stay_chosen(runner: &Runner) {
    let extra_entries = runner.for_each_seed(SEEDS, lose_while_catching_up);
    let with_extra = extra_entries.iter().filter(|slots| **slots > 0).count();
    let most = extra_entries.iter().max().copied().unwrap_or_default();
    println!("{with_extra} of {} survivors knew up to {most} slots more", extra_entries.len());
    assert!(
        extra_entries.len() < 10 || with_extra * 2 > extra_entries.len(),
        "too few seeds had entries beyond the base log's prefix"
    );
}

/// Two of four nodes are lost. Recovery must keep every acknowledged write, and report no loss.
pub fn survivors_of_too_few_losses_hold_every_acknowledged_write(runner: &Runner) {
    runner.for_each_seed(SEEDS, lose_too_few_to_choose);
}
