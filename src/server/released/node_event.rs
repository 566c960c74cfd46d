//! Backward-compatible versions of the events that a node's event loop handles, and of the
//! functions that accept them.
//!
//! Only learners hold a copy of the key-value store. Other nodes forward reads to a learner.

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

/// A write request from a client of this node.
pub struct Write {
    /// The client's name. Request ids only need to be unique among writes with the same
    /// `principal`.
    pub principal: String,
    /// The operation to apply.
    pub operation: Operation,
    /// An idempotency key. A manual retry with the same id returns the original outcome.
    pub request_id: Option<String>,
    /// The deadline, measured on the node's clock.
    pub deadline: Duration,
    /// Receives the outcome.
    pub reply: Reply<Outcome>,
}

/// An input to a node's event loop.
pub enum Event {
    /// A Paxos message arrived from a peer that was authenticated by its certificate.
    Peer(NodeId, Message<Bytes>),
    /// A peer reported the highest promise or vote that it has received from this node. If that
    /// promise or vote is missing from this node's log, the disk was rolled back to an older state.
    RollbackCheck(NodeId, HighestPledge),
    /// The log is durable up to the given position. The duration is the time that the sync took.
    Persisted(LogPosition, Duration),
    /// The disk became full (`true`) or has free space again (`false`).
    DiskFull(bool),
    /// Log entries were read from disk for a lagging peer.
    ReadBack(ReadBack),
    /// The connection to a peer was established.
    LinkUp(NodeId),
    /// The connection to a peer was lost.
    LinkDown {
        /// The peer.
        peer: NodeId,
        /// Whether the peer's host immediately refused a new connection, which suggests that the
        /// peer's process has died.
        refused: bool,
        /// The transport's error message.
        error: String,
    },
    /// A client requested a write.
    Write(Write),
    /// A client requested a linearizable read.
    Read(Read),
    /// A client requested a read that this node must forward to a learner.
    Lookup(Lookup),
    /// A client has finished a paginated read that was forwarded to a learner. The learner kept a
    /// view of its store for that read, and can now release it. The number identifies the read.
    Leave(u64),
    /// A node that stores no data sent a request to this learner.
    StoreCall(NodeId, StoreCall),
    /// A learner responded to this node's request.
    StoreAnswer(NodeId, StoreAnswer),
    /// A leadership transfer was requested, either by a client or because this node is shutting
    /// down.
    Transfer(Transfer),
    /// A client requested a membership change.
    ChangeMembers(ChangeMembers),
    /// A peer sent a membership message.
    Members(NodeId, MemberMessage),
    /// A client requested a snapshot of the store.
    TakeSnapshot(TakeSnapshot),
    /// A client requested the protocol events that this node has recorded.
    Recall(Recall),
    /// A client requested a trace of how a slot was chosen.
    Trace(Trace),
    /// A peer sent a trace request or response.
    TraceMessage(NodeId, TraceMessage),
    /// A peer sent a snapshot transfer message.
    SnapshotMessage(NodeId, SnapshotMessage),
    /// A snapshot operation on this node's disk produced a result.
    Snapshot(SnapshotEvent),
    /// The configured protocol timeouts were updated.
    Timeouts(Timeouts),
    /// The configured memory limit for the store was updated.
    StoreLimit(StoreLimit),
    /// The settings of the autopilot, which replaces dead acceptors, were updated.
    Autopilot(AutopilotSettings),
    /// The periodic timer fired.
    Tick,
}

