//! `node::state::event`, in which `RequestError::NoSpace` has one string for message and hint.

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

/// Called exactly once with what became of a request, from the node's own thread: it must not
/// block.
pub type Reply<T> = Box<dyn FnOnce(Result<T, RequestError>) + Send>;

/// Why a request was not answered as asked. Each text says what was tried, what went wrong and what
/// to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestError {
    /// No leader took it up in time; it was certainly not applied.
    NoQuorum(String),
    /// It was on its way when time ran out; it may have been applied.
    UnknownOutcome(String),
    /// There is more to do than the limits allow; it was certainly not applied.
    Busy(String),
    /// It adds data, and there is no space for more; it was certainly not applied.
    NoSpace(String),
    /// A defect; it may have been applied.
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

/// A write that a client of this node wants.
pub struct Write(pub(crate) new::Write);

/// The response to a request, or the outcome that refuses it.
pub type Answered = Result<Response, Outcome>;

/// Any request of a client of this node.
pub struct Asked {
    /// The client.
    pub caller: Caller,
    /// What is asked.
    pub request: Request,
    /// A name under which a retry by hand finds the first outcome.
    pub request_id: Option<String>,
    /// On the node's clock.
    pub deadline: Duration,
    /// Told the answer, perhaps from another thread.
    pub reply: Reply<Answered>,
}

/// A linearizable read that a client of this node wants.
pub struct Read {
    /// On the node's clock.
    pub deadline: Duration,
    /// Told when the node's store is as new as anything that was acknowledged before the read
    /// arrived.
    pub reply: Reply<()>,
}

/// Something to be looked up in the store, on a node that has none itself.
pub struct Lookup {
    /// Names it, in this life of the node; look-ups with one token, one after the other, read one
    /// unchanging view.
    pub token: u64,
    /// Whether the store must be as new as anything that was acknowledged before.
    pub linearizable: bool,
    /// How many look-ups with this token were answered before.
    pub page: u64,
    /// What.
    pub query: Query,
    /// On the node's clock.
    pub deadline: Duration,
    /// Told what was found.
    pub reply: Reply<Found>,
}

/// A request that another node lead.
pub struct Transfer {
    /// The node that should lead; if none is named, the best-placed one.
    pub to: Option<NodeId>,
    /// On the node's clock.
    pub deadline: Duration,
    /// Receives the node that leads then.
    pub reply: Reply<NodeId>,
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

/// A client takes a snapshot of the store with it.
pub struct TakeSnapshot {
    /// Told the snapshot; none on a node that keeps no store.
    pub reply: Reply<Option<Snapshot>>,
}

/// A client reads what the recorder holds.
pub struct Recall {
    /// From this number on, or from the oldest event that is kept.
    pub since: u64,
    /// Told a bounded part of it.
    pub reply: Reply<Recalled>,
}

/// A client asks how a slot was chosen.
pub struct Trace {
    /// Which.
    pub slot: Slot,
    /// On the node's clock.
    pub deadline: Duration,
    /// Told what the members' recorders hold of it.
    pub reply: Reply<Traced>,
}

/// What the driver takes in.
#[non_exhaustive]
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
    /// A client asks anything else.
    Ask(Asked),
    /// A reader on another thread came while the view was withdrawn. None without a store.
    View(Reply<Option<Arc<StoreView>>>),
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
    /// Another node tells of its own faults.
    Condition(NodeId, Condition),
    /// Another node says something about the lines between nodes.
    Sites(NodeId, SiteMessage),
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
    /// The settings have this limit for the memory of the history now.
    HistoryLimit(u64),
    /// The settings keep changes for this long now.
    HistoryKeep(Duration),
    /// The settings have these quotas and rates now.
    TenantLimits(TenantLimits),
    /// The settings say this of the autopilot now.
    Autopilot(AutopilotSettings),
    /// The settings say this of the leader's place now.
    Leader(LeaderSettings),
    /// Work on another thread has ended.
    Resume,
    /// One tick passed.
    Tick,
}

impl Event {
    /// A peer's message has arrived.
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

    /// A peer's report has arrived. Padding is no event.
    pub fn report(from: NodeId, report: Report) -> Option<Event> {
        match report {
            Report::Condition(condition) => Some(Event::Condition(from, condition)),
            Report::Sites(message) => Some(Event::Sites(from, message)),
            Report::Padding(_) => None,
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
            new::RequestError::Internal(text) => Self::Internal(text),
            new::RequestError::NoSpace { .. } => Self::NoSpace(error.to_string()),
        }
    }
}

/// Makes a reply accept the other version of `RequestError`.
pub(crate) fn adapt<T, E, F: From<E>>(
    reply: impl FnOnce(Result<T, F>) + Send + 'static,
) -> Box<dyn FnOnce(Result<T, E>) + Send> {
    Box::new(move |result| reply(result.map_err(F::from)))
}

/// Converts, in both directions, requests that differ only in the error type of their `reply`.
macro_rules! convert_requests {
    ($($name:ident { $($field:ident)* })*) => {$(
        impl From<$name> for new::$name {
            fn from(it: $name) -> Self {
                Self { $($field: it.$field,)* reply: adapt(it.reply) }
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
    Asked { caller request request_id deadline }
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
            Event::Ask(it) => Self::Ask(it.into()),
            Event::View(reply) => Self::View(adapt(reply)),
            Event::Read(it) => Self::Read(it.into()),
            Event::Lookup(it) => Self::Lookup(it.into()),
            Event::Leave(it) => Self::Leave(it),
            Event::StoreCall(first, second) => Self::StoreCall(first, second),
            Event::StoreAnswer(first, second) => Self::StoreAnswer(first, second),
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
    /// Takes in one event. Its consequences leave with [`Driver::finish`] at the latest.
    pub fn take_in(&mut self, event: Event) {
        self.step(event.into());
    }
}
