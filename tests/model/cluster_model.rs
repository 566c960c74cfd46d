//! The `stateright` model of a small cluster: its states and transitions within given bounds.
//!
//! The network is the set of all messages ever sent. Each message may be delivered at any time and
//! any number of times, or never, which covers loss, delay, duplication and reordering. Disks may
//! sync at any time. Processes may crash at any time, and any prefix of their unsynced records may
//! survive. In some runs, one acceptor is once restored from a copy with any prefix of its log.
//!
//! Runs with a membership change start with the first proposer elected and its first no-op chosen,
//! because a leader never proposes a change earlier. In these runs, records become durable
//! immediately.
//!
//! The model has no clock ticks: a campaign can start at any time, and duplication covers
//! retransmission. Heartbeats are always dropped, as are messages about slots or ballots beyond the
//! bounds. The `reads` module checks reads.
//!
//! A *move* is one transition of a node: any inputs that change only its own state, followed by one
//! input with a visible effect. Node states and messages are referred to by their IDs in `Tables`.

use super::moves::{Move, MoveContext, MoveSearch};
use super::node::{Envelope, Node, Violation};
use super::properties::{self, Milestones};
use super::roles::{ACCEPTORS, Change, Layout, PROPOSERS};
use super::tables::{CachedOutcome, CompactInput, EnvelopeId, Moves, NodeStateId, Tables};
use super::votes::{Quorums, Votes};
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh_core::paxos::configuration::Genesis;
use paxos_ssh_core::paxos::message::{Message, Pledge, Statement};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::rollback::wait::SEAL_COUNTERS;
use stateright::{Model, Property};
use std::sync::Arc;

/// The log length beyond which a node gets no more inputs, in builds with deliberate bugs. A buggy
/// core may append a record for every duplicate message, which makes the state space infinite. The
/// correct core needs no such limit.
const RECORDS_MAX: usize = 10;

/// Replaces `RECORDS_MAX` in runs with a membership change, which need more ballots.
const MEMBERSHIP_RECORDS_MAX: usize = 24;

/// The limits and options of a run.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    pub layout: Layout,
    /// The quorum sizes of phase 1 and phase 2.
    pub quorums: (u16, u16),
    /// The number of campaigns that each proposer may start.
    pub campaigns: [u8; PROPOSERS as usize],
    /// The highest counter allowed in a ballot. The first ballot of a proposer has the counter 0.
    /// The count starts again at the ballot that a restored acceptor makes its peers promise.
    pub counter_max: u64,
    /// The number of crashes allowed for all acceptors together.
    pub acceptor_crashes: u8,
    /// The number of crashes allowed for proposers that are not acceptors.
    pub proposer_crashes: u8,
    /// The acceptor that may be restored from an old copy of its log, which it recognises.
    pub restored: Option<NodeId>,
    /// The highest slot. Messages about later slots are dropped.
    pub slots: u64,
    /// If set, a value is proposed at any time after the campaign starts, so slots fill one by one.
    /// Otherwise it is queued with the campaign, and sent in one batch with the values recovered in
    /// phase 1.
    pub proposes_later: bool,
    /// Whether votes reach learners. If not, values are chosen but never learned.
    pub learning: bool,
    /// Whether `Refused` messages are delivered. They inform a proposer of a higher promise.
    pub refusals: bool,
    /// The membership change that the first proposer may propose once. If this is set, a
    /// configuration takes effect in the slot after it is chosen, and only proposers receive votes.
    pub change: Option<Change>,
    /// Enables the mode for high-latency links, in which followers count the leader's votes and
    /// their own.
    pub high_latency: bool,
}

/// How many of the bounded events have already occurred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct EventCounts {
    campaigns: [u8; PROPOSERS as usize],
    proposals: [u8; PROPOSERS as usize],
    changes: u8,
    acceptor_crashes: u8,
    proposer_crashes: u8,
    restores: u8,
}

/// One state of the cluster: the nodes, all messages ever sent, and the counts of bounded events.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    nodes: Vec<NodeStateId>,
    /// The IDs of all messages ever sent, in ascending order.
    sent: Vec<EnvelopeId>,
    counts: EventCounts,
    milestones: Milestones,
    violation: Option<Box<Violation>>,
}

impl State {
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_deref()
    }

    pub fn milestones(&self) -> Milestones {
        self.milestones
    }

    pub fn has_crashed(&self) -> bool {
        self.counts.acceptor_crashes > 0
    }
}

