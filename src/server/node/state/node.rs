//! The core state of a node: its ID, its clock, its Paxos replica, and the state that results from
//! applying the log. All other components of the *driver* (the node's event loop) use it.
//!
//! *Replicated time* is the cluster's shared clock. It advances through the timestamps that the
//! leader puts on log entries.

use super::applied::{Applied, Executed, StartState};
use super::backlog::Task;
use super::rebuild_error::RebuildError;
use super::world::{AppliedSlot, SlotTask, World};
use crate::disk::Log;
use crate::node::rollback::history::History;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterTime, Incarnation, NodeId, Slot, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{Configuration, Member};
use paxos_ssh_core::paxos::effects::{Effects, Token};
use paxos_ssh_core::paxos::proposer::stamps::Stamps;
use paxos_ssh_core::paxos::record::Recovered;
use paxos_ssh_core::paxos::replica::{Replica, Start};
use paxos_ssh_core::paxos::timing::Timing;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long to wait before resending a small request while the connection to the leader has a
/// backlog.
///
/// The wait is long because the first copy may still be queued. The node cannot simply wait until
/// the backlog clears: that may never happen, and the leader may already have received and dropped
/// the first copy.
const QUEUED_RESEND_AFTER: Duration = Duration::from_secs(10);

/// A callback that wakes the driver's event loop from any thread.
pub(crate) type Wake = Arc<dyn Fn() + Send + Sync>;

fn then_wake(work: Task, wake: &Wake) -> Task {
    let wake = Arc::clone(wake);
    Box::new(move || {
        work();
        wake();
    })
}

fn slot_then_wake(apply: SlotTask, wake: &Wake) -> SlotTask {
    let wake = Arc::clone(wake);
    Box::new(move || {
        let AppliedSlot { work, deliver } = apply();
        AppliedSlot { work, deliver: then_wake(deliver, &wake) }
    })
}

pub(crate) struct Node<W> {
    /// Wakes the driver when background work has finished. The default callback does nothing, and
    /// the driver then notices the result at its next tick.
    pub(crate) wake: Wake,
    id: NodeId,
    world: W,
    /// `None` if this node never joined a cluster.
    replica: Option<Replica<Bytes>>,
    /// The effects that the replica has requested and the driver has yet to carry out.
    pub(crate) effects: Effects<Bytes>,
    pub(crate) applied: Applied,
    /// The digests of the chosen entries.
    pub(crate) history: History,
    /// When the replica last sent its batched commands to the leader.
    flushed: Duration,
    /// The local time at which this node last applied an entry that it had timestamped as leader.
    /// Reset to `None` when it applies an entry from another ballot.
    stamped: Option<Duration>,
}

