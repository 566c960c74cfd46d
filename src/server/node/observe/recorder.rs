//! The flight recorder: an in-memory ring buffer of this node's recent protocol messages and
//! decisions.
//!
//! It is always on, so that incidents can be investigated afterwards. The driver (the node's event
//! loop) owns the buffer, so recording takes no lock. To read events, another thread asks the
//! driver for a copy of a limited number of them.
//!
//! A message about a batch of slots is recorded as a single event. Heartbeats and read-index
//! messages are not recorded, because they would push everything else out of the buffer.
//!
//! A node's messages to itself are recorded only if they are durable promises or votes. These count
//! towards a quorum, just like the promises and votes of other nodes.

use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, ProposalNumber, Slot};
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::effects::{Note, Offence, StepDown};
use paxos_ssh_core::paxos::message::{Message, Pledge, Statement};
use paxos_ssh_interface::command::show::event::{Direction, What};
use paxos_ssh_interface::command::words::logs::LOG_LINES_MAX;
use std::collections::VecDeque;
use std::time::Duration;

/// The capacity of the buffer. It takes a few megabytes, and covers minutes on a lightly loaded
/// node.
pub const EVENTS_MAX: usize = 32_768;

const _: () = assert!(EVENTS_MAX <= LOG_LINES_MAX, "one request must be able to fetch all events");

/// The maximum number of events copied per request. Copying them takes the driver some tens of
/// microseconds, less than a sync of the log.
pub const RECALL_EVENTS_MAX: usize = 1024;

/// The other nodes involved in an event. Unlike a `Vec`, this type needs no allocation in the
/// common case of a single node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peers {
    /// No other node.
    None,
    /// One node.
    One(NodeId),
    /// Several nodes.
    Many(Box<[NodeId]>),
}

impl Peers {
    fn of(peers: &[NodeId]) -> Peers {
        match peers {
            [] => Peers::None,
            [one] => Peers::One(*one),
            many => Peers::Many(many.into()),
        }
    }

    /// Returns the nodes as a slice.
    pub fn as_slice(&self) -> &[NodeId] {
        match self {
            Peers::None => &[],
            Peers::One(one) => std::slice::from_ref(one),
            Peers::Many(many) => many,
        }
    }
}

/// Details of an event; formatted only when shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// No details.
    None,
    /// Describes one part of a promise, which may be split over several messages. The fields are
    /// the number of votes in this part, the part's index, and the total number of parts.
    Votes(u32, u32, u32),
    /// The ballots in a refusal or a pre-vote response: the ballot that the sender has promised,
    /// and the ballot of the leader that the sender follows, if any. The receiving candidate uses
    /// them to decide whether to continue its campaign.
    Promised(ProposalNumber, Option<ProposalNumber>),
    /// The number of commands.
    Commands(u32),
    /// Why the node stepped down.
    StepDown(StepDown),
    /// What was wrong with a message.
    Offence(Offence),
    /// Whether the automatic replacement of a dead acceptor was only a dry run.
    DryRun(bool),
}

/// One event in its compact stored form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recorded {
    /// Wall-clock time since the Unix epoch, for display only.
    pub at: Duration,
    /// Whether the event is a sent message, a received message or a local decision.
    pub direction: Direction,
    /// The kind of event.
    pub what: What,
    /// The receivers or the sender of a message, or the nodes that a local event concerns.
    pub peers: Peers,
    /// The ballot.
    pub ballot: Option<ProposalNumber>,
    /// The first slot.
    pub first: Option<Slot>,
    /// The last slot.
    pub last: Option<Slot>,
    /// Further details.
    pub detail: Detail,
}

/// A page of recorded events. All events are numbered consecutively, beginning with 0 at each start
/// of the process.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Recalled {
    /// The number of the first event in this page.
    pub first: u64,
    /// At most [`RECALL_EVENTS_MAX`] events, oldest first.
    pub events: Vec<Recorded>,
    /// The number that the next event to be recorded will get.
    pub end: u64,
}

