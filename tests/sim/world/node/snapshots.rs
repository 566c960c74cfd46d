//! Runs each node's snapshot worker, the thread that writes, loads and sends snapshots. Each of its
//! steps is a separate simulation event, so a crash can occur between any two steps.

use crate::checks::{Machine, violated};
use crate::scenarios::storage::damaged_memory::{CORRUPTED_VALUE, is_damaged};
use crate::world::node::{ProcessId, SNAPSHOT_DIRECTORY};
use crate::world::{Action, World};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_server::disk::snapshots::SnapshotEvent;
use paxos_ssh_server::disk::snapshots::reader::lacks_rows;
use paxos_ssh_server::disk::snapshots::worker::SnapshotWorker;
use paxos_ssh_server::node::state::events::Event;
use paxos_ssh_server::node::state::world::TICK;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The rate at which a node sends snapshot chunks, regardless of their size.
const CHUNKS_PER_SECOND: u64 = 32;

/// The interval at which an idle worker wakes up, as in production.
const WAKE_INTERVAL_MICROS: u64 = 10_000_000;

/// The name under which the statistics count a node that sets its log and store aside.
pub const SET_ASIDE: &str = "data set aside";

/// Parses a snapshot's last slot from its file name.
pub fn snapshot_slot(file: &Path) -> Option<Slot> {
    let is_snapshot = file.extension().is_some_and(|extension| extension == "snapshot");
    let number = file.file_stem().filter(|_| is_snapshot)?.to_str()?.parse();
    number.ok().map(Slot)
}

pub fn snapshot_path(slot: Slot) -> PathBuf {
    Path::new(SNAPSHOT_DIRECTORY).join(format!("{:020}.snapshot", slot.0))
}

impl World {
    /// Returns the contents of the store that a machine has durably set aside, if any.
    pub fn set_aside_store(&self, machine: Machine) -> Option<Vec<u8>> {
        let disk = &self.nodes[&machine].disk;
        let files = disk.durable_files(Path::new(SNAPSHOT_DIRECTORY));
        disk.contents(files.iter().find(|file| file.extension() == Some("backup".as_ref()))?)
    }

    /// Schedules the worker's next step, if it has work to do.
    pub fn schedule_snapshot_work(&mut self, machine: Machine) {
        let node = &self.nodes[&machine];
        let is_wanted = node.snapshots.as_ref().is_some_and(SnapshotWorker::is_wanted);
        if is_wanted {
            self.schedule_snapshot_step(machine);
        }
    }

    /// Wakes the worker once per `WAKE_INTERVAL_MICROS`. Called on every clock tick.
    pub fn wake_snapshot_worker(&mut self, machine: Machine) {
        if self.now_micros() % WAKE_INTERVAL_MICROS < TICK.as_micros() as u64 {
            self.schedule_snapshot_step(machine);
        }
    }

    /// Advances the worker's clock to its next wake-up, and schedules a step.
    pub fn fast_forward_snapshot_worker(&mut self, machine: Machine) {
        self.nodes.get_mut(&machine).unwrap().snapshot_clock_offset +=
            Duration::from_micros(WAKE_INTERVAL_MICROS);
        self.schedule_snapshot_step(machine);
    }

    fn schedule_snapshot_step(&mut self, machine: Machine) {
        let node = &self.nodes[&machine];
        if node.is_snapshot_scheduled || node.paused {
            return;
        }
        let micros = self.sync_micros(machine);
        let node = self.nodes.get_mut(&machine).unwrap();
        node.is_snapshot_scheduled = true;
        let process_id = node.process_id;
        self.schedule(micros, Action::SnapshotWorkerStep(machine, process_id));
    }

