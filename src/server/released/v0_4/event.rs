//! The version 0.4 API of `node::state::event`, which defines the inputs to a node's event loop. In
//! this version, `RequestError::NoSpace` combines its message and hint in one string.
//!
//! Only learners hold a copy of the key-value store. Other nodes forward reads to a learner.

use super::body::PeerMessage;
use super::report::Report;
use crate::config::StoreLimit;
use crate::config::Timeouts;
use crate::config::autopilot::AutopilotSettings;
use crate::config::leader::LeaderSettings;
use crate::config::tenants::TenantLimits;
use crate::disk::snapshots::{Snapshot, SnapshotEvent};
use crate::disk::{Log, ReadBack};
use crate::node::driver::Driver;
use crate::node::observe::recorder::Recalled;
use crate::node::observe::trace::Traced;
use crate::node::state::applied::StoreView;
use crate::node::state::caller::Caller;
use crate::node::state::events as new;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::members::change::MemberChange;
use crate::paxos::message::Message;
use crate::paxos::record::LogPosition;
use crate::paxos::rollback::HighestPledge;
use crate::store::outcome::Outcome;
use crate::store::request::{Request, Response};
use crate::wire::error::Failure;
use crate::wire::peer::condition::Condition;
use crate::wire::peer::member_call::{MemberMessage, MembersChanged};
use crate::wire::peer::sites::SiteMessage;
use crate::wire::peer::snapshot_call::SnapshotMessage;
use crate::wire::peer::store_call::{Found, Query, StoreAnswer, StoreCall};
use crate::wire::peer::trace_call::TraceMessage;
use bytes::Bytes;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// A callback that is called exactly once with the result of a request. It runs on the node's event
/// loop thread, so it must not block.
pub type Reply<T> = Box<dyn FnOnce(Result<T, RequestError>) + Send>;

