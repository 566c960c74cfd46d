//! Validates each incoming message and passes it to the replica's roles.
//!
//! Invalid messages are rejected and reported as `Note::Refused`. Examples are a ballot that does
//! not belong to its sender, an implausibly high ballot, a slot range that overflows, and a vote
//! with the wrong voter generation (the ID of an acceptor's log). No message may cause a panic, or
//! change state before validation.

use super::acceptor::{Acceptor, ProposedBatch};
use super::ballot::{Ballot, NodeId, Slot, VoterGeneration};
use super::catch_up::FetchedChunk;
use super::effects::{ConfirmedRead, Effects, Note, Offence, StepDown, Token};
use super::follower::direct_read::token_in;
use super::message::{DiskHealth, Entry, Message, Pledge, Statement, Value};
use super::outbox::Outbox;
use super::proposer::reads::Reader;
use super::proposer::{Phase, Proposer};
use super::replica::Replica;
use std::sync::Arc;

/// The maximum number of messages into which a large promise may be split. It is enough even if
/// every slot in flight holds a value of the maximum size.
const PROMISE_PARTS_MAX: u32 = 64 * 1024;

/// The maximum number of relays between the node that holds a request and the leader.
pub(super) const RELAY_HOPS_MAX: u8 = 1;

impl<V: Value> Replica<V> {
    pub(super) fn deliver(&mut self, from: NodeId, message: Message<V>, effects: &mut Effects<V>) {
        // Allow fetch messages even from an unknown node. Otherwise, a node that has missed
        // membership changes could never catch up from the new members. The sender is still
        // authenticated by its peer certificate.
        let is_catch_up = matches!(
            message,
            Message::Statement(Statement::Fetch { .. } | Statement::Fetched { .. })
        );
        if !is_catch_up && self.configurations.member(from).is_none() {
            effects.emit(Note::Refused(from, Offence::Stranger));
            return;
        }
        let result = match message {
            Message::Pledge(pledge) => self.on_pledge(from, pledge, effects),
            Message::Statement(statement) => self.on_statement(from, statement, effects),
        };
        if let Err(offence) = result {
            effects.emit(Note::Refused(from, offence));
        }
    }

    /// Handles a promise or a vote.
    fn on_pledge(
        &mut self,
        from: NodeId,
        pledge: Pledge<V>,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        match pledge {
            Pledge::Promise { ballot, generation, first_unchosen, votes, part, parts } => {
                self.check_voter(from, generation)?;
                if part >= parts || parts > PROMISE_PARTS_MAX {
                    return Err(Offence::Malformed);
                }
                if votes.iter().any(|vote| vote.slot.0 == 0 || vote.ballot > ballot) {
                    return Err(Offence::Malformed);
                }
                // Ignore the promise if it reports chosen slots that this node lacks and cannot
                // fetch from the sender. The campaign would otherwise wait for those slots.
                let is_usable = self.can_catch_up_with(from, first_unchosen);
                if is_usable && let Some(proposer) = self.proposer.as_mut() {
                    let voter = (from, generation);
                    proposer.on_promise(voter, ballot, first_unchosen, votes, (part, parts));
                }
                self.try_lead(effects);
            }
            Pledge::Accepted { ballot, generation, first, last } => {
                self.check_voter(from, generation)?;
                if first > last || first.0 == 0 {
                    return Err(Offence::Malformed);
                }
                // The learner counts only the votes with a slot's highest ballot. A vote with a
                // bogus high ballot would make it ignore the real votes.
                self.check_plausible(ballot)?;
                let voter = (from, generation);
                self.learner.on_votes(voter, ballot, (first, last), &self.configurations);
                if let Some(proposer) = &mut self.proposer {
                    proposer.on_accepted(from, ballot, (first, last));
                }
                // If the vote was ignored, the leader of its ballot can no longer learn these
                // slots. It must not wait for a refusal, because the acceptors that promised the
                // higher ballot may have lost their promises.
                if let Some(highest) = self.learner.highest_voted((first, last))
                    && highest > ballot
                {
                    self.on_promised_elsewhere(ballot, highest, Some(highest), effects)?;
                }
            }
        }
        Ok(())
    }

