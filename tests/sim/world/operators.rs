//! Simulated operators. They raise the cluster version, change the membership, and replace voters
//! that have lost their disks. Each request goes to a random running node.

use crate::checks::Machine;
use crate::world::node::SimNode;
use crate::world::params::MemberChanges;
use crate::world::requests::Pending;
use crate::world::{Action, World};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_server::node::state::events::{ChangeMembers, Event};
use std::time::Duration;

/// The range of intervals between the operator's steps.
const STEP_MICROS: (u64, u64) = (20_000, 200_000);

/// The probability that a step requests a membership change.
const CHANGE_PER_MILLE: u64 = 300;

/// With `has_concurrent_changes`, the probability of requesting a change right after an election,
/// or right after the previous such request.
const CONCURRENT_CHANGE_PER_MILLE: u64 = 500;

/// The probability that a step wipes a disk. This happens at most once per simulation.
const DISK_LOSS_PER_MILLE: u64 = 60;

/// The range of downtimes for a machine whose disk is wiped.
const DOWNTIME_MICROS: (u64, u64) = (20_000, 1_000_000);

/// A generous deadline for raising the version or changing the membership in a cluster without
/// faults.
const DONE_WITHIN: Duration = Duration::from_secs(10);

impl World {
    /// Runs one step of the operator, and schedules the next step if needed.
    pub fn step_operator(&mut self) {
        // The operator also discards stores that were corrupted in memory.
        let has_damaged_stores = self.repair_corrupted_stores();
        let stores = self.nodes.values().filter_map(SimNode::store);
        // The highest cluster version of any running store. It is raised in steps of one.
        let version = stores.map(Store::cluster_version).max();
        let is_raised = version.is_some_and(|version| version >= self.params.version);
        if self.faults_enabled || has_damaged_stores || !is_raised {
            let wait = self.random.between(STEP_MICROS.0, STEP_MICROS.1);
            self.schedule(wait, Action::OperatorStep);
        }
        let Some(version) = version else { return };
        if !is_raised {
            return self.raise_version(version + 1);
        }
        if !self.faults_enabled {
            return;
        }
        match self.params.member_changes {
            Some(MemberChanges::Any) if self.random.per_mille(CHANGE_PER_MILLE) => {
                let change = self.draw_change();
                self.request_change_at_random_node(change);
            }
            Some(MemberChanges::Replacement) => self.step_voter_replacement(),
            Some(MemberChanges::Learners) if self.random.per_mille(CHANGE_PER_MILLE) => {
                self.toggle_random_learner()
            }
            Some(MemberChanges::Any | MemberChanges::Learners) | None => {}
        }
    }

    fn raise_version(&mut self, to: u16) {
        let machine = self.random_machine();
        // After the faults are healed, wait for the previous request's response, as `paxos-ctl`
        // does.
        let is_pending = !self.faults_enabled
            && self.version_raise.as_ref().is_some_and(|raise| !raise.is_finished());
        if self.is_up(machine) && !is_pending {
            let (operation, timeout) = (Operation::RaiseVersion { to }, self.request_timeout());
            self.version_raise = Some(self.send_write(machine, operation, None, timeout));
        }
    }

    /// Toggles the learner role of a random member.
    fn toggle_random_learner(&mut self) {
        let machine = self.random_machine();
        let member = self.checks.members.newest().1.member(machine).expect("no member is removed");
        let (name, roles) = (member.name.clone(), RoleSet::of(member.roles));
        let to = RoleSet { learner: !roles.learner, ..roles };
        let change = if roles.learner {
            MemberChange::Demote { name, to }
        } else {
            MemberChange::Promote { name, to }
        };
        self.request_change_at_random_node(change);
    }

    /// Generates a random membership change. Promotions and demotions leave the learner role
    /// unchanged.
    fn draw_change(&mut self) -> MemberChange {
        let (_, newest) = self.checks.members.newest();
        let (members, acceptors) = (newest.members().clone(), newest.quorums().acceptors() as u64);
        let index = self.random.below(members.len() as u64) as usize;
        let member = members.into_values().nth(index).expect("the index is in range");
        let (name, roles) = (member.name, RoleSet::of(member.roles));
        let mut coin_flip = || self.random.per_mille(500);
        // A promotion grants the roles that come up true, and a demotion keeps them.
        let (proposer, acceptor) = (coin_flip(), coin_flip());
        match self.random.below(100) {
            0..40 => {
                MemberChange::Promote { name, to: RoleSet { proposer, acceptor, learner: false } }
            }
            40..65 => {
                let (proposer, acceptor) = (roles.proposer && proposer, roles.acceptor && acceptor);
                let to = RoleSet { proposer, acceptor, learner: roles.learner };
                MemberChange::Demote { name, to }
            }
            65..72 => MemberChange::Remove { name },
            72..80 => MemberChange::Replace { name },
            80..86 => self.draw_address(name),
            // Change the quorum sizes. The coin flip `proposer` is reused to decide whether they
            // are majorities.
            _ => {
                let (majority, uses_majorities) = (acceptors / 2 + 1, proposer);
                let phase1 =
                    if uses_majorities { majority } else { self.random.between(1, acceptors) };
                let phase2 =
                    (acceptors + 1 - phase1).max(if uses_majorities { majority } else { 1 });
                MemberChange::Quorums { phase1: phase1 as u16, phase2: phase2 as u16 }
            }
        }
    }