impl Recalled {
    /// Returns the number of the first event of the next page.
    pub fn next(&self) -> u64 {
        self.first + self.events.len() as u64
    }
}

/// The ring of recent protocol events.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    ring: VecDeque<Recorded>,
    /// The number that the next event will get.
    end: u64,
    /// The highest slot whose events may be missing, either because they happened before recording
    /// began or because they were evicted from the ring.
    forgotten: Slot,
}

/// The recorded part of a message: its kind, ballot and slots.
struct EventInfo {
    what: What,
    ballot: Option<Ballot>,
    first: Option<Slot>,
    last: Option<Slot>,
    detail: Detail,
}

impl Recorder {
    /// Records a sent message.
    pub(crate) fn sent<V>(&mut self, at: Duration, to: &[NodeId], message: &Message<V>) {
        if let Some(info) = info(message) {
            self.keep(at, Direction::Sent, Peers::of(to), info);
        }
    }

    /// Records a received message.
    pub(crate) fn received<V>(&mut self, at: Duration, from: NodeId, message: &Message<V>) {
        if let Some(info) = info(message) {
            self.keep(at, Direction::Received, Peers::One(from), info);
        }
    }

    /// Records that this node has learned that the slots from `first` to `last` are chosen.
    pub(crate) fn learned(&mut self, at: Duration, first: Slot, last: Slot) {
        let slots = (Some(first), Some(last));
        let info = EventInfo::new(What::Learned, None, slots, Detail::None);
        self.keep(at, Direction::Local, Peers::None, info);
    }

    /// Records an event reported by the Paxos core. `me` is this node's id.
    pub(crate) fn record_note(&mut self, at: Duration, me: NodeId, note: &Note) {
        let local = |what, ballot| EventInfo::new(what, ballot, (None, None), Detail::None);
        let (peers, info) = match *note {
            Note::PreVoting => (Peers::None, local(What::PreVoting, None)),
            Note::Campaigning(ballot) => (Peers::None, local(What::Campaigns, Some(ballot))),
            Note::CampaignLost(ballot) => (Peers::None, local(What::CampaignLost, Some(ballot))),
            Note::Leading(ballot) => (Peers::None, local(What::Leads, Some(ballot))),
            Note::SteppedDown(ballot, why) => {
                let info = local(What::StepsDown, Some(ballot));
                (Peers::None, EventInfo { detail: Detail::StepDown(why), ..info })
            }
            Note::Following(leader, ballot) => {
                (Peers::One(leader), local(What::Follows, Some(ballot)))
            }
            Note::LeaderLost(leader) => (Peers::One(leader), local(What::LeaderLost, None)),
            Note::Refused(from, offence) => {
                let info = local(What::RefusedMessage, None);
                (Peers::One(from), EventInfo { detail: Detail::Offence(offence), ..info })
            }
            Note::ProposerClash(ballot) => (Peers::None, local(What::ProposerClash, Some(ballot))),
            Note::Fenced { by, ballot, last } => {
                let slots = (None, Some(last).filter(|last| last.0 > 0));
                (Peers::One(by), EventInfo::new(What::Fenced, Some(ballot), slots, Detail::None))
            }
            Note::PromisedItself { ballot, first_unchosen, votes } => {
                let detail = Detail::Votes(votes, 0, 1);
                let info = EventInfo::new(
                    What::Promise,
                    Some(ballot),
                    (Some(first_unchosen), None),
                    detail,
                );
                return self.keep(at, Direction::Sent, Peers::One(me), info);
            }
            Note::AcceptedItself { ballot, first, last, .. } => {
                let slots = (Some(first), Some(last));
                let info = EventInfo::new(What::Accepted, Some(ballot), slots, Detail::None);
                return self.keep(at, Direction::Sent, Peers::One(me), info);
            }
            // These events only announce outgoing messages, which `Recorder::sent` handles.
            Note::Proposed { .. } | Note::ReadRound => return,
        };
        self.keep(at, Direction::Local, peers, info);
    }

