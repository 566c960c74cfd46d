//! The replicas of a golden scenario. The scenario controls message delivery and disk syncs, and
//! everything that a replica does is added to a trace. `script` lists the commands.
//!
//! Processes are named `n1`, `n2` and so on. A pledge is a promise or a vote, and may be sent only
//! after its log record is durable.

use super::format;
use paxos_ssh_core::paxos::ballot::{
    ClusterId, Incarnation, NodeId, ProposerId, Slot, VoterGeneration,
};
use paxos_ssh_core::paxos::configuration::{
    Configuration, ConfigurationNumber, Genesis, Member, Roles,
};
use paxos_ssh_core::paxos::effects::{Effects, PendingPledge, Token};
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::{LogPosition, Record, Recovered};
use paxos_ssh_core::paxos::replica::{Replica, Start};
use paxos_ssh_core::paxos::timing::Timing;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A heartbeat every 5 ticks and an election after 25. Round numbers keep the traces readable.
const TIMING: Timing = Timing { heartbeat: 5, election: 25, request: 12 };

/// After this many steps, a message exchange is assumed to be endless.
const STEPS_MAX: usize = 10_000;

/// The voter generation (the ID of a node's log) after the node has lost its disk.
const WIPED_GENERATION: VoterGeneration = VoterGeneration(1000);

struct Process {
    id: NodeId,
    replica: Replica<u64>,
    effects: Effects<u64>,
    /// The pledges that wait for a disk sync.
    held: Vec<PendingPledge<u64>>,
    /// Whether automatic disk syncs are suspended.
    stalled: bool,
}

/// What a disk holds: all records, and how many of them would survive a power cut.
#[derive(Clone, Default)]
struct Disk {
    records: Vec<Record<u64>>,
    synced: usize,
}

/// A message in flight. Processes are identified by name, because two can share a node ID.
struct Envelope {
    from: String,
    from_id: NodeId,
    to: String,
    message: Message<u64>,
}

/// The replicas, their disks, and the messages in flight.
pub struct TracedReplicas {
    processes: BTreeMap<String, Process>,
    disks: BTreeMap<String, Disk>,
    in_flight: VecDeque<Envelope>,
    /// The (sender, receiver) pairs whose messages are dropped.
    cut_links: BTreeSet<(String, String)>,
    /// The number of process starts so far, which gives each process a unique incarnation.
    starts: u64,
    wiped: BTreeSet<NodeId>,
    /// The last configuration that was proposed.
    newest_configuration: Configuration,
    /// Whether heartbeats and their acknowledgements are omitted from the trace.
    pub hides_heartbeats: bool,
    trace: Vec<String>,
}

/// Parses the ID from a name such as `n2`, or `n2b` for a second process with the same identity.
fn id_of(name: &str) -> NodeId {
    let digits: String = name.chars().filter(char::is_ascii_digit).collect();
    NodeId(digits.parse().unwrap_or_else(|_| panic!("{name} is not a node name")))
}

/// Builds a configuration in which the nodes that match `has_roles` have all roles.
fn configuration(
    number: u64,
    nodes: u64,
    has_roles: impl Fn(NodeId) -> bool,
    wiped: &BTreeSet<NodeId>,
    quorums: QuorumSystem,
) -> Configuration {
    let member = |id| {
        let all = Roles {
            proposer: Some(ProposerId::new(id).unwrap()),
            acceptor: Some(if wiped.contains(&NodeId(id)) {
                WIPED_GENERATION
            } else {
                VoterGeneration(id)
            }),
            learner: true,
        };
        let roles = if has_roles(NodeId(id)) { all } else { Roles::default() };
        (NodeId(id), Member { name: format!("n{id}"), address: String::new(), roles })
    };
    let members = (1..=nodes).map(member).collect();
    Configuration::new(ConfigurationNumber(number), members, quorums).unwrap()
}

