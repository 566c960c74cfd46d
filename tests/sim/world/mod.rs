//! The simulated cluster. A [`World`] holds the nodes, the network, the disks and the clients of
//! one simulation, and runs them all in one thread. This file defines its state and creates the
//! cluster. The submodules add methods to `World`:
//!
//! * `params`: the cluster, the load and the faults of a simulation.
//! * `scheduler`: the clock and the event queue.
//! * `node`, `disk`: the processes and their disks.
//! * `network`, `tcp`: two alternative models of the network.
//! * `faults`: injects failures.
//! * `clients`, `coordination`, `requests`: the load.
//! * `operators`, `joining`: version and membership changes.
//! * `status`: queries about the nodes.
//! * `observation`, `truncation`: check what the nodes do.
//! * `recovery`, `final_tests`, `second_history`, `old_members`: the end of a simulation.
//!
//! A `Machine` is a simulated host. Its id is the id of the node that it runs, except for a
//! *clone*, which is a second machine that runs the same node from a copied data directory.

pub mod clients;
pub mod coordination;
pub mod disk;
pub mod faults;
mod final_tests;
mod joining;
pub mod network;
pub mod node;
mod observation;
pub mod old_members;
mod operators;
pub mod params;
mod recovery;
pub mod requests;
mod scheduler;
mod second_history;
mod status;
pub mod tcp;
mod truncation;

pub use scheduler::Action;

use crate::checks::conduct::Conduct;
use crate::checks::{Checks, Machine};
use crate::scenarios::storage::damaged_memory::MemoryCorruption;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::world::clients::Clients;
use crate::world::coordination::Actors;
use crate::world::disk::SimDisk;
use crate::world::faults::damage::DamageTracker;
use crate::world::faults::episodes::EpisodeStep;
use crate::world::network::{Link, Network};
use crate::world::node::SimNode;
use crate::world::params::Params;
use crate::world::requests::Pending;
use crate::world::tcp::Tcp;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId, ProposerId, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{
    Configuration, ConfigurationNumber, Genesis, Member, Roles,
};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_interface::command::show::event::Columns;
use paxos_ssh_server::node::state::events::Event;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use support::random::Random;

/// The clone of node `n` runs on machine `n + CLONE_OFFSET`.
pub const CLONE_OFFSET: u64 = 1_000;

/// The complete state of one simulation.
pub struct World {
    pub seed: u64,
    pub params: Params,
    /// The source of random decisions. Adding, removing or reordering a draw changes what every
    /// seed does.
    pub random: Random,
    now_micros: u64,
    /// The scheduled events: due time, a sequence number that breaks ties, and an index into
    /// `actions`.
    queue: BinaryHeap<Reverse<(u64, u64, usize)>>,
    /// The actions that `queue` refers to.
    actions: Vec<Option<Action>>,
    /// The unused indexes in `actions`.
    free_indexes: Vec<usize>,
    next_sequence: u64,
    pub nodes: BTreeMap<Machine, SimNode>,
    /// The initial configuration of the cluster.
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
    /// The events that wait for a paused or busy process.
    queued_events: BTreeMap<Machine, Vec<Event>>,
    pub clients: Clients,
    /// The clients for transactions, watches, leases and locks.
    actors: Actors,
    /// The last request to raise the cluster version.
    pub version_raise: Option<Pending<Outcome>>,
    /// True until `heal` is called, which ends all faults. The cluster must then recover.
    pub faults_enabled: bool,
    pub damage: DamageTracker,
    /// The stores in which a value was corrupted in memory.
    pub memory: MemoryCorruption,
    pub checks: Checks,
    /// The checks of each single step of a process.
    conduct: Conduct,
    pub stats: Stats,
    pub trace: Trace,
    /// For each machine, its current process and the number of the next event to copy from the
    /// node's event recorder into the trace.
    recorder_positions: BTreeMap<Machine, (u64, u64)>,
    /// The column widths of the trace.
    columns: Columns,
    /// How often a proposer detected another process with the same id.
    pub clashes: u64,
    /// The time until which each machine's disk hangs.
    pub disk_hangs_until: BTreeMap<Machine, u64>,
    /// The time until which each machine's background threads get no CPU time.
    pub starved_until: BTreeMap<Machine, u64>,
    /// Backups of data directories that may be restored later, each with the log records that were
    /// durable when it was taken.
    pub backups: BTreeMap<Machine, (SimDisk, Vec<Record<Bytes>>)>,
    /// The number of snapshot chunks sent to each node since healing. The deadline for the
    /// cluster's recovery is extended by the time needed to send them.
    pub chunks_sent: BTreeMap<NodeId, u64>,
    /// Limits `chunks_sent` to this many snapshots per node, so that endless transfers cannot
    /// extend the deadline forever.
    pub counted_snapshots_max: u64,
    /// The time until which sending a snapshot chunk may break its connection.
    pub break_transfers_until: u64,
}

impl World {
    /// Starts the nodes and clients that `params` describes, and schedules the first faults. No
    /// simulated time passes until `run` is called.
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
            memory: MemoryCorruption::default(),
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
        // The round trip between two sites is the sum of their round trips to the hub.
        for (node, node_millis) in (1..).zip(&world.params.site_millis) {
            for (peer, peer_millis) in (1..node).zip(&world.params.site_millis) {
                let link = (NodeId(node), NodeId(peer));
                world.network.set_round_trip(link, node_millis + peer_millis);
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
        world.schedule(world.params.raise_version_at_millis * 1000, Action::OperatorStep);
        if world.params.joining_nodes > 0 {
            world.schedule(0, Action::JoinStep);
        }
        world
    }

    /// Writes the initial configuration (the genesis record) to every machine's log, and starts the
    /// machines.
    fn create_cluster(&mut self) {
        let seed = self.seed;
        // A voter generation identifies an acceptor's log. Any distinct numbers will do.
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
        self.checks.members.record_genesis(&genesis);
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
            self.checks.on_appended(machine, vec![record]);
            self.nodes.insert(machine, node);
            let drift = self.params.drift_per_mille;
            self.clock_rates.insert(machine, 1_000 - drift + self.random.below(2 * drift + 1));
            self.start(machine);
        }
    }
}
