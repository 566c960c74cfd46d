//! Decides which machines may lose data without exceeding the faults that the cluster must
//! tolerate. There are two kinds of loss.
//!
//! *Damage* is detected at startup: the machine finds its log corrupt or missing, and stays out of
//! the cluster. The cluster must keep working as long as it has quorums for both phases, a proposer
//! and a learner. This rule is adapted from the fault model of TigerBeetle's simulator.
//!
//! *Silent loss* is caused by a disk that ignores syncs or by a restored backup. The
//! machine cannot detect it. A peer that saw a lost vote makes the machine stop voting, but
//! safety must not depend on that. With `n` acceptors, a phase-1 quorum of size `p1` and a phase-2
//! quorum of size `p2` share at least `p1 + p2 - n` acceptors. No chosen value is lost while one of
//! those acceptors keeps its data. Majorities of an odd `n` may share only one acceptor, so in such
//! clusters no acceptor may lose data silently.
//!
//! Sources: Lamport, "Paxos Made Simple" (2001), §2.2, P2c; Howard et al., "Flexible Paxos" (2016),
//! §4.

use crate::checks::Machine;
use crate::world::params::Params;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::collections::BTreeSet;

/// The initial roles of the machines, and the data losses injected so far.
#[derive(Default)]
pub struct DamageTracker {
    proposers: BTreeSet<Machine>,
    acceptors: BTreeSet<Machine>,
    learners: BTreeSet<Machine>,
    /// The quorum sizes of the two Paxos phases.
    phase1: usize,
    phase2: usize,
    /// Whether damage may exceed what the cluster can tolerate.
    allows_excess_damage: bool,
    /// The machines that may have suffered either kind of loss.
    damaged: BTreeSet<Machine>,
    /// The machines that were ever allowed to lose data silently.
    silent_loss_allowed: BTreeSet<Machine>,
    /// The machines in `silent_loss_allowed` whose next start may recover less than was durable.
    silent_loss_pending: BTreeSet<Machine>,
    /// The machines whose data directory was ever emptied.
    wiped: BTreeSet<Machine>,
    /// The wiped machines that were reinitialized with a new voter identity.
    reinitialized: BTreeSet<Machine>,
    /// The machines that refused to start because of their log.
    rejected_log: BTreeSet<Machine>,
}

impl DamageTracker {
    pub fn new(params: &Params) -> DamageTracker {
        let mut tracker = DamageTracker {
            phase1: usize::from(params.phase1),
            phase2: usize::from(params.phase2),
            allows_excess_damage: params.allows_excess_damage,
            ..DamageTracker::default()
        };
        for (id, roles) in (1..).map(NodeId).zip(&params.roles) {
            let with_role = [
                (roles.proposes, &mut tracker.proposers),
                (roles.accepts, &mut tracker.acceptors),
                (roles.learns, &mut tracker.learners),
            ];
            for (has_role, machines) in with_role {
                if has_role {
                    machines.insert(id);
                }
            }
        }
        tracker
    }

    /// Returns whether the cluster can work without this machine and the already damaged machines.
    fn is_expendable(&self, machine: Machine) -> bool {
        let undamaged = |all: &BTreeSet<Machine>| {
            all.iter().filter(|other| **other != machine && !self.damaged.contains(other)).count()
        };
        undamaged(&self.acceptors) >= self.phase1.max(self.phase2)
            && undamaged(&self.proposers) > 0
            && undamaged(&self.learners) > 0
    }

    /// Returns whether the simulator may damage this machine's log.
    pub fn may_damage(&self, machine: Machine) -> bool {
        self.allows_excess_damage || self.is_expendable(machine)
    }

    /// Records that the machine's disk may be damaged.
    pub fn record_damage(&mut self, machine: Machine) {
        self.damaged.insert(machine);
    }

    /// Allows the machine to lose data silently, if the quorums can tolerate that. Returns whether
    /// they can.
    pub fn try_allow_silent_loss(&mut self, machine: Machine) -> bool {
        let overlap = (self.phase1 + self.phase2).saturating_sub(self.acceptors.len());
        let unreliable_acceptors = self.silent_loss_allowed.intersection(&self.acceptors);
        let others = unreliable_acceptors.filter(|other| **other != machine).count();
        // The overlap must be larger than the number of unreliable acceptors, including this one.
        let is_safe = !self.acceptors.contains(&machine) || overlap > others + 1;
        if self.allows_excess_damage || !is_safe || !self.is_expendable(machine) {
            return false;
        }
        self.force_silent_loss(machine);
        true
    }

    /// Allows the machine to lose data silently, even if the quorums cannot tolerate that. In that
    /// case, the caller must check that the loss is detected.
    pub fn force_silent_loss(&mut self, machine: Machine) {
        self.damaged.insert(machine);
        self.silent_loss_allowed.insert(machine);
        self.silent_loss_pending.insert(machine);
    }

    /// Returns whether the machine was ever allowed to lose data silently.
    pub fn was_allowed_silent_loss(&self, machine: Machine) -> bool {
        self.silent_loss_allowed.contains(&machine)
    }

    /// Records that the machine's data directory was emptied.
    pub fn record_wipe(&mut self, machine: Machine) {
        self.wiped.insert(machine);
    }

    /// Records that a wiped machine was reinitialized with a new voter identity.
    pub fn record_reinitialization(&mut self, machine: Machine) {
        self.reinitialized.insert(machine);
    }

    /// Returns whether the machine was reinitialized, in which case its promises and votes do not
    /// count as those of the original voter.
    pub fn is_reinitialized(&self, machine: Machine) -> bool {
        self.reinitialized.contains(&machine)
    }

    /// Records that the machine rejected its log at startup.
    pub fn record_rejected_log(&mut self, machine: Machine) {
        self.rejected_log.insert(machine);
    }

    pub fn has_damage(&self) -> bool {
        !self.damaged.is_empty()
    }

    pub fn is_damaged(&self, machine: Machine) -> bool {
        self.damaged.contains(&machine)
    }

    /// Returns whether the machine may recover fewer records than it reported as durable.
    pub fn may_have_lost_records(&self, machine: Machine) -> bool {
        self.silent_loss_pending.contains(&machine) || self.is_wiped(machine)
    }

    /// Records that the machine must not lose any more data.
    pub fn end_silent_loss(&mut self, machine: Machine) {
        self.silent_loss_pending.remove(&machine);
    }

    /// Returns whether the machine's data directory was emptied and not reinitialized.
    pub fn is_wiped(&self, machine: Machine) -> bool {
        self.wiped.contains(&machine) && !self.reinitialized.contains(&machine)
    }

    /// Returns whether the machine was ever wiped, even if it was reinitialized later.
    pub fn was_ever_wiped(&self, machine: Machine) -> bool {
        self.wiped.contains(&machine)
    }

    /// Returns whether the machine cannot restart, because it rejected its log.
    pub fn stays_down(&self, machine: Machine) -> bool {
        self.rejected_log.contains(&machine)
    }

    /// Returns the number of machines that were wiped or rejected their log.
    pub fn lost_machines(&self) -> u64 {
        self.rejected_log.union(&self.wiped).count() as u64
    }

    pub fn allows_excess_damage(&self) -> bool {
        self.allows_excess_damage
    }
}
