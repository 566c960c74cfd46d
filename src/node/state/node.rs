//! This node itself: its id, its clock, its part in the protocol, and what the chosen entries
//! amount to here. All other parts of the driver look at it.

use super::applied::{Applied, Executed, Foundation};
use super::backlog::Task;
use super::rebuild_error::RebuildError;
use super::world::{AppliedSlot, SlotTask, World};
use crate::disk::Log;
use crate::paxos::ballot::{ClusterTime, Incarnation, NodeId, Slot, VoterGeneration};
use crate::paxos::configuration::{Configuration, Member};
use crate::paxos::effects::{Effects, Token};
use crate::paxos::proposer::stamps::Stamps;
use crate::paxos::record::Recovered;
use crate::paxos::replica::{Replica, Start};
use crate::paxos::timing::Timing;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Gives the driver a turn, from any thread.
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

/// The node itself.
pub(crate) struct Node<W> {
    /// Does nothing until a runner sets it: the next tick is a turn too.
    pub(crate) wake: Wake,
    id: NodeId,
    world: W,
    /// None on a node that was never given a genesis.
    replica: Option<Replica<Bytes>>,
    /// What the replica wants done; the driver does it.
    pub(crate) effects: Effects<Bytes>,
    pub(crate) applied: Applied,
    /// When the replica last sent the commands that it had gathered for the leader.
    flushed: Duration,
    /// When the last stamp was applied, if this node made it under its present ballot.
    stamped: Option<Duration>,
}

