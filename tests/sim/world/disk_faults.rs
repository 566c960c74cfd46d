//! Drives each node's log writer and reader, and injects disk faults.
//!
//! Each step of the writer or reader is a separate simulation event, so a crash can occur between
//! any two steps. [`crate::world::damage`] decides which machines may lose data permanently.

use crate::checks::{Machine, violated};
use crate::world::faults::FaultKind;
use crate::world::node::{LOG_DIRECTORY, StartError};
use crate::world::{Action, World};
use paxos_ssh::disk::log::writer::Step;
use paxos_ssh::disk::{LAZY_SYNC, LogError, LogEvent};
use paxos_ssh::internal::node::Event;
use paxos_ssh::paxos::ballot::VoterGeneration;
use paxos_ssh::paxos::record::Record;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The range of delays before a step, which models a thread wake-up or a system call.
const STEP_MICROS: (u64, u64) = (10, 60);

/// The retry interval on a full disk, as in the production writer thread.
const DISK_FULL_RETRY_MICROS: u64 = 500_000;

/// A scheduled power cut occurs within this many disk operations.
const POWER_CUT_OPERATIONS_MAX: u64 = 30;

/// The downtime of a machine that restarts immediately.
const IMMEDIATE_RESTART_MICROS: u64 = 1_000;

/// Speeds up the clock of the background log scrub. Otherwise no simulation would last long enough
/// to run it. Simulations over TCP measure how soon faults are reported, and use the real speed.
const SCRUB_SPEED: u32 = 10;

/// The range of durations for which a disk ignores syncs.
const IGNORED_SYNCS_MICROS: (u64, u64) = (1_000, 400_000);

impl World {
    /// Schedules the node's pending log writes, log reads and snapshot work.
    pub fn schedule_disk_work(&mut self, machine: Machine) {
        self.pause_if_blocked_on_disk(machine);
        self.schedule_reader_step(machine);
        self.schedule_snapshot_work(machine);
        let node = &self.nodes[&machine];
        let Some(writer) =
            node.writer.as_ref().filter(|_| !node.is_writer_scheduled && !node.paused)
        else {
            return;
        };
        if writer.is_wanted() || !writer.is_at_rest() {
            let micros = self.random.between(STEP_MICROS.0, STEP_MICROS.1);
            self.schedule_writer_step(machine, micros);
        }
    }

