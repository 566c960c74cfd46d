//! The async task that runs the gossip protocol, which spreads the status of non-voting nodes. The
//! task passes incoming messages to the `gossip` state machine, and sends the resulting messages.
//! It also starts an exchange with one peer in every *round* (a fixed interval).
//!
//! The task runs independently of the node's event loop. It only reads the status that the event
//! loop publishes. It stores what it has learned about other nodes in a shared map, which
//! [`NodeHandle::node_status`] reads.
//!
//! Incoming messages go through a short queue, and the task handles a limited number per round.
//! Messages that do not fit into the queue are dropped, which bounds the cost of a flood.

use super::handle::NodeHandle;
use crate::formats::peer::gossip::{decode_gossip, encode_gossip};
use crate::network::peers::PeerAddress;
use crate::network::peers::gossip::{GossipArrival, GossipLinks};
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::status::{Gossiped, PeerState, RoleName};
use crate::telemetry::gossip_metrics::{GossipMetrics, STATES};
use arc_swap::ArcSwap;
use bytes::Bytes;
use paxos_ssh_core::gossip::ROUND_SECONDS;
use paxos_ssh_core::gossip::exchange::{Gossip, Seen};
use paxos_ssh_core::gossip::message::GossipMessage;
use paxos_ssh_core::gossip::record::{ADDRESS_BYTES_MAX, Report, State};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::log::debug;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

/// The capacity of the incoming queue. A node normally gets two or three messages per round.
const ARRIVALS_MAX: usize = 64;

/// The maximum number of messages handled per round. This is forty times the usual number, and
/// handling them takes a few milliseconds. The limit can be reached if a thousand nodes start at
/// once. The queue then overflows, and the senders of the dropped messages try other peers.
const TAKEN_PER_ROUND_MAX: u32 = 128;

const ROUND: Duration = Duration::from_secs(ROUND_SECONDS);

/// The gossiped state of the non-voting nodes. Each update replaces the whole map.
pub type GossipView = ArcSwap<BTreeMap<NodeId, Gossiped>>;

/// Receives gossip messages from the transport. Its methods never block.
#[derive(Debug)]
pub struct GossipInbox {
    queue: mpsc::Sender<GossipArrival>,
    /// The peers that connected recently.
    linked: Mutex<BTreeSet<NodeId>>,
    metrics: GossipMetrics,
}

impl GossipInbox {
    /// Queues a message, or drops it if the queue is full.
    pub(crate) fn push(&self, message: GossipArrival) {
        if self.queue.try_send(message).is_err() {
            self.metrics.dropped.inc();
        }
    }

    /// Records a new connection to a peer.
    pub(crate) fn linked(&self, peer: NodeId) {
        self.lock_linked().insert(peer);
    }

