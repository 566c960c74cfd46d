//! The events of a node as they were released, and the functions that take them.

use super::store_call::{StoreAnswer, StoreCall};
use super::store_command::{Operation, Outcome};
use super::v0_4::event::{self as v0_4, adapt};
use super::wire_failure::{Code, Failure};
use super::wire_member_call::{MemberMessage, MembersChanged};
use crate::config::StoreLimit;
use crate::config::Timeouts;
use crate::config::autopilot::AutopilotSettings;
use crate::disk::snapshots::{Snapshot, SnapshotEvent};
use crate::disk::{Log, ReadBack};
use crate::node::driver::Driver;
use crate::node::runtime::handle::NodeHandle;
use crate::node::runtime::inbox::Inbox;
use crate::node::start::genesis::FoundingError;
use crate::node::state::caller::Caller;
use crate::node::state::events as new;
use crate::node::state::peers::Peers;
use crate::node::state::rebuild_error::RebuildError;
use crate::node::state::world::World;
use crate::paxos::ballot::NodeId;
use crate::paxos::members::change::MemberChange;
use crate::paxos::message::Message;
use crate::paxos::record::LogPosition;
use crate::paxos::rollback::HighestPledge;
use crate::wire::error;
use crate::wire::peer::snapshot_call::SnapshotMessage;
use crate::wire::peer::trace_call::TraceMessage;
use bytes::Bytes;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use v0_4::{Lookup, Read, Recall, Reply, RequestError, TakeSnapshot, Trace, Transfer};

/// A write that a client of this node wants.
pub struct Write {
    /// The client's name; scopes the request id.
    pub principal: String,
    /// What is asked.
    pub operation: Operation,
    /// A name under which a retry by hand finds the first outcome.
    pub request_id: Option<String>,
    /// On the node's clock.
    pub deadline: Duration,
    /// Told the outcome.
    pub reply: Reply<Outcome>,
}

/// Everything that can happen to a node.
pub enum Event {
    /// A peer, authenticated by its certificate, said something.
    Peer(NodeId, Message<Bytes>),
    /// A peer tells what it saw this node's acceptor pledge.
    RollbackCheck(NodeId, HighestPledge),
    /// The log is durable up to the position; the sync took so long.
    Persisted(LogPosition, Duration),
    /// The disk has no room, or has room again.
    DiskFull(bool),
    /// The log read entries for a peer that lags.
    ReadBack(ReadBack),
    /// This node's link to a peer stands.
    LinkUp(NodeId),
    /// This node's link to a peer broke; `refused` when the peer's host refused a new one at once,
    /// which is what a dead process looks like.
    LinkDown {
        /// The peer.
        peer: NodeId,
        /// Whether the redial was refused.
        refused: bool,
        /// In the transport's words.
        error: String,
    },
    /// A client writes.
    Write(Write),
    /// A client reads.
    Read(Read),
    /// A client of this node, which has no store, reads.
    Lookup(Lookup),
    /// That client has read enough under this token.
    Leave(u64),
    /// A node without a store asks this one.
    StoreCall(NodeId, StoreCall),
    /// A node with a store answers this one.
    StoreAnswer(NodeId, StoreAnswer),
    /// A client, or the stop of this node, wants another leader.
    Transfer(Transfer),
    /// A client wants other members.
    ChangeMembers(ChangeMembers),
    /// Another node says something about the members.
    Members(NodeId, MemberMessage),
    /// A client takes a snapshot of the store with it.
    TakeSnapshot(TakeSnapshot),
    /// A client reads what the recorder holds.
    Recall(Recall),
    /// A client asks how a slot was chosen.
    Trace(Trace),
    /// A member asks what this one recorded, or answers.
    TraceMessage(NodeId, TraceMessage),
    /// Another node says something about snapshots.
    SnapshotMessage(NodeId, SnapshotMessage),
    /// Something became of a snapshot on this node's disk.
    Snapshot(SnapshotEvent),
    /// The settings have these waits of the protocol now.
    Timeouts(Timeouts),
    /// The settings have this limit for the memory of the store now.
    StoreLimit(StoreLimit),
    /// The settings say this of the autopilot now.
    Autopilot(AutopilotSettings),
    /// One tick passed.
    Tick,
}

/// A change of the members that a client of this node wants.
pub struct ChangeMembers {
    /// Which.
    pub change: MemberChange,
    /// On the node's clock.
    pub deadline: Duration,
    /// Told the configuration that has it, or why it is not made.
    pub reply: Reply<Result<MembersChanged, Failure>>,
}

