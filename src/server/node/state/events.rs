//! The events that a node's *driver* (its event loop) handles. They all go through one queue, and
//! are handled one at a time.

use super::applied::StoreView;
use super::caller::Caller;
use crate::config::StoreLimit;
use crate::config::Timeouts;
use crate::config::autopilot::AutopilotSettings;
use crate::config::leader::LeaderSettings;
use crate::config::tenants::TenantLimits;
use crate::disk::ReadBack;
use crate::disk::snapshots::{Snapshot, SnapshotEvent};
use crate::formats::peer::condition::Condition;
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::history::HistoryMessage;
use crate::formats::peer::link_test::TestTransfer;
use crate::formats::peer::member_call::MemberMessage;
use crate::formats::peer::sites::SiteMessage;
use crate::formats::peer::snapshot_call::SnapshotMessage;
use crate::formats::peer::store_call::{Found, Query, StoreAnswer, StoreCall};
use crate::formats::peer::trace_call::TraceMessage;
use crate::node::observe::recorder::Recalled;
use crate::node::observe::trace::Traced;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterTime, NodeId, Slot};
use paxos_ssh_core::paxos::members::change::MemberChange;
use paxos_ssh_core::paxos::message::Message;
use paxos_ssh_core::paxos::record::LogPosition;
use paxos_ssh_core::paxos::rollback::HighestPledge;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_interface::command::show::answer::MembersChanged;
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_interface::wire::error::Reason;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// A callback that receives the result of a request. It is called exactly once, usually on the
/// driver's thread, so it must not block.
pub type Reply<T> = Box<dyn FnOnce(Result<T, RequestError>) + Send>;

/// Why a request failed. Each message states what was attempted, what went wrong and what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestError {
    /// No leader accepted the request in time. It was definitely not applied.
    NoQuorum(String),
    /// The request was in flight when its deadline passed. It may have been applied.
    UnknownOutcome(String),
    /// The store refused the write as too late. Another attempt with its id may have been applied.
    TooLate,
    /// The node is overloaded or a limit was reached. The request was definitely not applied.
    Busy(String),
    /// The user's rate limit refused the write. It was definitely not applied.
    RateLimited,
    /// The node refuses a watch's poll for events, because another node is more current.
    Behind,
    /// There is no space for the data that the request adds. It was definitely not applied.
    NoSpace {
        /// Describes which resource is full.
        message: String,
        /// How to free space, if that is known.
        hint: Option<String>,
    },
    /// A bug caused the failure. The request may have been applied.
    Internal(String),
}

impl RequestError {
    /// The suffix of every `NoSpace` message. Between nodes, the message and the hint are sent as
    /// one string, and the receiver splits the string after this suffix.
    const NOT_WRITTEN: &str = "; nothing was written";

    pub(crate) fn no_space(what: &str, hint: &str) -> RequestError {
        let message = format!("no data can be added: {what}{}", Self::NOT_WRITTEN);
        RequestError::NoSpace { message, hint: Some(hint.to_owned()).filter(|it| !it.is_empty()) }
    }

    /// Parses a `NoSpace` error received from another node. On the wire, the message and the hint
    /// form one string, in the format that `Display` writes.
    pub(crate) fn parse_no_space(text: &str) -> RequestError {
        let end =
            text.find(Self::NOT_WRITTEN).map_or(text.len(), |at| at + Self::NOT_WRITTEN.len());
        let hint = text[end..].strip_prefix("; ").filter(|hint| !hint.is_empty());
        let message = if hint.is_some() { &text[..end] } else { text };
        RequestError::NoSpace { message: message.to_owned(), hint: hint.map(str::to_owned) }
    }

    /// Parses the reason why another node could not serve a query.
    pub(crate) fn parse_no_quorum(why: String) -> RequestError {
        if why == Reason::Behind.words() {
            RequestError::Behind
        } else {
            RequestError::NoQuorum(why)
        }
    }

