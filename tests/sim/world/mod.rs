//! The core of the simulator: the simulated clock, the event queue, and the delivery of events to
//! nodes. A whole cluster runs in one thread.
//!
//! This module starts and crashes processes. `network` carries messages, `faults` injects failures,
//! `clients` generates requests, and `checks` verifies the results.
//!
//! A node's `process_id` counter changes at every start and crash, which invalidates the events
//! scheduled for its previous process.

pub mod clients;
pub mod coordination;
pub mod damage;
mod default_scenario;
pub mod disk;
pub mod disk_faults;
mod episodes;
pub mod faults;
pub mod final_tests;
pub mod joining;
pub mod losses;
pub mod network;
pub mod node;
pub mod operators;
pub mod params;
pub mod recording_log;
mod reports;
pub mod requests;
pub mod snapshots;
pub mod tcp;
mod threads;

use crate::checks::conduct::{Conduct, Input, Observed};
use crate::checks::{Checks, Machine, violated};
use crate::scenarios::storage::damaged_memory::Memory;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::world::clients::Clients;
use crate::world::coordination::Actors;
use crate::world::damage::DamageTracker;
use crate::world::disk::SimDisk;
use crate::world::episodes::EpisodeStep;
use crate::world::network::{Delivery, Link, LinkConditions, Network, Outgoing};
use crate::world::node::{SimDriver, SimNode, StartError};
use crate::world::params::Params;
use crate::world::requests::Pending;
use crate::world::tcp::Tcp;
use bytes::Bytes;
use paxos_ssh::config::StoreLimit;
use paxos_ssh::internal::node::{Event, Recall, lane};
use paxos_ssh::internal::wire::{PeerMessage, decode_peer, encode_peer};
use paxos_ssh::node::observe::recorder::Recalled;
use paxos_ssh::node::state::world::TICK;
use paxos_ssh::paxos::ballot::{Ballot, ClusterId, NodeId, ProposerId, Slot, VoterGeneration};
use paxos_ssh::paxos::configuration::{Configuration, ConfigurationNumber, Genesis, Member, Roles};
use paxos_ssh::paxos::effects::Note;
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::record::Record;
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::transport::Lane;
use paxos_ssh::wire::frame::{GOSSIP_PROTOCOL, PROTOCOL_VERSIONS};
use paxos_ssh::wire::show::event::Columns;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::random::Random;

/// How long faults are injected, in simulated time.
const FAULT_PHASE: Duration = Duration::from_secs(8);

/// The base deadline for recovery after healing. It is several times the longest backoff.
const LIVENESS_BOUND: Duration = Duration::from_secs(20);

/// The recovery deadline is extended by this many syncs of the slowest disk. With the smallest
/// proposal window, only two commands are chosen per sync, and retries from the fault phase are
/// served first.
const SYNCS_UNTIL_SERVED: u32 = 200;

/// How often the nodes' status is checked for lag during recovery.
const LAG_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The range of delays before a failed start is retried.
const START_RETRY_MICROS: (u64, u64) = (20_000, 400_000);

/// The range of delays until a started process is connected to a peer.
const REDIAL_MICROS: (u64, u64) = (1_000, 60_000);

/// The clone of node `n` runs on machine `n + CLONE_OFFSET`.
pub const CLONE_OFFSET: u64 = 1_000;

/// The most events queued for a paused or busy process. Further events are dropped, as with full
/// socket buffers.
const QUEUED_EVENTS_MAX: usize = 5_000;

/// Queue lengths are checked once in this many events.
const QUEUE_CHECK_EVERY: u64 = 16;

/// The size limit for messages on the consensus connection. A larger message would delay heartbeats
/// and votes.
const CONSENSUS_MESSAGE_BYTES_MAX: usize = 64 << 10;

/// A scheduled simulation event.
pub enum Action {
    Deliver {
        to: NodeId,
        from: NodeId,
        message: PeerMessage,
    },
    DeliverReport {
        link: Link,
        report: PeerMessage,
    },
    Tcp(tcp::Step),
    LogWriterStep {
        machine: Machine,
        process_id: u64,
    },
    LogReaderStep {
        machine: Machine,
        process_id: u64,
    },
    SnapshotWorkerStep {
        machine: Machine,
        process_id: u64,
    },
    Tick {
        machine: Machine,
        process_id: u64,
    },
    /// A process ends its current batch of events.
    EndBatch {
        machine: Machine,
        process_id: u64,
    },
    /// A process finishes the work of an event loop iteration.
    EndIteration {
        machine: Machine,
        process_id: u64,
    },
    /// A background thread finishes. `deliver_result` delivers its result.
    EndThread {
        machine: Machine,
        process_id: u64,
        deliver_result: Box<dyn FnOnce() + Send>,
    },
    Restart(Machine),
    Resume(Machine),
    RestoreLink(Link),
    Unstall(Link),
    RemoveExtraDelay(Link),
    Flap {
        link: Link,
        toggles_left: u64,
        is_cut: bool,
    },
    LinkUp(Link),
    ConnectionRefused {
        at: Machine,
        peer: Machine,
    },
    FreeDiskSpace(Machine),
    PowerCut {
        machine: Machine,
        duration_micros: u64,
    },
    Crash {
        machine: Machine,
        duration_micros: u64,
    },
    Wipe {
        machine: Machine,
        laggard: Machine,
        duration_micros: u64,
    },
    /// The connection of two nodes breaks.
    BreakConnection {
        link: Link,
        duration_micros: u64,
    },
    Fault,
    Episode(EpisodeStep),
    OperatorStep,
    /// An operator requests a random membership change at this node.
    RequestChange(Machine),
    JoinStep,
    ClientStep(u64),
    ActorStep(usize),
}

