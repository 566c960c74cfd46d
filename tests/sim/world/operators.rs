//! Simulated operators. They raise the cluster version, change the membership, and replace voters
//! that have lost their disks. Each request goes to a random running node.

use crate::checks::Machine;
use crate::world::shape::Changes;
use crate::world::{Action, World};
use paxos_ssh::internal::node::{ChangeMembers, Event};
use paxos_ssh::internal::store::Operation;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh::store::Store;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The range of intervals between the operator's steps.
const LOOK_MICROS: (u64, u64) = (20_000, 200_000);

/// The first cluster version that supports membership changes.
const MEMBERS_VERSION: u16 = 3;

/// The probability that a step requests a membership change.
const CHANGE_PER_MILLE: u64 = 300;

/// With `are_operators_hasty`, the probability of requesting a change right after an election, or
/// right after the previous such request.
const HASTE_PER_MILLE: u64 = 500;

/// The probability that a step wipes a disk. This happens at most once per simulation.
const LOSS_PER_MILLE: u64 = 60;

/// The range of downtimes for a machine whose disk is wiped.
const AWAY_MICROS: (u64, u64) = (20_000, 1_000_000);

/// A generous deadline for raising the version or changing the membership in a cluster without
/// faults.
const DONE_WITHIN: Duration = Duration::from_secs(10);

impl World {
    /// Runs one step of the operator, and schedules the next step if needed.
    pub fn operate(&mut self) {
        let has_damaged_stores = self.tend_stores();
        let stores = self.nodes.values().filter_map(|node| node.driver.as_ref()?.store());
        let version = stores.map(Store::cluster_version).max();
        let is_raised = version.is_some_and(|version| version >= self.shape.version);
        if self.faulty || has_damaged_stores || !is_raised {
            let wait = self.random.between(LOOK_MICROS.0, LOOK_MICROS.1);
            self.after(wait, Action::Operate);
        }
        let Some(version) = version else { return };
        if !is_raised {
            return self.raise_version(version + 1);
        }
        if !self.faulty {
            return;
        }
        match self.shape.changes {
            Some(_) if version < MEMBERS_VERSION => {}
            Some(Changes::Any) if self.random.per_mille(CHANGE_PER_MILLE) => {
                let change = self.draw_change();
                self.change_members(change);
            }
            Some(Changes::Replacement) => self.replace_what_is_lost(),
            Some(Changes::Learners) if self.random.per_mille(CHANGE_PER_MILLE) => {
                self.change_learners()
            }
            Some(Changes::Any | Changes::Learners) | None => {}
        }
    }

    fn raise_version(&mut self, to: u16) {
        let machine = self.any_machine();
        // After the faults are healed, wait for the previous request's response, as `paxos-ctl`
        // does.
        let waits = !self.faulty && self.raise.as_ref().is_some_and(|raise| !raise.is_over());
        if self.is_up(machine) && !waits {
            let (operation, timeout) = (Operation::RaiseVersion { to }, self.answers_within());
            self.raise = Some(self.send_write(machine, operation, None, timeout));
        }
    }

    /// Toggles the learner role of a random member.
    fn change_learners(&mut self) {
        let machine = self.any_machine();
        let member = self.checks.members.newest().1.member(machine).expect("none is removed");
        let (name, has) = (member.name.clone(), RoleSet::of(member.roles));
        let to = RoleSet { learner: !has.learner, ..has };
        let change = if has.learner {
            MemberChange::Demote { name, to }
        } else {
            MemberChange::Promote { name, to }
        };
        self.change_members(change);
    }

    /// Generates a random membership change. Promotions and demotions leave the learner role
    /// unchanged.
    fn draw_change(&mut self) -> MemberChange {
        let (_, newest) = self.checks.members.newest();
        let (members, acceptors) = (newest.members().clone(), newest.quorums().acceptors() as u64);
        let at = self.random.below(members.len() as u64) as usize;
        let member = members.into_values().nth(at).expect("there are that many");
        let (name, has) = (member.name, RoleSet::of(member.roles));
        let mut coin = || self.random.per_mille(500);
        let (proposer, acceptor) = (coin(), coin());
        match self.random.below(100) {
            0..40 => {
                MemberChange::Promote { name, to: RoleSet { proposer, acceptor, learner: false } }
            }
            40..65 => {
                let (proposer, acceptor) = (has.proposer && proposer, has.acceptor && acceptor);
                let to = RoleSet { proposer, acceptor, learner: has.learner };
                MemberChange::Demote { name, to }
            }
            65..72 => MemberChange::Remove { name },
            72..80 => MemberChange::Replace { name },
            80..86 => self.draw_address(name),
            _ => {
                let majority = acceptors / 2 + 1;
                let phase1 = if proposer { majority } else { self.random.between(1, acceptors) };
                let phase2 = (acceptors + 1 - phase1).max(if proposer { majority } else { 1 });
                MemberChange::Quorums { phase1: phase1 as u16, phase2: phase2 as u16 }
            }
        }
    }