    /// Builds the error for when two stores have diverged and no majority shows which is correct.
    pub(crate) fn stores_differ() -> RequestError {
        let why = "the stores of two nodes differ, and there is no majority to decide which is \
            correct; nothing was written: `paxos status` shows how to choose the store to keep";
        RequestError::Busy(why.to_owned())
    }

    /// Builds the error for a write that was sent to the leader, but whose result is not known. The
    /// message warns that reading the key cannot settle this, because the write may still be
    /// applied after the read.
    pub(crate) fn unknown_outcome(why: &str) -> RequestError {
        RequestError::UnknownOutcome(format!(
            "{why}; it may have been applied, or may still be, even if a read does not show it"
        ))
    }

    /// Builds the error for when the driver's queue is full.
    pub(crate) fn inbox_full() -> RequestError {
        let why = "this node's request queue is full; nothing was applied: try again shortly";
        RequestError::Busy(why.to_owned())
    }

    /// Builds the error for a node that never joined a cluster.
    pub(crate) fn no_genesis() -> RequestError {
        RequestError::NoQuorum(
            "this node has no log and belongs to no cluster; nothing was applied: use another \
             node, and run `paxos status` on this one"
                .to_owned(),
        )
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RequestError::NoQuorum(text)
            | RequestError::UnknownOutcome(text)
            | RequestError::Busy(text)
            | RequestError::NoSpace { message: text, hint: None }
            | RequestError::Internal(text) => f.write_str(text),
            RequestError::RateLimited => {
                let words = Reason::RateLimited.words();
                write!(f, "{words}; nothing was written: write less, or raise --timeout")
            }
            RequestError::TooLate => write!(
                f,
                "the write may have been {}; this attempt was not applied, but another with the \
                 same id may have been",
                Reason::Late.words()
            ),
            RequestError::Behind => f.write_str(Reason::Behind.words()),
            RequestError::NoSpace { message, hint: Some(hint) } => write!(f, "{message}; {hint}"),
        }
    }
}

impl std::error::Error for RequestError {}

/// A write from a client of this node.
pub struct Write {
    /// The client. Request ids are scoped by its user name.
    pub caller: Caller,
    /// The operation to apply.
    pub operation: Operation,
    /// An idempotency key: a retry with the same id gets the outcome of the first attempt.
    pub request_id: Option<String>,
    /// A replicated time before which no copy of the write was sent. The client may supply it. When
    /// the write arrives, the driver computes its own lower bound (see `arrivals`), and keeps the
    /// earlier of the two times.
    pub sent_after: Option<ClusterTime>,
    /// The deadline, on the node's clock.
    pub deadline: Duration,
    /// Receives the outcome.
    pub reply: Reply<Outcome>,
}

impl Write {
    /// Returns the request id prefixed with the user name, so that different users' ids cannot
    /// collide.
    pub(crate) fn scoped_id(&self) -> Option<String> {
        self.request_id.as_ref().map(|id| format!("{}\n{id}", self.caller.user()))
    }
}

/// The result of a request. If the store refused the request, `Err` holds the `Outcome` that gives
/// the reason.
pub type CallResult = Result<Response, Outcome>;

/// A request of any kind from a client of this node.
pub struct Asked {
    /// The client.
    pub caller: Caller,
    /// The request to execute.
    pub request: Request,
    /// An idempotency key: a retry with the same id gets the outcome of the first attempt.
    pub request_id: Option<String>,
    /// See [`Write::sent_after`].
    pub sent_after: Option<ClusterTime>,
    /// The deadline, on the node's clock.
    pub deadline: Duration,
    /// Receives the response. It may be called on a thread other than the driver's.
    pub reply: Reply<CallResult>,
}

/// A linearizable read from a client of this node.
pub struct Read {
    /// The deadline, on the node's clock.
    pub deadline: Duration,
    /// Called once the local store includes every write that was acknowledged before the read
    /// arrived.
    pub reply: Reply<()>,
}

