//! The Paxos proposer. It runs phase 1 once for all future slots, and then phase 2 for each batch.
//!
//! ```text
//!            campaign                 promises from a phase-1 quorum,
//!   Idle ───────────────▶ Preparing ──────── caught up      ───────────▶ Leading
//!    ▲  ◀── timed out, ──┘    ▲                                          │  │
//!    │      higher ballot     └────────── higher promise heard ──────────┘  │
//!    └──────────── quorum lost, superseded, handed over ────────────────────┘
//! ```
//!
//! A new leader first proposes the values recovered in phase 1, taking the vote with the highest
//! ballot for each slot (P2c of "Paxos Made Simple" §2.2). It fills any gaps between those slots
//! with no-ops. After the recovered slots it proposes another no-op, which is called the leader's
//! *first no-op*. Only then does it propose client commands.
//!
//! A leader never proposes for a slot that a promise reported as chosen, never proposes two values
//! for a slot under one ballot, and stays within a window of α slots beyond the chosen prefix.
//!
//! Batching needs no timer. While [`BATCHES_IN_FLIGHT_MAX`] batches are waiting for votes, new
//! commands queue up and form the next batch. A command may therefore wait for one extra round
//! trip. The number of batches in flight also depends on the network:
//!
//! - If a round trip is faster than a disk sync, a small batch is held back while another batch is
//!   in flight. Sending it would gain nothing, because it would have to wait until the acceptors
//!   have synced the earlier batch.
//! - On high-latency links, more batches than usual may be in flight.

pub(crate) mod candidate;
pub(super) mod flight;
mod found;
pub mod mark;
mod pipeline;
mod queue;
mod read_index;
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
use flight::{Capacity, PIPELINE_DEPTH_MAX};
use pipeline::{Batch, ChosenSamples, send};
use queue::CommandQueue;
use stamps::Stamps;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The usual limit on the batches that wait for votes at once: one travelling to the acceptors, one
/// being written, one whose votes are returning, and a spare. Except on high-latency links, a
/// higher limit would only make batches smaller.
pub const BATCHES_IN_FLIGHT_MAX: usize = 4;

/// The maximum number of entries in a batch. It keeps the time to handle a frame well under 1 ms.
const BATCH_ENTRIES_MAX: usize = 1024;

/// The size in bytes at which a batch is full. A single value may exceed it.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// On low-latency links, a batch is held back until the previous one is chosen, unless at least
/// this many commands or bytes are queued.
const BATCH_THRESHOLD: (usize, usize) = (128, 64 << 10);

/// The leader's view of a follower.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Follower {
    /// Ticks since the follower last acknowledged this leader.
    pub(super) silent: u32,
    /// Ticks since the follower last sent any response, including a refusal.
    pub(super) unheard: u32,
    /// The newest heartbeat round that the follower acknowledged.
    pub(super) round: u64,
    /// Whether the follower's disk is healthy.
    pub(super) disk_ok: bool,
    /// The longest time that the follower recently took to vote for a batch, in ticks.
    pub(super) vote_ticks: u32,
}

/// The state of a leader (phase 2).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Leading<V> {
    pub(super) ballot: Ballot,
    /// The configuration in which `ballot` is valid.
    pub(super) configuration: ConfigurationNumber,
    /// The slot of this leader's first proposal.
    pub(super) start: Slot,
    /// The slot of the next proposal.
    pub(super) next: Slot,
    /// The slot of this leader's first no-op. Reads may start once it is chosen.
    pub(super) first_noop: Slot,
    /// The entries recovered in phase 1, with gaps filled. They are proposed before anything else.
    pub(super) recovered: VecDeque<Arc<Entry<V>>>,
    /// Entries that the leader created itself and has not proposed yet, such as a new
    /// configuration. There are at most two.
    pub(super) own: VecDeque<Payload<V>>,
    /// Whether this leader has proposed a configuration.
    pub(super) proposes_change: bool,
    /// The batches in flight, oldest first.
    pub(super) batches: VecDeque<Batch<V>>,
    /// The limit on bytes in flight, at which no further batch is sent. See [`flight`].
    pub(super) flight_bytes_max: usize,
    /// The number of the latest round of heartbeats.
    pub(super) round: u64,
    /// Ticks since the last regular heartbeat. The counter starts at its maximum, so that a new
    /// leader sends a heartbeat at its first tick. Members without a role need that heartbeat to
    /// learn of the new leader, because they receive no proposals.
    pub(super) since_heartbeat: u32,
    /// The number of regular heartbeats sent so far.
    pub(super) heartbeats: u32,
    /// The members without a role that have confirmed that they follow this leader.
    pub(super) following_clients: BTreeSet<NodeId>,
    /// The end of the chosen prefix that was last announced to the followers.
    pub(super) announced: Slot,
    pub(super) followers: BTreeMap<NodeId, Follower>,
    /// The end of the chosen prefix that each node reported. This includes acceptors that lost
    /// their log and cannot vote.
    pub(super) positions: BTreeMap<NodeId, Slot>,
    /// Earlier ends of the chosen prefix, which show whether a follower lags by seconds.
    pub(super) earlier: ChosenSamples,
    /// The voter generation that each node reported, including nodes that do not vote yet. A voter
    /// generation is the ID of a node's log.
    pub(super) generations: BTreeMap<NodeId, VoterGeneration>,
    pub(super) transfer: Option<Transfer>,
}

