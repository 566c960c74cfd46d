//! Drives each node's snapshot worker, and checks that logs are truncated neither too early nor too
//! late.
//!
//! Each step of the worker is a separate simulation event, so a crash can occur between any two
//! steps.

use crate::checks::snapshots::SLOT_BYTES;
use crate::checks::{Machine, violated};
use crate::scenarios::storage::damaged_memory::{DAMAGED, is_damaged};
use crate::world::node::{LOG_DIRECTORY, SNAPSHOT_DIRECTORY};
use crate::world::{Action, World};
use bytes::Bytes;
use paxos_ssh::disk::snapshots::SnapshotEvent;
use paxos_ssh::disk::snapshots::reader::lacks_rows;
use paxos_ssh::disk::snapshots::worker::SnapshotWorker;
use paxos_ssh::internal::node::Event;
use paxos_ssh::internal::wire::PeerMessage;
use paxos_ssh::node::state::world::TICK;
use paxos_ssh::paxos::ballot::Slot;
use paxos_ssh::paxos::record::Record;
use paxos_ssh::wire::build::SNAPSHOTS_VERSION;
use paxos_ssh::wire::peer::snapshot_call::SnapshotMessage;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The rate at which a node sends snapshot chunks, regardless of their size.
const CHUNKS_PER_SECOND: u64 = 32;

/// During a `CutTransfers` fault, the probability that a chunk breaks its connection.
const BREAK_PER_MILLE: u64 = 300;

/// The range of durations for which such a connection stays broken.
const BREAK_MICROS: (u64, u64) = (1_000, 50_000);

/// The limit on a log's size, as a percentage of the sum of its store, four segments and one
/// snapshot interval. It is twice the maximum seen in a thousand simulations.
const LOG_PERCENT_MAX: u64 = 1_000;

/// The deadline for writing a small snapshot and truncating the log is this time plus
/// `SNAPSHOT_SYNCS` syncs.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(3);
const SNAPSHOT_SYNCS: u32 = 20;

/// The interval at which an idle worker wakes up, as in production.
const WAKE_INTERVAL_MICROS: u64 = 10_000_000;

/// Parses a snapshot's last slot from its file name.
fn slot_of(file: &Path) -> Option<Slot> {
    let is_snapshot = file.extension().is_some_and(|extension| extension == "snapshot");
    let number = file.file_stem().filter(|_| is_snapshot)?.to_str()?.parse();
    number.ok().map(Slot)
}

fn path_of(slot: Slot) -> PathBuf {
    Path::new(SNAPSHOT_DIRECTORY).join(format!("{:020}.snapshot", slot.0))
}

impl World {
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
    pub(super) fn fast_forward_snapshot_worker(&mut self, machine: Machine) {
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
        self.schedule(micros, Action::SnapshotWorkerStep { machine, process_id });
    }

