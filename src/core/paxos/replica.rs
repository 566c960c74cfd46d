//! Combines a node's Paxos roles into the state machine that the event loop and model checker run.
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
//! *Pledges* are promises and votes, and *statements* are all other messages. The roles communicate
//! only through messages. This file routes them, and holds the node's configurations, election
//! timer and waiting reads. The message handlers are in `dispatch`. Every entry point finishes by
//! checking [`Replica::invariants`], even in release builds.

use super::acceptor::Acceptor;
use super::ballot::{Ballot, Incarnation, NodeId, Slot};
use super::catch_up::CatchUp;
use super::configuration::{Configuration, ConfigurationNumber, Configurations};
use super::effects::{Effects, Note, Rejection, StepDown, Token};
use super::election::{Election, ElectionStep};
use super::follower::forward::FORWARD_ENTRIES_MAX;
use super::lanes::Lanes;
use super::leadership_transfer::TransferBackoff;
use super::learner::Learner;
use super::message::{DiskHealth, Message, Payload, Pledge, Statement, Value};
use super::outbox::{Loopback, Outbox};
use super::proposer::candidate::CampaignTimeout;
use super::proposer::flight::flight_ticks;
use super::proposer::reads::{Reader, Reads};
use super::proposer::stamps::Stamps;
use super::proposer::{Follower, Phase, Proposer};
use super::record::{LogPosition, Record, Recovered};
use super::rollback::wait::Wait;
use super::timing::Timing;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The parameters for creating a replica.
#[derive(Debug, Clone)]
pub struct Start<V> {
    /// This node's ID.
    pub id: NodeId,
    /// A random ID generated at process start.
    pub incarnation: Incarnation,
    /// The random seed, which is used only for jitter.
    pub seed: u64,
    /// The initial timeouts, which are later adjusted from measurements.
    pub timing: Timing,
    /// The state recovered from the log.
    pub recovered: Recovered<V>,
}

/// A summary of a replica's current state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// This node's ballot, if it is the leader.
    pub leading: Option<Ballot>,
    /// Whether this node is running a pre-vote or phase 1.
    pub campaigning: bool,
    /// The known leader, which may be this node.
    pub leader: Option<NodeId>,
    /// The leader's ballot, or the highest known ballot if there is no leader.
    pub ballot: Ballot,
    /// The acceptor's highest promise.
    pub promised: Ballot,
    /// The end of the chosen prefix.
    pub chosen: Slot,
    /// The number of slots that are proposed but not yet known to be chosen.
    pub in_flight: usize,
    /// The number of commands waiting to be proposed.
    pub queued: usize,
    /// The health of this node's disk.
    pub disk: DiskHealth,
    /// Whether the acceptor has stopped voting because its log lost a promise or a vote.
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
    /// Whether the leader may confirm a follower's linearizable read without a round of heartbeats.
    /// See `direct_read`.
    pub(super) has_direct_reads: bool,
    /// Whether the links have high latency, so that followers count votes too. See `two_votes`.
    pub(super) high_latency: bool,
    pub(super) loopback: Loopback<V>,
    pub(super) catch_up: CatchUp,
    pub(super) disk: DiskHealth,
    /// Whether the acceptor has stopped voting because its log lost a promise or a vote.
    pub(super) fenced: bool,
    /// Set while the acceptor may not vote, because its log may have been rolled back.
    pub(super) wait: Option<Box<Wait<V>>>,
    /// The highest ballot that this node has promised for a peer that is checking its log for a
    /// rollback, and the end of the log at that time. See `rollback::wait`.
    pub(super) sealed: (Ballot, LogPosition),
    /// The newest configuration that any peer has reported.
    pub(super) newest_reported: ConfigurationNumber,
    /// The first slot that the log holds.
    pub(super) truncation_point: Slot,
    /// The commands that the next `flush` forwards to the leader.
    pub(super) forwards: Vec<V>,
    /// The ballot and candidate of the latest promise, until that promise is durable.
    pub(super) promising: Option<(Ballot, NodeId)>,
    /// The end of the log when the latest promise was made.
    pub(super) promised_at: LogPosition,
    /// Peers for which earlier messages still wait to be sent.
    pub(super) backlogged: BTreeSet<NodeId>,
    /// Peers to which this node has no link.
    pub(super) unreachable: BTreeSet<NodeId>,
    pub(super) lanes: Lanes,
    /// A leader with disk or network problems tries to transfer its leadership. This is the backoff
    /// between those attempts.
    pub(super) transfer_backoff: TransferBackoff,
    pub(super) stamps: Stamps,
    /// The position up to which the log has been synced.
    pub(super) durable: LogPosition,
    /// The position up to which a sync has been requested.
    awaited: LogPosition,
    /// Ticks for which a pending log sync has made no progress.
    pub(super) stalled: u32,
    /// The value of `stalled` at which the disk is considered hung.
    pub(super) stalled_max: u32,
}

