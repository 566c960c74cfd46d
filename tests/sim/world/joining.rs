//! Adds new nodes to the cluster while faults are being injected. Each node starts with only the
//! initial configuration, and cannot vote. A simulated operator adds it as a member, promotes it to
//! learner, and then gives it all roles.

use crate::world::{Action, World};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};

/// The range of intervals between the operator's steps. A step that was rejected or lost is
/// retried.
const STEP_MICROS: (u64, u64) = (50_000, 500_000);

impl World {
    /// Requests the next membership change for one of the joining nodes.
    pub fn step_joining(&mut self) {
        if !self.faults_enabled {
            return;
        }
        let wait = self.random.between(STEP_MICROS.0, STEP_MICROS.1);
        self.schedule(wait, Action::JoinStep);
        // The joining nodes have the highest ids.
        let id =
            NodeId(self.params.roles.len() as u64 - self.random.below(self.params.joining_nodes));
        let name = format!("node{}", id.0);
        // The node's roles in the newest configuration, or `None` if it is not a member yet.
        let roles =
            self.checks.members.newest().1.member(id).map(|member| RoleSet::of(member.roles));
        let all = RoleSet { proposer: true, acceptor: true, learner: true };
        let change = match roles {
            None => MemberChange::Add { address: format!("{name}:1"), name, id },
            Some(roles) if !roles.learner => {
                MemberChange::Promote { name, to: RoleSet { learner: true, ..roles } }
            }
            Some(roles) if roles != all => MemberChange::Promote { name, to: all },
            Some(_) => return,
        };
        let machine = self.random_machine();
        if self.is_up(machine) {
            self.request_change(machine, change);
        }
    }

    /// Returns how many of the joining nodes have become voters.
    pub fn joined_voters(&self) -> u64 {
        let initial_count = self.params.roles.len() as u64 - self.params.joining_nodes;
        self.checks.members.newest().1.acceptors().filter(|id| id.0 > initial_count).count() as u64
    }
}