/// A lookup that a node without a store forwards to a node with a store.
pub struct Lookup {
    /// Identifies the lookup within this process. The lookups for successive pages use the same
    /// token, and thereby read the same *view* (immutable state) of the store.
    pub token: u64,
    /// Whether the view must include every write that was acknowledged before the lookup.
    pub linearizable: bool,
    /// How many lookups with this token have already completed.
    pub page: u64,
    /// The query to run.
    pub query: Query,
    /// The deadline, on the node's clock.
    pub deadline: Duration,
    /// Receives the result.
    pub reply: Reply<Found>,
}

/// A request to transfer leadership.
pub struct Transfer {
    /// The node that should lead, or `None` to choose the most suitable node.
    pub to: Option<NodeId>,
    /// The deadline, on the node's clock.
    pub deadline: Duration,
    /// Receives the id of the new leader.
    pub reply: Reply<NodeId>,
}

/// A membership change requested by a client of this node.
pub struct ChangeMembers {
    /// The change to make.
    pub change: MemberChange,
    /// The deadline, on the node's clock.
    pub deadline: Duration,
    /// Receives the configuration that includes the change, or the reason for refusing it.
    pub reply: Reply<Result<MembersChanged, Failure>>,
}

/// A client's request for a snapshot of the store.
pub struct TakeSnapshot {
    /// Receives the snapshot, or `None` if this node has no store.
    pub reply: Reply<Option<Snapshot>>,
}

/// A client's request for the recent protocol events that this node has recorded.
pub struct Recall {
    /// The sequence number of the first event to return. If that event has been evicted, the result
    /// starts with the oldest event that is still available.
    pub since: u64,
    /// Receives a limited number of events.
    pub reply: Reply<Recalled>,
}

/// A client's request to trace how a slot was chosen.
pub struct Trace {
    /// The slot to trace.
    pub slot: Slot,
    /// The deadline, on the node's clock.
    pub deadline: Duration,
    /// Receives the events that the members recorded for the slot.
    pub reply: Reply<Traced>,
}

/// An input to the driver.
pub enum Event {
    /// A Paxos message from a peer, which was authenticated by its certificate.
    Peer(NodeId, Message<Bytes>),
    /// A peer reports the highest promise or vote that it has seen from this node's acceptor. This
    /// lets the node detect that its disk was rolled back.
    RollbackCheck(NodeId, HighestPledge),
    /// A peer's request or response in a comparison of chosen entries.
    History(NodeId, HistoryMessage),
    /// An operator's request to vote although the log may be an old copy. This ends the acceptor's
    /// wait for its peers to check the log. The reply is false if there was no such wait.
    AcceptLog(Reply<bool>),
    /// The log is durable up to this position. Also holds the duration of the sync.
    Persisted(LogPosition, Duration),
    /// The disk became full (`true`), or has free space again (`false`).
    DiskFull(bool),
    /// Entries for a lagging peer have been read from the log.
    ReadBack(ReadBack),
    /// This node's connection to a peer was established.
    LinkUp(NodeId),
    /// This node's connection to a peer was lost.
    LinkDown {
        /// The peer.
        peer: NodeId,
        /// Whether an immediate attempt to reconnect was refused, which suggests that the peer's
        /// process has died.
        refused: bool,
        /// The transport's error message.
        error: String,
    },
    /// A client's write.
    Write(Write),
    /// A client's request of a kind that none of the more specific variants covers.
    Request(Asked),
    /// Another thread requests a read-only view of the store, because the driver has not published
    /// one. The reply is `None` if this node has no store.
    View(Reply<Option<Arc<StoreView>>>),
    /// A client's linearizable read.
    Read(Read),
    /// A client's read on a node that has no store.
    Lookup(Lookup),
    /// The client has finished the lookups with this token, so their view can be released.
    Leave(u64),
    /// A request from a node that has no store.
    StoreCall(NodeId, StoreCall),
    /// The response to a `StoreCall` that this node sent.
    StoreResponse(NodeId, StoreAnswer),
    /// A leadership transfer, requested by a client or because this node is shutting down.
    Transfer(Transfer),
    /// A client's request for a membership change.
    ChangeMembers(ChangeMembers),
    /// A membership message from a peer.
    Members(NodeId, MemberMessage),
    /// A peer's report of its own faults.
    Condition(NodeId, Condition),
    /// A peer's request or response in a bandwidth test.
    LinkTest(NodeId, TestTransfer),
    /// A peer's message about latencies between nodes, or about which node is best located to be
    /// the leader.
    Sites(NodeId, SiteMessage),
    /// A client's request for a snapshot of the store.
    TakeSnapshot(TakeSnapshot),
    /// A client's request for recorded protocol events.
    Recall(Recall),
    /// A client's request to trace how a slot was chosen.
    Trace(Trace),
    /// A client's request for the slot that produced this revision.
    FindSlot(u64, Reply<Option<Slot>>),
    /// A peer's request for recorded events, or its response to such a request.
    TraceMessage(NodeId, TraceMessage),
    /// A snapshot message from a peer.
    SnapshotMessage(NodeId, SnapshotMessage),
    /// The result of a snapshot operation on this node's disk.
    Snapshot(SnapshotEvent),
    /// New settings for the protocol timeouts.
    Timeouts(Timeouts),
    /// A new memory limit for the store.
    StoreLimit(StoreLimit),
    /// A new memory limit for the history.
    HistoryLimit(u64),
    /// A new retention period for the history.
    HistoryKeep(Duration),
    /// New quotas and rate limits.
    TenantLimits(TenantLimits),
    /// New settings for the autopilot, which replaces dead acceptors.
    Autopilot(AutopilotSettings),
    /// New settings that determine which node is preferred as leader.
    Leader(LeaderSettings),
    /// A new latency threshold above which a health probe counts as slow.
    ProbeSlowAfter(Duration),
    /// A client has requested this node's status or readiness. A node that is neither an acceptor
    /// nor a proposer normally runs no health probes. This event makes it run them for a while.
    HealthRequested,
    /// Another thread has finished work for the driver.
    Resume,
    /// One tick passed.
    Tick,
}

