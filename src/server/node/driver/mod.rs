//! The driver, which owns all of a node's state. The Paxos core does no I/O itself. It produces
//! *effects*, such as messages to send and records to log, and the driver carries them out.
//!
//! A *turn* is one iteration of the event loop. In each turn, one thread calls [`Driver::step`] for
//! each event of a batch, and then calls [`Driver::finish`]. Nothing here blocks. The disk, peers,
//! clock and randomness are type parameters, so the same code runs in production and in the
//! simulator.
//!
//! The driver must never send a *pledge* (a promise or a vote) before its log record is durable,
//! apply a slot twice or out of order, or acknowledge a write before applying its slot.

mod health;
mod log_reads;
mod queries;
mod rollback;
mod sites;
mod slots;
mod stores;
mod writes;

use crate::disk::Log;
use crate::disk::engine::MemoryEngine;
use crate::disk::snapshots::SnapshotEvent;
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::sites::Reason;
use crate::network::keyring::succession::Published;
use crate::node::admission::Admission;
use crate::node::admission::gate::Gate;
use crate::node::health::lag::Lag;
use crate::node::health::link_test::LinkTest;
use crate::node::health::own_condition::OwnCondition;
use crate::node::health::readiness::Readiness;
use crate::node::health::service::Service;
use crate::node::members::Members;
use crate::node::members::autopilot::Autopilot;
use crate::node::members::contacts::Contacts;
use crate::node::observe::measures::DriverObserver;
use crate::node::observe::recorder::Recorder;
use crate::node::observe::trace::Traces;
use crate::node::raise::{Raise, held::HeldRequests};
use crate::node::requests::compaction::{HISTORY_BYTES_DEFAULT, HISTORY_KEEP_DEFAULT};
use crate::node::requests::cooldown::Cooldown;
use crate::node::requests::downstream::Downstreams;
use crate::node::requests::leadership_transfer::Transfers;
use crate::node::requests::queries::Queries;
use crate::node::requests::removal::{self, Removal, RemovedIds};
use crate::node::requests::submit::ProposalQueue;
use crate::node::requests::upkeep::UpkeepTimer;
use crate::node::requests::upstream::Upstream;
use crate::node::rollback::comparison::{Histories, Standing};
use crate::node::rollback::problems;
use crate::node::sites::placement::Placement;
use crate::node::sites::reasons::Reasons;
use crate::node::sites::survey::Survey;
use crate::node::snapshots::NodeSnapshots;
pub use crate::node::start::parts::Parts;
use crate::node::state::acceptor_log::AcceptorLog;
use crate::node::state::applied::StartState;
pub use crate::node::state::applied::{BundleValidator, StoreView};
use crate::node::state::events::{Event, RequestError};
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::own_votes::rollback_reporters;
use crate::node::state::peers::Peers;
pub use crate::node::state::rebuild_error::RebuildError;
use crate::node::state::world::World;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::effects::{Note, Token};
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::paxos::record::LogPosition;
use paxos_ssh_core::paxos::replica::Replica;
use paxos_ssh_core::paxos::rollback::Memory;
use paxos_ssh_core::paxos::timing::Timing;
use paxos_ssh_core::store::Store;
use paxos_ssh_interface::transport::pki::identity::node_principal;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A pending request is resubmitted after this many election timeouts.
const RETRY_ELECTIONS: u32 = 2;

