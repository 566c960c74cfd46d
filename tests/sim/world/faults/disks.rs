//! Injects disk faults. Transient faults, such as a full disk or a failed sync, lose no durable
//! data. Corruption, wipes and silent data loss do, so they are injected only where
//! [`super::damage`] allows them.

use crate::checks::{Machine, violated};
use crate::world::faults::FaultKind;
use crate::world::node::snapshots::snapshot_slot;
use crate::world::node::{LOG_DIRECTORY, SNAPSHOT_DIRECTORY, StartError};
use crate::world::{Action, World};
use paxos_ssh_core::paxos::ballot::{Slot, VoterGeneration};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_server::disk::LogError;
use std::path::Path;

/// A scheduled power cut occurs within this many disk operations.
const POWER_CUT_OPERATIONS_MAX: u64 = 30;

/// The downtime of a machine that restarts immediately.
const IMMEDIATE_RESTART_MICROS: u64 = 1_000;

/// The range of durations for which a disk ignores syncs.
const IGNORED_SYNCS_MICROS: (u64, u64) = (1_000, 400_000);

impl World {
    /// Injects a transient disk fault, which loses no durable data.
    pub fn inject_disk_fault(&mut self, kind: FaultKind, duration_micros: u64) {
        let machine = self.random_machine();
        let disk = self.nodes[&machine].disk.clone();
        match kind {
            FaultKind::PowerCut => {
                let operations = self.random.between(1, POWER_CUT_OPERATIONS_MAX);
                self.trace(&format!("{machine} will lose power in {operations} disk operations"));
                disk.cut_power_after(operations);
            }
            FaultKind::SyncFails => {
                self.trace(&format!("the next sync of {machine} fails"));
                disk.fail_next_sync();
            }
            FaultKind::DiskFull => {
                self.trace(&format!("the disk of {machine} is full"));
                disk.set_full(true);
                self.checks.copies.was_disk_full = true;
                self.schedule(duration_micros, Action::FreeDiskSpace(machine));
            }
            // The remaining kind is `DiskHang`.
            _ => {
                self.trace(&format!("the disk of {machine} hangs"));
                self.disk_hangs_until.insert(machine, self.now_micros() + duration_micros);
            }
        }
    }

    pub fn free_disk_space(&mut self, machine: Machine) {
        if let Some(node) = self.nodes.get(&machine) {
            node.disk.set_full(false);
        }
    }

    pub fn heal_disks(&mut self) {
        self.disk_hangs_until.clear();
        for node in self.nodes.values() {
            node.disk.heal();
        }
    }

    /// Flips a bit, misdirects a write or wipes a data directory, and schedules a restart. The node
    /// must then either detect the damage or recover all durable records. Returns whether a fault
    /// was injected.
    pub fn inject_damage(&mut self, duration_micros: u64) -> bool {
        let machine = self.random_machine();
        if self.damage.stays_down(machine) || self.damage.was_ever_wiped(machine) {
            return false;
        }
        if !self.damage.may_damage(machine) {
            return false;
        }
        let disk = self.nodes[&machine].disk.clone();
        let description = match self.random.below(3) {
            0 => disk.flip_bit(),
            1 => disk.misdirect(),
            // Isolate a node so that it falls behind, and wipe the machine when that node returns.
            _ if self.random.per_mille(500) => {
                let laggard = self.random_machine();
                self.damage.record_damage(machine);
                self.isolate(laggard, duration_micros);
                self.schedule(duration_micros, Action::Wipe { machine, laggard, duration_micros });
                return true;
            }
            _ => {
                let is_reinitialized = self.random.per_mille(700);
                self.wipe(machine, duration_micros, is_reinitialized);
                return true;
            }
        };
        let Some(description) = description else { return false };
        self.damage.record_damage(machine);
        self.trace(&format!("the disk of {machine}: {description}"));
        if self.random.per_mille(500) {
            self.crash_for(machine, duration_micros);
        } else {
            // Delay the crash, so that the running process may read the damaged data.
            self.schedule(duration_micros, Action::Crash { machine, duration_micros });
        }
        true
    }

    /// Empties the machine's data directory, and restarts the machine after `duration_micros`. If
    /// `is_reinitialized` is set, the machine returns with a new voter identity, and otherwise with
    /// an empty directory.
    pub fn wipe(&mut self, machine: Machine, duration_micros: u64, is_reinitialized: bool) {
        self.kill(machine);
        self.nodes[&machine].disk.wipe();
        self.damage.record_damage(machine);
        self.damage.record_wipe(machine);
        self.trace(&format!("the directory of {machine} is emptied"));
        if is_reinitialized {
            self.reinitialize(machine);
        }
        self.schedule(duration_micros, Action::Restart(machine));
    }

    /// Deletes the log directory of a running process. If the process exits, it stays down.
    pub fn delete_log(&mut self, machine: Machine) {
        self.nodes[&machine].disk.delete_directory(Path::new(LOG_DIRECTORY));
        self.damage.record_damage(machine);
        // This keeps the simulator from restarting the machine.
        self.damage.record_rejected_log(machine);
    }

