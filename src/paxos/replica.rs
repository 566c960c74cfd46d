//! One node's roles put together: what the driver and the model checker talk to.
//!
//! ```text
//!   step(from, message) ─┐                        ┌─▶ records ──▶ log ──▶ persisted(position)
//!   tick ────────────────┤   ┌──────────────┐     ├─▶ statements ─▶ peers, at once
//!   campaign ────────────┼──▶│ acceptor     │────▶├─▶ pledges ────▶ peers, once durable
//!   propose / read ──────┤   │ proposer     │     ├─▶ chosen ─────▶ state machine, in order
//!   persisted ───────────┘   │ learner      │     └─▶ rejected, reads, notes
//!                            └──────────────┘
//! ```
//!
//! The roles are machines of their own that share nothing but messages; this file carries messages
//! between them and keeps what belongs to the node: the configurations, the election timer, waiting
//! reads. How each message is handled is in `dispatch`. Every entry point ends with
//! [`Replica::invariants`], in release too.

use super::acceptor::Acceptor;
use super::ballot::{Ballot, Incarnation, NodeId, Slot};
use super::catch_up::CatchUp;
use super::configuration::{Configuration, ConfigurationNumber, Configurations};
use super::effects::{ConfirmedRead, Effects, Note, Rejection, StepDown, Token};
use super::election::{Call, Election};
use super::follower::forward::FORWARD_ENTRIES_MAX;
use super::lanes::Lanes;
use super::leadership_transfer::Relief;
use super::learner::Learner;
use super::message::{DiskHealth, Message, Payload, Pledge, Statement, Value};
use super::outbox::{Loopback, Outbox};
use super::proposer::candidate::GivenUp;
use super::proposer::flight::flight_ticks;
use super::proposer::reads::{Reader, Reads};
use super::proposer::stamps::Stamps;
use super::proposer::{Follower, Phase, Proposer};
use super::record::{LogPosition, Record, Recovered};
use super::timing::Timing;
use std::collections::BTreeSet;
use std::sync::Arc;

/// What a replica starts from.
#[derive(Debug, Clone)]
pub struct Start<V> {
    /// Which node this is.
    pub id: NodeId,
    /// Drawn at random for this run of the process.
    pub incarnation: Incarnation,
    /// Seeds jitter, nothing else.
    pub seed: u64,
    /// How long to wait for what, until measurements say otherwise.
    pub timing: Timing,
    /// What the log held.
    pub recovered: Recovered<V>,
}

/// What a replica says of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// Whether it leads, and under which ballot.
    pub leading: Option<Ballot>,
    /// Whether it tries to lead.
    pub campaigning: bool,
    /// The leader it knows, itself included.
    pub leader: Option<NodeId>,
    /// The highest ballot it knows.
    pub ballot: Ballot,
    /// What its acceptor promised.
    pub promised: Ballot,
    /// The end of the chosen prefix.
    pub chosen: Slot,
    /// Slots proposed and not known chosen.
    pub in_flight: usize,
    /// Commands that wait for a place.
    pub queued: usize,
    /// How its disk does.
    pub disk: DiskHealth,
    /// Whether its acceptor forgot what it pledged, and votes no more.
    pub fenced: bool,
}

