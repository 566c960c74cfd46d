//! One node of the model: the production replica, on a disk that may lose unsynced records in a
//! crash.
//!
//! A node is an immutable value. Applying an input returns a new node and its outputs. The model
//! checker caches these results, so they must be deterministic, and no code in this file may keep
//! other state between inputs.
//!
//! A *pledge* is a promise or a vote. A node may send a pledge only after it is durable.

use paxos_ssh_core::paxos::ballot::{Ballot, Incarnation, NodeId, Slot};
use paxos_ssh_core::paxos::configuration::{Configuration, Genesis};
use paxos_ssh_core::paxos::effects::{ConfirmedRead, Effects, LogRead, Note, PendingPledge, Token};
use paxos_ssh_core::paxos::message::{Entry, Message, Pledge, Statement};
use paxos_ssh_core::paxos::record::{LogPosition, Record, Recovered, ReplayError};
use paxos_ssh_core::paxos::replica::{Replica, Start};
use paxos_ssh_core::paxos::rollback::wait::RollbackRisk;
use paxos_ssh_core::paxos::timing::Timing;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// These timeouts never fire, because the model has no clock ticks.
const TIMING: Timing = Timing { heartbeat: 1, election: 2, request: 1 };

/// The seed for timeout jitter. It is reset after each input, so that nodes do not differ merely in
/// their future random timeouts.
const SEED: u64 = 0;

/// The value of a slot.
pub type Value = Arc<Entry<u64>>;

/// A message with its sender and recipients.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Envelope {
    pub from: NodeId,
    /// Empty for a node's vote for its own proposal, which counts towards a quorum but is not sent.
    pub to: Vec<NodeId>,
    pub message: Message<u64>,
}

/// An event that a node processes.
#[derive(Debug, Clone)]
pub enum Input {
    Receive(Arc<Envelope>),
    /// Starts a campaign, optionally with a command to propose once the node is the leader.
    Campaign(Option<u64>),
    Propose(u64),
    /// Requests a read index under this token, skipping the heartbeat round if possible.
    Read(u64),
    /// Proposes a new configuration.
    Change(Configuration),
    /// Makes all appended records durable.
    Sync,
    /// Crashes the process. The first `kept` unsynced records survive. The node restarts
    /// immediately, because downtime is indistinguishable from message loss.
    Crash {
        kept: usize,
    },
    /// Restarts the node from a copy of its log, which has only the first `kept` records.
    Restore {
        kept: usize,
    },
}

/// A safety violation.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Violation {
    /// An assertion of the core failed.
    Panicked(String),
    /// The node's log is inconsistent and cannot be replayed.
    Log(String),
    /// The node learned a value that no quorum voted for.
    LearnedUnchosen(Slot, Value),
    /// The node sent a pledge for the first ballot after it had pledged the second, higher ballot.
    PledgeDecreased(Ballot, Ballot),
    /// The node sent a pledge for this ballot, but its current promise is lower.
    PromiseForgotten(Ballot),
    /// Two values were proposed under one ballot.
    Contradiction,
    /// The leader of this ballot proposed in a slot that belongs to a configuration that did not
    /// elect it.
    WrongConfiguration(Ballot, Slot),
    /// Quorums voted for two values of one slot.
    Disagreement(Slot),
    /// A quorum voted for a value that no proposer may propose.
    Invalid(Slot, Value),
}

/// The new state and the outputs of a node after an input.
pub struct Outcome {
    pub node: Node,
    pub sent: Vec<Envelope>,
    /// The values passed to the state machine, or recovered as chosen from the log at startup.
    pub learned: Vec<(Slot, Value)>,
    pub confirmed: Vec<ConfirmedRead>,
    pub violation: Option<Violation>,
}

/// A replica with its simulated log.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Node {
    id: NodeId,
    replica: Replica<u64>,
    /// The synced records, excluding the genesis record with which every log starts.
    durable: Vec<Record<u64>>,
    unsynced: Vec<Record<u64>>,
    /// The pledges that wait for a disk sync.
    held: Vec<PendingPledge<u64>>,
    /// How many times the node has started. Only proposers and copies count, because only their
    /// messages contain an incarnation.
    starts: u64,
    /// Whether the log is a copy, and the end of the acceptor's wait is not durable yet.
    is_copy: bool,
    /// Enables the mode for high-latency links, in which the leader sends its own votes to the
    /// followers and they count them.
    high_latency: bool,
}

/// The outputs collected while processing one input.
struct Outputs {
    effects: Effects<u64>,
    sent: Vec<Envelope>,
    learned: Vec<(Slot, Value)>,
}

impl Node {
    /// Creates a node that starts for the first time.
    pub fn new(id: NodeId, genesis: &Genesis, high_latency: bool) -> Node {
        let recovered = replay(id, genesis, &[]).expect("a new log is consistent");
        let replica = start(id, 1, recovered, high_latency);
        let (durable, unsynced) = (Vec::new(), Vec::new());
        Node {
            id,
            replica,
            durable,
            unsynced,
            held: Vec::new(),
            starts: 1,
            is_copy: false,
            high_latency,
        }
    }

