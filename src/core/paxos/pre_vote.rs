//! Handles the messages of a pre-vote, in which a candidate asks whether it could win an election.

use super::ballot::{Ballot, NodeId};
use super::effects::{Effects, Offence};
use super::election::ElectionStep;
use super::message::{DiskHealth, Statement, Value};
use super::proposer::{Phase, Proposer};
use super::replica::Replica;

impl<V: Value> Replica<V> {
    pub(super) fn on_pre_vote_request(
        &mut self,
        from: NodeId,
        round: u64,
        effects: &mut Effects<V>,
    ) {
        let acceptor = if self.can_promise() { self.voter() } else { None };
        let report = Statement::PreVoteAnswer {
            round,
            generation: acceptor.and_then(|a| a.durable_generation(self.durable)),
            promised: self.promised(),
            hears: self.live_ballot().or_else(|| self.pending_ballot(from)),
            chosen: self.learner.chosen(),
        };
        self.outbox(effects).send(from, report);
    }

    /// Returns whether this node should report, in a pre-vote response, that it can write a promise
    /// to disk. It never does so if its disk is full. If the disk is only stalled, it normally
    /// does, because the candidate can wait. The exception is a leader that is transferring its
    /// leadership: the successor must be able to win without the stalled disk.
    fn can_promise(&self) -> bool {
        let transfers = self.proposer.as_ref().is_some_and(Proposer::is_transferring);
        match self.disk {
            DiskHealth::Healthy => true,
            DiskHealth::Stalled => !transfers || planted!(TransfersInVain),
            DiskHealth::Full => planted!(TransfersInVain),
        }
    }

    /// Returns the ballot of a campaign in progress: either this node's own, or one for which this
    /// node is still writing a promise to disk. A pre-vote response reports this ballot to keep
    /// `sender` from starting a rival campaign. Returns `None` if the ballot belongs to `sender`.
    fn pending_ballot(&self, sender: NodeId) -> Option<Ballot> {
        let mine = self.proposer.as_ref().and_then(Proposer::preparing);
        let others = self.promising.map(|(ballot, _)| ballot);
        let is_senders =
            |ballot: &Ballot| self.configurations.is_proposer(sender, ballot.number.proposer());
        mine.max(others).filter(|ballot| !is_senders(ballot) && !planted!(SlowPromiseGivenUp))
    }

    pub(super) fn on_pre_vote_reply(
        &mut self,
        from: NodeId,
        report: Statement<V>,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        let Statement::PreVoteAnswer { round, generation, promised, hears, chosen } = report else {
            return Err(Offence::Malformed);
        };
        self.learner.on_report(from, chosen);
        // The sender can reach a leader, so it could relay this node's requests.
        if from != self.id
            && let Some(ballot) = hears
        {
            let is_poor = self.election.relay().is_some_and(|(it, _)| !self.is_good_relay(it));
            self.election.offer_relay(from, ballot, is_poor && self.is_good_relay(from));
        }
        let Some(generation) = generation else { return Ok(()) };
        self.check_voter(from, generation)?;
        self.observe_promise(promised, effects)?;
        if let Some(proposer) = &mut self.proposer {
            proposer.on_promise_syncing(from, promised);
        }
        let idle = self.proposer.as_ref().is_some_and(|p| matches!(p.phase, Phase::Idle));
        let governing = self.configurations.governing(self.learner.chosen().next());
        let step = self.election.on_pre_vote_reply((from, generation), round, hears, governing);
        let may_campaign = idle && step == Some(ElectionStep::Campaign);
        // A node that would be a poor leader lets other candidates go first, a few times.
        let is_unfit = || self.needs_snapshot().is_some() || self.would_be_stuck();
        let skips = may_campaign && is_unfit() && self.election.skip_election();
        if may_campaign && !skips {
            self.start_campaign(effects);
        }
        Ok(())
    }
}
