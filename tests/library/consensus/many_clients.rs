//! Tests clusters with hundreds of clients (members without a role): the load that they put on the
//! leader, and how they track it. Only the consensus core runs, with instant messages and disks.

use paxos_ssh::paxos::ballot::{ClusterId, Incarnation, NodeId, ProposerId, Slot, VoterGeneration};
use paxos_ssh::paxos::configuration::{Configuration, ConfigurationNumber, Genesis, Member, Roles};
use paxos_ssh::paxos::effects::{Effects, Token};
use paxos_ssh::paxos::message::{Entry, Message, Payload, Pledge, Statement};
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::record::{Record, Recovered};
use paxos_ssh::paxos::replica::{Replica, Start};
use paxos_ssh::paxos::timing::Timing;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

const TIMING: Timing = Timing { heartbeat: 5, election: 25, request: 12 };

/// The clock of the core ticks a hundred times a second.
const SECOND: u32 = 100;

/// How long a request waits unless its client says otherwise.
const DEADLINE: u32 = 5 * SECOND;

/// The members with all roles.
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// The first member without a role.
const CLIENT: NodeId = NodeId(4);

struct Node {
    replica: Replica<u64>,
    effects: Effects<u64>,
    /// The commands that the node has learned.
    learned: Vec<u64>,
    /// The reads that the node may now serve.
    reads: Vec<Token>,
}

#[derive(Default)]
struct Cluster {
    nodes: BTreeMap<NodeId, Node>,
    /// The (sender, receiver) pairs whose messages are dropped.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Clients that run an older version.
    old: BTreeSet<NodeId>,
    /// The messages sent since the last `take_sent`: (sender, receiver, kind).
    sent: Vec<(NodeId, NodeId, &'static str)>,
}

fn configuration(number: u64, clients: u64) -> Configuration {
    let member = |id: u64| {
        let all = Roles {
            proposer: Some(ProposerId::new(id % 100).unwrap()),
            acceptor: Some(VoterGeneration(id)),
            learner: true,
        };
        let roles = if id < CLIENT.0 { all } else { Roles::default() };
        (NodeId(id), Member { name: format!("n{id}"), address: String::new(), roles })
    };
    let members = (1..CLIENT.0 + clients).map(member).collect();
    let quorums = QuorumSystem::majority(3).unwrap();
    Configuration::new(ConfigurationNumber(number), members, quorums).unwrap()
}

fn kind(message: &Message<u64>) -> &'static str {
    match message {
        Message::Pledge(Pledge::Promise { .. }) => "promise",
        Message::Pledge(Pledge::Accepted { .. }) => "accepted",
        Message::Statement(statement) => match statement {
            Statement::Accept { .. } => "accept",
            Statement::Chosen { .. } => "chosen",
            Statement::Heartbeat { .. } => "heartbeat",
            Statement::HeartbeatAck { .. } => "acknowledgement",
            Statement::PreVoteRequest { .. } => "pre-vote request",
            Statement::ReadIndex { .. } => "read index",
            Statement::Fetch { .. } => "fetch",
            _ => "other",
        },
    }
}

impl Cluster {
    /// Creates three members with all roles, led by the first, plus `clients` members without
    /// roles.
    fn led(clients: u64) -> Cluster {
        let genesis =
            Genesis { cluster: ClusterId(1), configuration: configuration(1, clients), window: 4 };
        let mut cluster = Cluster::default();
        for id in (1..CLIENT.0 + clients).map(NodeId) {
            let mut recovered = Recovered::default();
            let generation = (id < CLIENT).then_some(VoterGeneration(id.0));
            let genesis = genesis.clone();
            recovered.replay(Record::Genesis { genesis, generation }).unwrap();
            let effects = Effects::new(recovered.end);
            let incarnation = Incarnation(id.0);
            let start = Start { id, incarnation, seed: id.0, timing: TIMING, recovered };
            let replica = Replica::new(start).unwrap();
            let (learned, reads) = (Vec::new(), Vec::new());
            cluster.nodes.insert(id, Node { replica, effects, learned, reads });
        }
        cluster.act(N1, Replica::campaign);
        cluster.run(SECOND);
        cluster.take_sent();
        cluster
    }

    fn clients(&self) -> impl Iterator<Item = (NodeId, &Replica<u64>)> {
        self.nodes.range(CLIENT..).map(|(id, node)| (*id, &node.replica))
    }

    fn leaders_of_clients(&self) -> BTreeSet<Option<NodeId>> {
        self.clients().map(|(_, client)| client.status().leader).collect()
    }

