//! A whole cluster in one thread: its clock, its queue of what is due, and how events reach nodes.
//!
//! What the network does is in `network`, what goes wrong in `faults`, what clients want in
//! `clients`, and what must hold in `checks`. A process starts, crashes and syncs here and nowhere
//! else.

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
mod threads;

use crate::checks::conduct::{Conduct, Input, Observed};
use crate::checks::{Checks, Machine, violated};
use crate::random::Random;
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

/// How long the faults go on, in simulated time.
const FAULT_PHASE: Duration = Duration::from_secs(8);

/// Once healed, everything must work again within this time: several of the longest backoffs.
const LIVENESS_BOUND: Duration = Duration::from_secs(20);

/// ... and so many syncs of the slowest disk: with the smallest window, two commands are chosen
/// with each sync, and requests that clients repeated during the faults are served first.
const SYNCS_UNTIL_SERVED: u32 = 200;

/// How often the status of nodes is looked at meanwhile.
const LAG_LOOK_EVERY: Duration = Duration::from_millis(250);

/// A process that could not start tries again after a time between these.
const START_AGAIN_MICROS: (u64, u64) = (20_000, 400_000);

/// After a start, links stand again after a time between these.
const REDIAL_MICROS: (u64, u64) = (1_000, 60_000);

/// A clone of node n is machine n plus this.
pub const CLONE: u64 = 1_000;

/// Events that wait for a stopped process; what comes then is lost, as behind full buffers.
const ASLEEP_MAX: usize = 5_000;

/// Every so many events a process tells how deep its queues are.
const DEPTHS_EVERY: u64 = 16;

/// A larger message would delay heartbeats and votes on their lane.
const URGENT_BYTES_MAX: usize = 64 << 10;

/// What is due at some time.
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
    /// A process has taken in what came together.
    Finish {
        machine: Machine,
        life: u64,
    },
    /// The work of a process's turn is done.
    TurnEnds {
        machine: Machine,
        life: u64,
    },
    /// So is that of another thread; `end` hands its result over.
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
    /// An operator asks this node for any change of the members.
    Change(Machine),
    Join,
    Client(u64),
    Actor(usize),
}

/// See the module's documentation.
pub struct World {
    pub seed: u64,
    pub shape: Shape,
    pub random: Random,
    now_micros: u64,
    /// When, which of those that are due then, and where in `actions`.
    queue: BinaryHeap<Reverse<(u64, u64, usize)>>,
    actions: Vec<Option<Action>>,
    /// Places in `actions` that are free.
    free: Vec<usize>,
    next_action: u64,
    pub nodes: BTreeMap<Machine, SimNode>,
    pub genesis: Option<Genesis>,
    /// Parts in a thousand of true time at which a machine's clock runs.
    rates: BTreeMap<Machine, u64>,
    /// What a machine's time of day is off by.
    pub wall_offsets: BTreeMap<Machine, u64>,
    pub network: Network,
    /// Links that do not stand again since one of their ends started.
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
    /// Where to go on reading a process's recorder.
    recorders: BTreeMap<Machine, (u64, u64)>,
    columns: Columns,
    /// Proposers that noticed another process with their id.
    pub clashes: u64,
    /// Until when a machine's syncs take.
    pub stalls: BTreeMap<Machine, u64>,
    /// Until when a machine's other threads get no processor.
    pub starved: BTreeMap<Machine, u64>,
    /// Copies of directories that may be put back.
    pub backups: BTreeMap<Machine, (SimDisk, Vec<Record<Bytes>>)>,
    /// Pieces that each node was sent since the repair, up to those of one whole snapshot.
    pub transfers: BTreeMap<NodeId, u64>,
    /// The pieces of so many snapshots count for each node.
    pub transfers_max: u64,
    /// Until when connections break that carry a snapshot.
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

    /// Gives every machine its genesis, durably, and starts it.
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

    /// Sets a machine's clocks to what they show now.
    fn set_clocks(&self, machine: Machine) {
        let rate = self.rates.get(&machine).copied().unwrap_or(1_000);
        let clocks = &self.nodes[&machine].clocks;
        clocks.monotonic_micros.store(self.now_micros * rate / 1_000, Ordering::Relaxed);
        clocks.true_micros.store(self.now_micros, Ordering::Relaxed);
        let offset = self.wall_offsets.get(&machine).copied().unwrap_or(0);
        clocks.wall_micros.store(self.now_micros + offset, Ordering::Relaxed);
    }

