//! Five replicas whose messages a test delivers, delays or drops.

use paxos_ssh::paxos::ballot::{ClusterId, Incarnation, NodeId, ProposerId, Slot, VoterGeneration};
use paxos_ssh::paxos::configuration::{Configuration, ConfigurationNumber, Genesis, Member, Roles};
use paxos_ssh::paxos::effects::{Effects, Token};
use paxos_ssh::paxos::message::{Entry, Message, Statement, Value};
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::record::{Record, Recovered};
use paxos_ssh::paxos::replica::{Replica, Start};
use paxos_ssh::paxos::timing::Timing;
use std::collections::BTreeMap;
use std::sync::Arc;

const NODES: u64 = 5;

/// Far more deliveries than a test has.
const DELIVERIES_MAX: usize = 10_000;

const TIMING: Timing = Timing { heartbeat: 5, election: 25, request: 12 };

/// A command that is only the number of its request.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Request(pub u64);

impl Value for Request {
    fn weight(&self) -> usize {
        size_of::<u64>()
    }

    fn request(&self) -> Option<(u64, u64)> {
        Some((1, self.0))
    }
}

/// A replica over a perfect disk: all that it appends is durable at once.
pub struct Node {
    pub replica: Replica<Request>,
    effects: Effects<Request>,
    pub chosen: BTreeMap<Slot, Arc<Entry<Request>>>,
}

pub struct Cluster {
    pub nodes: BTreeMap<u64, Node>,
    pub wire: Vec<(u64, u64, Message<Request>)>,
}

fn genesis() -> Genesis {
    let member = |id| Member {
        name: format!("node{id}"),
        address: String::new(),
        roles: Roles {
            proposer: Some(ProposerId::new(id).expect("small")),
            acceptor: Some(VoterGeneration(id)),
            learner: true,
        },
    };
    let members = (1..=NODES).map(|id| (NodeId(id), member(id))).collect();
    let quorums = QuorumSystem::majority(5).expect("five acceptors");
    let configuration = Configuration::new(ConfigurationNumber(1), members, quorums);
    Genesis { cluster: ClusterId(1), window: 64, configuration: configuration.expect("sound") }
}

impl Cluster {
    pub fn new() -> Cluster {
        let node = |id| {
            let mut recovered = Recovered::default();
            let generation = Some(VoterGeneration(id));
            let first = Record::Genesis { genesis: genesis(), generation };
            recovered.replay(first).expect("a log starts with its genesis");
            let effects = Effects::new(recovered.end);
            let start = Start {
                id: NodeId(id),
                incarnation: Incarnation(id),
                seed: id,
                timing: TIMING,
                recovered,
            };
            let replica = Replica::new(start).expect("there is a genesis");
            (id, Node { replica, effects, chosen: BTreeMap::new() })
        };
        Cluster { nodes: (1..=NODES).map(node).collect(), wire: Vec::new() }
    }

    /// Calls `act` on one replica and carries out the resulting effects.
    pub fn with(
        &mut self,
        id: u64,
        act: impl FnOnce(&mut Replica<Request>, &mut Effects<Request>),
    ) {
        let node = self.nodes.get_mut(&id).expect("a member");
        act(&mut node.replica, &mut node.effects);
        loop {
            let appended = node.effects.take_records().len();
            for outgoing in node.effects.take_statements() {
                for to in outgoing.to {
                    self.wire.push((id, to.0, outgoing.statement.clone().into()));
                }
            }
            for held in node.effects.take_pledges() {
                for to in held.to {
                    self.wire.push((id, to.0, held.pledge.clone().into()));
                }
            }
            node.chosen.extend(node.effects.take_chosen());
            if appended == 0 {
                return;
            }
            let end = node.effects.end();
            node.replica.persisted(end, &mut node.effects);
        }
    }

    /// Delivers messages that match `passes` until none are left. Other messages stay in flight.
    pub fn deliver(&mut self, passes: impl Fn(u64, u64, &Message<Request>) -> bool) {
        for _ in 0..DELIVERIES_MAX {
            let found = self.wire.iter().position(|(from, to, m)| passes(*from, *to, m));
            let Some(at) = found else { return };
            let (from, to, message) = self.wire.remove(at);
            self.with(to, |replica, effects| replica.step(NodeId(from), message, effects));
            for id in 1..=NODES {
                self.with(id, Replica::flush);
            }
        }
        panic!("the nodes never fall silent");
    }

    pub fn propose(&mut self, id: u64, command: u64) {
        self.with(id, |replica, effects| {
            replica.propose(Token(command), Request(command), effects)
        });
        self.with(id, Replica::flush);
    }
}

pub fn is(message: &Message<Request>, kind: fn(&Statement<Request>) -> bool) -> bool {
    matches!(message, Message::Statement(statement) if kind(statement))
}