/// The complete state of one simulation.
pub struct World {
    pub seed: u64,
    pub params: Params,
    pub random: Random,
    now_micros: u64,
    /// The scheduled events: due time, a sequence number that breaks ties, and an index into
    /// `actions`.
    queue: BinaryHeap<Reverse<(u64, u64, usize)>>,
    actions: Vec<Option<Action>>,
    /// The unused indexes in `actions`.
    free_indexes: Vec<usize>,
    next_sequence: u64,
    pub nodes: BTreeMap<Machine, SimNode>,
    pub genesis: Option<Genesis>,
    /// The speed of each machine's clock, where 1000 means no drift.
    clock_rates: BTreeMap<Machine, u64>,
    /// The error of each machine's wall clock, in microseconds.
    pub wall_offsets: BTreeMap<Machine, u64>,
    pub network: Network,
    /// Carries the messages instead of `network` if `Params::uses_tcp` is set.
    pub tcp: Tcp,
    /// The links that have not been reconnected since one of their nodes restarted.
    disconnected_links: BTreeSet<Link>,
    queued_events: BTreeMap<Machine, Vec<Event>>,
    pub clients: Clients,
    actors: Actors,
    /// The last request to raise the cluster version.
    pub version_raise: Option<Pending<Outcome>>,
    pub faults_enabled: bool,
    pub damage: DamageTracker,
    pub memory: Memory,
    pub checks: Checks,
    conduct: Conduct,
    pub stats: Stats,
    pub trace: Trace,
    /// For each machine, its `process_id` and the number of the next recorded event to copy into
    /// the trace.
    recorder_positions: BTreeMap<Machine, (u64, u64)>,
    columns: Columns,
    /// How often a proposer detected another process with the same id.
    pub clashes: u64,
    /// The time until which each machine's disk hangs.
    pub disk_hangs_until: BTreeMap<Machine, u64>,
    /// The time until which each machine's background threads get no CPU time.
    pub starved_until: BTreeMap<Machine, u64>,
    /// Backups of data directories that may be restored later.
    pub backups: BTreeMap<Machine, (SimDisk, Vec<Record<Bytes>>)>,
    /// The number of snapshot chunks sent to each node since healing. They extend the recovery
    /// deadline.
    pub chunks_sent: BTreeMap<NodeId, u64>,
    /// The number of complete snapshots per node whose chunks count in `transfers`.
    pub counted_snapshots_max: u64,
    /// The time until which sending a snapshot chunk may break its connection.
    pub break_transfers_until: u64,
}

impl World {
    pub fn new(seed: u64, params: Params, trace: &Trace) -> World {
        let mut world = World {
            seed,
            random: Random::new(seed ^ 0xA5A5),
            now_micros: 0,
            queue: BinaryHeap::new(),
            actions: Vec::new(),
            free_indexes: Vec::new(),
            next_sequence: 0,
            nodes: BTreeMap::new(),
            genesis: None,
            clock_rates: BTreeMap::new(),
            wall_offsets: BTreeMap::new(),
            network: Network::default(),
            tcp: Tcp::new(seed, if params.uses_tcp { params.roles.len() as u64 } else { 0 }),
            disconnected_links: BTreeSet::new(),
            queued_events: BTreeMap::new(),
            clients: Clients::default(),
            actors: Actors::default(),
            version_raise: None,
            faults_enabled: true,
            damage: DamageTracker::new(&params),
            memory: Memory::default(),
            checks: Checks::new(&params),
            conduct: Conduct::default(),
            stats: Stats::default(),
            trace: trace.clone(),
            recorder_positions: BTreeMap::new(),
            columns: Columns::default(),
            clashes: 0,
            disk_hangs_until: BTreeMap::new(),
            starved_until: BTreeMap::new(),
            backups: BTreeMap::new(),
            chunks_sent: BTreeMap::new(),
            counted_snapshots_max: 1,
            break_transfers_until: 0,
            params,
        };
        for (node, node_millis) in (1..).zip(&world.params.site_millis) {
            for (peer, peer_millis) in (1..node).zip(&world.params.site_millis) {
                world
                    .network
                    .set_round_trip((NodeId(node), NodeId(peer)), node_millis + peer_millis);
            }
        }
        world.create_cluster();
        for client in 0..world.params.clients {
            world.add_client(client);
        }
        world.add_actors();
        if world.params.fault_every_millis < u64::MAX {
            world.schedule(world.params.fault_every_millis * 1000, Action::Fault);
        }
        for (millis, episode) in world.params.episodes.clone() {
            world.schedule(millis * 1000, Action::Episode(EpisodeStep::Begin(episode)));
        }
        if world.params.version > 1 {
            world.schedule(world.params.raise_version_at_millis * 1000, Action::OperatorStep);
        }
        if world.params.joining_nodes > 0 {
            world.schedule(0, Action::JoinStep);
        }
        world
    }

