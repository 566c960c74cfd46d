//! The output of the protocol: the I/O that it requests, in an order that the types enforce.
//!
//! The Paxos core performs no I/O. It fills an [`Effects`], and its caller, the *driver*, must
//! then:
//!
//! 1. append [`Effects::take_records`] to the log, in order, and sync the log up to
//!    [`Effects::awaited`];
//! 2. send [`Effects::take_statements`] at once, even while the log is still being written;
//! 3. hold each [`PendingPledge`] until the log is durable up to its position, and then send it;
//! 4. call `Replica::persisted` to report how much of the log is durable.
//!
//! A promise or a vote can only be added as a [`Pledge`], which always waits for all records
//! appended so far. A role therefore cannot send one before it is durable. All other messages are
//! *statements*. An `Effects` counts the records of one log, so it must live as long as that log.

use super::ballot::{Ballot, NodeId, Slot, VoterGeneration};
use super::message::{Entry, Pledge, Statement};
use super::record::{LogPosition, Record};
use std::mem::take;
use std::sync::Arc;

/// A statement and all of its receivers. Listing the receivers together lets the driver encode the
/// message only once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing<V> {
    /// The receivers. The list is never empty, and never includes this node.
    pub to: Vec<NodeId>,
    /// The message to send.
    pub statement: Statement<V>,
}

/// A pledge that must not be sent before the log is durable up to `after`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PendingPledge<V> {
    /// The number of log records that must be durable before the pledge is sent.
    pub after: LogPosition,
    /// The receivers. The list is never empty, and never includes this node.
    pub to: Vec<NodeId>,
    /// The message to send.
    pub pledge: Pledge<V>,
}

/// The driver's ID for a client request. The core treats it as opaque and returns it with the
/// result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Token(pub u64);

/// The reason why the core rejected a request. The driver keeps the request and retries it until
/// the client's deadline, so clients never see these errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rejection {
    /// No leader is known at the moment.
    NoLeader,
    /// The leader's queue is full.
    QueueFull,
}

/// A read that may be served once `index` is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ConfirmedRead {
    /// Identifies the read request.
    pub token: Token,
    /// The slot that must be applied before the read is served.
    pub index: Slot,
}

/// Tells the driver to read old entries from the log on disk, and to send them to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LogRead {
    /// The peer that requested the entries.
    pub to: NodeId,
    /// The first requested slot.
    pub first: Slot,
    /// All slots up to and including this slot are chosen and may be sent.
    pub chosen: Slot,
    /// The entries are sent in consecutive chunks. This is the maximum number of chunks to send for
    /// this request.
    pub pieces: u32,
}

/// An event for logging and metrics. Events never affect the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Note {
    /// This node started a pre-vote, which checks whether the acceptors have a leader.
    PreVoting,
    /// This node starts phase 1.
    Campaigning(Ballot),
    /// Phase 1 did not reach a quorum in time, or was preempted by a higher ballot.
    CampaignLost(Ballot),
    /// Phase 1 is complete; this node leads.
    Leading(Ballot),
    /// This node, as leader, proposed a batch of slots.
    Proposed {
        /// The batch's last slot.
        last: Slot,
        /// How many of its slots hold a command.
        commands: u64,
    },
    /// A round of heartbeats confirmed this node's leadership, so waiting reads can proceed.
    ReadRound,
    /// This node stopped leading.
    SteppedDown(Ballot, StepDown),
    /// This node follows a leader.
    Following(NodeId, Ballot),
    /// The leader fell silent, or its process seems to be dead.
    LeaderLost(NodeId),
    /// A peer's message was rejected as invalid.
    Refused(NodeId, Offence),
    /// Another process issues ballots under this node's proposer id.
    ProposerClash(Ballot),
    /// A peer has received a pledge from this node that is missing from this node's log. The log
    /// must have been rolled back, so the acceptor stops voting.
    Fenced {
        /// The peer that reported the pledge.
        by: NodeId,
        /// The ballot of the pledge.
        ballot: Ballot,
        /// The highest slot accepted under that ballot, or zero for a promise.
        last: Slot,
    },
    /// This node's promise for its own campaign is durable, and now counts towards the quorum.
    PromisedItself {
        /// The promised ballot.
        ballot: Ballot,
        /// The first slot that is not known to be chosen.
        first_unchosen: Slot,
        /// The number of earlier votes that the promise reports. A large promise is split into
        /// several messages. Each message then has its own event, which counts only that message's
        /// votes.
        votes: u32,
    },
    /// This node's vote for its own proposals is durable, and now counts towards the quorum.
    AcceptedItself {
        /// The ballot of the proposals.
        ballot: Ballot,
        /// The acceptor's voter generation, which identifies its log.
        generation: VoterGeneration,
        /// First slot of the batch.
        first: Slot,
        /// Last slot of the batch.
        last: Slot,
    },
}