    fn show_lanes(&self, machine: Machine) {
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

    /// A tick of the machine's clock, in true time.
    fn tick_micros(&self, machine: Machine) -> u64 {
        TICK.as_micros() as u64 * 1_000 / self.rates[&machine].max(1)
    }

    /// Starts a process over what its disk holds; whether it runs then.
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
                // What it holds is a past that this machine never had any more.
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

    /// A process that starts dials the others, and is dialled; nothing gets through before.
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

    /// A process that was not there any more when it should have started: it tries again if that
    /// may help, and stays away if its log is damaged.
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

    /// Kills a process that runs, or cuts its power.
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

    /// Ends a process, if it runs.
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

    /// Lets time run until `until`, or until `done`.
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

    /// Ends all faults.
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

    /// Ends all faults, then demands that every node answers writes and reads, and that all agree.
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
            // A log that was damaged before may be refused only now.
            let is_gone = |machine| world.atlas.is_lost(machine) || !world.is_member(machine);
            world.clients.have_reached(&goal, is_gone)
        };
        let mut lively = false;
        let (mut deadline, mut is_loaded) = (self.now() + bound, true);
        while !lively && self.now() < deadline + self.time_for_transfers() {
            lively = self.run(self.now() + LAG_LOOK_EVERY, &mut have_reached);
            // A node that is slower than the clients owes a report now, and its answers once they
            // have ended.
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

    /// The writes have ended. The snapshot that is on its way to a node may be too old for the log,
    /// so one more may follow.
    fn allow_last_transfers(&mut self) {
        self.transfers.clear();
        self.transfers_max = 2;
    }

    /// Watchers get all their events, and leases that nothing renews end.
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

    /// Machines that must work once everything is healed: all members but those whose log is
    /// damaged, or gone and not founded anew.
    fn able(&self) -> Vec<Machine> {
        let is_able =
            |m: &Machine| !self.atlas.is_lost(*m) && !self.atlas.is_wiped(*m) && self.is_member(*m);
        self.nodes.keys().copied().filter(is_able).collect()
    }

    /// Clients hold no log.
    fn has_log(&self, machine: Machine) -> bool {
        !self.roles(machine).is_client()
    }

    /// The roles of a machine's node, by the newest configuration.
    fn roles(&self, machine: Machine) -> Roles {
        let newest = self.checks.members.newest().1;
        newest.member(self.nodes[&machine].id).map_or_else(Roles::default, |member| member.roles)
    }

    /// Up to where a machine applied the log; nothing if it does not run.
    pub fn applied(&self, machine: Machine) -> Option<Slot> {
        let driver = self.nodes[&machine].driver.as_ref()?;
        driver.replica().map(|_| driver.applied())
    }

    /// An operator ends the second of two machines with one id: while both run, nobody promises
    /// that they do not outbid each other.
    fn separate(&mut self) {
        if let Some(id) = self.shape.cloned.take() {
            let machine = NodeId(id + CLONE);
            self.crash(machine);
            self.nodes.remove(&machine);
            // Its disk goes with it, and may have held the only copy of what the logs dropped.
            let mut learners = self.checks.members.newest().1.learners();
            if !learners.any(|id| self.checks.copies.holds_all(id)) {
                self.atlas.damage(machine);
            }
        }
    }

    /// What can be said once at the end, of stores that hold everything or not.
    fn check_completeness(&mut self, all: bool) {
        self.stats.lost_machines = self.atlas.lost();
        // Stores are shown at the end of a batch.
        let machines: Vec<Machine> = self.nodes.keys().copied().collect();
        machines.into_iter().for_each(|machine| self.finish(machine));
        self.stats.changes = self.checks.members.newest().1.number.0 - 1;
        // A node that is no learner any more may not know it.
        let is_kept = |(machine, _): &(&Machine, &SimNode)| !all || self.roles(**machine).learner;
        let learners = self.nodes.iter().filter(is_kept);
        let views: Vec<_> =
            learners.filter_map(|(_, node)| node.driver.as_ref()?.views().load_full()).collect();
        self.measure_logs();
        self.checks.complete(views.iter().map(AsRef::as_ref), all);
    }

    /// Runs until one node leads and all others follow it for an election timeout.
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
            Action::Write { machine, life } => self.write_step(machine, life),
            Action::Read { machine, life } => self.read_step(machine, life),
            Action::Snapshot { machine, life } => self.snapshot_step(machine, life),
            Action::Tick { machine, life } => {
                if self.is_up(machine) && self.nodes[&machine].life == life {
                    if self.nodes[&machine].disk.is_without_power() {
                        // Nothing that the process does needs its disk, so it did not notice.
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

    /// The machine that answers under this id; if two have it, either one.
    fn machine_of(&mut self, id: NodeId) -> Machine {
        let is_cloned = self.shape.cloned == Some(id.0);
        if is_cloned && self.random.per_mille(500) { NodeId(id.0 + CLONE) } else { id }
    }

    fn deliver(&mut self, to: NodeId, from: NodeId, message: PeerMessage) {
        if self.undialled.contains(&(from, to)) {
            // It was sent to a process that is gone, and its connection with it.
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

    /// Hands an event to a process and carries on what comes of it. For one that is stopped or
    /// busy it waits.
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

    /// Gives a process that is awake something to take in.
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

    /// Ends a process's batch of events. A stopped one does so when it goes on.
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

    /// Lets the checks see what a process did.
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

    /// A stopped process goes on, with everything that waited for it. Each connection kept its own
    /// order, but nobody says which is read first: in half of the cases those of clients are.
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
        self.write_soon(machine);
    }

    /// Puts what a process sent on the network and its sync on the clock.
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

    /// Clusters that stay below version 4 speak as older programs do.
    fn protocol(&self) -> u16 {
        if self.shape.version < shape::COORDINATION { GOSSIP_PROTOCOL } else { PROTOCOL_VERSIONS.1 }
    }

    /// After how many microseconds each copy arrives.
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

    /// Any machine that runs, or does not.
    pub fn any_machine(&mut self) -> Machine {
        let at = self.random.below(self.nodes.len() as u64) as usize;
        *self.nodes.keys().nth(at).expect("there are that many")
    }
}

/// The last field of a question does not travel: the node that answers fills it in. A node has done
/// so in vain if it gives up its store while the question waits, and then passes the question on.
fn check_unchanged(sent: &PeerMessage, decoded: &PeerMessage) {
    if sent != decoded {
        let [sent, decoded] = [sent, decoded].map(|message| format!("{message:?}"));
        let [sent, decoded] = [&sent, &decoded].map(|text| text.split(", present: ").next());
        assert_eq!(decoded, sent, "a message changed on its way");
    }
}
