//! A fixture of five replicas on a network where the test delivers, delays or drops each message.
//!
//! Nodes are identified by the numbers 1 to 5. All of them have all roles.

use super::{genesis_record, start_replica};
use paxos_ssh_core::paxos::ballot::{Incarnation, NodeId, Slot};
use paxos_ssh_core::paxos::effects::{Effects, Token};
use paxos_ssh_core::paxos::message::{Entry, Message, Statement, Value};
use paxos_ssh_core::paxos::replica::Replica;
use std::collections::BTreeMap;
use std::sync::Arc;

const NODES: u16 = 5;

/// After this many deliveries, a message exchange is assumed to be endless.
const DELIVERIES_MAX: usize = 10_000;

/// A command that consists only of its request number. Equal numbers are retries of one request.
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

/// A replica whose log records become durable immediately.
pub struct Node {
    pub replica: Replica<Request>,
    effects: Effects<Request>,
    pub chosen: BTreeMap<Slot, Arc<Entry<Request>>>,
}

pub struct ManualNetwork {
    pub nodes: BTreeMap<u64, Node>,
    /// The messages that were sent but not delivered, as (sender, receiver, message).
    pub in_flight: Vec<(u64, u64, Message<Request>)>,
}

impl ManualNetwork {
    pub fn new() -> ManualNetwork {
        let node = |id| {
            let log = [genesis_record(NodeId(id), NODES, 0)];
            let (replica, effects) = start_replica(NodeId(id), Incarnation(id), id, &log);
            (id, Node { replica, effects, chosen: BTreeMap::new() })
        };
        ManualNetwork { nodes: (1..=u64::from(NODES)).map(node).collect(), in_flight: Vec::new() }
    }

    /// Calls `input` on one replica, syncs its log, and puts the messages that it sends in flight.
    pub fn apply(
        &mut self,
        id: u64,
        input: impl FnOnce(&mut Replica<Request>, &mut Effects<Request>),
    ) {
        let node = self.nodes.get_mut(&id).unwrap();
        input(&mut node.replica, &mut node.effects);
        loop {
            let appended = node.effects.take_records().len();
            for outgoing in node.effects.take_statements() {
                for to in outgoing.to {
                    self.in_flight.push((id, to.0, outgoing.statement.clone().into()));
                }
            }
            for held in node.effects.take_pledges() {
                for to in held.to {
                    self.in_flight.push((id, to.0, held.pledge.clone().into()));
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

    /// Delivers messages for which `filter(sender, receiver, message)` is true, until none are
    /// left. Other messages stay in flight.
    pub fn deliver(&mut self, filter: impl Fn(u64, u64, &Message<Request>) -> bool) {
        for _ in 0..DELIVERIES_MAX {
            let index =
                self.in_flight.iter().position(|(from, to, message)| filter(*from, *to, message));
            let Some(index) = index else { return };
            let (from, to, message) = self.in_flight.remove(index);
            self.apply(to, |replica, effects| replica.step(NodeId(from), message, effects));
            for id in 1..=u64::from(NODES) {
                self.apply(id, Replica::flush);
            }
        }
        panic!("the nodes never stop sending messages");
    }

    pub fn propose(&mut self, id: u64, command: u64) {
        self.apply(id, |replica, effects| {
            replica.propose(Token(command), Request(command), effects)
        });
        self.apply(id, Replica::flush);
    }
}

/// Whether the message matches `kind`. A `Statement` is any message except a promise or a vote.
pub fn is_statement(message: &Message<Request>, kind: fn(&Statement<Request>) -> bool) -> bool {
    matches!(message, Message::Statement(statement) if kind(statement))
}