    /// Pauses the whole process if its event loop has made a blocking read from a hung disk.
    fn pause_if_blocked_on_disk(&mut self, machine: Machine) {
        let remaining_micros = self.remaining_hang_micros(machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let made_blocking_read = node.made_blocking_read.swap(false, Ordering::Relaxed);
        if made_blocking_read && remaining_micros > 0 && !std::mem::replace(&mut node.paused, true)
        {
            self.trace(&format!("{machine} waits for its disk"));
            self.schedule(remaining_micros, Action::Resume(machine));
        }
    }

    /// Returns the microseconds until the machine's disk stops hanging.
    fn remaining_hang_micros(&self, machine: Machine) -> u64 {
        self.disk_hangs_until
            .get(&machine)
            .map_or(0, |until| until.saturating_sub(self.now_micros()))
    }

    fn schedule_reader_step(&mut self, machine: Machine) {
        let node = &self.nodes[&machine];
        let is_idle = !node.is_reader_scheduled && !node.paused;
        if is_idle && node.reader.as_ref().is_some_and(|reader| reader.is_wanted()) {
            let micros = self.random.between(STEP_MICROS.0, STEP_MICROS.1);
            let micros = micros.max(self.remaining_hang_micros(machine));
            let node = self.nodes.get_mut(&machine).unwrap();
            node.is_reader_scheduled = true;
            let process_id = node.process_id;
            self.schedule(micros, Action::LogReaderStep { machine, process_id });
        }
    }

    /// The log's reader takes a step.
    pub fn step_log_reader(&mut self, machine: Machine, process_id: u64) {
        let Some(node) = self.nodes.get_mut(&machine) else { return };
        let Some(reader) = node.reader.as_mut().filter(|_| node.process_id == process_id) else {
            return;
        };
        node.is_reader_scheduled = false;
        if node.paused {
            return;
        }
        if let Some(read) = reader.step() {
            self.deliver_log_event(machine, LogEvent::ReadBack(read));
        }
        self.schedule_reader_step(machine);
    }

    /// Runs the background disk work on each clock tick: scrubbing, segment deletion, and the
    /// delayed write of non-urgent records.
    pub fn run_periodic_disk_work(&mut self, machine: Machine) {
        let now = self.now();
        if let Some(reader) = &mut self.nodes.get_mut(&machine).unwrap().reader {
            reader.scrub(if self.params.uses_tcp { now } else { now * SCRUB_SPEED });
        }
        self.wake_snapshot_worker(machine);
        self.remove_segments(machine);
        let node = &self.nodes[&machine];
        let since = self.now_micros() - node.last_write_micros;
        if node.writer.is_some()
            && !node.is_writer_scheduled
            && since >= LAZY_SYNC.as_micros() as u64
        {
            self.schedule_writer_step(machine, STEP_MICROS.0);
        }
    }

    fn schedule_writer_step(&mut self, machine: Machine, micros: u64) {
        let node = self.nodes.get_mut(&machine).unwrap();
        node.is_writer_scheduled = true;
        let process_id = node.process_id;
        self.schedule(micros, Action::LogWriterStep { machine, process_id });
    }

    /// The log's writer takes a step.
    pub fn step_log_writer(&mut self, machine: Machine, process_id: u64) {
        let now = self.now_micros();
        let Some(node) = self.nodes.get_mut(&machine) else { return };
        let Some(writer) = node.writer.as_mut().filter(|_| node.process_id == process_id) else {
            return;
        };
        node.is_writer_scheduled = false;
        if node.paused {
            return;
        }
        let took = now - std::mem::replace(&mut node.last_write_micros, now);
        let step = match writer.step() {
            Ok(step) => step,
            Err(failure) => {
                let (action, error) = (failure.action, failure.error);
                self.trace(&format!("{machine} could not {action} its log: {error}; it ends"));
                return self.exit_after_disk_error(machine);
            }
        };
        let mut events = Vec::new();
        let took = Duration::from_micros(took);
        writer.report(step, took, &mut |event| events.push(event));
        let prepares_spare = matches!(step, Step::Durable(_)) && self.random.per_mille(500);
        // While space is short, keep trying to prepare a spare segment, even if nothing was
        // written.
        if prepares_spare || !writer.has_room() {
            // Ignore errors. The next step either hits the same error or finds free space.
            if let Some(Ok(spare)) = writer.preparation().map(|make| make()) {
                writer.provide(spare);
            }
        }
        node.removals.extend(writer.removal());
        self.remove_segments(machine);
        let wait = match step {
            Step::Idle => None,
            Step::Written => Some(self.sync_micros(machine)),
            Step::NoRoom => Some(DISK_FULL_RETRY_MICROS),
            Step::Durable(_) | Step::SegmentFull | Step::Rotated => None,
        };
        if let Some(micros) = wait {
            self.schedule_writer_step(machine, micros);
        }
        for event in events {
            self.deliver_log_event(machine, event);
        }
        self.schedule_disk_work(machine);
    }

    /// Deletes some of the obsolete segments. It stops at random, so that a crash can interrupt the
    /// deletion.
    pub fn remove_segments(&mut self, machine: Machine) {
        let removals = &mut self.nodes.get_mut(&machine).unwrap().removals;
        while let Some(removal) = removals.first_mut() {
            if !removal.step().unwrap_or(false) {
                removals.remove(0);
            } else if self.random.per_mille(100) {
                return;
            }
        }
    }

    fn deliver_log_event(&mut self, machine: Machine, event: LogEvent) {
        match event {
            LogEvent::Durable { position, took } => {
                if self.trace.wants_steps() {
                    self.trace(&format!("{machine} durable up to {}", position.0));
                }
                self.checks.durable(machine, position);
                self.deliver_event(machine, Event::Persisted(position, took));
            }
            LogEvent::Full => self.deliver_event(machine, Event::DiskFull(true)),
            LogEvent::Room => self.deliver_event(machine, Event::DiskFull(false)),
            LogEvent::ReadBack(read) => self.deliver_event(machine, Event::ReadBack(read)),
        }
    }

    pub fn sync_micros(&mut self, machine: Machine) -> u64 {
        let slow_disk_micros = self.params.slow_disks.get(&self.nodes[&machine].id.0).copied();
        let drawn = self.random.between(50, self.params.sync_max_micros);
        drawn.max(slow_disk_micros.unwrap_or(0)).max(self.remaining_hang_micros(machine))
    }

    /// Makes a process exit after a disk error, and schedules its restart.
    pub fn exit_after_disk_error(&mut self, machine: Machine) {
        self.kill(machine);
        self.nodes[&machine].disk.process_exited();
        let micros = self.random.between(20_000, 400_000);
        self.schedule(micros, Action::Restart(machine));
    }

    /// Injects a transient disk fault, which loses no durable data.
    pub fn inject_disk_fault(&mut self, kind: FaultKind, duration_micros: u64) {
        let machine = self.random_machine();
        let disk = self.nodes[&machine].disk.clone();
        match kind {
            FaultKind::PowerCut => {
                let operations = self.random.between(1, POWER_CUT_OPERATIONS_MAX);
                self.trace(&format!("the power of {machine} will go at operation {operations}"));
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

    /// Empties the machine's data directory, and restarts the machine after `duration_micros`
    /// microseconds. If `is_reinitialized` is set, the directory is reinitialized first.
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
        let drawn = self.random.next() | 1 << 63;
        let generation = node.generation.map(|_| VoterGeneration(drawn));
        let record = Record::Genesis { genesis: self.genesis.clone().unwrap(), generation };
        node.disk.heal();
        node.initialize(record.clone());
        self.trace(&format!("{machine} is given the genesis again, as another voter"));
        self.damage.record_reinitialization(machine);
        self.checks.reinitialized(machine, record);
    }

    /// Injects silent data loss: either the disk ignores syncs until a power cut, or an old backup
    /// is restored. Some calls only take the backup.
    pub fn inject_silent_loss(&mut self, duration_micros: u64) -> bool {
        let machine = self.random_machine();
        let lost = self.damage.stays_down(machine) || self.damage.was_ever_wiped(machine);
        if lost || !self.is_up(machine) {
            return false;
        }
        let disk = self.nodes[&machine].disk.clone();
        let draw = self.random.below(3);
        if draw == 1 {
            self.trace(&format!("somebody copies the directory of {machine}"));
            let records = self.checks.durability.copy(machine);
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
                self.checks.durability.put_back(machine, records);
                self.schedule(duration_micros, Action::Restart(machine));
            }
            None => {
                self.trace(&format!("the disk of {machine} lies until its power goes"));
                disk.ignore_syncs();
                let micros = self.random.between(IGNORED_SYNCS_MICROS.0, IGNORED_SYNCS_MICROS.1);
                self.schedule(micros, Action::PowerCut { machine, duration_micros });
            }
        }
        true
    }

    /// Cuts the power of a machine whose disk has been ignoring syncs.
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
    /// not modify the directories.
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
                Err(error) => violated("durability", &format!("{machine} says: {error}")),
                Ok(_) => violated("durability", &format!("{machine} runs over another's log")),
            }
        }
        self.nodes[&first].disk.swap(&self.nodes[&second].disk);
        for machine in [first, second] {
            self.nodes[&machine].disk.process_exited();
            self.schedule(duration_micros, Action::Restart(machine));
        }
        true
    }
}
