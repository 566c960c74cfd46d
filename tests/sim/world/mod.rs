//! The core of the simulator: the simulated clock, the event queue, and the delivery of events to
//! nodes. A whole cluster runs in one thread.
//!
//! This module starts and crashes processes. `network` carries messages, `faults` injects failures,
//! `clients` generates requests, and `checks` verifies the results.
//!
//! A node's `life` counter changes at every start and crash, which invalidates the events scheduled
//! for its previous process.

pub mod aftermath;
pub mod atlas;
pub mod clients;
pub mod coordination;
pub mod disk;
pub mod disk_faults;
mod episodes;
pub mod faults;
pub mod joining;
pub mod losses;
pub mod network;
pub mod node;
pub mod operators;
mod ordinary;
mod reports;
pub mod requests;
pub mod shape;
pub mod snapshots;
pub mod tap;
pub mod tcp;
mod threads;

use crate::checks::conduct::{Conduct, Input, Observed};
use crate::checks::{Checks, Machine, violated};
use crate::scenarios::storage::damaged_memory::Memory;
use crate::stats::Stats;
use crate::tape::Tape;
use crate::world::atlas::Atlas;
use crate::world::clients::Clients;
use crate::world::coordination::Actors;
use crate::world::disk::SimDisk;
use crate::world::episodes::Step;
use crate::world::network::{Fate, Link, Network, Parcel, Weather};
use crate::world::node::{SimDriver, SimNode, StartError};
use crate::world::requests::Pending;
use crate::world::shape::Shape;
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
const LAG_LOOK_EVERY: Duration = Duration::from_millis(250);

/// The range of delays before a failed start is retried.
const START_AGAIN_MICROS: (u64, u64) = (20_000, 400_000);

/// The range of delays until a started process is connected to a peer.
const REDIAL_MICROS: (u64, u64) = (1_000, 60_000);

/// The clone of node `n` runs on machine `n + CLONE`.
pub const CLONE: u64 = 1_000;

/// The most events queued for a paused or busy process. Further events are dropped, as with full
/// socket buffers.
const ASLEEP_MAX: usize = 5_000;

/// Queue lengths are checked once in this many events.
const DEPTHS_EVERY: u64 = 16;

/// The size limit for messages on the consensus connection. A larger message would delay heartbeats
/// and votes.
const URGENT_BYTES_MAX: usize = 64 << 10;

/// A scheduled simulation event.
pub enum Action {
    Deliver {
        to: NodeId,
        from: NodeId,
        message: PeerMessage,
    },
    Report {
        link: Link,
        report: PeerMessage,
    },
    Tcp(tcp::Step),
    Write {
        machine: Machine,
        life: u64,
    },
    Read {
        machine: Machine,
        life: u64,
    },
    Snapshot {
        machine: Machine,
        life: u64,
    },
    Tick {
        machine: Machine,
        life: u64,
    },
    /// A process ends its current batch of events.
    Finish {
        machine: Machine,
        life: u64,
    },
    /// A process finishes the work of an event loop iteration.
    TurnEnds {
        machine: Machine,
        life: u64,
    },
    /// A background thread finishes. `end` delivers its result.
    ThreadEnds {
        machine: Machine,
        life: u64,
        end: Box<dyn FnOnce() + Send>,
    },
    Restart(Machine),
    Resume(Machine),
    Mend(Link),
    Unstall(Link),
    Quicken(Link),
    Flap {
        link: Link,
        left: u64,
        is_cut: bool,
    },
    LinkUp(Link),
    Evidence {
        at: Machine,
        about: Machine,
    },
    Room(Machine),
    Dark {
        machine: Machine,
        length: u64,
    },
    Crash {
        machine: Machine,
        length: u64,
    },
    Wipe {
        machine: Machine,
        behind: Machine,
        length: u64,
    },
    /// The connection of two nodes breaks.
    Sever {
        link: Link,
        length: u64,
    },
    Fault,
    Episode(Step),
    Operate,
    /// An operator requests a random membership change at this node.
    Change(Machine),
    Join,
    Client(u64),
    Actor(usize),
}

