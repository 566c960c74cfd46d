//! Decides which machines may lose data without exceeding the faults that the cluster must
//! tolerate. There are two kinds of loss.
//!
//! *Damage* is detected at startup: the machine finds its log corrupt or missing, and stays out of
//! the cluster. The cluster must keep working as long as it has quorums for both phases, a proposer
//! and a learner. This rule is adapted from the fault model of TigerBeetle's simulator.
//!
//! *Forgetting* is silent loss, caused by a disk that ignores syncs or by a restored backup. The
//! machine cannot detect it. A peer that saw a forgotten vote makes the machine stop voting, but
//! safety must not depend on that. With `n` acceptors, a phase-1 quorum of size `p1` and a phase-2
//! quorum of size `p2` share at least `p1 + p2 - n` acceptors. No chosen value is lost while one of
//! those acceptors keeps its data. Majorities of an odd `n` may share only one acceptor, so in such
//! clusters no acceptor may forget.
//!
//! Sources: Lamport, "Paxos Made Simple" (2001), §2.2, P2c; Howard et al., "Flexible Paxos" (2016),
//! §4.

use crate::checks::Machine;
use crate::world::shape::Shape;
use paxos_ssh::paxos::ballot::NodeId;
use std::collections::BTreeSet;

/// The initial roles of the machines, and the data losses injected so far.
#[derive(Default)]
pub struct Atlas {
    proposers: BTreeSet<Machine>,
    acceptors: BTreeSet<Machine>,
    learners: BTreeSet<Machine>,
    phase1: usize,
    phase2: usize,
    /// Whether damage may exceed what the cluster can tolerate.
    beyond: bool,
    damaged: BTreeSet<Machine>,
    forgetful: BTreeSet<Machine>,
    /// The machines in `forgetful` whose next start may recover less than was durable.
    forgetting: BTreeSet<Machine>,
    wiped: BTreeSet<Machine>,
    /// The wiped machines that were reinitialized with a new voter identity.
    founded_anew: BTreeSet<Machine>,
    refused: BTreeSet<Machine>,
}

impl Atlas {
    pub fn new(shape: &Shape) -> Atlas {
        let mut atlas = Atlas {
            phase1: usize::from(shape.phase1),
            phase2: usize::from(shape.phase2),
            beyond: shape.beyond,
            ..Atlas::default()
        };
        for (id, mix) in (1..).map(NodeId).zip(&shape.roles) {
            let with_role = [
                (mix.proposes, &mut atlas.proposers),
                (mix.accepts, &mut atlas.acceptors),
                (mix.learns, &mut atlas.learners),
            ];
            for (has, machines) in with_role {
                if has {
                    machines.insert(id);
                }
            }
        }
        atlas
    }

    /// Returns whether the cluster can work without this machine and the already damaged machines.
    fn is_spare(&self, machine: Machine) -> bool {
        let left = |all: &BTreeSet<Machine>| {
            all.iter().filter(|of| **of != machine && !self.damaged.contains(of)).count()
        };
        left(&self.acceptors) >= self.phase1.max(self.phase2)
            && left(&self.proposers) > 0
            && left(&self.learners) > 0
    }

    /// Returns whether the simulator may damage this machine's log.
    pub fn may_damage(&self, machine: Machine) -> bool {
        self.beyond || self.is_spare(machine)
    }

    /// Records that the machine's disk may be damaged.
    pub fn damage(&mut self, machine: Machine) {
        self.damaged.insert(machine);
    }

    /// Allows the machine to lose data silently, if the quorums can tolerate that. Returns whether
    /// they can.
    pub fn forget(&mut self, machine: Machine) -> bool {
        let shared = (self.phase1 + self.phase2).saturating_sub(self.acceptors.len());
        let forgetful = self.forgetful.iter().filter(|of| self.acceptors.contains(of));
        let others = forgetful.filter(|of| **of != machine).count();
        let remembers = !self.acceptors.contains(&machine) || shared > others + 1;
        if self.beyond || !remembers || !self.is_spare(machine) {
            return false;
        }
        self.damaged.insert(machine);
        self.forgetful.insert(machine);
        self.forgetting.insert(machine);
        true
    }

    /// The machine loses more than the quorums tolerate; the caller must check that this is
    /// detected.
    pub fn forget_beyond(&mut self, machine: Machine) {
        self.damaged.insert(machine);
        self.forgetful.insert(machine);
        self.forgetting.insert(machine);
    }

    /// Returns whether the machine was ever allowed to lose data silently.
    pub fn is_forgetful(&self, machine: Machine) -> bool {
        self.forgetful.contains(&machine)
    }

    /// Records that the machine's data directory was emptied.
    pub fn wipe(&mut self, machine: Machine) {
        self.wiped.insert(machine);
    }

    /// Records that a wiped machine was reinitialized with a new voter identity.
    pub fn found_anew(&mut self, machine: Machine) {
        self.founded_anew.insert(machine);
    }

    /// Returns whether the machine was reinitialized, in which case its promises and votes do not
    /// count as those of the original voter.
    pub fn is_founded_anew(&self, machine: Machine) -> bool {
        self.founded_anew.contains(&machine)
    }

    /// Records that the machine rejected its log at startup. Returns whether injected damage
    /// explains that.
    pub fn refuse(&mut self, machine: Machine) -> bool {
        self.refused.insert(machine);
        self.damaged.contains(&machine)
    }

    pub fn has_damage(&self) -> bool {
        !self.damaged.is_empty()
    }

    pub fn is_damaged(&self, machine: Machine) -> bool {
        self.damaged.contains(&machine)
    }

    /// Returns whether the machine may recover fewer records than it reported as durable.
    pub fn may_have_forgotten(&self, machine: Machine) -> bool {
        self.forgetting.contains(&machine) || self.is_wiped(machine)
    }

    /// Records that the machine must not lose any more data.
    pub fn remembers_again(&mut self, machine: Machine) {
        self.forgetting.remove(&machine);
    }

    pub fn is_wiped(&self, machine: Machine) -> bool {
        self.wiped.contains(&machine) && !self.founded_anew.contains(&machine)
    }

    /// Returns whether the machine was ever wiped, even if it was reinitialized later.
    pub fn has_lost_its_log(&self, machine: Machine) -> bool {
        self.wiped.contains(&machine)
    }

    /// Whether the machine will not come back by itself.
    pub fn is_lost(&self, machine: Machine) -> bool {
        self.refused.contains(&machine)
    }

    /// Returns the number of machines that were wiped or rejected their log.
    pub fn lost(&self) -> u64 {
        self.refused.union(&self.wiped).count() as u64
    }

    pub fn goes_beyond(&self) -> bool {
        self.beyond
    }
}