    fn lock_linked(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.linked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The gossip task, before it is started.
pub struct GossipTask {
    inbox: Arc<GossipInbox>,
    arrivals: mpsc::Receiver<GossipArrival>,
    view: Arc<GossipView>,
}

impl GossipTask {
    /// Creates the task with an empty view.
    pub fn new(metrics: GossipMetrics) -> GossipTask {
        let (queue, arrivals) = mpsc::channel(ARRIVALS_MAX);
        let inbox = GossipInbox { queue, linked: Mutex::default(), metrics };
        GossipTask { inbox: Arc::new(inbox), arrivals, view: Arc::default() }
    }

    /// Returns the inbox to which the transport delivers gossip messages.
    pub fn inbox(&self) -> Arc<GossipInbox> {
        Arc::clone(&self.inbox)
    }

    /// Returns the cell in which the task publishes the gossiped state.
    pub fn view(&self) -> Arc<GossipView> {
        Arc::clone(&self.view)
    }

    /// Runs gossip until the runtime shuts down. `node` provides this node's status and the member
    /// list, and `listening` holds its listening addresses.
    pub async fn run(self, node: NodeHandle, links: GossipLinks, listening: Vec<SocketAddr>) {
        let GossipTask { inbox, mut arrivals, view } = self;
        let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let started = u64::try_from(started.as_millis()).unwrap_or(u64::MAX);
        let core = Gossip::new(node.node_status().id, started, rand::random());
        let mut exchanges = Exchanges { core, inbox, view, node, links, listening };
        // A random delay staggers the rounds of nodes that were started together.
        tokio::time::sleep(ROUND.mul_f64(rand::random())).await;
        let mut rounds = tokio::time::interval(ROUND);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut taken = 0;
        loop {
            tokio::select! {
                _ = rounds.tick() => {
                    taken = 0;
                    exchanges.round();
                }
                Some(message) = arrivals.recv(), if taken < TAKEN_PER_ROUND_MAX => {
                    taken += 1;
                    exchanges.take(message);
                }
            }
        }
    }
}

/// The state of the running gossip task.
struct Exchanges {
    core: Gossip,
    inbox: Arc<GossipInbox>,
    view: Arc<GossipView>,
    node: NodeHandle,
    links: GossipLinks,
    listening: Vec<SocketAddr>,
}

impl Exchanges {
    fn round(&mut self) {
        let status = self.node.node_status();
        let votes = |roles: &[RoleName]| roles.contains(&RoleName::Acceptor);
        let members = status.members.iter().map(|member| (member.id, votes(&member.roles)));
        self.core.set_members(members.collect());
        // Report the new connections. Keep the peers that are not members yet for the next round.
        self.inbox.lock_linked().retain(|peer| !self.core.linked(*peer));
        self.core.report(report(&status, &self.listening));
        if let Some((partner, message)) = self.core.tick()
            && let Some(member) = status.members.iter().find(|member| member.id == partner)
        {
            let name = member.name.clone();
            let address = member.address.clone();
            let body = self.encode(&message);
            self.links.send(PeerAddress { id: partner, name, address }, body);
        }
        self.publish();
    }

    /// Handles an incoming message, and sends the reply, if any.
    fn take(&mut self, message: GossipArrival) {
        let GossipArrival { from, body, replies } = message;
        self.inbox.metrics.received.inc();
        self.inbox.metrics.received_bytes.inc_by(body.len() as u64);
        let message = match decode_gossip(&body) {
            Ok(message) => message,
            Err(error) => return debug!(%from, %error, "cannot decode a gossip message"),
        };
        if let Some(reply) = self.core.step(from, message)
            && replies.try_send(self.encode(&reply)).is_err()
        {
            self.inbox.metrics.dropped.inc();
        }
    }

    /// Encodes an outgoing message, and counts it in the metrics.
    fn encode(&self, message: &GossipMessage) -> Bytes {
        let body = encode_gossip(message);
        self.inbox.metrics.sent.inc();
        self.inbox.metrics.sent_bytes.inc_by(body.len() as u64);
        body
    }

    fn publish(&self) {
        let gossiped = |Seen { record, state, age }| {
            let state = match state {
                State::Up => PeerState::Up,
                State::Suspect => PeerState::Suspect,
                State::Unknown => PeerState::Unknown,
            };
            (record.id, Gossiped { record, state, age: Duration::from_secs(age) })
        };
        let seen: BTreeMap<NodeId, Gossiped> = self.core.seen().map(gossiped).collect();
        let states = [PeerState::Up, PeerState::Suspect, PeerState::Unknown];
        for (state, name) in states.into_iter().zip(STATES) {
            let count = seen.values().filter(|gossiped| gossiped.state == state).count();
            self.inbox.metrics.nodes.of(name).set(i64::try_from(count).unwrap_or(i64::MAX));
        }
        self.view.store(Arc::new(seen));
    }
}

/// Builds the report that this node gossips about itself.
fn report(status: &NodeStatus, listening: &[SocketAddr]) -> Report {
    let registered = status.members.iter().find(|member| member.id == status.id);
    let registered = registered.map_or("", |member| member.address.as_str());
    let mut address = address(listening, registered);
    if address.len() > ADDRESS_BYTES_MAX {
        address.clear();
    }
    let keeps_store = status.revision.is_some();
    Report {
        health: status.own_health(),
        address,
        program: status.version.to_owned(),
        applied: keeps_store.then_some(status.applied),
    }
}

/// Returns the address at which other hosts can probably reach this node. `registered` is the
/// node's address in the member list. If the node listens on a wildcard address such as `0.0.0.0`,
/// the result combines the host from `registered` with the listening port.
fn address(listening: &[SocketAddr], registered: &str) -> String {
    let Some(listens) = listening.iter().min_by_key(|address| address.ip().is_loopback()) else {
        return registered.to_owned();
    };
    match registered.rsplit_once(':') {
        Some((host, _)) if listens.ip().is_unspecified() => format!("{host}:{}", listens.port()),
        _ => listens.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_names_an_address_that_others_can_use() {
        let listening = |texts: &[&str]| -> Vec<SocketAddr> {
            texts.iter().map(|text| text.parse().unwrap()).collect()
        };
        let all = listening(&["0.0.0.0:7023"]);
        assert_eq!(address(&all, "edge7.example:7022"), "edge7.example:7023");
        let two = listening(&["127.0.0.1:7022", "[2001:db8::7]:7022"]);
        assert_eq!(address(&two, "edge7.example:7022"), "[2001:db8::7]:7022");
        assert_eq!(address(&[], "edge7.example:7022"), "edge7.example:7022");
    }
}