impl TracedReplicas {
    /// Creates `nodes` members with all roles and `clients` members without any.
    pub fn new(nodes: u64, clients: u64, quorums: QuorumSystem, window: u32) -> TracedReplicas {
        let all = nodes + clients;
        let newest_configuration =
            configuration(1, all, |id| id.0 <= nodes, &BTreeSet::new(), quorums);
        let genesis =
            Genesis { cluster: ClusterId(1), configuration: newest_configuration.clone(), window };
        let mut replicas = TracedReplicas {
            processes: BTreeMap::new(),
            disks: BTreeMap::new(),
            in_flight: VecDeque::new(),
            cut_links: BTreeSet::new(),
            starts: 0,
            wiped: BTreeSet::new(),
            newest_configuration,
            hides_heartbeats: false,
            trace: Vec::new(),
        };
        for id in 1..=all {
            let generation = Some(VoterGeneration(id));
            let records = vec![Record::Genesis { genesis: genesis.clone(), generation }];
            replicas.disks.insert(format!("n{id}"), Disk { records, synced: 1 });
            replicas.start(&format!("n{id}"));
        }
        replicas.trace.clear();
        replicas
    }

    /// Returns the trace lines added since the last call.
    pub fn take_trace(&mut self) -> Vec<String> {
        std::mem::take(&mut self.trace)
    }

    fn trace(&mut self, line: String) {
        self.trace.push(line);
    }

    pub fn start(&mut self, name: &str) {
        assert!(!self.processes.contains_key(name), "{name} is already running");
        let id = id_of(name);
        let mut recovered = Recovered::default();
        for record in &self.disks[name].records {
            recovered.replay(record.clone()).unwrap();
        }
        self.starts += 1;
        let effects = Effects::new(recovered.end);
        let incarnation = Incarnation(self.starts);
        let start = Start { id, incarnation, seed: id.0, timing: TIMING, recovered };
        let replica = Replica::new(start).unwrap();
        let process = Process { id, replica, effects, held: Vec::new(), stalled: false };
        self.processes.insert(name.to_owned(), process);
        self.trace(format!("{name} starts"));
    }

    /// Starts the process `twin` with the identity of `name` and a copy of its disk.
    pub fn clone_node(&mut self, name: &str, twin: &str) {
        let mut disk = self.disks[name].clone();
        disk.records.truncate(disk.synced);
        self.disks.insert(twin.to_owned(), disk);
        self.start(twin);
    }

    /// Stops a process, and drops its unsynced records and the messages in flight to it.
    pub fn crash(&mut self, name: &str) {
        assert!(self.processes.remove(name).is_some(), "{name} is not running");
        let disk = self.disks.get_mut(name).expect("every node has a disk");
        let lost = disk.records.split_off(disk.synced).len();
        self.in_flight.retain(|envelope| envelope.to != name);
        self.trace(format!("{name} crashes; {lost} records were not synced"));
    }

    /// Restarts a node with a log that has only the genesis record and a new voter generation.
    pub fn wipe(&mut self, name: &str) {
        self.crash(name);
        let records = vec![self.disks[name].records[0].clone(), Record::Voter(WIPED_GENERATION)];
        self.disks.insert(name.to_owned(), Disk { records, synced: 2 });
        self.wiped.insert(id_of(name));
        self.start(name);
    }

    pub fn truncate(&mut self, name: &str, slot: u64) {
        self.input(name, |replica, effects| replica.truncate(Slot(slot), effects));
    }

    fn process(&mut self, name: &str) -> &mut Process {
        self.processes.get_mut(name).unwrap_or_else(|| panic!("{name} is not running"))
    }

    /// Gives one node an input and records the effects, without delivering messages or syncing.
    fn input(&mut self, name: &str, input: impl FnOnce(&mut Replica<u64>, &mut Effects<u64>)) {
        let process = self.process(name);
        input(&mut process.replica, &mut process.effects);
        process.replica.flush(&mut process.effects);
        self.apply_effects(name);
    }

