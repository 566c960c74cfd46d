//! The messages between nodes, and the contents of a log slot.
//!
//! There are two kinds of message, and the protocol's safety depends on the difference:
//!
//! * A [`Pledge`] reports a promise or a vote. It may be sent only after its log record is durable.
//!   If an acceptor forgot a pledge in a crash, two values could be chosen for one slot.
//! * A [`Statement`] is any other message. It may be sent immediately, because the sender can
//!   safely forget it in a crash. This holds even for `Prepare` and `Accept`: a restarted proposer
//!   never reuses a ballot, so it cannot propose a different value under the same ballot. An
//!   `Accept` does not imply the leader's own vote, which is a separate pledge.
//!
//! The names follow "Paxos Made Simple" and "Paxos Made Moderately Complex". These types are not
//! the wire format; the `wire` module has separate, versioned types.

use super::ballot::{Ballot, ClusterTime, Incarnation, NodeId, Slot, VoterGeneration};
use super::configuration::{Configuration, ConfigurationNumber};
use super::proposer::mark::Mark;
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

/// A command for the replicated state machine. The protocol does not interpret its contents.
pub trait Value: Clone + Eq + Hash + Debug {
    /// Returns the command's size in bytes, which is used to limit batches, windows and caches.
    fn weight(&self) -> usize;

    /// Returns the client request that the command was created for, if known. Retries can create
    /// several commands for one request. Applying all of them has the same effect as applying one.
    fn request(&self) -> Option<RequestNumber> {
        None
    }

    /// Returns whether the command skips ahead in the leader's queue, as a lease renewal does. Each
    /// node has only a few urgent commands pending at a time.
    fn is_urgent(&self) -> bool {
        false
    }

    /// Returns whether the command is flagged as expensive to apply. The leader proposes only one
    /// such command at a time. Call this before [`Value::take_ticks_left`], which may remove the
    /// flag along with the deadline.
    fn goes_alone(&self) -> bool {
        false
    }

    /// Returns whether nodes keep proposing the command until it has had its effect. The leader
    /// queues only one copy of such a command.
    fn is_repeated(&self) -> bool {
        false
    }

    /// Returns whether this repeated command has all the effects of `other`.
    fn covers(&self, other: &Self) -> bool {
        self == other
    }

    /// If the command carries a client's deadline, removes the deadline from the command, and
    /// returns the number of ticks until it expires. The leader proposes the command without the
    /// deadline.
    fn take_ticks_left(&mut self) -> Option<u64> {
        None
    }

    /// Returns a copy of the command with a *mark* attached. The mark identifies the leader that
    /// proposes the command. If no command is given, the result is a no-op that carries the mark.
    ///
    /// Returns `None` if this type does not support marks.
    fn marked(_command: Option<&Self>, _mark: Mark) -> Option<Self> {
        None
    }
}

/// Identifies a request by its session and its sequence number within that session.
pub type RequestNumber = (u64, u64);

impl Value for u64 {
    fn weight(&self) -> usize {
        size_of::<u64>()
    }
}

/// The size of an entry excluding its command: the timestamp, slot, ballot and framing.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The contents of a log slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Entry<V> {
    /// The time on the cluster's replicated clock when the entry was proposed, or zero if the entry
    /// has no timestamp.
    pub stamp: ClusterTime,
    /// The action to apply.
    pub payload: Payload<V>,
}

/// What a node does when it applies a chosen slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Payload<V> {
    /// Does nothing. It fills a gap in the log, or marks the start of a new leader's term.
    Noop,
    /// A command for the replicated state machine, opaque to the protocol.
    Command(V),
    /// A new configuration. It takes effect α slots after its own slot, where α is the maximum
    /// number of slots in flight.
    Configuration(Configuration),
    /// Allows the log to drop the slots below this slot, because snapshots cover them.
    TruncationPoint(Slot),
}

/// A proposal that an acceptor has accepted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Vote<V> {
    /// The slot of the proposal.
    pub slot: Slot,
    /// The ballot of the proposal.
    pub ballot: Ballot,
    /// The accepted value.
    pub entry: Arc<Entry<V>>,
}