/// The complete state of one simulation.
pub struct World {
    pub seed: u64,
    pub shape: Shape,
    pub random: Random,
    now_micros: u64,
    /// The scheduled events: due time, a sequence number that breaks ties, and an index into
    /// `actions`.
    queue: BinaryHeap<Reverse<(u64, u64, usize)>>,
    actions: Vec<Option<Action>>,
    /// The unused indexes in `actions`.
    free: Vec<usize>,
    next_action: u64,
    pub nodes: BTreeMap<Machine, SimNode>,
    pub genesis: Option<Genesis>,
    /// The speed of each machine's clock, where 1000 means no drift.
    rates: BTreeMap<Machine, u64>,
    /// The error of each machine's wall clock, in microseconds.
    pub wall_offsets: BTreeMap<Machine, u64>,
    pub network: Network,
    /// Carries the messages instead of `network` if `Shape::has_tcp` is set.
    pub tcp: Tcp,
    /// The links that have not been reconnected since one of their nodes restarted.
    undialled: BTreeSet<Link>,
    asleep: BTreeMap<Machine, Vec<Event>>,
    pub clients: Clients,
    actors: Actors,
    /// The last request to raise the cluster version.
    pub raise: Option<Pending<Outcome>>,
    pub faulty: bool,
    pub atlas: Atlas,
    pub memory: Memory,
    pub checks: Checks,
    conduct: Conduct,
    pub stats: Stats,
    pub tape: Tape,
    /// For each machine, its `life` and the number of the next recorded event to copy into the
    /// trace.
    recorders: BTreeMap<Machine, (u64, u64)>,
    columns: Columns,
    /// How often a proposer detected another process with the same id.
    pub clashes: u64,
    /// The time until which each machine's disk hangs.
    pub stalls: BTreeMap<Machine, u64>,
    /// The time until which each machine's background threads get no CPU time.
    pub starved: BTreeMap<Machine, u64>,
    /// Backups of data directories that may be restored later.
    pub backups: BTreeMap<Machine, (SimDisk, Vec<Record<Bytes>>)>,
    /// The number of snapshot chunks sent to each node since healing. They extend the recovery
    /// deadline.
    pub transfers: BTreeMap<NodeId, u64>,
    /// The number of complete snapshots per node whose chunks count in `transfers`.
    pub transfers_max: u64,
    /// The time until which sending a snapshot chunk may break its connection.
    pub cuts_transfers: u64,
}

impl World {
    pub fn new(seed: u64, shape: Shape, tape: &Tape) -> World {
        let mut world = World {
            seed,
            random: Random::new(seed ^ 0xA5A5),
            now_micros: 0,
            queue: BinaryHeap::new(),
            actions: Vec::new(),
            free: Vec::new(),
            next_action: 0,
            nodes: BTreeMap::new(),
            genesis: None,
            rates: BTreeMap::new(),
            wall_offsets: BTreeMap::new(),
            network: Network::default(),
            tcp: Tcp::new(seed, if shape.has_tcp { shape.roles.len() as u64 } else { 0 }),
            undialled: BTreeSet::new(),
            asleep: BTreeMap::new(),
            clients: Clients::default(),
            actors: Actors::default(),
            raise: None,
            faulty: true,
            atlas: Atlas::new(&shape),
            memory: Memory::default(),
            checks: Checks::new(&shape),
            conduct: Conduct::default(),
            stats: Stats::default(),
            tape: tape.clone(),
            recorders: BTreeMap::new(),
            columns: Columns::default(),
            clashes: 0,
            stalls: BTreeMap::new(),
            starved: BTreeMap::new(),
            backups: BTreeMap::new(),
            transfers: BTreeMap::new(),
            transfers_max: 1,
            cuts_transfers: 0,
            shape,
        };
        for (one, near) in (1..).zip(&world.shape.site_millis) {
            for (other, far) in (1..one).zip(&world.shape.site_millis) {
                world.network.set_distance((NodeId(one), NodeId(other)), near + far);
            }
        }
        world.form();
        for client in 0..world.shape.clients {
            world.add_client(client);
        }
        world.add_actors();
        if world.shape.fault_every_millis < u64::MAX {
            world.after(world.shape.fault_every_millis * 1000, Action::Fault);
        }
        for (millis, episode) in world.shape.episodes.clone() {
            world.after(millis * 1000, Action::Episode(Step::Begin(episode)));
        }
        if world.shape.version > 1 {
            world.after(world.shape.raised_after_millis * 1000, Action::Operate);
        }
        if world.shape.joining > 0 {
            world.after(0, Action::Join);
        }
        world
    }