impl From<Event> for new::Event {
    fn from(event: Event) -> Self {
        v0_4::Event::from(event).into()
    }
}

impl From<Event> for v0_4::Event {
    fn from(event: Event) -> Self {
        match event {
            Event::Write(Write { principal, operation, request_id, deadline, reply }) => {
                let (caller, operation) = (Caller::named(&principal), operation.into());
                let reply: Reply<_> = Box::new(move |outcome| reply(outcome.map(Outcome::from)));
                let reply = adapt(reply);
                Self::Write(v0_4::Write(new::Write {
                    caller,
                    operation,
                    request_id,
                    deadline,
                    reply,
                }))
            }
            Event::Peer(first, second) => Self::Peer(first, second),
            Event::RollbackCheck(first, second) => Self::RollbackCheck(first, second),
            Event::Persisted(first, second) => Self::Persisted(first, second),
            Event::DiskFull(it) => Self::DiskFull(it),
            Event::ReadBack(it) => Self::ReadBack(it),
            Event::LinkUp(it) => Self::LinkUp(it),
            Event::Read(it) => Self::Read(it),
            Event::Lookup(it) => Self::Lookup(it),
            Event::Leave(it) => Self::Leave(it),
            Event::Transfer(it) => Self::Transfer(it),
            Event::ChangeMembers(ChangeMembers { change, deadline, reply }) => {
                let reply = Box::new(move |told: Result<Result<_, error::Failure>, _>| {
                    reply(told.map(|changed| changed.map_err(Failure::from)))
                });
                Self::ChangeMembers(v0_4::ChangeMembers { change, deadline, reply })
            }
            Event::Members(first, second) => Self::Members(first, second.into()),
            Event::TakeSnapshot(it) => Self::TakeSnapshot(it),
            Event::Recall(it) => Self::Recall(it),
            Event::Trace(it) => Self::Trace(it),
            Event::TraceMessage(first, second) => Self::TraceMessage(first, second),
            Event::SnapshotMessage(first, second) => Self::SnapshotMessage(first, second),
            Event::Snapshot(it) => Self::Snapshot(it),
            Event::Timeouts(it) => Self::Timeouts(it),
            Event::StoreLimit(it) => Self::StoreLimit(it),
            Event::Autopilot(it) => Self::Autopilot(it),
            Event::LinkDown { peer, refused, error } => Self::LinkDown { peer, refused, error },
            Event::StoreCall(from, call) => Self::StoreCall(from, call.into()),
            Event::StoreAnswer(from, answer) => Self::StoreAnswer(from, answer.into()),
            Event::Tick => Self::Tick,
        }
    }
}

impl Event {
    /// A request that is newer than this type is refused.
    fn of(event: new::Event) -> Option<Event> {
        Some(match event {
            new::Event::Write(write) => Self::Write(Write::of(write)?),
            new::Event::View(reply) => {
                let reply: Reply<_> = adapt(reply);
                let view = |taken: Option<Snapshot>| Some(Arc::new(taken?.store?));
                let reply: Reply<_> = Box::new(move |taken| reply(taken.map(view)));
                Self::TakeSnapshot(TakeSnapshot { reply })
            }
            new::Event::Ask(_)
            | new::Event::FindSlot(..)
            | new::Event::HistoryLimit(_)
            | new::Event::HistoryKeep(_)
            | new::Event::TenantLimits(_)
            | new::Event::Condition(..)
            | new::Event::Sites(..)
            | new::Event::Leader(_)
            | new::Event::Resume => {
                event.refuse(newer_than_adapter);
                return None;
            }
            new::Event::Peer(first, second) => Self::Peer(first, second),
            new::Event::RollbackCheck(first, second) => Self::RollbackCheck(first, second),
            new::Event::Persisted(first, second) => Self::Persisted(first, second),
            new::Event::DiskFull(it) => Self::DiskFull(it),
            new::Event::ReadBack(it) => Self::ReadBack(it),
            new::Event::LinkUp(it) => Self::LinkUp(it),
            new::Event::Read(it) => Self::Read(it.into()),
            new::Event::Lookup(it) => Self::Lookup(it.into()),
            new::Event::Leave(it) => Self::Leave(it),
            new::Event::Transfer(it) => Self::Transfer(it.into()),
            new::Event::ChangeMembers(asked) => {
                let v0_4::ChangeMembers { change, deadline, reply } = asked.into();
                let reply = Box::new(move |told: Result<Result<_, Failure>, _>| {
                    reply(told.map(|changed| changed.map_err(|it| it.current())))
                });
                Self::ChangeMembers(ChangeMembers { change, deadline, reply })
            }
            new::Event::Members(first, second) => Self::Members(first, second.into()),
            new::Event::TakeSnapshot(it) => Self::TakeSnapshot(it.into()),
            new::Event::Recall(it) => Self::Recall(it.into()),
            new::Event::Trace(it) => Self::Trace(it.into()),
            new::Event::TraceMessage(first, second) => Self::TraceMessage(first, second),
            new::Event::SnapshotMessage(first, second) => Self::SnapshotMessage(first, second),
            new::Event::Snapshot(it) => Self::Snapshot(it),
            new::Event::Timeouts(it) => Self::Timeouts(it),
            new::Event::StoreLimit(it) => Self::StoreLimit(it),
            new::Event::Autopilot(it) => Self::Autopilot(it),
            new::Event::LinkDown { peer, refused, error } => {
                Self::LinkDown { peer, refused, error }
            }
            new::Event::StoreCall(from, call) => Self::StoreCall(from, call.into()),
            new::Event::StoreAnswer(from, answer) => Self::StoreAnswer(from, answer.into()),
            new::Event::Tick => Self::Tick,
        })
    }
}

