//! Phase 1: a candidate collects promises until it can lead, or gives up.
//!
//! The candidate normally gives up if it has no quorum of promises within a request timeout. It
//! waits longer in two cases:
//!
//! * An acceptor is still writing its promise to a slow disk. The candidate finds this out by
//!   polling the acceptor, so it needs no estimate of the disk's speed. This wait has a limit,
//!   because the disk may hang forever, and another candidate might be able to win without that
//!   acceptor. The limit grows with each failed campaign.
//! * A link is slow, and the bytes of a promise are still arriving.

use super::flight::FIRST_BYTES_MAX;
use super::found::fill_gaps;
use super::{ChosenSamples, Leading, Phase, Proposer};
use crate::paxos::ballot::{Ballot, BallotError, NodeId, Slot, VoterGeneration};
use crate::paxos::configuration::{Configuration, ConfigurationNumber, Configurations};
use crate::paxos::effects::{Note, Offence};
use crate::paxos::message::{Statement, Value, Vote};
use crate::paxos::outbox::Outbox;
use crate::paxos::timing::Timing;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Tracks which parts of one acceptor's promise have arrived. A promise with many votes is sent in
/// several parts.
///
/// If `Prepare` is retransmitted, the acceptor may respond twice. More slots may have been chosen
/// in between, so the second response may split the votes differently. Parts of the two responses
/// must not be mixed, and the response with the higher `first_unchosen` replaces the other.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
struct PromiseParts {
    first_unchosen: Slot,
    /// The total number of parts, or 0 before the first one arrives.
    of: u32,
    arrived: BTreeSet<u32>,
}

/// The state of phase 1.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Preparing<V> {
    pub(crate) ballot: Ballot,
    /// The configuration of slot `first`, whose acceptors vote in this election.
    pub(crate) configuration: ConfigurationNumber,
    /// The first slot that this node did not know to be chosen when the campaign began.
    first: Slot,
    /// The promises received, by acceptor and voter generation (the ID of the acceptor's log).
    promises: BTreeMap<(NodeId, VoterGeneration), PromiseParts>,
    /// For each slot, the vote with the highest ballot and the acceptor that reported it.
    pub(crate) found: BTreeMap<Slot, (NodeId, Vote<V>)>,
    /// The highest `first_unchosen` in any promise, and the acceptor that reported it. All earlier
    /// slots are chosen, and can be fetched from that acceptor.
    first_unchosen: (Slot, Option<NodeId>),
    /// The acceptors that report having promised, but are still writing the promise to disk.
    syncing: BTreeSet<NodeId>,
    /// Ticks since the last sign of progress.
    ticks: u32,
    /// Ticks since the campaign began.
    age: u32,
}

/// The reason why phase 1 was abandoned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CampaignTimeout {
    /// Too few acceptors responded.
    NoResponse,
    /// Enough acceptors responded, but their promises did not become durable in time.
    NotDurable,
}

impl<V: Value> Proposer<V> {
    /// Starts phase 1 for every slot from `first` on.
    pub(crate) fn campaign(
        &mut self,
        first: Slot,
        configurations: &Configurations,
        out: &mut Outbox<'_, V>,
    ) -> Result<Ballot, BallotError> {
        let number = self.highest.number.next_for(self.id)?;
        let ballot = Ballot { number, incarnation: self.incarnation };
        assert!(ballot > self.highest, "a ballot must be new");
        self.highest = ballot;
        self.issued = true;
        // Commands proposed under the previous ballot may be lost, so the queue must accept their
        // retries instead of dropping them as duplicates.
        self.queue.restart();
        self.phase = Phase::Preparing(Preparing {
            ballot,
            configuration: configurations.governing(first).number,
            first,
            promises: BTreeMap::new(),
            found: BTreeMap::new(),
            first_unchosen: (Slot(0), None),
            syncing: BTreeSet::new(),
            ticks: 0,
            age: 0,
        });
        out.emit(Note::Campaigning(ballot));
        self.prepare(configurations, out);
        Ok(ballot)
    }