    /// Writes the initial configuration (the genesis record) to every machine's log, and starts the
    /// machines.
    fn form(&mut self) {
        let seed = self.seed;
        let generation = move |id: u64| VoterGeneration(seed.wrapping_mul(31) + id);
        let all: BTreeMap<NodeId, Member> = (1..)
            .zip(&self.shape.roles)
            .map(|(id, mix)| {
                let roles = Roles {
                    proposer: mix.proposes.then(|| ProposerId::new(id).unwrap()),
                    acceptor: mix.accepts.then(|| generation(id)),
                    learner: mix.learns,
                };
                let name = format!("node{id}");
                (NodeId(id), Member { name: name.clone(), address: name, roles })
            })
            .collect();
        let founders = all.len() - self.shape.joining as usize;
        let members: BTreeMap<NodeId, Member> = all.clone().into_iter().take(founders).collect();
        let acceptors = members.values().filter(|m| m.roles.acceptor.is_some()).count();
        let acceptors = u16::try_from(acceptors).unwrap();
        let quorums =
            QuorumSystem::flexible(acceptors, self.shape.phase1, self.shape.phase2).unwrap();
        let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
        let cluster = ClusterId(u128::from(self.seed));
        let genesis = Genesis { cluster, configuration, window: self.shape.window };
        self.genesis = Some(genesis.clone());
        self.checks.members.begin(&genesis);
        let clones = self.shape.cloned.map(|id| (NodeId(id + CLONE), NodeId(id)));
        let machines: Vec<(Machine, NodeId)> =
            all.keys().map(|id| (*id, *id)).chain(clones).collect();
        let names: Vec<String> = machines.iter().map(|(machine, _)| machine.to_string()).collect();
        self.columns = Columns::for_names(names.iter().map(String::as_str));
        for (machine, id) in machines {
            let disk = SimDisk::new(self.random.next());
            let generation = all[&id].roles.acceptor;
            let mut node = SimNode::new(id, generation, disk, &self.shape);
            let record = Record::Genesis { genesis: genesis.clone(), generation };
            node.found(record.clone());
            self.checks.appended(machine, vec![record]);
            self.nodes.insert(machine, node);
            let drift = self.shape.drift_per_mille;
            self.rates.insert(machine, 1_000 - drift + self.random.below(2 * drift + 1));
            self.start(machine);
        }
    }

    pub fn now(&self) -> Duration {
        Duration::from_micros(self.now_micros)
    }

    pub fn micros(&self) -> u64 {
        self.now_micros
    }

    pub fn after(&mut self, micros: u64, action: Action) {
        self.next_action += 1;
        let place = self.free.pop().unwrap_or_else(|| {
            self.actions.push(None);
            self.actions.len() - 1
        });
        self.actions[place] = Some(action);
        self.queue.push(Reverse((self.now_micros + micros, self.next_action, place)));
    }

    pub fn note(&self, line: &str) {
        self.tape.note(self.now_micros, line);
    }

    pub fn is_up(&self, machine: Machine) -> bool {
        self.nodes.get(&machine).is_some_and(|node| node.driver.is_some())
    }

    pub fn is_awake(&self, machine: Machine) -> bool {
        self.is_up(machine) && !self.nodes[&machine].paused
    }

    /// Updates a machine's clocks from the simulation time.
    fn set_clocks(&self, machine: Machine) {
        let rate = self.rates.get(&machine).copied().unwrap_or(1_000);
        let clocks = &self.nodes[&machine].clocks;
        clocks.monotonic_micros.store(self.now_micros * rate / 1_000, Ordering::Relaxed);
        clocks.true_micros.store(self.now_micros, Ordering::Relaxed);
        let offset = self.wall_offsets.get(&machine).copied().unwrap_or(0);
        clocks.wall_micros.store(self.now_micros + offset, Ordering::Relaxed);
    }

    fn show_lanes(&mut self, machine: Machine) {
        if self.shape.has_tcp {
            return self.tick_connections(machine);
        }
        if self.shape.bytes_per_second.is_none() {
            return;
        }
        let node = &self.nodes[&machine];
        let mut lanes = node.clocks.lanes.lock().unwrap();
        for peer in self.nodes.keys().copied().filter(|peer| *peer != node.id) {
            let is_awake = self.is_awake(peer);
            lanes.insert(peer, self.network.bulk_lane((node.id, peer), is_awake, self.now_micros));
        }
    }

    /// Returns the length of the machine's clock tick in simulation time, allowing for drift.
    fn tick_micros(&self, machine: Machine) -> u64 {
        TICK.as_micros() as u64 * 1_000 / self.rates[&machine].max(1)
    }