/// The roles of one node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Replica<V> {
    pub(super) id: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) configurations: Configurations,
    pub(super) acceptor: Option<Acceptor<V>>,
    pub(super) proposer: Option<Proposer<V>>,
    pub(super) learner: Learner<V>,
    pub(super) election: Election,
    pub(super) reads: Reads,
    /// See `direct_read`.
    pub(super) has_direct_reads: bool,
    /// See `two_votes`.
    pub(super) are_lines_long: bool,
    pub(super) loopback: Loopback<V>,
    pub(super) catch_up: CatchUp,
    pub(super) disk: DiskHealth,
    /// The acceptor forgot what it pledged.
    pub(super) fenced: bool,
    /// The newest configuration that another node told of.
    pub(super) newest_told: ConfigurationNumber,
    /// The first slot that the log holds.
    pub(super) truncation_point: Slot,
    pub(super) forwards: Vec<V>,
    /// The ballot promised last, and to which candidate, while that is not durable.
    pub(super) promising: Option<(Ballot, NodeId)>,
    /// The log's end when it was promised.
    pub(super) promised_at: LogPosition,
    /// Peers for which earlier messages still wait to be sent.
    pub(super) backlogged: BTreeSet<NodeId>,
    /// Peers to which this node has no link.
    pub(super) unreachable: BTreeSet<NodeId>,
    pub(super) lanes: Lanes,
    /// What became of the leadership transfers for which this node's disk or lanes were the reason.
    pub(super) relief: Relief,
    pub(super) stamps: Stamps,
    pub(super) durable: LogPosition,
    awaited: LogPosition,
    /// Ticks since the log last made progress while something waited for it.
    pub(super) stalled: u32,
    /// So many of these mean that the disk hangs.
    pub(super) stalled_max: u32,
}

impl<V: Value> Replica<V> {
    /// A replica as its log left it, or nothing if the log never had a genesis: such a node takes
    /// no part until it is given one.
    pub fn new(start: Start<V>) -> Option<Replica<V>> {
        let recovered = start.recovered;
        let genesis = recovered.genesis.as_ref()?;
        let governing = recovered.configurations.iter().cloned();
        let configurations = Configurations::of(genesis.window, governing);
        let first = recovered.chosen.next();
        let proposes = |open: &Configuration| open.member(start.id)?.roles.proposer;
        let proposer = configurations.from(first).find_map(proposes);
        // Whether its votes count, the other nodes decide: they know in which life of its log the
        // configuration of a slot names this node.
        let generation = recovered.generation.filter(|_| !recovered.fenced);
        let highest = recovered.promised;
        let mut replica = Replica {
            id: start.id,
            incarnation: start.incarnation,
            acceptor: generation.map(|generation| Acceptor::new(generation, &recovered)),
            proposer: proposer.map(|id| Proposer::new(id, start.incarnation, highest)),
            learner: Learner::new(recovered.chosen),
            election: Election::new(start.timing, start.seed),
            reads: Reads::default(),
            has_direct_reads: false,
            are_lines_long: false,
            loopback: Loopback::default(),
            catch_up: CatchUp::default(),
            disk: DiskHealth::Healthy,
            fenced: recovered.fenced,
            newest_told: configurations.newest().number,
            truncation_point: recovered.truncation_point,
            forwards: Vec::new(),
            promising: None,
            promised_at: LogPosition(0),
            backlogged: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            lanes: Lanes::default(),
            relief: Relief::default(),
            stamps: Stamps::default(),
            durable: recovered.end,
            awaited: LogPosition(0),
            stalled: 0,
            stalled_max: start.timing.election,
            configurations,
        };
        replica.look_for_role();
        Some(replica)
    }

    /// A peer said something.
    pub fn step(&mut self, from: NodeId, message: Message<V>, effects: &mut Effects<V>) {
        self.deliver(from, message, effects);
        self.settle(effects);
    }

    /// The log is durable up to `position`.
    pub fn persisted(&mut self, position: LogPosition, effects: &mut Effects<V>) {
        if position > self.durable {
            self.durable = position;
            self.stalled = 0;
            if self.disk == DiskHealth::Stalled {
                self.disk = DiskHealth::Healthy;
            }
        }
        if self.promised_at <= self.durable {
            self.promising = None;
        }
        while let Some((after, _)) = self.loopback.held.front() {
            if *after > self.durable {
                break;
            }
            let (_, pledge) = self.loopback.held.pop_front().expect("the front is there");
            let (Pledge::Promise { ballot, .. } | Pledge::Accepted { ballot, .. }) = pledge;
            // A follower's vote is sent as well, and recorded then.
            if self.configurations.is_proposer(self.id, ballot.number.proposer()) {
                effects.note(Note::of_own(&pledge));
            }
            self.loopback.now.push_back(pledge.into());
        }
        self.settle(effects);
    }

