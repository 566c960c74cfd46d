//! The recovery phase of a simulation. All faults are healed, and the cluster must then serve
//! requests again, let all leases expire, and bring all logs to the same length, each within a
//! deadline. Finally, the contents of the stores are checked.

use crate::checks::Machine;
use crate::world::node::SimNode;
use crate::world::params::MemberChanges;
use crate::world::{CLONE_OFFSET, World};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::configuration::Configuration;
use std::time::Duration;

/// The base deadline for recovery after healing. It is several times the longest backoff.
const LIVENESS_BOUND: Duration = Duration::from_secs(20);

/// The recovery deadline is extended by this many syncs of the slowest disk. It must be large: with
/// the smallest proposal window, only two commands are chosen per sync, and new requests queue
/// behind the retries that are left from before the healing.
const SYNCS_UNTIL_SERVED: u32 = 200;

/// How often the nodes' status is checked for lag during recovery.
const LAG_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Enough time for pending membership changes to be applied or rejected.
const CHANGES_END_WITHIN: Duration = Duration::from_secs(6);

/// Which of the acknowledged writes every learner must have at the end.
#[derive(Clone, Copy, PartialEq)]
enum Completeness {
    AllWrites,
    /// The damage exceeded what the cluster must tolerate.
    WritesMayBeMissing,
}

impl World {
    /// Ends all faults, and restarts or resumes every process that is able to run.
    pub fn heal(&mut self) {
        self.trace("everything is healed");
        self.faults_enabled = false;
        self.checks.elections.on_faults_healed();
        self.remove_clone();
        for (link, buffered) in self.network.heal() {
            buffered.into_iter().for_each(|message| self.schedule_delivery(link, message, 1_000));
        }
        self.heal_disks();
        for machine in self.machines() {
            if self.is_up(machine) {
                self.resume(machine);
            } else if !self.damage.stays_down(machine) {
                self.start(machine);
            }
        }
    }

    /// Removes the *clone*, a second machine that runs a copy of one node, as an operator would.
    /// While both instances run, they may preempt each other forever.
    fn remove_clone(&mut self) {
        if let Some(id) = self.params.cloned_node.take() {
            let machine = NodeId(id + CLONE_OFFSET);
            self.crash(machine);
            self.nodes.remove(&machine);
            // The clone's disk is lost too, and may have held the only copy of truncated entries.
            let mut learners = self.checks.members.newest().1.learners();
            if !learners.any(|id| self.checks.copies.has_all_dropped_entries(id)) {
                self.damage.record_damage(machine);
            }
        }
    }

    /// Heals all faults, and then checks that every node serves writes and reads, and that all
    /// nodes agree.
    pub fn heal_and_check(&mut self) {
        self.heal();
        if self.damage.allows_excess_damage() || self.has_excess_damage() {
            // There is no guarantee that the remaining nodes make progress, or have every write.
            self.run_for(LIVENESS_BOUND / 4);
            self.clients.stop_all();
            return self.check_stores(Completeness::WritesMayBeMissing);
        }
        let bound = LIVENESS_BOUND + self.slowest_sync() * SYNCS_UNTIL_SERVED;
        self.wait_for_service(bound);
        self.stats.campaigns_after_healing.push(self.checks.elections.check_since_healing());
        self.clients.stop_all();
        self.wait_for_watches_and_leases(bound);
        self.wait_for_equal_logs();
        self.wait_for_all_votes();
        self.check_stores(Completeness::AllWrites);
    }

    /// Returns whether the damage exceeds what the cluster must tolerate, in which case the
    /// simulation checks safety but not liveness. Call this once, after healing.
    ///
    /// `DamageTracker` limits damage according to the initial membership. However, the membership
    /// can change, and log truncation can leave data on only a few stores, so the damage is
    /// assessed again here.
    fn has_excess_damage(&mut self) -> bool {
        if !self.damage.has_damage() {
            return false;
        }
        let may_have_changed = matches!(
            self.params.member_changes,
            Some(MemberChanges::Any | MemberChanges::Learners)
        );
        if may_have_changed {
            self.run_for(CHANGES_END_WITHIN);
        }
        let is_undamaged = |id: &Machine| !self.damage.is_damaged(*id);
        // `campaign` is the larger of the two quorum sizes.
        let can_work = |members: &Configuration| {
            let mut undamaged = members.members().iter().filter(|(id, _)| is_undamaged(id));
            members.acceptors().filter(is_undamaged).count() >= members.quorums().campaign()
                && undamaged.any(|(_, member)| member.roles.proposer.is_some())
        };
        // A newly promoted learner may have no store yet, and no peer that can send it a snapshot.
        let has_store = |id: Machine| !may_have_changed || self.nodes[&id].store().is_some();
        let mut learners = self.checks.members.newest().1.learners().filter(is_undamaged);
        let has_data =
            learners.any(|id| self.checks.copies.has_all_dropped_entries(id) && has_store(id));
        // The previous configuration may still be in effect, so it must be able to work too.
        let is_excessive = !has_data || !self.checks.members.last_two().all(can_work);
        *self.stats.faults.entry("excess damage").or_default() += u64::from(is_excessive);
        is_excessive
    }

