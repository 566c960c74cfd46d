//! Simulates gossip among up to a thousand nodes, and measures convergence time and traffic.
//!
//! Nodes act in a fixed order in each round, like real nodes with staggered timers. Every message
//! is encoded so that its size can be counted. A lost message aborts its exchange.

use paxos_ssh::gossip::ROUND_SECONDS;
use paxos_ssh::gossip::exchange::{Gossip, Seen};
use paxos_ssh::gossip::message::GossipMessage;
use paxos_ssh::gossip::record::{Health, Report, State};
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::timing::Jitter;
use paxos_ssh::wire::frame::HEADER_BYTES;
use paxos_ssh::wire::peer::gossip::encode_gossip;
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
    runs: bool,
    /// The node's side of a partition. Nodes on different sides cannot communicate.
    side: usize,
}

struct World {
    nodes: Vec<Node>,
    members: BTreeMap<NodeId, bool>,
    random: Jitter,
    /// How many messages per thousand are lost.
    loss: u32,
    started: u64,
    traffic: Traffic,
}

impl World {
    fn new(size: usize) -> World {
        let members = (1..=size).map(|id| (NodeId(id as u64), id <= VOTERS)).collect();
        let (random, traffic) = (Jitter::new(size as u64), Traffic::default());
        let mut world =
            World { nodes: Vec::new(), members, random, loss: 0, started: 1000, traffic };
        for at in 0..size {
            let gossip = world.start(at);
            world.nodes.push(Node { gossip, health: Health::Healthy, runs: true, side: 0 });
        }
        world
    }

    /// Creates the gossip state of a newly started node, with its member list and links.
    fn start(&mut self, at: usize) -> Gossip {
        self.started += 1;
        let seed = u64::from(self.random.up_to(u32::MAX));
        let mut gossip = Gossip::new(NodeId(at as u64 + 1), self.started, seed);
        gossip.set_members(self.members.clone());
        for voter in (1..=VOTERS).filter(|id| *id != at + 1) {
            gossip.linked(NodeId(voter as u64), true);
        }
        gossip
    }

    fn restart(&mut self, at: usize) {
        self.nodes[at].gossip = self.start(at);
    }

    /// Returns the index of a non-voting node from the middle of the list.
    fn some_client(&self) -> usize {
        VOTERS + (self.nodes.len() - VOTERS) / 2
    }

    fn round(&mut self) {
        // Visit each node once, in an order unrelated to which nodes know each other.
        let size = self.nodes.len();
        for at in (0..size).map(|turn| turn * 7 % size) {
            let Node { gossip, health, runs, .. } = &mut self.nodes[at];
            if !*runs {
                continue;
            }
            let (address, program) = (format!("10.1.2.3:{}", 7000 + at), "0.1.0".to_owned());
            gossip.report(Report { health: *health, address, program, applied: None });
            if let Some((to, message)) = gossip.tick() {
                self.exchange(at, to.0 as usize - 1, message);
            }
        }
    }

    fn exchange(&mut self, from: usize, to: usize, message: GossipMessage) {
        let (mut from, mut to, mut next) = (from, to, Some(message));
        while let Some(message) = next {
            self.traffic.messages += 1;
            self.traffic.bytes += encode_gossip(&message).len() + HEADER_BYTES;
            let is_cut = self.nodes[from].side != self.nodes[to].side || !self.nodes[to].runs;
            if is_cut || self.random.up_to(999) < self.loss {
                return;
            }
            next = self.nodes[to].gossip.step(NodeId(from as u64 + 1), message);
            std::mem::swap(&mut from, &mut to);
        }
    }

    /// Returns how many rounds pass until `is_so` holds on every running node.
    #[track_caller]
    fn rounds_until(&mut self, rounds_max: usize, is_so: impl Fn(&Gossip) -> bool) -> usize {
        for round in 0..rounds_max {
            if self.nodes.iter().filter(|node| node.runs).all(|node| is_so(&node.gossip)) {
                return round;
            }
            self.round();
        }
        panic!("it is not so everywhere after {rounds_max} rounds")
    }

    fn clients(&self) -> usize {
        self.nodes.len() - VOTERS
    }
}

fn seen(gossip: &Gossip, at: usize) -> Option<Seen> {
    gossip.seen().find(|seen| seen.record.id == NodeId(at as u64 + 1))
}

fn has(gossip: &Gossip, at: usize, health: Health) -> bool {
    seen(gossip, at).is_some_and(|seen| seen.record.report.health == health)
}

/// Returns the rounds until all nodes know a change, and the messages and bytes per node per
/// second.
fn measure(size: usize) -> (usize, f64, f64) {
    let mut world = World::new(size);
    let clients = world.clients();
    let joined = world.rounds_until(80, |gossip| gossip.seen().count() == clients);
    let changed = world.some_client();
    let (rounds, mut spread) = (30, 0);
    world.traffic = Traffic::default();
    // One change in twenty seconds.
    for health in [Health::Degraded, Health::NoQuorum, Health::Healthy] {
        world.nodes[changed].health = health;
        let mut since = None;
        for round in 0..rounds / 3 {
            world.round();
            let is_known = |node: &Node| has(&node.gossip, changed, health);
            if since.is_none() && is_known(&world.nodes[changed]) {
                since = Some(round);
            }
        }
        let passed = rounds / 3 - since.expect("news is published after five rounds");
        let traffic = world.traffic;
        let more = world.rounds_until(30, |gossip| has(gossip, changed, health));
        world.traffic = traffic;
        spread = spread.max(passed + more);
    }
    let each = (size * rounds * ROUND_SECONDS as usize) as f64;
    let Traffic { messages, bytes } = world.traffic;
    let (messages, bytes) = (messages as f64 / each, bytes as f64 / each);
    println!(
        "{size} nodes: {joined} rounds until all knew all, {spread} until a change was known; \
         {messages:.2} messages and {bytes:.0} bytes a node and second"
    );
    (spread, messages, bytes)
}

