//! The proposer: gets promises, then gets values accepted, one phase 1 for all slots that follow.
//!
//! ```text
//!            campaign                 promises from a phase-1 quorum,
//!   Idle ───────────────▶ Preparing ──────── caught up      ───────────▶ Leading
//!    ▲  ◀── timed out, ──┘    ▲                                          │  │
//!    │      higher ballot     └────────── higher promise heard ──────────┘  │
//!    └──────────── quorum lost, superseded, handed over ────────────────────┘
//! ```
//!
//! A leader takes up what phase 1 found (the value of the highest ballot, for each slot; P2c of
//! "Paxos Made Simple" §2.2), fills the gaps with no-ops, adds a no-op of its own, and only then
//! proposes for clients. It never proposes below the highest first unchosen slot among its
//! promises, never two values for one slot in one ballot, and never further than α beyond what is
//! chosen.
//!
//! Batches form by themselves: while [`BATCHES_IN_FLIGHT_MAX`] batches await their votes, whatever
//! arrives waits and shares the next one. The cost is that a lone late-comer may wait for one round
//! trip more. Where a round trip is shorter than a sync, a second batch would only wait at the
//! disks, so few commands wait while any batch is in flight. On long lines, more are in flight.

pub(crate) mod candidate;
pub(super) mod flight;
mod found;
pub mod mark;
mod pipeline;
mod queue;
pub(crate) mod reads;
pub mod stamps;

use super::ballot::{Ballot, Incarnation, NodeId, ProposerId, Slot, VoterGeneration};
use super::configuration::{ConfigurationNumber, Configurations};
use super::depths::Depth;
use super::effects::{Note, StepDown};
use super::lanes::BULK_BYTES;
use super::leadership_transfer::Transfer;
use super::message::{Entry, Payload, Value};
use super::outbox::Outbox;
use super::timing::Timing;
use candidate::Preparing;
use flight::{Capacity, PLACES_MAX};
use pipeline::{Batch, EarlierChosen, send};
use queue::CommandQueue;
use stamps::Stamps;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Batches of proposals that may await their votes at once: one on its way to the disks, one being
/// voted on, one on its way back, and one to spare. More would only make batches smaller.
pub const BATCHES_IN_FLIGHT_MAX: usize = 4;

/// Entries in one batch; keeps a frame's handling well under a millisecond.
const BATCH_ENTRIES_MAX: usize = 1024;

/// Bytes in one batch; a larger value travels alone.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// On short links, so many commands or bytes are worth a sync of their own.
const WORTH_A_BATCH: (usize, usize) = (128, 64 << 10);

/// What the leader knows of an acceptor.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Follower {
    /// Ticks since it last agreed that this node leads.
    pub(super) silent: u32,
    /// Ticks since it last answered at all, be it with a refusal.
    pub(super) unheard: u32,
    /// The newest heartbeat round that it acknowledged.
    pub(super) round: u64,
    /// Whether its disk keeps up.
    pub(super) fit: bool,
    /// How long it took to vote for a batch, in ticks: the longest time of late.
    pub(super) voting: u32,
}

/// Phase 2.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Leading<V> {
    pub(super) ballot: Ballot,
    /// It leads for the slots that this one governs.
    pub(super) configuration: ConfigurationNumber,
    pub(super) next: Slot,
    /// The slot of this leader's own first no-op; once chosen, reads may start.
    pub(super) first_noop: Slot,
    /// Found in phase 1, gaps filled: to be proposed before anything else.
    pub(super) recovered: VecDeque<Arc<Entry<V>>>,
    /// What the leader itself wants in the log; there is one at a time, or two.
    pub(super) own: VecDeque<Payload<V>>,
    /// Whether it proposed a configuration.
    pub(super) proposes_change: bool,
    pub(super) batches: VecDeque<Batch<V>>,
    /// No further batch leaves while so many bytes are in flight: see [`flight`].
    pub(super) flight_bytes_max: usize,
    pub(super) round: u64,
    /// Ticks since the last regular heartbeat. As if it were long ago at first: the one that is due
    /// then makes the leader known to clients, behind its first proposals.
    pub(super) quiet: u32,
    /// Regular heartbeats so far.
    pub(super) regular: u32,
    /// Clients that answered that they follow.
    pub(super) following_clients: BTreeSet<NodeId>,
    /// The end of the chosen prefix that the others were told last.
    pub(super) told: Slot,
    pub(super) followers: BTreeMap<NodeId, Follower>,
    /// The end of the chosen prefix that each node reported, also an acceptor that lost its log and
    /// does not count.
    pub(super) positions: BTreeMap<NodeId, Slot>,
    pub(super) earlier: EarlierChosen,
    /// In which life of its log each node votes, or could.
    pub(super) generations: BTreeMap<NodeId, VoterGeneration>,
    pub(super) transfer: Option<Transfer>,
}

