//! The `stateright` model of a small cluster: its states and transitions within given bounds.
//!
//! The network is the set of all messages ever sent. Each message may be delivered at any time and
//! any number of times, or never, which covers loss, delay, duplication and reordering. Disks may
//! sync at any time. Processes may crash at any time, and any prefix of their unsynced records may
//! survive.
//!
//! Runs with a membership change start with the first proposer elected and its first no-op chosen,
//! because a leader never proposes a change earlier. In these runs, records become durable
//! immediately.
//!
//! The model has no clock ticks: a campaign can start at any time, and duplication covers
//! retransmission. Heartbeats are always dropped, as are messages about slots or ballots beyond the
//! bounds. The `reads` module checks reads.

use super::atlas::{Atlas, Cause, EnvelopeNumber, Known, Moves, NodeNumber};
use super::laws::{self, Seen};
use super::node::{Envelope, Fault, Node};
use super::roles::{ACCEPTORS, Change, Layout, PROPOSERS};
use super::turn::{Ground, Move, Turn};
use super::votes::{Quorums, Votes};
use paxos_ssh::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh::paxos::configuration::Genesis;
use paxos_ssh::paxos::message::{Message, Pledge, Statement};
use paxos_ssh::paxos::quorum::QuorumSystem;
use stateright::{Model, Property};
use std::sync::Arc;

/// The log length beyond which a node gets no more inputs, in builds with deliberate bugs. A buggy
/// core may append a record for every duplicate message, which makes the state space infinite. The
/// correct core needs no such limit.
const RECORDS_MAX: usize = 10;

/// Replaces `RECORDS_MAX` in runs with a membership change, which need more ballots.
const CHANGING_RECORDS_MAX: usize = 24;

/// The limits and options of a run.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    pub layout: Layout,
    /// The quorum sizes of phase 1 and phase 2.
    pub quorums: (u16, u16),
    /// Campaigns that each proposer may start.
    pub campaigns: [u8; PROPOSERS as usize],
    /// The highest counter allowed in a proposal number.
    pub counter: u64,
    /// The number of crashes allowed for acceptors, and for proposers that are not acceptors.
    pub crashes: (u8, u8),
    /// The highest slot. Messages about later slots are dropped.
    pub slots: u64,
    /// If set, a value is proposed at any time after the campaign starts, so slots fill one by one.
    /// Otherwise it is queued with the campaign, and sent in one batch with the values recovered in
    /// phase 1.
    pub late: bool,
    /// Whether votes reach learners. If not, values are chosen but never learned.
    pub learning: bool,
    /// Whether `Refused` messages are delivered. They inform a proposer of a higher promise.
    pub refusals: bool,
    /// The membership change that the first proposer may propose once. If this is set, a
    /// configuration takes effect in the slot after it is chosen, and only proposers receive votes.
    pub change: Option<Change>,
    /// Whether followers count the leader's votes and their own.
    pub long_lines: bool,
}

/// How many of the bounded events have already occurred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Spent {
    campaigns: [u8; PROPOSERS as usize],
    proposals: [u8; PROPOSERS as usize],
    changes: u8,
    crashes: (u8, u8),
}

/// One state of the cluster: the nodes, all messages ever sent, and the counts of bounded events.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct World {
    nodes: Vec<NodeNumber>,
    /// The numbers of all messages ever sent, in ascending order.
    sent: Vec<EnvelopeNumber>,
    spent: Spent,
    seen: Seen,
    fault: Option<Box<Fault>>,
}

impl World {
    pub fn fault(&self) -> Option<&Fault> {
        self.fault.as_deref()
    }

    pub fn seen(&self) -> Seen {
        self.seen
    }

    pub fn has_crashed(&self) -> bool {
        self.spent.crashes.0 > 0
    }
}

/// A transition of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Action {
    node: usize,
    made: Arc<Move>,
}

/// The model that the checker explores.
pub struct Cluster {
    bounds: Bounds,
    genesis: Genesis,
    quorums: Quorums,
    atlas: Atlas,
}

impl Cluster {
    pub fn new(bounds: Bounds) -> Cluster {
        let (phase1, phase2) = bounds.quorums;
        let quorums = QuorumSystem::flexible(ACCEPTORS as u16, phase1, phase2);
        let window = if bounds.change.is_some() { 1 } else { bounds.slots };
        let window = u32::try_from(window).expect("few slots");
        let genesis = bounds.layout.genesis(quorums.expect("quorums that intersect"), window);
        let next = bounds.change.map(|change| change.next(&genesis));
        let quorums = Quorums::new(&genesis, next.as_ref());
        Cluster { bounds, genesis, quorums, atlas: Atlas::new(next) }
    }

    pub fn atlas(&self) -> &Atlas {
        &self.atlas
    }

    pub fn quorums(&self) -> &Quorums {
        &self.quorums
    }

    /// Returns the highest command that any node may propose.
    pub fn last_command(&self) -> u64 {
        let campaigns = self.bounds.campaigns.iter().copied().max().unwrap_or_default();
        PROPOSERS * u64::from(campaigns + u8::from(self.bounds.late))
    }