impl<W: World> Node<W> {
    /// As its log left it. This decides which roles it has, and whether it keeps a store.
    pub(crate) fn start(
        id: NodeId,
        mut world: W,
        recovered: Recovered<Bytes>,
        timing: Timing,
        foundation: Foundation,
        log: &mut impl Log,
    ) -> Result<Node<W>, RebuildError> {
        let (chosen, end) = (recovered.chosen, recovered.end);
        let genesis = recovered.genesis.clone();
        let mut incarnation = Incarnation(world.random());
        if planted!(IncarnationReused) {
            incarnation = Incarnation(7);
        }
        let seed = world.random();
        let replica = Replica::new(Start { id, incarnation, seed, timing, recovered });
        // Of a node that became a learner later, the snapshots hold no rows. Where the log does not
        // hold the beginning either, the node votes on, and gets the rows from a peer.
        let has_rows = foundation.loaded.as_ref().is_none_or(|loaded| loaded.store.is_some());
        let keeps_store = replica.as_ref().is_some_and(|replica| {
            let is_to_keep_one = replica.configurations().newest().keeps_store(id);
            is_to_keep_one && (has_rows || replica.truncation_point() <= Slot(1))
        });
        let mut applied = Applied::new(keeps_store, genesis.as_ref(), foundation);
        if let Some(replica) = &replica {
            applied.rebuild(log, chosen, replica, &world)?;
        }
        let (effects, flushed) = (Effects::new(end), Duration::ZERO);
        Ok(Node {
            wake: Arc::new(|| ()),
            id,
            world,
            replica,
            effects,
            applied,
            flushed,
            stamped: None,
        })
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    /// Time on this node's clock.
    pub(crate) fn now(&self) -> Duration {
        self.world.now()
    }

    /// Time on the clock that replicated time is measured with.
    pub(crate) fn steady(&self) -> Duration {
        self.world.steady()
    }

    /// Replicated time, carried on by this node's clock.
    pub(crate) fn time(&self) -> ClusterTime {
        self.applied.time(self.steady())
    }

    /// When the last stamp was applied, if this node made it under its present ballot.
    pub(crate) fn stamped(&self) -> Option<Duration> {
        self.stamped
    }

    /// Takes in the next slot of the backlog, unless it has to wait.
    pub(crate) fn apply_next(&mut self) -> Option<Executed> {
        let Node { applied, world, wake, .. } = self;
        let prepared = applied.prepare(|apply| world.offload_slot(slot_then_wake(apply, wake)))?;
        let slot = self.applied.slot().next();
        let is_own = self.replica.as_ref().is_some_and(|replica| replica.has_stamped(slot));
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

    /// The time of day, for people.
    pub(crate) fn wall(&self) -> Duration {
        self.world.wall()
    }

    pub(crate) fn random(&mut self) -> u64 {
        self.world.random()
    }

    /// See [`World::offload_slot`]. The driver gets a turn when the work is done.
    pub(crate) fn offload_slot(&self, apply: SlotTask) {
        self.world.offload_slot(slot_then_wake(apply, &self.wake));
    }

    /// The same for [`World::offload_gently`].
    pub(crate) fn offload_gently(&self, work: Task) {
        self.world.offload_gently(then_wake(work, &self.wake));
    }

    pub(crate) fn replica(&self) -> Option<&Replica<Bytes>> {
        self.replica.as_ref()
    }

    /// The replica, and where it puts what it wants done.
    pub(crate) fn protocol(&mut self) -> Option<(&mut Replica<Bytes>, &mut Effects<Bytes>)> {
        self.replica.as_mut().map(|replica| (replica, &mut self.effects))
    }

    /// The newest configuration that it knows.
    pub(crate) fn newest(&self) -> Option<&Configuration> {
        self.replica.as_ref().map(|replica| replica.configurations().newest())
    }

    /// The member as the newest configuration has it, or the one before.
    fn member(&self, id: NodeId) -> Option<&Member> {
        self.replica.as_ref().and_then(|replica| replica.configurations().member(id))
    }

    pub(crate) fn is_member(&self, id: NodeId) -> bool {
        self.member(id).is_some()
    }

    /// Whether entries that this node lacks are in no log any more, as far as it was told.
    pub(crate) fn lacks_entries(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.needs_snapshot().is_some())
    }

    /// The last slot that its log no longer holds.
    pub(crate) fn dropped(&self) -> Slot {
        self.replica.as_ref().map_or(Slot(0), |replica| replica.truncation_point().previous())
    }

    /// What a member is called, or its id.
    pub(crate) fn name(&self, id: NodeId) -> String {
        self.member(id).map_or_else(|| id.to_string(), |member| member.name.clone())
    }

    /// Its log becomes the memory of a new voter, if it is that of none.
    pub(crate) fn become_voter(&mut self) {
        // Drawn here, and anew for each question: no other node ever names it, and one that comes
        // late cannot bring back a voter whose promises are lost.
        let generation = VoterGeneration(self.random());
        if let Some((replica, effects)) = self.protocol() {
            replica.become_voter(generation, effects);
        }
    }

    /// Whether it is a learner that keeps no store yet. It builds one: see `store_rebuild`.
    pub(crate) fn lacks_store(&self) -> bool {
        let member = self.newest().and_then(|newest| newest.member(self.id));
        member.is_some_and(|member| member.roles.learner) && self.applied.store().is_none()
    }

    /// Another configuration governs: a node that is no learner any more lets its store go, for
    /// nothing keeps it up to date. Its clients are served from the store of another node.
    pub(crate) fn follow_roles(&mut self) {
        let Some(replica) = &self.replica else { return };
        let next = replica.status().chosen.next();
        let mut open = replica.configurations().from(next);
        if !open.any(|open| open.keeps_store(self.id)) {
            self.applied.drop_store();
        }
    }

    /// Has a command chosen, if it gets to a leader.
    pub(crate) fn propose(&mut self, token: u64, command: Bytes) {
        if let Some((replica, effects)) = self.protocol() {
            replica.propose(Token(token), command, effects);
        }
    }

    /// Asks the leader how far to apply before the reads under this token may be answered.
    pub(crate) fn read(&mut self, token: u64) {
        let is_version_4 = self.applied.has_marks();
        if let Some((replica, effects)) = self.protocol() {
            if is_version_4 {
                replica.allow_direct_reads();
            }
            replica.read(Token(token), effects);
        }
    }

    /// One tick passed, and messages to these peers still wait to be sent.
    pub(crate) fn tick(&mut self, backlogged: BTreeSet<NodeId>) {
        self.read_clock();
        if let Some((replica, effects)) = self.protocol() {
            replica.backlog(backlogged);
            replica.tick(effects);
            self.flushed = self.now();
        }
    }

    /// Sends what the replica gathered.
    pub(crate) fn flush(&mut self) {
        self.read_clock();
        if let Some((replica, effects)) = self.protocol() {
            replica.flush(effects);
            self.flushed = self.now();
        }
    }

    /// Comes before each step in which the replica may propose: a stale stamp would make the next
    /// one a jump.
    fn read_clock(&mut self) {
        let (applied, has_marks) = (self.applied.slot(), self.applied.has_marks());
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

    /// When what gathered was sent last.
    pub(crate) fn flushed(&self) -> Duration {
        self.flushed
    }

    /// Why a request may have got no answer.
    pub(crate) fn why_unanswered(&self) -> String {
        let Some(replica) = &self.replica else { return "this node holds no log".to_owned() };
        match replica.status().leader {
            Some(leader) if leader == self.id => {
                "this node leads, but a quorum did not answer".to_owned()
            }
            Some(leader) => format!("{} leads, but did not answer in time", self.name(leader)),
            None => "no leader is known".to_owned(),
        }
    }
}