/// Where the proposer stands.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Phase<V> {
    Idle,
    Preparing(Preparing<V>),
    Leading(Box<Leading<V>>),
}

/// The proposer of one node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Proposer<V> {
    pub(super) id: ProposerId,
    pub(super) incarnation: Incarnation,
    /// The highest ballot seen anywhere.
    pub(super) highest: Ballot,
    /// Whether this run of the process issued a ballot. Before that, a ballot under its id may be
    /// one of an earlier run; afterwards it is another process's.
    pub(super) issued: bool,
    pub(super) phase: Phase<V>,
    pub(super) queue: CommandQueue<V>,
    /// Whether a round trip to the acceptors is shorter than a sync.
    pub(super) are_links_short: bool,
}

impl<V: Value> Proposer<V> {
    pub(super) fn new(id: ProposerId, incarnation: Incarnation, highest: Ballot) -> Proposer<V> {
        Proposer {
            id,
            incarnation,
            highest,
            issued: false,
            phase: Phase::Idle,
            queue: CommandQueue::new(),
            are_links_short: false,
        }
    }

    /// The ballot under which this node leads.
    pub fn leading(&self) -> Option<Ballot> {
        match &self.phase {
            Phase::Leading(leading) => Some(leading.ballot),
            Phase::Idle | Phase::Preparing(_) => None,
        }
    }

    /// The ballot for which this node collects promises.
    pub fn preparing(&self) -> Option<Ballot> {
        match &self.phase {
            Phase::Preparing(preparing) => Some(preparing.ballot),
            Phase::Idle | Phase::Leading(_) => None,
        }
    }

    /// The highest ballot seen.
    pub fn highest(&self) -> Ballot {
        self.highest
    }

    /// Commands that wait for a place in a batch.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Slots proposed and not known chosen.
    pub fn in_flight(&self) -> usize {
        match &self.phase {
            Phase::Leading(leading) => leading.batches.iter().map(|b| b.entries.len()).sum(),
            Phase::Idle | Phase::Preparing(_) => 0,
        }
    }

    pub(super) fn leading_mut(&mut self) -> Option<&mut Leading<V>> {
        match &mut self.phase {
            Phase::Leading(leading) => Some(leading),
            Phase::Idle | Phase::Preparing(_) => None,
        }
    }

    /// Takes note of a ballot. Answers whether another process issues ballots under this proposer's
    /// id.
    pub(super) fn see(&mut self, ballot: Ballot) -> bool {
        let clash = self.issued
            && ballot > self.highest
            && ballot.number.proposer() == self.id
            && ballot.incarnation != self.incarnation;
        self.highest = self.highest.max(ballot);
        clash
    }

    /// Neither leads nor campaigns any longer. Commands in the queue are given up; the nodes that
    /// hold their requests propose them again.
    pub(super) fn stop(&mut self, why: Option<StepDown>, out: &mut Outbox<'_, V>) {
        match &self.phase {
            Phase::Idle => return,
            Phase::Preparing(preparing) => out.note(Note::CampaignLost(preparing.ballot)),
            Phase::Leading(leading) => {
                let why = if leading.transfer.as_ref().is_some_and(|h| h.asked) {
                    StepDown::Transferred
                } else {
                    why.unwrap_or(StepDown::Superseded)
                };
                out.note(Note::SteppedDown(leading.ballot, why));
            }
        }
        self.phase = Phase::Idle;
        self.queue.clear(out);
    }