/// The reason why a request failed. Each message describes the operation, the cause and a suggested
/// fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestError {
    /// No leader accepted the request in time. The request was not applied.
    NoQuorum(String),
    /// The request timed out while in flight. It may have been applied.
    UnknownOutcome(String),
    /// The node is overloaded. The request was not applied.
    Busy(String),
    /// There is no space for the data that the request adds. The request was not applied.
    NoSpace(String),
    /// An internal error occurred. The request may have been applied.
    Internal(String),
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RequestError::NoQuorum(text)
            | RequestError::UnknownOutcome(text)
            | RequestError::Busy(text)
            | RequestError::NoSpace(text)
            | RequestError::Internal(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for RequestError {}

/// A write request from a client of this node.
pub struct Write(pub(crate) new::Write);

/// The response to a request, or the outcome with which the store rejected it.
pub type Answered = Result<Response, Outcome>;

/// A request of any type from a client of this node.
pub struct Asked {
    /// The client.
    pub caller: Caller,
    /// The request.
    pub request: Request,
    /// An idempotency key. A manual retry with the same id returns the original outcome.
    pub request_id: Option<String>,
    /// The deadline, measured on the node's clock.
    pub deadline: Duration,
    /// Receives the response. May be called from another thread.
    pub reply: Reply<Answered>,
}

/// A linearizable read request from a client of this node.
pub struct Read {
    /// The deadline, measured on the node's clock.
    pub deadline: Duration,
    /// Called once the node's store includes every write that was acknowledged before the read
    /// arrived.
    pub reply: Reply<()>,
}

/// A read that this node must forward to a learner.
pub struct Lookup {
    /// Groups lookups that must read the same state of the store, such as the pages of one list.
    /// The learner keeps an immutable view of its store for each token. This node does not reuse a
    /// token until it restarts.
    pub token: u64,
    /// Whether the view must include every previously acknowledged write.
    pub linearizable: bool,
    /// The number of completed lookups with this token.
    pub page: u64,
    /// The key or keys to read.
    pub query: Query,
    /// The deadline, measured on the node's clock.
    pub deadline: Duration,
    /// Receives the records that were read.
    pub reply: Reply<Found>,
}

/// A request to transfer leadership.
pub struct Transfer {
    /// The node that should become leader, or `None` to pick the best candidate.
    pub to: Option<NodeId>,
    /// The deadline, measured on the node's clock.
    pub deadline: Duration,
    /// Receives the id of the resulting leader.
    pub reply: Reply<NodeId>,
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

/// A client's request to download a snapshot of the store.
pub struct TakeSnapshot {
    /// Receives the snapshot, or `None` if this node stores no data.
    pub reply: Reply<Option<Snapshot>>,
}

/// A client's request for the protocol events that this node has recorded.
pub struct Recall {
    /// The number of the first event to return. If that event has been discarded, the result starts
    /// at the oldest retained event.
    pub since: u64,
    /// Receives a bounded batch of events.
    pub reply: Reply<Recalled>,
}

/// A client's request for a trace of how a slot was chosen.
pub struct Trace {
    /// The slot to trace.
    pub slot: Slot,
    /// The deadline, measured on the node's clock.
    pub deadline: Duration,
    /// Receives the events that the members recorded for the slot.
    pub reply: Reply<Traced>,
}

/// An input to a node's event loop.
#[non_exhaustive]
pub enum Event {
    /// A Paxos message arrived from a peer that was authenticated by its certificate.
    Peer(NodeId, Message<Bytes>),
    /// A peer reported the highest promise or vote that it has seen from this node. This lets the
    /// node detect that its disk was rolled back.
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
    /// A client sent a request that none of the more specific variants covers.
    Ask(Asked),
    /// Another thread requests a read-only view of the store, because no cached view is available.
    /// The reply is `None` if this node stores no data.
    View(Reply<Option<Arc<StoreView>>>),
    /// A client requested a linearizable read.
    Read(Read),
    /// A client requested a read that this node must forward to a learner.
    Lookup(Lookup),
    /// A client has finished the lookups with this token (see `Lookup::token`). The learner can now
    /// release the view of the store that it kept for them.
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
    /// A peer reported its own health problems.
    Condition(NodeId, Condition),
    /// A peer sent a message about the network latencies between nodes.
    Sites(NodeId, SiteMessage),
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
    /// The configured memory limit for the change history was updated.
    HistoryLimit(u64),
    /// The configured retention period for the change history was updated.
    HistoryKeep(Duration),
    /// The configured quotas and rate limits were updated.
    TenantLimits(TenantLimits),
    /// The settings of the autopilot, which replaces dead acceptors, were updated.
    Autopilot(AutopilotSettings),
    /// The leader placement settings were updated.
    Leader(LeaderSettings),
    /// Background work on another thread has finished.
    Resume,
    /// The periodic timer fired.
    Tick,
}

impl Event {
    /// Converts a peer's message to an event.
    pub fn message(from: NodeId, message: PeerMessage) -> Event {
        match message {
            PeerMessage::Paxos(message) => Event::Peer(from, message),
            PeerMessage::RollbackCheck(seen) => Event::RollbackCheck(from, seen),
            PeerMessage::Call(call) => Event::StoreCall(from, call),
            PeerMessage::Answer(answer) => Event::StoreAnswer(from, answer),
            PeerMessage::Trace(message) => Event::TraceMessage(from, message),
            PeerMessage::Snapshot(message) => Event::SnapshotMessage(from, message),
            PeerMessage::Members(message) => Event::Members(from, message),
        }
    }

    /// Converts a peer's report to an event. Returns `None` for `Padding`, which only tests the
    /// connection.
    #[deny(clippy::wildcard_enum_match_arm, reason = "a new variant needs its own arm")]
    pub fn report(from: NodeId, report: Report) -> Option<Event> {
        match report {
            Report::Condition(condition) => Some(Event::Condition(from, condition)),
            Report::Sites(message) => Some(Event::Sites(from, message)),
            Report::Padding(_) => None,
            _ => None,
        }
    }
}

impl From<RequestError> for new::RequestError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::NoQuorum(text) => Self::NoQuorum(text),
            RequestError::UnknownOutcome(text) => Self::UnknownOutcome(text),
            RequestError::Busy(text) => Self::Busy(text),
            RequestError::Internal(text) => Self::Internal(text),
            RequestError::NoSpace(text) => Self::parse_no_space(&text),
        }
    }
}

