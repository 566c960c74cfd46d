//! Everything that can happen to a node: a closed list, in one queue, handled one at a time.

use super::applied::StoreView;
use super::caller::Caller;
use crate::config::StoreLimit;
use crate::config::Timeouts;
use crate::config::autopilot::AutopilotSettings;
use crate::config::leader::LeaderSettings;
use crate::config::tenants::TenantLimits;
use crate::disk::ReadBack;
use crate::disk::snapshots::{Snapshot, SnapshotEvent};
use crate::node::observe::recorder::Recalled;
use crate::node::observe::trace::Traced;
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::members::change::MemberChange;
use crate::paxos::message::Message;
use crate::paxos::record::LogPosition;
use crate::paxos::rollback::HighestPledge;
use crate::store::operation::Operation;
use crate::store::outcome::Outcome;
use crate::store::request::{Request, Response};
use crate::wire::error::Failure;
use crate::wire::peer::condition::Condition;
use crate::wire::peer::envelope::PeerMessage;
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
    NoSpace {
        /// What is full.
        message: String,
        /// How to free space, if that is known.
        hint: Option<String>,
    },
    /// A defect; it may have been applied.
    Internal(String),
}

impl RequestError {
    /// Ends the message of `NoSpace`. Other nodes look for it to find where the hint begins.
    const NOT_WRITTEN: &str = "; nothing was written";

    pub(crate) fn no_space(what: &str, hint: &str) -> RequestError {
        let message = format!("no data can be added: {what}{}", Self::NOT_WRITTEN);
        RequestError::NoSpace { message, hint: Some(hint.to_owned()).filter(|it| !it.is_empty()) }
    }

    /// Reads a `NoSpace` from another node. The wire format has one string for message and hint,
    /// which is what `Display` writes.
    pub(crate) fn parse_no_space(text: &str) -> RequestError {
        let end =
            text.find(Self::NOT_WRITTEN).map_or(text.len(), |at| at + Self::NOT_WRITTEN.len());
        let hint = text[end..].strip_prefix("; ").filter(|hint| !hint.is_empty());
        let message = if hint.is_some() { &text[..end] } else { text };
        RequestError::NoSpace { message: message.to_owned(), hint: hint.map(str::to_owned) }
    }

    /// No majority says which of two stores is right.
    pub(crate) fn stores_differ() -> RequestError {
        let why = "the stores of two nodes differ, and no majority says which is right; nothing \
                   was written: `paxos status` shows how to name the sound store";
        RequestError::Busy(why.to_owned())
    }

    /// For a write that has left this node. It may be applied later still, so a read proves
    /// nothing.
    pub(crate) fn unknown_outcome(why: &str) -> RequestError {
        RequestError::UnknownOutcome(format!(
            "{why}; it may have been applied, or may still be, and a read cannot tell: repeat it \
             under the --request-id of the first attempt, at any node"
        ))
    }

    /// The driver's queue is full.
    pub(crate) fn inbox_full() -> RequestError {
        let why = "this node has more requests than it can look at; nothing was applied: try again \
                   shortly";
        RequestError::Busy(why.to_owned())
    }

    /// Of a node that takes part in nothing.
    pub(crate) fn no_genesis() -> RequestError {
        RequestError::NoQuorum(
            "this node has no log and belongs to no cluster; nothing was applied: ask another \
             node, and see `paxos status` here"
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
            RequestError::NoSpace { message, hint: Some(hint) } => write!(f, "{message}; {hint}"),
        }
    }
}

impl std::error::Error for RequestError {}

/// A write that a client of this node wants.
pub struct Write {
    /// Its user's name scopes the request id.
    pub caller: Caller,
    /// What is asked.
    pub operation: Operation,
    /// A name under which a retry by hand finds the first outcome.
    pub request_id: Option<String>,
    /// On the node's clock.
    pub deadline: Duration,
    /// Receives the outcome.
    pub reply: Reply<Outcome>,
}

impl Write {
    /// The first cluster version at which all nodes can apply it.
    pub(crate) fn needs_version(&self) -> u16 {
        self.operation.facts().map_or(1, |facts| facts.cluster_version)
    }

    /// Its request id with the name of its client, so that two clients may use one id.
    pub(crate) fn scoped_id(&self) -> Option<String> {
        self.request_id.as_ref().map(|id| format!("{}\n{id}", self.caller.user()))
    }
}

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
    /// A client asks which slot produced this revision.
    FindSlot(u64, Reply<Option<Slot>>),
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
    /// A peer's message has arrived. Padding is no event.
    pub fn from_peer(from: NodeId, message: PeerMessage) -> Option<Event> {
        Some(match message {
            PeerMessage::Paxos(message) => Event::Peer(from, message),
            PeerMessage::RollbackCheck(seen) => Event::RollbackCheck(from, seen),
            PeerMessage::Call(call) => Event::StoreCall(from, call),
            PeerMessage::Answer(answer) => Event::StoreAnswer(from, answer),
            PeerMessage::Trace(message) => Event::TraceMessage(from, message),
            PeerMessage::Snapshot(message) => Event::SnapshotMessage(from, message),
            PeerMessage::Members(message) => Event::Members(from, message),
            PeerMessage::Condition(condition) => Event::Condition(from, condition),
            PeerMessage::Sites(message) => Event::Sites(from, message),
            PeerMessage::Padding(_) => return None,
        })
    }

    /// Answers a read or a write with this error. Gives back whatever else it is.
    pub(crate) fn refuse(self, error: impl FnOnce() -> RequestError) -> Option<Event> {
        match self {
            Event::Write(write) => (write.reply)(Err(error())),
            Event::Ask(asked) => (asked.reply)(Err(error())),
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