/// A membership change request from a client of this node.
pub struct ChangeMembers {
    /// The requested change.
    pub change: MemberChange,
    /// The deadline, measured on the node's clock.
    pub deadline: Duration,
    /// Receives the new configuration, or the reason why the change was rejected.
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
                    sent_after: None,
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
                let reply = Box::new(move |result: Result<Result<_, error::Failure>, _>| {
                    reply(result.map(|changed| changed.map_err(Failure::from)))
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
    /// Converts the event type that the node uses today to this backward-compatible type. Returns
    /// `None` if the event has no equivalent here. If such an event is a request, its client
    /// receives an error.
    fn of(event: new::Event) -> Option<Event> {
        Some(match event {
            new::Event::Write(write) => Self::Write(Write::of(write)?),
            new::Event::View(reply) => {
                let reply: Reply<_> = adapt(reply);
                let view = |taken: Option<Snapshot>| Some(Arc::new(taken?.store?));
                let reply: Reply<_> = Box::new(move |taken| reply(taken.map(view)));
                Self::TakeSnapshot(TakeSnapshot { reply })
            }
            new::Event::Request(_)
            | new::Event::FindSlot(..)
            | new::Event::HistoryLimit(_)
            | new::Event::HistoryKeep(_)
            | new::Event::TenantLimits(_)
            | new::Event::Condition(..)
            | new::Event::LinkTest(..)
            | new::Event::History(..)
            | new::Event::AcceptLog(_)
            | new::Event::Sites(..)
            | new::Event::Leader(_)
            | new::Event::ProbeSlowAfter(_)
            | new::Event::HealthRequested
            | new::Event::Resume => {
                event.refuse(unsupported_request);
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
            new::Event::ChangeMembers(it) => {
                let v0_4::ChangeMembers { change, deadline, reply } = it.into();
                let reply = Box::new(move |result: Result<Result<_, Failure>, _>| {
                    reply(result.map(|changed| changed.map_err(|it| it.current())))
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
            new::Event::StoreResponse(from, answer) => Self::StoreAnswer(from, answer.into()),
            new::Event::Tick => Self::Tick,
        })
    }
}

/// Returns the error for a request that the released types cannot represent.
pub(super) fn unsupported_request() -> new::RequestError {
    let why = "this node does not support the request; nothing was applied";
    new::RequestError::Internal(why.to_owned())
}

impl Write {
    fn of(write: new::Write) -> Option<Write> {
        let new::Write { caller, operation, request_id, deadline, reply, .. } = write;
        let request = operation.request().cloned();
        let Some(operation) = Operation::of(operation) else {
            reply(Err(unsupported_request()));
            return None;
        };
        let reply: Reply<_> = adapt(reply);
        let read = move |outcome: Outcome| outcome.read(request.as_ref());
        let reply: Reply<_> = Box::new(move |outcome| reply(outcome.map(read)));
        Some(Write { principal: caller.user().to_string(), operation, request_id, deadline, reply })
    }
}

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Handles one event. The resulting I/O may be deferred until [`Driver::finish`].
    pub fn handle(&mut self, event: Event) {
        self.take_in(event.into());
    }
}

impl Inbox {
    /// Queues an internal event, which comes from the node's disk, its clock, or an operation that
    /// the node started.
    pub fn push_own(&self, event: Event) {
        self.push_news(event.into());
    }

    /// Queues an event from a peer. Returns false if the queue is full.
    pub fn push_peer(&self, event: Event) -> bool {
        self.push_message(event.into())
    }

    /// Queues a client request. Returns the event as an error if the queue is full.
    pub fn push_client(&self, event: Event) -> Result<(), Event> {
        self.offer_request(event)
    }

    /// Moves all queued events to `batch`, internal events first. Returns false once the inbox is
    /// closed.
    pub fn take(&self, batch: &mut Vec<Event>) -> bool {
        let mut events = Vec::new();
        let is_open = self.take_batch(&mut events);
        batch.extend(events.into_iter().filter_map(Event::of));
        is_open
    }
}

impl NodeHandle {
    /// Changes the cluster membership. Returns the new configuration, or the reason why the change
    /// was rejected.
    pub async fn change_members(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<Result<MembersChanged, Failure>, RequestError> {
        Ok(self.request_change(change, deadline).await?.map_err(Failure::from))
    }

    /// Replicates a write and waits until this node has applied it.
    ///
    /// # Errors
    /// The error indicates whether the write may have been applied.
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
    /// Returns the exit code for the node's process. After `Code::Corrupt` or `Code::BadSettings`,
    /// an operator must intervene. After any other code, the process is restarted automatically.
    pub fn code(&self) -> Code {
        self.failure_code().into()
    }
}

impl RebuildError {
    /// Returns the exit code for the node's process. After `Code::Corrupt` or `Code::BadSettings`
    /// the process is not restarted automatically.
    pub fn code(&self) -> Code {
        self.failure_code().into()
    }
}
