//! Checks that each process follows the protocol's rules in every step, by comparing its input with
//! its output. The checks trust the process's own view of the membership, quorums and timeouts.
//!
//! Breaking one of these rules may harm a client only after a rare coincidence, or under a load
//! that would take too long to simulate. These checks catch the first violation instead. Where they
//! cannot observe enough, they are more lenient than the rules.
//!
//! The rules are specific to this project, and are documented in `src/core/paxos` and
//! `src/server/node`.

mod campaigns;
mod proposals;
mod reads;
mod stores;
mod traffic;

use super::{Checks, Machine, violated};
use crate::world::node::SimDriver;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::effects::Note;
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::replica::{Replica, Status};
use paxos_ssh_core::paxos::rollback::HighestPledge;
use paxos_ssh_server::disk::snapshots::SnapshotEvent;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::formats::peer::snapshot_call::SnapshotMessage;
use paxos_ssh_server::node::state::events::Event;
use std::collections::BTreeMap;
use std::time::Duration;

/// An input to a process, reduced to the details that the checks need.
pub enum Input {
    /// A protocol message that needs no durable record, unlike a promise or a vote.
    Statement(NodeId, Statement<Bytes>),
    /// A promise, a vote, or a message with log entries. Only the sender matters.
    OtherPeerMessage(NodeId),
    Snapshots(NodeId, SnapshotMessage),
    SnapshotTaken(Slot),
    /// A peer's report of the highest promise and vote that it has seen from this node.
    RollbackCheck(NodeId, HighestPledge),
    Link {
        peer: NodeId,
        is_up: bool,
    },
    Read {
        deadline: Duration,
    },
    Tick,
    EndOfIteration,
    Other,
}

impl Input {
    pub fn of(event: &Event) -> Input {
        match event {
            Event::Peer(from, Message::Statement(statement))
                if !matches!(statement, Statement::Accept { .. } | Statement::Fetched { .. }) =>
            {
                Input::Statement(*from, statement.clone())
            }
            Event::Peer(from, _) => Input::OtherPeerMessage(*from),
            Event::SnapshotMessage(from, message) => Input::Snapshots(*from, message.clone()),
            Event::Snapshot(SnapshotEvent::Taken { slot, .. }) => Input::SnapshotTaken(*slot),
            Event::RollbackCheck(from, pledge) => Input::RollbackCheck(*from, *pledge),
            Event::LinkUp(peer) => Input::Link { peer: *peer, is_up: true },
            Event::LinkDown { peer, .. } => Input::Link { peer: *peer, is_up: false },
            Event::Read(read) => Input::Read { deadline: read.deadline },
            Event::Tick => Input::Tick,
            _ => Input::Other,
        }
    }
}

/// The input and the outputs of one step of a process.
#[derive(Clone, Copy)]
pub struct Observed<'a> {
    pub id: NodeId,
    pub driver: &'a SimDriver,
    pub input: &'a Input,
    /// The protocol events that the process reported, such as becoming the leader.
    pub notes: &'a [Note],
    pub records: &'a [Record<Bytes>],
    pub sent: &'a [(Vec<NodeId>, PeerMessage)],
    /// Whether no disk and no store of the cluster was damaged.
    pub is_intact: bool,
    /// Whether the node can observe partly transferred messages on its connections (lanes).
    pub has_lanes: bool,
    /// The limit on the units of work in one event loop iteration.
    pub turn_work_max: Option<u64>,
}

/// The state of a process between two steps.
#[derive(Clone, Copy)]
struct State {
    status: Status,
    applied: Slot,
    /// Whether the process knows of a chosen configuration that has not taken effect yet.
    has_pending_configuration: bool,
}

/// A step, with the context that the checks need.
struct Step<'a> {
    observed: Observed<'a>,
    replica: &'a Replica<Bytes>,
    before: State,
    after: State,
    /// The number of clock ticks that the process has handled.
    ticks: u64,
    checks: &'a Checks,
}

impl Step<'_> {
    /// Returns the statements sent in this step, each with its recipients.
    fn statements(&self) -> impl Iterator<Item = (&[NodeId], &Statement<Bytes>)> {
        self.observed.sent.iter().filter_map(|(to, message)| match message {
            PeerMessage::Paxos(Message::Statement(statement)) => Some((&to[..], statement)),
            _ => None,
        })
    }

    /// Returns whether the process is the leader, with the same ballot, before and after the step.
    fn stays_leader(&self) -> bool {
        self.before.status.leading.is_some()
            && self.before.status.leading == self.after.status.leading
    }

    /// Fails the simulation. `message` continues a sentence that starts with the node's id.
    fn fail(&self, message: &str) -> ! {
        violated("conduct", &format!("{} {message}", self.observed.id))
    }
}

/// The state that these checks keep for one process.
#[derive(Default)]
struct Process {
    state: Option<State>,
    ticks: u64,
    campaigns: campaigns::Campaigns,
    proposals: proposals::Proposals,
    reads: reads::Reads,
    stores: stores::Stores,
    traffic: traffic::Traffic,
}

/// The state that these checks keep for all processes.
#[derive(Default)]
pub struct Conduct {
    processes: BTreeMap<Machine, Process>,
    min_read_indexes: reads::MinReadIndexes,
}

impl Conduct {
    pub fn on_start(&mut self, machine: Machine) {
        self.processes.remove(&machine);
    }

    /// Checks one step. Must be called before the step is reported to `checks`.
    pub fn check_step(&mut self, machine: Machine, observed: Observed<'_>, checks: &Checks) {
        // These rules do not apply to a process without Paxos state.
        let Some(replica) = observed.driver.replica() else { return };
        let has_pending_configuration =
            replica.governing().number != replica.configurations().newest().number;
        let after = State {
            status: replica.status(),
            applied: observed.driver.applied(),
            has_pending_configuration,
        };
        let process = self.processes.entry(machine).or_default();
        process.ticks += u64::from(matches!(observed.input, Input::Tick));
        let before = process.state.replace(after).unwrap_or(after);
        let step = &Step { observed, replica, before, after, ticks: process.ticks, checks };
        process.campaigns.check(step, process.proposals.first_noop());
        process.proposals.check(step);
        process.reads.check(step, &mut self.min_read_indexes);
        process.stores.check(step);
        process.traffic.check(step);
    }
}