    /// Wipes a machine at the worst moment: the nodes that have the same entries may crash, just as
    /// the lagging node `laggard` reconnects.
    pub fn wipe_as_laggard_returns(
        &mut self,
        machine: Machine,
        laggard: Machine,
        duration_micros: u64,
    ) {
        if !self.faults_enabled
            || self.damage.stays_down(machine)
            || self.damage.was_ever_wiped(machine)
        {
            return;
        }
        let is_reinitialized = self.random.per_mille(700);
        self.wipe(machine, IMMEDIATE_RESTART_MICROS, is_reinitialized);
        let others = self.nodes.keys().filter(|at| **at != machine && **at != laggard);
        for other in others.copied().collect::<Vec<_>>() {
            if self.random.per_mille(600) {
                self.crash_for(other, duration_micros);
            }
        }
    }

    /// Reinitializes a wiped machine with the cluster's genesis record and a new voter identity.
    /// Its promises and votes must not count, because the configuration still lists the old
    /// identity.
    fn reinitialize(&mut self, machine: Machine) {
        let node = self.nodes.get_mut(&machine).unwrap();
        // The generation is the voter identity. A node that was no voter gets none.
        let drawn = self.random.next() | 1 << 63;
        let generation = node.generation.map(|_| VoterGeneration(drawn));
        let record = Record::Genesis { genesis: self.genesis.clone().unwrap(), generation };
        node.disk.heal();
        node.initialize(record.clone());
        self.trace(&format!("{machine} is reinitialized with a new voter identity"));
        self.damage.record_reinitialization(machine);
        self.checks.on_reinitialized(machine, record);
    }

    /// Injects silent data loss: either the disk ignores syncs until a power cut, or an old backup
    /// is restored. Some calls only take the backup. Returns false if it did nothing.
    pub fn inject_silent_loss(&mut self, duration_micros: u64) -> bool {
        let machine = self.random_machine();
        let lost = self.damage.stays_down(machine) || self.damage.was_ever_wiped(machine);
        if lost || !self.is_up(machine) {
            return false;
        }
        let disk = self.nodes[&machine].disk.clone();
        // 1 takes a backup. 0 restores one if it exists. In all other cases, syncs are ignored.
        let draw = self.random.below(3);
        if draw == 1 {
            self.trace(&format!("an operator copies the directory of {machine}"));
            let records = self.checks.durability.backup(machine);
            self.backups.entry(machine).or_insert_with(|| (disk.backup(), records));
            return true;
        }
        if !self.damage.try_allow_silent_loss(machine) {
            return false;
        }
        let backup = if draw == 0 { self.backups.remove(&machine) } else { None };
        match backup {
            Some((backup, records)) => {
                self.trace(&format!("{machine} is given an old copy of its directory"));
                self.kill(machine);
                disk.swap(&backup);
                self.checks.durability.restore_backup(machine, records);
                self.schedule(duration_micros, Action::Restart(machine));
            }
            None => {
                self.trace(&format!("the disk of {machine} ignores syncs until a power cut"));
                disk.ignore_syncs();
                let micros = self.random.between(IGNORED_SYNCS_MICROS.0, IGNORED_SYNCS_MICROS.1);
                self.schedule(micros, Action::PowerCut { machine, duration_micros });
            }
        }
        true
    }

    /// Cuts the power of a machine whose disk has been ignoring syncs, and schedules its restart.
    pub fn cut_power(&mut self, machine: Machine, duration_micros: u64) {
        if !self.nodes.contains_key(&machine) {
            return;
        }
        self.kill(machine);
        self.trace(&format!("power cut at {machine}"));
        self.nodes[&machine].disk.cut_power();
        self.schedule(duration_micros, Action::Restart(machine));
    }

    /// Swaps the data directories of two machines temporarily. Both must refuse to start, and must
    /// not modify the directories. Returns false if the random machines were unsuitable.
    pub fn swap_directories(&mut self, duration_micros: u64) -> bool {
        let (first, second) = (self.random_machine(), self.random_machine());
        let is_undamaged = |machine: Machine| !self.damage.is_damaged(machine);
        let is_same_node = self.nodes[&first].id == self.nodes[&second].id;
        if is_same_node || !is_undamaged(first) || !is_undamaged(second) {
            return false;
        }
        self.crash(first);
        self.crash(second);
        self.trace(&format!("{first} and {second} are given each other's directories"));
        self.nodes[&first].disk.swap(&self.nodes[&second].disk);
        for machine in [first, second] {
            let started = self.nodes.get_mut(&machine).unwrap().start(&mut self.random);
            match started {
                Err(StartError::Log(LogError::Foreign { .. })) => {}
                // A scheduled power cut interrupted the start.
                Err(StartError::Log(LogError::Io { .. })) => {}
                Err(error) => violated("durability", &format!("{machine} fails to start: {error}")),
                Ok(_) => violated("durability", &format!("{machine} accepts another node's log")),
            }
        }
        self.nodes[&first].disk.swap(&self.nodes[&second].disk);
        for machine in [first, second] {
            self.nodes[&machine].disk.process_exited();
            self.schedule(duration_micros, Action::Restart(machine));
        }
        true
    }

    /// Corrupts all snapshots of a running machine, and returns the slot of the newest.
    pub fn damage_snapshots(&mut self, machine: Machine) -> Option<Slot> {
        self.damage.record_damage(machine);
        let disk = &self.nodes[&machine].disk;
        let files = disk.durable_files(Path::new(SNAPSHOT_DIRECTORY));
        files
            .iter()
            .filter(|file| snapshot_slot(file).is_some())
            .for_each(|file| disk.flip_last_bit_of(file));
        files.iter().filter_map(|file| snapshot_slot(file)).max()
    }
}
