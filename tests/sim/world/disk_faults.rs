//! Drives each node's log writer and reader, and injects disk faults.
//!
//! Each step of the writer or reader is a separate simulation event, so a crash can occur between
//! any two steps. [`crate::world::atlas`] decides which machines may lose data permanently.

use crate::checks::{Machine, violated};
use crate::world::faults::Kind;
use crate::world::node::{LOG, StartError};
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
const NO_ROOM_RETRY_MICROS: u64 = 500_000;

/// A scheduled power cut occurs within this many disk operations.
const OPERATIONS_MAX: u64 = 30;

/// The downtime of a machine that restarts immediately.
const SOON_MICROS: u64 = 1_000;

/// Speeds up the clock of the background log scrub. Otherwise no simulation would last long enough
/// to run it. Simulations over TCP measure how soon faults are reported, and use the real speed.
const SCRUB_SPEED: u32 = 10;

/// The range of durations for which a disk ignores syncs.
const LIE_MICROS: (u64, u64) = (1_000, 400_000);

impl World {
    /// Schedules the node's pending log writes, log reads and snapshot work.
    pub fn write_soon(&mut self, machine: Machine) {
        self.stand_still(machine);
        self.read_soon(machine);
        self.snapshot_soon(machine);
        let node = &self.nodes[&machine];
        let Some(writer) = node.writer.as_ref().filter(|_| !node.writing && !node.paused) else {
            return;
        };
        if writer.is_wanted() || !writer.is_at_rest() {
            let micros = self.random.between(STEP_MICROS.0, STEP_MICROS.1);
            self.write_after(machine, micros);
        }
    }