    /// Runs until every client has made progress, and every surviving member has served a write, a
    /// read and a listing. Panics if that takes longer than `bound`, plus the time for snapshots.
    fn wait_for_service(&mut self, bound: Duration) {
        for machine in self.surviving_members() {
            self.add_probe(machine);
        }
        let goal = self.clients.goal();
        let (healed_at, writes_before) = (self.now_micros(), self.checks.acknowledged.count());
        let mut first_write_micros = None;
        let mut is_goal_reached = |world: &mut World| {
            if first_write_micros.is_none() && world.checks.acknowledged.count() > writes_before {
                first_write_micros = Some(world.now_micros() - healed_at);
            }
            // A node may only now discover earlier damage to its log.
            let is_gone = |machine| world.damage.stays_down(machine) || !world.is_member(machine);
            world.clients.have_reached(&goal, is_gone)
        };
        let mut has_recovered = false;
        // `is_loaded` is true until the load is stopped for the sake of a lagging node.
        let (mut deadline, mut is_loaded) = (self.now() + bound, true);
        while !has_recovered && self.now() < deadline + self.time_for_transfers() {
            has_recovered = self.run(self.now() + LAG_CHECK_INTERVAL, &mut is_goal_reached);
            // A node that cannot keep up with the load is excused if it is reported as lagging. It
            // must still serve requests once the load stops.
            let lags = |machine| self.is_reported_as_lagging(machine);
            let is_excused = |at| self.damage.stays_down(at) || !self.is_member(at) || lags(at);
            if !has_recovered && is_loaded && self.clients.have_reached(&goal, is_excused) {
                self.stats.left_lagging += 1;
                self.clients.stop_at(goal.clone());
                self.stop_actors();
                self.allow_last_transfers();
                (deadline, is_loaded) = (self.now() + bound, false);
            }
        }
        self.stats.millis_until_served.extend(first_write_micros.map(|micros| micros / 1_000));
        self.stats.millis_until_all_served.push((self.now_micros() - healed_at) / 1_000);
        assert!(
            has_recovered,
            "[liveness] clients are stuck after healing: {:?}: {:?}; {:?}",
            self.clients.describe_stuck(&goal),
            self.statuses(),
            self.params
        );
    }

    /// Runs until the watchers have received all events and all leases have expired.
    fn wait_for_watches_and_leases(&mut self, bound: Duration) {
        self.stop_actors();
        let until = self.now() + bound + self.time_for_transfers();
        let has_ended = self.run(until, |world| world.have_actors_and_leases_ended());
        assert!(
            has_ended,
            "[liveness] a watch or a lease outlived the recovery: {:?}",
            self.statuses()
        );
    }

    /// Runs until all surviving members that keep a log have applied the same slots.
    fn wait_for_equal_logs(&mut self) {
        self.allow_last_transfers();
        let deadline = self.now() + LIVENESS_BOUND;
        let mut are_logs_equal = |world: &mut World| {
            let members = world.surviving_members();
            let with_log = members.iter().filter(|machine| world.has_log(**machine));
            let mut applied = with_log.map(|machine| world.applied(*machine));
            let first = applied.next().flatten();
            first.is_some() && applied.all(|slot| slot == first)
        };
        let mut are_equal = false;
        while !are_equal && self.now() < deadline + self.time_for_transfers() {
            are_equal = self.run(deadline + self.time_for_transfers(), &mut are_logs_equal);
        }
        assert!(are_equal, "[liveness] the logs differ after healing: {:?}", self.statuses());
    }

    /// Runs until no acceptor waits to check its log with its peers.
    fn wait_for_all_votes(&mut self) {
        let is_waiting = |world: &World, machine: Machine| {
            let replica = world.nodes[&machine].replica();
            world.roles(machine).acceptor.is_some()
                && replica.is_some_and(|it| it.waits_for().is_some())
        };
        let members = self.surviving_members();
        let have_ended = |world: &mut World| !members.iter().any(|it| is_waiting(world, *it));
        let deadline = self.now() + LIVENESS_BOUND + self.slowest_sync() * SYNCS_UNTIL_SERVED;
        let is_done = have_ended(self) || self.run(deadline, have_ended);
        assert!(is_done, "[liveness] an acceptor still waits after healing: {:?}", self.statuses());
    }

    /// Checks the learners' stores and log sizes, and the responses that the clients received.
    fn check_stores(&mut self, completeness: Completeness) {
        let requires_all_writes = completeness == Completeness::AllWrites;
        self.stats.lost_machines = self.damage.lost_machines();
        // A node publishes its store only at the end of a batch of events.
        self.machines().into_iter().for_each(|machine| self.end_batch(machine));
        // Configurations are numbered from 1.
        self.stats.changes = self.checks.members.newest().1.number.0 - 1;
        // Skip former learners, which may not know of their demotion and so keep an outdated store.
        let is_checked = |(machine, _): &(&Machine, &SimNode)| {
            !requires_all_writes || self.roles(**machine).learner
        };
        let learners = self.nodes.iter().filter(is_checked);
        let views: Vec<_> =
            learners.filter_map(|(_, node)| node.driver.as_ref()?.views().load_full()).collect();
        self.check_log_sizes();
        self.checks.run_final_checks(views.iter().map(AsRef::as_ref), requires_all_writes);
    }

    /// Allows time for two more snapshot transfers per node after the writes have stopped. The
    /// snapshot in transit may already be too old for the remaining log, so a second may be needed.
    fn allow_last_transfers(&mut self) {
        self.chunks_sent.clear();
        self.counted_snapshots_max = 2;
    }

    /// Returns the sync time of the slowest of the permanently slow disks, or zero.
    pub fn slowest_sync(&self) -> Duration {
        Duration::from_micros(self.params.slow_disks.values().copied().max().unwrap_or(0))
    }

    /// Returns the machines that must work after healing: all members, except those whose log is
    /// damaged or was wiped without reinitialization.
    fn surviving_members(&self) -> Vec<Machine> {
        let survives = |machine: &Machine| {
            !self.damage.stays_down(*machine)
                && !self.damage.is_wiped(*machine)
                && self.is_member(*machine)
        };
        self.nodes.keys().copied().filter(survives).collect()
    }
}