    /// Runs one step of the snapshot worker.
    pub fn step_snapshot_worker(&mut self, machine: Machine, process_id: u64) {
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
            if let SnapshotEvent::Loaded(loaded) = &event
                && let Some(store) = &loaded.store
            {
                self.checks.copies.snapshot(machine, store.applied());
                // Check that the node did not discard a correct store to load this snapshot.
                self.check_discarded();
                self.memory.tainted.extend(is_damaged(&store.view()).then_some(machine));
            }
            if let SnapshotEvent::Piece(to, chunk) = &event
                && !self.faults_enabled
            {
                let chunks = self.chunks_sent.entry(*to).or_default();
                let chunks_per_snapshot =
                    chunk.file_bytes.div_ceil(self.params.snapshot_chunk_bytes as u64);
                *chunks += u64::from(
                    !chunk.bytes.is_empty()
                        && *chunks < chunks_per_snapshot * self.counted_snapshots_max,
                );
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
        let what = match event {
            SnapshotEvent::Loaded(loaded) => format!("loaded {}", loaded.head.point.slot),
            SnapshotEvent::Piece(to, chunk) => {
                let (slot, from, bytes) = (chunk.slot, chunk.offset, chunk.bytes.len());
                format!("reads {bytes} bytes from {from} on of {slot} for {to}")
            }
            other => format!("{other:?}"),
        };
        self.trace(&format!("{machine} snapshot: {what}"));
    }

    fn check_taken_snapshot(&mut self, machine: Machine, slot: Slot) {
        self.stats.snapshots += 1;
        let node = &self.nodes[&machine];
        let has_store = node.driver.as_ref().is_some_and(|driver| driver.store().is_some());
        let Some(file) = node.disk.contents(&path_of(slot)).filter(|file| !lacks_rows(file)) else {
            return;
        };
        self.checks.copies.snapshot(machine, slot);
        let is_tainted = self.memory.tainted.contains(&machine)
            && file.windows(DAMAGED.len()).any(|bytes| bytes == DAMAGED);
        if has_store && !self.damage.is_damaged(machine) && !is_tainted {
            self.checks.snapshots.taken(machine, slot, &file);
        }
    }

    /// Reports a starting process's snapshot to the checks. The process may have crashed after
    /// writing the snapshot but before reporting it.
    pub fn report_loaded_snapshot(&mut self, machine: Machine) {
        let driver = self.nodes[&machine].driver.as_ref();
        let status =
            self.status_at(machine).filter(|_| driver.is_some_and(|d| d.store().is_some()));
        if let Some(slot) = status.and_then(|status| status.snapshots.slot) {
            self.checks.copies.snapshot(machine, slot);
        }
    }

    /// Checks that a snapshot is durable before the log records a truncation or an installation
    /// that depends on it.
    pub fn check_truncation(&mut self, machine: Machine, records: &[Record<Bytes>]) {
        let dropped_slots = records.iter().filter_map(|record| match record {
            Record::TruncationPoint(first) => Some(first.previous()),
            Record::Installed(point) => Some(point.slot),
            _ => None,
        });
        let Some(last_dropped) = dropped_slots.max() else { return };
        let installs = |record: &&Record<Bytes>| matches!(record, Record::Installed(_));
        self.stats.installed += records.iter().filter(installs).count() as u64;
        let disk = &self.nodes[&machine].disk;
        if disk.is_ignoring_syncs() || self.damage.is_damaged(machine) {
            return;
        }
        let durable = disk.durable_files(Path::new(SNAPSHOT_DIRECTORY));
        if !durable.iter().filter_map(|file| slot_of(file)).any(|slot| slot >= last_dropped) {
            let what =
                format!("{machine} drops entries up to {last_dropped}; durable is {durable:?}");
            violated("snapshots", &what);
        }
    }

    /// Corrupts all snapshots of a running machine, and returns the slot of the newest.
    pub fn damage_snapshots(&mut self, machine: Machine) -> Option<Slot> {
        self.damage.record_damage(machine);
        let disk = &self.nodes[&machine].disk;
        let files = disk.durable_files(Path::new(SNAPSHOT_DIRECTORY));
        files.iter().filter(|file| slot_of(file).is_some()).for_each(|f| disk.flip_last_bit_of(f));
        files.iter().filter_map(|file| slot_of(file)).max()
    }

    /// During a `CutTransfers` fault, randomly breaks the connection that carries a snapshot chunk.
    pub fn maybe_break_transfer(&mut self, link: (Machine, Machine), message: &PeerMessage) {
        let is_chunk = matches!(message, PeerMessage::Snapshot(SnapshotMessage::Piece { .. }));
        if is_chunk
            && self.now_micros() < self.break_transfers_until
            && self.random.per_mille(BREAK_PER_MILLE)
        {
            let duration_micros = self.random.between(BREAK_MICROS.0, BREAK_MICROS.1);
            self.schedule(0, Action::BreakConnection { link, duration_micros });
        }
    }

    /// Returns the size of each learner's log, in the unit of `LOG_PERCENT_MAX`. Skips cluster
    /// versions without snapshots.
    fn log_percents(&self) -> impl Iterator<Item = u64> {
        // A membership change adds a burst of no-ops, which may all fall between two snapshots.
        let has_changed = self.checks.members.newest().1.number.0 > 1;
        let burst = if has_changed { u64::from(self.params.window) * SLOT_BYTES } else { 0 };
        let allowance = 4 * self.params.segment_bytes + self.params.snapshot_after.max(burst);
        self.nodes.values().filter_map(move |node| {
            let store = node.driver.as_ref()?.store()?;
            let log = node.disk.used_bytes(Path::new(LOG_DIRECTORY));
            let percent = log * 100 / (store.bytes() + allowance);
            (store.cluster_version() >= SNAPSHOTS_VERSION).then_some(percent)
        })
    }

    /// Checks and records the sizes of the logs. It waits for any snapshot in progress, because a
    /// recent membership change may have added many no-ops.
    pub fn check_log_sizes(&mut self) {
        let machines: Vec<Machine> = self.nodes.keys().copied().collect();
        let are_logs_small = |world: &mut World| {
            // A real node deletes segments on a background thread, without waiting for the next
            // write.
            for machine in &machines {
                if world.is_up(*machine) {
                    world.remove_segments(*machine);
                }
            }
            world.log_percents().all(|percent| percent <= LOG_PERCENT_MAX)
        };
        let deadline = self.now() + SNAPSHOT_WITHIN + self.slowest_sync() * SNAPSHOT_SYNCS;
        let is_done = are_logs_small(self) || self.run(deadline, are_logs_small);
        let percents: Vec<u64> = self.log_percents().collect();
        if !is_done {
            violated("snapshots", &format!("the logs have {percents:?} % of their data"));
        }
        self.stats.log_percent.extend(percents);
    }
}
