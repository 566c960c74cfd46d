//! Simulates gossip among up to a thousand nodes, and measures convergence time and traffic.
//!
//! Nodes without a vote spread their health through gossip. Voters take part in the exchanges, but
//! publish no record of their own. In each round, the nodes act in a fixed order, like real nodes
//! with staggered timers. Every message is encoded so that its size can be counted. A lost message
//! aborts its exchange.

use paxos_ssh_core::gossip::ROUND_SECONDS;
use paxos_ssh_core::gossip::exchange::{Gossip, Seen};
use paxos_ssh_core::gossip::message::GossipMessage;
use paxos_ssh_core::gossip::record::{Health, Report, State};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::timing::Jitter;
use paxos_ssh_interface::wire::frame::HEADER_BYTES;
use paxos_ssh_server::formats::peer::gossip::encode_gossip;
use std::collections::BTreeMap;

/// Nodes 1 to 3 vote.
const VOTERS: usize = 3;

#[derive(Clone, Copy, Default)]
struct Traffic {
    messages: usize,
    bytes: usize,
}

struct Node {
    gossip: Gossip,
    health: Health,
    is_running: bool,
    /// The node's side of a partition. Nodes on different sides cannot communicate.
    side: usize,
}

struct Simulation {
    /// A node's id is its index plus one.
    nodes: Vec<Node>,
    /// Whether each member is a voter.
    members: BTreeMap<NodeId, bool>,
    random: Jitter,
    /// How many messages per thousand are lost.
    loss_per_mille: u32,
    last_incarnation: u64,
    traffic: Traffic,
}

impl Simulation {
    fn new(size: usize) -> Simulation {
        let members = (1..=size).map(|id| (NodeId(id as u64), id <= VOTERS)).collect();
        let (random, traffic) = (Jitter::new(size as u64), Traffic::default());
        let mut simulation = Simulation {
            nodes: Vec::new(),
            members,
            random,
            loss_per_mille: 0,
            last_incarnation: 1000,
            traffic,
        };
        for index in 0..size {
            let gossip = simulation.start(index);
            simulation.nodes.push(Node {
                gossip,
                health: Health::Healthy,
                is_running: true,
                side: 0,
            });
        }
        simulation
    }

    /// Creates the gossip state of a newly started node, with its member list and links.
    fn start(&mut self, index: usize) -> Gossip {
        self.last_incarnation += 1;
        let seed = u64::from(self.random.up_to(u32::MAX));
        let mut gossip = Gossip::new(NodeId(index as u64 + 1), self.last_incarnation, seed);
        gossip.set_members(self.members.clone());
        for voter in (1..=VOTERS).filter(|id| *id != index + 1) {
            gossip.linked(NodeId(voter as u64));
        }
        gossip
    }

    fn restart(&mut self, index: usize) {
        self.nodes[index].gossip = self.start(index);
    }

    /// Returns the index of a non-voting node from the middle of the list.
    fn some_non_voter(&self) -> usize {
        VOTERS + (self.nodes.len() - VOTERS) / 2
    }

    fn round(&mut self) {
        // Visit each node once, in an order unrelated to which nodes know each other.
        let size = self.nodes.len();
        for index in (0..size).map(|position| position * 7 % size) {
            let Node { gossip, health, is_running, .. } = &mut self.nodes[index];
            if !*is_running {
                continue;
            }
            let (address, program) = (format!("10.1.2.3:{}", 7000 + index), "0.1.0".to_owned());
            gossip.report(Report { health: *health, address, program, applied: None });
            if let Some((to, message)) = gossip.tick() {
                self.exchange(index, to.0 as usize - 1, message);
            }
        }
    }

    /// Delivers a message, and then the replies in both directions until there is none.
    fn exchange(&mut self, from: usize, to: usize, message: GossipMessage) {
        let (mut from, mut to, mut next) = (from, to, Some(message));
        while let Some(message) = next {
            self.traffic.messages += 1;
            self.traffic.bytes += encode_gossip(&message).len() + HEADER_BYTES;
            let is_unreachable =
                self.nodes[from].side != self.nodes[to].side || !self.nodes[to].is_running;
            if is_unreachable || self.random.up_to(999) < self.loss_per_mille {
                return;
            }
            next = self.nodes[to].gossip.step(NodeId(from as u64 + 1), message);
            std::mem::swap(&mut from, &mut to);
        }
    }