/// A transition of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Action {
    /// The node's index, which is its ID minus one.
    node: usize,
    transition: Arc<Move>,
}

/// The model that the checker explores.
pub struct ClusterModel {
    bounds: Bounds,
    genesis: Genesis,
    quorums: Quorums,
    tables: Tables,
}

impl ClusterModel {
    pub fn new(bounds: Bounds) -> ClusterModel {
        let (phase1, phase2) = bounds.quorums;
        let quorums = QuorumSystem::flexible(ACCEPTORS as u16, phase1, phase2);
        let window = if bounds.change.is_some() { 1 } else { bounds.slots };
        let window = u32::try_from(window).expect("the window fits in 32 bits");
        let genesis = bounds.layout.genesis(quorums.expect("the quorums intersect"), window);
        let next = bounds.change.map(|change| change.apply_to(&genesis));
        let quorums = Quorums::new(&genesis, next.as_ref());
        ClusterModel { bounds, genesis, quorums, tables: Tables::new(next) }
    }

    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    pub fn quorums(&self) -> &Quorums {
        &self.quorums
    }

    /// Returns whether an acceptor was restored, and has finished checking its log.
    pub fn has_checked_copy(&self, state: &State) -> bool {
        state.counts.restores > 0
            && state.nodes.iter().all(|node| !self.tables.node(*node).is_copy())
    }

    /// Returns the highest command that any node may propose.
    pub fn last_command(&self) -> u64 {
        let campaigns = self.bounds.campaigns.iter().copied().max().unwrap_or_default();
        PROPOSERS * u64::from(campaigns + u8::from(self.bounds.proposes_later))
    }

    fn is_ballot_in_bounds(&self, ballot: Ballot) -> bool {
        ballot.number.counter() % SEAL_COUNTERS <= self.bounds.counter_max
    }

    pub fn is_slot_in_bounds(&self, slot: Slot) -> bool {
        slot.0 <= self.bounds.slots
    }

    pub fn votes(&self, sent: &[EnvelopeId]) -> Votes {
        let mut votes = Votes::default();
        self.tables.for_each_envelope(sent, |_, envelope| votes.record(envelope));
        votes
    }

    /// Returns the node's position among the proposers, if it is one.
    fn proposer_index(&self, node: usize) -> Option<usize> {
        let id = NodeId(node as u64 + 1);
        self.bounds.layout.proposers().iter().position(|proposer| *proposer == id)
    }

    fn is_acceptor(&self, node: usize) -> bool {
        (node as u64) < ACCEPTORS
    }

    /// Whether a node may crash once more.
    fn may_crash(&self, state: &State, node: usize) -> bool {
        if self.is_acceptor(node) {
            state.counts.acceptor_crashes < self.bounds.acceptor_crashes
        } else {
            state.counts.proposer_crashes < self.bounds.proposer_crashes
        }
    }

    /// Returns whether the network carries this message. It drops all that exceed the bounds.
    fn is_deliverable(&self, envelope: &Envelope) -> bool {
        let in_bounds = |ballot: &Ballot| self.is_ballot_in_bounds(*ballot);
        match &envelope.message {
            Message::Statement(statement) => match statement {
                Statement::Heartbeat { .. } | Statement::HeartbeatAck { .. } => false,
                Statement::Refused { .. } => self.bounds.refusals,
                Statement::Prepare { ballot, .. } => in_bounds(ballot),
                Statement::Accept { ballot, first, entries, .. } => {
                    in_bounds(ballot)
                        && self.is_slot_in_bounds(Slot(first.0 + entries.len() as u64 - 1))
                }
                _ => true,
            },
            Message::Pledge(Pledge::Promise { ballot, .. }) => in_bounds(ballot),
            Message::Pledge(Pledge::Accepted { ballot, last, .. }) => {
                in_bounds(ballot) && self.is_slot_in_bounds(*last)
            }
        }
    }

    /// Returns whether the model delivers this message to node `recipient`.
    fn is_delivered_to(&self, envelope: &Envelope, recipient: NodeId) -> bool {
        let is_vote = matches!(envelope.message, Message::Pledge(Pledge::Accepted { .. }));
        let receives_votes = self.bounds.learning
            && (self.bounds.change.is_none()
                || self.bounds.layout.proposers().contains(&recipient));
        envelope.to.contains(&recipient) && (receives_votes || !is_vote)
    }