impl<W: World> Node<W> {
    /// Restores the node from its log, which determines its roles and whether it has a store.
    pub(crate) fn start(
        id: NodeId,
        mut world: W,
        recovered: Recovered<Bytes>,
        timing: Timing,
        start: StartState,
        log: &mut impl Log,
    ) -> Result<Node<W>, RebuildError> {
        let chosen = recovered.chosen;
        let end = recovered.end;
        let genesis = recovered.genesis.clone();
        let mut incarnation = Incarnation(world.random());
        if planted!(IncarnationReused) {
            incarnation = Incarnation(7);
        }
        let seed = world.random();
        let mut replica = Replica::new(Start { id, incarnation, seed, timing, recovered });
        replica.iter_mut().for_each(Replica::allow_direct_reads);
        // A snapshot taken before this node became a learner has no key-value data. If the log has
        // been truncated, the store cannot be rebuilt from the log either. The node then starts
        // without a store, and keeps voting while it fetches the data from a peer.
        let has_rows = start.loaded.as_ref().is_none_or(|loaded| loaded.store.is_some());
        let keeps_store = replica.as_ref().is_some_and(|replica| {
            let is_learner = replica.configurations().newest().keeps_store(id);
            is_learner && (has_rows || replica.truncation_point() <= Slot(1))
        });
        let head = start.loaded.as_ref().map(|loaded| &loaded.head);
        let history = head.map(|head| History::of_snapshot(head.point.slot, &head.entry_checksums));
        let mut applied = Applied::new(keeps_store, genesis.as_ref(), start);
        // `applied` may have ignored the snapshot, and start from the first slot.
        let history = history.filter(|history| history.last() == applied.slot());
        let mut history = history.unwrap_or_else(|| History::after(applied.slot()));
        if let Some(replica) = &replica {
            applied.rebuild(log, chosen, replica, &world, |entry| history.push(entry))?;
        }
        let effects = Effects::new(end);
        let flushed = Duration::ZERO;
        Ok(Node {
            wake: Arc::new(|| ()),
            id,
            world,
            replica,
            effects,
            applied,
            history,
            flushed,
            stamped: None,
        })
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the time on this node's monotonic clock.
    pub(crate) fn now(&self) -> Duration {
        self.world.now()
    }

    /// Returns the time on a monotonic clock whose rate is not adjusted by a time daemon.
    /// Replicated time advances at the rate of this clock.
    pub(crate) fn steady(&self) -> Duration {
        self.world.steady()
    }

    /// Returns the replicated time, extrapolated with this node's clock.
    pub(crate) fn time(&self) -> ClusterTime {
        self.applied.time(self.steady())
    }

    /// Returns the local time at which this node last applied an entry that it had timestamped as
    /// leader.
    pub(crate) fn stamped(&self) -> Option<Duration> {
        self.stamped
    }

    /// Applies the next chosen slot, if one is ready.
    pub(crate) fn apply_next(&mut self) -> Option<Executed> {
        let Node { applied, world, wake, .. } = self;
        let prepared = applied.prepare(|apply| world.offload_slot(slot_then_wake(apply, wake)))?;
        let slot = self.applied.slot().next();
        let is_own = self.replica.as_ref().is_some_and(|replica| replica.has_stamped(slot));
        // An entry from another ballot resets this node's estimate of replicated time. An entry
        // that this leader timestamped itself does not; `cluster_clock` explains why.
        if !is_own || planted!(TimeStartsAgain) {
            self.stamped = None;
            return Some(self.applied.apply(prepared, Some(self.world.steady())));
        }
        let executed = self.applied.apply(prepared, None);
        if executed.entry.stamp != ClusterTime(0) {
            self.stamped = Some(self.now());
        }
        Some(executed)
    }

    /// Returns the wall-clock time, for display only.
    pub(crate) fn wall(&self) -> Duration {
        self.world.wall()
    }

    pub(crate) fn random(&mut self) -> u64 {
        self.world.random()
    }

    /// Calls [`World::offload_slot`], and wakes the driver when the work is done.
    pub(crate) fn offload_slot(&self, apply: SlotTask) {
        self.world.offload_slot(slot_then_wake(apply, &self.wake));
    }

    /// Calls [`World::offload_gently`], and wakes the driver when the work is done.
    pub(crate) fn offload_gently(&self, work: Task) {
        self.world.offload_gently(then_wake(work, &self.wake));
    }

    pub(crate) fn replica(&self) -> Option<&Replica<Bytes>> {
        self.replica.as_ref()
    }

    /// Returns the replica, together with the buffer for its effects.
    pub(crate) fn protocol(&mut self) -> Option<(&mut Replica<Bytes>, &mut Effects<Bytes>)> {
        self.replica.as_mut().map(|replica| (replica, &mut self.effects))
    }

    /// Returns the newest configuration that this node knows.
    pub(crate) fn newest(&self) -> Option<&Configuration> {
        self.replica.as_ref().map(|replica| replica.configurations().newest())
    }

    /// Looks up a member in the newest configuration, or else in the previous configuration.
    fn member(&self, id: NodeId) -> Option<&Member> {
        self.replica.as_ref().and_then(|replica| replica.configurations().member(id))
    }

    pub(crate) fn is_member(&self, id: NodeId) -> bool {
        self.member(id).is_some()
    }

    /// Returns whether this node needs a snapshot, because its peers have truncated entries that it
    /// is missing.
    pub(crate) fn lacks_entries(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.needs_snapshot().is_some())
    }

    /// Returns the last slot that has been truncated from this node's log.
    pub(crate) fn dropped(&self) -> Slot {
        self.replica.as_ref().map_or(Slot(0), |replica| replica.truncation_point().previous())
    }

    /// Returns a member's name, or its id if the name is unknown.
    pub(crate) fn name(&self, id: NodeId) -> String {
        self.member(id).map_or_else(|| id.to_string(), |member| member.name.clone())
    }