    /// Sends `Prepare` to every acceptor that has neither sent a promise nor reported writing one.
    pub(crate) fn prepare(&self, configurations: &Configurations, out: &mut Outbox<'_, V>) {
        let Phase::Preparing(preparing) = &self.phase else { return };
        let mut acceptors = preparing.missing(configurations);
        acceptors.retain(|acceptor| !preparing.syncing.contains(acceptor));
        let statement = Statement::Prepare {
            ballot: preparing.ballot,
            configuration: preparing.configuration,
            first: preparing.first,
        };
        out.broadcast(acceptors, statement);
    }

    /// Polls the acceptors whose promises are missing, to find out whether they are still writing
    /// them to disk. The poll is a `PreVoteRequest`, because its response reports the acceptor's
    /// highest promise without waiting for the disk.
    pub(crate) fn poll_promises(
        &self,
        round: u64,
        configurations: &Configurations,
        out: &mut Outbox<'_, V>,
    ) {
        let Phase::Preparing(preparing) = &self.phase else { return };
        out.broadcast(preparing.missing(configurations), Statement::PreVoteRequest { round });
    }

    /// Handles an acceptor's report of its latest promise, which may not be durable yet.
    pub(crate) fn on_promise_syncing(&mut self, from: NodeId, promised: Ballot) {
        if let Phase::Preparing(preparing) = &mut self.phase
            && preparing.ballot == promised
        {
            preparing.syncing.insert(from);
        }
    }

    /// Handles one part of an acceptor's promise.
    pub(crate) fn on_promise(
        &mut self,
        (from, generation): (NodeId, VoterGeneration),
        ballot: Ballot,
        first_unchosen: Slot,
        votes: Vec<Vote<V>>,
        (part, parts): (u32, u32),
    ) {
        let Phase::Preparing(preparing) = &mut self.phase else { return };
        if preparing.ballot != ballot {
            return;
        }
        let promise = preparing.promises.entry((from, generation)).or_default();
        if (first_unchosen, parts) < (promise.first_unchosen, promise.of) {
            return;
        }
        if (first_unchosen, parts) > (promise.first_unchosen, promise.of) {
            *promise = PromiseParts { first_unchosen, of: parts, arrived: BTreeSet::new() };
        }
        promise.arrived.insert(part);
        if first_unchosen > preparing.first_unchosen.0 {
            preparing.first_unchosen = (first_unchosen, Some(from));
        }
        for vote in votes {
            let known = preparing.found.get(&vote.slot);
            let newer = known
                .is_none_or(|(_, known)| (known.ballot < vote.ballot) != planted!(LowestVoteWins));
            if newer && vote.slot >= preparing.first {
                preparing.found.insert(vote.slot, (from, vote));
            }
        }
    }

    /// Becomes leader if a phase-1 quorum has promised, and this node has every slot that the
    /// promises report as chosen.
    ///
    /// Returns `Some((node, slot))` if there is a quorum but chosen slots are missing. The caller
    /// must then fetch the entries up to `slot` from `node`.
    pub(crate) fn try_lead(
        &mut self,
        chosen: Slot,
        configurations: &Configurations,
        out: &mut Outbox<'_, V>,
    ) -> Option<(NodeId, Slot)> {
        let Phase::Preparing(preparing) = &mut self.phase else { return None };
        let governing = configurations.governing(preparing.first);
        if !is_quorum(governing, |acceptor| preparing.has_promised(acceptor)) {
            return None;
        }
        let (mut first_unchosen, from) = preparing.first_unchosen;
        if planted!(FirstUnchosenIgnored) {
            first_unchosen = Slot(0);
        }
        if chosen.next() < first_unchosen {
            return from.map(|from| (from, first_unchosen.previous()));
        }
        let ballot = preparing.ballot;
        let start = chosen.next().max(first_unchosen);
        let mut found = std::mem::take(&mut preparing.found).split_off(&start);
        if planted!(FoundIgnored) {
            found.clear();
        }
        let recovered = fill_gaps(start, &mut found, configurations.window());
        // `fill_gaps` leaves a vote behind only if no correct leader could have proposed its slot.
        if let Some((_, (offender, _))) = found.pop_first() {
            out.emit(Note::Refused(offender, Offence::Malformed));
        }
        let first_noop = Slot(start.0 + recovered.len() as u64 - 1);
        self.phase = Phase::Leading(Box::new(Leading {
            ballot,
            configuration: preparing.configuration,
            own: VecDeque::new(),
            proposes_change: false,
            start,
            next: start,
            first_noop,
            recovered,
            batches: VecDeque::new(),
            flight_bytes_max: FIRST_BYTES_MAX,
            round: 0,
            since_heartbeat: u32::MAX,
            heartbeats: 0,
            following_clients: BTreeSet::new(),
            announced: chosen,
            followers: BTreeMap::new(),
            positions: BTreeMap::new(),
            earlier: ChosenSamples::default(),
            generations: BTreeMap::new(),
            transfer: None,
        }));
        out.emit(Note::Leading(ballot));
        None
    }

