//! What a replica does with each message.
//!
//! What a peer says is data. It is checked here before any role sees it, and refused with a note
//! when it cannot be: a ballot that is not the sender's, a counter out of reach, batches that
//! overflow, votes of another life of an acceptor's log. Nothing a peer sends may panic, or change
//! state before it passed.

use super::acceptor::{Acceptor, ProposedBatch};
use super::ballot::{Ballot, NodeId, Slot, VoterGeneration};
use super::catch_up::Piece;
use super::effects::{ConfirmedRead, Effects, Note, Offence, StepDown, Token};
use super::election::Call;
use super::follower::direct_read::token_in;
use super::message::{DiskHealth, Entry, Message, Pledge, Statement, Value};
use super::outbox::Outbox;
use super::proposer::reads::Reader;
use super::proposer::{Phase, Proposer};
use super::replica::Replica;
use std::sync::Arc;

/// Parts that a promise may come in: α slots of the largest values, and to spare.
const PROMISE_PARTS_MAX: u32 = 64 * 1024;

/// How often a request may be passed on between the node that holds it and the leader.
const RELAY_HOPS_MAX: u8 = 1;

impl<V: Value> Replica<V> {
    pub(super) fn deliver(&mut self, from: NodeId, message: Message<V>, effects: &mut Effects<V>) {
        // Chosen entries are exchanged with every node that has a peer certificate of this cluster,
        // member or not. A node that missed changes of the members does not know the current ones,
        // and could otherwise never catch up.
        let is_about_chosen = matches!(
            message,
            Message::Statement(Statement::Fetch { .. } | Statement::Fetched { .. })
        );
        if !is_about_chosen && self.configurations.member(from).is_none() {
            effects.note(Note::Refused(from, Offence::Stranger));
            return;
        }
        let refused = match message {
            Message::Pledge(pledge) => self.on_pledge(from, pledge, effects),
            Message::Statement(statement) => self.on_statement(from, statement, effects),
        };
        if let Err(offence) = refused {
            effects.note(Note::Refused(from, offence));
        }
    }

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
                if let Some(proposer) = &mut self.proposer {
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
                // Votes of a ballot that cannot be would displace those that count.
                self.check_plausible(ballot)?;
                let voter = (from, generation);
                self.learner.on_votes(voter, ballot, (first, last), &self.configurations);
                if let Some(proposer) = &mut self.proposer {
                    proposer.on_accepted(from, ballot, (first, last));
                }
            }
        }
        Ok(())
    }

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
                self.hear_from(from);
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
                self.newest_told = self.newest_told.max(configuration);
            }
            ack @ Statement::HeartbeatAck { .. } => self.on_heartbeat_ack(from, ack, effects)?,
            Statement::PreVoteRequest { round } => self.on_pre_vote_request(from, round, effects),
            report @ Statement::PreVoteAnswer { .. } => {
                self.on_pre_vote_answer(from, report, effects)?
            }
            Statement::TransferLeadership { ballot } => {
                self.check_ballot(from, ballot)?;
                if self.election.leader() == Some((from, ballot)) {
                    self.take_over(effects);
                }
            }
            Statement::RequestTransfer { to } => {
                if let Some(to) = to.or_else(|| self.successor()) {
                    // The node that asked sees that leadership stays, and asks again or gives up.
                    let _refused_or_under_way = self.transfer_leadership(to, effects);
                }
            }
            // A node that was removed while it was down does not know it yet.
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
                if origin == self.id {
                    effects.confirm(ConfirmedRead { token: Token(token), index });
                } else if self.configurations.member(origin).is_some() {
                    effects.say(origin, Statement::ReadIndex { origin, token, index });
                }
            }
            Statement::Fetch { first } => self.on_fetch(from, first, effects)?,
            Statement::Fetched { first, entries, chosen, truncation_point, more } => {
                let piece = Piece { first, entries, chosen, more, truncation_point };
                self.on_fetched(from, piece, effects)?;
            }
        }
        Ok(())
    }

    pub(super) fn outbox<'a>(&'a mut self, effects: &'a mut Effects<V>) -> Outbox<'a, V> {
        Outbox { me: self.id, loopback: &mut self.loopback, effects }
    }

    /// Whether a node is a member of no configuration that still governs a slot.
    fn has_left(&self, id: NodeId) -> bool {
        self.configurations.from(self.learner.chosen().next()).all(|open| open.member(id).is_none())
    }

    pub(super) fn promised(&self) -> Ballot {
        self.acceptor.as_ref().map_or(Ballot::ZERO, Acceptor::promised)
    }

    /// The ballot of the live leader: this node, or the one that it follows.
    pub(super) fn hears(&self) -> Option<Ballot> {
        self.proposer.as_ref().and_then(Proposer::leading).or_else(|| self.election.hears())
    }

    /// A ballot must belong to its sender, and be within reach of what was seen.
    fn check_ballot(&mut self, from: NodeId, ballot: Ballot) -> Result<(), Offence> {
        let is_owner = self.configurations.is_proposer(from, ballot.number.proposer());
        if !is_owner || ballot == Ballot::ZERO {
            return Err(Offence::ForeignBallot);
        }
        self.check_plausible(ballot)?;
        if let Some(proposer) = &mut self.proposer {
            proposer.see(ballot);
        }
        Ok(())
    }

    /// A ballot must be within reach of what was seen.
    pub(super) fn check_plausible(&self, ballot: Ballot) -> Result<(), Offence> {
        let seen = self.promised().max(self.hears().unwrap_or(Ballot::ZERO));
        let seen = seen.max(self.proposer.as_ref().map_or(Ballot::ZERO, |p| p.highest()));
        if ballot.is_plausible_after(seen) { Ok(()) } else { Err(Offence::ImplausibleBallot) }
    }

    /// A vote counts only in the life of the log that a configuration names; in which slots, the
    /// one that governs the slot says.
    fn check_voter(&self, from: NodeId, generation: VoterGeneration) -> Result<(), Offence> {
        if self.configurations.is_voter(from, generation) || planted!(StaleGenerationCounts) {
            Ok(())
        } else {
            Err(Offence::StaleGeneration)
        }
    }

    /// Whether the node votes in the configuration that governs now.
    fn is_acceptor(&self, id: NodeId) -> bool {
        let member = self.governing().member(id);
        member.is_some_and(|member| member.roles.acceptor.is_some())
    }

    /// Takes note of a ballot that an acceptor promised.
    fn see(&mut self, promised: Ballot, effects: &mut Effects<V>) -> Result<(), Offence> {
        let Some(proposer) = &mut self.proposer else { return Ok(()) };
        if !promised.is_plausible_after(proposer.highest()) {
            return Err(Offence::ImplausibleBallot);
        }
        if proposer.see(promised) {
            effects.note(Note::ProposerClash(promised));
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
        let hears = self.hears().filter(|heard| *heard > ballot);
        let mut first_unchosen = self.learner.chosen().next();
        if planted!(TruncationPointPromised) {
            first_unchosen = self.truncation_point;
        }
        let is_being_sent = self.promised() == ballot && self.backlogged.contains(&from);
        if self.promising == Some((ballot, from)) || is_being_sent {
            // A repetition, and the answer to the first one waits for the disk or for the line.
            return Ok(());
        }
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects: &mut *effects };
        if let Some(acceptor) = &mut self.acceptor {
            if acceptor.on_prepare(from, ballot, first, first_unchosen, &mut out) {
                self.promised_at = out.effects.end();
                self.promising = Some((ballot, from)).filter(|_| self.promised_at > self.durable);
                if from != self.id && self.election.leader().is_none() {
                    self.election.yield_to_candidate();
                }
            } else {
                let refusal = acceptor.refusal(ballot, hears);
                out.say(from, refusal);
            }
        }
        if from != self.id {
            self.on_rival(ballot, effects);
        }
        Ok(())
    }

    /// Another node prepares a ballot above this node's own.
    fn on_rival(&mut self, ballot: Ballot, effects: &mut Effects<V>) {
        let Some(proposer) = &self.proposer else { return };
        if proposer.leading().is_some_and(|mine| mine < ballot) {
            self.defend(effects);
        }
    }

    /// Others promised a ballot above the one that this node leads under, and no node leads under
    /// it. The candidate may be dead by now, and then only this leader can end the stalemate: one
    /// that has proved itself campaigns above that ballot at once and stays leader. One that just
    /// came to lead gives way instead, or two rivals elected in the same moment would outbid each
    /// other for ever; so does one that asked for a successor.
    ///
    /// Where fewer than a phase-1 quorum answer, no candidate could win. With a smaller phase-2
    /// quorum the leader may still get things chosen, so it stays for as long as enough follow it.
    fn defend(&mut self, effects: &mut Effects<V>) {
        let chosen = self.learner.chosen();
        let electable = self.is_anybody_electable();
        let Some(proposer) = &mut self.proposer else { return };
        let transfer = proposer.is_transferring();
        let proved = proposer.leading_mut().is_some_and(|leading| chosen >= leading.first_noop);
        if (proved && !transfer) || planted!(RivalsNeverYield) {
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
        let last = first.0.checked_add(entries.len() as u64).map(|end| end.saturating_sub(1));
        let Some(last) = last.filter(|_| first.0 > 0 && !entries.is_empty()) else {
            return Err(Offence::Malformed);
        };
        if last > chosen.0.saturating_add(window) || last == u64::MAX {
            return Err(Offence::Malformed);
        }
        self.check_ballot(from, ballot)?;
        if from != self.id {
            self.follow(from, ballot, effects);
            // Clients get no proposals: this node has a role, and may not know it yet.
            self.election.set_client(false);
            self.note_overtaking(first, entries);
        }
        let hears = self.hears().filter(|heard| *heard > ballot);
        let known = self.learner.chosen();
        let may_count = self.may_vote_count(first, Slot(last));
        let learners = self.vote_counters(from, Slot(last));
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects: &mut *effects };
        if let Some(acceptor) = self.acceptor.as_mut().filter(|_| may_count) {
            let batch = ProposedBatch { ballot, first, entries };
            let accepted = acceptor.on_accept(learners, &batch, known, window, &mut out)?;
            if planted!(FollowerVoteBeforeDurable)
                && accepted
                && from != self.id
                && self.are_lines_long
            {
                let (voter, slots) = ((self.id, acceptor.generation()), (first, Slot(last)));
                self.learner.on_votes(voter, ballot, slots, &self.configurations);
            }
            if !accepted && acceptor.promised() > ballot {
                let refusal = acceptor.refusal(ballot, hears);
                out.say(from, refusal);
            }
        }
        self.learner.on_proposals(ballot, first, entries, &self.configurations);
        let chosen = if planted!(AcceptedIsChosen) { Slot(last) } else { chosen };
        self.learner.on_chosen(from, ballot, chosen);
        Ok(())
    }

    /// Whether a vote of this node may count in these slots. It cannot if the node knows which
    /// configuration governs them, and that one names another voter or none. Then the vote would
    /// cost a sync here, and a refusal at each node that receives it.
    fn may_vote_count(&self, first: Slot, last: Slot) -> bool {
        let Some(acceptor) = &self.acceptor else { return false };
        let known = self.learner.chosen();
        let is_governed = first > known && last.0 - known.0 <= self.configurations.window();
        let counts =
            |slot| self.configurations.governing(slot).is_voter(self.id, acceptor.generation());
        // Mistakes in counting show only where such votes are cast.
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
        if self.election.heard(from, ballot) {
            effects.note(Note::Following(from, ballot));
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
            generation: self.acceptor.as_ref().and_then(|a| a.durable_generation(self.durable)),
            promised: self.promised(),
            // A client answers with this very ballot: it follows, and needs few heartbeats.
            hears: self.hears().filter(|heard| *heard > ballot || self.is_client()),
            disk: self.disk,
            chosen: self.learner.chosen(),
        };
        self.outbox(effects).say(from, ack);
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
        if let Some(token) = token_in(round) {
            self.on_direct_question((from, generation), token, promised, effects);
            return Ok(());
        }
        self.learner.hear(from, chosen);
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
        // A member without a vote follows as well: it may be asked to lead next. An acceptor that
        // lost its log, or has another one than the configuration names, must not count.
        let is_voter = generation.is_some_and(|life| self.governing().is_voter(from, life));
        if !is_voter && self.is_acceptor(from) && !planted!(StaleGenerationCounts) {
            return if generation.is_some() { Err(Offence::StaleGeneration) } else { Ok(()) };
        }
        // What a node promised whose votes do not count is no reason to campaign again.
        let promised = if is_voter { promised } else { Ballot::ZERO };
        if promised > ballot {
            self.hear_from(from);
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
        follower.fit = disk == DiskHealth::Healthy;
        self.confirm_reads(effects);
        Ok(())
    }

    /// A follower answered this leader, if only with a refusal.
    fn hear_from(&mut self, from: NodeId) {
        let leading = self.proposer.as_mut().and_then(Proposer::leading_mut);
        if let Some(follower) = leading.and_then(|leading| leading.followers.get_mut(&from)) {
            follower.unheard = 0;
        }
    }

    /// An acceptor has promised a higher ballot than the one this node works under.
    fn on_promised_elsewhere(
        &mut self,
        ballot: Ballot,
        promised: Ballot,
        hears: Option<Ballot>,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        self.see(promised, effects)?;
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

    fn on_pre_vote_request(&mut self, from: NodeId, round: u64, effects: &mut Effects<V>) {
        let acceptor = self.acceptor.as_ref().filter(|_| self.can_promise());
        let report = Statement::PreVoteAnswer {
            round,
            generation: acceptor.and_then(|a| a.durable_generation(self.durable)),
            promised: self.promised(),
            hears: self.hears().or_else(|| self.waits_for(from)),
            chosen: self.learner.chosen(),
        };
        self.outbox(effects).say(from, report);
    }

    /// Whether a promise given now would become durable, as far as this node can tell. A disk that
    /// hangs counts only against a successor that is to relieve this very disk: any other candidate
    /// may wait for it.
    fn can_promise(&self) -> bool {
        let transfers = self.proposer.as_ref().is_some_and(Proposer::is_transferring);
        match self.disk {
            DiskHealth::Healthy => true,
            DiskHealth::Stalled => !transfers || planted!(TransfersInVain),
            DiskHealth::Full => planted!(TransfersInVain),
        }
    }

    /// The ballot of a candidate that still collects promises, if this node is the reason for the
    /// delay: the node is that candidate, or its own promise is not durable yet. No other node
    /// needs to campaign then. A candidate that asks is not told of its own ballot.
    fn waits_for(&self, asker: NodeId) -> Option<Ballot> {
        let mine = self.proposer.as_ref().and_then(Proposer::preparing);
        let others = self.promising.map(|(ballot, _)| ballot);
        let is_askers =
            |ballot: &Ballot| self.configurations.is_proposer(asker, ballot.number.proposer());
        mine.max(others).filter(|ballot| !is_askers(ballot) && !planted!(SlowPromiseGivenUp))
    }

    fn on_pre_vote_answer(
        &mut self,
        from: NodeId,
        report: Statement<V>,
        effects: &mut Effects<V>,
    ) -> Result<(), Offence> {
        let Statement::PreVoteAnswer { round, generation, promised, hears, chosen } = report else {
            return Err(Offence::Malformed);
        };
        self.learner.hear(from, chosen);
        if hears.is_some() && from != self.id {
            self.election.heard_by(from);
        }
        let Some(generation) = generation else { return Ok(()) };
        self.check_voter(from, generation)?;
        self.see(promised, effects)?;
        if let Some(proposer) = &mut self.proposer {
            proposer.on_promise_under_way(from, promised);
        }
        let idle = self.proposer.as_ref().is_some_and(|p| matches!(p.phase, Phase::Idle));
        let governing = self.configurations.governing(self.learner.chosen().next());
        let call = self.election.on_pre_vote_answer((from, generation), round, hears, governing);
        let is_called = idle && call == Some(Call::Campaign);
        let is_unfit = || self.needs_snapshot().is_some() || self.would_be_stuck();
        let waits = is_called && is_unfit() && self.election.leave_to_others();
        if is_called && !waits {
            self.start_campaign(effects);
        }
        Ok(())
    }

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
            effects.say(leader, Statement::Forward { commands, hops: hops + 1 });
        }
    }

    fn on_direct_question(
        &mut self,
        (from, generation): (NodeId, Option<VoterGeneration>),
        token: u64,
        promised: Ballot,
        effects: &mut Effects<V>,
    ) {
        if let Some(index) = generation.and_then(|life| self.direct_index((from, life), promised)) {
            effects.say(from, Statement::ReadIndex { origin: from, token, index });
        } else if !self.has_left(from) {
            self.on_read_request(Reader { origin: from, token, via: from }, 0, effects);
        }
    }

    fn on_read_request(&mut self, reader: Reader, hops: u8, effects: &mut Effects<V>) {
        let Reader { origin, token, via: _ } = reader;
        if self.configurations.member(origin).is_none() {
            effects.note(Note::Refused(origin, Offence::Stranger));
        } else if self.is_leading() {
            self.reads.push(reader);
        } else if hops < RELAY_HOPS_MAX
            && let Some((leader, _)) = self.election.leader()
        {
            let statement = Statement::ReadIndexRequest { origin, token, hops: hops + 1 };
            effects.say(leader, statement);
        }
    }
}
