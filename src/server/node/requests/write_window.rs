//! Backpressure for writes: an adaptive window that limits how much a node has in flight to the
//! leader.
//!
//! Once a write has been sent, a timeout leaves its outcome unknown. So under overload, writes wait
//! on this node, where they can still be refused cleanly with `busy`, and the leader's queue stays
//! short. The window grows while latency is low, and shrinks while it is high.
//!
//! The window also limits the *work* needed to apply the writes, which is roughly the number of
//! rows that they touch. A small request, such as deleting a prefix, can need a lot of work.
//! Without this limit, a few such requests could keep every node's store busy, while other clients'
//! writes wait behind them in the log.

use crate::disk::engine::MemoryEngine;
use crate::node::state::backlog::TURN_WORK_MAX;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::proposer::BATCHES_IN_FLIGHT_MAX;
use paxos_ssh_core::store::cost::LARGE_WORK;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::request::Request;
use std::time::Duration;

/// The minimum window size. It equals the bytes that the leader can have in flight, so a smaller
/// window would leave the leader partly idle.
const WINDOW_BYTES_MIN: u64 = BATCHES_IN_FLIGHT_MAX as u64 * (256 << 10);

/// The window is sized to keep each write's latency at a fraction of that write's timeout. In this
/// calculation, longer timeouts are capped at this value, which is the default timeout. Otherwise a
/// client with a long timeout could build a queue at the leader that makes other clients time out.
const TIMEOUT_COUNTED_MAX: Duration = Duration::from_secs(5);

/// The window grows while latency is at most `timeout / GROW_DIVISOR`. Latency is measured only
/// when a write completes, so it can double before the growth stops. This threshold is therefore
/// half the threshold for shrinking, so that the overshoot does not make the window shrink again.
const GROW_DIVISOR: u32 = 8;

/// The window shrinks when latency exceeds `timeout / SHRINK_DIVISOR`.
const SHRINK_DIVISOR: u32 = 4;

/// When the window shrinks, its target latency is `timeout / TARGET_DIVISOR`. This lies between the
/// thresholds for growing and shrinking.
const TARGET_DIVISOR: u32 = 5;

/// The limit on the total work of the writes in flight. It equals the work that a store does in one
/// iteration of the event loop. A plain write, such as a single put, counts as zero work.
const WINDOW_WORK: u64 = TURN_WORK_MAX;

/// Returns how much of the window a write uses: its `bytes`, plus a fixed charge for its log slot.
/// The leader may have only `alpha` slots in flight, so each slot is charged `1 / alpha` of the
/// minimum window.
fn cost(bytes: usize, alpha: u64) -> u64 {
    bytes as u64 + WINDOW_BYTES_MIN / alpha.max(1)
}

/// The resources that a pending write uses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Demand {
    pub(super) bytes: usize,
    /// The write's share of the window size.
    pub(super) cost: u64,
    /// The work needed to apply the write, beyond that of a plain write.
    pub(super) work: u64,
    /// The most memory that the write can add to the store.
    pub(super) growth: u64,
}

impl Demand {
    pub(crate) fn of(operation: &Operation, growth: u64, node: &Node<impl World>) -> Demand {
        let alpha = node.replica().map_or(1, |replica| replica.configurations().window());
        let work = |request: &Request| match node.applied.store() {
            Some(store) => store.work_of(request),
            None => request.work(None::<&MemoryEngine>),
        };
        let request = if planted!(WindowIgnoresWork) { None } else { operation.request() };
        let bytes = operation.bytes();
        Demand { bytes, cost: cost(bytes, alpha), work: request.map_or(0, work), growth }
    }

    /// Returns whether this write alone uses up the limit on work in flight.
    pub(super) fn fills_window(self) -> bool {
        self.work >= WINDOW_WORK
    }
}

/// Tracks the writes in flight, and the current limit on them.
#[derive(Debug)]
pub(crate) struct WriteWindow {
    /// The current limit on the total `Demand::cost` of the writes in flight. `used` is that total.
    size: u64,
    used: u64,
    /// The total work of the writes in flight. Each counts as at most `WINDOW_WORK`.
    work: u64,
    /// The work of writes that timed out in flight, and that the stores may still have to apply.
    abandoned: u64,
    /// While the read requested by `begin_clearing` is in progress, the value that `abandoned` had
    /// when the read started. This amount is subtracted from `abandoned` if the read succeeds.
    clearing: Option<u64>,
    /// Whether expensive writes must wait, because this node is in the cooldown period that follows
    /// an expensive write. See [`cooldown`](super::cooldown).
    pub(super) in_cooldown: bool,
    /// The latency of the last write, from entering the window to its outcome.
    latency: Duration,
}

impl Default for WriteWindow {
    fn default() -> WriteWindow {
        WriteWindow {
            size: WINDOW_BYTES_MIN,
            used: 0,
            work: 0,
            abandoned: 0,
            clearing: None,
            in_cooldown: false,
            latency: Duration::ZERO,
        }
    }
}

impl WriteWindow {
    /// Returns whether the window has any capacity left. If so, a write of any size may be sent.
    pub(crate) fn has_capacity(&self) -> bool {
        self.used < self.size || planted!(OverloadQueued)
    }