    fn is_near(&self, ballot: Ballot) -> bool {
        ballot.number.counter() <= self.bounds.counter
    }

    pub fn is_within(&self, slot: Slot) -> bool {
        slot.0 <= self.bounds.slots
    }

    pub fn votes(&self, sent: &[EnvelopeNumber]) -> Votes {
        let mut votes = Votes::default();
        self.atlas.for_each(sent, |_, envelope| votes.count(envelope));
        votes
    }

    fn proposer(&self, node: usize) -> Option<usize> {
        let id = NodeId(node as u64 + 1);
        self.bounds.layout.proposers().iter().position(|proposer| *proposer == id)
    }

    fn votes_at(&self, node: usize) -> bool {
        (node as u64) < ACCEPTORS
    }

    /// Whether a node may crash once more.
    fn may_crash(&self, world: &World, node: usize) -> bool {
        let ((voters, others), spent) = (self.bounds.crashes, world.spent.crashes);
        if self.votes_at(node) { spent.0 < voters } else { spent.1 < others }
    }

    fn travels(&self, envelope: &Envelope) -> bool {
        let near = |ballot: &Ballot| self.is_near(*ballot);
        match &envelope.message {
            Message::Statement(statement) => match statement {
                Statement::Heartbeat { .. } | Statement::HeartbeatAck { .. } => false,
                Statement::Refused { .. } => self.bounds.refusals,
                Statement::Prepare { ballot, .. } => near(ballot),
                Statement::Accept { ballot, first, entries, .. } => {
                    near(ballot) && self.is_within(Slot(first.0 + entries.len() as u64 - 1))
                }
                _ => true,
            },
            Message::Pledge(Pledge::Promise { ballot, .. }) => near(ballot),
            Message::Pledge(Pledge::Accepted { ballot, last, .. }) => {
                near(ballot) && self.is_within(*last)
            }
        }
    }

    /// Returns whether the model delivers this message to node `by`.
    fn is_heard(&self, envelope: &Envelope, by: NodeId) -> bool {
        let vote = matches!(envelope.message, Message::Pledge(Pledge::Accepted { .. }));
        let counts = self.bounds.learning
            && (self.bounds.change.is_none() || self.bounds.layout.proposers().contains(&by));
        envelope.to.contains(&by) && (counts || !vote)
    }

    fn ground(&self, world: &World, node: usize) -> Ground {
        let id = NodeId(node as u64 + 1);
        let mut sent = Vec::with_capacity(world.sent.len());
        self.atlas.for_each(&world.sent, |number, envelope| {
            if envelope.from == id || self.is_heard(envelope, id) {
                sent.push(number);
            }
        });
        let proposer = self.proposer(node);
        let spent = world.spent;
        let late = self.bounds.late;
        // Each campaign uses a new value, so that a restarted proposer cannot hide a bug by
        // proposing the same value again.
        let own = proposer.map(|p| p as u64 + 1 + PROPOSERS * u64::from(spent.campaigns[p]));
        let campaign = proposer.filter(|p| spent.campaigns[*p] < self.bounds.campaigns[*p]);
        let propose = proposer.filter(|p| late && spent.proposals[*p] == 0);
        let may_crash = self.may_crash(world, node);
        let may_change = self.bounds.change.is_some() && spent.changes == 0;
        Ground {
            node: world.nodes[node],
            sent,
            campaign: campaign.map(|_| own.filter(|_| !late)),
            propose: propose.and(own),
            may_change: may_change && proposer == Some(0),
            may_crash,
            // Unless a pure acceptor crashes, its slow disk is indistinguishable from a slow
            // network, so sync delays need not be explored.
            swift: self.bounds.layout != Layout::Together && !may_crash,
        }
    }

    /// Returns the inputs that are possible in this node state.
    fn causes(&self, ground: &Ground, node: NodeNumber, id: NodeId) -> Vec<Cause> {
        let mut causes = Vec::new();
        self.atlas.for_each(&ground.sent, |number, envelope| {
            if self.is_heard(envelope, id) {
                causes.push(Cause::Hear(number));
            }
        });
        let node = self.atlas.node(node);
        let most = if self.bounds.change.is_some() { CHANGING_RECORDS_MAX } else { RECORDS_MAX };
        if cfg!(feature = "planted") && node.records() > most {
            return Vec::new();
        }
        if node.unsynced() > 0 {
            causes.push(Cause::Sync);
        }
        if ground.may_crash {
            causes.extend((0..=node.unsynced()).map(Cause::Crash));
        }
        causes.extend(ground.campaign.map(Cause::Campaign));
        causes.extend(ground.propose.filter(|_| node.is_active()).map(Cause::Propose));
        causes.extend((ground.may_change && node.is_active()).then_some(Cause::Change));
        causes
    }

    fn outcome(&self, node: NodeNumber, cause: Cause, swift: bool) -> Known {
        self.atlas.outcome(
            (node, cause, swift),
            |node, input| node.after(input, &self.genesis, swift),
            |envelope| self.travels(envelope),
        )
    }

