//! The properties that must hold in every simulation, whatever faults occur. Each property has its
//! own file, which also cites its source.
//!
//! * `agreement.rs`: no two nodes learn different entries for a slot, and each node learns without
//!   gaps.
//! * `chosen.rs`: a slot has at most one chosen value, no higher ballot proposes a different value,
//!   and nodes only learn chosen values.
//! * `validity.rs`: every chosen command was requested by a client, except for internal entries
//!   such as no-ops.
//! * `promises.rs`: acceptors keep their promises across restarts, send only durable promises and
//!   votes, and report all votes in phase 1. Every leader has promises from a quorum.
//! * `durability.rs`: every record reported as durable survives a restart, or the node refuses to
//!   start.
//! * `ballots.rs`: a ballot is issued once, has one leader, and proposes one value per slot.
//! * `digests.rs`: stores that have applied the same slots are identical, and no store moves
//!   backwards.
//! * `acknowledged.rs`: an acknowledged write is never lost, and later reads see it.
//! * `snapshots.rs`: all stores take snapshots at the same slots, and the files are identical.
//! * `copies.rs`: logs are truncated and learners are removed only if enough stores hold the data.
//! * `members.rs`: configurations list only voters whose identity is durable, and snapshots omit no
//!   configuration. This file also determines whose votes count for each slot.
//! * `sessions.rs`: a request takes effect at most once, even if it is retried at other nodes.
//! * `linearizable.rs`: the operations on a few shared keys are linearizable.
//! * `time.rs`: the replicated clock never runs faster than real time, and ignores late entries
//!   from deposed leaders.
//! * `coordination/`: transactions are strictly serialisable; watches are ordered, gapless and
//!   atomic; leases expire neither early nor late; locks are exclusive.
//! * `elections.rs`: few ballots are needed once all faults are healed.
//! * `conduct/`: each step of a process follows the protocol's rules. These checks run in the
//!   general randomized simulations.
//! * `space.rs`: the revision history stays within its size limit, and no request id is dropped
//!   early.
//! * `queues.rs`: every queue stays within its limit.
//!
//! The simulator reports to [`Checks`] everything that nodes append, sync, send, decide and return
//! to clients. Where possible, the checks use these observations instead of a node's own state. A
//! violation causes a panic whose message starts with the name of the check.
//!
//! A node *learns* a slot when it logs that the slot is chosen. A *store* is the key-value state
//! machine that a learner builds from the log. *Real time* is the simulator's clock, as opposed to
//! the drifting clock of a node.

pub mod acknowledged;
pub mod agreement;
pub mod ballots;
pub mod chosen;
pub mod conduct;
pub mod coordination;
pub mod copies;
pub mod digests;
pub mod durability;
pub mod elections;
pub mod linearizable;
pub mod members;
pub mod promises;
pub mod queues;
pub mod sessions;
pub mod snapshots;
pub mod space;
pub mod time;
pub mod validity;

use crate::world::params::Params;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId};
use paxos_ssh_core::paxos::effects::Note;
use paxos_ssh_core::paxos::message::{Entry, Message, Payload, Statement};
use paxos_ssh_core::paxos::record::{LogPosition, Record, Recovered};
use paxos_ssh_server::node::driver::StoreView;
use std::cell::RefCell;
use std::hash::{BuildHasher, Hash};
use std::rc::Rc;

/// Identifies a simulated machine. A cloned node runs on a separate machine, but has the same node
/// id as the original.
pub type Machine = NodeId;

/// A hash that identifies a log entry.
pub type EntryDigest = u64;

/// Fails the simulation with a violation of `check`.
pub fn violated(check: &str, message: &str) -> ! {
    panic!("[{check}] {message}");
}

/// A digest that is the same in every run.
pub fn digest(value: &impl Hash) -> u64 {
    foldhash::quality::FixedState::default().hash_one(value)
}

/// The state of all checks for one simulation.
pub struct Checks {
    /// Set once the simulator has forced a second history, which most checks cannot describe.
    pub are_off: bool,
    pub agreement: agreement::Agreement,
    pub chosen: chosen::Chosen,
    /// Shared with the simulated clients, which report their results to these checks.
    pub coordination: Rc<RefCell<coordination::Coordination>>,
    pub copies: copies::Copies,
    pub validity: validity::Validity,
    pub promises: promises::Promises,
    pub ballots: ballots::Ballots,
    pub digests: digests::Digests,
    pub acknowledged: acknowledged::Acknowledged,
    pub sessions: sessions::Sessions,
    pub registers: linearizable::Registers,
    pub elections: elections::Elections,
    pub queues: queues::Queues,
    pub durability: durability::Durability,
    pub snapshots: snapshots::Snapshots,
    pub members: members::Members,
    pub space: space::Space,
    pub time: time::Time,
}