    /// Pauses the whole process if its event loop has made a blocking read from a hung disk.
    fn stand_still(&mut self, machine: Machine) {
        let hangs = self.hangs_for(machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        let waited = node.waited.swap(false, Ordering::Relaxed);
        if waited && hangs > 0 && !std::mem::replace(&mut node.paused, true) {
            self.note(&format!("{machine} waits for its disk"));
            self.after(hangs, Action::Resume(machine));
        }
    }

    /// Returns the microseconds until the machine's disk stops hanging.
    fn hangs_for(&self, machine: Machine) -> u64 {
        self.stalls.get(&machine).map_or(0, |until| until.saturating_sub(self.micros()))
    }

    fn read_soon(&mut self, machine: Machine) {
        let node = &self.nodes[&machine];
        let waits = !node.reading && !node.paused;
        if waits && node.reader.as_ref().is_some_and(|reader| reader.is_wanted()) {
            let micros = self.random.between(STEP_MICROS.0, STEP_MICROS.1);
            let micros = micros.max(self.hangs_for(machine));
            let node = self.nodes.get_mut(&machine).unwrap();
            node.reading = true;
            let life = node.life;
            self.after(micros, Action::Read { machine, life });
        }
    }

    /// The log's reader takes a step.
    pub fn read_step(&mut self, machine: Machine, life: u64) {
        let Some(node) = self.nodes.get_mut(&machine) else { return };
        let Some(reader) = node.reader.as_mut().filter(|_| node.life == life) else { return };
        node.reading = false;
        if node.paused {
            return;
        }
        if let Some(read) = reader.step() {
            self.log_event(machine, LogEvent::ReadBack(read));
        }
        self.read_soon(machine);
    }

    /// Runs the background disk work on each clock tick: scrubbing, segment deletion, and the
    /// delayed write of non-urgent records.
    pub fn write_lazily(&mut self, machine: Machine) {
        let now = self.now();
        if let Some(reader) = &mut self.nodes.get_mut(&machine).unwrap().reader {
            reader.scrub(if self.shape.has_tcp { now } else { now * SCRUB_SPEED });
        }
        self.wake_snapshots(machine);
        self.remove_segments(machine);
        let node = &self.nodes[&machine];
        let since = self.micros() - node.wrote_at;
        if node.writer.is_some() && !node.writing && since >= LAZY_SYNC.as_micros() as u64 {
            self.write_after(machine, STEP_MICROS.0);
        }
    }

    fn write_after(&mut self, machine: Machine, micros: u64) {
        let node = self.nodes.get_mut(&machine).unwrap();
        node.writing = true;
        let life = node.life;
        self.after(micros, Action::Write { machine, life });
    }

    /// The log's writer takes a step.
    pub fn write_step(&mut self, machine: Machine, life: u64) {
        let now = self.micros();
        let Some(node) = self.nodes.get_mut(&machine) else { return };
        let Some(writer) = node.writer.as_mut().filter(|_| node.life == life) else { return };
        node.writing = false;
        if node.paused {
            return;
        }
        let took = now - std::mem::replace(&mut node.wrote_at, now);
        let step = match writer.step() {
            Ok(step) => step,
            Err(failure) => {
                let (action, error) = (failure.action, failure.error);
                self.note(&format!("{machine} could not {action} its log: {error}; it ends"));
                return self.end_by_itself(machine);
            }
        };
        let mut events = Vec::new();
        let took = Duration::from_micros(took);
        writer.report(step, took, &mut |event| events.push(event));
        let is_time = matches!(step, Step::Durable(_)) && self.random.per_mille(500);
        // While space is short, keep trying to prepare a spare segment, even if nothing was
        // written.
        if is_time || !writer.has_room() {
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
            Step::NoRoom => Some(NO_ROOM_RETRY_MICROS),
            Step::Durable(_) | Step::SegmentFull | Step::Rotated => None,
        };
        if let Some(micros) = wait {
            self.write_after(machine, micros);
        }
        for event in events {
            self.log_event(machine, event);
        }
        self.write_soon(machine);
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

    fn log_event(&mut self, machine: Machine, event: LogEvent) {
        match event {
            LogEvent::Durable { position, took } => {
                if self.tape.wants_steps() {
                    self.note(&format!("{machine} durable up to {}", position.0));
                }
                self.checks.durable(machine, position);
                self.event(machine, Event::Persisted(position, took));
            }
            LogEvent::Full => self.event(machine, Event::DiskFull(true)),
            LogEvent::Room => self.event(machine, Event::DiskFull(false)),
            LogEvent::ReadBack(read) => self.event(machine, Event::ReadBack(read)),
        }
    }

    pub fn sync_micros(&mut self, machine: Machine) -> u64 {
        let steady = self.shape.slow_disks.get(&self.nodes[&machine].id.0).copied();
        let drawn = self.random.between(50, self.shape.sync_max_micros);
        drawn.max(steady.unwrap_or(0)).max(self.hangs_for(machine))
    }

    /// Makes a process exit after a disk error, and schedules its restart.
    pub fn end_by_itself(&mut self, machine: Machine) {
        self.kill(machine);
        self.nodes[&machine].disk.kill();
        let micros = self.random.between(20_000, 400_000);
        self.after(micros, Action::Restart(machine));
    }

    /// Injects a transient disk fault, which loses no durable data.
    pub fn disk_fault(&mut self, kind: Kind, length: u64) {
        let machine = self.any_machine();
        let disk = self.nodes[&machine].disk.clone();
        match kind {
            Kind::PowerCut => {
                let operations = self.random.between(1, OPERATIONS_MAX);
                self.note(&format!("the power of {machine} will go at operation {operations}"));
                disk.cut_after(operations);
            }
            Kind::SyncFails => {
                self.note(&format!("the next sync of {machine} fails"));
                disk.fail_next_sync();
            }
            Kind::DiskFull => {
                self.note(&format!("the disk of {machine} is full"));
                disk.set_full(true);
                self.checks.copies.was_disk_full = true;
                self.after(length, Action::Room(machine));
            }
            _ => {
                self.note(&format!("the disk of {machine} hangs"));
                self.stalls.insert(machine, self.micros() + length);
            }
        }
    }

    pub fn make_room(&mut self, machine: Machine) {
        if let Some(node) = self.nodes.get(&machine) {
            node.disk.set_full(false);
        }
    }

    pub fn heal_disks(&mut self) {
        self.stalls.clear();
        for node in self.nodes.values() {
            node.disk.heal();
        }
    }

    /// Flips a bit, misdirects a write or wipes a data directory, and schedules a restart. The node
    /// must then either detect the damage or recover all durable records. Returns whether a fault
    /// was injected.
    pub fn damage(&mut self, length: u64) -> bool {
        let machine = self.any_machine();
        if self.atlas.is_lost(machine) || self.atlas.has_lost_its_log(machine) {
            return false;
        }
        if !self.atlas.may_damage(machine) {
            return false;
        }
        let disk = self.nodes[&machine].disk.clone();
        let what = match self.random.below(3) {
            0 => disk.flip_bit(),
            1 => disk.misdirect(),
            _ if self.random.per_mille(500) => {
                let behind = self.any_machine();
                self.atlas.damage(machine);
                self.isolate(behind, length);
                self.after(length, Action::Wipe { machine, behind, length });
                return true;
            }
            _ => {
                let returns = self.random.per_mille(700);
                self.wipe(machine, length, returns);
                return true;
            }
        };
        let Some(what) = what else { return false };
        self.atlas.damage(machine);
        self.note(&format!("the disk of {machine}: {what}"));
        if self.random.per_mille(500) {
            self.crash_for(machine, length);
        } else {
            // Delay the crash, so that the running process may read the damaged data.
            self.after(length, Action::Crash { machine, length });
        }
        true
    }

    /// Empties the machine's data directory, and restarts the machine after `length` microseconds.
    /// If `is_founded` is set, the directory is reinitialized first.
    pub fn wipe(&mut self, machine: Machine, length: u64, is_founded: bool) {
        self.kill(machine);
        self.nodes[&machine].disk.wipe();
        self.atlas.damage(machine);
        self.atlas.wipe(machine);
        self.note(&format!("the directory of {machine} is emptied"));
        if is_founded {
            self.found_anew(machine);
        }
        self.after(length, Action::Restart(machine));
    }

    /// Deletes the log directory of a running process. If the process exits, it stays down.
    pub fn delete_log(&mut self, machine: Machine) {
        self.nodes[&machine].disk.delete_directory(Path::new(LOG));
        self.atlas.damage(machine);
        self.atlas.refuse(machine);
    }

    /// Wipes a machine at the worst moment: the nodes that have the same entries may crash, just as
    /// the lagging node `behind` reconnects.
    pub fn wipe_among_laggards(&mut self, machine: Machine, behind: Machine, length: u64) {
        if !self.faulty || self.atlas.is_lost(machine) || self.atlas.has_lost_its_log(machine) {
            return;
        }
        let returns = self.random.per_mille(700);
        self.wipe(machine, SOON_MICROS, returns);
        let others = self.nodes.keys().filter(|at| **at != machine && **at != behind);
        for other in others.copied().collect::<Vec<_>>() {
            if self.random.per_mille(600) {
                self.crash_for(other, length);
            }
        }
    }

    /// Reinitializes a wiped machine with the cluster's genesis record and a new voter identity.
    /// Its promises and votes must not count, because the configuration still lists the old
    /// identity.
    fn found_anew(&mut self, machine: Machine) {
        let node = self.nodes.get_mut(&machine).unwrap();
        let drawn = self.random.next() | 1 << 63;
        let generation = node.generation.map(|_| VoterGeneration(drawn));
        let record = Record::Genesis { genesis: self.genesis.clone().unwrap(), generation };
        node.disk.heal();
        node.found(record.clone());
        self.note(&format!("{machine} is given the genesis again, as another voter"));
        self.atlas.found_anew(machine);
        self.checks.founded_anew(machine, record);
    }

    /// Injects silent data loss: either the disk ignores syncs until a power cut, or an old backup
    /// is restored. Some calls only take the backup.
    pub fn make_forget(&mut self, length: u64) -> bool {
        let machine = self.any_machine();
        let lost = self.atlas.is_lost(machine) || self.atlas.has_lost_its_log(machine);
        if lost || !self.is_up(machine) {
            return false;
        }
        let disk = self.nodes[&machine].disk.clone();
        let draw = self.random.below(3);
        if draw == 1 {
            self.note(&format!("somebody copies the directory of {machine}"));
            let records = self.checks.durability.copy(machine);
            self.backups.entry(machine).or_insert_with(|| (disk.backup(), records));
            return true;
        }
        if !self.atlas.forget(machine) {
            return false;
        }
        let backup = if draw == 0 { self.backups.remove(&machine) } else { None };
        match backup {
            Some((backup, records)) => {
                self.note(&format!("{machine} is given an old copy of its directory"));
                self.kill(machine);
                disk.swap(&backup);
                self.checks.durability.put_back(machine, records);
                self.after(length, Action::Restart(machine));
            }
            None => {
                self.note(&format!("the disk of {machine} lies until its power goes"));
                disk.lie();
                let micros = self.random.between(LIE_MICROS.0, LIE_MICROS.1);
                self.after(micros, Action::Dark { machine, length });
            }
        }
        true
    }

    /// Cuts the power of a machine whose disk has been ignoring syncs.
    pub fn go_dark(&mut self, machine: Machine, length: u64) {
        if !self.nodes.contains_key(&machine) {
            return;
        }
        self.kill(machine);
        self.note(&format!("power cut at {machine}"));
        self.nodes[&machine].disk.cut();
        self.after(length, Action::Restart(machine));
    }

    /// Swaps the data directories of two machines temporarily. Both must refuse to start, and must
    /// not modify the directories.
    pub fn swap(&mut self, length: u64) -> bool {
        let (one, other) = (self.any_machine(), self.any_machine());
        let is_apt = |machine: Machine| !self.atlas.is_damaged(machine);
        let same = self.nodes[&one].id == self.nodes[&other].id;
        if same || !is_apt(one) || !is_apt(other) {
            return false;
        }
        self.crash(one);
        self.crash(other);
        self.note(&format!("{one} and {other} are given each other's directories"));
        self.nodes[&one].disk.swap(&self.nodes[&other].disk);
        for machine in [one, other] {
            let started = self.nodes.get_mut(&machine).unwrap().start(&mut self.random);
            match started {
                Err(StartError::Log(LogError::Foreign { .. })) => {}
                // A scheduled power cut interrupted the start.
                Err(StartError::Log(LogError::Io { .. })) => {}
                Err(error) => violated("durability", &format!("{machine} says: {error}")),
                Ok(_) => violated("durability", &format!("{machine} runs over another's log")),
            }
        }
        self.nodes[&one].disk.swap(&self.nodes[&other].disk);
        for machine in [one, other] {
            self.nodes[&machine].disk.kill();
            self.after(length, Action::Restart(machine));
        }
        true
    }
}