    /// Records the autopilot's decision to replace the failed acceptor `dead` with `learner`. If
    /// `learner` is `None`, `dead` stops being an acceptor and is not replaced. If `dry_run` is
    /// set, the decision is not carried out.
    pub(crate) fn autopilot(
        &mut self,
        at: Duration,
        learner: Option<NodeId>,
        dead: NodeId,
        dry_run: bool,
    ) {
        let about: Vec<NodeId> = learner.into_iter().chain([dead]).collect();
        let info = EventInfo::new(What::Autopilot, None, (None, None), Detail::DryRun(dry_run));
        self.keep(at, Direction::Local, Peers::of(&about), info);
    }

    /// Returns the number of buffered events, and the capacity.
    pub(crate) fn depth(&self) -> Depth {
        Depth::new("events recorded", self.ring.len(), EVENTS_MAX)
    }

    /// Appends an event, and evicts the oldest event if the ring is full.
    fn keep(&mut self, at: Duration, direction: Direction, peers: Peers, info: EventInfo) {
        if self.ring.len() >= EVENTS_MAX
            && let Some(oldest) = self.ring.pop_front()
            && matches!(oldest.what, What::Accept | What::Accepted | What::Learned)
        {
            self.forgotten = self.forgotten.max(oldest.last.unwrap_or_default());
        }
        let EventInfo { what, ballot, first, last, detail } = info;
        let ballot = ballot.map(|ballot| ballot.number);
        self.ring.push_back(Recorded { at, direction, what, peers, ballot, first, last, detail });
        self.end += 1;
    }

    /// Returns the number of the oldest buffered event.
    fn oldest(&self) -> u64 {
        self.end - self.ring.len() as u64
    }

    /// Creates an empty recorder for a node whose slots up to `chosen` are already chosen.
    pub(crate) fn beginning_at(chosen: Slot) -> Recorder {
        Recorder { forgotten: chosen, ..Recorder::default() }
    }

    /// Records that the node skipped all slots up to this one by installing a snapshot.
    pub(crate) fn skipped(&mut self, slot: Slot) {
        self.forgotten = self.forgotten.max(slot);
    }

    /// Returns whether events about the slot may be missing.
    pub(super) fn forgot(&self, slot: Slot) -> bool {
        slot <= self.forgotten
    }

    /// Returns up to `most` events that show how a slot was chosen, each with its number.
    pub(crate) fn about(&self, slot: Slot, most: usize) -> impl Iterator<Item = (u64, &Recorded)> {
        let number = |slot: Option<Slot>| slot.map(|slot| slot.0);
        let covers = move |(_, recorded): &(u64, &Recorded)| {
            recorded.what.covers(number(recorded.first), number(recorded.last), slot.0)
        };
        (self.oldest()..).zip(&self.ring).filter(covers).take(most)
    }

    /// Copies a page of events, starting at number `since` or at the oldest event still buffered.
    pub(crate) fn recall(&self, since: u64) -> Recalled {
        let oldest = self.oldest();
        let first = since.clamp(oldest, self.end);
        // The offset is at most the ring's length, so it fits in a `usize`.
        let skipped = usize::try_from(first - oldest).unwrap_or(usize::MAX);
        let until = self.ring.len().min(skipped.saturating_add(RECALL_EVENTS_MAX));
        let events = self.ring.range(skipped..until).cloned().collect();
        Recalled { first, events, end: self.end }
    }
}

impl EventInfo {
    fn new(
        what: What,
        ballot: Option<Ballot>,
        (first, last): (Option<Slot>, Option<Slot>),
        detail: Detail,
    ) -> EventInfo {
        EventInfo { what, ballot, first, last, detail }
    }
}