    /// Writes the initial configuration (the genesis record) to every machine's log, and starts the
    /// machines.
    fn create_cluster(&mut self) {
        let seed = self.seed;
        let generation = move |id: u64| VoterGeneration(seed.wrapping_mul(31) + id);
        let all_nodes: BTreeMap<NodeId, Member> = (1..)
            .zip(&self.params.roles)
            .map(|(id, wanted)| {
                let roles = Roles {
                    proposer: wanted.proposes.then(|| ProposerId::new(id).unwrap()),
                    acceptor: wanted.accepts.then(|| generation(id)),
                    learner: wanted.learns,
                };
                let name = format!("node{id}");
                (NodeId(id), Member { name: name.clone(), address: name, roles })
            })
            .collect();
        let initial_count = all_nodes.len() - self.params.joining_nodes as usize;
        let members: BTreeMap<NodeId, Member> =
            all_nodes.clone().into_iter().take(initial_count).collect();
        let acceptors = members.values().filter(|member| member.roles.acceptor.is_some()).count();
        let acceptors = u16::try_from(acceptors).unwrap();
        let quorums =
            QuorumSystem::flexible(acceptors, self.params.phase1, self.params.phase2).unwrap();
        let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
        let cluster = ClusterId(u128::from(self.seed));
        let genesis = Genesis { cluster, configuration, window: self.params.window };
        self.genesis = Some(genesis.clone());
        self.checks.members.begin(&genesis);
        let clones = self.params.cloned_node.map(|id| (NodeId(id + CLONE_OFFSET), NodeId(id)));
        let machines: Vec<(Machine, NodeId)> =
            all_nodes.keys().map(|id| (*id, *id)).chain(clones).collect();
        let names: Vec<String> = machines.iter().map(|(machine, _)| machine.to_string()).collect();
        self.columns = Columns::for_names(names.iter().map(String::as_str));
        for (machine, id) in machines {
            let disk = SimDisk::new(self.random.next());
            let generation = all_nodes[&id].roles.acceptor;
            let mut node = SimNode::new(id, generation, disk, &self.params);
            let record = Record::Genesis { genesis: genesis.clone(), generation };
            node.initialize(record.clone());
            self.checks.appended(machine, vec![record]);
            self.nodes.insert(machine, node);
            let drift = self.params.drift_per_mille;
            self.clock_rates.insert(machine, 1_000 - drift + self.random.below(2 * drift + 1));
            self.start(machine);
        }
    }

    pub fn now(&self) -> Duration {
        Duration::from_micros(self.now_micros)
    }

    pub fn now_micros(&self) -> u64 {
        self.now_micros
    }

    pub fn schedule(&mut self, micros: u64, action: Action) {
        self.next_sequence += 1;
        let index = self.free_indexes.pop().unwrap_or_else(|| {
            self.actions.push(None);
            self.actions.len() - 1
        });
        self.actions[index] = Some(action);
        self.queue.push(Reverse((self.now_micros + micros, self.next_sequence, index)));
    }

    pub fn trace(&self, line: &str) {
        self.trace.add_line(self.now_micros, line);
    }

    pub fn is_up(&self, machine: Machine) -> bool {
        self.nodes.get(&machine).is_some_and(|node| node.driver.is_some())
    }

    pub fn is_awake(&self, machine: Machine) -> bool {
        self.is_up(machine) && !self.nodes[&machine].paused
    }

    /// Updates a machine's clocks from the simulation time.
    fn set_clocks(&self, machine: Machine) {
        let rate = self.clock_rates.get(&machine).copied().unwrap_or(1_000);
        let state = &self.nodes[&machine].state;
        state.monotonic_micros.store(self.now_micros * rate / 1_000, Ordering::Relaxed);
        state.simulation_micros.store(self.now_micros, Ordering::Relaxed);
        let offset = self.wall_offsets.get(&machine).copied().unwrap_or(0);
        state.wall_micros.store(self.now_micros + offset, Ordering::Relaxed);
    }

    fn publish_lane_progress(&mut self, machine: Machine) {
        if self.params.uses_tcp {
            return self.tick_connections(machine);
        }
        if self.params.bytes_per_second.is_none() {
            return;
        }
        let node = &self.nodes[&machine];
        let mut lanes = node.state.lanes.lock().unwrap();
        for peer in self.nodes.keys().copied().filter(|peer| *peer != node.id) {
            let is_awake = self.is_awake(peer);
            lanes.insert(peer, self.network.bulk_lane((node.id, peer), is_awake, self.now_micros));
        }
    }

    /// Returns the length of the machine's clock tick in simulation time, allowing for drift.
    fn tick_micros(&self, machine: Machine) -> u64 {
        TICK.as_micros() as u64 * 1_000 / self.clock_rates[&machine].max(1)
    }