    /// Extracts from a cluster state everything that determines one node's moves.
    fn context(&self, state: &State, node: usize) -> MoveContext {
        let id = NodeId(node as u64 + 1);
        let mut sent = Vec::with_capacity(state.sent.len());
        self.tables.for_each_envelope(&state.sent, |number, envelope| {
            if envelope.from == id || self.is_delivered_to(envelope, id) {
                sent.push(number);
            }
        });
        let proposer = self.proposer_index(node);
        let counts = state.counts;
        let proposes_later = self.bounds.proposes_later;
        // Each campaign uses a new value, so that a restarted proposer cannot hide a bug by
        // proposing the same value again.
        let command =
            proposer.map(|index| index as u64 + 1 + PROPOSERS * u64::from(counts.campaigns[index]));
        // These two are `Some` if the node is a proposer that may still campaign or propose.
        let campaign =
            proposer.filter(|index| counts.campaigns[*index] < self.bounds.campaigns[*index]);
        let propose = proposer.filter(|index| proposes_later && counts.proposals[*index] == 0);
        let may_crash = self.may_crash(state, node);
        let may_change = self.bounds.change.is_some() && counts.changes == 0;
        MoveContext {
            node: state.nodes[node],
            sent,
            campaign: campaign.map(|_| command.filter(|_| !proposes_later)),
            propose: propose.and(command),
            may_change: may_change && proposer == Some(0),
            may_crash,
            may_be_restored: self.bounds.restored == Some(id) && counts.restores == 0,
            // Unless a pure acceptor crashes, its slow disk is indistinguishable from a slow
            // network, so sync delays need not be explored. Runs with a restore leave them to the
            // runs with crashes.
            instant_sync: (self.bounds.layout != Layout::Combined
                || self.bounds.restored.is_some())
                && !may_crash,
        }
    }

    /// Returns the inputs that are possible in this node state.
    fn inputs(&self, context: &MoveContext, node: NodeStateId, id: NodeId) -> Vec<CompactInput> {
        let mut inputs = Vec::new();
        self.tables.for_each_envelope(&context.sent, |number, envelope| {
            if self.is_delivered_to(envelope, id) {
                inputs.push(CompactInput::Receive(number));
            }
        });
        let node = self.tables.node(node);
        let records_max =
            if self.bounds.change.is_some() { MEMBERSHIP_RECORDS_MAX } else { RECORDS_MAX };
        if cfg!(feature = "planted") && node.records() > records_max {
            return Vec::new();
        }
        if node.unsynced() > 0 {
            inputs.push(CompactInput::Sync);
        }
        if context.may_crash {
            // One crash for each number of unsynced records that may survive it.
            inputs.extend((0..=node.unsynced()).map(CompactInput::Crash));
        }
        if context.may_be_restored {
            inputs.extend((0..=node.records()).map(CompactInput::Restore));
        }
        inputs.extend(context.campaign.map(CompactInput::Campaign));
        inputs.extend(context.propose.filter(|_| node.is_active()).map(CompactInput::Propose));
        inputs.extend((context.may_change && node.is_active()).then_some(CompactInput::Change));
        inputs
    }

    fn outcome(&self, node: NodeStateId, input: CompactInput, instant_sync: bool) -> CachedOutcome {
        self.tables.outcome(
            node,
            input,
            instant_sync,
            |node, input| node.apply(input, &self.genesis, instant_sync),
            |envelope| self.is_deliverable(envelope),
        )
    }

    /// Elects the first proposer: it campaigns, and exchanges messages with node 2 until none are
    /// left. These messages can still be delivered to the other nodes later.
    fn elect(&self, state: &mut State) {
        state.counts.campaigns[0] = 1;
        let instant_sync = true;
        let mut applied = Vec::new();
        let mut next = Some((0, CompactInput::Campaign(None)));
        while let Some((node, input)) = next.take() {
            applied.push((node, input));
            let CachedOutcome { node: after, effects } =
                self.outcome(state.nodes[node], input, instant_sync);
            state.nodes[node] = after;
            state.sent.extend(effects.iter().flat_map(|effects| &effects.sent));
            state.sent.sort_unstable();
            state.sent.dedup();
            self.tables.for_each_envelope(&state.sent, |number, envelope| {
                // The next message for node 1 or node 2 that it has not received yet.
                let to = (0..2).map(|node| (node, CompactInput::Receive(number))).find(|input| {
                    self.is_delivered_to(envelope, NodeId(input.0 as u64 + 1))
                        && !applied.contains(input)
                });
                next = next.or(to);
            });
        }
    }