    /// Traces a replica's effects, appends its records to its disk, and sends its messages.
    fn apply_effects(&mut self, name: &str) {
        let process = self.processes.get_mut(name).expect("the node is running");
        let (from, effects) = (process.id, &mut process.effects);
        let (notes, records) = (effects.take_notes(), effects.take_records());
        let (statements, held) = (effects.take_statements(), effects.take_pledges());
        let (chosen, rejected) = (effects.take_chosen(), effects.take_rejected());
        let (reads, log_reads) = (effects.take_reads(), effects.take_log_reads());
        assert!(log_reads.is_empty(), "no scenario should need entries from the disk");
        process.held.extend(held);
        let lines = notes.iter().filter_map(format::note);
        let lines = lines.chain(records.iter().map(format::record));
        let lines = lines.chain(chosen.iter().map(|(slot, entry)| format::chosen(*slot, entry)));
        let lines = lines.chain(rejected.iter().map(|(token, why)| format::rejected(*token, *why)));
        let lines = lines.chain(reads.iter().map(format::read));
        let lines: Vec<String> = lines.map(|line| format!("{name} {line}")).collect();
        self.trace.extend(lines);
        self.disks.get_mut(name).expect("every node has a disk").records.extend(records);
        for outgoing in statements {
            self.send(name, from, &outgoing.to, outgoing.statement.into());
        }
    }

    fn send(&mut self, name: &str, from: NodeId, to: &[NodeId], message: Message<u64>) {
        let is_heartbeat = matches!(
            message,
            Message::Statement(Statement::Heartbeat { .. } | Statement::HeartbeatAck { .. })
        );
        if !(self.hides_heartbeats && is_heartbeat) {
            let names: Vec<String> = to.iter().map(|id| format!("n{}", id.0)).collect();
            self.trace(format!("{name} → {}: {}", names.join(" "), format::message(&message)));
        }
        let processes = &self.processes;
        for id in to {
            let receivers = processes.iter().filter(|(_, process)| process.id == *id);
            for (to, _) in receivers {
                if !self.cut_links.contains(&(name.to_owned(), to.clone())) {
                    let envelope = Envelope {
                        from: name.to_owned(),
                        from_id: from,
                        to: to.clone(),
                        message: message.clone(),
                    };
                    self.in_flight.push_back(envelope);
                }
            }
        }
    }

    /// Makes all of a node's appended records durable.
    pub fn sync(&mut self, name: &str) {
        let disk = self.disks.get_mut(name).expect("every node has a disk");
        disk.synced = disk.records.len();
        let end = LogPosition(disk.synced as u64);
        let process = self.process(name);
        let from = process.id;
        let due = |held: &mut PendingPledge<u64>| held.after <= end;
        let held: Vec<PendingPledge<u64>> = process.held.extract_if(.., due).collect();
        process.replica.persisted(end, &mut process.effects);
        process.replica.flush(&mut process.effects);
        for held in held {
            self.send(name, from, &held.to, held.pledge.into());
        }
        self.apply_effects(name);
    }

    fn wants_sync(&self, name: &str) -> bool {
        let (process, disk) = (&self.processes[name], &self.disks[name]);
        !process.stalled && process.effects.awaited() > LogPosition(disk.synced as u64)
    }

    /// Delivers, in order, the messages currently in flight from one node to another.
    pub fn deliver(&mut self, from: &str, to: &str) {
        let is_due = |envelope: &Envelope| envelope.from == from && envelope.to == to;
        let (due, rest): (VecDeque<_>, _) = self.in_flight.drain(..).partition(is_due);
        self.in_flight = rest;
        assert!(!due.is_empty(), "no message is in flight from {from} to {to}");
        for envelope in due {
            let sender = envelope.from_id;
            self.input(to, |replica, effects| replica.step(sender, envelope.message, effects));
        }
    }