/// Summarizes a message, or returns `None` if messages of its kind are not recorded.
fn info<V>(message: &Message<V>) -> Option<EventInfo> {
    let count = |length: usize| u32::try_from(length).unwrap_or(u32::MAX);
    let run_end = |first: Slot, length: usize| {
        let more = (length as u64).checked_sub(1)?;
        first.0.checked_add(more).map(Slot)
    };
    let none = (None, None);
    let pledge = match message {
        Message::Pledge(pledge) => pledge,
        Message::Statement(statement) => {
            return Some(match statement {
                Statement::Prepare { ballot, first, .. } => {
                    EventInfo::new(What::Prepare, Some(*ballot), (Some(*first), None), Detail::None)
                }
                Statement::Accept { ballot, first, entries, .. } => {
                    let slots = (Some(*first), run_end(*first, entries.len()));
                    EventInfo::new(What::Accept, Some(*ballot), slots, Detail::None)
                }
                Statement::Refused { ballot, promised, hears } => {
                    let detail = Detail::Promised(promised.number, hears.map(|b| b.number));
                    EventInfo::new(What::Refused, Some(*ballot), none, detail)
                }
                Statement::Chosen { ballot, chosen } => {
                    EventInfo::new(What::Chosen, Some(*ballot), (None, Some(*chosen)), Detail::None)
                }
                Statement::PreVoteRequest { .. } => {
                    EventInfo::new(What::PreVoteRequest, None, none, Detail::None)
                }
                Statement::PreVoteAnswer { promised, hears, .. } => {
                    let detail = Detail::Promised(promised.number, hears.map(|b| b.number));
                    EventInfo::new(What::PreVoteAnswer, None, none, detail)
                }
                Statement::TransferLeadership { ballot } => {
                    EventInfo::new(What::TransferLeadership, Some(*ballot), none, Detail::None)
                }
                Statement::RequestTransfer { .. } => {
                    EventInfo::new(What::RequestTransfer, None, none, Detail::None)
                }
                Statement::Forward { commands, .. } => {
                    let detail = Detail::Commands(count(commands.len()));
                    EventInfo::new(What::Forward, None, none, detail)
                }
                Statement::Fetch { first } => {
                    EventInfo::new(What::Fetch, None, (Some(*first), None), Detail::None)
                }
                Statement::Fetched { first, entries, .. } => {
                    let slots = (Some(*first), run_end(*first, entries.len()));
                    EventInfo::new(What::Fetched, None, slots, Detail::None)
                }
                Statement::Heartbeat { .. }
                | Statement::HeartbeatAck { .. }
                | Statement::ReadIndexRequest { .. }
                | Statement::ReadIndex { .. }
                | Statement::StateRequest { .. }
                | Statement::StateReport(_) => return None,
            });
        }
    };
    Some(match pledge {
        Pledge::Promise { ballot, first_unchosen, votes, part, parts, .. } => {
            let detail = Detail::Votes(count(votes.len()), *part, *parts);
            EventInfo::new(What::Promise, Some(*ballot), (Some(*first_unchosen), None), detail)
        }
        Pledge::Accepted { ballot, first, last, .. } => {
            EventInfo::new(What::Accepted, Some(*ballot), (Some(*first), Some(*last)), Detail::None)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fetch(recorder: &mut Recorder, first: u64) {
        let message: Message<u64> = Statement::Fetch { first: Slot(first) }.into();
        recorder.sent(Duration::ZERO, &[NodeId(2)], &message);
    }

    #[test]
    fn evicted_and_earlier_slots_are_reported_as_forgotten() {
        let mut recorder = Recorder::beginning_at(Slot(5));
        assert!(recorder.forgot(Slot(5)) && !recorder.forgot(Slot(6)));
        recorder.learned(Duration::ZERO, Slot(6), Slot(7));
        (0..EVENTS_MAX as u64 - 1).for_each(|first| fetch(&mut recorder, first));
        assert!(!recorder.forgot(Slot(6)), "it is still there");
        fetch(&mut recorder, 1);
        assert!(recorder.forgot(Slot(7)) && !recorder.forgot(Slot(8)));
    }

    #[test]
    fn the_ring_keeps_the_newest_events_and_their_numbers() {
        let mut recorder = Recorder::default();
        let total = EVENTS_MAX as u64 + 10;
        (0..total).for_each(|first| fetch(&mut recorder, first));
        assert_eq!(recorder.ring.len(), EVENTS_MAX);
        let oldest = recorder.recall(0);
        assert_eq!((oldest.first, oldest.end), (10, total));
        assert_eq!(oldest.events.len(), RECALL_EVENTS_MAX);
        assert_eq!(oldest.events[0].first, Some(Slot(10)));
        let mut next = oldest.next();
        let mut seen = oldest.events.len();
        while next < total {
            let page = recorder.recall(next);
            assert_eq!(page.first, next);
            assert_eq!(page.events[0].first, Some(Slot(next)));
            (next, seen) = (page.next(), seen + page.events.len());
        }
        assert_eq!(seen, EVENTS_MAX);
        assert_eq!(
            recorder.recall(u64::MAX),
            Recalled { first: total, events: vec![], end: total }
        );
    }

    #[test]
    fn heartbeats_and_reads_are_left_out() {
        let mut recorder = Recorder::default();
        let ballot = Ballot::ZERO;
        let request_pre_votes: Statement<u64> = Statement::PreVoteRequest { round: 1 };
        let read = Statement::ReadIndex { origin: NodeId(1), token: 1, index: Slot(1) };
        let heartbeat = Statement::Heartbeat {
            ballot,
            round: 1,
            chosen: Slot(1),
            configuration: paxos_ssh_core::paxos::configuration::ConfigurationNumber(1),
        };
        for statement in [request_pre_votes, read, heartbeat] {
            recorder.received(Duration::ZERO, NodeId(2), &statement.into());
        }
        let whats: Vec<What> = recorder.ring.iter().map(|recorded| recorded.what).collect();
        assert_eq!(whats, [What::PreVoteRequest]);
    }

    #[test]
    fn one_event_stands_for_a_batch_of_slots() {
        let mut recorder = Recorder::default();
        let accept: Statement<u64> = Statement::Accept {
            ballot: Ballot { number: ProposalNumber::from_raw(101), ..Ballot::ZERO },
            configuration: paxos_ssh_core::paxos::configuration::ConfigurationNumber(1),
            first: Slot(8),
            entries: std::iter::repeat_with(|| {
                std::sync::Arc::new(paxos_ssh_core::paxos::message::Entry::noop())
            })
            .take(3)
            .collect(),
            chosen: Slot(7),
        };
        recorder.sent(Duration::from_secs(9), &[NodeId(2), NodeId(3)], &accept.into());
        let expected = Recorded {
            at: Duration::from_secs(9),
            direction: Direction::Sent,
            what: What::Accept,
            peers: Peers::Many([NodeId(2), NodeId(3)].into()),
            ballot: Some(ProposalNumber::from_raw(101)),
            first: Some(Slot(8)),
            last: Some(Slot(10)),
            detail: Detail::None,
        };
        assert_eq!(recorder.recall(0).events, [expected]);
    }

    #[test]
    fn an_own_acceptance_is_a_vote_like_any_other() {
        let mut recorder = Recorder::default();
        let first = Slot(8);
        let last = Slot(10);
        let generation = paxos_ssh_core::paxos::ballot::VoterGeneration(1);
        let note = Note::AcceptedItself { ballot: Ballot::ZERO, generation, first, last };
        recorder.record_note(Duration::ZERO, NodeId(1), &note);
        let event = &recorder.recall(0).events[0];
        assert_eq!((event.direction, event.what), (Direction::Sent, What::Accepted));
        assert_eq!(event.peers, Peers::One(NodeId(1)));
    }
}