    /// Tries to lead, without a pre-vote.
    pub fn campaign(&mut self, effects: &mut Effects<V>) {
        self.start_campaign(effects);
        self.settle(effects);
    }

    /// A client of this node wants a command chosen. It is proposed here, or on its way to the
    /// leader after the next [`Replica::flush`], or rejected. It may get lost: the caller keeps the
    /// request and proposes it again until it sees the outcome.
    pub fn propose(&mut self, token: Token, command: V, effects: &mut Effects<V>) {
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects: &mut *effects };
        match &mut self.proposer {
            Some(proposer) if !matches!(proposer.phase, Phase::Idle) => {
                proposer.queue.push(Some(token), command, &mut out);
            }
            _ if self.forwards.len() >= FORWARD_ENTRIES_MAX => {
                out.reject(token, Rejection::QueueFull);
            }
            _ if self.election.leader().is_some() || self.election.relay().is_some() => {
                self.forwards.push(command);
            }
            _ => out.reject(token, Rejection::NoLeader),
        }
    }

    /// A client of this node wants to read what is true now. Like [`Replica::propose`], this may
    /// get lost.
    pub fn read(&mut self, token: Token, effects: &mut Effects<V>) {
        let request = Statement::ReadIndexRequest { origin: self.id, token: token.0, hops: 0 };
        if self.proposer.as_ref().is_some_and(|p| !matches!(p.phase, Phase::Idle)) {
            self.reads.push(Reader { origin: self.id, token: token.0, via: self.id });
        } else if let Some((leader, ballot)) = self.election.leader() {
            effects.say(leader, self.direct_question(token.0, ballot).unwrap_or(request));
        } else if let Some(relay) = self.election.relay() {
            effects.say(relay, request);
        } else {
            effects.reject(token, Rejection::NoLeader);
        }
    }

    /// Sends what gathered during the steps before: runs of proposals, forwarded commands, a round
    /// for waiting reads, news of what is chosen. The driver calls it once for each batch of
    /// events.
    pub fn flush(&mut self, effects: &mut Effects<V>) {
        self.send_forwards(effects);
        let chosen = self.learner.chosen();
        let flight_ticks = flight_ticks(self.idle_waits());
        let is_held_up =
            self.proposer.as_ref().is_some_and(Proposer::is_transferring) && self.is_in_the_way();
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
        if let Some(proposer) = &mut self.proposer {
            let clock = (self.stamps, self.election.timing());
            proposer.land(chosen, flight_ticks);
            proposer.flush(chosen, clock, self.are_lines_long, &self.configurations, &mut out);
            proposer.push_transfer(chosen, is_held_up, &self.configurations, &mut out);
        }
        self.start_read_round(effects);
        self.settle(effects);
        self.announce_chosen(effects);
    }

    /// One tick passed.
    pub fn tick(&mut self, effects: &mut Effects<V>) {
        if self.awaited > self.durable {
            self.stalled = self.stalled.saturating_add(1);
            if self.stalled >= self.stalled_max && self.disk == DiskHealth::Healthy {
                self.disk = DiskHealth::Stalled;
            }
        }
        if let Some(proposer) = &mut self.proposer {
            proposer.queue.tick();
        }
        if self.is_leading() {
            self.tick_leading(effects);
        } else {
            self.tick_following(effects);
        }
        self.tick_catch_up(effects);
        self.settle(effects);
        self.flush(effects);
    }

    fn tick_leading(&mut self, effects: &mut Effects<V>) {
        let timing = self.election.timing();
        let chosen = self.learner.chosen();
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects: &mut *effects };
        let proposer = self.proposer.as_mut().expect("a leader is a proposer");
        proposer.resend(chosen, timing, (&self.configurations, &self.backlogged), &mut out);
        proposer.tick_transfer();
        let leading = proposer.leading_mut().expect("this node leads");
        leading.earlier.tick(chosen, timing);
        leading.quiet = leading.quiet.saturating_add(1);
        let speak = leading.quiet >= timing.heartbeat;
        for follower in leading.followers.values_mut() {
            follower.silent = follower.silent.saturating_add(1);
            follower.unheard = follower.unheard.saturating_add(1);
        }
        let governing = self.configurations.governing(chosen.next());
        let followed = governing
            .acceptors()
            .filter(|a| leading.followers.get(a).is_some_and(|f| f.silent < timing.election))
            .count();
        if followed < governing.quorums().phase2() && !planted!(NeverStepsDown) {
            self.step_down(StepDown::QuorumLost, effects);
            return;
        }
        if speak {
            self.regular_heartbeat(effects);
        }
        self.give_way(effects);
    }

    fn tick_following(&mut self, effects: &mut Effects<V>) {
        if let Some(lost) = self.election.age() {
            effects.note(Note::LeaderLost(lost));
        }
        let timing = self.election.timing();
        let Some(proposer) = &mut self.proposer else {
            // It cannot lead, but it has requests to pass on: an acceptor that has the leader may
            // relay them until this node has it again.
            if let Some(Call::PreVote(round)) = self.election.tick() {
                effects.note(Note::PreVoting);
                self.request_pre_votes(round, effects);
            }
            return;
        };
        let patience = self.election.disk_patience();
        let is_arriving = |peer| self.lanes.is_arriving(peer) && !planted!(AsksWhileBytesArrive);
        let given_up = proposer.tick_preparing(timing, patience, &self.configurations, is_arriving);
        if let Some(given_up) = given_up {
            let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
            proposer.stop(None, &mut out);
            match given_up {
                GivenUp::Unanswered => self.election.failed(),
                GivenUp::Unwritten => self.election.gave_up_waiting(),
            }
            self.drop_reads(effects);
        } else if proposer.preparing().is_some() {
            if proposer.should_repeat(timing) {
                let round = self.election.next_round();
                let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
                proposer.prepare(&self.configurations, &mut out);
                proposer.ask_for_promises(round, &self.configurations, &mut out);
            }
            self.try_lead(effects);
        } else if let Some(Call::PreVote(round)) = self.election.tick() {
            effects.note(Note::PreVoting);
            self.request_pre_votes(round, effects);
        }
    }

    pub(super) fn request_pre_votes(&mut self, round: u64, effects: &mut Effects<V>) {
        let acceptors: BTreeSet<NodeId> = self.governing().acceptors().collect();
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
        out.say_to_all(acceptors, Statement::PreVoteRequest { round });
    }

    pub(super) fn start_campaign(&mut self, effects: &mut Effects<V>) {
        let first = self.learner.chosen().next();
        let Some(proposer) = &mut self.proposer else { return };
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects: &mut *effects };
        self.election.forget_leader();
        self.reads.restart();
        if proposer.campaign(first, &self.configurations, &mut out).is_err() {
            // Numbers are used up; COUNTER_JUMP_MAX makes this a matter of 2⁵⁷ elections.
            proposer.stop(None, &mut out);
        }
    }

    pub(super) fn try_lead(&mut self, effects: &mut Effects<V>) {
        let chosen = self.learner.chosen();
        let Some(proposer) = &mut self.proposer else { return };
        if proposer.preparing().is_none() {
            return;
        }
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects: &mut *effects };
        let missing_at = proposer.try_lead(chosen, &self.configurations, &mut out);
        if let Some(leading) = proposer.leading_mut() {
            leading.mark_first_noop(self.stamps);
            for acceptor in self.configurations.governing(chosen.next()).acceptors() {
                leading.followers.insert(acceptor, Follower { fit: true, ..Follower::default() });
            }
            self.election.won();
            self.relief.leads_anew();
            self.heartbeat(effects);
        } else if let Some((source, last)) = missing_at {
            // A lost question is repeated only by a node that knows it is behind, and the promise
            // may be the only message that said so.
            if self.learner.behind().is_none() {
                self.learner.hear(source, last);
            }
            let first = chosen.next();
            if self.catch_up.asked != first || self.catch_up.left == 0 {
                self.fetch(source, first, effects);
            }
        }
    }

    pub(super) fn step_down(&mut self, why: StepDown, effects: &mut Effects<V>) {
        self.note_giving_way();
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects: &mut *effects };
        if let Some(proposer) = &mut self.proposer {
            proposer.stop(Some(why), &mut out);
        }
        self.election.failed();
        self.drop_reads(effects);
    }

    fn drop_reads(&mut self, effects: &mut Effects<V>) {
        for token in self.reads.stop(self.id) {
            effects.reject(Token(token), Rejection::NoLeader);
        }
    }

    /// Says to all nodes that take part that this one leads.
    pub(super) fn heartbeat(&mut self, effects: &mut Effects<V>) {
        self.heartbeat_to(self.configurations.participants().clone(), effects);
    }

    /// Begins a round of heartbeats. Nodes that take part and do not get this one must have been
    /// told what is chosen.
    pub(super) fn heartbeat_to(&mut self, to: BTreeSet<NodeId>, effects: &mut Effects<V>) {
        let chosen = self.learner.chosen();
        let newest = self.configurations.newest();
        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else { return };
        leading.round += 1;
        leading.told = chosen;
        let statement = Statement::Heartbeat {
            ballot: leading.ballot,
            round: leading.round,
            chosen,
            configuration: newest.number,
        };
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
        out.say_to_all(to, statement);
    }

    fn start_read_round(&mut self, effects: &mut Effects<V>) {
        let chosen = self.learner.chosen();
        let is_changing = self.is_changing() && !planted!(ReadsDuringChange);
        let Some(proposer) = &mut self.proposer else { return };
        let mut index = proposer.last_proposed();
        if planted!(ReadAtLearnedEnd) || planted!(ReadBeforeFirstNoop) {
            index = chosen;
        }
        let Some(leading) = proposer.leading_mut() else { return };
        let early = chosen < leading.first_noop && !planted!(ReadBeforeFirstNoop);
        if early || is_changing || !self.reads.wants_round() {
            return;
        }
        self.reads.start(leading.round + 1, index);
        if leading.told < chosen {
            // It takes the place of the news of what is chosen.
            self.heartbeat(effects);
        } else {
            // Only acceptors can confirm that no other node leads.
            self.heartbeat_to(self.governing().acceptors().collect(), effects);
        }
    }

    /// Tells all nodes that take part at once what became chosen, unless an `Accept` or a heartbeat
    /// already did.
    pub(super) fn announce_chosen(&mut self, effects: &mut Effects<V>) {
        let chosen = self.learner.chosen();
        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else { return };
        if leading.told >= chosen {
            return;
        }
        leading.told = chosen;
        let statement = Statement::Chosen { ballot: leading.ballot, chosen };
        let participants = self.configurations.participants().iter().copied();
        effects.say_to_all(participants.filter(|id| *id != self.id).collect(), statement);
    }

    /// Delivers what the node said to itself, hands on what became chosen, and checks everything.
    pub(super) fn settle(&mut self, effects: &mut Effects<V>) {
        loop {
            self.advance(effects);
            let Some(message) = self.loopback.now.pop_front() else { break };
            self.deliver(self.id, message, effects);
        }
        self.awaited = self.awaited.max(effects.awaited());
        self.invariants();
    }

    fn advance(&mut self, effects: &mut Effects<V>) {
        let before = self.learner.chosen();
        while let Some((slot, entry)) = self.learner.next() {
            if self.proposer.as_ref().is_some_and(|proposer| proposer.is_overruled(slot, &entry)) {
                self.step_down(StepDown::Superseded, effects);
            }
            let vote = self.acceptor.as_ref().and_then(|acceptor| acceptor.vote(slot));
            let logged =
                vote.is_some_and(|vote| Arc::ptr_eq(&vote.entry, &entry) || vote.entry == entry);
            let left_out = vote.is_some() && planted!(LearnedNotLogged);
            if !logged && !left_out {
                effects.append(Record::Learned { slot, entry: Arc::clone(&entry) });
            }
            if let Payload::Configuration(configuration) = &entry.payload {
                self.configurations.chosen(slot, configuration.clone());
            }
            effects.choose(slot, entry);
        }
        let chosen = self.learner.chosen();
        if chosen > before {
            effects.append(Record::Chosen(chosen));
            if let Some(acceptor) = &mut self.acceptor {
                acceptor.forget(chosen);
            }
            if let Some(proposer) = &mut self.proposer {
                proposer.progress(chosen);
            }
            self.follow_configuration(effects);
            self.take_up_roles(effects);
            self.try_lead(effects);
        }
    }

    /// Answers readers whose round is confirmed.
    pub(super) fn confirm_reads(&mut self, effects: &mut Effects<V>) {
        let Some(awaited) = self.reads.awaited() else { return };
        if self.is_changing() && !planted!(ReadsDuringChange) {
            // Another leader may be elected by acceptors that this round does not ask.
            return;
        }
        let governing = self.configurations.governing(self.learner.chosen().next());
        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else { return };
        let confirmed = governing
            .acceptors()
            .filter(|a| leading.followers.get(a).is_some_and(|f| f.round >= awaited))
            .count();
        if confirmed < governing.quorums().confirmation() && !planted!(ReadUnconfirmed) {
            return;
        }
        effects.note(Note::ReadRound);
        let (index, readers) = self.reads.confirmed();
        for Reader { origin, token, via } in readers {
            if origin == self.id {
                effects.confirm(ConfirmedRead { token: Token(token), index });
            } else {
                effects.say(via, Statement::ReadIndex { origin, token, index });
            }
        }
    }

    /// Draws jitter from another seed from now on. How long a node waits is never a matter of
    /// safety: with one seed for all, replicas that differ only in their future waits compare
    /// equal.
    pub fn reseed(&mut self, seed: u64) {
        self.election.reseed(seed);
    }

    /// The configurations that this node knows.
    pub fn configurations(&self) -> &Configurations {
        &self.configurations
    }

    /// What it is doing.
    pub fn status(&self) -> Status {
        let proposer = self.proposer.as_ref();
        let leading = proposer.and_then(Proposer::leading);
        let heard = self.election.leader();
        let promised = self.acceptor.as_ref().map_or(Ballot::ZERO, Acceptor::promised);
        let highest = proposer.map_or(Ballot::ZERO, Proposer::highest);
        Status {
            leading,
            campaigning: proposer.is_some_and(|p| p.preparing().is_some())
                || self.election.is_pre_voting(),
            leader: leading.map(|_| self.id).or(heard.map(|(node, _)| node)),
            ballot: leading.or(heard.map(|(_, ballot)| ballot)).unwrap_or(promised.max(highest)),
            promised,
            chosen: self.learner.chosen(),
            in_flight: proposer.map_or(0, Proposer::in_flight),
            queued: proposer.map_or(0, Proposer::queued),
            disk: self.disk,
            fenced: self.fenced,
        }
    }

    /// Panics when the node broke a rule of its own. What peers say cannot cause that.
    pub fn invariants(&self) {
        let chosen = self.learner.chosen();
        self.learner.invariants();
        if let Some(acceptor) = &self.acceptor {
            acceptor.invariants(chosen);
        }
        if let Some(proposer) = &self.proposer {
            proposer.invariants(chosen, self.configurations.window());
        }
        assert!(self.loopback.now.is_empty(), "a message to oneself was left behind");
    }
}