    fn moves(&self, state: &State, node: usize) -> Moves {
        let id = NodeId(node as u64 + 1);
        self.tables.moves(self.context(state, node), |context| {
            let outcome = |node, input| self.outcome(node, input, context.instant_sync);
            let inputs = |node| self.inputs(context, node, id);
            let mut moves = MoveSearch { context, outcome, inputs }.moves();
            // Discard campaigns whose ballot exceeds the bounds.
            moves.retain(|transition| {
                let campaigns = matches!(transition.input(), CompactInput::Campaign(_));
                !campaigns || self.is_ballot_in_bounds(self.tables.node(transition.node).ballot())
            });
            moves
        })
    }

    /// Returns whether a transition has any effect. A crash, for example, may change nothing.
    fn has_effect(&self, state: &State, node: usize, transition: &Move) -> bool {
        transition.node != state.nodes[node]
            || !transition.sent.is_empty()
            || transition.violation.is_some()
            || self.check_learned(&state.sent, &transition.learned).is_some()
    }

    /// Describes a transition for a counterexample.
    pub fn describe(&self, action: &Action) -> String {
        let node = action.node + 1;
        let inputs = action.transition.inputs.iter().map(|(node_state, input)| match *input {
            CompactInput::Receive(number) => {
                let envelope = self.tables.envelope(number);
                format!("n{node} receives from {}: {:?}", envelope.from, envelope.message)
            }
            CompactInput::Campaign(Some(value)) => format!("n{node} campaigns, to propose {value}"),
            CompactInput::Campaign(None) => format!("n{node} campaigns"),
            CompactInput::Propose(value) => format!("n{node} is asked to propose {value}"),
            CompactInput::Change => format!("n{node} is asked to propose a membership change"),
            CompactInput::Restore(kept) => format!("n{node} is restored with {kept} records"),
            CompactInput::Sync => format!("n{node} syncs"),
            CompactInput::Crash(kept) => {
                let unsynced = self.tables.node(*node_state).unsynced();
                format!(
                    "n{node} crashes and restarts; of {unsynced} unsynced records {kept} survive"
                )
            }
        });
        inputs.collect::<Vec<_>>().join("\n  ")
    }
}

impl Model for ClusterModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let members = self.genesis.configuration.members();
        let nodes = members.keys().map(|id| {
            self.tables.add_node(Node::new(*id, &self.genesis, self.bounds.high_latency))
        });
        let (counts, milestones) = (EventCounts::default(), Milestones::default());
        let mut state =
            State { nodes: nodes.collect(), sent: Vec::new(), counts, milestones, violation: None };
        if self.bounds.change.is_some() {
            self.elect(&mut state);
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_some() {
            return;
        }
        for node in 0..state.nodes.len() {
            let moves = self.moves(state, node);
            let moves = moves.iter().filter(|transition| self.has_effect(state, node, transition));
            actions.extend(
                moves.map(|transition| Action { node, transition: Arc::clone(transition) }),
            );
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let Action { node, transition } = action;
        let mut next = state.clone();
        next.nodes[node] = transition.node;
        match transition.input() {
            CompactInput::Campaign(_) => next.counts.campaigns[self.proposer_index(node)?] += 1,
            CompactInput::Propose(_) => next.counts.proposals[self.proposer_index(node)?] += 1,
            CompactInput::Change => next.counts.changes += 1,
            CompactInput::Crash(_) if self.is_acceptor(node) => next.counts.acceptor_crashes += 1,
            CompactInput::Crash(_) => next.counts.proposer_crashes += 1,
            CompactInput::Restore(_) => next.counts.restores += 1,
            CompactInput::Receive(_) | CompactInput::Sync => {}
        }
        next.sent.extend(&transition.sent);
        next.sent.sort_unstable();
        next.sent.dedup();
        let id = NodeId(node as u64 + 1);
        let violation =
            self.check_transition(id, &transition, &state.sent, &next.sent, &mut next.milestones);
        next.violation = violation.map(Box::new);
        next.milestones.follower_first = state.milestones.follower_first
            || (self.bounds.high_latency && self.learns_first(id, &transition, &next.sent));
        Some(next)
    }

    fn properties(&self) -> Vec<Property<ClusterModel>> {
        properties::for_bounds(&self.bounds)
    }
}
