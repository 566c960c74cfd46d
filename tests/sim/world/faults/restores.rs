//! Gives nodes a copy of their data directory, in a way that they can recognise. Whatever the copy
//! lacks, no check may fail.
//!
//! A restore is timed for the worst case. Just enough acceptors to form a quorum go on choosing
//! values after the backup. Then all machines go down, so that none remembers a vote. The restored
//! node returns together with the acceptors that missed those values, and the *witnesses*, which
//! have the values, return only later.

use crate::checks::Machine;
use crate::world::disk::SimDisk;
use crate::world::{Action, World};
use bytes::Bytes;
use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::rollback::wait::RollbackRisk;

/// The range of ages of a backup when it is restored.
const BACKUP_AGE_MICROS: (u64, u64) = (100_000, 1_500_000);

/// The range of times for which the witnesses stay down. The others can elect a leader meanwhile.
const WITNESS_DOWN_MICROS: (u64, u64) = (800_000, 2_500_000);

/// The range of times for which the other machines stay down.
const DOWN_MICROS: (u64, u64) = (1_000, 100_000);

/// The probability that a witness is paused and cut off instead of killed. It then keeps the
/// promises and votes that it has collected, and may use them when it returns.
const PAUSED_WITNESS_PER_MILLE: u64 = 300;

/// A backup of one acceptor, and the acceptors that have been down since it was taken.
pub struct Restore {
    machine: Machine,
    disk: SimDisk,
    records: Vec<Record<Bytes>>,
    configuration: ConfigurationNumber,
    laggards: Vec<Machine>,
}

/// Returns whether every quorum includes a second acceptor, which can be a witness.
fn has_witnesses(members: &Configuration) -> bool {
    members.quorums().phase1().min(members.quorums().phase2()) > 1
}

impl World {
    /// Returns the acceptors of the newest configuration in a random order.
    pub fn shuffled_acceptors(&mut self) -> Vec<Machine> {
        let mut acceptors: Vec<Machine> = self.checks.members.newest().1.acceptors().collect();
        for index in (1..acceptors.len()).rev() {
            acceptors.swap(index, self.random.below(index as u64 + 1) as usize);
        }
        acceptors
    }

    /// Takes a backup of a random acceptor, and schedules its restore.
    pub fn plan_restore(&mut self) {
        let acceptors = self.shuffled_acceptors();
        let members = self.checks.members.newest().1;
        let configuration = members.number;
        let machine = acceptors[0];
        let laggards = acceptors[members.quorums().phase2()..].to_vec();
        if !self.is_intact() || !self.checks.members.last_two().all(has_witnesses) {
            return;
        }
        self.trace(&format!("an operator copies the directory of {machine}"));
        let disk = self.nodes[&machine].disk.backup();
        let records = self.checks.durability.backup(machine);
        let age_micros = self.random.between(BACKUP_AGE_MICROS.0, BACKUP_AGE_MICROS.1);
        for laggard in &laggards {
            self.crash_for(*laggard, age_micros);
        }
        let restore = Restore { machine, disk, records, configuration, laggards };
        self.schedule(age_micros - 1, Action::Restore(Box::new(restore)));
    }

    pub fn restore(&mut self, restore: Restore) {
        let Restore { machine, disk, records, configuration, laggards } = restore;
        let members = &self.checks.members;
        let are_all_known = members.newest().1.number.0 <= configuration.0 + 1;
        let is_safe = are_all_known && members.last_two().all(has_witnesses);
        if !self.faults_enabled || !self.is_intact() || !is_safe {
            return;
        }
        for witness in self.peers_of(machine).into_iter().filter(|it| !laggards.contains(it)) {
            let is_needed = self.roles(witness).acceptor.is_none() && self.random.per_mille(500);
            let (min, max) = if is_needed { DOWN_MICROS } else { WITNESS_DOWN_MICROS };
            let micros = self.random.between(min, max);
            if self.random.per_mille(PAUSED_WITNESS_PER_MILLE) && self.pause(witness) {
                self.isolate(witness, micros);
                self.schedule(micros, Action::Resume(witness));
            } else {
                self.crash_for(witness, micros);
            }
        }
        self.trace(&format!("{machine} is restored from its copy"));
        self.kill(machine);
        self.damage.force_silent_loss(machine);
        self.checks.promises.remember_lost_promise(machine);
        self.nodes[&machine].disk.swap(&disk);
        self.checks.durability.restore_backup(machine, records);
        self.start_from_copy(machine);
        *self.stats.faults.entry("restored copy").or_default() += 1;
    }

    /// Moves the data directories of some machines, or of all, to other disks. Nothing is lost.
    pub fn move_directories(&mut self) {
        let share_per_mille = [400, 1_000][self.random.below(2) as usize];
        for machine in self.machines() {
            if self.random.per_mille(share_per_mille) && self.crash(machine) {
                self.trace(&format!("the directory of {machine} is moved"));
                self.start_from_copy(machine);
            }
        }
        *self.stats.faults.entry("moved directories").or_default() += 1;
    }

    fn start_from_copy(&mut self, machine: Machine) {
        self.nodes.get_mut(&machine).unwrap().doubts.risk = Some(RollbackRisk::Copy);
        let micros = self.random.between(DOWN_MICROS.0, DOWN_MICROS.1);
        self.schedule(micros, Action::Restart(machine));
    }
}