    /// Handles any message other than a promise or a vote.
    fn on_statement(
        &mut self,
        from: NodeId,
        statement: Statement<V>,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        match statement {
            Statement::Prepare { ballot, configuration: _, first } => {
                self.on_prepare(from, ballot, first, effects)?;
            }
            Statement::Accept { ballot, configuration: _, first, entries, chosen } => {
                self.on_accept(from, ballot, first, &entries, chosen, effects)?;
            }
            Statement::Refused { ballot, promised, hears } => {
                self.mark_responsive(from);
                self.on_promised_elsewhere(ballot, promised, hears, effects)?;
            }
            Statement::Chosen { ballot, chosen } => {
                self.check_ballot(from, ballot)?;
                self.follow(from, ballot, effects);
                self.learner.on_chosen(from, ballot, chosen);
            }
            Statement::Heartbeat { ballot, round, chosen, configuration } => {
                self.check_ballot(from, ballot)?;
                self.on_heartbeat(from, ballot, round, chosen, effects);
                self.newest_reported = self.newest_reported.max(configuration);
            }
            ack @ Statement::HeartbeatAck { .. } => self.on_heartbeat_ack(from, ack, effects)?,
            Statement::PreVoteRequest { round } => self.on_pre_vote_request(from, round, effects),
            report @ Statement::PreVoteAnswer { .. } => {
                self.on_pre_vote_reply(from, report, effects)?
            }
            Statement::TransferLeadership { ballot } => {
                self.check_ballot(from, ballot)?;
                if self.election.leader() == Some((from, ballot)) {
                    self.take_over(effects);
                }
            }
            Statement::RequestTransfer { to } => {
                if let Some(to) = to.or_else(|| self.successor()) {
                    // On failure, the requester sees no change of leader, and retries or gives up.
                    let _refused_or_under_way = self.transfer_leadership(to, effects);
                }
            }
            // Ignore requests from a node that was removed while it was down.
            Statement::Forward { .. } | Statement::ReadIndexRequest { .. }
                if self.has_left(from) => {}
            Statement::Forward { commands, hops } => {
                self.on_forward(commands, hops, effects);
            }
            Statement::ReadIndexRequest { origin, token, hops } => {
                let reader = Reader { origin, token, via: from };
                self.on_read_request(reader, hops, effects);
            }
            Statement::ReadIndex { origin, token, index } => {
                self.deliver_read_index(origin, token, index, effects);
            }
            Statement::Fetch { first } => self.on_fetch(from, first, effects)?,
            Statement::Fetched { first, entries, chosen, truncation_point, more } => {
                let piece = FetchedChunk { first, entries, chosen, more, truncation_point };
                self.on_fetched(from, piece, effects)?;
            }
            Statement::StateRequest { incarnation, seal, first } => {
                self.on_state_request(from, incarnation, seal, first, effects)?;
            }
            Statement::StateReport(report) => self.on_state_report(from, *report, effects)?,
        }
        Ok(())
    }

    /// Confirms a read of this node, or relays the index to the node that asked for it.
    fn deliver_read_index(
        &self,
        origin: NodeId,
        token: u64,
        index: Slot,
        effects: &mut Effects<V>,
    ) {
        if origin == self.id {
            effects.confirm(ConfirmedRead { token: Token(token), index });
        } else if self.configurations.member(origin).is_some() {
            effects.send(origin, Statement::ReadIndex { origin, token, index });
        }
    }

    pub(super) fn outbox<'a>(&'a mut self, effects: &'a mut Effects<V>) -> Outbox<'a, V> {
        Outbox { me: self.id, loopback: &mut self.loopback, effects }
    }

    /// Returns whether node `id` is absent from the current and all pending configurations.
    fn has_left(&self, id: NodeId) -> bool {
        self.configurations.from(self.learner.chosen().next()).all(|open| open.member(id).is_none())
    }

    pub(super) fn promised(&self) -> Ballot {
        self.acceptor.as_ref().map_or(Ballot::ZERO, Acceptor::promised)
    }

    /// Returns the ballot of the live leader, which may be this node.
    pub(super) fn live_ballot(&self) -> Option<Ballot> {
        self.proposer.as_ref().and_then(Proposer::leading).or_else(|| self.election.leader_ballot())
    }

    /// Checks that a ballot belongs to its sender and is not implausibly high.
    fn check_ballot(&mut self, from: NodeId, ballot: Ballot) -> Result<(), Offence> {
        let is_owner = self.configurations.is_proposer(from, ballot.number.proposer());
        if !is_owner || ballot == Ballot::ZERO {
            return Err(Offence::ForeignBallot);
        }
        self.check_plausible(ballot)?;
        if let Some(proposer) = &mut self.proposer {
            proposer.observe_ballot(ballot);
        }
        Ok(())
    }