    /// Proposes what waits, as far as the pipeline and the window allow.
    pub(super) fn flush(
        &mut self,
        chosen: Slot,
        (stamps, timing): (Stamps, Timing),
        are_lines_long: bool,
        configurations: &Configurations,
        out: &mut Outbox<'_, V>,
    ) {
        loop {
            let Phase::Leading(leading) = &mut self.phase else { return };
            self.queue.drop_late(out);
            let window_end = Slot(chosen.0.saturating_add(configurations.window()));
            let last = configurations.last_slot_of(leading.configuration);
            let last = last.filter(|_| !planted!(PhaseOneOnce));
            let end = last.map_or(window_end, |last| last.min(window_end));
            let room = end.0.saturating_sub(leading.next.previous().0);
            let has_own = !leading.recovered.is_empty() || !leading.own.is_empty();
            // Behind large values, a small command would wait to share the next large one's batch.
            let is_behind_values = leading.batches.iter().any(Batch::ends_with_large_value);
            let is_due = has_own || is_behind_values || self.queue.holds(WORTH_A_BATCH);
            let may_wait = !is_due && last.is_none();
            let waits = self.are_links_short && may_wait && !leading.batches.is_empty();
            let place =
                leading.free_place(are_lines_long && !self.are_links_short, self.queue.now());
            let Some(place) = place.filter(|_| room > 0 && !waits) else { return };
            let room = usize::try_from(room).unwrap_or(usize::MAX).min(BATCH_ENTRIES_MAX);
            let (entries, commands) = match place {
                Capacity::Any => self.next_batch(room, stamps, last.is_some(), out),
                Capacity::Urgent if has_own || last.is_some() => return,
                Capacity::Urgent => self.urgent_batch(room, stamps, out),
            };
            if entries.is_empty() {
                return;
            }
            let Phase::Leading(leading) = &self.phase else { return };
            let mut batch = Batch::new(leading, entries, place, self.queue.now());
            let governing = configurations.governing(batch.last());
            let acceptors: BTreeSet<NodeId> = governing.acceptors().collect();
            let window = configurations.window();
            let behind = leading.too_far_behind(batch.first, governing, window, timing.election);
            for acceptor in &acceptors {
                let wait = self.vote_wait(*acceptor, batch.bytes, timing);
                batch.await_vote(
                    *acceptor,
                    wait,
                    *acceptor == out.me || !behind.contains(acceptor),
                );
            }
            // Those that only the next configuration names need not fetch what they hear now.
            let newest = configurations.newest();
            let peers = governing.participants().chain(newest.participants());
            let peers = peers.filter(|id| !behind.contains(id));
            let hearers: BTreeSet<NodeId> = peers.chain([out.me]).collect();
            let Phase::Leading(leading) = &mut self.phase else { return };
            leading.next = batch.last().next();
            send(leading.ballot, &batch, hearers, chosen, configurations, out);
            leading.told = chosen;
            out.note(Note::Proposed { last: batch.last(), commands });
            leading.batches.push_back(batch);
        }
    }

    /// Up to `room` entries, and how many of them are commands. Behind a change of the members the
    /// slots are filled with no-ops: reads wait until they are chosen, and commands may be large.
    fn next_batch(
        &mut self,
        room: usize,
        stamps: Stamps,
        fills: bool,
        out: &mut Outbox<'_, V>,
    ) -> (Vec<Arc<Entry<V>>>, u64) {
        let Phase::Leading(leading) = &mut self.phase else { return (Vec::new(), 0) };
        let is_open = leading.transfer.is_none();
        let takes_commands =
            is_open && leading.may_stamp(stamps) && (!fills || planted!(ChangeFilledWithCommands));
        let mut entries: Vec<Arc<Entry<V>>> = Vec::new();
        let (mut bytes, mut commands) = (0, 0);
        while entries.len() < room && bytes < BATCH_BYTES_MAX {
            let slot = Slot(leading.next.0 + entries.len() as u64);
            let entry = if let Some(found) = leading.recovered.pop_front() {
                let is_first_noop = leading.recovered.is_empty();
                commands +=
                    u64::from(!is_first_noop && matches!(found.payload, Payload::Command(_)));
                found
            } else if let Some(payload) = leading.own.pop_front_if(|_| is_open) {
                leading.stamped(payload, stamps)
            } else if let Some(command) =
                takes_commands.then(|| self.queue.pop(slot, stamps.applied, out)).flatten()
            {
                commands += 1;
                leading.stamped(Payload::Command(command), stamps)
            } else if fills {
                Arc::new(Entry::noop())
            } else {
                break;
            };
            bytes += entry.weight();
            entries.push(entry);
        }
        (entries, commands)
    }