#[test]
fn news_spreads_fast_and_costs_a_node_the_same_in_any_cluster() {
    let measured = [10, 100, 1000].map(measure);
    for (spread, messages, bytes) in measured {
        assert!(spread <= 20, "a change took {spread} rounds");
        assert!(messages < 1.5 && bytes < 250.0, "{messages} messages, {bytes} bytes");
    }
    let most = |of: fn(&(usize, f64, f64)) -> f64| measured.iter().map(of).fold(0.0, f64::max);
    let least = |of: fn(&(usize, f64, f64)) -> f64| measured.iter().map(of).fold(1e9, f64::min);
    assert!(most(|m| m.1) < least(|m| m.1) * 1.5, "messages grow: {measured:?}");
    assert!(most(|m| m.2) < least(|m| m.2) * 2.5, "bytes grow: {measured:?}");
}

#[test]
fn a_cluster_in_which_every_node_votes_is_silent() {
    let mut world = World::new(VOTERS);
    (0..10).for_each(|_| world.round());
    assert_eq!(world.traffic.messages, 0);
}

#[test]
fn loss_restarts_and_partitions_delay_news_and_no_more() {
    let mut world = World::new(100);
    let clients = world.clients();
    let all_up =
        |gossip: &Gossip| gossip.seen().filter(|seen| seen.state == State::Up).count() == clients;
    world.loss = 200;
    world.rounds_until(60, all_up);
    let changed = world.some_client();
    world.nodes[changed].health = Health::Degraded;
    world.rounds_until(40, |gossip| has(gossip, changed, Health::Degraded));

    // Restarted nodes lose their state, and the other nodes must learn their new incarnations.
    world.nodes[changed].health = Health::Healthy;
    for at in [0, 1, 50, 60, 70, changed] {
        world.restart(at);
    }
    let incarnation = world.started;
    world.rounds_until(60, |gossip| {
        let known = seen(gossip, changed).map(|seen| seen.record.stamp.incarnation);
        known == Some(incarnation) && all_up(gossip)
    });

    // In a partition, nodes mark the other side as unknown, but no node of their own side.
    for (at, node) in world.nodes.iter_mut().enumerate() {
        node.side = at % 2;
    }
    let is_apart = |gossip: &Gossip| {
        let unknown = gossip.seen().filter(|seen| seen.state == State::Unknown);
        let sides: Vec<u64> = unknown.map(|seen| seen.record.id.0 % 2).collect();
        sides.len() >= clients / 2 && sides.iter().all(|side| *side == sides[0])
    };
    world.rounds_until(200, is_apart);
    assert!(world.nodes.iter().all(|node| is_apart(&node.gossip)));
    world.nodes.iter_mut().for_each(|node| node.side = 0);
    world.rounds_until(60, all_up);
}

#[test]
fn a_dead_node_is_suspect_then_unknown_and_goes_when_it_is_removed() {
    let mut world = World::new(60);
    let clients = world.clients();
    world.rounds_until(40, |gossip| gossip.seen().count() == clients);
    let dead = world.some_client();
    world.nodes[dead].runs = false;
    let mut changes = Vec::new();
    for state in [State::Suspect, State::Unknown] {
        let is_so = |gossip: &Gossip| seen(gossip, dead).is_some_and(|seen| seen.state == state);
        let first = (0..300).find(|_| {
            world.round();
            world.nodes.iter().any(|node| node.runs && is_so(&node.gossip))
        });
        let all = world.rounds_until(40, is_so);
        changes.push((first.expect("it is found"), all));
    }
    println!("rounds until one node saw it, and then all: {changes:?}");
    assert!(changes.iter().all(|(_, all)| *all <= 15), "nodes judge alike: {changes:?}");
    let others = |seen: &Seen| seen.record.id != NodeId(dead as u64 + 1);
    let is_up = |seen: Seen| seen.state == State::Up;
    let well = |node: &Node| node.gossip.seen().filter(others).all(is_up);
    assert!(world.nodes.iter().filter(|node| node.runs).all(well), "a living node was suspected");

    world.members.remove(&NodeId(dead as u64 + 1));
    for at in 0..world.nodes.len() / 2 {
        let members = world.members.clone();
        world.nodes[at].gossip.set_members(members);
    }
    // Nodes that still list the dead node as a member must not restore its record on the others.
    (0..20).for_each(|_| world.round());
    let half = &world.nodes[..world.nodes.len() / 2];
    assert!(half.iter().all(|node| seen(&node.gossip, dead).is_none()));
}
