//! Checks that logs are truncated neither too early, before a snapshot is durable, nor so late that
//! they grow too large.

use crate::checks::snapshots::SLOT_BYTES;
use crate::checks::{Machine, violated};
use crate::world::World;
use crate::world::node::snapshots::snapshot_slot;
use crate::world::node::{LOG_DIRECTORY, SNAPSHOT_DIRECTORY};
use bytes::Bytes;
use paxos_ssh_core::paxos::record::Record;
use std::path::Path;
use std::time::Duration;

/// The limit on a log's size, as a percentage of its expected size: that of the store, plus four
/// segments, plus the entries between two snapshots, and those of any snapshots that the node has
/// skipped for a peer. The limit is generous, at twice the maximum seen in a thousand simulations.
const LOG_PERCENT_MAX: u64 = 1_000;

/// The deadline for writing a small snapshot and truncating the log is this time plus
/// `SNAPSHOT_SYNCS` syncs.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(3);
const SNAPSHOT_SYNCS: u32 = 20;

impl World {
    /// Checks that a snapshot is durable before the log drops the entries that it covers. A log
    /// drops entries when it records a truncation point, or the installation of a peer's snapshot.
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
        // On a faulty disk, the snapshot may be missing through no fault of the node.
        if disk.is_ignoring_syncs() || self.damage.is_damaged(machine) {
            return;
        }
        let durable = disk.durable_files(Path::new(SNAPSHOT_DIRECTORY));
        if !durable.iter().filter_map(|file| snapshot_slot(file)).any(|slot| slot >= last_dropped) {
            let message = format!("{machine} truncates to {last_dropped} with only {durable:?}");
            violated("snapshots", &message);
        }
    }

    /// Returns the size of each learner's log, as a percentage of its expected size.
    fn log_percents(&self) -> impl Iterator<Item = u64> {
        // A membership change adds a burst of no-ops, which may all fall between two snapshots.
        let (_, newest) = self.checks.members.newest();
        let has_changed = newest.number.0 > 1;
        let burst = if has_changed { u64::from(self.params.window) * SLOT_BYTES } else { 0 };
        let interval = self.params.snapshot_after.max(burst);
        self.nodes.iter().filter_map(move |(machine, node)| {
            let store = node.store()?;
            let files = node.disk.durable_files(Path::new(SNAPSHOT_DIRECTORY));
            let snapshot = files.iter().filter_map(|file| snapshot_slot(file)).max();
            let skipped = snapshot.map_or(0, |it| self.checks.snapshots.skipped_by(*machine, it));
            let allowance = 4 * self.params.segment_bytes + (1 + skipped) * interval;
            let log = node.disk.used_bytes(Path::new(LOG_DIRECTORY));
            Some(log * 100 / (store.bytes() + allowance))
        })
    }

    /// Checks and records the sizes of the logs. It waits for any snapshot in progress, because a
    /// recent membership change may have added many no-ops.
    pub fn check_log_sizes(&mut self) {
        let machines = self.machines();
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
            violated("snapshots", &format!("the logs are too large: {percents:?} % of their data"));
        }
        self.stats.log_percent.extend(percents);
    }
}
