//! Tests clusters with hundreds of clients (members without a role): the load that they put on the
//! leader, and how they track it. Only the consensus core runs, with instant messages and disks.

use super::{TIMING, start_replica};
use crate::driver_fixture::{all_roles, configuration};
use paxos_ssh_core::paxos::ballot::{ClusterId, Incarnation, NodeId, Slot, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{Configuration, Genesis, Roles};
use paxos_ssh_core::paxos::effects::{Effects, Token};
use paxos_ssh_core::paxos::message::{Entry, Message, Payload, Pledge, Statement};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::replica::Replica;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// One second, in ticks.
const SECOND: u32 = 100;

/// The default timeout of a request.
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

/// A group of replicas whose messages are delivered instantly.
#[derive(Default)]
struct InstantNetwork {
    nodes: BTreeMap<NodeId, Node>,
    /// The (sender, receiver) pairs whose messages are dropped.
    blocked: BTreeSet<(NodeId, NodeId)>,
    /// Clients that run an older version, and so never confirm which leader they follow.
    old_clients: BTreeSet<NodeId>,
    /// The messages sent since the last `take_sent`.
    sent: Vec<Sent>,
}

struct Sent {
    from: NodeId,
    to: NodeId,
    kind: &'static str,
}

/// Returns a membership of `N1` to `N3` with all roles, and `clients` members without any.
fn membership(number: u64, clients: u64) -> Configuration {
    let roles = |id| if id < CLIENT { all_roles(id) } else { Roles::default() };
    configuration(number, (1..CLIENT.0 + clients).map(NodeId), roles)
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

impl InstantNetwork {
    /// Creates three members with all roles, led by the first, plus `clients` members without
    /// roles.
    fn with_clients(clients: u64) -> InstantNetwork {
        let genesis =
            Genesis { cluster: ClusterId(1), configuration: membership(1, clients), window: 4 };
        let mut cluster = InstantNetwork::default();
        for id in (1..CLIENT.0 + clients).map(NodeId) {
            let generation = (id < CLIENT).then_some(VoterGeneration(id.0));
            let log = [Record::Genesis { genesis: genesis.clone(), generation }];
            let (replica, effects) = start_replica(id, Incarnation(id.0), id.0, &log);
            let (learned, reads) = (Vec::new(), Vec::new());
            cluster.nodes.insert(id, Node { replica, effects, learned, reads });
        }
        cluster.apply(N1, Replica::campaign);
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
    fn apply(&mut self, at: NodeId, input: impl FnOnce(&mut Replica<u64>, &mut Effects<u64>)) {
        let mut in_flight = VecDeque::new();
        self.step_node(at, input, &mut in_flight);
        while let Some((from, to, message)) = in_flight.pop_front() {
            self.step_node(
                to,
                |replica, effects| replica.step(from, message, effects),
                &mut in_flight,
            );
        }
    }

    /// Gives one node an input, syncs its disk, and adds the messages that it sends to `in_flight`.
    fn step_node(
        &mut self,
        at: NodeId,
        input: impl FnOnce(&mut Replica<u64>, &mut Effects<u64>),
        in_flight: &mut VecDeque<(NodeId, NodeId, Message<u64>)>,
    ) {
        let Some(Node { replica, effects, learned, reads }) = self.nodes.get_mut(&at) else {
            return;
        };
        input(replica, effects);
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
                && self.old_clients.contains(&at)
            {
                *hears = None;
            }
            for to in to {
                self.sent.push(Sent { from: at, to, kind: kind(&message) });
                if !self.blocked.contains(&(at, to)) {
                    in_flight.push_back((at, to, message.clone()));
                }
            }
        }
    }

    /// Advances all nodes by `ticks`.
    fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
            ids.into_iter().for_each(|id| self.apply(id, Replica::tick));
        }
    }

    /// Advances time until the condition holds, and returns the number of ticks.
    fn run_until(&mut self, ticks_max: u32, condition: impl Fn(&InstantNetwork) -> bool) -> u32 {
        for tick in 0..ticks_max {
            if condition(self) {
                return tick;
            }
            self.run(1);
        }
        panic!("the condition did not hold within {ticks_max} ticks");
    }

    fn take_sent(&mut self) -> Vec<Sent> {
        std::mem::take(&mut self.sent)
    }

    /// Counts the messages that `N1` sent since the last call: to voters by kind, and to clients.
    fn take_leader_traffic(&mut self) -> (BTreeMap<&'static str, usize>, usize) {
        let (mut voters, mut clients) = (BTreeMap::new(), 0);
        for Sent { to, kind, .. } in self.take_sent().into_iter().filter(|sent| sent.from == N1) {
            if to < CLIENT {
                *voters.entry(kind).or_default() += 1;
            } else {
                clients += 1;
            }
        }
        (voters, clients)
    }

    fn propose(&mut self, at: NodeId, command: u64) {
        self.apply(at, |replica, effects| replica.propose(Token(command), command, effects));
    }
}

#[test]
fn a_client_costs_the_leader_only_one_heartbeat_per_second() {
    for clients in [0, 10, 300] {
        let mut cluster = InstantNetwork::with_clients(clients);
        cluster.propose(N1, 7);
        let write = BTreeMap::from([("accept", 2), ("chosen", 2)]);
        assert_eq!(cluster.take_leader_traffic(), (write, 0), "a write with {clients} clients");
        cluster.apply(N2, |replica, effects| replica.read(Token(1), effects));
        let read = BTreeMap::from([("heartbeat", 2), ("read index", 1)]);
        assert_eq!(cluster.take_leader_traffic(), (read, 0), "a read round with {clients} clients");
        assert_eq!(cluster.nodes[&N2].reads, [Token(1)]);
        cluster.run(SECOND);
        let idle = BTreeMap::from([("heartbeat", 2 * (SECOND / TIMING.heartbeat) as usize)]);
        let one_per_client = clients as usize;
        assert_eq!(
            cluster.take_leader_traffic(),
            (idle, one_per_client),
            "a second with {clients} clients"
        );
    }
}