    /// Returns the highest ballot that the node has promised as an acceptor, durably or not.
    pub fn promised(&self) -> Ballot {
        self.replica.status().promised
    }

    /// Returns the highest ballot that the node knows. During a campaign, this is its own ballot.
    pub fn ballot(&self) -> Ballot {
        self.replica.status().ballot
    }

    /// Returns whether the node is a leader or a candidate.
    pub fn is_active(&self) -> bool {
        let status = self.replica.status();
        status.leading.is_some() || status.campaigning
    }

    /// Returns whether the log is a copy whose check has not ended durably.
    pub fn is_copy(&self) -> bool {
        self.is_copy
    }

    /// Returns the number of records that a crash could lose.
    pub fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// Returns the number of records in the log, durable or not.
    pub fn records(&self) -> usize {
        self.durable.len() + self.unsynced.len()
    }

    /// Applies an input to a copy of this node. If `instant_sync` is set, records become durable
    /// immediately.
    pub fn apply(&self, input: &Input, genesis: &Genesis, instant_sync: bool) -> Outcome {
        let result =
            catch_unwind(AssertUnwindSafe(|| self.apply_unguarded(input, genesis, instant_sync)));
        result.unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
            let violation = Some(Violation::Panicked(text.unwrap_or_default()));
            let (sent, learned, confirmed) = Default::default();
            Outcome { node: self.clone(), sent, learned, confirmed, violation }
        })
    }

    fn apply_unguarded(&self, input: &Input, genesis: &Genesis, instant_sync: bool) -> Outcome {
        let mut node = self.clone();
        if let Input::Crash { kept } = input {
            return node.restart(*kept, genesis);
        }
        if let Input::Restore { kept } = input {
            node.durable.append(&mut node.unsynced);
            node.durable.truncate(*kept);
            node.is_copy = true;
            return node.restart(0, genesis);
        }
        // The 1 counts the genesis record.
        let end = LogPosition((1 + node.durable.len() + node.unsynced.len()) as u64);
        let effects = Effects::new(end);
        let mut outputs = Outputs { effects, sent: Vec::new(), learned: Vec::new() };
        let (replica, effects) = (&mut node.replica, &mut outputs.effects);
        let mut syncs = instant_sync;
        match input {
            Input::Receive(envelope) => {
                replica.step(envelope.from, envelope.message.clone(), effects);
            }
            Input::Campaign(command) => {
                replica.campaign(effects);
                // Skip the command if one from an earlier campaign is still queued.
                let command = command.filter(|_| replica.status().queued == 0);
                command.into_iter().for_each(|value| replica.propose(Token(value), value, effects));
            }
            Input::Propose(command) => replica.propose(Token(*command), *command, effects),
            Input::Read(token) => {
                replica.allow_direct_reads();
                replica.read(Token(*token), effects);
            }
            Input::Change(next) => {
                // A rejected proposal leaves the node unchanged, so the checker ignores the
                // transition.
                let _is_proposed = replica.propose_configuration(next.clone(), effects);
            }
            Input::Sync => syncs = true,
            Input::Crash { .. } | Input::Restore { .. } => unreachable!("they are handled above"),
        }
        node.perform_effects(syncs, instant_sync, &mut outputs);
        node.is_copy &= node.replica.waits_for().is_some() || !node.unsynced.is_empty();
        let confirmed = outputs.effects.take_reads();
        Outcome { node, sent: outputs.sent, learned: outputs.learned, confirmed, violation: None }
    }

    /// Performs the requested effects until all remaining work is waiting for a disk sync. `syncs`
    /// requests one sync now, and `instant_sync` requests one after every further write.
    fn perform_effects(&mut self, mut syncs: bool, instant_sync: bool, outputs: &mut Outputs) {
        loop {
            self.replica.flush(&mut outputs.effects);
            self.replica.reseed(SEED);
            self.collect(outputs);
            if syncs {
                self.durable.append(&mut self.unsynced);
            }
            let durable = LogPosition(1 + self.durable.len() as u64);
            // This deliberate bug sends pledges before they are durable.
            if is_bug_enabled("said-before-durable") {
                outputs.sent.extend(self.release_pledges());
            }
            if !self.unsynced.is_empty() {
                // Report the old durable position again, to catch a replica that mistakes the
                // report for a new sync.
                self.replica.persisted(durable, &mut outputs.effects);
                self.replica.reseed(SEED);
                self.collect(outputs);
                return;
            }
            outputs.sent.extend(self.release_pledges());
            // Everything is durable. Repeat until reporting that changes nothing more.
            let before = self.replica.clone();
            self.replica.persisted(durable, &mut outputs.effects);
            if self.replica == before {
                return;
            }
            syncs = instant_sync;
        }
    }

    /// Returns the pledges that were held back until a disk sync.
    fn release_pledges(&mut self) -> impl Iterator<Item = Envelope> + use<> {
        let from = self.id;
        let held = std::mem::take(&mut self.held).into_iter();
        held.map(move |PendingPledge { to, pledge, .. }| Envelope {
            from,
            to,
            message: pledge.into(),
        })
    }

    /// Moves the replica's effects into the node's log and into `outputs`.
    fn collect(&mut self, outputs: &mut Outputs) {
        self.unsynced.extend(outputs.effects.take_records());
        for outgoing in outputs.effects.take_statements() {
            let (to, message) = (outgoing.to, outgoing.statement.into());
            outputs.sent.push(Envelope { from: self.id, to, message });
        }
        for held in outputs.effects.take_pledges() {
            let is_duplicate =
                |other: &PendingPledge<u64>| (&other.to, &other.pledge) == (&held.to, &held.pledge);
            if !self.held.iter().any(is_duplicate) {
                self.held.push(held);
            }
        }
        outputs.learned.extend(outputs.effects.take_chosen());
        for note in outputs.effects.take_notes() {
            if let Note::AcceptedItself { ballot, generation, first, last } = note {
                let vote = Pledge::Accepted { ballot, generation, first, last };
                outputs.sent.push(Envelope { from: self.id, to: Vec::new(), message: vote.into() });
            }
        }
        for read in outputs.effects.take_log_reads() {
            outputs.sent.extend(self.read_log(read));
        }
    }

    /// Serves a lagging peer from the log, as the production driver does for entries that are no
    /// longer in memory.
    fn read_log(&self, read: LogRead) -> Option<Envelope> {
        let values = chosen_in(self.durable.iter().chain(&self.unsynced));
        let entries: Vec<Value> =
            values.range(read.first..).map(|(_, value)| Arc::clone(value)).collect();
        let (first, chosen) = (read.first, read.chosen);
        let statement =
            Statement::Fetched { first, entries, chosen, truncation_point: Slot(1), more: false };
        Some(Envelope { from: self.id, to: vec![read.to], message: statement.into() })
    }

    fn restart(mut self, kept: usize, genesis: &Genesis) -> Outcome {
        self.unsynced.truncate(kept);
        self.durable.append(&mut self.unsynced);
        self.held.clear();
        let mut violation = None;
        let mut learned = Vec::new();
        match replay(self.id, genesis, &self.durable) {
            Ok(recovered) => {
                let proposes = super::roles::proposes(genesis, self.id);
                let counts = proposes || self.is_copy;
                self.starts += u64::from(counts && !is_bug_enabled("incarnation-reused"));
                self.replica = start(self.id, self.starts, recovered, self.high_latency);
                self.replica.reseed(SEED);
                learned.extend(chosen_in(&self.durable));
            }
            Err(error) => violation = Some(Violation::Log(error.to_string())),
        }
        let effects = Effects::new(LogPosition(1 + self.durable.len() as u64));
        let mut outputs = Outputs { effects, sent: Vec::new(), learned };
        if self.is_copy {
            self.replica.begin_wait(RollbackRisk::Copy, &mut outputs.effects);
            self.collect(&mut outputs);
        }
        let Outputs { sent, learned, .. } = outputs;
        Outcome { node: self, sent, learned, confirmed: Vec::new(), violation }
    }
}

