//! Adds new nodes to the cluster while faults are being injected. Each node starts with only the
//! initial configuration, and cannot vote. A simulated operator adds it as a member, promotes it to
//! learner, and then gives it all roles.

use crate::world::{Action, World};
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::members::change::{MemberChange, RoleSet};

/// The range of intervals between the operator's steps. A step that was rejected or lost is
/// retried.
const STEP_MICROS: (u64, u64) = (50_000, 500_000);

impl World {
    /// An operator takes the next step for one of the joining nodes.
    pub fn join(&mut self) {
        if !self.faulty {
            return;
        }
        let wait = self.random.between(STEP_MICROS.0, STEP_MICROS.1);
        self.after(wait, Action::Join);
        let id = NodeId(self.shape.roles.len() as u64 - self.random.below(self.shape.joining));
        let name = format!("node{}", id.0);
        let has = self.checks.members.newest().1.member(id).map(|member| RoleSet::of(member.roles));
        let all = RoleSet { proposer: true, acceptor: true, learner: true };
        let change = match has {
            None => MemberChange::Add { address: format!("{name}:1"), name, id },
            Some(has) if !has.learner => {
                MemberChange::Promote { name, to: RoleSet { learner: true, ..has } }
            }
            Some(has) if has != all => MemberChange::Promote { name, to: all },
            Some(_) => return,
        };
        let machine = self.any_machine();
        if self.is_up(machine) {
            self.ask_for(machine, change);
        }
    }

    /// Returns how many of the joining nodes have become voters.
    pub fn joined(&self) -> u64 {
        let founders = self.shape.roles.len() as u64 - self.shape.joining;
        self.checks.members.newest().1.acceptors().filter(|id| id.0 > founders).count() as u64
    }
}