    /// Checks that a ballot is not implausibly far above the highest ballot seen.
    pub(super) fn check_plausible(&self, ballot: Ballot) -> Result<(), Offence> {
        let seen = self.promised().max(self.live_ballot().unwrap_or(Ballot::ZERO));
        let seen = seen.max(self.proposer.as_ref().map_or(Ballot::ZERO, |p| p.highest()));
        if ballot.is_plausible_after(seen) { Ok(()) } else { Err(Offence::ImplausibleBallot) }
    }

    /// Checks that a known configuration lists the acceptor with this voter generation. Whether a
    /// vote counts for a particular slot is decided later, by that slot's configuration.
    pub(super) fn check_voter(
        &self,
        from: NodeId,
        generation: VoterGeneration,
    ) -> Result<(), Offence> {
        if self.configurations.is_voter(from, generation) || planted!(StaleGenerationCounts) {
            Ok(())
        } else {
            Err(Offence::StaleGeneration)
        }
    }

    /// Returns whether node `id` is an acceptor in the current configuration.
    fn is_acceptor(&self, id: NodeId) -> bool {
        let member = self.governing().member(id);
        member.is_some_and(|member| member.roles.acceptor.is_some())
    }

    /// Records a ballot that an acceptor has promised.
    pub(super) fn observe_promise(
        &mut self,
        promised: Ballot,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        let Some(proposer) = &mut self.proposer else { return Ok(()) };
        if !promised.is_plausible_after(proposer.highest()) {
            return Err(Offence::ImplausibleBallot);
        }
        if proposer.observe_ballot(promised) {
            effects.emit(Note::ProposerClash(promised));
        }
        Ok(())
    }