/// For a request that no released type holds.
pub(super) fn newer_than_adapter() -> new::RequestError {
    let why = "this node does not know the request; nothing was applied";
    new::RequestError::Internal(why.to_owned())
}

impl Write {
    fn of(write: new::Write) -> Option<Write> {
        let new::Write { caller, operation, request_id, deadline, reply } = write;
        let request = operation.request().cloned();
        let Some(operation) = Operation::of(operation) else {
            reply(Err(newer_than_adapter()));
            return None;
        };
        let reply: Reply<_> = adapt(reply);
        let read = move |outcome: Outcome| outcome.read(request.as_ref());
        let reply: Reply<_> = Box::new(move |outcome| reply(outcome.map(read)));
        Some(Write { principal: caller.user().to_string(), operation, request_id, deadline, reply })
    }
}

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Takes in one event. Its consequences leave with [`Driver::finish`] at the latest.
    pub fn handle(&mut self, event: Event) {
        self.take_in(event.into());
    }
}

impl Inbox {
    /// From the node's own disk or clock, or about something that the node itself began.
    pub fn push_own(&self, event: Event) {
        self.push_news(event.into());
    }

    /// From a peer. Answers whether there was room.
    pub fn push_peer(&self, event: Event) -> bool {
        self.push_message(event.into())
    }

    /// From a client. Hands the event back if there is no room.
    pub fn push_client(&self, event: Event) -> Result<(), Event> {
        self.offer_request(event)
    }

    /// Everything that waits, the node's own first. Answers false once the inbox is closed.
    pub fn take(&self, batch: &mut Vec<Event>) -> bool {
        let mut events = Vec::new();
        let is_open = self.take_batch(&mut events);
        batch.extend(events.into_iter().filter_map(Event::of));
        is_open
    }
}

impl NodeHandle {
    /// Changes the members; answers the configuration that has the change, or why it is not made.
    pub async fn change_members(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<Result<MembersChanged, Failure>, RequestError> {
        Ok(self.request_change(change, deadline).await?.map_err(Failure::from))
    }

    /// Replicates a write; resolves once it is applied on this node.
    ///
    /// # Errors
    /// Says whether the write may have been applied.
    pub async fn write(
        &self,
        principal: &str,
        operation: Operation,
        request_id: Option<String>,
        deadline: Instant,
    ) -> Result<Outcome, RequestError> {
        Ok(self.replicate(principal, operation.into(), request_id, deadline).await?.into())
    }
}

impl FoundingError {
    /// The exit code of the node's process. `Code::BadSettings` is final and needs an operator;
    /// after any other code the process is restarted.
    pub fn code(&self) -> Code {
        self.failure_code().into()
    }
}

impl RebuildError {
    /// How the node's process ends: after `Code::Corrupt` and `Code::BadSettings` it is not
    /// started again without a person.
    pub fn code(&self) -> Code {
        self.failure_code().into()
    }
}