    /// Prepares this node to vote, by giving its log a *voter generation* unless it already has a
    /// usable one. The generation is a random ID under which an acceptor makes its promises and
    /// votes.
    pub(crate) fn become_voter(&mut self) {
        // The generation must be picked here, and not by the leader. If the leader sent it in a
        // message, a delayed copy of that message could arrive after this node has lost its log.
        // The node would then vote under its old generation, without knowing its earlier promises.
        let generation = VoterGeneration(self.random());
        if let Some((replica, effects)) = self.protocol() {
            replica.become_voter(generation, effects);
        }
    }

    /// Returns whether this node is a learner that still has to build its store (see
    /// `store_rebuild`).
    pub(crate) fn lacks_store(&self) -> bool {
        let member = self.newest().and_then(|newest| newest.member(self.id));
        member.is_some_and(|member| member.roles.learner) && self.applied.store().is_none()
    }

    /// Drops the store if this node has lost the learner role, because the store would go stale.
    /// The node then serves its clients from another node's store. Called when a new configuration
    /// takes effect.
    pub(crate) fn follow_roles(&mut self) {
        let Some(replica) = &self.replica else { return };
        let next = replica.status().chosen.next();
        // Keep the store if any configuration that governs an unchosen slot lists this learner.
        let mut upcoming = replica.configurations().from(next);
        if !upcoming.any(|configuration| configuration.keeps_store(self.id)) {
            self.applied.drop_store();
        }
    }

    /// Returns how long to wait before a small request is sent to the leader again. That is
    /// `usual`, unless the first copy may still be queued on the connection.
    pub(crate) fn resend_after(&self, usual: Duration) -> Duration {
        let is_queued = self.replica().and_then(|it| Some(it.has_queue_to(it.passes_on_to()?)));
        if is_queued == Some(true) { usual.max(QUEUED_RESEND_AFTER) } else { usual }
    }

    /// Submits a command for consensus. The command may be lost before it reaches a leader. `token`
    /// identifies the pending write if the command is rejected, and is 0 if there is no such write.
    pub(crate) fn propose(&mut self, token: u64, command: Bytes) {
        if let Some((replica, effects)) = self.protocol() {
            replica.propose(Token(token), command, effects);
        }
    }

    /// Requests a read index from the leader: the slot that must be applied before the reads with
    /// this token can be served.
    pub(crate) fn read(&mut self, token: u64) {
        if let Some((replica, effects)) = self.protocol() {
            replica.read(Token(token), effects);
        }
    }

    /// Advances the replica by one tick. `backlogged` lists the peers with unsent messages queued.
    pub(crate) fn tick(&mut self, backlogged: BTreeSet<NodeId>) {
        self.read_clock();
        if let Some((replica, effects)) = self.protocol() {
            replica.backlog(backlogged);
            replica.tick(effects);
            self.flushed = self.now();
        }
    }

    /// Makes the replica send the work that it has batched.
    pub(crate) fn flush(&mut self) {
        self.read_clock();
        if let Some((replica, effects)) = self.protocol() {
            replica.flush(effects);
            self.flushed = self.now();
        }
    }

    /// Passes the current replicated time to the replica, which uses it to timestamp new entries.
    /// Call this before every replica method that may propose an entry. Otherwise that entry would
    /// get a stale timestamp, and replicated time would jump forward at the next entry.
    fn read_clock(&mut self) {
        let applied = self.applied.slot();
        let has_marks = self.applied.has_marks();
        let stamps = Stamps {
            now: self.time(),
            applied,
            has_marks,
            is_paused: !self.applied.backlog.is_empty(),
        };
        if let Some(replica) = &mut self.replica {
            replica.observe(stamps);
        }
    }

    /// Returns when the replica last sent its batched commands.
    pub(crate) fn flushed(&self) -> Duration {
        self.flushed
    }

    /// Describes the likely reason why a request timed out.
    pub(crate) fn timeout_reason(&self) -> String {
        let Some(replica) = &self.replica else { return "this node holds no log".to_owned() };
        match replica.status().leader {
            Some(leader) if leader == self.id => {
                "this node is the leader, but a quorum did not respond".to_owned()
            }
            Some(leader) => format!("the leader {} did not respond", self.name(leader)),
            None => "no leader is known".to_owned(),
        }
    }
}