/// The proposer's current state.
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
    /// Whether this process has issued a ballot since it started. Only then does a higher ballot
    /// with this proposer ID prove that another process is using the ID. Before that, such a ballot
    /// could be one that this node issued before it restarted.
    pub(super) issued: bool,
    pub(super) phase: Phase<V>,
    pub(super) queue: CommandQueue<V>,
    /// Whether a round trip to the acceptors is faster than a disk sync.
    pub(super) low_latency: bool,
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
            low_latency: false,
        }
    }

    /// Returns the ballot under which this node leads, if it is the leader.
    pub fn leading(&self) -> Option<Ballot> {
        match &self.phase {
            Phase::Leading(leading) => Some(leading.ballot),
            Phase::Idle | Phase::Preparing(_) => None,
        }
    }

    /// Returns the ballot for which this node collects promises, if it is a candidate.
    pub fn preparing(&self) -> Option<Ballot> {
        match &self.phase {
            Phase::Preparing(preparing) => Some(preparing.ballot),
            Phase::Idle | Phase::Leading(_) => None,
        }
    }

    /// Returns the highest ballot seen.
    pub fn highest(&self) -> Ballot {
        self.highest
    }

    /// Returns the number of commands waiting to be proposed.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Returns the number of slots that are proposed but not yet known to be chosen.
    #[inline]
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

    /// Records a ballot. Returns true if it shows that another process uses this proposer's ID.
    pub(super) fn observe_ballot(&mut self, ballot: Ballot) -> bool {
        let clash = self.issued
            && ballot > self.highest
            && ballot.number.proposer() == self.id
            && ballot.incarnation != self.incarnation;
        self.highest = self.highest.max(ballot);
        clash
    }

    /// Stops leading or campaigning. Queued commands are dropped, and the nodes that received them
    /// from clients retry them.
    pub(super) fn stop(&mut self, why: Option<StepDown>, out: &mut Outbox<'_, V>) {
        match &self.phase {
            Phase::Idle => return,
            Phase::Preparing(preparing) => out.emit(Note::CampaignLost(preparing.ballot)),
            Phase::Leading(leading) => {
                let why = if leading.transfer.as_ref().is_some_and(|h| h.requested) {
                    StepDown::Transferred
                } else {
                    why.unwrap_or(StepDown::Superseded)
                };
                out.emit(Note::SteppedDown(leading.ballot, why));
            }
        }
        self.phase = Phase::Idle;
        self.queue.clear(out);
    }

    /// Proposes the waiting entries, as far as the pipeline and the window allow.
    pub(super) fn flush(
        &mut self,
        chosen: Slot,
        (stamps, timing): (Stamps, Timing),
        high_latency: bool,
        configurations: &Configurations,
        out: &mut Outbox<'_, V>,
    ) {
        loop {
            let Phase::Leading(leading) = &mut self.phase else { return };
            self.queue.drop_late(out);
            let window_end = Slot(chosen.0.saturating_add(configurations.window()));
            // `configuration_end` is set while a membership change is pending. It is the last slot
            // for which this leader's ballot is valid.
            let configuration_end = if planted!(PhaseOneOnce) {
                None
            } else {
                configurations.last_slot_of(leading.configuration)
            };
            let end = configuration_end.map_or(window_end, |last| last.min(window_end));
            let space = end.0.saturating_sub(leading.next.previous().0);

            let has_own = !leading.recovered.is_empty() || !leading.own.is_empty();
            // As an exception, do not hold small commands back while a large value is in flight.
            // During that long wait, another large value could join their batch and slow them down.
            let is_behind_values = leading.batches.iter().any(Batch::ends_with_large_value);
            let is_due = has_own || is_behind_values || self.queue.holds(BATCH_THRESHOLD);
            let may_wait = !is_due && configuration_end.is_none();
            let holds_back = self.low_latency && may_wait && !leading.batches.is_empty();
            if space == 0 || holds_back {
                return;
            }

            let capacity =
                leading.free_capacity(high_latency && !self.low_latency, self.queue.now());
            let Some(capacity) = capacity else { return };
            let space = usize::try_from(space).unwrap_or(usize::MAX).min(BATCH_ENTRIES_MAX);
            let (entries, commands) = match capacity {
                Capacity::Any => self.next_batch(space, stamps, configuration_end.is_some(), out),
                Capacity::Urgent if has_own || configuration_end.is_some() => return,
                Capacity::Urgent => self.urgent_batch(space, stamps, out),
            };
            if entries.is_empty() {
                return;
            }

            let Phase::Leading(leading) = &self.phase else { return };
            let mut batch = Batch::new(leading, entries, capacity, self.queue.now());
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

            // Also send the batch to the members of the next configuration, so that they do not
            // have to fetch these entries later.
            let newest = configurations.newest();
            let peers = governing.participants().chain(newest.participants());
            let peers = peers.filter(|id| !behind.contains(id));
            let receivers: BTreeSet<NodeId> = peers.chain([out.me]).collect();
            let Phase::Leading(leading) = &mut self.phase else { return };
            leading.next = batch.last().next();
            send(leading.ballot, &batch, receivers, chosen, configurations, out);
            leading.announced = chosen;
            out.emit(Note::Proposed { last: batch.last(), commands });
            leading.batches.push_back(batch);
        }
    }

    /// Builds a batch of up to `space` entries, and returns it with its number of commands.
    ///
    /// `fills_with_noops` is true while a membership change is pending. The change takes effect
    /// only after the remaining slots of the old configuration are chosen, and reads are blocked
    /// until then. To shorten that wait, those slots are filled with no-ops, which replicate faster
    /// than commands.
    fn next_batch(
        &mut self,
        space: usize,
        stamps: Stamps,
        fills_with_noops: bool,
        out: &mut Outbox<'_, V>,
    ) -> (Vec<Arc<Entry<V>>>, u64) {
        let Phase::Leading(leading) = &mut self.phase else { return (Vec::new(), 0) };
        let is_staying_leader = leading.transfer.is_none();
        let takes_commands = is_staying_leader
            && leading.may_stamp(stamps)
            && (!fills_with_noops || planted!(ChangeFilledWithCommands));
        let mut entries: Vec<Arc<Entry<V>>> = Vec::new();
        let mut bytes = 0;
        let mut commands = 0;
        while entries.len() < space && bytes < BATCH_BYTES_MAX {
            let slot = Slot(leading.next.0 + entries.len() as u64);
            let entry = if let Some(found) = leading.recovered.pop_front() {
                let is_first_noop = leading.recovered.is_empty();
                commands +=
                    u64::from(!is_first_noop && matches!(found.payload, Payload::Command(_)));
                found
            } else if let Some(payload) = leading.own.pop_front_if(|_| is_staying_leader) {
                leading.stamped(payload, stamps)
            } else if let Some(command) =
                takes_commands.then(|| self.queue.pop(slot, stamps.applied, out)).flatten()
            {
                commands += 1;
                leading.stamped(Payload::Command(command), stamps)
            } else if fills_with_noops {
                Arc::new(Entry::noop())
            } else {
                break;
            };
            bytes += entry.weight();
            entries.push(entry);
        }
        (entries, commands)
    }

    /// Like `next_batch`, but takes only urgent commands, such as lease renewals. The batch is kept
    /// small. A large batch would be sent over the separate connection for large messages, where it
    /// could queue behind large values.
    fn urgent_batch(
        &mut self,
        space: usize,
        stamps: Stamps,
        out: &mut Outbox<'_, V>,
    ) -> (Vec<Arc<Entry<V>>>, u64) {
        let mut entries = Vec::new();
        let mut bytes = 0;
        while let Phase::Leading(leading) = &self.phase
            && leading.transfer.is_none()
            && leading.may_stamp(stamps)
            && entries.len() < space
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

    /// Returns whether `entry`, which was chosen at `slot`, differs from this leader's proposal for
    /// that slot. If so, another node leads with a higher ballot, and this leader must step down
    /// immediately. Otherwise this leader would announce the slot as chosen, and its followers
    /// would apply the proposal that they received from it instead of `entry`.
    #[inline]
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

    /// Returns the highest slot proposed under this ballot, which is the read index for new reads.
    pub(super) fn last_proposed(&self) -> Slot {
        match &self.phase {
            Phase::Leading(leading) => leading.next.previous(),
            Phase::Idle | Phase::Preparing(_) => Slot(0),
        }
    }

    /// Returns the lengths and limits of the proposer's queues. `votes` is the maximum number of
    /// votes that all acceptors together may hold.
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
            Depth::new("batches in flight", batches, PIPELINE_DEPTH_MAX),
            Depth::new("slots in flight", in_flight, PIPELINE_DEPTH_MAX * BATCH_ENTRIES_MAX),
        ]
    }

    /// Panics if an invariant of the proposer is violated.
    #[inline]
    pub(super) fn invariants(&self, chosen: Slot, window: u64) {
        if let Phase::Leading(leading) = &self.phase {
            assert!(
                leading.ballot.number.proposer() == self.id,
                "the leader uses another node's ballot"
            );
            assert!(
                leading.ballot <= self.highest,
                "the leader's ballot is above the highest seen"
            );
            assert!(leading.batches.len() <= PIPELINE_DEPTH_MAX, "the pipeline overflows");
            let mut expected = None;
            for batch in &leading.batches {
                assert!(expected.is_none_or(|slot| slot == batch.first), "a gap between batches");
                expected = Some(batch.last().next());
            }
            assert!(
                expected.is_none_or(|slot| slot == leading.next),
                "the last batch ends at the wrong slot"
            );
            let ahead = leading.next.previous().0.saturating_sub(chosen.0);
            assert!(ahead <= window, "proposed {ahead} slots ahead of a window of {window}");
        }
    }
}