impl Checks {
    /// Creates the checks for a simulation with the given parameters.
    pub fn new(params: &Params) -> Checks {
        Checks {
            are_off: false,
            agreement: Default::default(),
            chosen: Default::default(),
            coordination: Rc::new(RefCell::new(coordination::Coordination::new(params))),
            copies: Default::default(),
            validity: Default::default(),
            promises: Default::default(),
            ballots: Default::default(),
            digests: Default::default(),
            acknowledged: Default::default(),
            sessions: Default::default(),
            registers: Default::default(),
            elections: Default::default(),
            queues: Default::default(),
            durability: Default::default(),
            snapshots: snapshots::Snapshots::new(params.snapshot_after),
            members: Default::default(),
            space: Default::default(),
            time: time::Time::new(params.drift_per_mille),
        }
    }

    /// Checks the state that a process recovered at startup. All of that state now counts as
    /// durable.
    pub fn on_start(&mut self, machine: Machine, recovered: &Recovered<Bytes>) {
        let newly_durable = self.durability.check_recovered(machine, recovered);
        self.dispatch_durable_records(machine, newly_durable);
        self.promises.check_recovered(machine, recovered);
        self.reset_volatile_state(machine);
    }

    /// Handles a start from a disk that was allowed to lose data. The recovered state becomes the
    /// baseline for later checks. Returns whether any durable record was lost.
    pub fn on_start_after_data_loss(
        &mut self,
        machine: Machine,
        recovered: &Recovered<Bytes>,
    ) -> bool {
        self.promises.on_data_loss(machine);
        self.agreement.on_data_loss(machine);
        let (remaining, lost) = self.durability.on_data_loss(machine, recovered.end);
        let remaining = remaining.to_vec();
        self.dispatch_durable_records(machine, remaining);
        let newly_durable = self.durability.check_recovered(machine, recovered);
        self.dispatch_durable_records(machine, newly_durable);
        self.reset_volatile_state(machine);
        lost
    }

    /// Resets a machine that lost its log and rejoins as a new voter, with only the initial
    /// `genesis` record.
    pub fn on_reinitialized(&mut self, machine: Machine, genesis: Record<Bytes>) {
        self.promises.on_data_loss(machine);
        self.agreement.on_data_loss(machine);
        self.durability.on_data_loss(machine, LogPosition(0));
        self.durability.record_appended(machine, vec![genesis]);
    }

    fn reset_volatile_state(&mut self, machine: Machine) {
        self.promises.set_being_replaced(machine, false);
        self.agreement.on_start(machine);
        self.digests.on_start(machine);
    }

    /// Checks the promised ballot that a running acceptor reports.
    pub fn check_reported_promise(&mut self, machine: Machine, promised: Ballot) {
        self.promises.check_reported_promise(machine, promised);
    }

    /// Checks the records that a machine has appended.
    pub fn on_appended(&mut self, machine: Machine, records: Vec<Record<Bytes>>) {
        for record in &records {
            match record {
                Record::Accepted(vote) => {
                    let entry = entry_digest(&vote.entry);
                    self.promises.check_appended_vote(machine, vote.ballot);
                    self.ballots.check_proposal(vote.ballot, vote.slot, entry);
                    self.chosen.check_proposal(vote.slot, vote.ballot, entry);
                    self.time.record_proposal(vote.slot, entry);
                    self.agreement.record_appended(machine, vote.slot, entry, &vote.entry);
                    self.copies.record_vote(&vote.entry);
                    self.coordination.borrow_mut().record_vote(&vote.entry);
                }
                Record::Learned { slot, entry } => {
                    self.agreement.record_appended(machine, *slot, entry_digest(entry), entry);
                }
                Record::Chosen(up_to) => {
                    for (slot, digest, entry) in self.agreement.check_learned(machine, *up_to) {
                        self.copies.check_learned(slot, &entry, &self.members);
                        self.members.check_learned(slot, &entry);
                        self.chosen.check_learned(machine, slot, digest);
                        self.validity.check_learned(slot, &entry);
                        self.snapshots.record_learned(slot, &entry);
                        self.coordination.borrow_mut().leases.record_renewals(slot, &entry);
                        self.coordination.borrow_mut().replay.record_learned(slot, &entry);
                        // This is true once per slot, and not for an ignored entry of an old
                        // leader.
                        if self.time.check_learned(slot, digest, &entry) {
                            self.space.record_learned(slot, &entry);
                        }
                    }
                }
                Record::Installed(point) => {
                    self.agreement.check_installed_snapshot(machine, point.slot);
                    self.members.check_installed_snapshot(machine, point);
                }
                Record::Voter(_) => self.promises.set_being_replaced(machine, true),
                Record::TruncationPoint(first) => {
                    self.copies.check_log_drop(machine, first.previous())
                }
                Record::Genesis { .. } | Record::Promised(_) | Record::Fenced => {}
            }
        }
        self.durability.record_appended(machine, records);
    }

