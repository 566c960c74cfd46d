//! Keeps an acceptor from voting while its log may be an old copy.
//!
//! Such an acceptor *waits*: it neither promises nor votes, and does not confirm reads. It asks the
//! other acceptors for their state, until every quorum that it may have been in contains a
//! *witness*: a peer that has reported from an intact log. It also stops asking once all other
//! acceptors have responded, because nothing more can be found out. It then fetches the entries
//! that the peers know to be chosen. It also logs their *open* votes (those for unchosen slots) and
//! their highest promise as its own. With enough witnesses, whatever a quorum promised or chose is
//! then in its log again.
//!
//! That does not cover a quorum that was still forming. A paused candidate may hold a promise that
//! the acceptor has lost, and complete its quorum with a peer that has already reported. An
//! acceptor whose log files were copied therefore asks twice. The second request makes each peer
//! promise the *seal*, a ballot far above all those of the first reports, so that no earlier ballot
//! can complete a quorum. The seal causes an election, which would be too costly after every boot,
//! so an acceptor that waits merely because its host has rebooted asks only once.
//!
//! The waiting node's proposer and learner work as usual, and it responds to other waiting nodes.

use crate::paxos::ballot::{
    Ballot, Incarnation, NodeId, PROPOSERS_PER_COUNTER, ProposalNumber, Slot, VoterGeneration,
};
use crate::paxos::configuration::Configuration;
use crate::paxos::effects::{Effects, Offence};
use crate::paxos::message::{Payload, StateReport, Statement, Value, Vote};
use crate::paxos::outbox::Outbox;
use crate::paxos::replica::Replica;
use std::collections::{BTreeMap, BTreeSet};

/// How far the seal's counter exceeds the highest reported counter. A candidate's counter can
/// exceed the seal only after this many consecutive campaigns that passed the pre-vote, but then
/// reached none of the reporting peers.
pub const SEAL_COUNTERS: u64 = 1_000;

/// The longest interval between two requests to a silent peer, in election timeouts.
const POLL_ELECTIONS_MAX: u32 = 4;

/// Why a log may have been rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RollbackRisk {
    /// The log's files are a copy of those that the node last used.
    Copy,
    /// The host has booted, possibly from a restored snapshot of its disk.
    Boot,
}

/// What one peer has reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Reported {
    /// See [`StateReport::generation`].
    generation: Option<VoterGeneration>,
    chosen: Slot,
    /// The first slot whose vote has not arrived. Votes arrive in pages.
    next: Slot,
    /// The last slot for which a vote is expected.
    last: Slot,
}

impl Reported {
    fn is_complete(&self) -> bool {
        self.next > self.last
    }
}

/// The state of a waiting acceptor.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(in crate::paxos) struct Wait<V> {
    risk: RollbackRisk,
    /// The ballot that the peers must promise before they report. It is `None` during the first
    /// round of requests.
    seal: Option<Ballot>,
    reports: BTreeMap<NodeId, Reported>,
    /// The promise to adopt.
    promised: Ballot,
    /// The votes to adopt: for each slot, the reported vote with the highest ballot.
    votes: BTreeMap<Slot, Vote<V>>,
    /// The ticks until the next request, and the interval before that request.
    ticks_left: u32,
    interval: u32,
}

impl<V> Wait<V> {
    fn has_response(&self, peer: NodeId) -> bool {
        self.reports.get(&peer).is_some_and(Reported::is_complete)
    }

    /// Returns whether `peer` has responded from the intact log of this voter generation.
    fn has_witness(&self, peer: NodeId, generation: VoterGeneration) -> bool {
        let is_witness = |it: &Reported| it.is_complete() && it.generation == Some(generation);
        self.reports.get(&peer).is_some_and(is_witness)
    }
}

impl<V: Value> Replica<V> {
    /// Makes the acceptor wait, if this node has one. Call this before any other input.
    pub fn begin_wait(&mut self, risk: RollbackRisk, effects: &mut Effects<V>) {
        if self.acceptor.is_none() || planted!(CopyVotesAtOnce) {
            return;
        }
        self.wait = Some(Box::new(Wait {
            risk,
            seal: None,
            reports: BTreeMap::new(),
            promised: self.promised(),
            votes: BTreeMap::new(),
            ticks_left: 0,
            interval: 0,
        }));
        self.request_states(effects);
        self.settle(effects);
    }

    /// Returns why the acceptor waits, or `None` if it does not.
    pub fn waits_for(&self) -> Option<RollbackRisk> {
        self.wait.as_ref().map(|wait| wait.risk)
    }

    /// Returns the acceptors whose reports the wait still lacks. Fewer of them may be enough.
    pub fn awaited_acceptors(&self) -> BTreeSet<NodeId> {
        let Some(wait) = &self.wait else { return BTreeSet::new() };
        let uncovered = self.open_configurations(wait).filter(|it| !self.is_covered(it, wait));
        let acceptors = uncovered.flat_map(Configuration::acceptors);
        acceptors.filter(|id| *id != self.id && !wait.has_response(*id)).collect()
    }