    /// Drops the messages currently in flight from one node to another.
    pub fn drop_messages(&mut self, from: &str, to: &str) {
        let before = self.in_flight.len();
        self.in_flight.retain(|envelope| envelope.from != from || envelope.to != to);
        let lost = before - self.in_flight.len();
        assert!(lost > 0, "no message is in flight from {from} to {to}");
    }

    /// Delivers and syncs until nothing is left to do.
    pub fn settle(&mut self) {
        for _ in 0..STEPS_MAX {
            let names: Vec<String> = self.processes.keys().cloned().collect();
            if let Some(name) = names.iter().find(|name| self.wants_sync(name)) {
                self.sync(name);
            } else if let Some(envelope) = self.in_flight.pop_front() {
                let (sender, to) = (envelope.from_id, envelope.to);
                if self.processes.contains_key(&to) {
                    self.input(&to, |replica, effects| {
                        replica.step(sender, envelope.message, effects);
                    });
                }
            } else {
                return;
            }
        }
        panic!("the nodes never stop sending messages");
    }

    pub fn tick(&mut self, name: &str, ticks: u32) {
        (0..ticks).for_each(|_| self.input(name, |replica, effects| replica.tick(effects)));
    }

    /// Advances all nodes by `ticks`, with instant message delivery and disk syncs.
    pub fn run(&mut self, ticks: u32) {
        self.hides_heartbeats = true;
        for _ in 0..ticks {
            let names: Vec<String> = self.processes.keys().cloned().collect();
            names.iter().for_each(|name| self.tick(name, 1));
            self.settle();
        }
        self.hides_heartbeats = false;
    }

    pub fn cut_link(&mut self, from: &str, to: &str) {
        self.cut_links.insert((from.to_owned(), to.to_owned()));
    }

    pub fn restore_links(&mut self) {
        self.cut_links.clear();
    }

    pub fn stall_disk(&mut self, name: &str) {
        self.process(name).stalled = true;
    }

    pub fn resume_disk(&mut self, name: &str) {
        self.process(name).stalled = false;
    }

    pub fn campaign(&mut self, name: &str) {
        self.input(name, |replica, effects| replica.campaign(effects));
    }

    pub fn propose(&mut self, name: &str, command: u64) {
        self.input(name, |replica, effects| {
            replica.propose(Token(command), command, effects);
        });
    }

    pub fn read(&mut self, name: &str, token: u64) {
        self.input(name, |replica, effects| replica.read(Token(token), effects));
    }

    pub fn suspect(&mut self, name: &str, peer: &str) {
        let peer = id_of(peer);
        self.input(name, |replica, effects| replica.suspect(peer, effects));
    }

    pub fn transfer_leadership(&mut self, name: &str, to: &str) {
        let to = id_of(to);
        let mut result = Ok(());
        self.input(name, |replica, effects| result = replica.transfer_leadership(to, effects));
        if let Err(why) = result {
            self.trace(format!("{name} stays: {why:?}"));
        }
    }

    /// Makes `leader` propose that these nodes have all roles, and all other members none.
    pub fn change_members(&mut self, leader: &str, nodes: &[&str]) {
        let ids: BTreeSet<NodeId> = nodes.iter().map(|name| id_of(name)).collect();
        let quorums = QuorumSystem::majority(u16::try_from(ids.len()).unwrap()).unwrap();
        let (number, all) = (
            self.newest_configuration.number.0 + 1,
            self.newest_configuration.members().len() as u64,
        );
        let next = configuration(number, all, |id| ids.contains(&id), &self.wiped, quorums);
        let mut result = Ok(());
        let proposed = next.clone();
        self.input(leader, |replica, effects| {
            result = replica.propose_configuration(proposed, effects);
        });
        match result {
            Ok(()) => self.newest_configuration = next,
            Err(why) => self.trace(format!("{leader} does not: {why}")),
        }
    }

    pub fn trace_status(&mut self) {
        let lines: Vec<String> = self
            .processes
            .iter()
            .map(|(name, process)| format!("{name}: {}", format::status(&process.replica.status())))
            .collect();
        self.trace.extend(lines);
    }
}