/// A message that may be sent only after its log record is durable.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Pledge<V> {
    /// Phase 1b: the acceptor promises to reject proposals below `ballot`, and reports its votes.
    ///
    /// A long list of votes is split into parts, to limit the frame size. The promise counts once
    /// all of its parts have arrived.
    Promise {
        /// The ballot of the `Prepare` request.
        ballot: Ballot,
        /// The acceptor's voter generation, which identifies its log.
        generation: VoterGeneration,
        /// The first slot that the acceptor does not know to be chosen. The candidate fetches the
        /// earlier slots, and proposes nothing for them.
        first_unchosen: Slot,
        /// The acceptor's votes. Slots below `first_unchosen`, or below the first slot of the
        /// `Prepare` request, are left out.
        votes: Vec<Vote<V>>,
        /// Which part this is, from 0.
        part: u32,
        /// How many parts there are, at least 1.
        parts: u32,
    },
    /// Phase 2b: the proposals for the slots `first..=last` in `ballot` were accepted.
    Accepted {
        /// The ballot of the `Accept` request.
        ballot: Ballot,
        /// The acceptor's voter generation, which identifies its log.
        generation: VoterGeneration,
        /// First slot of the batch.
        first: Slot,
        /// Last slot of the batch.
        last: Slot,
    },
}

/// The health of an acceptor's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum DiskHealth {
    /// Writes become durable in reasonable time.
    #[default]
    Healthy,
    /// A write has been under way for longer than an election timeout.
    Stalled,
    /// The disk is full. The acceptor keeps its promises, but accepts no new proposals.
    Full,
}

/// A message that may be sent without waiting for the log.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Statement<V> {
    /// Phase 1a, for every slot from `first` on.
    Prepare {
        /// The candidate's ballot.
        ballot: Ballot,
        /// The newest configuration that the candidate knows.
        configuration: ConfigurationNumber,
        /// The first slot that the candidate does not know to be chosen.
        first: Slot,
    },
    /// Phase 2a for a batch of slots starting at `first`.
    Accept {
        /// The leader's ballot.
        ballot: Ballot,
        /// The configuration that governs the last slot of the batch.
        configuration: ConfigurationNumber,
        /// The slot of the first entry.
        first: Slot,
        /// The entries for consecutive slots.
        entries: Vec<Arc<Entry<V>>>,
        /// The end of the chosen prefix, with the same meaning as in [`Statement::Chosen`].
        chosen: Slot,
    },
    /// Rejects a `Prepare` or an `Accept`, because the acceptor has promised a higher ballot.
    Refused {
        /// The rejected ballot.
        ballot: Ballot,
        /// The ballot that the acceptor has promised.
        promised: Ballot,
        /// The ballot of the leader that the acceptor follows, if there is one.
        hears: Option<Ballot>,
    },
    /// Announces that every slot up to `chosen` is chosen. An acceptor that voted for such a slot
    /// under exactly this ballot already holds the chosen value.
    Chosen {
        /// The leader's ballot.
        ballot: Ballot,
        /// The end of the chosen prefix.
        chosen: Slot,
    },
    /// Asserts leadership. The receiver responds with a `HeartbeatAck` for the same round.
    Heartbeat {
        /// The leader's ballot.
        ballot: Ballot,
        /// The heartbeat's sequence number within the ballot.
        round: u64,
        /// The end of the chosen prefix.
        chosen: Slot,
        /// The newest configuration that the leader knows.
        configuration: ConfigurationNumber,
    },
    /// The response to a heartbeat. It confirms the leader's leadership only if `promised` is not
    /// above the leader's ballot.
    HeartbeatAck {
        /// The heartbeat's ballot.
        ballot: Ballot,
        /// The heartbeat's round. If the top bit is set, the message is not a response to a
        /// heartbeat, but a follower's request for a read index; see `follower::direct_read`.
        round: u64,
        /// The sender's voter generation, or `None` if it does not vote.
        generation: Option<VoterGeneration>,
        /// The sender's highest promise, which may not be durable yet.
        promised: Ballot,
        /// The ballot of the leader that the sender follows. It is normally set only if it is
        /// higher than the heartbeat's ballot.
        ///
        /// As an exception, a member without a Paxos role sets it whenever it has a leader. The
        /// leader sends fewer heartbeats to such a member once it knows that the member follows it.
        hears: Option<Ballot>,
        /// The health of the sender's disk.
        disk: DiskHealth,
        /// The end of the sender's chosen prefix.
        chosen: Slot,
    },
    /// Sent before a campaign, to check whether the receiver still has a leader.
    PreVoteRequest {
        /// Matches the response to the request.
        round: u64,
    },
    /// The response to [`Statement::PreVoteRequest`]. It is not a promise, and is valid only for
    /// its round.
    PreVoteAnswer {
        /// The round of the request.
        round: u64,
        /// The sender's voter generation, or `None` if it does not vote.
        generation: Option<VoterGeneration>,
        /// The highest promise.
        promised: Ballot,
        /// The ballot of the sender's leader, unless that leader has timed out.
        hears: Option<Ballot>,
        /// The end of the sender's chosen prefix.
        chosen: Slot,
    },
    /// Tells the receiver to take over from the leader. The receiver campaigns if enough acceptors
    /// respond to its pre-vote, even if they still follow the leader.
    TransferLeadership {
        /// The ballot of the outgoing leader.
        ballot: Ballot,
    },
    /// Requests that the leader transfer leadership.
    RequestTransfer {
        /// The requested successor, or `None` to let the leader select the best one.
        to: Option<NodeId>,
    },
    /// Commands for the leader, from a node that does not lead.
    Forward {
        /// The commands, each of which should be proposed once.
        commands: Vec<V>,
        /// The number of nodes that have relayed the message; at most one.
        hops: u8,
    },
    /// Requests the *read index* for a linearizable read that has just arrived. The origin may
    /// serve the read once it has applied the slot with that index.
    ReadIndexRequest {
        /// The node that serves the read.
        origin: NodeId,
        /// Lets the origin match the response to the request.
        token: u64,
        /// The number of nodes that have relayed the message; at most one.
        hops: u8,
    },
    /// The response to `ReadIndexRequest`.
    ReadIndex {
        /// The node that serves the read.
        origin: NodeId,
        /// The token of the request.
        token: u64,
        /// The slot that must be applied before the read is served.
        index: Slot,
    },
    /// Requests the chosen entries starting at `first`.
    Fetch {
        /// The first requested slot.
        first: Slot,
    },
    /// One chunk of the response to `Fetch`.
    Fetched {
        /// The slot of the first entry.
        first: Slot,
        /// The chosen entries for consecutive slots. Empty if the sender has none to send.
        entries: Vec<Arc<Entry<V>>>,
        /// The end of the sender's chosen prefix.
        chosen: Slot,
        /// The first slot in the sender's log. Earlier slots are available only in snapshots.
        truncation_point: Slot,
        /// Whether another chunk follows without a further request.
        more: bool,
    },
    /// Requests the receiver's promise and votes, because the sender's log may have lost its own.
    /// See [`super::rollback::wait`].
    StateRequest {
        /// Identifies the sender's process.
        incarnation: Incarnation,
        /// A high ballot that the receiver must promise durably before it responds. It keeps a
        /// candidate from completing a quorum with a promise that the sender's log has lost.
        seal: Option<Ballot>,
        /// The first slot whose vote is requested.
        first: Slot,
    },
    /// The response to `StateRequest`.
    StateReport(Box<StateReport<V>>),
}