    /// Starts a process from its disk, and returns whether the start succeeded.
    pub fn start(&mut self, machine: Machine) -> bool {
        self.set_clocks(machine);
        self.asleep.remove(&machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let found = match node.start(&mut self.random) {
            Ok(found) => found,
            Err(error) => {
                self.refused(machine, &error);
                return false;
            }
        };
        let life = node.life;
        if self.atlas.may_have_forgotten(machine) {
            if self.checks.forgot(machine, &found) {
                *self.stats.faults.entry("memory lost").or_default() += 1;
                let is_voter =
                    self.roles(machine).acceptor.is_some() && !self.atlas.has_lost_its_log(machine);
                self.stats.voters_forgot += u64::from(is_voter);
                // Discard the backup, because it may contain records that are no longer part of
                // this log's past.
                self.backups.remove(&machine);
            }
            if !self.nodes[&machine].disk.is_lying() {
                self.atlas.remembers_again(machine);
            }
        } else {
            self.checks.started(machine, &found);
        }
        self.conduct.started(machine);
        self.find_snapshots(machine);
        self.recorders.insert(machine, (life, 0));
        if let Some(bytes) = self.shape.store_limit {
            self.event(machine, Event::StoreLimit(StoreLimit { bytes, is_default: false }));
        }
        if let Some(bytes) = self.shape.coordination.history_limit {
            self.hand(machine, &Input::Other, |driver| driver.set_history_limit(bytes));
        }
        self.connect(machine);
        self.tell_promise(machine);
        let micros = self.tick_micros(machine);
        self.after(micros, Action::Tick { machine, life });
        true
    }

    /// Schedules the connections between a started process and its peers. Until then, their
    /// messages are dropped.
    fn connect(&mut self, machine: Machine) {
        let others: Vec<Machine> = self.nodes.keys().copied().filter(|at| *at != machine).collect();
        for other in others {
            let micros = self.random.between(REDIAL_MICROS.0, REDIAL_MICROS.1);
            for link in [(machine, other), (other, machine)] {
                self.undialled.insert(link);
                self.after(micros, Action::LinkUp(link));
            }
        }
    }

    /// Handles a failed start. The start is retried after a transient error, while a machine with a
    /// damaged log stays down.
    fn refused(&mut self, machine: Machine, error: &StartError) {
        self.note(&format!("{machine} does not start: {error}"));
        if error.may_pass() {
            if !self.faulty {
                violated("liveness", &format!("{machine} cannot start over a sound disk: {error}"));
            }
            self.nodes[&machine].disk.kill();
            let micros = self.random.between(START_AGAIN_MICROS.0, START_AGAIN_MICROS.1);
            self.after(micros, Action::Restart(machine));
        } else if !self.atlas.refuse(machine) {
            let what = format!("{machine} refuses its log, and nothing was done to it: {error}");
            violated("durability", &what);
        }
    }

    /// Kills a process or cuts its power, at random. Returns whether it was running.
    pub fn crash(&mut self, machine: Machine) -> bool {
        let is_cut = self.random.per_mille(500);
        if !self.kill(machine) {
            return false;
        }
        self.note(&format!("{} {machine}", if is_cut { "power cut at" } else { "kill" }));
        let disk = &self.nodes[&machine].disk;
        if is_cut {
            disk.cut()
        } else {
            disk.kill()
        }
        true
    }

    /// Stops a process without affecting its disk. Returns whether it was running.
    pub fn kill(&mut self, machine: Machine) -> bool {
        self.asleep.remove(&machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let ran = node.driver.is_some();
        if node.threads > 0 {
            self.checks.coordination.borrow_mut().count("kills while other threads work", 1);
        }
        if ran {
            node.kill();
        }
        ran
    }

    /// Runs the simulation until the time `until`, or until `done` returns true. Returns the last
    /// result of `done`.
    pub fn run(&mut self, until: Duration, mut done: impl FnMut(&mut World) -> bool) -> bool {
        let until = until.as_micros() as u64;
        while let Some(Reverse((due, order, place))) = self.queue.pop() {
            if due > until {
                self.queue.push(Reverse((due, order, place)));
                break;
            }
            self.now_micros = due;
            let action = self.actions[place].take().expect("every entry has an action");
            self.free.push(place);
            self.act(action);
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
        self.note("everything is healed");
        self.faulty = false;
        self.checks.elections.healed();
        self.separate();
        for (link, held) in self.network.heal() {
            held.into_iter().for_each(|message| self.arrive(link, message, 1_000));
        }
        self.heal_disks();
        let machines: Vec<Machine> = self.nodes.keys().copied().collect();
        for machine in machines {
            if self.is_up(machine) {
                self.resume(machine);
            } else if !self.atlas.is_lost(machine) {
                self.start(machine);
            }
        }
    }

    /// Heals all faults, and then checks that every node serves writes and reads, and that all
    /// nodes agree.
    pub fn heal_and_check(&mut self) {
        self.heal();
        if self.atlas.goes_beyond() || self.has_lost_too_much() {
            // There is no guarantee that the remaining nodes make progress, or know everything.
            let end = self.now() + LIVENESS_BOUND / 4;
            self.run(end, |_| false);
            self.clients.leave();
            return self.check_completeness(false);
        }
        for machine in self.able() {
            self.add_probe(machine);
        }
        let goal = self.clients.goal();
        let (healed, before) = (self.micros(), self.checks.acknowledged.count());
        let bound = LIVENESS_BOUND + self.slowest_sync() * SYNCS_UNTIL_SERVED;
        let mut served = None;
        let mut have_reached = |world: &mut World| {
            if served.is_none() && world.checks.acknowledged.count() > before {
                served = Some(world.micros() - healed);
            }
            // A node may only now discover earlier damage to its log.
            let is_gone = |machine| world.atlas.is_lost(machine) || !world.is_member(machine);
            world.clients.have_reached(&goal, is_gone)
        };
        let mut lively = false;
        let (mut deadline, mut is_loaded) = (self.now() + bound, true);
        while !lively && self.now() < deadline + self.time_for_transfers() {
            lively = self.run(self.now() + LAG_LOOK_EVERY, &mut have_reached);
            // A node that cannot keep up with the load is excused if it is reported as lagging. It
            // must still serve requests once the load stops.
            let lags = |machine| self.is_reported_as_lagging(machine);
            let is_excused = |at| self.atlas.is_lost(at) || !self.is_member(at) || lags(at);
            if !lively && is_loaded && self.clients.have_reached(&goal, is_excused) {
                self.stats.left_lagging += 1;
                self.clients.stop_at(goal.clone());
                self.dismiss_actors();
                self.allow_last_transfers();
                (deadline, is_loaded) = (self.now() + bound, false);
            }
        }
        self.stats.millis_until_served.extend(served.map(|micros| micros / 1_000));
        self.stats.millis_until_all_served.push((self.micros() - healed) / 1_000);
        let stuck = if lively { Vec::new() } else { self.clients.stuck(&goal) };
        let shape = &self.shape;
        assert!(lively, "[liveness] healed, but {stuck:?}: {:?}; {shape:?}", self.statuses());
        self.stats.campaigns_after_healing.push(self.checks.elections.settled());
        self.clients.leave();
        self.end_coordination(bound);
        self.allow_last_transfers();
        let deadline = self.now() + LIVENESS_BOUND;
        let mut is_level = |world: &mut World| {
            let able = world.able();
            let mut applied = able.iter().filter(|m| world.has_log(**m)).map(|m| world.applied(*m));
            let first = applied.next().flatten();
            first.is_some() && applied.all(|slot| slot == first)
        };
        let mut level = false;
        while !level && self.now() < deadline + self.time_for_transfers() {
            level = self.run(deadline + self.time_for_transfers(), &mut is_level);
        }
        assert!(level, "[liveness] healed, but the logs differ in length: {:?}", self.statuses());
        self.check_completeness(true);
    }

    /// Allows time for two more snapshot transfers per node after the writes have stopped. The
    /// snapshot in transit may already be too old for the remaining log, so a second may be needed.
    fn allow_last_transfers(&mut self) {
        self.transfers.clear();
        self.transfers_max = 2;
    }

    /// Runs until the watchers have received all events and all leases have expired.
    fn end_coordination(&mut self, bound: Duration) {
        self.dismiss_actors();
        let until = self.now() + bound + self.time_for_transfers();
        let has_ended = self.run(until, |world| world.has_coordination_ended());
        assert!(
            has_ended,
            "[liveness] healed, but a watch or a lease is left: {:?}",
            self.statuses()
        );
    }

    pub fn slowest_sync(&self) -> Duration {
        Duration::from_micros(self.shape.slow_disks.values().copied().max().unwrap_or(0))
    }

    /// Returns the machines that must work after healing: all members, except those whose log is
    /// damaged or was wiped without reinitialization.
    fn able(&self) -> Vec<Machine> {
        let is_able =
            |m: &Machine| !self.atlas.is_lost(*m) && !self.atlas.is_wiped(*m) && self.is_member(*m);
        self.nodes.keys().copied().filter(is_able).collect()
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
    fn separate(&mut self) {
        if let Some(id) = self.shape.cloned.take() {
            let machine = NodeId(id + CLONE);
            self.crash(machine);
            self.nodes.remove(&machine);
            // The clone's disk is lost too, and may have held the only copy of truncated entries.
            let mut learners = self.checks.members.newest().1.learners();
            if !learners.any(|id| self.checks.copies.holds_all(id)) {
                self.atlas.damage(machine);
            }
        }
    }

    /// Runs the final checks. If `all` is set, every learner must have every acknowledged write.
    fn check_completeness(&mut self, all: bool) {
        self.stats.lost_machines = self.atlas.lost();
        // A node publishes its store only at the end of a batch of events.
        let machines: Vec<Machine> = self.nodes.keys().copied().collect();
        machines.into_iter().for_each(|machine| self.finish(machine));
        self.stats.changes = self.checks.members.newest().1.number.0 - 1;
        // Skip former learners, which may not know of their demotion and so keep an outdated store.
        let is_kept = |(machine, _): &(&Machine, &SimNode)| !all || self.roles(**machine).learner;
        let learners = self.nodes.iter().filter(is_kept);
        let views: Vec<_> =
            learners.filter_map(|(_, node)| node.driver.as_ref()?.views().load_full()).collect();
        self.measure_logs();
        self.checks.complete(views.iter().map(AsRef::as_ref), all);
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
        let tell = |(machine, node): (&Machine, &SimNode)| {
            let status = node.driver.as_ref().and_then(|d| d.replica()).map(|r| r.status());
            format!("{machine}: {status:?}")
        };
        self.nodes.iter().map(tell).collect()
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Deliver { to, from, message } => self.deliver(to, from, message),
            Action::Report { link, report } => self.deliver_report(link, report),
            Action::Tcp(step) => self.tcp_step(step),
            Action::Write { machine, life } => self.write_step(machine, life),
            Action::Read { machine, life } => self.read_step(machine, life),
            Action::Snapshot { machine, life } => self.snapshot_step(machine, life),
            Action::Tick { machine, life } => {
                if self.is_up(machine) && self.nodes[&machine].life == life {
                    if self.nodes[&machine].disk.is_without_power() {
                        // The process has not accessed its disk since the power cut, so stop it
                        // here.
                        self.note(&format!("the power of {machine} is gone"));
                        return self.end_by_itself(machine);
                    }
                    if self.is_awake(machine) {
                        self.show_lanes(machine);
                        self.event(machine, Event::Tick);
                        self.write_lazily(machine);
                    }
                    let micros = self.tick_micros(machine);
                    self.after(micros, Action::Tick { machine, life });
                }
            }
            Action::Finish { machine, life } => {
                let node = self.nodes.get_mut(&machine).filter(|node| node.life == life);
                if let Some(node) = node {
                    node.gathers = false;
                    self.finish(machine);
                }
            }
            Action::TurnEnds { machine, life } => self.end_turn(machine, life),
            Action::ThreadEnds { machine, life, end } => self.end_thread(machine, life, end),
            Action::Restart(machine) => {
                let is_there = self.nodes.contains_key(&machine) && !self.atlas.is_lost(machine);
                if is_there && !self.is_up(machine) {
                    self.note(&format!("restart {machine}"));
                    self.start(machine);
                }
            }
            Action::Resume(machine) => self.resume(machine),
            Action::Mend(link) => self.network.mend(link),
            Action::Unstall(link) => {
                let held = self.network.unstall(link);
                held.into_iter().for_each(|message| self.arrive(link, message, 100));
            }
            Action::Quicken(link) => self.network.quicken(link),
            Action::Flap { link, left, is_cut } => self.flap(link, left, is_cut),
            Action::LinkUp((at, to)) => {
                if self.is_up(to) {
                    self.undialled.remove(&(at, to));
                    self.event(at, Event::LinkUp(to));
                }
            }
            Action::Evidence { at, about } => {
                if !self.is_up(about) {
                    let error = "connection refused".to_owned();
                    self.event(at, Event::LinkDown { peer: about, refused: true, error });
                }
            }
            Action::Room(machine) => self.make_room(machine),
            Action::Dark { machine, length } => self.go_dark(machine, length),
            Action::Crash { machine, length } => {
                if self.faulty {
                    self.crash_for(machine, length);
                }
            }
            Action::Wipe { machine, behind, length } => {
                self.wipe_among_laggards(machine, behind, length);
            }
            Action::Sever { link, length } => {
                if self.faulty {
                    self.sever(link, length);
                }
            }
            Action::Fault => self.fault(),
            Action::Episode(step) => self.episode(step),
            Action::Operate => self.operate(),
            Action::Change(machine) => self.ask_hastily(machine),
            Action::Join => self.join(),
            Action::Client(id) => self.client(id),
            Action::Actor(at) => self.actor(at),
        }
    }

    /// Returns the machine that receives a message for `id`. For a cloned node, the choice is
    /// random.
    fn machine_of(&mut self, id: NodeId) -> Machine {
        let is_cloned = self.shape.cloned == Some(id.0);
        if is_cloned && self.random.per_mille(500) { NodeId(id.0 + CLONE) } else { id }
    }

    fn deliver(&mut self, to: NodeId, from: NodeId, message: PeerMessage) {
        if self.undialled.contains(&(from, to)) {
            // The message belongs to a connection of a process that has since crashed.
            self.network.lost += 1;
            return;
        }
        let machine = self.machine_of(to);
        self.network.delivered += 1;
        if self.tape.wants_steps() {
            self.note(&format!("{from} -> {machine} {message:?}"));
        }
        self.event(machine, Event::from_peer(from, message).expect("padding is not delivered"));
    }

    /// Delivers an event to a process and handles its output. If the process is paused or busy, the
    /// event is queued.
    pub fn event(&mut self, machine: Machine, event: Event) {
        if !self.is_up(machine) {
            return;
        }
        let node = &self.nodes[&machine];
        if node.paused || node.is_busy {
            let asleep = self.asleep.entry(machine).or_default();
            let is_own = matches!(event, Event::Persisted(..) | Event::Snapshot(_) | Event::Resume);
            if asleep.len() < ASLEEP_MAX || is_own {
                asleep.push(event);
            }
            return;
        }
        self.hand(machine, &Input::of(&event), |driver| driver.step(event));
    }

    /// Passes one input to a running process by calling `give`, and schedules the end of its batch.
    fn hand(&mut self, machine: Machine, input: &Input, give: impl FnOnce(&mut SimDriver)) {
        self.set_clocks(machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let Some(driver) = &mut node.driver else { return };
        give(driver);
        let (life, gathers) = (node.life, std::mem::replace(&mut node.gathers, true));
        let notes = driver.take_notes();
        self.judge_conduct(machine, input, &notes);
        self.observe(machine, notes);
        self.collect(machine);
        if gathers {
            return;
        }
        let micros = match self.shape.batch_max_micros {
            0 => 0,
            most => self.random.below(most),
        };
        if micros > 0 {
            self.after(micros, Action::Finish { machine, life });
        } else if let Some(node) = self.nodes.get_mut(&machine) {
            node.gathers = false;
            self.finish(machine);
        }
    }

    /// Ends a process's batch of events. A paused process ends its batch after it resumes.
    fn finish(&mut self, machine: Machine) {
        if !self.is_awake(machine) {
            return;
        }
        self.set_clocks(machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let Some(driver) = &mut node.driver else { return };
        driver.finish();
        let notes = driver.take_notes();
        self.judge_conduct(machine, &Input::EndOfTurn, &notes);
        self.observe(machine, notes);
        self.collect(machine);
        self.spend_turn(machine);
    }

    /// Whether no disk and no store was ever damaged.
    fn is_intact(&self) -> bool {
        !self.atlas.has_damage() && self.memory.tainted.is_empty()
    }

    fn judge_conduct(&mut self, machine: Machine, input: &Input, notes: &[Note]) {
        if !self.shape.judges_conduct {
            return;
        }
        let node = &self.nodes[&machine];
        if node.waited.load(Ordering::Relaxed) {
            violated(
                "conduct",
                &format!("{machine} reads its log on the thread that serves peers"),
            );
        }
        let seen = Observed {
            id: node.id,
            driver: node.driver.as_ref().expect("it has taken a step"),
            input,
            notes,
            records: &node.appended.lock().unwrap(),
            sent: &node.outbox.lock().unwrap(),
            is_intact: self.is_intact(),
            has_lanes: self.shape.bytes_per_second.is_some(),
            turn_work_max: self.shape.speed.turn_work_max,
        };
        self.conduct.judge(machine, seen, &self.checks);
    }

    /// Reports a process's latest step to the checks.
    fn observe(&mut self, machine: Machine, notes: Vec<Note>) {
        let node = &self.nodes[&machine];
        let life = node.life;
        self.checks.time.set_real_time(self.now_micros);
        let records = std::mem::take(&mut *node.appended.lock().unwrap());
        if !records.is_empty() {
            if self.atlas.is_wiped(machine) {
                violated("durability", &format!("{machine} lost its directory and writes on"));
            }
            self.check_truncation(machine, &records);
            self.checks.appended(machine, records);
        }
        let Some(driver) = &self.nodes[&machine].driver else { return };
        if let Some(store) = driver.store() {
            let learned = driver.replica().map_or(store.applied(), |it| it.status().chosen);
            self.checks.copies.applied(machine, store.applied(), learned, store.cluster_version());
            self.checks.versions.applied(machine, store.applied(), store.cluster_version());
            self.stats.history_bytes_max = self.stats.history_bytes_max.max(store.history_memory());
            self.checks.space.applied(store);
            self.checks.digests.applied(machine, store.applied(), store.digest());
            self.checks.time.applied(machine, store.applied(), store.time());
            self.checks.coordination.borrow_mut().applied(store, self.now_micros);
        }
        if self.stats.events.is_multiple_of(DEPTHS_EVERY) {
            for depth in driver.depths() {
                self.checks.queues.depth(machine, depth);
            }
        }
        for note in notes {
            self.checks.noted(machine, life, &note);
            if self.shape.are_operators_hasty && matches!(note, Note::Leading(_)) {
                self.hasten(machine);
            }
            self.clashes += u64::from(matches!(note, Note::ProposerClash(_)));
            if matches!(note, Note::Fenced { .. }) {
                if !self.atlas.is_forgetful(machine) {
                    violated("fence", &format!("{machine} forgot nothing: {note:?}"));
                }
                self.stats.fenced += 1;
            }
            if self.tape.wants_steps() {
                self.note(&format!("{machine} {note:?}"));
            }
        }
        self.tell_promise(machine);
        if self.tape.wants_recorders() {
            self.read_recorder(machine);
        }
    }

    fn tell_promise(&mut self, machine: Machine) {
        let node = &self.nodes[&machine];
        let accepts =
            self.roles(machine).acceptor.is_some() && !self.atlas.is_founded_anew(machine);
        if let Some(replica) = node.driver.as_ref().and_then(|d| d.replica()).filter(|_| accepts) {
            let status = replica.status();
            if !status.fenced {
                self.checks.promised(machine, status.promised);
            }
        }
    }

    fn read_recorder(&mut self, machine: Machine) {
        let micros = self.now_micros;
        let node = self.nodes.get_mut(&machine).unwrap();
        let (Some(driver), Some((life, since))) =
            (&mut node.driver, self.recorders.get_mut(&machine))
        else {
            return;
        };
        assert_eq!(*life, node.life, "a process begins with its recorder");
        loop {
            let recalled: Arc<Mutex<Recalled>> = Arc::default();
            let slot = Arc::clone(&recalled);
            let reply = Box::new(move |told| {
                if let Ok(told) = told {
                    *slot.lock().unwrap() = told;
                }
            });
            driver.step(Event::Recall(Recall { since: *since, reply }));
            let recalled = std::mem::take(&mut *recalled.lock().unwrap());
            if recalled.events.is_empty() {
                return;
            }
            *since = recalled.next();
            self.tape.tell(micros, &machine.to_string(), &recalled.events, self.columns);
        }
    }

    /// Resumes a paused process and delivers its queued events. A real process may read its
    /// connections in any order, so client requests are delivered first half of the time.
    pub fn resume(&mut self, machine: Machine) {
        let Some(node) = self.nodes.get_mut(&machine) else { return };
        if !std::mem::take(&mut node.paused) {
            return;
        }
        self.note(&format!("resume {machine}"));
        let mut events = self.asleep.remove(&machine).unwrap_or_default();
        if self.random.per_mille(500) {
            let by_client = |event: &Event| {
                matches!(event, Event::Read(_) | Event::Write(_) | Event::Lookup(_))
            };
            events.sort_by_key(|event| !by_client(event));
        }
        for event in events {
            self.event(machine, event);
        }
        self.read_sockets(machine);
        self.write_soon(machine);
    }

    /// Passes a process's outgoing messages to the network, and schedules its disk and background
    /// work.
    fn collect(&mut self, machine: Machine) {
        let node = self.nodes.get_mut(&machine).unwrap();
        let id = node.id;
        let sent = std::mem::take(&mut *node.outbox.lock().unwrap());
        self.write_soon(machine);
        self.start_threads(machine);
        self.send_reports(machine);
        for (to, message) in sent {
            let encoded = encode_peer(&message, self.protocol());
            check_unchanged(&message, &decode_peer(&encoded).expect("it was just encoded"));
            if let PeerMessage::Paxos(message) = &message {
                self.checks.sent(machine, message);
            }
            let (bytes, lane) = (encoded.len(), lane(&message, encoded.len()));
            if lane == Lane::Consensus && bytes > URGENT_BYTES_MAX {
                violated(
                    "conduct",
                    &format!("{machine} sends {bytes} bytes in front of its votes"),
                );
            }
            for peer in to {
                if self.shape.has_tcp {
                    self.send_over_tcp((id, peer), &message, bytes);
                    continue;
                }
                for micros in
                    self.transmit((id, peer), &Parcel { message: Some(&message), bytes, lane })
                {
                    self.arrive((id, peer), message.clone(), micros);
                }
                self.cut_transfer((id, peer), &message);
                let until = self.network.queued_until((id, peer), self.shape.bytes_per_second);
                self.nodes[&machine].clocks.queued_until(peer, until);
            }
        }
    }

    /// Returns the peer protocol version.
    fn protocol(&self) -> u16 {
        if self.shape.has_old_protocol() { GOSSIP_PROTOCOL } else { PROTOCOL_VERSIONS.1 }
    }

    /// Sends a message, and returns the delay of each delivered copy in microseconds.
    fn transmit(&mut self, link: Link, parcel: &Parcel<'_>) -> Vec<u64> {
        if self.undialled.contains(&link) {
            self.network.lost += 1;
            return Vec::new();
        }
        let weather = Weather {
            loss_per_mille: if self.faulty { self.shape.loss_per_mille } else { 0 },
            duplicate_per_mille: if self.faulty { self.shape.duplicate_per_mille } else { 0 },
            delay_max_micros: self.shape.delay_max_micros,
            reorders: self.shape.reorders,
            bytes_per_second: self.shape.bytes_per_second,
        };
        match self.network.send(link, parcel, self.now_micros, &weather, &mut self.random) {
            Fate::Arrives(delays) => delays,
            Fate::Lost | Fate::Held => Vec::new(),
        }
    }

    fn arrive(&mut self, (from, to): Link, message: PeerMessage, micros: u64) {
        self.after(micros, Action::Deliver { to, from, message });
    }

    /// Returns a random machine, which may be down.
    pub fn any_machine(&mut self) -> Machine {
        let at = self.random.below(self.nodes.len() as u64) as usize;
        *self.nodes.keys().nth(at).expect("there are that many")
    }
}

/// Checks that a message survives encoding and decoding, ignoring a query's `present` field. That
/// field is never encoded, because the node that serves the query fills it in. It can be set in a
/// sent message if a node dropped its store while the query was waiting, and then forwarded the
/// query.
fn check_unchanged(sent: &PeerMessage, decoded: &PeerMessage) {
    if sent != decoded {
        let [sent, decoded] = [sent, decoded].map(|message| format!("{message:?}"));
        let [sent, decoded] = [&sent, &decoded].map(|text| text.split(", present: ").next());
        assert_eq!(decoded, sent, "a message changed on its way");
    }
}