/// All state of a node. A component that needs another component gets it as a method argument.
pub struct Driver<L, P, W> {
    node: Node<W>,
    /// Must be dropped before `log`, whose file lock also protects the snapshot directory.
    snapshots: NodeSnapshots,
    log: AcceptorLog<L>,
    doubts: rollback::Doubts,
    /// Compares this node's chosen entries with those of its peers.
    histories: Histories,
    network: Network<P>,
    /// Raises the cluster version if it is too low to serve requests. Meanwhile, the requests wait
    /// in `held`.
    raise: Raise,
    held: HeldRequests,
    proposals: ProposalQueue,
    cooldown: Cooldown,
    transfers: Transfers,
    /// On a node without a store, the requests that it sends to another node's store.
    upstream: Upstream,
    /// The requests that nodes without a store send to this node.
    downstreams: Downstreams,
    recorder: Recorder,
    traces: Traces,
    observer: DriverObserver,
    members: Members,
    removal: Removal,
    admission: Admission,
    /// The writes that wait for a rate limit, or for a peer to check that they fit in the store.
    gate: Gate,
    autopilot: Autopilot,
    upkeep: UpkeepTimer,
    lag: Lag,
    /// Measures this node's read and write latency with test requests.
    service: Service,
    readiness: Readiness,
    condition: OwnCondition,
    link_test: LinkTest,
    /// Measures the latency between nodes, from which `placement` selects the best leader.
    survey: Survey,
    placement: Placement,
    /// Why leadership was transferred to the current leader.
    reasons: Reasons,
    queries: Queries,
    history_limit: u64,
    /// How long past changes are kept: the `history_keep` setting.
    history_keep: Duration,
    /// The work spent on slots and reads in the last turn. One unit is about one row of the store.
    turn_work: u64,
}

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Creates the driver, rebuilding the store from the snapshot and the log.
    ///
    /// # Errors
    /// Fails if the log cannot be read, or if there is a gap between the snapshot and the log.
    pub fn new(parts: Parts<L, P, W>) -> Result<Driver<L, P, W>, RebuildError> {
        let Parts { id, cluster, mut log, recovered, peers, world, bounds, metrics, .. } = parts;
        let Parts { judge, snapshots, loaded, snapshot_after, .. } = parts;
        let chosen = recovered.chosen;
        let end = recovered.end;
        let memory = Memory::new(&recovered);
        // Ignore a snapshot that is ahead of the log. The previous process may have saved the
        // snapshot, and exited before recording it in the log.
        let loaded = loaded.filter(|loaded| loaded.head.point.slot <= chosen);
        let snapshot_metrics = metrics.snapshots.clone();
        let mut snapshots =
            NodeSnapshots::new(id, snapshots, loaded.as_ref(), end, snapshot_metrics);
        let start = StartState { validator: judge, loaded, snapshot_after };
        let removed = RemovedIds::new(recovered.genesis.as_ref());
        let network = Network::new(peers, bounds.into());
        let mut node = Node::start(id, world, recovered, network.timing(), start, &mut log)?;
        if let Some(due) = node.applied.take_due_snapshot() {
            snapshots.take(due, &node);
        }
        let members = Members::new(&node, removed);
        let removal = Removal::at_start(&node);
        let upstream = Upstream::new(node.random());
        let proposals = ProposalQueue::new(node_principal(id, &cluster), node.random());
        let autopilot = Autopilot::new(metrics.autopilot.clone());
        Ok(Driver {
            node,
            log: AcceptorLog::new(log, end, memory),
            doubts: rollback::Doubts::default(),
            histories: Histories::default(),
            network,
            raise: Raise::default(),
            held: HeldRequests::default(),
            proposals,
            cooldown: Cooldown::default(),
            transfers: Transfers::default(),
            upstream,
            downstreams: Downstreams::new(cluster),
            recorder: Recorder::beginning_at(chosen),
            traces: Traces::default(),
            observer: DriverObserver::new(id, metrics),
            members,
            removal,
            admission: Admission::new(),
            gate: Gate::default(),
            autopilot,
            upkeep: UpkeepTimer::default(),
            lag: Lag::default(),
            service: Service::new(),
            readiness: Readiness::new(),
            condition: OwnCondition::default(),
            link_test: LinkTest::default(),
            survey: Survey::default(),
            placement: Placement::default(),
            reasons: Reasons::default(),
            queries: Queries::default(),
            history_limit: HISTORY_BYTES_DEFAULT,
            history_keep: HISTORY_KEEP_DEFAULT,
            turn_work: 0,
            snapshots,
        })
    }

    /// Sets the size at which a store counts as large. A node drops a large store before it loads a
    /// peer's snapshot. For tests.
    pub fn set_large_store(&mut self, bytes: u64) {
        self.snapshots.set_large_store(bytes);
    }

    /// Returns the published view of the store, which clients read. It holds `None` if this node
    /// has no store, and also while the driver is applying slots.
    pub fn views(&self) -> Arc<ArcSwapOption<StoreView>> {
        self.node.applied.views()
    }

    /// Must be called after the node's status has been published. Readers use the status to tell a
    /// missing store from a view that is only withdrawn while slots are applied. After a rebuild,
    /// the driver therefore does not withdraw the view until the status shows the new store.
    pub(crate) fn status_published(&mut self) {
        self.node.applied.announced();
    }

    /// Subscribes to the newest valid trust bundle in the log.
    pub fn bundles(&self) -> watch::Receiver<Option<Published>> {
        self.node.applied.bundles()
    }

    /// Subscribes to the list of nodes to stay connected to. The list changes with the membership.
    pub fn contacts(&self) -> watch::Receiver<Contacts> {
        self.members.contacts()
    }

    /// Returns the Paxos state, or `None` if this node never joined a cluster.
    pub fn replica(&self) -> Option<&Replica<Bytes>> {
        self.node.replica()
    }

    /// Returns the store, which only a learner has.
    pub fn store(&self) -> Option<&Store<MemoryEngine>> {
        self.node.applied.store()
    }

    /// Returns the last slot applied on this node.
    pub fn applied(&self) -> Slot {
        self.node.applied.slot()
    }

    /// Returns the node whose store serves this node's clients, if this node has no store.
    pub fn upstream(&self) -> Option<NodeId> {
        self.upstream.id()
    }

    /// Returns the number of requests that await a response.
    pub fn pending(&self) -> usize {
        let unsubmitted = self.held.depth().length + self.gate.pending();
        unsubmitted + self.proposals.requests.pending() + self.upstream.pending()
    }

    /// Returns the length and the limit of each queue, including the queues of the Paxos core.
    pub fn depths(&self) -> Vec<Depth> {
        let mut depths = self.replica().map_or_else(Vec::new, Replica::depths);
        depths.extend(self.proposals.requests.depths());
        depths.extend(self.downstreams.depths());
        depths.extend(self.network.peers.depths());
        depths.extend(self.snapshots.depths());
        depths.extend([
            self.proposals.depth(),
            self.held.depth(),
            self.recorder.depth(),
            self.traces.depth(),
            self.observer.depth(),
            self.log.depth(),
            self.histories.depth(),
            self.upstream.depth(),
            self.transfers.depth(),
            self.members.depth(),
            self.queries.watches.depth(),
            self.queries.renewals.depth(),
            self.queries.reads.depth(),
            self.node.applied.backlog.depth(),
        ]);
        depths
    }

    /// Returns the current protocol timeouts, in ticks.
    pub fn timing(&self) -> Timing {
        self.network.timing()
    }

    /// Returns the time on this node's monotonic clock.
    pub fn now(&self) -> Duration {
        self.node.now()
    }

    /// Returns the wall-clock time, for display only.
    pub(crate) fn wall(&self) -> Duration {
        self.node.wall()
    }

    /// Returns a member's name, or its id if the name is unknown.
    pub fn name(&self, id: NodeId) -> String {
        self.node.name(id)
    }

    /// Takes the protocol events since the last call, so that the caller can log them. The events
    /// have already been counted in the metrics.
    pub fn take_notes(&mut self) -> Vec<Note> {
        self.observer.take_notes()
    }

    /// Handles one event. The resulting output may be deferred until [`Driver::finish`].
    pub fn step(&mut self, event: Event) {
        let now = self.now();
        let Some(event) = self.unless_refused(event, now) else { return };
        let Some(event) = self.histories.admit(event, &self.node, &mut self.network) else {
            return;
        };
        let is_request = matches!(event, Event::Write(_) | Event::Read(_));
        // A query for recorded protocol events is diagnostic, so it must not trigger effects.
        let is_diagnostic = matches!(event, Event::Recall(_));
        self.on_event(event, now);
        // A read or write that produced no effects was only queued, and `finish` submits it.
        if !(is_diagnostic || is_request && self.node.effects.is_empty()) {
            self.execute();
        }
    }

    fn on_event(&mut self, event: Event, now: Duration) {
        let Driver { node, network, proposals, recorder, .. } = self;
        match event {
            Event::Peer(from, message) => self.on_peer(from, message, now),
            Event::Persisted(position, took) => self.on_persisted(position, took),
            Event::DiskFull(full) => {
                if let Some((replica, _)) = node.protocol() {
                    replica.disk_full(full);
                }
            }
            Event::ReadBack(read) => self.on_read_back(read),
            Event::RollbackCheck(from, seen) => self.on_rollback_check(from, seen, now),
            Event::History(from, message) => self.on_history(from, message, now),
            Event::AcceptLog(reply) => reply(Ok(self.accept_log())),
            Event::LinkUp(peer) => {
                network.link_up(peer, now);
                self.histories.link_up(peer, node, network);
                proposals.on_reconnect(peer, node);
            }
            Event::LinkDown { peer, refused, error } => self.on_link_down(peer, refused, error),
            Event::Write(write) => self.on_write(write, now),
            Event::Request(request) => self.on_request(request, now),
            Event::View(reply) => reply(Ok(self.views().load_full())),
            Event::Read(read) => proposals.requests.push_read(read),
            Event::Lookup(lookup) => self.upstream.look_up(lookup),
            Event::Leave(token) => self.upstream.release(token, network),
            Event::StoreCall(from, call) => self.on_store_call(from, call, now),
            Event::StoreResponse(from, response) => {
                network.peers.alive(from, now);
                self.upstream.on_response(from, response, node, proposals, network);
            }
            Event::Transfer(transfer) => self.transfers.request(transfer, Reason::Operator, node),
            Event::ChangeMembers(request) => self.members.request(request, node, network),
            Event::Members(from, message) => self.members.on_message(from, message, node, network),
            Event::LinkTest(from, test) => self.link_test.on_message(from, test, node, network),
            Event::Condition(from, condition) => self.on_condition(from, condition, now),
            Event::Sites(from, message) => self.on_sites(from, message),
            Event::TakeSnapshot(taken) => (taken.reply)(Ok(node.applied.snapshot())),
            Event::Recall(recall) => (recall.reply)(Ok(recorder.recall(recall.since))),
            Event::Trace(trace) => self.traces.begin(trace, node, recorder, network),
            Event::FindSlot(revision, reply) => reply(Ok(node.applied.slot_of(revision))),
            Event::TraceMessage(from, message) => {
                self.traces.on_message(from, message, node, recorder, network);
            }
            Event::SnapshotMessage(from, message) => {
                network.peers.alive(from, now);
                self.snapshots.on_message(from, message, &proposals.requests, node, network);
            }
            Event::Snapshot(SnapshotEvent::Loaded(loaded)) => self.install(*loaded),
            Event::Snapshot(event) => self.snapshots.on_event(event, node, network),
            Event::Timeouts(timeouts) => network.set_timeouts(timeouts),
            Event::StoreLimit(limit) => self.admission.set_limit(limit, node),
            Event::HistoryLimit(bytes) => self.set_history_limit(bytes),
            Event::HistoryKeep(keep) => self.history_keep = keep,
            Event::Autopilot(settings) => {
                self.placement.zones.clone_from(&settings.zones);
                self.autopilot.set(settings);
            }
            Event::Leader(settings) => self.placement.settings = settings,
            Event::TenantLimits(limits) => self.set_tenant_limits(&limits),
            Event::ProbeSlowAfter(bound) => self.service.slow_after = bound,
            Event::HealthRequested => self.service.requested(now),
            Event::Resume => {}
            Event::Tick => self.tick(now),
        }
    }

    /// Refuses a client's read or write if this node never joined a cluster, has been removed, or
    /// has chosen entries that conflict with other nodes' (see `rollback::comparison`). Returns the
    /// event if it was not refused.
    fn unless_refused(&self, event: Event, now: Duration) -> Option<Event> {
        let standing = self.histories.standing();
        match self.node.replica() {
            _ if standing != Standing::Serving => event.refuse(problems::refusal(standing)),
            // Refusing a request for the store's view would be pointless, because readers can also
            // get the view directly from `views`.
            _ if matches!(event, Event::View(_)) => Some(event),
            None => event.refuse(RequestError::no_genesis),
            Some(_) if self.removal.was_known_at(now) => event.refuse(removal::refusal),
            Some(_) => Some(event),
        }
    }

    /// Ends a turn: sends the batched messages, and responds to the completed requests.
    pub fn finish(&mut self) {
        self.build_store();
        self.proposals.follow_leadership(&mut self.node, &mut self.network.peers);
        self.follow_version();
        self.serve_reads();
        self.run_follow_ups();
        self.submit_and_serve();
        // Completing one step of a request can queue its next step. The loop terminates because
        // each request has only a few steps.
        while self.run_follow_ups() {
            self.submit_and_serve();
        }
        self.queries.watches.serve(self.node.applied.store(), self.node.now());
        self.downstreams.serve(&self.node, &mut self.network);
        self.upstream.call(&self.node, &self.proposals, &mut self.network);
        self.transfers.complete(&self.node);
        self.log.learned(self.applied(), self.node.effects.end(), self.now());
        self.end_iteration();
    }

    fn submit_and_serve(&mut self) {
        self.update_cooldown();
        self.proposals.submit_held(&mut self.node);
        self.proposals.submit_new_reads(&mut self.node);
        let retry = self.network.election_timeout() * RETRY_ELECTIONS;
        self.queries.renewals.propose(retry, &mut self.node);
        self.node.flush();
        self.execute();
        self.node.applied.publish();
        let served = self.proposals.requests.serve_reads(self.applied(), self.now());
        self.observer.reads_served(served);
    }

    fn on_persisted(&mut self, position: LogPosition, took: Duration) {
        self.network.synced(took);
        self.condition.synced(took, self.node.now());
        self.log.persisted(position);
        self.snapshots.persisted(position);
        self.send_due_pledges();
        if let Some((replica, effects)) = self.node.protocol() {
            replica.persisted(position, effects);
        }
    }

    fn on_peer(&mut self, from: NodeId, mut message: Message<Bytes>, now: Duration) {
        self.network.heard(from, &message, now);
        self.survey.heard(from, &message, now);
        if (self.log.is_full() || self.node.applied.backlog.is_full()) && fills_the_log(&message) {
            return;
        }
        if let Message::Statement(Statement::Forward { commands, .. }) = &mut message {
            if self.snapshots.stops_writes() {
                return;
            }
            self.admission.filter_forwarded(commands, &self.node, &self.network.peers);
        }
        self.recorder.received(self.node.wall(), from, &message);
        self.observer.received(from, &message, now);
        if let Message::Pledge(pledge) = &message {
            self.network.remember_pledge(from, pledge, &self.node);
        }
        if let Some((replica, effects)) = self.node.protocol() {
            replica.step(from, message, effects);
        }
    }

    /// Sends the pledges whose records are durable.
    #[inline]
    fn send_due_pledges(&mut self) {
        while let Some(held) = self.log.next_due() {
            self.send(&held.to, Message::Pledge(held.pledge));
        }
        if let Some(vote) = self.log.own_vote_due(self.now())
            && let Some(newest) = self.node.newest()
        {
            self.send(&rollback_reporters(self.node.id(), newest), Message::Pledge(vote));
        }
    }

    /// Sends a Paxos message. Every outgoing Paxos message must go through this function.
    fn send(&mut self, to: &[NodeId], message: Message<Bytes>) {
        self.recorder.sent(self.node.wall(), to, &message);
        self.observer.sent(&message);
        self.network.send(to, PeerMessage::Paxos(message));
    }

    fn tick(&mut self, now: Duration) {
        self.tick_rollback(now);
        // A node whose chosen entries differ from the majority's must not change its log or store.
        let takes_part = !self.histories.has_stopped();
        let Some((replica, _)) = self.node.protocol() else { return };
        self.network.retime(replica, now);
        self.network.observe_lanes(replica);
        let mut backlogged = self.network.backlogged();
        backlogged.extend(replica.receiving_peers());
        if takes_part {
            self.network.repeat_late_heartbeats(&mut self.node);
            self.tick_upkeep();
            self.tick_sites();
            self.transfers.retry(self.network.election_timeout(), &mut self.node);
            self.node.tick(backlogged.clone());
        }
        self.execute();

        let is_idle = self.pending() + self.transfers.depth().length == 0;
        self.tick_health();
        let own_cause = self.readiness.cause_of_delay();
        // The explanation that any request gets if it times out in this tick.
        let why = match own_cause {
            _ if is_idle => String::new(),
            Some(cause) => cause.to_string(),
            None => self.node.timeout_reason(),
        };

        self.removal.update(&self.node);
        // Once this node has been removed from the cluster, it waits one election timeout before it
        // fails its pending requests. They usually complete in that time.
        if self.removal.was_known_at(now.saturating_sub(self.network.election_timeout())) {
            self.proposals.fail_all();
            self.upstream.fail_all();
            self.queries.watches.refuse(removal::refusal, now);
        }
        self.tick_queries(now);
        self.tick_limits(now);
        self.proposals.expire(now, &why, own_cause.is_some());
        if self.upstream.expire(now, &why, &mut self.network) {
            self.service.requested(now);
        }
        self.transfers.expire(now, &why);
        self.downstreams.expire(now);
        self.traces.expire(now, &self.node);

        if !takes_part {
            return self.members.expire(now);
        }
        self.members.tick(&mut self.node, &mut self.network);
        self.members.expire(now);
        self.admission.tick(self.log.has_space(), &self.node, &mut self.network);
        let Driver { autopilot, members, node, network, recorder, .. } = self;
        autopilot.tick(members, node, network, recorder);
        self.snapshots.tick(&self.log, &self.proposals.requests, &mut self.node, &mut self.network);
        let retry = self.network.election_timeout() * RETRY_ELECTIONS;
        self.proposals.resubmit(retry, &backlogged, &mut self.node);
    }

    /// Carries out effects until there are none.
    fn execute(&mut self) {
        loop {
            self.log.write(&mut self.node.effects);
            // Record protocol events first, so that a trace shows each decision before the messages
            // that result from it.
            self.record_notes();
            for outgoing in self.node.effects.take_statements() {
                self.network.peers.on_sent(&outgoing, self.now());
                self.send(&outgoing.to, Message::Statement(outgoing.statement));
            }
            self.log.hold(self.node.effects.take_pledges());
            self.send_due_pledges();
            for read in self.node.effects.take_log_reads() {
                self.log.read_for_peer(read);
            }
            self.take_chosen();
            let rejected = self.node.effects.take_rejected();
            let reads = self.node.effects.take_reads();
            if !self.apply_backlog() && rejected.is_empty() && reads.is_empty() {
                return;
            }
            if let Some(due) = self.node.applied.take_due_snapshot() {
                self.snapshots.take(due, &self.node);
                self.log.sync();
            }
            self.observer.applied(self.now());
            self.proposals.respond(&self.node.applied);
            for (Token(token), why) in rejected {
                self.proposals.rejected(token, why, self.node.now());
            }
            for read in reads {
                self.histories.on_read_index(read);
                self.proposals.requests.confirmed(read);
            }
        }
    }

    fn record_notes(&mut self) {
        let notes = self.node.effects.take_notes();
        if notes.is_empty() {
            return;
        }
        for note in &notes {
            self.recorder.record_note(self.node.wall(), self.node.id(), note);
            self.log.record_own_vote(note);
        }
        let phase2 = self.node.newest().map_or(0, |newest| newest.quorums().phase2());
        self.observer.configuration = self.node.replica().map_or(0, |it| it.governing().number.0);
        self.observer.record_notes(notes, phase2, self.now());
    }
}

/// Returns whether a peer's message carries values that this node would append to its log. While
/// the log or the store cannot keep up, such messages are dropped as if the network had lost them,
/// and the sender retries.
fn fills_the_log(message: &Message<Bytes>) -> bool {
    use Statement::{Accept, Fetched, Forward};
    matches!(message, Message::Statement(Accept { .. } | Fetched { .. } | Forward { .. }))
}
