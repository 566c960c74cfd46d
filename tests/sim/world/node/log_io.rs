//! Runs each node's log writer and log reader, which are separate threads in production. Each of
//! their steps is a separate simulation event, so a crash can occur between any two steps.

use crate::checks::Machine;
use crate::world::node::ProcessId;
use crate::world::{Action, World};
use paxos_ssh_server::disk::log::writer::Step;
use paxos_ssh_server::disk::{LAZY_SYNC, LogEvent};
use paxos_ssh_server::node::state::events::Event;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The range of delays before a step, which models a thread wake-up or a system call.
const STEP_MICROS: (u64, u64) = (10, 60);

/// The retry interval on a full disk, as in the production writer thread.
const DISK_FULL_RETRY_MICROS: u64 = 500_000;

/// Speeds up the clock of the log *scrub*, which rereads the log in the background to find damage.
/// Otherwise no simulation would last long enough to run it. Simulations over TCP measure how soon
/// faults are reported, and use the real speed.
const SCRUB_SPEED: u32 = 10;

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
        // The writer has new records to sync, or has taken records that are not yet durable.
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
        let until = self.disk_hangs_until.get(&machine);
        until.map_or(0, |until| until.saturating_sub(self.now_micros()))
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
            self.schedule(micros, Action::LogReaderStep(machine, process_id));
        }
    }

    /// Runs one step of the log's reader, which reads entries that peers have requested.
    pub fn step_log_reader(&mut self, machine: Machine, process_id: ProcessId) {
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
        let idle_micros = self.now_micros() - node.last_write_micros;
        if node.writer.is_some()
            && !node.is_writer_scheduled
            && idle_micros >= LAZY_SYNC.as_micros() as u64
        {
            self.schedule_writer_step(machine, STEP_MICROS.0);
        }
    }

    fn schedule_writer_step(&mut self, machine: Machine, micros: u64) {
        let node = self.nodes.get_mut(&machine).unwrap();
        node.is_writer_scheduled = true;
        let process_id = node.process_id;
        self.schedule(micros, Action::LogWriterStep(machine, process_id));
    }

    /// Runs one step of the log's writer, such as a write or a sync, and schedules the next step.
    pub fn step_log_writer(&mut self, machine: Machine, process_id: ProcessId) {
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
                self.trace(&format!("{machine} could not {action} its log: {error}; it exits"));
                return self.exit_after_disk_error(machine);
            }
        };
        let mut events = Vec::new();
        let took = Duration::from_micros(took);
        writer.report(step, took, &mut |event| events.push(event));
        // A *spare* is the next segment, which production creates ahead of time on another thread.
        // Prepare it only sometimes, so that the writer must also cope without one.
        let prepares_spare = matches!(step, Step::Durable(_)) && self.random.per_mille(500);
        // While space is short, keep trying to prepare a spare segment, even if nothing was
        // written.
        if prepares_spare || !writer.has_room() {
            // Ignore errors. The next step either hits the same error or finds free space.
            if let Some(Ok(spare)) = writer.preparation().map(|prepare| prepare()) {
                writer.provide(spare);
            }
        }
        node.removals.extend(writer.removal());
        self.remove_segments(machine);
        let wait = match step {
            Step::Idle => None,
            // The next step is the sync, so it is delayed by the sync time.
            Step::Written => Some(self.sync_micros(machine)),
            Step::NoRoom | Step::Blocked => Some(DISK_FULL_RETRY_MICROS),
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
            let has_more = removal.step().unwrap_or(false);
            if !has_more {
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
                self.checks.on_durable(machine, position);
                self.deliver_event(machine, Event::Persisted(position, took));
            }
            LogEvent::Full => self.deliver_event(machine, Event::DiskFull(true)),
            LogEvent::Room => self.deliver_event(machine, Event::DiskFull(false)),
            LogEvent::ReadBack(read) => self.deliver_event(machine, Event::ReadBack(read)),
        }
    }

    /// Draws the duration of the machine's next disk sync.
    pub fn sync_micros(&mut self, machine: Machine) -> u64 {
        let slow_disk_micros = self.params.slow_disks.get(&self.nodes[&machine].id.0).copied();
        let drawn = self.random.between(50, self.params.sync_max_micros);
        drawn.max(slow_disk_micros.unwrap_or(0)).max(self.remaining_hang_micros(machine))
    }
}