    /// Randomly decides whether to request a change at this node, within about the time needed to
    /// choose one slot.
    pub fn maybe_schedule_change(&mut self, machine: Machine) {
        if self.random.per_mille(CONCURRENT_CHANGE_PER_MILLE) {
            let micros =
                self.random.below(2 * self.params.delay_max_micros + self.params.sync_max_micros);
            self.schedule(micros, Action::RequestChange(machine));
        }
    }

    /// Requests a random change without regard to changes in progress, and may schedule another.
    pub fn request_concurrent_change(&mut self, machine: Machine) {
        if !self.faults_enabled || !self.is_up(machine) {
            return;
        }
        let name = format!("node{}", self.random_machine().0);
        let change =
            if self.random.per_mille(500) { self.draw_address(name) } else { self.draw_change() };
        self.request_change(machine, change);
        self.maybe_schedule_change(machine);
    }

    fn request_change_at_random_node(&mut self, change: MemberChange) {
        let machine = self.random_machine();
        if self.is_up(machine) {
            self.request_change(machine, change);
        }
    }

    /// Requests a membership change at this node, without waiting for the result.
    pub fn request_change(&mut self, machine: Machine, change: MemberChange) {
        self.trace(&format!("an operator requests at {machine}: {change:?}"));
        let deadline = self.default_deadline(machine);
        let request = ChangeMembers { change, deadline, reply: Box::new(|_| ()) };
        self.deliver_event(machine, Event::ChangeMembers(request));
    }

    /// Requests a membership change at this node and waits for it. Panics if it fails, so the
    /// cluster should have no faults.
    pub fn change_and_wait(&mut self, machine: Machine, change: MemberChange) {
        let refusal = self.try_change(machine, change).err();
        assert!(refusal.is_none(), "[liveness] the membership change was rejected: {refusal:?}");
    }

    /// Like `change_and_wait`, but returns the error message if the change is rejected.
    pub fn try_change(&mut self, machine: Machine, change: MemberChange) -> Result<(), String> {
        let (pending, reply) = Pending::new();
        let deadline = self.deadline_in(machine, DONE_WITHIN);
        self.deliver_event(
            machine,
            Event::ChangeMembers(ChangeMembers { change, deadline, reply }),
        );
        match pending.wait_at_most(self, 2 * DONE_WITHIN) {
            Some(Ok(result)) => result.map(drop).map_err(|failure| failure.message),
            other => panic!("[liveness] the membership change did not finish: {other:?}"),
        }
    }

    /// Runs a cluster without faults until it has a leader and all stores are at the target cluster
    /// version. Returns the leader.
    pub fn run_until_version_raised(&mut self) -> NodeId {
        self.run_until_stable_leader();
        let until = self.now() + DONE_WITHIN;
        let is_raised = self.run(until, |world| {
            let mut stores = world.nodes.values().filter_map(SimNode::store);
            stores.all(|store| store.cluster_version() == world.params.version)
        });
        assert!(is_raised, "[liveness] the version was not raised: {:?}", self.statuses());
        self.common_leader().expect("the leader is stable").0
    }

    /// Runs one step of the disk replacement scenario. First, a voter's disk is wiped, and its node
    /// restarts with a new voter identity. Later steps replace the old identity in the
    /// configuration.
    fn step_voter_replacement(&mut self) {
        let (_, newest) = self.checks.members.newest();
        // Find a wiped voter that the configuration still lists with its old identity.
        let lost = newest.voters().find(|(id, generation)| {
            self.damage.was_ever_wiped(*id)
                && self.checks.members.voter(*id).is_none_or(|voter| voter != (*id, *generation))
        });
        if let Some((id, _)) = lost {
            let name = newest.member(id).expect("a voter is a member").name.clone();
            if self.random.per_mille(CHANGE_PER_MILLE) {
                self.request_change_at_random_node(MemberChange::Replace { name });
            }
        } else if self.damage.lost_machines() == 0 && self.random.per_mille(DISK_LOSS_PER_MILLE) {
            self.wipe_random_voter();
        }
    }

    /// Wipes a random voter's data directory, if the other voters still form a quorum.
    fn wipe_random_voter(&mut self) {
        let quorums = self.checks.members.newest().1.quorums();
        let voters: Vec<NodeId> = self.checks.members.newest().1.acceptors().collect();
        if voters.len() <= quorums.phase1().max(quorums.phase2()) {
            return;
        }
        let index = self.random.below(voters.len() as u64) as usize;
        let duration_micros = self.random.between(DOWNTIME_MICROS.0, DOWNTIME_MICROS.1);
        self.wipe(voters[index], duration_micros, true);
    }
}