impl From<new::RequestError> for RequestError {
    fn from(error: new::RequestError) -> Self {
        match error {
            new::RequestError::NoQuorum(text) => Self::NoQuorum(text),
            new::RequestError::UnknownOutcome(text) => Self::UnknownOutcome(text),
            new::RequestError::Busy(text) => Self::Busy(text),
            new::RequestError::RateLimited => Self::Busy(error.to_string()),
            new::RequestError::Behind => Self::NoQuorum(error.to_string()),
            new::RequestError::Internal(text) => Self::Internal(text),
            new::RequestError::NoSpace { .. } => Self::NoSpace(error.to_string()),
        }
    }
}

/// Wraps a reply callback to convert between the released and current `RequestError` types.
pub(crate) fn adapt<T, E, F: From<E>>(
    reply: impl FnOnce(Result<T, F>) + Send + 'static,
) -> Box<dyn FnOnce(Result<T, E>) + Send> {
    Box::new(move |result| reply(result.map_err(F::from)))
}

/// Implements `From` in both directions between the released and the current version of each
/// request type. The two versions differ only in the error type of their `reply`.
macro_rules! convert_requests {
    ($($name:ident { $($field:ident)* $(+ $added:ident)* })*) => {$(
        impl From<$name> for new::$name {
            fn from(it: $name) -> Self {
                Self { $($field: it.$field,)* $($added: None,)* reply: adapt(it.reply) }
            }
        }

        impl From<new::$name> for $name {
            fn from(it: new::$name) -> Self {
                Self { $($field: it.$field,)* reply: adapt(it.reply) }
            }
        }
    )*};
}

convert_requests! {
    Asked { caller request request_id deadline + sent_after }
    Read { deadline }
    Lookup { token linearizable page query deadline }
    Transfer { to deadline }
    ChangeMembers { change deadline }
    TakeSnapshot { }
    Recall { since }
    Trace { slot deadline }
}

impl From<Event> for new::Event {
    fn from(event: Event) -> Self {
        match event {
            Event::Peer(first, second) => Self::Peer(first, second),
            Event::RollbackCheck(first, second) => Self::RollbackCheck(first, second),
            Event::Persisted(first, second) => Self::Persisted(first, second),
            Event::DiskFull(it) => Self::DiskFull(it),
            Event::ReadBack(it) => Self::ReadBack(it),
            Event::LinkUp(it) => Self::LinkUp(it),
            Event::Write(Write(it)) => Self::Write(it),
            Event::Ask(it) => Self::Request(it.into()),
            Event::View(reply) => Self::View(adapt(reply)),
            Event::Read(it) => Self::Read(it.into()),
            Event::Lookup(it) => Self::Lookup(it.into()),
            Event::Leave(it) => Self::Leave(it),
            Event::StoreCall(first, second) => Self::StoreCall(first, second),
            Event::StoreAnswer(first, second) => Self::StoreResponse(first, second),
            Event::Transfer(it) => Self::Transfer(it.into()),
            Event::ChangeMembers(it) => Self::ChangeMembers(it.into()),
            Event::Members(first, second) => Self::Members(first, second),
            Event::Condition(first, second) => Self::Condition(first, second),
            Event::Sites(first, second) => Self::Sites(first, second),
            Event::TakeSnapshot(it) => Self::TakeSnapshot(it.into()),
            Event::Recall(it) => Self::Recall(it.into()),
            Event::Trace(it) => Self::Trace(it.into()),
            Event::TraceMessage(first, second) => Self::TraceMessage(first, second),
            Event::SnapshotMessage(first, second) => Self::SnapshotMessage(first, second),
            Event::Snapshot(it) => Self::Snapshot(it),
            Event::Timeouts(it) => Self::Timeouts(it),
            Event::StoreLimit(it) => Self::StoreLimit(it),
            Event::HistoryLimit(it) => Self::HistoryLimit(it),
            Event::HistoryKeep(it) => Self::HistoryKeep(it),
            Event::TenantLimits(it) => Self::TenantLimits(it),
            Event::Autopilot(it) => Self::Autopilot(it),
            Event::Leader(it) => Self::Leader(it),
            Event::Resume => Self::Resume,
            Event::Tick => Self::Tick,
            Event::LinkDown { peer, refused, error } => Self::LinkDown { peer, refused, error },
        }
    }
}

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Handles one event. The resulting I/O may be deferred until [`Driver::finish`].
    pub fn take_in(&mut self, event: Event) {
        self.step(event.into());
    }
}