impl<V: Value> Replica<V> {
    /// Restores a replica from its log. Returns `None` if the log lacks the genesis record (the
    /// cluster's initial state). Such a node cannot participate until it is initialized.
    pub fn new(start: Start<V>) -> Option<Replica<V>> {
        let recovered = start.recovered;
        let genesis = recovered.genesis.as_ref()?;
        let governing = recovered.configurations.iter().cloned();
        let configurations = Configurations::of(genesis.window, governing);
        let first = recovered.chosen.next();
        let proposes = |open: &Configuration| open.member(start.id)?.roles.proposer;
        let proposer = configurations.from(first).find_map(proposes);
        // Create the acceptor even if no configuration lists this node as an acceptor. That is
        // safe, because a node that receives a vote checks it against the configuration.
        let generation = if recovered.fenced { None } else { recovered.generation };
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
            high_latency: false,
            loopback: Loopback::default(),
            catch_up: CatchUp::default(),
            disk: DiskHealth::Healthy,
            fenced: recovered.fenced,
            wait: None,
            sealed: (Ballot::ZERO, LogPosition(0)),
            newest_reported: configurations.newest().number,
            truncation_point: recovered.truncation_point,
            forwards: Vec::new(),
            promising: None,
            promised_at: LogPosition(0),
            backlogged: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            lanes: Lanes::default(),
            transfer_backoff: TransferBackoff::default(),
            stamps: Stamps::default(),
            durable: recovered.end,
            awaited: LogPosition(0),
            stalled: 0,
            stalled_max: start.timing.election,
            configurations,
        };
        replica.update_is_client();
        Some(replica)
    }

    /// Handles a message from a peer.
    pub fn step(&mut self, from: NodeId, message: Message<V>, effects: &mut Effects<V>) {
        self.deliver(from, message, effects);
        self.settle(effects);
    }

    /// Records that the log is durable up to `position`.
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
            let (_, pledge) = self.loopback.held.pop_front().expect("the queue is not empty");
            let (Pledge::Promise { ballot, .. } | Pledge::Accepted { ballot, .. }) = pledge;
            // A pledge to this node's own proposer never goes over the network, so record a
            // protocol event for it here. Other pledges are recorded when they are sent.
            if self.configurations.is_proposer(self.id, ballot.number.proposer()) {
                effects.emit(Note::of_own(&pledge));
            }
            self.loopback.now.push_back(pledge.into());
        }
        self.settle(effects);
    }

    /// Starts a campaign without a pre-vote.
    pub fn campaign(&mut self, effects: &mut Effects<V>) {
        self.start_campaign(effects);
        self.settle(effects);
    }

    /// Submits a client's command. Unless it is rejected, the next [`Replica::flush`] proposes it
    /// or forwards it to the leader. The command may be lost, so the caller must keep the request
    /// and retry until it sees the result.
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

    /// Starts a linearizable read. As with [`Replica::propose`], the request may be lost.
    pub fn read(&mut self, token: Token, effects: &mut Effects<V>) {
        let request = Statement::ReadIndexRequest { origin: self.id, token: token.0, hops: 0 };
        if self.proposer.as_ref().is_some_and(|p| !matches!(p.phase, Phase::Idle)) {
            self.reads.push(Reader { origin: self.id, token: token.0, via: self.id });
        } else if let (Some((leader, ballot)), None) = (self.election.leader(), self.lanes.detour) {
            effects.send(leader, self.direct_request(token.0, ballot).unwrap_or(request));
        } else if let Some(relay) = self.passes_on_to() {
            effects.send(relay, request);
        } else {
            effects.reject(token, Rejection::NoLeader);
        }
    }

    /// Sends the buffered output: proposals, forwarded commands, heartbeats for waiting reads, and
    /// `Chosen` messages. The event loop calls this once per batch of events.
    pub fn flush(&mut self, effects: &mut Effects<V>) {
        self.send_forwards(effects);
        let chosen = self.learner.chosen();
        let flight_ticks = flight_ticks(self.idle_waits());
        let is_held_up = self.proposer.as_ref().is_some_and(Proposer::is_transferring)
            && self.should_hand_over();
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
        if let Some(proposer) = &mut self.proposer {
            let clock = (self.stamps, self.election.timing());
            proposer.complete_batches(chosen, flight_ticks);
            proposer.flush(chosen, clock, self.high_latency, &self.configurations, &mut out);
            proposer.push_transfer(chosen, is_held_up, &self.configurations, &mut out);
        }
        self.start_read_round(effects);
        self.settle(effects);
        self.announce_chosen(effects);
    }

    /// Watches a sync up to `position` that the caller has requested, so that the disk counts as
    /// hung if the sync does not complete.
    pub fn await_sync(&mut self, position: LogPosition) {
        self.awaited = self.awaited.max(position);
    }

    /// Advances time by one tick.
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
        self.tick_wait(effects);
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
        leading.since_heartbeat = leading.since_heartbeat.saturating_add(1);
        let is_heartbeat_due = leading.since_heartbeat >= timing.heartbeat;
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
        if is_heartbeat_due {
            self.regular_heartbeat(effects);
        }
        self.transfer_if_unhealthy(effects);
    }

    fn tick_following(&mut self, effects: &mut Effects<V>) {
        if let Some(lost) = self.election.tick_timers() {
            effects.emit(Note::LeaderLost(lost));
        }
        let timing = self.election.timing();
        let Some(proposer) = &mut self.proposer else {
            // This node cannot lead, so it uses the pre-vote only to find a relay: an acceptor that
            // can forward this node's requests while this node cannot reach the leader.
            if let Some(ElectionStep::PreVote(round)) = self.election.tick() {
                effects.emit(Note::PreVoting);
                self.request_pre_votes(round, effects);
            }
            return;
        };
        let timeout = self.election.disk_timeout();
        let is_arriving = |peer| self.lanes.is_arriving(peer) && !planted!(AsksWhileBytesArrive);
        let given_up = proposer.tick_preparing(timing, timeout, &self.configurations, is_arriving);
        if let Some(given_up) = given_up {
            let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
            proposer.stop(None, &mut out);
            match given_up {
                CampaignTimeout::NoResponse => self.election.failed(),
                CampaignTimeout::NotDurable => self.election.gave_up_waiting(),
            }
            self.drop_reads(effects);
        } else if proposer.preparing().is_some() {
            if proposer.should_repeat(timing) {
                let round = self.election.next_round();
                let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
                proposer.prepare(&self.configurations, &mut out);
                proposer.poll_promises(round, &self.configurations, &mut out);
            }
            self.try_lead(effects);
        } else if let Some(ElectionStep::PreVote(round)) = self.election.tick() {
            effects.emit(Note::PreVoting);
            self.request_pre_votes(round, effects);
        }
    }

    pub(super) fn request_pre_votes(&mut self, round: u64, effects: &mut Effects<V>) {
        let mut to: BTreeSet<NodeId> = self.governing().acceptors().collect();
        if self.proposer.is_some() {
            // If this node was the leader, the request shows the other proposers that it no longer
            // is. They would otherwise assume for seconds that its heartbeats are only delayed.
            to.extend(self.log_peers().filter(|id| self.may_lead_next(*id)));
        }
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
        out.broadcast(to, Statement::PreVoteRequest { round });
    }

    pub(super) fn start_campaign(&mut self, effects: &mut Effects<V>) {
        let first = self.learner.chosen().next();
        let Some(proposer) = &mut self.proposer else { return };
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects: &mut *effects };
        self.election.forget_leader();
        self.reads.restart();
        if proposer.campaign(first, &self.configurations, &mut out).is_err() {
            // The ballot counter has overflowed, which takes 2⁵⁷ ordinary elections.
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
            // Every acceptor starts as responsive, and has one election timeout to acknowledge. The
            // other proposers start as silent. They are listed because a silent one may have to
            // take over.
            let election = self.election.timing().election;
            for (id, member) in self.configurations.governing(chosen.next()).members() {
                let silent = match (member.roles.acceptor, member.roles.proposer) {
                    (Some(_), _) => 0,
                    (None, Some(_)) => election,
                    (None, None) => continue,
                };
                let follower = Follower { silent, disk_ok: true, ..Follower::default() };
                leading.followers.insert(*id, follower);
            }
            self.election.won();
            self.transfer_backoff.on_elected();
            self.heartbeat(effects);
        } else if let Some((source, last)) = missing_at {
            // An acceptor's promise shows that this node lacks chosen slots. Record the gap in the
            // learner, which might not hear of it otherwise, so that a lost fetch is retried.
            if self.learner.behind().is_none() {
                self.learner.on_report(source, last);
            }
            let first = chosen.next();
            if self.catch_up.requested != first || self.catch_up.left == 0 {
                self.fetch(source, first, effects);
            }
        }
    }

    pub(super) fn step_down(&mut self, why: StepDown, effects: &mut Effects<V>) {
        self.record_step_down(why);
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

    /// Sends a heartbeat to all members that have a role.
    pub(super) fn heartbeat(&mut self, effects: &mut Effects<V>) {
        self.heartbeat_to(self.configurations.participants().clone(), effects);
    }

    /// Sends a round of heartbeats to `to`.
    ///
    /// A heartbeat also announces newly chosen slots, and `announce_chosen` will not repeat that
    /// announcement. If there are such slots, `to` must therefore include every member that has a
    /// role.
    pub(super) fn heartbeat_to(&mut self, to: BTreeSet<NodeId>, effects: &mut Effects<V>) {
        let chosen = self.learner.chosen();
        let newest = self.configurations.newest();
        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else { return };
        leading.round += 1;
        leading.announced = chosen;
        let statement = Statement::Heartbeat {
            ballot: leading.ballot,
            round: leading.round,
            chosen,
            configuration: newest.number,
        };
        let mut out = Outbox { me: self.id, loopback: &mut self.loopback, effects };
        out.broadcast(to, statement);
    }

    /// Announces newly chosen slots to all members that have a role, unless an `Accept` or a
    /// heartbeat has already done so.
    pub(super) fn announce_chosen(&mut self, effects: &mut Effects<V>) {
        let chosen = self.learner.chosen();
        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else { return };
        if leading.announced >= chosen {
            return;
        }
        leading.announced = chosen;
        let statement = Statement::Chosen { ballot: leading.ballot, chosen };
        let participants = self.configurations.participants().iter().copied();
        effects.broadcast(participants.filter(|id| *id != self.id).collect(), statement);
    }

    /// Delivers the messages that this node's roles have sent to each other, outputs chosen
    /// entries, and checks the invariants.
    pub(super) fn settle(&mut self, effects: &mut Effects<V>) {
        loop {
            self.advance(effects);
            let Some(message) = self.loopback.now.pop_front() else { break };
            self.deliver(self.id, message, effects);
        }
        if self.wait.is_some() {
            self.advance_wait(effects);
        }
        self.awaited = self.awaited.max(effects.awaited());
        self.invariants();
    }

    /// Logs and outputs the newly chosen entries in slot order, and then updates the other roles.
    fn advance(&mut self, effects: &mut Effects<V>) {
        let before = self.learner.chosen();
        while let Some((slot, entry)) = self.learner.next() {
            if self.proposer.as_ref().is_some_and(|proposer| proposer.is_overruled(slot, &entry)) {
                self.step_down(StepDown::Superseded, effects);
            }
            // The value needs no record of its own if this node's vote for it is in the log.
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
            self.relay_chosen(before.next(), effects);
            if let Some(acceptor) = &mut self.acceptor {
                acceptor.forget(chosen);
            }
            if let Some(proposer) = &mut self.proposer {
                proposer.progress(chosen);
            }
            self.follow_configuration(effects);
            self.update_roles(effects);
            self.try_lead(effects);
        }
    }

    /// Reseeds the jitter generator, which never affects safety. Tests use this so that replicas
    /// which differ only in the generator's state compare equal.
    pub fn reseed(&mut self, seed: u64) {
        self.election.reseed(seed);
    }

    /// Returns the configurations that this node knows.
    pub fn configurations(&self) -> &Configurations {
        &self.configurations
    }

    /// Returns the acceptor if it may promise, vote and confirm reads.
    pub(super) fn voter(&self) -> Option<&Acceptor<V>> {
        if self.wait.is_some() { None } else { self.acceptor.as_ref() }
    }

    /// Returns a summary of the replica's current state.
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

    /// Panics if an internal invariant is violated. No message from a peer can cause this.
    pub fn invariants(&self) {
        let chosen = self.learner.chosen();
        self.learner.invariants();
        if let Some(acceptor) = &self.acceptor {
            acceptor.invariants(chosen);
        }
        if let Some(proposer) = &self.proposer {
            proposer.invariants(chosen, self.configurations.window());
        }
        assert!(self.loopback.now.is_empty(), "a loopback message was not delivered");
    }
}