    /// Advances phase 1 by one tick. Returns a reason to give up if too few acceptors respond
    /// within a request timeout, or if their disks take more than `disk_wait` ticks. `is_arriving`
    /// returns whether a large message is arriving from a peer.
    pub(crate) fn tick_preparing(
        &mut self,
        timing: Timing,
        disk_wait: u32,
        configurations: &Configurations,
        is_arriving: impl Fn(NodeId) -> bool,
    ) -> Option<CampaignTimeout> {
        let Phase::Preparing(preparing) = &mut self.phase else { return None };
        preparing.ticks += 1;
        preparing.age = preparing.age.saturating_add(1);
        if preparing.ticks <= timing.request {
            return None;
        }
        let governing = configurations.governing(preparing.first);
        let responds = |acceptor: &(NodeId, VoterGeneration)| {
            preparing.has_promised(acceptor) || preparing.syncing.contains(&acceptor.0)
        };
        if !is_quorum(governing, responds) || planted!(SlowPromiseGivenUp) {
            return Some(CampaignTimeout::NoResponse);
        }
        // An acceptor in `syncing` may have finished writing and sent a promise that was lost. So
        // clear the set, which makes each acceptor report again if it is still writing. As an
        // exception, an acceptor stays in the set if the bytes of its promise are still arriving.
        let missing = preparing.missing(configurations);
        preparing.syncing.retain(|id| missing.contains(id) && is_arriving(*id));
        if !preparing.syncing.is_empty() {
            preparing.age = 0;
        }
        if preparing.age > disk_wait {
            return Some(CampaignTimeout::NotDurable);
        }
        preparing.ticks = 0;
        None
    }

    /// Returns whether it is time to resend `Prepare` to the acceptors that have not responded.
    pub(crate) fn should_repeat(&self, timing: Timing) -> bool {
        matches!(&self.phase, Phase::Preparing(p) if p.ticks.is_multiple_of(timing.heartbeat))
    }

    /// Called when this node has learned all slots up to `chosen`.
    ///
    /// Before it can lead, a candidate must fetch all slots that the promises report as chosen.
    /// Learning one of those slots resets the campaign's timers. Learning a slot beyond them does
    /// not, because it only shows that an older leader is still getting values chosen.
    pub(crate) fn progress(&mut self, chosen: Slot) {
        if let Phase::Preparing(preparing) = &mut self.phase
            && chosen < preparing.first_unchosen.0
        {
            (preparing.ticks, preparing.age) = (0, 0);
        }
    }
}

impl<V> Preparing<V> {
    fn has_promised(&self, acceptor: &(NodeId, VoterGeneration)) -> bool {
        self.promises
            .get(acceptor)
            .is_some_and(|parts| parts.of > 0 && parts.arrived.len() as u64 == u64::from(parts.of))
    }

    /// Returns the acceptors from which no complete promise has arrived.
    fn missing(&self, configurations: &Configurations) -> BTreeSet<NodeId> {
        let voters = configurations.governing(self.first).voters();
        let missing = voters.filter(|voter| !self.has_promised(voter));
        missing.map(|(acceptor, _)| acceptor).collect()
    }
}

/// Returns whether the acceptors that satisfy `counts` form a phase-1 quorum.
fn is_quorum(
    configuration: &Configuration,
    counts: impl Fn(&(NodeId, VoterGeneration)) -> bool,
) -> bool {
    let counted = configuration.voters().filter(|voter| counts(voter)).count();
    counted + usize::from(planted!(Phase1OffByOne)) >= configuration.quorums().phase1()
}