    /// The same of the urgent commands, in a batch that needs no bulk lane.
    fn urgent_batch(
        &mut self,
        room: usize,
        stamps: Stamps,
        out: &mut Outbox<'_, V>,
    ) -> (Vec<Arc<Entry<V>>>, u64) {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while let Phase::Leading(leading) = &self.phase
            && leading.transfer.is_none()
            && leading.may_stamp(stamps)
            && entries.len() < room
            && bytes < BULK_BYTES / 2
            && let Some(command) = self.queue.pop_urgent(out)
        {
            let entry = leading.stamped(Payload::Command(command), stamps);
            bytes += entry.weight();
            entries.push(entry);
        }
        let commands = entries.len() as u64;
        (entries, commands)
    }

    /// Whether what was chosen at `slot` shows that another node leads under a higher ballot: it is
    /// not what this leader proposed there, nor what it is about to propose. Such a leader must
    /// fall silent at once: a node that holds its proposal would take "chosen up to here" to mean
    /// that this proposal was chosen.
    pub(super) fn is_overruled(&self, slot: Slot, entry: &Entry<V>) -> bool {
        let Phase::Leading(leading) = &self.phase else { return false };
        let proposed = match slot.0.checked_sub(leading.next.0) {
            Some(ahead) => leading.recovered.get(usize::try_from(ahead).unwrap_or(usize::MAX)),
            None => leading.batches.iter().find(|batch| slot <= batch.last()).and_then(|batch| {
                let at = slot.0.checked_sub(batch.first.0)?;
                batch.entries.get(usize::try_from(at).ok()?)
            }),
        };
        proposed.is_none_or(|proposed| **proposed != *entry)
    }

    /// The highest slot proposed in this ballot; a read that starts now waits for it.
    pub(super) fn last_proposed(&self) -> Slot {
        match &self.phase {
            Phase::Leading(leading) => leading.next.previous(),
            Phase::Idle | Phase::Preparing(_) => Slot(0),
        }
    }

    /// How deep its queues are. `votes` is how many all acceptors together may hold.
    pub(super) fn depths(&self, votes: usize) -> Vec<Depth> {
        let found = match &self.phase {
            Phase::Preparing(preparing) => preparing.found.len(),
            Phase::Idle | Phase::Leading(_) => 0,
        };
        let (batches, in_flight) = match &self.phase {
            Phase::Leading(leading) => (leading.batches.len(), self.in_flight()),
            Phase::Idle | Phase::Preparing(_) => (0, 0),
        };
        let [commands, bytes] = self.queue.depths();
        vec![
            commands,
            bytes,
            Depth::new("votes found in phase 1", found, votes),
            Depth::new("batches in flight", batches, PLACES_MAX),
            Depth::new("slots in flight", in_flight, PLACES_MAX * BATCH_ENTRIES_MAX),
        ]
    }

    /// Panics when the proposer broke a rule of its own.
    pub(super) fn invariants(&self, chosen: Slot, window: u64) {
        if let Phase::Leading(leading) = &self.phase {
            assert!(leading.ballot.number.proposer() == self.id, "leads under a foreign ballot");
            assert!(leading.ballot <= self.highest, "leads above the highest ballot seen");
            assert!(leading.batches.len() <= PLACES_MAX, "the pipeline overflows");
            let mut expected = None;
            for batch in &leading.batches {
                assert!(expected.is_none_or(|slot| slot == batch.first), "a gap between batches");
                expected = Some(batch.last().next());
            }
            assert!(expected.is_none_or(|slot| slot == leading.next), "the last batch is not last");
            let ahead = leading.next.previous().0.saturating_sub(chosen.0);
            assert!(ahead <= window, "proposed {ahead} slots ahead of a window of {window}");
        }
    }
}
