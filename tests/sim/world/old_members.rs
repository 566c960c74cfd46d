//! Backs up a quorum of acceptors, lets the cluster grow, and restores the backups. By their own
//! logs, the restored nodes are still a quorum. Once they are connected to the others, they must
//! not serve their old data, and the others must go on.
//!
//! The usual checks assume a single history, so they are switched off for the rest of the
//! simulation.

use crate::checks::{Machine, violated};
use crate::world::disk::SimDisk;
use crate::world::requests::put;
use crate::world::{Action, World};
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_core::paxos::rollback::wait::RollbackRisk;
use std::time::Duration;

/// The key that is written after the backups were taken.
const KEY: &str = "grown";

/// The name under which the statistics count this fault.
pub const OLD_MEMBERS: &str = "copy with old members";

const ALL_ROLES: RoleSet = RoleSet { proposer: true, acceptor: true, learner: true };

/// How often a change of roles is requested, and how long each request may take.
const CHANGE_ATTEMPTS: u32 = 5;
const CHANGED_WITHIN: Duration = Duration::from_secs(1);

/// The restored nodes are cut off for up to this long, which may be enough to elect a leader.
const CUT_OFF_MICROS_MAX: u64 = 1_500_000;

/// Enough time for a peer to announce its members over the slowest link.
const ANNOUNCED_WITHIN: Duration = Duration::from_millis(200);

/// The restored nodes are asked for this many reads, at this interval.
const READS: u32 = 10;
const READ_INTERVAL: Duration = Duration::from_millis(300);

impl World {
    /// Runs the test, and returns false if the cluster has too few nodes that can become acceptors.
    pub fn check_old_members(&mut self) -> bool {
        let mut restored = self.shuffled_acceptors();
        let mut added = self.machines();
        added.retain(|it| self.is_awake(*it) && self.is_member(*it) && !restored.contains(it));
        let quorums = self.checks.members.newest().1.quorums();
        restored.truncate(quorums.phase1().max(quorums.phase2()));
        let is_suitable = self.is_intact()
            && 2 * restored.len() < quorums.acceptors() + added.len()
            && restored.iter().all(|machine| self.is_awake(*machine));
        if is_suitable && let Some(backups) = self.grow(&restored, &added) {
            self.restore_old_members(&backups, added[0]);
        }
        is_suitable
    }

    /// Backs up the `restored` machines, makes the `added` ones acceptors, and writes `KEY`.
    /// Returns `None` if the cluster was too slow, or if it now needs the backed-up machines for a
    /// quorum.
    fn grow(&mut self, restored: &[Machine], added: &[Machine]) -> Option<Vec<(Machine, SimDisk)>> {
        let backups = restored.iter().map(|it| (*it, self.nodes[it].disk.backup())).collect();
        for machine in added {
            let roles = RoleSet::of(self.roles(*machine));
            self.promote(*machine, RoleSet { learner: true, ..roles })?;
            self.promote(*machine, ALL_ROLES)?;
        }
        self.write_at(added[0], put(KEY, "")).ok()?;
        self.maybe_cause_snapshot(added[0])?;
        self.run_for(CHANGED_WITHIN);
        let quorums = self.checks.members.newest().1.quorums();
        let others = quorums.acceptors() - restored.len();
        (others >= quorums.phase1().max(quorums.phase2())).then_some(backups)
    }

    fn promote(&mut self, machine: Machine, to: RoleSet) -> Option<()> {
        let is_done = |world: &World| RoleSet::of(world.roles(machine)) == to;
        let mut attempts = 0..CHANGE_ATTEMPTS;
        while !is_done(self) {
            attempts.next().filter(|_| self.is_up(machine))?;
            let name = format!("node{}", machine.0);
            self.request_change(machine, MemberChange::Promote { name, to });
            self.run_for(CHANGED_WITHIN);
        }
        Some(())
    }

    /// `current` is a node that was not restored.
    fn restore_old_members(&mut self, backups: &[(Machine, SimDisk)], current: Machine) {
        self.checks.are_off = true;
        *self.stats.faults.entry(OLD_MEMBERS).or_default() += 1;
        let risk = [None, Some(RollbackRisk::Copy)][self.random.below(2) as usize];
        let is_restored = |machine: &Machine| backups.iter().any(|(it, _)| it == machine);
        let (restored, others): (Vec<_>, Vec<_>) =
            self.machines().into_iter().partition(is_restored);
        let pairs = restored.iter().flat_map(|old| others.iter().map(|new| (*old, *new)));
        let links: Vec<_> = pairs.flat_map(|(old, new)| [(old, new), (new, old)]).collect();

        links.iter().for_each(|link| self.network.cut(*link));
        for (machine, backup) in backups {
            self.trace(&format!("{machine} is restored from before the cluster grew"));
            self.kill(*machine);
            self.nodes[machine].disk.swap(backup);
            self.nodes.get_mut(machine).unwrap().doubts.risk = risk;
            self.start(*machine);
        }
        let micros = self.random.below(CUT_OFF_MICROS_MAX);
        self.run_for(Duration::from_micros(micros));
        for link in links {
            self.network.restore(link);
            self.schedule(0, Action::LinkUp(link));
        }
        self.run_for(ANNOUNCED_WITHIN);

        for _ in 0..READS {
            restored.iter().for_each(|machine| self.check_read_is_current(*machine));
            self.run_for(READ_INTERVAL);
        }
        if self.write_at(current, put("after", "")).is_err() {
            violated("histories", &format!("the majority does not serve: {:?}", self.statuses()));
        }
        self.check_read_is_current(current);
    }

    fn check_read_is_current(&mut self, machine: Machine) {
        let has_store = |world: &World| world.nodes[&machine].store().is_some();
        if has_store(self) && self.read_at(machine).is_ok() {
            let store = self.nodes[&machine].store();
            if store.is_some_and(|store| store.view().get(KEY.as_bytes()).is_none()) {
                violated("histories", &format!("{machine} serves the data of its old copy"));
            }
        }
    }
}