#[test]
fn clients_track_the_leader_despite_infrequent_heartbeats() {
    let mut cluster = InstantNetwork::with_clients(25);
    for _ in 0..10 * SECOND {
        cluster.run(1);
        assert_eq!(cluster.leaders_of_clients(), BTreeSet::from([Some(N1)]));
    }
    let is_pre_vote = |sent: &Sent| sent.kind == "pre-vote request";
    assert!(!cluster.take_sent().iter().any(is_pre_vote), "no node should suspect the leader");
    // The leader dies silently, without closing its connections.
    cluster.nodes.remove(&N1);
    let new_leader = |cluster: &InstantNetwork| {
        [N2, N3].into_iter().find(|id| cluster.nodes[id].replica.is_leading())
    };
    cluster.run_until(2 * SECOND, |cluster| new_leader(cluster).is_some());
    cluster.run(1);
    assert_eq!(cluster.leaders_of_clients(), BTreeSet::from([new_leader(&cluster)]));
}

#[test]
fn requests_are_relayed_for_a_client_that_cannot_reach_the_new_leader() {
    let mut cluster = InstantNetwork::with_clients(2);
    cluster.blocked = BTreeSet::from([(N2, CLIENT), (CLIENT, N2)]);
    cluster.apply(N1, |replica, effects| replica.transfer_leadership(N2, effects).unwrap());
    cluster.run(1);
    assert!(cluster.nodes[&N2].replica.is_leading());
    assert_eq!(
        cluster.nodes[&CLIENT].replica.status().leader,
        Some(N1),
        "the client cannot reach the new leader"
    );
    cluster.propose(CLIENT, 7);
    assert_eq!(cluster.nodes[&N3].learned, [7]);
    cluster.apply(CLIENT, |replica, effects| replica.read(Token(8), effects));
    assert_eq!(cluster.nodes[&CLIENT].reads, [Token(8)]);
    // Then the previous leader dies silently.
    cluster.nodes.remove(&N1);
    let relay = |cluster: &InstantNetwork| cluster.nodes[&CLIENT].replica.passes_on_to();
    let took = cluster.run_until(DEADLINE, |cluster| relay(cluster) == Some(N3));
    assert!(took < DEADLINE / 2, "{took} ticks is too close to the timeout of a request");
    cluster.propose(CLIENT, 9);
    assert_eq!(cluster.nodes[&N3].learned, [7, 9]);
}

#[test]
fn a_client_gets_every_heartbeat_until_it_confirms_its_leader() {
    let take_heartbeats = |cluster: &mut InstantNetwork, client| {
        let is_heartbeat = |sent: &&Sent| sent.to == client && sent.kind == "heartbeat";
        cluster.take_sent().iter().filter(is_heartbeat).count() as u32
    };
    let per_second = SECOND / TIMING.heartbeat;
    let mut cluster = InstantNetwork::with_clients(2);
    cluster.old_clients.insert(CLIENT);
    // The client restarts with an older version.
    cluster.apply(N1, |replica, _| replica.linked(CLIENT));
    cluster.run(SECOND);
    assert_eq!(take_heartbeats(&mut cluster, CLIENT), per_second);
    // After an upgrade, the client confirms its leader, and then gets one heartbeat per second.
    cluster.old_clients.clear();
    cluster.run(TIMING.heartbeat);
    take_heartbeats(&mut cluster, CLIENT);
    cluster.run(SECOND);
    assert_eq!(take_heartbeats(&mut cluster, CLIENT), 1);
    cluster.apply(N1, |replica, _| replica.unlinked(CLIENT));
    cluster.run(SECOND);
    assert_eq!(take_heartbeats(&mut cluster, CLIENT), 0, "a disconnected client gets none");
    cluster.apply(N1, |replica, _| replica.linked(CLIENT));
    cluster.run(TIMING.heartbeat);
    assert_eq!(take_heartbeats(&mut cluster, CLIENT), 1, "a reconnected client gets the next one");
}

#[test]
fn clients_fetch_a_new_membership_from_the_followers() {
    let mut cluster = InstantNetwork::with_clients(30);
    let larger = membership(2, 31);
    cluster.apply(N1, |replica, effects| replica.propose_configuration(larger, effects).unwrap());
    let is_known = |cluster: &InstantNetwork| {
        let number = |client: &Replica<u64>| client.configurations().newest().number.0;
        cluster.clients().all(|(_, client)| number(client) == 2)
    };
    cluster.run_until(3 * SECOND, is_known);
    let sent = cluster.take_sent();
    let fetches_to = |node| {
        let is_fetch =
            |sent: &&Sent| sent.from >= CLIENT && sent.to == node && sent.kind == "fetch";
        sent.iter().filter(is_fetch).count()
    };
    assert_eq!(fetches_to(N1), 0);
    let (to_n2, to_n3) = (fetches_to(N2), fetches_to(N3));
    assert!(to_n2 >= 10 && to_n3 >= 10, "{to_n2} and {to_n3}");
}