    /// Runs one step of the snapshot worker.
    pub fn step_snapshot_worker(&mut self, machine: Machine, process_id: ProcessId) {
        let now = self.now();
        let Some(node) = self.nodes.get_mut(&machine) else { return };
        let Some(worker) = node.snapshots.as_mut().filter(|_| node.process_id == process_id) else {
            return;
        };
        node.is_snapshot_scheduled = false;
        if node.paused {
            return;
        }
        if let Some(event) = worker.step(now + node.snapshot_clock_offset) {
            if let SnapshotEvent::Taken { slot, .. } = event {
                self.check_taken_snapshot(machine, slot);
            }
            if let SnapshotEvent::SetAside(_) = event {
                *self.stats.faults.entry(SET_ASIDE).or_default() += 1;
                if self.is_intact() && !self.params.has_few_checksums() {
                    violated("histories", &format!("{machine} has lost the means to compare"));
                }
            }
            if let SnapshotEvent::Loaded(loaded) = &event
                && let Some(store) = &loaded.store
            {
                self.checks.copies.record_snapshot(machine, store.applied());
                // The node may have discarded its store as corrupt to load this snapshot. Check
                // that the store really was corrupt.
                self.check_discarded();
                // A value that was corrupted in memory spreads with the snapshot.
                self.memory.corrupted.extend(is_damaged(&store.view()).then_some(machine));
            }
            if matches!(event, SnapshotEvent::Piece(..)) {
                self.checks.snapshots.record_sender(machine);
            }
            // Once the faults are healed, each chunk that is sent extends the deadline for the
            // cluster's recovery. Only a limited number count, so that endless transfers still
            // fail.
            if let SnapshotEvent::Piece(to, chunk) = &event
                && !self.faults_enabled
            {
                let chunks = self.chunks_sent.entry(*to).or_default();
                let chunks_per_snapshot =
                    chunk.file_bytes.div_ceil(self.params.snapshot_chunk_bytes as u64);
                if !chunk.bytes.is_empty()
                    && *chunks < chunks_per_snapshot * self.counted_snapshots_max
                {
                    *chunks += 1;
                }
            }
            self.trace_snapshot_event(machine, &event);
            self.deliver_event(machine, Event::Snapshot(event));
        }
        self.schedule_snapshot_work(machine);
    }

    /// Returns how long one sender would need for all snapshot chunks sent since healing. Senders
    /// limit their rate by their own clocks, so this assumes the slowest clock.
    pub fn time_for_transfers(&self) -> Duration {
        let millis = self.chunks_sent.values().sum::<u64>() * 1_000 / CHUNKS_PER_SECOND;
        Duration::from_millis(
            millis * 1_000 / self.clock_rates.values().copied().min().unwrap_or(1_000),
        )
    }

    fn trace_snapshot_event(&self, machine: Machine, event: &SnapshotEvent) {
        let message = match event {
            SnapshotEvent::Loaded(loaded) => format!("loaded {}", loaded.head.point.slot),
            SnapshotEvent::Piece(to, chunk) => {
                let (slot, from, bytes) = (chunk.slot, chunk.offset, chunk.bytes.len());
                format!("reads {bytes} bytes at offset {from} of {slot} for {to}")
            }
            other => format!("{other:?}"),
        };
        self.trace(&format!("{machine} snapshot: {message}"));
    }

    /// Reports a new snapshot to the checks. They compare it with the other nodes' snapshots of
    /// that slot, unless this node's data was damaged.
    fn check_taken_snapshot(&mut self, machine: Machine, slot: Slot) {
        self.stats.snapshots += 1;
        let node = &self.nodes[&machine];
        let has_store = node.store().is_some();
        // Skip a snapshot that is already deleted, or that holds only metadata.
        let Some(file) = node.disk.contents(&snapshot_path(slot)).filter(|file| !lacks_rows(file))
        else {
            return;
        };
        self.checks.copies.record_snapshot(machine, slot);
        let is_corrupted = self.memory.corrupted.contains(&machine)
            && file.windows(CORRUPTED_VALUE.len()).any(|bytes| bytes == CORRUPTED_VALUE);
        if has_store && !self.checks.are_off && !self.damage.is_damaged(machine) && !is_corrupted {
            self.checks.snapshots.check_file(machine, slot, &file);
        }
    }

    /// Reports a starting process's snapshot to the checks. The process may have crashed after
    /// writing the snapshot but before reporting it.
    pub fn report_loaded_snapshot(&mut self, machine: Machine) {
        let has_store = self.nodes[&machine].store().is_some();
        let status = self.status_at(machine).filter(|_| has_store);
        if let Some(slot) = status.and_then(|status| status.snapshots.slot) {
            self.checks.copies.record_snapshot(machine, slot);
        }
    }
}