    /// Randomly decides whether to request a change at this node, within about the time needed to
    /// choose one slot.
    pub(super) fn hasten(&mut self, machine: Machine) {
        if self.random.per_mille(HASTE_PER_MILLE) {
            let micros =
                self.random.below(2 * self.shape.delay_max_micros + self.shape.sync_max_micros);
            self.after(micros, Action::Change(machine));
        }
    }

    pub(super) fn ask_hastily(&mut self, machine: Machine) {
        if !self.faulty || !self.is_up(machine) {
            return;
        }
        let name = format!("node{}", self.any_machine().0);
        let change =
            if self.random.per_mille(500) { self.draw_address(name) } else { self.draw_change() };
        self.ask_for(machine, change);
        self.hasten(machine);
    }

    fn change_members(&mut self, change: MemberChange) {
        let machine = self.any_machine();
        if self.is_up(machine) {
            self.ask_for(machine, change);
        }
    }

    /// Requests a membership change at this node, without waiting for the result.
    pub fn ask_for(&mut self, machine: Machine, change: MemberChange) {
        self.note(&format!("an operator asks {machine}: {change:?}"));
        let deadline = self.deadline(machine);
        let asked = ChangeMembers { change, deadline, reply: Box::new(|_| ()) };
        self.event(machine, Event::ChangeMembers(asked));
    }

    /// Requests a membership change at this node and waits for it. Panics if it fails, so the
    /// cluster should have no faults.
    pub fn change_and_wait(&mut self, machine: Machine, change: MemberChange) {
        let refusal = self.try_change(machine, change).err();
        assert!(refusal.is_none(), "[liveness] members: {refusal:?}");
    }

    /// Like `change_and_wait`, but returns the error message if the change is rejected.
    pub fn try_change(&mut self, machine: Machine, change: MemberChange) -> Result<(), String> {
        let answer = Arc::new(Mutex::new(None));
        let told = Arc::clone(&answer);
        let driver = self.nodes[&machine].driver.as_ref().expect("the node runs");
        let asked = ChangeMembers {
            change,
            deadline: driver.now() + DONE_WITHIN,
            reply: Box::new(move |outcome| *told.lock().unwrap() = Some(outcome)),
        };
        self.event(machine, Event::ChangeMembers(asked));
        let until = self.now() + 2 * DONE_WITHIN;
        self.run(until, |_| answer.lock().unwrap().is_some());
        let outcome = answer.lock().unwrap().take();
        let Some(Ok(answer)) = outcome else { panic!("[liveness] members: {outcome:?}") };
        answer.map(drop).map_err(|failure| failure.message)
    }

    /// Runs a cluster without faults until it has a leader and all stores are at the target cluster
    /// version. Returns the leader.
    pub fn run_until_raised(&mut self) -> NodeId {
        self.run_until_stable_leader();
        let until = self.now() + DONE_WITHIN;
        let is_raised = self.run(until, |world| {
            let mut stores = world.nodes.values().filter_map(|node| node.driver.as_ref()?.store());
            stores.all(|store| store.cluster_version() == world.shape.version)
        });
        assert!(is_raised, "[liveness] the version stays: {:?}", self.statuses());
        self.common_leader().expect("it is stable").0
    }

    /// Runs one step of the disk replacement scenario. First, a voter's disk is wiped, and its node
    /// restarts with a new voter identity. Later steps replace the old identity in the
    /// configuration.
    fn replace_what_is_lost(&mut self) {
        let (_, newest) = self.checks.members.newest();
        let lost = newest.voters().find(|(id, life)| {
            self.atlas.has_lost_its_log(*id)
                && self.checks.members.voter(*id).is_none_or(|voter| voter != (*id, *life))
        });
        if let Some((id, _)) = lost {
            let name = newest.member(id).expect("it votes").name.clone();
            if self.random.per_mille(CHANGE_PER_MILLE) {
                self.change_members(MemberChange::Replace { name });
            }
        } else if self.atlas.lost() == 0 && self.random.per_mille(LOSS_PER_MILLE) {
            self.lose_disk();
        }
    }

    /// Wipes a random voter's data directory, if the other voters still form a quorum.
    fn lose_disk(&mut self) {
        let quorums = self.checks.members.newest().1.quorums();
        let voters: Vec<NodeId> = self.checks.members.newest().1.acceptors().collect();
        if voters.len() <= quorums.phase1().max(quorums.phase2()) {
            return;
        }
        let at = self.random.below(voters.len() as u64) as usize;
        let length = self.random.between(AWAY_MICROS.0, AWAY_MICROS.1);
        self.wipe(voters[at], length, true);
    }

    /// Returns whether this machine's node is a member in the newest configuration.
    pub fn is_member(&self, machine: Machine) -> bool {
        self.checks.members.newest().1.member(self.nodes[&machine].id).is_some()
    }
}