    /// Returns whether this write may be sent.
    ///
    /// While the work already in flight is below `WINDOW_WORK`, that limit admits one more write,
    /// however much work it needs. Plain writes are exempt from the limit, and so can overtake
    /// expensive writes.
    pub(super) fn fits(&self, demand: Demand) -> bool {
        let takes_work = self.work + self.abandoned < WINDOW_WORK;
        let must_wait = self.in_cooldown && demand.work > LARGE_WORK;
        self.has_capacity() && (demand.work == 0 || takes_work) && !must_wait
    }

    pub(super) fn enter(&mut self, demand: Demand) {
        self.used += demand.cost;
        self.work += demand.work.min(WINDOW_WORK);
    }

    pub(super) fn leave(&mut self, demand: Demand) {
        self.used -= demand.cost;
        self.work -= demand.work.min(WINDOW_WORK);
    }

    /// Records a write that timed out in flight. The write may still be applied, so its work
    /// continues to count towards `WINDOW_WORK`. Otherwise a client with a short timeout could fill
    /// the log faster than the stores apply it.
    pub(super) fn abandon(&mut self, demand: Demand) {
        self.abandoned += demand.work.min(WINDOW_WORK);
    }

    /// Returns whether the caller should start a linearizable read now, in order to clear the
    /// `abandoned` work. Such a read completes only after a store has applied all earlier writes in
    /// the log, including those that timed out.
    pub(super) fn begin_clearing(&mut self) -> bool {
        let is_due = self.abandoned > 0 && self.clearing.is_none();
        if is_due {
            self.clearing = Some(self.abandoned);
        }
        is_due
    }

    /// Records the end of the read that `begin_clearing` requested, and releases the work if it
    /// succeeded.
    pub(super) fn end_clearing(&mut self, has_response: bool) {
        let cleared = self.clearing.take().unwrap_or(0);
        if has_response {
            self.abandoned -= cleared;
        }
    }

    /// Adapts the window to a write that completed or timed out after `took`. Call this before
    /// `leave`.
    pub(crate) fn measure(&mut self, cost: u64, took: Duration, timeout: Duration) {
        self.latency = took;
        let timeout = timeout.min(TIMEOUT_COUNTED_MAX);
        if took > timeout / SHRINK_DIVISOR {
            // The write was too slow. Shrink its share of the window from `cost` to
            // `cost * target / took`, where `target` is `timeout / TARGET_DIVISOR`. For example, if
            // every write in the window takes twice the target, the window is halved.
            let kept = u128::from(cost) * (timeout / TARGET_DIVISOR).as_nanos() / took.as_nanos();
            self.size = self.size.saturating_sub(cost - kept as u64).max(WINDOW_BYTES_MIN);
        } else if took <= timeout / GROW_DIVISOR && 2 * self.used >= self.size {
            // The write was fast, and at least half of the window is in use.
            self.size += cost;
        }
    }

    /// Discards the measured latency, because it does not apply to a new leader.
    pub(super) fn forget_latency(&mut self) {
        self.latency = Duration::ZERO;
    }

    /// Estimates how long a write will take once it is sent: the last latency plus a 50% margin.
    pub(crate) fn needed(&self) -> Duration {
        self.latency + self.latency / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::store::range::KeyRange;
    use paxos_ssh_core::store::txn::{Op, Txn};

    fn plain(cost: u64) -> Demand {
        Demand { bytes: 0, cost, work: 0, growth: 0 }
    }

    /// Keeps the window full against a cluster that completes `rate` writes of 64 KiB per second,
    /// and returns the last latency.
    fn saturate(window: &mut WriteWindow, rate: u32, timeout: Duration) -> Duration {
        let cost = cost(64 << 10, 4096);
        let mut now = Duration::ZERO;
        let mut took = Duration::ZERO;
        let mut left = std::collections::VecDeque::new();
        for _ in 0..20_000 {
            while window.has_capacity() {
                window.enter(plain(cost));
                left.push_back(now);
            }
            now += Duration::from_secs(1) / rate;
            took = now - left.pop_front().unwrap();
            window.measure(cost, took, timeout);
            window.leave(plain(cost));
        }
        left.iter().for_each(|_| window.leave(plain(cost)));
        took
    }

    #[test]
    fn the_window_follows_what_the_cluster_takes_whatever_the_timeout() {
        for timeout in [TIMEOUT_COUNTED_MAX, Duration::from_secs(3_600)] {
            let mut window = WriteWindow::default();
            for rate in [1_000, 50, 400] {
                let took = saturate(&mut window, rate, timeout);
                let bounds =
                    TIMEOUT_COUNTED_MAX / GROW_DIVISOR..=TIMEOUT_COUNTED_MAX / SHRINK_DIVISOR;
                assert!(bounds.contains(&took), "{took:?} at {rate} writes a second");
            }
        }
    }

    #[test]
    fn many_small_parts_do_not_hide_a_range() {
        let fills_window = |last| {
            let mut operations = vec![Op::put("k", "v"); LARGE_WORK as usize];
            operations.push(last);
            let work = Request::txn(Txn::of(operations)).work(Some(&MemoryEngine::new()));
            Demand { work, ..plain(0) }.fills_window()
        };
        assert!(fills_window(Op::Delete { keys: KeyRange::prefix(""), previous: false }));
        assert!(!fills_window(Op::put("k", "v")));
    }

    #[test]
    fn a_light_load_does_not_widen_it() {
        let mut window = WriteWindow::default();
        for _ in 0..100_000 {
            window.enter(plain(500));
            window.measure(500, Duration::from_millis(1), TIMEOUT_COUNTED_MAX);
            window.leave(plain(500));
        }
        assert_eq!(window.size, WINDOW_BYTES_MIN);
    }
}