    /// Gives one node an input, then delivers messages until none are left.
    fn act(&mut self, at: NodeId, act: impl FnOnce(&mut Replica<u64>, &mut Effects<u64>)) {
        let mut travelling = VecDeque::new();
        self.input(at, act, &mut travelling);
        while let Some((from, to, message)) = travelling.pop_front() {
            self.input(
                to,
                |replica, effects| replica.step(from, message, effects),
                &mut travelling,
            );
        }
    }

    fn input(
        &mut self,
        at: NodeId,
        act: impl FnOnce(&mut Replica<u64>, &mut Effects<u64>),
        travelling: &mut VecDeque<(NodeId, NodeId, Message<u64>)>,
    ) {
        let Some(Node { replica, effects, learned, reads }) = self.nodes.get_mut(&at) else {
            return;
        };
        act(replica, effects);
        replica.flush(effects);
        while !effects.take_records().is_empty() {
            replica.persisted(effects.end(), effects);
            replica.flush(effects);
        }
        let command = |(_, entry): (Slot, Arc<Entry<u64>>)| match entry.payload {
            Payload::Command(command) => Some(command),
            _ => None,
        };
        learned.extend(effects.take_chosen().into_iter().filter_map(command));
        reads.extend(effects.take_reads().iter().map(|read| read.token));
        let statements = effects.take_statements().into_iter();
        let statements = statements.map(|outgoing| (outgoing.to, outgoing.statement.into()));
        let pledges = effects.take_pledges().into_iter().map(|held| (held.to, held.pledge.into()));
        for (to, mut message) in statements.chain(pledges).collect::<Vec<_>>() {
            if let Message::Statement(Statement::HeartbeatAck { hears, .. }) = &mut message
                && self.old.contains(&at)
            {
                *hears = None;
            }
            for to in to {
                self.sent.push((at, to, kind(&message)));
                if !self.cut.contains(&(at, to)) {
                    travelling.push_back((at, to, message.clone()));
                }
            }
        }
    }

    /// Advances all nodes by `ticks`.
    fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
            ids.into_iter().for_each(|id| self.act(id, Replica::tick));
        }
    }

    /// Advances time until the condition holds, and returns the number of ticks.
    fn run_until(&mut self, ticks_max: u32, holds: impl Fn(&Cluster) -> bool) -> u32 {
        for tick in 0..ticks_max {
            if holds(self) {
                return tick;
            }
            self.run(1);
        }
        panic!("not within {ticks_max} ticks");
    }

    fn take_sent(&mut self) -> Vec<(NodeId, NodeId, &'static str)> {
        std::mem::take(&mut self.sent)
    }

    /// Counts the messages that `N1` sent since the last call: to voters by kind, and to clients.
    fn take_cost(&mut self) -> (BTreeMap<&'static str, usize>, usize) {
        let (mut voters, mut clients) = (BTreeMap::new(), 0);
        for (_, to, kind) in self.take_sent().into_iter().filter(|(from, ..)| *from == N1) {
            if to < CLIENT {
                *voters.entry(kind).or_default() += 1;
            } else {
                clients += 1;
            }
        }
        (voters, clients)
    }

    fn propose(&mut self, at: NodeId, command: u64) {
        self.act(at, |replica, effects| replica.propose(Token(command), command, effects));
    }
}

#[test]
fn the_leader_sends_as_much_with_300_clients_as_with_none() {
    for clients in [0, 10, 300] {
        let mut cluster = Cluster::led(clients);
        cluster.propose(N1, 7);
        let write = BTreeMap::from([("accept", 2), ("chosen", 2)]);
        assert_eq!(cluster.take_cost(), (write, 0), "a write with {clients} clients");
        cluster.act(N2, |replica, effects| replica.read(Token(1), effects));
        let read = BTreeMap::from([("heartbeat", 2), ("read index", 1)]);
        assert_eq!(cluster.take_cost(), (read, 0), "a read round with {clients} clients");
        assert_eq!(cluster.nodes[&N2].reads, [Token(1)]);
        cluster.run(SECOND);
        let second = BTreeMap::from([("heartbeat", 2 * (SECOND / TIMING.heartbeat) as usize)]);
        let one_each = clients as usize;
        assert_eq!(cluster.take_cost(), (second, one_each), "a second with {clients} clients");
    }
}