impl Event {
    /// Converts a peer's message to an event. Returns `None` for `Padding`, which is only filler
    /// for a bandwidth test.
    pub fn from_peer(from: NodeId, message: PeerMessage) -> Option<Event> {
        Some(match message {
            PeerMessage::Paxos(message) => Event::Peer(from, message),
            PeerMessage::RollbackCheck(seen) => Event::RollbackCheck(from, seen),
            PeerMessage::History(message) => Event::History(from, message),
            PeerMessage::Call(call) => Event::StoreCall(from, call),
            PeerMessage::Answer(response) => Event::StoreResponse(from, response),
            PeerMessage::Trace(message) => Event::TraceMessage(from, message),
            PeerMessage::Snapshot(message) => Event::SnapshotMessage(from, message),
            PeerMessage::Members(message) => Event::Members(from, message),
            PeerMessage::Condition(condition) => Event::Condition(from, condition),
            PeerMessage::Sites(message) => Event::Sites(from, message),
            PeerMessage::LinkTest(test) => Event::LinkTest(from, test),
            PeerMessage::Padding(_) => return None,
        })
    }

    /// Fails a read or a write with `error`. Returns any other event unchanged.
    pub(crate) fn refuse(self, error: impl FnOnce() -> RequestError) -> Option<Event> {
        match self {
            Event::Write(write) => (write.reply)(Err(error())),
            Event::Request(call) => (call.reply)(Err(error())),
            Event::View(reply) => reply(Err(error())),
            Event::Read(read) => (read.reply)(Err(error())),
            Event::Lookup(lookup) => (lookup.reply)(Err(error())),
            _ => return Some(self),
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_space_keeps_its_text_between_nodes() {
        let error = RequestError::no_space("a; b", "c; d");
        let text = "no data can be added: a; b; nothing was written; c; d";
        assert_eq!(error.to_string(), text);
        assert_eq!(RequestError::parse_no_space(text), error);
        for end in 0..text.len() {
            assert_eq!(RequestError::parse_no_space(&text[..end]).to_string(), text[..end]);
        }
    }
}