impl Note {
    /// Returns the event for a pledge that this node delivers to itself.
    pub(super) fn of_own<V>(pledge: &Pledge<V>) -> Note {
        match pledge {
            Pledge::Promise { ballot, first_unchosen, votes, .. } => Note::PromisedItself {
                ballot: *ballot,
                first_unchosen: *first_unchosen,
                votes: u32::try_from(votes.len()).unwrap_or(u32::MAX),
            },
            &Pledge::Accepted { ballot, generation, first, last } => {
                Note::AcceptedItself { ballot, generation, first, last }
            }
        }
    }
}

/// Why a leader stopped leading.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StepDown {
    /// No phase-2 quorum acknowledged the leader within the election timeout.
    QuorumLost,
    /// Another node leads or campaigns under a higher ballot.
    Superseded,
    /// Leadership was transferred: on request, for a shutdown, or because the disk stalled.
    Transferred,
    /// The leader's own acceptor stopped voting, because its log has lost a promise or a vote.
    Fenced,
}

/// Why a peer's message was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Offence {
    /// The ballot's proposer id belongs to another node.
    ForeignBallot,
    /// The ballot's counter is implausibly far above the highest counter seen.
    ImplausibleBallot,
    /// The sender is not a member.
    Stranger,
    /// The vote's voter generation (the ID of the acceptor's log) differs from the one that the
    /// configuration lists for this acceptor.
    StaleGeneration,
    /// The message is malformed. For example, a slot number overflows, or a batch is empty or too
    /// far ahead of the chosen prefix.
    Malformed,
    /// The message has a second value for the same slot and ballot, or contradicts a chosen value.
    Contradiction,
}

/// The pending output of a replica. See the module documentation for the order of execution.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Effects<V> {
    end: LogPosition,
    awaited: LogPosition,
    records: Vec<Record<V>>,
    statements: Vec<Outgoing<V>>,
    pledges: Vec<PendingPledge<V>>,
    chosen: Vec<(Slot, Arc<Entry<V>>)>,
    rejected: Vec<(Token, Rejection)>,
    reads: Vec<ConfirmedRead>,
    log_reads: Vec<LogRead>,
    notes: Vec<Note>,
}

impl<V> Effects<V> {
    /// Returns whether no output is pending.
    pub fn is_empty(&self) -> bool {
        let Effects { records, statements, pledges, chosen, rejected, reads, log_reads, .. } = self;
        let messages = statements.len() + pledges.len() + log_reads.len() + self.notes.len();
        records.len() + messages + chosen.len() + rejected.len() + reads.len() == 0
    }