    /// Handles a report that the machine's log is durable up to `position`.
    pub fn on_durable(&mut self, machine: Machine, position: LogPosition) {
        if self.are_off {
            return;
        }
        let newly_durable = self.durability.mark_durable(machine, position);
        self.dispatch_durable_records(machine, newly_durable);
    }

    /// Passes newly durable records to the checks.
    fn dispatch_durable_records(&mut self, machine: Machine, records: Vec<Record<Bytes>>) {
        for record in records {
            match record {
                Record::Promised(ballot) => {
                    self.promises.record_promise(machine, ballot, self.members.voter(machine));
                }
                Record::Accepted(vote) => {
                    let entry = entry_digest(&vote.entry);
                    self.promises.record_vote(machine, vote.slot, vote.ballot, entry);
                    if let Some(voter) = self.members.voter(machine)
                        && !self.promises.is_below_lost_promise(machine, vote.ballot)
                    {
                        let governing = self.members.governing(vote.slot);
                        self.chosen.count_vote(voter, (vote.slot, vote.ballot), entry, governing);
                    }
                    self.agreement.record_durable(machine, vote.slot, &vote.entry);
                }
                Record::Learned { slot, entry } => {
                    self.agreement.record_durable(machine, slot, &entry);
                }
                Record::Chosen(up_to) => {
                    self.promises.record_durably_chosen(machine, up_to);
                    self.copies.record_durably_chosen(machine, up_to);
                    self.agreement.record_durably_chosen(machine, up_to);
                }
                Record::Installed(point) => {
                    self.promises.record_durably_chosen(machine, point.slot);
                    self.agreement.record_durably_chosen(machine, point.slot);
                }
                Record::Genesis { generation, .. } => {
                    self.members.record_generation(machine, generation)
                }
                Record::Voter(generation) => {
                    self.promises.on_new_generation(machine);
                    self.members.record_generation(machine, Some(generation));
                }
                Record::TruncationPoint(_) | Record::Fenced => {}
            }
        }
    }

    /// Checks a message that a process sends.
    pub fn on_message_sent(&mut self, machine: Machine, message: &Message<Bytes>) {
        match message {
            _ if self.are_off => {}
            Message::Pledge(pledge) => self.promises.check_sent_pledge(machine, pledge),
            Message::Statement(Statement::Accept { ballot, first, entries, .. }) => {
                let mut slot = *first;
                for entry in entries {
                    let digest = entry_digest(entry);
                    self.ballots.check_proposal(*ballot, slot, digest);
                    self.chosen.check_proposal(slot, *ballot, digest);
                    self.time.record_proposal(slot, digest);
                    if let Payload::Configuration(configuration) = &entry.payload {
                        self.members.check_proposal(machine, configuration);
                    }
                    slot = slot.next();
                }
            }
            Message::Statement(Statement::Prepare { ballot, first, .. }) => {
                self.promises.record_prepare(*ballot, *first);
            }
            Message::Statement(_) => {}
        }
    }

    /// Checks a protocol event that a process reported. `process_id` counts the machine's process
    /// starts.
    pub fn on_protocol_event(&mut self, machine: Machine, process_id: u64, note: &Note) {
        match note {
            Note::Campaigning(ballot) => {
                self.ballots.check_issued(*ballot, machine, process_id);
                self.elections.record_campaign();
            }
            Note::Leading(ballot) => {
                self.ballots.check_leader(*ballot, machine, process_id);
                let next = self.agreement.chosen_up_to(machine).next();
                self.promises.check_leader(machine, *ballot, self.members.governing(next));
            }
            _ => {}
        }
    }

    /// Runs the final checks on the store of every learner: no request was applied twice, and the
    /// responses are linearizable. If `requires_all_writes` is set, each store must also contain
    /// every acknowledged write.
    pub fn run_final_checks<'a>(
        &mut self,
        views: impl Iterator<Item = &'a StoreView>,
        requires_all_writes: bool,
    ) {
        for view in views {
            if requires_all_writes {
                self.acknowledged.check_final_store(view);
            }
            self.sessions.check_final_store(view);
        }
        self.registers.check_histories();
        let coordination = &mut *self.coordination.borrow_mut();
        let expired = coordination.leases.check_lifetimes(&self.time.times, self.time.rate);
        coordination.count("leases that ran out", expired);
    }
}

/// Hashes an entry's timestamp and payload.
pub fn entry_digest(entry: &Entry<Bytes>) -> EntryDigest {
    match &entry.payload {
        Payload::Command(bytes) => digest(&(entry.stamp.0, bytes)),
        other => digest(&(entry.stamp.0, other)),
    }
}
