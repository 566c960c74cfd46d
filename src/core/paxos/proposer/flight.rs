//! Limits the batches and bytes that a leader has in flight (its *pipeline*).
//!
//! Slots are applied in order, so a lease could expire while its renewal waits behind large writes.
//! The leader therefore measures how fast a quorum accepts data, and keeps only about a second's
//! worth in flight. The pipeline also reserves capacity for urgent commands, such as renewals.
//!
//! The limit does not reduce throughput. Links and disks stay busy as long as the pipeline holds as
//! much data as they can process during one round trip and one disk sync. The limit is several
//! times that amount.

use super::{BATCH_BYTES_MAX, BATCHES_IN_FLIGHT_MAX, Leading, Phase, Proposer};
use crate::paxos::ballot::Slot;
use crate::paxos::lanes::BULK_BYTES;
use crate::paxos::message::{Payload, Value};
use crate::paxos::timing::IdleWaits;

/// The maximum number of ordinary batches in flight on high-latency links.
///
/// The leader may send one small batch per tick, so this limit lets it keep sending for a whole
/// intercontinental round trip. With a lower limit, most writes would have to wait for an earlier
/// batch to finish.
const HIGH_LATENCY_BATCHES_MAX: usize = 32;

/// The number of additional batches that are reserved for urgent commands.
///
/// The reserve must suffice for all lease renewals and health probes that arrive while one large
/// value crosses a slow link. If it ran out, the next large value could be proposed ahead of a
/// renewal. That renewal would then wait for two large values instead of one.
const URGENT_BATCHES_MAX: usize = 16;

/// The maximum number of batches in flight, including those reserved for urgent commands.
pub(super) const PIPELINE_DEPTH_MAX: usize = HIGH_LATENCY_BATCHES_MAX + URGENT_BATCHES_MAX;

/// The initial limit on bytes in flight. It applies until the leader has measured the throughput
/// with a large batch.
pub(super) const FIRST_BYTES_MAX: usize = BATCH_BYTES_MAX;

/// The target time to drain the pipeline, in election timeouts: one second on a fast network.
const FLIGHT_ELECTIONS: u32 = 4;

/// The target time to drain the pipeline is at least this multiple of `IdleWaits::hung`, the time
/// after which a disk counts as hung. This raises the target on slow disks.
const FLIGHT_HANGS: u32 = 2;

/// Returns the longest time that a batch should be in flight, in ticks.
pub(in crate::paxos) fn flight_ticks(IdleWaits { election, hung }: IdleWaits) -> u32 {
    election.saturating_mul(FLIGHT_ELECTIONS).max(hung.saturating_mul(FLIGHT_HANGS))
}

/// The kind of commands for which the pipeline has capacity.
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

    /// Returns the kind of batch that may be sent next, or `None` if the pipeline is full.
    pub(super) fn free_capacity(&self, high_latency: bool, now: u64) -> Option<Capacity> {
        let ordinary_batches =
            self.batches.iter().filter(|batch| batch.capacity == Capacity::Any).count();
        let has_space = self.bytes_in_flight() < self.flight_bytes_max || planted!(FlightUnbounded);
        // On high-latency links, allow one further batch per tick while little data is in flight.
        let may_add = high_latency
            && self.bytes_in_flight() < BATCH_BYTES_MAX
            && self.batches.back().is_some_and(|last| last.proposed < now);
        let limit = if may_add { HIGH_LATENCY_BATCHES_MAX } else { BATCHES_IN_FLIGHT_MAX };
        if ordinary_batches < limit && has_space {
            return Some(Capacity::Any);
        }
        let has_urgent_capacity = self.batches.len() - ordinary_batches < URGENT_BATCHES_MAX;
        (has_urgent_capacity && !planted!(RenewalWaitsForPlace)).then_some(Capacity::Urgent)
    }
}

impl<V: Value> Proposer<V> {
    /// Removes the chosen batches from the pipeline, and adjusts the byte limit so that later
    /// batches complete within `flight_ticks`.
    pub(in crate::paxos) fn complete_batches(&mut self, chosen: Slot, flight_ticks: u32) {
        let Phase::Leading(leading) = &mut self.phase else { return };
        while let Some(batch) = leading.batches.pop_front_if(|batch| batch.last() <= chosen) {
            self.queue.chosen(batch.proposed);
            // Only large batches give a meaningful measurement of throughput.
            if batch.bytes >= BULK_BYTES {
                // The new limit is the measured bytes per tick, multiplied by `flight_ticks`.
                let took = (self.queue.now() - batch.proposed).max(1);
                let bytes =
                    (batch.bytes_ahead + batch.bytes) as u64 * u64::from(flight_ticks) / took;
                leading.flight_bytes_max =
                    usize::try_from(bytes).unwrap_or(usize::MAX).max(BULK_BYTES);
            }
            // The queue remembers pending commands in order to drop duplicates. Make it forget the
            // commands that are now chosen.
            //
            // Commands that were recovered in phase 1 are an exception, because they did not come
            // from the queue. An identical command in the queue is a client's retry, which is still
            // pending.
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