    fn on_prepare(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        first: Slot,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        self.check_ballot(from, ballot)?;
        let hears = self.live_ballot().filter(|heard| *heard > ballot);
        let mut first_unchosen = self.learner.chosen().next();
        if planted!(TruncationPointPromised) {
            first_unchosen = self.truncation_point;
        }
        let is_being_sent = self.promised() == ballot && self.backlogged.contains(&from);
        if self.promising == Some((ballot, from)) || is_being_sent {
            // This is a retry, and the first response is still waiting for the disk or the network.
            return Ok(());
        }
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects: &mut *effects };
        if let Some(acceptor) = &mut self.acceptor
            && self.wait.is_none()
        {
            if acceptor.on_prepare(from, ballot, first, first_unchosen, &mut out) {
                self.promised_at = out.effects.end();
                self.promising =
                    if self.promised_at > self.durable { Some((ballot, from)) } else { None };
                if from != self.id && self.election.leader().is_none() {
                    self.election.yield_to_candidate();
                }
            } else {
                let refusal = acceptor.refusal(ballot, hears);
                out.send(from, refusal);
            }
        }
        if from != self.id {
            self.on_rival(ballot, effects);
        }
        Ok(())
    }

    /// Handles another node's `Prepare`, whose ballot may be higher than this leader's.
    fn on_rival(&mut self, ballot: Ballot, effects: &mut Effects<V>) {
        let Some(proposer) = &self.proposer else { return };
        if proposer.leading().is_some_and(|mine| mine < ballot) {
            self.defend(effects);
        }
    }

    /// Called on the leader when acceptors have promised a higher ballot to a candidate. Those
    /// acceptors now reject this leader's proposals, even if the candidate dies. The leader then:
    ///
    /// * Steps down if it is transferring leadership or has not yet committed an entry. If new
    ///   leaders fought back, two rivals could outbid each other forever.
    /// * Otherwise campaigns at once with a higher ballot, if enough acceptors respond for phase 1.
    /// * Otherwise keeps its ballot. Writes may still succeed, because phase 2 may need fewer
    ///   acceptors than phase 1.
    fn defend(&mut self, effects: &mut Effects<V>) {
        let chosen = self.learner.chosen();
        let electable = self.is_election_possible();
        let Some(proposer) = &mut self.proposer else { return };
        let is_transferring = proposer.is_transferring();
        let has_committed =
            proposer.leading_mut().is_some_and(|leading| chosen >= leading.first_noop);
        if (has_committed && !is_transferring) || planted!(RivalsNeverYield) {
            if electable {
                self.start_campaign(effects);
            }
        } else {
            self.step_down(StepDown::Superseded, effects);
            self.election.yield_to_candidate();
        }
    }

    fn on_accept(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        first: Slot,
        entries: &[Arc<Entry<V>>],
        chosen: Slot,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        let window = self.configurations.window();
        if first.0 == 0 || entries.is_empty() {
            return Err(Offence::Malformed);
        }
        let last = first.0.checked_add(entries.len() as u64).map(|end| end.saturating_sub(1));
        let Some(last) = last else {
            return Err(Offence::Malformed);
        };
        if last > chosen.0.saturating_add(window) || last == u64::MAX {
            return Err(Offence::Malformed);
        }
        self.check_ballot(from, ballot)?;
        if from != self.id {
            self.follow(from, ballot, effects);
            // Only members with a role get proposals, so this node must have been given a role.
            self.election.set_client(false);
            self.record_overtaking(first, entries);
        }

        let hears = self.live_ballot().filter(|heard| *heard > ballot);
        let own_chosen = self.learner.chosen();
        let may_count = self.may_vote_count(first, Slot(last));
        let learners = self.vote_counters(from, Slot(last));
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects: &mut *effects };
        if may_count && let Some(acceptor) = self.acceptor.as_mut() {
            let batch = ProposedBatch { ballot, first, entries };
            let accepted = acceptor.on_accept(learners, &batch, own_chosen, window, &mut out)?;
            if planted!(FollowerVoteBeforeDurable)
                && accepted
                && from != self.id
                && self.high_latency
            {
                let voter = (self.id, acceptor.generation());
                let slots = (first, Slot(last));
                self.learner.on_votes(voter, ballot, slots, &self.configurations);
            }
            if !accepted && acceptor.promised() > ballot {
                let refusal = acceptor.refusal(ballot, hears);
                out.send(from, refusal);
            }
        }

        self.learner.on_proposals(ballot, first, entries, &self.configurations);
        let chosen = if planted!(AcceptedIsChosen) { Slot(last) } else { chosen };
        self.learner.on_chosen(from, ballot, chosen);
        Ok(())
    }

    /// Returns whether this node's vote may count for slots `first..=last`. The result is false if
    /// the slots' configuration is known and does not list this acceptor's generation. Such a vote
    /// would waste a disk sync, because every receiver would reject it.
    fn may_vote_count(&self, first: Slot, last: Slot) -> bool {
        let Some(acceptor) = self.voter() else { return false };
        let known = self.learner.chosen();
        let is_governed = first > known && last.0 - known.0 <= self.configurations.window();
        let counts =
            |slot| self.configurations.governing(slot).is_voter(self.id, acceptor.generation());
        // Tests can enable deliberate bugs that count invalid votes. Send such votes in that case,
        // so that the bugs have an effect.
        let is_miscounted = planted!(StaleGenerationCounts)
            || planted!(VotesCountedByName)
            || planted!(AnyVoteCounts);
        !is_governed || counts(first) || counts(last) || is_miscounted
    }

    /// Follows the leader `from`, unless this node leads, campaigns or follows under a higher
    /// ballot.
    fn follow(&mut self, from: NodeId, ballot: Ballot, effects: &mut Effects<V>) {
        if from == self.id {
            return;
        }
        if let Some(proposer) = &self.proposer {
            let mine = proposer.leading().or(proposer.preparing());
            match mine {
                Some(mine) if mine > ballot => return,
                Some(_) => self.step_down(StepDown::Superseded, effects),
                None => {}
            }
        }
        if self.election.on_leader_message(from, ballot) {
            effects.emit(Note::Following(from, ballot));
        }
    }

    fn on_heartbeat(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        round: u64,
        chosen: Slot,
        effects: &mut Effects<V>,
    ) {
        self.follow(from, ballot, effects);
        self.learner.on_chosen(from, ballot, chosen);
        let ack = Statement::HeartbeatAck {
            ballot,
            round,
            generation: self.voter().and_then(|a| a.durable_generation(self.durable)),
            promised: self.promised(),
            // A member without a role always reports which ballot it follows. Once it reports the
            // leader's ballot, the leader sends it fewer heartbeats.
            hears: self.live_ballot().filter(|heard| *heard > ballot || self.is_client()),
            disk: self.disk,
            chosen: self.learner.chosen(),
        };
        self.outbox(effects).send(from, ack);
    }

    fn on_heartbeat_ack(
        &mut self,
        from: NodeId,
        ack: Statement<V>,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        let Statement::HeartbeatAck { ballot, round, generation, promised, hears, disk, chosen } =
            ack
        else {
            return Err(Offence::Malformed);
        };
        // A follower's read request reuses this message type; see `direct_read`.
        if let Some(token) = token_in(round) {
            self.on_direct_read((from, generation), token, promised, effects);
            return Ok(());
        }

        self.learner.on_report(from, chosen);
        let takes_part = self.configurations.participants().contains(&from);
        if let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) {
            match generation {
                Some(generation) => leading.generations.insert(from, generation),
                None => leading.generations.remove(&from),
            };
            if takes_part {
                leading.positions.insert(from, chosen);
                leading.following_clients.remove(&from);
            }
        }
        if !takes_part {
            self.on_client_ack(from, ballot, hears);
            return Ok(());
        }

        // Do not track an acceptor as a follower if it has lost its log or has the wrong voter
        // generation. Members that are not acceptors are tracked, since one may be the next leader.
        let is_voter = generation.is_some_and(|it| self.governing().is_voter(from, it));
        if !is_voter && self.is_acceptor(from) && !planted!(StaleGenerationCounts) {
            return if generation.is_some() { Err(Offence::StaleGeneration) } else { Ok(()) };
        }
        // Ignore the promise of a sender that cannot vote, so that it does not trigger a campaign.
        let promised = if is_voter { promised } else { Ballot::ZERO };
        if promised > ballot {
            self.mark_responsive(from);
            return self.on_promised_elsewhere(ballot, promised, hears, effects);
        }

        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else {
            return Ok(());
        };
        if leading.ballot != ballot || round > leading.round {
            return Ok(());
        }
        let follower = leading.followers.entry(from).or_default();
        (follower.silent, follower.unheard) = (0, 0);
        follower.round = follower.round.max(round);
        follower.disk_ok = disk == DiskHealth::Healthy;
        self.confirm_reads(effects);
        Ok(())
    }

    /// Records that a follower responded to this leader, even if it refused the request.
    fn mark_responsive(&mut self, from: NodeId) {
        let leading = self.proposer.as_mut().and_then(Proposer::leading_mut);
        if let Some(follower) = leading.and_then(|leading| leading.followers.get_mut(&from)) {
            follower.unheard = 0;
        }
    }

    /// Handles an acceptor's report that it has promised a ballot higher than this node's.
    fn on_promised_elsewhere(
        &mut self,
        ballot: Ballot,
        promised: Ballot,
        hears: Option<Ballot>,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        self.observe_promise(promised, effects)?;
        let Some(proposer) = &self.proposer else { return Ok(()) };
        if promised <= ballot || proposer.leading().or(proposer.preparing()) != Some(ballot) {
            return Ok(());
        }
        let leader_above = hears.is_some_and(|heard| heard > ballot);
        match &proposer.phase {
            Phase::Leading(_) if leader_above => self.step_down(StepDown::Superseded, effects),
            Phase::Leading(_) => self.defend(effects),
            Phase::Preparing(_) => self.step_down(StepDown::Superseded, effects),
            Phase::Idle => {}
        }
        Ok(())
    }

    /// Queues a peer's commands if this node leads or campaigns, or else relays them to the leader.
    fn on_forward(&mut self, commands: Vec<V>, hops: u8, effects: &mut Effects<V>) {
        let active = |p: &&mut Proposer<V>| !matches!(p.phase, Phase::Idle);
        if let Some(proposer) = self.proposer.as_mut().filter(active) {
            let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
            for command in commands {
                proposer.queue.push(None, command, &mut out);
            }
        } else if hops < RELAY_HOPS_MAX
            && let Some((leader, _)) = self.election.leader()
        {
            effects.send(leader, Statement::Forward { commands, hops: hops + 1 });
        }
    }

    /// Responds to a follower's read at once if possible, or else queues it like any other read.
    fn on_direct_read(
        &mut self,
        (from, generation): (NodeId, Option<VoterGeneration>),
        token: u64,
        promised: Ballot,
        effects: &mut Effects<V>,
    ) {
        if let Some(index) = generation.and_then(|it| self.direct_index((from, it), promised)) {
            effects.send(from, Statement::ReadIndex { origin: from, token, index });
        } else if !self.has_left(from) {
            self.on_read_request(Reader { origin: from, token, via: from }, 0, effects);
        }
    }
}