    /// Elects the first proposer: it campaigns, and exchanges messages with node 2 until none are
    /// left. These messages can still be delivered to the other nodes later.
    fn elect(&self, world: &mut World) {
        world.spent.campaigns[0] = 1;
        let mut heard = Vec::new();
        let mut next = Some((0, Cause::Campaign(None)));
        while let Some((node, cause)) = next.take() {
            heard.push((node, cause));
            let Known { node: after, more } = self.outcome(world.nodes[node], cause, true);
            world.nodes[node] = after;
            world.sent.extend(more.iter().flat_map(|more| &more.said));
            world.sent.sort_unstable();
            world.sent.dedup();
            self.atlas.for_each(&world.sent, |number, envelope| {
                let to = (0..2).map(|node| (node, Cause::Hear(number))).find(|input| {
                    self.is_heard(envelope, NodeId(input.0 as u64 + 1)) && !heard.contains(input)
                });
                next = next.or(to);
            });
        }
    }

    fn moves(&self, world: &World, node: usize) -> Moves {
        let id = NodeId(node as u64 + 1);
        self.atlas.moves(self.ground(world, node), |ground| {
            let outcome = |node, cause| self.outcome(node, cause, ground.swift);
            let causes = |node| self.causes(ground, node, id);
            let mut moves = Turn { ground, outcome, causes }.moves();
            // Discard campaigns whose ballot exceeds the bounds.
            moves.retain(|made| {
                let campaigns = matches!(made.cause(), Cause::Campaign(_));
                !campaigns || self.is_near(self.atlas.node(made.node).ballot())
            });
            moves
        })
    }

    /// Returns whether a transition has any effect. A crash, for example, may change nothing.
    fn matters(&self, world: &World, node: usize, made: &Move) -> bool {
        made.node != world.nodes[node]
            || !made.said.is_empty()
            || made.fault.is_some()
            || self.learned_falsely(&world.sent, &made.learned).is_some()
    }

    /// Describes a transition for a counterexample.
    pub fn tell(&self, action: &Action) -> String {
        let node = action.node + 1;
        let inputs = action.made.causes.iter().map(|(state, cause)| match *cause {
            Cause::Hear(number) => {
                let envelope = self.atlas.envelope(number);
                format!("n{node} hears from {}: {:?}", envelope.from, envelope.message)
            }
            Cause::Campaign(Some(value)) => format!("n{node} campaigns, to propose {value}"),
            Cause::Campaign(None) => format!("n{node} campaigns"),
            Cause::Propose(value) => format!("n{node} is asked to propose {value}"),
            Cause::Change => format!("n{node} is asked to propose other members"),
            Cause::Sync => format!("n{node} syncs"),
            Cause::Crash(kept) => {
                let unsynced = self.atlas.node(*state).unsynced();
                format!("n{node} crashes and starts; of {unsynced} unsynced records {kept} survive")
            }
        });
        inputs.collect::<Vec<_>>().join("\n  ")
    }
}

impl Model for Cluster {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let members = self.genesis.configuration.members();
        let nodes = members
            .keys()
            .map(|id| self.atlas.add_node(Node::new(*id, &self.genesis, self.bounds.long_lines)));
        let (spent, seen) = (Spent::default(), Seen::default());
        let mut world =
            World { nodes: nodes.collect(), sent: Vec::new(), spent, seen, fault: None };
        if self.bounds.change.is_some() {
            self.elect(&mut world);
        }
        vec![world]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        if world.fault.is_some() {
            return;
        }
        for node in 0..world.nodes.len() {
            let moves = self.moves(world, node);
            let moves = moves.iter().filter(|made| self.matters(world, node, made));
            actions.extend(moves.map(|made| Action { node, made: Arc::clone(made) }));
        }
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        let Action { node, made } = action;
        let mut next = world.clone();
        next.nodes[node] = made.node;
        match made.cause() {
            Cause::Campaign(_) => next.spent.campaigns[self.proposer(node)?] += 1,
            Cause::Propose(_) => next.spent.proposals[self.proposer(node)?] += 1,
            Cause::Change => next.spent.changes += 1,
            Cause::Crash(_) if self.votes_at(node) => next.spent.crashes.0 += 1,
            Cause::Crash(_) => next.spent.crashes.1 += 1,
            Cause::Hear(_) | Cause::Sync => {}
        }
        next.sent.extend(&made.said);
        next.sent.sort_unstable();
        next.sent.dedup();
        let id = NodeId(node as u64 + 1);
        let fault = self.judge((id, &made), (&world.sent, &next.sent), &mut next.seen);
        next.fault = fault.map(Box::new);
        next.seen.follower_first = world.seen.follower_first
            || (self.bounds.long_lines && self.learns_first((id, &made), &next.sent));
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Cluster>> {
        let rivals = self.bounds.campaigns.iter().all(|campaigns| *campaigns > 0);
        let mut properties =
            laws::properties(rivals, self.bounds.crashes.0 > 0, self.bounds.change.is_some());
        if self.bounds.long_lines {
            let sees = |_: &Cluster, world: &World| world.seen.follower_first;
            properties.push(Property::sometimes(laws::FOLLOWER_FIRST, sees));
        }
        properties
    }
}