#[test]
fn clients_keep_a_leader_that_they_hear_once_a_second_and_find_the_next_one_at_once() {
    let mut cluster = Cluster::led(25);
    for _ in 0..10 * SECOND {
        cluster.run(1);
        assert_eq!(cluster.leaders_of_clients(), BTreeSet::from([Some(N1)]));
    }
    let asks = |(_, _, kind): &(NodeId, NodeId, &str)| *kind == "pre-vote request";
    assert!(!cluster.take_sent().iter().any(asks), "a node misses the leader");
    // The leader dies silently, without closing its connections.
    cluster.nodes.remove(&N1);
    let next =
        |cluster: &Cluster| [N2, N3].into_iter().find(|id| cluster.nodes[id].replica.is_leading());
    cluster.run_until(2 * SECOND, |cluster| next(cluster).is_some());
    cluster.run(1);
    assert_eq!(cluster.leaders_of_clients(), BTreeSet::from([next(&cluster)]));
}

#[test]
fn requests_of_a_client_that_knows_an_older_leader_are_passed_on() {
    let mut cluster = Cluster::led(2);
    cluster.cut = BTreeSet::from([(N2, CLIENT), (CLIENT, N2)]);
    cluster.act(N1, |replica, effects| replica.transfer_leadership(N2, effects).unwrap());
    cluster.run(1);
    assert!(cluster.nodes[&N2].replica.is_leading());
    assert_eq!(cluster.nodes[&CLIENT].replica.status().leader, Some(N1), "it cannot know better");
    cluster.propose(CLIENT, 7);
    assert_eq!(cluster.nodes[&N3].learned, [7]);
    cluster.act(CLIENT, |replica, effects| replica.read(Token(8), effects));
    assert_eq!(cluster.nodes[&CLIENT].reads, [Token(8)]);
    // Then the previous leader dies silently.
    cluster.nodes.remove(&N1);
    let relay = |cluster: &Cluster| cluster.nodes[&CLIENT].replica.passes_on_to();
    let took = cluster.run_until(DEADLINE, |cluster| relay(cluster) == Some(N3));
    assert!(took < DEADLINE / 2, "requests that wait have no time left after {took} ticks");
    cluster.propose(CLIENT, 9);
    assert_eq!(cluster.nodes[&N3].learned, [7, 9]);
}

#[test]
fn a_client_that_may_not_follow_gets_every_heartbeat() {
    let heard = |cluster: &mut Cluster, client| {
        let is_it = |(_, to, kind): &&(NodeId, NodeId, &str)| *to == client && *kind == "heartbeat";
        cluster.take_sent().iter().filter(is_it).count() as u32
    };
    let every = SECOND / TIMING.heartbeat;
    let mut cluster = Cluster::led(2);
    cluster.old.insert(CLIENT);
    // The client restarts with an older version.
    cluster.act(N1, |replica, _| replica.linked(CLIENT));
    cluster.run(SECOND);
    assert_eq!(heard(&mut cluster, CLIENT), every);
    cluster.old.clear();
    cluster.run(TIMING.heartbeat);
    heard(&mut cluster, CLIENT);
    cluster.run(SECOND);
    assert_eq!(heard(&mut cluster, CLIENT), 1);
    cluster.act(N1, |replica, _| replica.unlinked(CLIENT));
    cluster.run(SECOND);
    assert_eq!(heard(&mut cluster, CLIENT), 0, "there is no way to it");
    cluster.act(N1, |replica, _| replica.linked(CLIENT));
    cluster.run(TIMING.heartbeat);
    assert_eq!(heard(&mut cluster, CLIENT), 1, "it waits for its turn");
}

#[test]
fn clients_learn_of_other_members_without_the_leader() {
    let mut cluster = Cluster::led(30);
    let next = configuration(2, 31);
    cluster.act(N1, |replica, effects| replica.propose_configuration(next, effects).unwrap());
    let is_known = |cluster: &Cluster| {
        let number = |client: &Replica<u64>| client.configurations().newest().number.0;
        cluster.clients().all(|(_, client)| number(client) == 2)
    };
    cluster.run_until(3 * SECOND, is_known);
    let sent = cluster.take_sent();
    let asked = |node| {
        let is_it = |(from, to, kind): &&(NodeId, NodeId, &str)| {
            *from >= CLIENT && *to == node && *kind == "fetch"
        };
        sent.iter().filter(is_it).count()
    };
    assert_eq!(asked(N1), 0);
    assert!(asked(N2) >= 10 && asked(N3) >= 10, "{} and {}", asked(N2), asked(N3));
}