/// Returns whether the named deliberate bug is enabled. This file replaces the production driver,
/// so it must also implement the driver's deliberate bugs.
#[cfg(feature = "planted")]
fn is_bug_enabled(name: &str) -> bool {
    use paxos_ssh_core::planted::{Bug, in_force};
    Bug::ALL.iter().any(|bug| bug.name() == name && in_force(*bug))
}

#[cfg(not(feature = "planted"))]
const fn is_bug_enabled(_: &str) -> bool {
    false
}

fn replay(
    id: NodeId,
    genesis: &Genesis,
    records: &[Record<u64>],
) -> Result<Recovered<u64>, ReplayError> {
    let mut recovered = Recovered::default();
    let generation = super::roles::initial_generation(genesis, id);
    recovered.replay(Record::Genesis { genesis: genesis.clone(), generation })?;
    records.iter().try_for_each(|record| recovered.replay(record.clone()))?;
    Ok(recovered)
}

fn start(id: NodeId, starts: u64, recovered: Recovered<u64>, high_latency: bool) -> Replica<u64> {
    let incarnation = Incarnation(starts);
    let start = Start { id, incarnation, seed: SEED, timing: TIMING, recovered };
    let mut replica = Replica::new(start).expect("the log has a genesis");
    replica.expect_long_lines(high_latency);
    replica
}

/// Returns the value of each slot that the records mark as chosen.
fn chosen_in<'a>(records: impl IntoIterator<Item = &'a Record<u64>>) -> BTreeMap<Slot, Value> {
    let mut values = BTreeMap::new();
    let mut end = Slot(0);
    for record in records {
        match record {
            Record::Accepted(vote) if vote.slot > end => {
                values.insert(vote.slot, Arc::clone(&vote.entry));
            }
            Record::Learned { slot, entry } if *slot > end => {
                values.insert(*slot, Arc::clone(entry));
            }
            Record::Chosen(up_to) => end = end.max(*up_to),
            _ => {}
        }
    }
    values.retain(|slot, _| *slot <= end);
    values
}
