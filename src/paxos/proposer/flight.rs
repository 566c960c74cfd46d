//! How much a leader has in flight.
//!
//! A renewal is chosen only after all slots before it. So the bytes in flight are bounded by what
//! the lines and disks of a quorum were measured to take in a short time, and urgent commands have
//! places of their own in the pipeline.
//!
//! The bound is several times what is under way during a round trip and a sync, and one more batch
//! leaves whenever less is in flight. So it leaves no line or disk idle.

use super::{BATCH_BYTES_MAX, BATCHES_IN_FLIGHT_MAX, Leading, Phase, Proposer};
use crate::paxos::ballot::Slot;
use crate::paxos::lanes::BULK_BYTES;
use crate::paxos::message::{Payload, Value};
use crate::paxos::timing::IdleWaits;

/// On long lines, a small batch may leave in each tick until so many are in flight: enough for a
/// round trip between continents. With few places, most writes would first wait for one.
const LONG_LINE_BATCHES_MAX: usize = 32;

/// All places of the pipeline, with those for urgent commands.
pub(super) const PLACES_MAX: usize = LONG_LINE_BATCHES_MAX + BATCHES_IN_FLIGHT_MAX;

/// The bound until a large batch has been measured.
pub(super) const FIRST_BYTES_MAX: usize = BATCH_BYTES_MAX;

/// What is in flight should take so many election timeouts: a second on a fast network.
const FLIGHT_ELECTIONS: u32 = 4;

/// On slow disks it may take so many times as long as a disk may before it counts as hung.
const FLIGHT_HANGS: u32 = 2;

/// For how many ticks a batch should be in flight at most.
pub(in crate::paxos) fn flight_ticks(IdleWaits { election, hung }: IdleWaits) -> u32 {
    election.saturating_mul(FLIGHT_ELECTIONS).max(hung.saturating_mul(FLIGHT_HANGS))
}

/// What may be proposed now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Capacity {
    Any,
    /// Only urgent commands.
    Urgent,
}

impl<V> Leading<V> {
    pub(super) fn bytes_in_flight(&self) -> usize {
        self.batches.iter().map(|batch| batch.bytes).sum()
    }

    /// The place for the next batch, if one is free.
    pub(super) fn free_place(&self, are_lines_long: bool, now: u64) -> Option<Capacity> {
        let taken = self.batches.iter().filter(|batch| batch.place == Capacity::Any).count();
        let has_room = self.bytes_in_flight() < self.flight_bytes_max || planted!(FlightUnbounded);
        let may_add = are_lines_long
            && self.bytes_in_flight() < BATCH_BYTES_MAX
            && self.batches.back().is_some_and(|last| last.proposed < now);
        let places = if may_add { LONG_LINE_BATCHES_MAX } else { BATCHES_IN_FLIGHT_MAX };
        if taken < places && has_room {
            return Some(Capacity::Any);
        }
        let is_free = self.batches.len() - taken < BATCHES_IN_FLIGHT_MAX;
        (is_free && !planted!(RenewalWaitsForPlace)).then_some(Capacity::Urgent)
    }
}

impl<V: Value> Proposer<V> {
    /// Ends the batches that are chosen, and bounds the next ones to a flight of so many ticks.
    pub(in crate::paxos) fn land(&mut self, chosen: Slot, flight_ticks: u32) {
        let Phase::Leading(leading) = &mut self.phase else { return };
        while let Some(batch) = leading.batches.pop_front_if(|batch| batch.last() <= chosen) {
            self.queue.chosen(batch.proposed);
            // The time of a small batch says nothing of a rate.
            if batch.bytes >= BULK_BYTES {
                let took = (self.queue.now() - batch.proposed).max(1);
                let bytes =
                    (batch.bytes_ahead + batch.bytes) as u64 * u64::from(flight_ticks) / took;
                leading.flight_bytes_max =
                    usize::try_from(bytes).unwrap_or(usize::MAX).max(BULK_BYTES);
            }
            // What phase 1 found never was in the queue, and a copy of it may still wait there.
            for (slot, entry) in (batch.first.0..).map(Slot).zip(batch.entries) {
                if let Payload::Command(command) = &entry.payload
                    && slot > leading.first_noop
                {
                    self.queue.release(command);
                }
            }
        }
    }
}