    /// Returns how many rounds pass until `condition` holds on every running node.
    #[track_caller]
    fn rounds_until(&mut self, rounds_max: usize, condition: impl Fn(&Gossip) -> bool) -> usize {
        for round in 0..rounds_max {
            if self.nodes.iter().filter(|node| node.is_running).all(|node| condition(&node.gossip))
            {
                return round;
            }
            self.round();
        }
        panic!("the condition does not hold on all nodes after {rounds_max} rounds")
    }

    fn non_voters(&self) -> usize {
        self.nodes.len() - VOTERS
    }
}

/// Returns what `gossip` knows about the node with this index.
fn record_of(gossip: &Gossip, index: usize) -> Option<Seen> {
    gossip.seen().find(|seen| seen.record.id == NodeId(index as u64 + 1))
}

fn knows_health(gossip: &Gossip, index: usize, health: Health) -> bool {
    record_of(gossip, index).is_some_and(|seen| seen.record.report.health == health)
}

/// The results of `measure`. Traffic is per node and per second.
#[derive(Debug)]
struct Measurement {
    /// The most rounds that a change needed to reach all nodes.
    rounds_to_spread: usize,
    messages: f64,
    bytes: f64,
}

/// Changes the health of one node three times, and measures how the changes spread.
fn measure(size: usize) -> Measurement {
    const ROUNDS_PER_CHANGE: usize = 10;
    let mut simulation = Simulation::new(size);
    let non_voters = simulation.non_voters();
    let rounds_to_join = simulation.rounds_until(80, |gossip| gossip.seen().count() == non_voters);
    let changed = simulation.some_non_voter();
    let mut rounds_to_spread = 0;
    simulation.traffic = Traffic::default();
    let changes = [Health::Degraded, Health::NoQuorum, Health::Healthy];
    for health in changes {
        simulation.nodes[changed].health = health;
        // A node publishes a change only after a delay, which does not count as spreading.
        let mut published_in = None;
        for round in 0..ROUNDS_PER_CHANGE {
            simulation.round();
            if published_in.is_none()
                && knows_health(&simulation.nodes[changed].gossip, changed, health)
            {
                published_in = Some(round);
            }
        }
        let elapsed = ROUNDS_PER_CHANGE - published_in.expect("the node has published the change");
        // Any further rounds count towards the time, but not towards the traffic.
        let traffic = simulation.traffic;
        let further = simulation.rounds_until(30, |gossip| knows_health(gossip, changed, health));
        simulation.traffic = traffic;
        rounds_to_spread = rounds_to_spread.max(elapsed + further);
    }
    let node_seconds = (size * changes.len() * ROUNDS_PER_CHANGE * ROUND_SECONDS as usize) as f64;
    let Traffic { messages, bytes } = simulation.traffic;
    let (messages, bytes) = (messages as f64 / node_seconds, bytes as f64 / node_seconds);
    println!(
        "{size} nodes: {rounds_to_join} rounds until all knew all, {rounds_to_spread} until a \
         change was known; {messages:.2} messages and {bytes:.0} bytes per node per second"
    );
    Measurement { rounds_to_spread, messages, bytes }
}

#[test]
fn changes_spread_fast_and_traffic_per_node_barely_grows_with_the_cluster() {
    let measured = [10, 100, 1000].map(measure);
    for &Measurement { rounds_to_spread, messages, bytes } in &measured {
        assert!(rounds_to_spread <= 20, "a change took {rounds_to_spread} rounds");
        assert!(messages < 1.5 && bytes < 250.0, "{messages} messages, {bytes} bytes");
    }
    let max = |field: fn(&Measurement) -> f64| measured.iter().map(field).fold(0.0, f64::max);
    let min = |field: fn(&Measurement) -> f64| measured.iter().map(field).fold(1e9, f64::min);
    assert!(max(|m| m.messages) < min(|m| m.messages) * 1.5, "messages grow: {measured:?}");
    assert!(max(|m| m.bytes) < min(|m| m.bytes) * 2.5, "bytes grow: {measured:?}");
}