    /// Ends the wait with the reports that have arrived, although they may be too few. If the log
    /// was rolled back, chosen values may be lost.
    pub fn abandon_wait(&mut self, effects: &mut Effects<V>) {
        // A node that has not caught up could otherwise exceed its limit on open votes.
        let last = self.learner.chosen().0.saturating_add(self.configurations.window());
        if let Some(wait) = &mut self.wait {
            wait.votes.retain(|slot, _| slot.0 <= last);
        }
        self.adopt(effects);
        self.settle(effects);
    }

    /// Returns the configurations that govern the unchosen slots, or will do so if an open vote
    /// turns out to be chosen.
    fn open_configurations<'a>(
        &'a self,
        wait: &'a Wait<V>,
    ) -> impl Iterator<Item = &'a Configuration> {
        let first = self.learner.chosen().next();
        let own = self.acceptor.iter().flat_map(move |acceptor| acceptor.votes_from(first));
        let votes = own.chain(wait.votes.range(first..).map(|(_, vote)| vote));
        let proposed = votes.filter_map(|vote| match &vote.entry.payload {
            Payload::Configuration(next) if next.succeeds(self.configurations.newest()) => {
                Some(next)
            }
            _ => None,
        });
        self.configurations.from(first).chain(proposed)
    }

    /// Returns whether every quorum of `configuration` includes a witness. It is also enough that
    /// all other acceptors have responded, because nothing more can be found out.
    fn is_covered(&self, configuration: &Configuration, wait: &Wait<V>) -> bool {
        let others = || configuration.voters().filter(|(id, _)| *id != self.id);
        if others().all(|(id, _)| wait.has_response(id)) {
            return true;
        }
        let quorums = configuration.quorums();
        // No peer can be a witness for a quorum that consists of this node alone.
        let is_acceptor = others().count() < quorums.acceptors();
        let sizes = [quorums.phase1(), quorums.phase2()].into_iter();
        let smallest = sizes.filter(|size| *size > 1 || !is_acceptor).min().unwrap_or(1);
        let witnesses = others().filter(|(id, generation)| wait.has_witness(*id, *generation));
        witnesses.count() + smallest > quorums.acceptors()
    }

    fn request_states(&mut self, effects: &mut Effects<V>) {
        for peer in self.awaited_acceptors() {
            self.request_state(peer, effects);
        }
    }

    fn request_state(&self, peer: NodeId, effects: &mut Effects<V>) {
        let Some(wait) = &self.wait else { return };
        let first = wait.reports.get(&peer).map_or(Slot(1), |reported| reported.next);
        let incarnation = self.incarnation;
        effects.send(peer, Statement::StateRequest { incarnation, seal: wait.seal, first });
    }

    /// Repeats the requests that have no response, at growing intervals.
    pub(in crate::paxos) fn tick_wait(&mut self, effects: &mut Effects<V>) {
        let timing = self.election.timing();
        let Some(wait) = &mut self.wait else { return };
        if wait.ticks_left > 0 {
            wait.ticks_left -= 1;
            return;
        }
        let lacks_witnesses = !self.awaited_acceptors().is_empty();
        let Some(wait) = &mut self.wait else { return };
        if lacks_witnesses {
            // A peer that was waiting itself may have become a witness, so it is asked again.
            wait.reports.retain(|_, it| it.generation.is_some() || !it.is_complete());
        }
        let interval_max = timing.election.saturating_mul(POLL_ELECTIONS_MAX);
        wait.interval = wait.interval.saturating_mul(2).min(interval_max).max(timing.heartbeat);
        wait.ticks_left = wait.interval;
        self.request_states(effects);
    }

    /// Makes the next tick repeat the requests, because the link to `peer` has come up.
    pub(in crate::paxos) fn hasten_wait(&mut self, peer: NodeId) {
        let chosen = self.learner.chosen();
        let Some(wait) = &mut self.wait else { return };
        wait.ticks_left = 0;
        wait.interval = 0;
        // The peer may have restarted, and forgotten that its last slots were chosen. Its report
        // could then make this node wait for entries that no node can send.
        wait.reports.retain(|id, reported| *id != peer || reported.chosen <= chosen);
    }

    /// Responds to a waiting peer with one page of this node's state.
    pub(in crate::paxos) fn on_state_request(
        &mut self,
        from: NodeId,
        incarnation: Incarnation,
        seal: Option<Ballot>,
        first: Slot,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        if let Some(seal) = seal {
            self.check_plausible(seal)?;
            if !self.promise_seal(seal, effects) {
                return Ok(());
            }
        }
        let generation = self.voter().map(|acceptor| acceptor.generation());
        let (votes, last) = self.acceptor.as_ref().map(|it| it.page(first)).unwrap_or_default();
        let report = StateReport {
            incarnation,
            seal,
            first,
            generation,
            promised: self.wait.as_ref().map_or(self.promised(), |wait| wait.promised),
            chosen: self.learner.chosen(),
            votes,
            last,
        };
        effects.send(from, Statement::StateReport(Box::new(report)));
        Ok(())
    }

    /// Promises `seal`, and returns whether this node may respond now. The promise must be durable
    /// first, so the first request usually gets no response, and the peer's retry does.
    fn promise_seal(&mut self, seal: Ballot, effects: &mut Effects<V>) -> bool {
        if let Some(wait) = &mut self.wait {
            // This node is waiting too, so it only remembers the seal for now. `adopt` logs the
            // promise after the reported votes, because the log refuses a vote below its promise.
            wait.promised = wait.promised.max(seal);
            return true;
        }
        let Some(acceptor) = &mut self.acceptor else { return true };
        if self.sealed.0 < seal {
            let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
            acceptor.raise_promise(seal, &mut out);
            self.sealed = (seal, effects.await_end());
        }
        self.sealed.1 <= self.durable
    }

    pub(in crate::paxos) fn on_state_report(
        &mut self,
        from: NodeId,
        report: StateReport<V>,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        let StateReport { incarnation, seal, first, generation, promised, chosen, votes, last } =
            report;
        let is_valid = |vote: &Vote<V>| {
            (first..=last).contains(&vote.slot) && vote.slot.0 > 0 && vote.ballot <= promised
        };
        if !votes.iter().all(is_valid) || last.0 == u64::MAX {
            return Err(Offence::Malformed);
        }
        self.check_plausible(promised)?;

        let Some(wait) = &mut self.wait else { return Ok(()) };
        let before = wait.reports.get(&from).copied();
        let expected = before.map_or(Slot(1), |reported| reported.next);
        // Ignore a response to another request. In particular, a response to an earlier process of
        // this node may predate the promises and votes that were lost.
        if incarnation != self.incarnation || seal != wait.seal || first != expected {
            return Ok(());
        }
        if before.is_some_and(|reported| reported.is_complete()) {
            return Ok(());
        }

        // Later slots had no vote at the time of the first page, so they need not be awaited.
        let last = before.map_or(last, |reported| reported.last.min(last));
        let next = votes.iter().map(|vote| vote.slot).max().unwrap_or(last).next();
        let chosen = before.map_or(chosen, |reported| reported.chosen.max(chosen));
        wait.reports.insert(from, Reported { generation, chosen, next, last });
        wait.promised = wait.promised.max(promised);
        for vote in votes {
            if wait.votes.get(&vote.slot).is_none_or(|known| known.ballot < vote.ballot) {
                wait.votes.insert(vote.slot, vote);
            }
        }
        wait.votes = wait.votes.split_off(&self.learner.chosen().next());
        self.learner.on_report(from, chosen);
        if next <= last {
            self.request_state(from, effects);
        }
        Ok(())
    }

    /// Begins the second round of requests, or ends the wait, if the reports are sufficient.
    pub(in crate::paxos) fn advance_wait(&mut self, effects: &mut Effects<V>) {
        let Some(wait) = &self.wait else { return };
        let chosen = self.learner.chosen();
        let has_entries = wait.reports.values().all(|reported| reported.chosen <= chosen);
        if !has_entries || !self.open_configurations(wait).all(|it| self.is_covered(it, wait)) {
            return;
        }
        let needs_seal = wait.risk == RollbackRisk::Copy && wait.seal.is_none();
        if !needs_seal || wait.reports.is_empty() || planted!(CopyNotSealed) {
            return self.adopt(effects);
        }
        let Some(wait) = &mut self.wait else { return };
        // Raise only the counter. With another incarnation, the proposer that owns this ballot
        // would conclude that a second process is using its ID.
        let number = wait.promised.number.value();
        let number = number.saturating_add(SEAL_COUNTERS * PROPOSERS_PER_COUNTER);
        wait.promised.number = ProposalNumber::from_raw(number);
        wait.seal = Some(wait.promised);
        wait.reports.clear();
        wait.ticks_left = 0;
        wait.interval = 0;
        self.request_states(effects);
    }

    /// Logs the reported votes and promise, and ends the wait.
    fn adopt(&mut self, effects: &mut Effects<V>) {
        let Some(mut wait) = self.wait.take() else { return };
        let Some(acceptor) = &mut self.acceptor else { return };
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
        if !planted!(ReportedVotesNotAdopted) {
            let open = wait.votes.split_off(&self.learner.chosen().next());
            acceptor.adopt_votes(open.into_values().collect(), &mut out);
        }
        acceptor.raise_promise(wait.promised, &mut out);
        if let Some(proposer) = &mut self.proposer {
            proposer.observe_ballot(wait.promised);
        }
    }
}