    /// Creates an empty `Effects` for a log that already holds `end` records.
    pub fn new(end: LogPosition) -> Effects<V> {
        Effects {
            end,
            awaited: LogPosition(0),
            records: Vec::new(),
            statements: Vec::new(),
            pledges: Vec::new(),
            chosen: Vec::new(),
            rejected: Vec::new(),
            reads: Vec::new(),
            log_reads: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Returns the total number of records ever appended.
    pub fn end(&self) -> LogPosition {
        self.end
    }

    /// Returns the position up to which the log must be synced before all pending pledges can be
    /// sent.
    ///
    /// The records after that position only note which values are chosen. No message depends on
    /// their durability, so they can be synced later, together with the next promise or vote.
    pub fn awaited(&self) -> LogPosition {
        self.awaited
    }

    /// Takes the records to append to the log, in order.
    pub fn take_records(&mut self) -> Vec<Record<V>> {
        take_and_reserve(&mut self.records)
    }

    /// Takes the messages that may be sent immediately.
    pub fn take_statements(&mut self) -> Vec<Outgoing<V>> {
        take(&mut self.statements)
    }

    /// Takes the messages that may be sent once the log is durable up to their position.
    pub fn take_pledges(&mut self) -> Vec<PendingPledge<V>> {
        take(&mut self.pledges)
    }

    /// Takes the newly chosen entries, in slot order and without gaps. Each entry is returned
    /// exactly once during the lifetime of the process.
    pub fn take_chosen(&mut self) -> Vec<(Slot, Arc<Entry<V>>)> {
        take_and_reserve(&mut self.chosen)
    }

    /// Takes the rejected requests.
    pub fn take_rejected(&mut self) -> Vec<(Token, Rejection)> {
        take(&mut self.rejected)
    }

    /// Takes the confirmed reads.
    pub fn take_reads(&mut self) -> Vec<ConfirmedRead> {
        take(&mut self.reads)
    }

    /// Takes the requests to read old entries from the log and send them to a peer.
    pub fn take_log_reads(&mut self) -> Vec<LogRead> {
        take(&mut self.log_reads)
    }

    /// Takes the events for logging and metrics.
    pub fn take_notes(&mut self) -> Vec<Note> {
        take(&mut self.notes)
    }

    #[inline]
    pub(super) fn append(&mut self, record: Record<V>) {
        self.records.push(record);
        self.end = LogPosition(self.end.0 + 1);
    }

    pub(super) fn send(&mut self, to: NodeId, statement: Statement<V>) {
        self.statements.push(Outgoing { to: vec![to], statement });
    }

    pub(super) fn broadcast(&mut self, to: Vec<NodeId>, statement: Statement<V>) {
        if !to.is_empty() {
            self.statements.push(Outgoing { to, statement });
        }
    }

    pub(super) fn pledge(&mut self, to: Vec<NodeId>, pledge: Pledge<V>) {
        let after = self.await_end();
        if !to.is_empty() {
            self.pledges.push(PendingPledge { after, to, pledge });
        }
    }

    /// Requests a sync of all records appended so far, and returns the end of the log.
    pub(super) fn await_end(&mut self) -> LogPosition {
        self.awaited = self.end;
        self.end
    }

    #[inline]
    pub(super) fn choose(&mut self, slot: Slot, entry: Arc<Entry<V>>) {
        self.chosen.push((slot, entry));
    }

    pub(super) fn reject(&mut self, token: Token, why: Rejection) {
        self.rejected.push((token, why));
    }

    pub(super) fn confirm(&mut self, read: ConfirmedRead) {
        self.reads.push(read);
    }

    pub(super) fn read_log(&mut self, read: LogRead) {
        self.log_reads.push(read);
    }

    pub(super) fn emit(&mut self, note: Note) {
        self.notes.push(note);
    }
}

/// The typical number of slots in a batch when a few dozen clients are writing.
const USUAL_BATCH: usize = 32;

/// Takes the items and leaves a preallocated vector, to avoid repeated reallocation in every batch.
#[inline]
fn take_and_reserve<T>(items: &mut Vec<T>) -> Vec<T> {
    if items.is_empty() {
        return Vec::new();
    }
    std::mem::replace(items, Vec::with_capacity(USUAL_BATCH))
}
