//! Checks that each process follows the protocol's rules in every step, by comparing its input with
//! its output. The checks trust the process's own view of the membership, quorums and timeouts.
//!
//! Breaking one of these rules may harm a client only after a rare coincidence, or under a load
//! that would take too long to simulate. These checks catch the first violation instead. Where they
//! cannot observe enough, they are more lenient than the rules.
//!
//! The rules are specific to this project, and are documented in `src/protocol/paxos` and
//! `src/server/node`.

mod campaigns;
mod proposals;
mod reads;
mod stores;
mod traffic;

use super::{Checks, Machine, violated};
use crate::world::node::SimDriver;
use bytes::Bytes;
use paxos_ssh::disk::snapshots::SnapshotEvent;
use paxos_ssh::internal::node::Event;
use paxos_ssh::internal::wire::PeerMessage;
use paxos_ssh::paxos::ballot::{NodeId, Slot};
use paxos_ssh::paxos::effects::Note;
use paxos_ssh::paxos::message::{Message, Statement};
use paxos_ssh::paxos::record::Record;
use paxos_ssh::paxos::replica::{Replica, Status};
use paxos_ssh::paxos::rollback::HighestPledge;
use paxos_ssh::wire::peer::snapshot_call::SnapshotMessage;
use std::collections::BTreeMap;
use std::time::Duration;

/// An input to a process, reduced to the details that the checks need.
pub enum Input {
    Statement(NodeId, Statement<Bytes>),
    /// A promise, a vote, or a message with log entries. Only the sender matters.
    Heard(NodeId),
    Snapshots(NodeId, SnapshotMessage),
    SnapshotTaken(Slot),
    RollbackCheck(NodeId, HighestPledge),
    Link {
        peer: NodeId,
        is_up: bool,
    },
    Read {
        deadline: Duration,
    },
    Tick,
    EndOfTurn,
    Other,
}

impl Input {
    pub fn of(event: &Event) -> Input {
        match event {
            Event::Peer(from, Message::Statement(said))
                if !matches!(said, Statement::Accept { .. } | Statement::Fetched { .. }) =>
            {
                Input::Statement(*from, said.clone())
            }
            Event::Peer(from, _) => Input::Heard(*from),
            Event::SnapshotMessage(from, message) => Input::Snapshots(*from, message.clone()),
            Event::Snapshot(SnapshotEvent::Taken { slot, .. }) => Input::SnapshotTaken(*slot),
            Event::RollbackCheck(from, seen) => Input::RollbackCheck(*from, *seen),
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
    pub notes: &'a [Note],
    pub records: &'a [Record<Bytes>],
    pub sent: &'a [(Vec<NodeId>, PeerMessage)],
    /// Whether no disk and no store of the cluster was damaged.
    pub is_intact: bool,
    /// Whether the node can observe byte-level progress on its connections.
    pub has_lanes: bool,
    pub turn_work_max: Option<u64>,
}

/// The state of a process between two steps.
#[derive(Clone, Copy)]
struct State {
    status: Status,
    applied: Slot,
    /// Whether the process knows of a chosen configuration that has not taken effect yet.
    awaits_members: bool,
}

/// A step, with the context that the checks need.
struct Step<'a> {
    seen: Observed<'a>,
    replica: &'a Replica<Bytes>,
    before: State,
    after: State,
    /// The number of clock ticks that the process has handled.
    ticks: u64,
    checks: &'a Checks,
}

impl Step<'_> {
    fn statements(&self) -> impl Iterator<Item = (&[NodeId], &Statement<Bytes>)> {
        self.seen.sent.iter().filter_map(|(to, message)| match message {
            PeerMessage::Paxos(Message::Statement(said)) => Some((&to[..], said)),
            _ => None,
        })
    }

    /// Returns whether the process is the leader, with the same ballot, before and after the step.
    fn leads_on(&self) -> bool {
        self.before.status.leading.is_some()
            && self.before.status.leading == self.after.status.leading
    }

    fn breaks(&self, what: &str) -> ! {
        violated("conduct", &format!("{} {what}", self.seen.id))
    }
}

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
    floors: reads::Floors,
}

impl Conduct {
    pub fn started(&mut self, machine: Machine) {
        self.processes.remove(&machine);
    }

    /// Checks one step. Must be called before the step is reported to `checks`.
    pub fn judge(&mut self, machine: Machine, seen: Observed<'_>, checks: &Checks) {
        let Some(replica) = seen.driver.replica() else { return };
        let awaits_members = replica.governing().number != replica.configurations().newest().number;
        let after =
            State { status: replica.status(), applied: seen.driver.applied(), awaits_members };
        let process = self.processes.entry(machine).or_default();
        process.ticks += u64::from(matches!(seen.input, Input::Tick));
        let before = process.state.replace(after).unwrap_or(after);
        let step = &Step { seen, replica, before, after, ticks: process.ticks, checks };
        process.campaigns.judge(step, process.proposals.first_noop());
        process.proposals.judge(step);
        process.reads.judge(step, &mut self.floors);
        process.stores.judge(step);
        process.traffic.judge(step);
    }
}