/// One page of an acceptor's state.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct StateReport<V> {
    /// The `incarnation` of the request.
    pub incarnation: Incarnation,
    /// The `seal` of the request.
    pub seal: Option<Ballot>,
    /// The `first` of the request.
    pub first: Slot,
    /// The sender's voter generation. `None` if the sender has no generation, or is itself checking
    /// whether its log was rolled back.
    pub generation: Option<VoterGeneration>,
    /// The highest promise.
    pub promised: Ballot,
    /// The end of the sender's chosen prefix.
    pub chosen: Slot,
    /// The votes for unchosen slots from slot `first` on, as many as fit in one message.
    pub votes: Vec<Vote<V>>,
    /// The last unchosen slot for which the sender has a vote, or 0 if there is none.
    pub last: Slot,
}

/// Any Paxos message from a peer.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message<V> {
    /// A promise or a vote, which is durable at the sender.
    Pledge(Pledge<V>),
    /// A message that does not depend on durable state.
    Statement(Statement<V>),
}

impl<V> From<Pledge<V>> for Message<V> {
    fn from(pledge: Pledge<V>) -> Message<V> {
        Message::Pledge(pledge)
    }
}

impl<V> From<Statement<V>> for Message<V> {
    fn from(statement: Statement<V>) -> Message<V> {
        Message::Statement(statement)
    }
}

impl<V> Entry<V> {
    /// Returns a no-op entry without a timestamp.
    pub fn noop() -> Entry<V> {
        Entry { stamp: ClusterTime(0), payload: Payload::Noop }
    }
}

impl<V: Value> Entry<V> {
    /// Returns the entry's approximate size in bytes.
    #[inline]
    pub fn weight(&self) -> usize {
        ENTRY_OVERHEAD_BYTES
            + match &self.payload {
                Payload::Command(command) => command.weight(),
                Payload::Noop | Payload::Configuration(_) | Payload::TruncationPoint(_) => 0,
            }
    }
}