    /// Starts a process from its disk, and returns whether the start succeeded.
    pub fn start(&mut self, machine: Machine) -> bool {
        self.set_clocks(machine);
        self.queued_events.remove(&machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let recovered = match node.start(&mut self.random) {
            Ok(recovered) => recovered,
            Err(error) => {
                self.handle_failed_start(machine, &error);
                return false;
            }
        };
        let process_id = node.process_id;
        if self.damage.may_have_lost_records(machine) {
            if self.checks.forgot(machine, &recovered) {
                *self.stats.faults.entry("memory lost").or_default() += 1;
                let is_voter =
                    self.roles(machine).acceptor.is_some() && !self.damage.was_ever_wiped(machine);
                self.stats.silent_losses += u64::from(is_voter);
                // Discard the backup, because it may contain records that are no longer part of
                // this log's past.
                self.backups.remove(&machine);
            }
            if !self.nodes[&machine].disk.is_ignoring_syncs() {
                self.damage.end_silent_loss(machine);
            }
        } else {
            self.checks.started(machine, &recovered);
        }
        self.conduct.started(machine);
        self.report_loaded_snapshot(machine);
        self.recorder_positions.insert(machine, (process_id, 0));
        if let Some(bytes) = self.params.store_limit {
            self.deliver_event(machine, Event::StoreLimit(StoreLimit { bytes, is_default: false }));
        }
        if let Some(bytes) = self.params.coordination.history_limit {
            self.step_driver(machine, &Input::Other, |driver| driver.set_history_limit(bytes));
        }
        self.schedule_connections(machine);
        self.check_reported_promise(machine);
        let micros = self.tick_micros(machine);
        self.schedule(micros, Action::Tick { machine, process_id });
        true
    }

    /// Schedules the connections between a started process and its peers. Until then, their
    /// messages are dropped.
    fn schedule_connections(&mut self, machine: Machine) {
        let others: Vec<Machine> = self.nodes.keys().copied().filter(|at| *at != machine).collect();
        for other in others {
            let micros = self.random.between(REDIAL_MICROS.0, REDIAL_MICROS.1);
            for link in [(machine, other), (other, machine)] {
                self.disconnected_links.insert(link);
                self.schedule(micros, Action::LinkUp(link));
            }
        }
    }

    /// Handles a failed start. The start is retried after a transient error, while a machine with a
    /// damaged log stays down.
    fn handle_failed_start(&mut self, machine: Machine, error: &StartError) {
        self.trace(&format!("{machine} does not start: {error}"));
        if error.is_transient() {
            if !self.faults_enabled {
                violated("liveness", &format!("{machine} cannot start over a sound disk: {error}"));
            }
            self.nodes[&machine].disk.process_exited();
            let micros = self.random.between(START_RETRY_MICROS.0, START_RETRY_MICROS.1);
            self.schedule(micros, Action::Restart(machine));
        } else if !self.damage.record_rejected_log(machine) {
            let what = format!("{machine} refuses its log, and nothing was done to it: {error}");
            violated("durability", &what);
        }
    }

    /// Kills a process or cuts its power, at random. Returns whether it was running.
    pub fn crash(&mut self, machine: Machine) -> bool {
        let is_power_cut = self.random.per_mille(500);
        if !self.kill(machine) {
            return false;
        }
        self.trace(&format!("{} {machine}", if is_power_cut { "power cut at" } else { "kill" }));
        let disk = &self.nodes[&machine].disk;
        if is_power_cut {
            disk.cut_power()
        } else {
            disk.process_exited()
        }
        true
    }

    /// Stops a process without affecting its disk. Returns whether it was running.
    pub fn kill(&mut self, machine: Machine) -> bool {
        self.queued_events.remove(&machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let was_running = node.driver.is_some();
        if node.running_threads > 0 {
            self.checks.coordination.borrow_mut().count("kills while other threads work", 1);
        }
        if was_running {
            node.kill();
        }
        was_running
    }

    /// Runs the simulation until the time `until`, or until `done` returns true. Returns the last
    /// result of `done`.
    pub fn run(&mut self, until: Duration, mut done: impl FnMut(&mut World) -> bool) -> bool {
        let until = until.as_micros() as u64;
        while let Some(Reverse((due, sequence, index))) = self.queue.pop() {
            if due > until {
                self.queue.push(Reverse((due, sequence, index)));
                break;
            }
            self.now_micros = due;
            let action = self.actions[index].take().expect("every entry has an action");
            self.free_indexes.push(index);
            self.dispatch(action);
            self.stats.events += 1;
            if done(self) {
                return true;
            }
        }
        self.now_micros = until;
        done(self)
    }

    pub fn run_faults(&mut self) {
        let until = self.now() + FAULT_PHASE;
        self.run(until, |_| false);
    }

    /// Heals all faults.
    pub fn heal(&mut self) {
        self.trace("everything is healed");
        self.faults_enabled = false;
        self.checks.elections.healed();
        self.remove_clone();
        for (link, held) in self.network.heal() {
            held.into_iter().for_each(|message| self.schedule_delivery(link, message, 1_000));
        }
        self.heal_disks();
        let machines: Vec<Machine> = self.nodes.keys().copied().collect();
        for machine in machines {
            if self.is_up(machine) {
                self.resume(machine);
            } else if !self.damage.stays_down(machine) {
                self.start(machine);
            }
        }
    }

    /// Heals all faults, and then checks that every node serves writes and reads, and that all
    /// nodes agree.
    pub fn heal_and_check(&mut self) {
        self.heal();
        if self.damage.allows_excess_damage() || self.has_excess_damage() {
            // There is no guarantee that the remaining nodes make progress, or know everything.
            let end = self.now() + LIVENESS_BOUND / 4;
            self.run(end, |_| false);
            self.clients.stop_all();
            return self.run_final_checks(false);
        }
        for machine in self.surviving_members() {
            self.add_probe(machine);
        }
        let goal = self.clients.goal();
        let (healed_at, writes_before) = (self.now_micros(), self.checks.acknowledged.count());
        let bound = LIVENESS_BOUND + self.slowest_sync() * SYNCS_UNTIL_SERVED;
        let mut first_write_micros = None;
        let mut have_reached = |world: &mut World| {
            if first_write_micros.is_none() && world.checks.acknowledged.count() > writes_before {
                first_write_micros = Some(world.now_micros() - healed_at);
            }
            // A node may only now discover earlier damage to its log.
            let is_gone = |machine| world.damage.stays_down(machine) || !world.is_member(machine);
            world.clients.have_reached(&goal, is_gone)
        };
        let mut has_recovered = false;
        let (mut deadline, mut is_loaded) = (self.now() + bound, true);
        while !has_recovered && self.now() < deadline + self.time_for_transfers() {
            has_recovered = self.run(self.now() + LAG_CHECK_INTERVAL, &mut have_reached);
            // A node that cannot keep up with the load is excused if it is reported as lagging. It
            // must still serve requests once the load stops.
            let lags = |machine| self.is_reported_as_lagging(machine);
            let is_excused = |at| self.damage.stays_down(at) || !self.is_member(at) || lags(at);
            if !has_recovered && is_loaded && self.clients.have_reached(&goal, is_excused) {
                self.stats.left_lagging += 1;
                self.clients.stop_at(goal.clone());
                self.stop_actors();
                self.allow_last_transfers();
                (deadline, is_loaded) = (self.now() + bound, false);
            }
        }
        self.stats.millis_until_served.extend(first_write_micros.map(|micros| micros / 1_000));
        self.stats.millis_until_all_served.push((self.now_micros() - healed_at) / 1_000);
        let stuck = if has_recovered { Vec::new() } else { self.clients.describe_stuck(&goal) };
        let params = &self.params;
        assert!(
            has_recovered,
            "[liveness] healed, but {stuck:?}: {:?}; {params:?}",
            self.statuses()
        );
        self.stats.campaigns_after_healing.push(self.checks.elections.settled());
        self.clients.stop_all();
        self.wait_for_watches_and_leases(bound);
        self.allow_last_transfers();
        let deadline = self.now() + LIVENESS_BOUND;
        let mut have_applied_same_slots = |world: &mut World| {
            let members = world.surviving_members();
            let mut applied = members
                .iter()
                .filter(|machine| world.has_log(**machine))
                .map(|machine| world.applied(*machine));
            let first = applied.next().flatten();
            first.is_some() && applied.all(|slot| slot == first)
        };
        let mut have_caught_up = false;
        while !have_caught_up && self.now() < deadline + self.time_for_transfers() {
            have_caught_up =
                self.run(deadline + self.time_for_transfers(), &mut have_applied_same_slots);
        }
        assert!(
            have_caught_up,
            "[liveness] healed, but the logs differ in length: {:?}",
            self.statuses()
        );
        self.run_final_checks(true);
    }

    /// Allows time for two more snapshot transfers per node after the writes have stopped. The
    /// snapshot in transit may already be too old for the remaining log, so a second may be needed.
    fn allow_last_transfers(&mut self) {
        self.chunks_sent.clear();
        self.counted_snapshots_max = 2;
    }

    /// Runs until the watchers have received all events and all leases have expired.
    fn wait_for_watches_and_leases(&mut self, bound: Duration) {
        self.stop_actors();
        let until = self.now() + bound + self.time_for_transfers();
        let has_ended = self.run(until, |world| world.have_actors_and_leases_ended());
        assert!(
            has_ended,
            "[liveness] healed, but a watch or a lease is left: {:?}",
            self.statuses()
        );
    }

    pub fn slowest_sync(&self) -> Duration {
        Duration::from_micros(self.params.slow_disks.values().copied().max().unwrap_or(0))
    }

    /// Returns the machines that must work after healing: all members, except those whose log is
    /// damaged or was wiped without reinitialization.
    fn surviving_members(&self) -> Vec<Machine> {
        let survives = |machine: &Machine| {
            !self.damage.stays_down(*machine)
                && !self.damage.is_wiped(*machine)
                && self.is_member(*machine)
        };
        self.nodes.keys().copied().filter(survives).collect()
    }

    /// Returns whether the machine keeps a log. Nodes without a role do not.
    fn has_log(&self, machine: Machine) -> bool {
        !self.roles(machine).is_client()
    }

    /// Returns the roles of a machine's node in the newest configuration.
    fn roles(&self, machine: Machine) -> Roles {
        let newest = self.checks.members.newest().1;
        newest.member(self.nodes[&machine].id).map_or_else(Roles::default, |member| member.roles)
    }

    /// Returns the last slot that a machine has applied, or `None` if it is not running.
    pub fn applied(&self, machine: Machine) -> Option<Slot> {
        let driver = self.nodes[&machine].driver.as_ref()?;
        driver.replica().map(|_| driver.applied())
    }

    /// Removes the clone of a node, as an operator would. While both instances run, they may
    /// preempt each other forever.
    fn remove_clone(&mut self) {
        if let Some(id) = self.params.cloned_node.take() {
            let machine = NodeId(id + CLONE_OFFSET);
            self.crash(machine);
            self.nodes.remove(&machine);
            // The clone's disk is lost too, and may have held the only copy of truncated entries.
            let mut learners = self.checks.members.newest().1.learners();
            if !learners.any(|id| self.checks.copies.holds_all(id)) {
                self.damage.record_damage(machine);
            }
        }
    }

    /// Runs the final checks. If `requires_all_writes` is set, every learner must have every
    /// acknowledged write.
    fn run_final_checks(&mut self, requires_all_writes: bool) {
        self.stats.lost_machines = self.damage.lost_machines();
        // A node publishes its store only at the end of a batch of events.
        let machines: Vec<Machine> = self.nodes.keys().copied().collect();
        machines.into_iter().for_each(|machine| self.end_batch(machine));
        self.stats.changes = self.checks.members.newest().1.number.0 - 1;
        // Skip former learners, which may not know of their demotion and so keep an outdated store.
        let is_kept = |(machine, _): &(&Machine, &SimNode)| {
            !requires_all_writes || self.roles(**machine).learner
        };
        let learners = self.nodes.iter().filter(is_kept);
        let views: Vec<_> =
            learners.filter_map(|(_, node)| node.driver.as_ref()?.views().load_full()).collect();
        self.check_log_sizes();
        self.checks.complete(views.iter().map(AsRef::as_ref), requires_all_writes);
    }

    /// Runs until all nodes follow one leader, and checks that they still do two seconds later.
    /// Returns the time at which they first agreed.
    pub fn run_until_stable_leader(&mut self) -> Duration {
        let until = self.now() + Duration::from_secs(60);
        let settled = self.run(until, |world| world.common_leader().is_some());
        assert!(settled, "[liveness] nobody leads: {:?}", self.statuses());
        let at = self.now();
        let leader = self.common_leader();
        self.run(at + Duration::from_secs(2), |_| false);
        assert_eq!(self.common_leader(), leader, "[liveness] the leader did not stay");
        at
    }

    pub fn common_leader(&self) -> Option<(NodeId, Ballot)> {
        let mut common = None;
        for node in self.nodes.values() {
            let status = node.driver.as_ref()?.replica()?.status();
            let leader = (status.leader?, status.ballot);
            if common.is_some_and(|known| known != leader) {
                return None;
            }
            common = Some(leader);
        }
        let (leader, ballot) = common?;
        let status = self.nodes[&leader].driver.as_ref()?.replica()?.status();
        (status.leading == Some(ballot)).then_some((leader, ballot))
    }

    /// The leader with the highest ballot.
    pub fn newest_leader(&self) -> Option<NodeId> {
        let leading = |node: &SimNode| node.driver.as_ref()?.replica()?.status().leading;
        let leaders = self.nodes.values().filter_map(|node| Some((leading(node)?, node.id)));
        leaders.max().map(|(_, id)| id)
    }

    pub fn statuses(&self) -> Vec<String> {
        let describe = |(machine, node): (&Machine, &SimNode)| {
            let status = node.driver.as_ref().and_then(|d| d.replica()).map(|r| r.status());
            format!("{machine}: {status:?}")
        };
        self.nodes.iter().map(describe).collect()
    }

    fn dispatch(&mut self, action: Action) {
        match action {
            Action::Deliver { to, from, message } => self.deliver_message(to, from, message),
            Action::DeliverReport { link, report } => self.deliver_report(link, report),
            Action::Tcp(step) => self.tcp_step(step),
            Action::LogWriterStep { machine, process_id } => {
                self.step_log_writer(machine, process_id)
            }
            Action::LogReaderStep { machine, process_id } => {
                self.step_log_reader(machine, process_id)
            }
            Action::SnapshotWorkerStep { machine, process_id } => {
                self.step_snapshot_worker(machine, process_id)
            }
            Action::Tick { machine, process_id } => {
                if self.is_up(machine) && self.nodes[&machine].process_id == process_id {
                    if self.nodes[&machine].disk.is_without_power() {
                        // The process has not accessed its disk since the power cut, so stop it
                        // here.
                        self.trace(&format!("the power of {machine} is gone"));
                        return self.exit_after_disk_error(machine);
                    }
                    if self.is_awake(machine) {
                        self.publish_lane_progress(machine);
                        self.deliver_event(machine, Event::Tick);
                        self.run_periodic_disk_work(machine);
                    }
                    let micros = self.tick_micros(machine);
                    self.schedule(micros, Action::Tick { machine, process_id });
                }
            }
            Action::EndBatch { machine, process_id } => {
                let node =
                    self.nodes.get_mut(&machine).filter(|node| node.process_id == process_id);
                if let Some(node) = node {
                    node.is_batch_open = false;
                    self.end_batch(machine);
                }
            }
            Action::EndIteration { machine, process_id } => self.end_iteration(machine, process_id),
            Action::EndThread { machine, process_id, deliver_result } => {
                self.end_thread(machine, process_id, deliver_result)
            }
            Action::Restart(machine) => {
                let is_there =
                    self.nodes.contains_key(&machine) && !self.damage.stays_down(machine);
                if is_there && !self.is_up(machine) {
                    self.trace(&format!("restart {machine}"));
                    self.start(machine);
                }
            }
            Action::Resume(machine) => self.resume(machine),
            Action::RestoreLink(link) => self.network.restore(link),
            Action::Unstall(link) => {
                let held = self.network.unstall(link);
                held.into_iter().for_each(|message| self.schedule_delivery(link, message, 100));
            }
            Action::RemoveExtraDelay(link) => self.network.remove_extra_delay(link),
            Action::Flap { link, toggles_left, is_cut } => self.flap(link, toggles_left, is_cut),
            Action::LinkUp((at, to)) => {
                if self.is_up(to) {
                    self.disconnected_links.remove(&(at, to));
                    self.deliver_event(at, Event::LinkUp(to));
                }
            }
            Action::ConnectionRefused { at, peer } => {
                if !self.is_up(peer) {
                    let error = "connection refused".to_owned();
                    self.deliver_event(at, Event::LinkDown { peer, refused: true, error });
                }
            }
            Action::FreeDiskSpace(machine) => self.free_disk_space(machine),
            Action::PowerCut { machine, duration_micros } => {
                self.cut_power(machine, duration_micros)
            }
            Action::Crash { machine, duration_micros } => {
                if self.faults_enabled {
                    self.crash_for(machine, duration_micros);
                }
            }
            Action::Wipe { machine, laggard, duration_micros } => {
                self.wipe_as_laggard_returns(machine, laggard, duration_micros);
            }
            Action::BreakConnection { link, duration_micros } => {
                if self.faults_enabled {
                    self.break_connection(link, duration_micros);
                }
            }
            Action::Fault => self.inject_random_fault(),
            Action::Episode(step) => self.step_episode(step),
            Action::OperatorStep => self.step_operator(),
            Action::RequestChange(machine) => self.request_concurrent_change(machine),
            Action::JoinStep => self.step_joining(),
            Action::ClientStep(id) => self.step_client(id),
            Action::ActorStep(at) => self.step_actor(at),
        }
    }

    /// Returns the machine that receives a message for `id`. For a cloned node, the choice is
    /// random.
    fn machine_of(&mut self, id: NodeId) -> Machine {
        let is_cloned = self.params.cloned_node == Some(id.0);
        if is_cloned && self.random.per_mille(500) { NodeId(id.0 + CLONE_OFFSET) } else { id }
    }

    fn deliver_message(&mut self, to: NodeId, from: NodeId, message: PeerMessage) {
        if self.disconnected_links.contains(&(from, to)) {
            // The message belongs to a connection of a process that has since crashed.
            self.network.lost += 1;
            return;
        }
        let machine = self.machine_of(to);
        self.network.delivered += 1;
        if self.trace.wants_steps() {
            self.trace(&format!("{from} -> {machine} {message:?}"));
        }
        self.deliver_event(
            machine,
            Event::from_peer(from, message).expect("padding is not delivered"),
        );
    }

    /// Delivers an event to a process and handles its output. If the process is paused or busy, the
    /// event is queued.
    pub fn deliver_event(&mut self, machine: Machine, event: Event) {
        if !self.is_up(machine) {
            return;
        }
        let node = &self.nodes[&machine];
        if node.paused || node.is_busy {
            let queued_events = self.queued_events.entry(machine).or_default();
            let is_internal =
                matches!(event, Event::Persisted(..) | Event::Snapshot(_) | Event::Resume);
            if queued_events.len() < QUEUED_EVENTS_MAX || is_internal {
                queued_events.push(event);
            }
            return;
        }
        self.step_driver(machine, &Input::of(&event), |driver| driver.step(event));
    }

    /// Passes one input to a running process by calling `apply`, and schedules the end of its
    /// batch.
    fn step_driver(&mut self, machine: Machine, input: &Input, apply: impl FnOnce(&mut SimDriver)) {
        self.set_clocks(machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let Some(driver) = &mut node.driver else { return };
        apply(driver);
        let (process_id, is_batch_open) =
            (node.process_id, std::mem::replace(&mut node.is_batch_open, true));
        let notes = driver.take_notes();
        self.check_step(machine, input, &notes);
        self.report_to_checks(machine, notes);
        self.collect_output(machine);
        if is_batch_open {
            return;
        }
        let micros = match self.params.batch_max_micros {
            0 => 0,
            max_micros => self.random.below(max_micros),
        };
        if micros > 0 {
            self.schedule(micros, Action::EndBatch { machine, process_id });
        } else if let Some(node) = self.nodes.get_mut(&machine) {
            node.is_batch_open = false;
            self.end_batch(machine);
        }
    }

    /// Ends a process's batch of events. A paused process ends its batch after it resumes.
    fn end_batch(&mut self, machine: Machine) {
        if !self.is_awake(machine) {
            return;
        }
        self.set_clocks(machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let Some(driver) = &mut node.driver else { return };
        driver.finish();
        let notes = driver.take_notes();
        self.check_step(machine, &Input::EndOfTurn, &notes);
        self.report_to_checks(machine, notes);
        self.collect_output(machine);
        self.charge_cpu_time(machine);
    }

    /// Whether no disk and no store was ever damaged.
    fn is_intact(&self) -> bool {
        !self.damage.has_damage() && self.memory.tainted.is_empty()
    }

    fn check_step(&mut self, machine: Machine, input: &Input, notes: &[Note]) {
        if !self.params.checks_each_step {
            return;
        }
        let node = &self.nodes[&machine];
        if node.made_blocking_read.load(Ordering::Relaxed) {
            violated(
                "conduct",
                &format!("{machine} reads its log on the thread that serves peers"),
            );
        }
        let observed = Observed {
            id: node.id,
            driver: node.driver.as_ref().expect("it has taken a step"),
            input,
            notes,
            records: &node.appended.lock().unwrap(),
            sent: &node.outbox.lock().unwrap(),
            is_intact: self.is_intact(),
            has_lanes: self.params.bytes_per_second.is_some(),
            turn_work_max: self.params.speed.turn_work_max,
        };
        self.conduct.judge(machine, observed, &self.checks);
    }

    /// Reports a process's latest step to the checks.
    fn report_to_checks(&mut self, machine: Machine, notes: Vec<Note>) {
        let node = &self.nodes[&machine];
        let process_id = node.process_id;
        self.checks.time.set_real_time(self.now_micros);
        let records = std::mem::take(&mut *node.appended.lock().unwrap());
        if !records.is_empty() {
            if self.damage.is_wiped(machine) {
                violated("durability", &format!("{machine} lost its directory and writes on"));
            }
            self.check_truncation(machine, &records);
            self.checks.appended(machine, records);
        }
        let Some(driver) = &self.nodes[&machine].driver else { return };
        if let Some(store) = driver.store() {
            let learned =
                driver.replica().map_or(store.applied(), |replica| replica.status().chosen);
            self.checks.copies.applied(machine, store.applied(), learned, store.cluster_version());
            self.checks.versions.applied(machine, store.applied(), store.cluster_version());
            self.stats.history_bytes_max = self.stats.history_bytes_max.max(store.history_memory());
            self.checks.space.applied(store);
            self.checks.digests.applied(machine, store.applied(), store.digest());
            self.checks.time.applied(machine, store.applied(), store.time());
            self.checks.coordination.borrow_mut().applied(store, self.now_micros);
        }
        if self.stats.events.is_multiple_of(QUEUE_CHECK_EVERY) {
            for depth in driver.depths() {
                self.checks.queues.depth(machine, depth);
            }
        }
        for note in notes {
            self.checks.noted(machine, process_id, &note);
            if self.params.has_concurrent_changes && matches!(note, Note::Leading(_)) {
                self.maybe_schedule_change(machine);
            }
            self.clashes += u64::from(matches!(note, Note::ProposerClash(_)));
            if matches!(note, Note::Fenced { .. }) {
                if !self.damage.was_allowed_silent_loss(machine) {
                    violated("fence", &format!("{machine} forgot nothing: {note:?}"));
                }
                self.stats.fenced += 1;
            }
            if self.trace.wants_steps() {
                self.trace(&format!("{machine} {note:?}"));
            }
        }
        self.check_reported_promise(machine);
        if self.trace.wants_node_events() {
            self.copy_recorded_events(machine);
        }
    }

    fn check_reported_promise(&mut self, machine: Machine) {
        let node = &self.nodes[&machine];
        let accepts =
            self.roles(machine).acceptor.is_some() && !self.damage.is_reinitialized(machine);
        if let Some(replica) = node.driver.as_ref().and_then(|d| d.replica()).filter(|_| accepts) {
            let status = replica.status();
            if !status.fenced {
                self.checks.promised(machine, status.promised);
            }
        }
    }

    fn copy_recorded_events(&mut self, machine: Machine) {
        let micros = self.now_micros;
        let node = self.nodes.get_mut(&machine).unwrap();
        let (Some(driver), Some((process_id, since))) =
            (&mut node.driver, self.recorder_positions.get_mut(&machine))
        else {
            return;
        };
        assert_eq!(*process_id, node.process_id, "a process begins with its recorder");
        loop {
            let recalled: Arc<Mutex<Recalled>> = Arc::default();
            let destination = Arc::clone(&recalled);
            let reply = Box::new(move |result| {
                if let Ok(result) = result {
                    *destination.lock().unwrap() = result;
                }
            });
            driver.step(Event::Recall(Recall { since: *since, reply }));
            let recalled = std::mem::take(&mut *recalled.lock().unwrap());
            if recalled.events.is_empty() {
                return;
            }
            *since = recalled.next();
            self.trace.add_node_events(
                micros,
                &machine.to_string(),
                &recalled.events,
                self.columns,
            );
        }
    }

    /// Resumes a paused process and delivers its queued events. A real process may read its
    /// connections in any order, so client requests are delivered first half of the time.
    pub fn resume(&mut self, machine: Machine) {
        let Some(node) = self.nodes.get_mut(&machine) else { return };
        if !std::mem::take(&mut node.paused) {
            return;
        }
        self.trace(&format!("resume {machine}"));
        let mut events = self.queued_events.remove(&machine).unwrap_or_default();
        if self.random.per_mille(500) {
            let is_client_request = |event: &Event| {
                matches!(event, Event::Read(_) | Event::Write(_) | Event::Lookup(_))
            };
            events.sort_by_key(|event| !is_client_request(event));
        }
        for event in events {
            self.deliver_event(machine, event);
        }
        self.read_sockets(machine);
        self.schedule_disk_work(machine);
    }

    /// Passes a process's outgoing messages to the network, and schedules its disk and background
    /// work.
    fn collect_output(&mut self, machine: Machine) {
        let node = self.nodes.get_mut(&machine).unwrap();
        let id = node.id;
        let sent = std::mem::take(&mut *node.outbox.lock().unwrap());
        self.schedule_disk_work(machine);
        self.start_threads(machine);
        self.send_reports(machine);
        for (to, message) in sent {
            let encoded = encode_peer(&message, self.protocol());
            check_round_trip(&message, &decode_peer(&encoded).expect("it was just encoded"));
            if let PeerMessage::Paxos(message) = &message {
                self.checks.sent(machine, message);
            }
            let (bytes, lane) = (encoded.len(), lane(&message, encoded.len()));
            if lane == Lane::Consensus && bytes > CONSENSUS_MESSAGE_BYTES_MAX {
                violated(
                    "conduct",
                    &format!("{machine} sends {bytes} bytes in front of its votes"),
                );
            }
            for peer in to {
                if self.params.uses_tcp {
                    self.send_over_tcp((id, peer), &message, bytes);
                    continue;
                }
                for micros in
                    self.transmit((id, peer), &Outgoing { message: Some(&message), bytes, lane })
                {
                    self.schedule_delivery((id, peer), message.clone(), micros);
                }
                self.maybe_break_transfer((id, peer), &message);
                let until = self.network.queued_until((id, peer), self.params.bytes_per_second);
                self.nodes[&machine].state.set_queued_until(peer, until);
            }
        }
    }

    /// Returns the peer protocol version.
    fn protocol(&self) -> u16 {
        if self.params.has_old_protocol() { GOSSIP_PROTOCOL } else { PROTOCOL_VERSIONS.1 }
    }

    /// Sends a message, and returns the delay of each delivered copy in microseconds.
    fn transmit(&mut self, link: Link, outgoing: &Outgoing<'_>) -> Vec<u64> {
        if self.disconnected_links.contains(&link) {
            self.network.lost += 1;
            return Vec::new();
        }
        let conditions = LinkConditions {
            loss_per_mille: if self.faults_enabled { self.params.loss_per_mille } else { 0 },
            duplicate_per_mille: if self.faults_enabled {
                self.params.duplicate_per_mille
            } else {
                0
            },
            delay_max_micros: self.params.delay_max_micros,
            reorders: self.params.reorders,
            bytes_per_second: self.params.bytes_per_second,
        };
        match self.network.send(link, outgoing, self.now_micros, &conditions, &mut self.random) {
            Delivery::Arrives(delays) => delays,
            Delivery::Lost | Delivery::Buffered => Vec::new(),
        }
    }

    fn schedule_delivery(&mut self, (from, to): Link, message: PeerMessage, micros: u64) {
        self.schedule(micros, Action::Deliver { to, from, message });
    }

    /// Returns a random machine, which may be down.
    pub fn random_machine(&mut self) -> Machine {
        let index = self.random.below(self.nodes.len() as u64) as usize;
        *self.nodes.keys().nth(index).expect("there are that many")
    }
}

/// Checks that a message survives encoding and decoding, ignoring a query's `present` field. That
/// field is never encoded, because the node that serves the query fills it in. It can be set in a
/// sent message if a node dropped its store while the query was waiting, and then forwarded the
/// query.
fn check_round_trip(sent: &PeerMessage, decoded: &PeerMessage) {
    if sent != decoded {
        let [sent, decoded] = [sent, decoded].map(|message| format!("{message:?}"));
        let [sent, decoded] = [&sent, &decoded].map(|text| text.split(", present: ").next());
        assert_eq!(decoded, sent, "a message changed on its way");
    }
}