#[test]
fn a_cluster_of_only_voters_sends_no_gossip() {
    let mut simulation = Simulation::new(VOTERS);
    (0..10).for_each(|_| simulation.round());
    assert_eq!(simulation.traffic.messages, 0);
}

#[test]
fn gossip_converges_despite_loss_restarts_and_partitions() {
    let mut simulation = Simulation::new(100);
    let non_voters = simulation.non_voters();
    let all_up = |gossip: &Gossip| {
        gossip.seen().filter(|seen| seen.state == State::Up).count() == non_voters
    };
    simulation.loss_per_mille = 200;
    simulation.rounds_until(60, all_up);
    let changed = simulation.some_non_voter();
    simulation.nodes[changed].health = Health::Degraded;
    simulation.rounds_until(40, |gossip| knows_health(gossip, changed, Health::Degraded));

    // Restarted nodes lose their state, and the other nodes must learn their new incarnations.
    simulation.nodes[changed].health = Health::Healthy;
    for index in [0, 1, 50, 60, 70, changed] {
        simulation.restart(index);
    }
    let incarnation = simulation.last_incarnation;
    simulation.rounds_until(60, |gossip| {
        let known = record_of(gossip, changed).map(|seen| seen.record.stamp.incarnation);
        known == Some(incarnation) && all_up(gossip)
    });

    // In a partition, nodes mark the other side as unknown, but no node of their own side.
    for (index, node) in simulation.nodes.iter_mut().enumerate() {
        node.side = index % 2;
    }
    let sees_partition = |gossip: &Gossip| {
        let unknown = gossip.seen().filter(|seen| seen.state == State::Unknown);
        let sides: Vec<u64> = unknown.map(|seen| seen.record.id.0 % 2).collect();
        sides.len() >= non_voters / 2 && sides.iter().all(|side| *side == sides[0])
    };
    simulation.rounds_until(200, sees_partition);
    assert!(simulation.nodes.iter().all(|node| sees_partition(&node.gossip)));
    simulation.nodes.iter_mut().for_each(|node| node.side = 0);
    simulation.rounds_until(60, all_up);
}

#[test]
fn a_dead_node_becomes_suspect_then_unknown_and_is_forgotten_once_removed() {
    let mut simulation = Simulation::new(60);
    let non_voters = simulation.non_voters();
    simulation.rounds_until(40, |gossip| gossip.seen().count() == non_voters);
    let dead = simulation.some_non_voter();
    simulation.nodes[dead].is_running = false;
    let mut changes = Vec::new();
    for state in [State::Suspect, State::Unknown] {
        let condition =
            |gossip: &Gossip| record_of(gossip, dead).is_some_and(|seen| seen.state == state);
        let rounds_to_first = (0..300).find(|_| {
            simulation.round();
            simulation.nodes.iter().any(|node| node.is_running && condition(&node.gossip))
        });
        let rounds_to_all = simulation.rounds_until(40, condition);
        changes.push((rounds_to_first.expect("a node notices the failure"), rounds_to_all));
    }
    println!("rounds until one node saw it, and then all: {changes:?}");
    assert!(
        changes.iter().all(|(_, rounds_to_all)| *rounds_to_all <= 15),
        "the nodes agree too slowly: {changes:?}"
    );
    let is_other = |seen: &Seen| seen.record.id != NodeId(dead as u64 + 1);
    let is_up = |seen: Seen| seen.state == State::Up;
    let sees_others_up = |node: &Node| node.gossip.seen().filter(is_other).all(is_up);
    assert!(
        simulation.nodes.iter().filter(|node| node.is_running).all(sees_others_up),
        "a running node was suspected"
    );

    // Remove the dead node from the member list of half of the nodes.
    simulation.members.remove(&NodeId(dead as u64 + 1));
    for index in 0..simulation.nodes.len() / 2 {
        let members = simulation.members.clone();
        simulation.nodes[index].gossip.set_members(members);
    }
    // Nodes that still list the dead node as a member must not restore its record on the others.
    (0..20).for_each(|_| simulation.round());
    let half = &simulation.nodes[..simulation.nodes.len() / 2];
    assert!(half.iter().all(|node| record_of(&node.gossip, dead).is_none()));
}
