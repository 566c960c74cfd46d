//! How many writes a node has on their way to the leader at once.
//!
//! A write that has left the node can only end with its outcome or as "unknown". So under overload
//! writes wait here, where they can still be refused with `busy`, and the leader's queue stays
//! short. The window grows while outcomes come early and shrinks while they come late.
//!
//! It also counts the work of applying the writes, so that a few short requests cannot keep the
//! stores busy for long while the writes of others wait behind them in the log.

use crate::disk::engine::MemoryEngine;
use crate::node::state::backlog::TURN_WORK_MAX;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::proposer::BATCHES_IN_FLIGHT_MAX;
use crate::store::cost::LARGE_WORK;
use crate::store::operation::Operation;
use crate::store::request::Request;
use std::time::Duration;

/// What the leader's pipeline holds: a smaller window would leave it idle.
const WINDOW_BYTES_MIN: u64 = BATCHES_IN_FLIGHT_MAX as u64 * (256 << 10);

/// Timeouts count up to the default one, or a patient client would fill the leader's queue for
/// longer than the others wait.
const TIMEOUT_COUNTED_MAX: Duration = Duration::from_secs(5);

/// An outcome is early within one part in so many of the timeout. The window doubles before the
/// first late outcome shows it, so this leaves room for that.
const EARLY_PART: u32 = 8;

/// It is late beyond one part in so many.
const LATE_PART: u32 = 4;

/// Late outcomes shrink the window towards one part in so many, between early and late.
const AIM_PART: u32 = 5;

/// Work that a node's writes may have on their way: what one turn applies. Plain writes count none.
const WINDOW_WORK: u64 = TURN_WORK_MAX;

/// What a write of so many bytes takes of the window, where the leader may propose `alpha` slots.
fn cost(bytes: usize, alpha: u64) -> u64 {
    bytes as u64 + WINDOW_BYTES_MIN / alpha.max(1)
}

/// What a write takes of a node while it waits there.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Demand {
    pub(super) bytes: usize,
    /// Of the window's size.
    pub(super) cost: u64,
    /// To apply it, beyond that of a plain write.
    pub(super) work: u64,
    /// Memory that it may add to the store.
    pub(super) growth: u64,
}

impl Demand {
    pub(crate) fn of(operation: &Operation, growth: u64, node: &Node<impl World>) -> Demand {
        let alpha = node.replica().map_or(1, |replica| replica.configurations().window());
        let work = |request: &Request| match node.applied.store() {
            Some(store) => store.work_of(request),
            None => request.work(None::<&MemoryEngine>),
        };
        let request = operation.request().filter(|_| !planted!(WindowIgnoresWork));
        let bytes = operation.bytes();
        Demand { bytes, cost: cost(bytes, alpha), work: request.map_or(0, work), growth }
    }

    /// Whether no other write with work leaves this node while it is on its way.
    pub(super) fn fills_window(self) -> bool {
        self.work >= WINDOW_WORK
    }
}

/// The writes that have left the node, and how many may.
#[derive(Debug)]
pub(crate) struct WriteWindow {
    size: u64,
    used: u64,
    work: u64,
    /// The work of writes that ran out of time on their way. Stores may still have it before them.
    abandoned: u64,
    /// The part of it that a read is to clear: once that is answered, a store has caught up.
    clearing: Option<u64>,
    /// The history must be compacted before more work is done.
    pub(super) waits_for_history: bool,
    /// Large writes wait: see [`rest`](super::rest).
    pub(super) rests: bool,
    /// From leaving this node to the outcome, of the last write.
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
            waits_for_history: false,
            rests: false,
            latency: Duration::ZERO,
        }
    }
}

impl WriteWindow {
    /// Whether one more write may leave, whatever its size.
    pub(crate) fn has_room(&self) -> bool {
        self.used < self.size || planted!(OverloadQueued)
    }

    /// Whether this one may, whatever its work. Plain writes pass those that wait for this.
    pub(super) fn has_room_for(&self, demand: Demand) -> bool {
        let takes_work = self.work + self.abandoned < WINDOW_WORK && !self.waits_for_history;
        let must_rest = self.rests && demand.work > LARGE_WORK;
        self.has_room() && (demand.work == 0 || takes_work) && !must_rest
    }

    pub(super) fn enter(&mut self, demand: Demand) {
        self.used += demand.cost;
        self.work += demand.work.min(WINDOW_WORK);
    }

    pub(super) fn leave(&mut self, demand: Demand) {
        self.used -= demand.cost;
        self.work -= demand.work.min(WINDOW_WORK);
    }

    /// A write has left without its outcome. Its work counts on, or a client with a short timeout
    /// could fill the log faster than stores apply it.
    pub(super) fn abandon(&mut self, demand: Demand) {
        self.abandoned += demand.work.min(WINDOW_WORK);
    }

    /// Whether a read should begin now that clears the abandoned work.
    pub(super) fn begin_clearing(&mut self) -> bool {
        let is_due = self.abandoned > 0 && self.clearing.is_none();
        if is_due {
            self.clearing = Some(self.abandoned);
        }
        is_due
    }

    /// That read has ended.
    pub(super) fn end_clearing(&mut self, is_answered: bool) {
        self.abandoned -= self.clearing.take().filter(|_| is_answered).unwrap_or(0);
    }

    /// A write that is still in the window ends after `took`, with or without its outcome.
    pub(crate) fn measure(&mut self, cost: u64, took: Duration, timeout: Duration) {
        self.latency = took;
        let timeout = timeout.min(TIMEOUT_COUNTED_MAX);
        if took > timeout / LATE_PART {
            // Over one window of writes, it shrinks to what would have taken the aim.
            let kept = u128::from(cost) * (timeout / AIM_PART).as_nanos() / took.as_nanos();
            self.size = self.size.saturating_sub(cost - kept as u64).max(WINDOW_BYTES_MIN);
        } else if took <= timeout / EARLY_PART && 2 * self.used >= self.size {
            self.size += cost;
        }
    }

    /// Another leader has the writes: what was measured before says nothing of it.
    pub(super) fn forget_latency(&mut self) {
        self.latency = Duration::ZERO;
    }

    /// The time that a write needs once it leaves, with half as much to spare.
    pub(crate) fn needed(&self) -> Duration {
        self.latency + self.latency / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::range::KeyRange;
    use crate::store::txn::{Op, Txn};

    fn plain(cost: u64) -> Demand {
        Demand { bytes: 0, cost, work: 0, growth: 0 }
    }

    /// Keeps the window full for a cluster that takes `rate` writes of 64 KiB a second, and gives
    /// the last latency.
    fn saturate(window: &mut WriteWindow, rate: u32, timeout: Duration) -> Duration {
        let cost = cost(64 << 10, 4096);
        let (mut now, mut took) = (Duration::ZERO, Duration::ZERO);
        let mut left = std::collections::VecDeque::new();
        for _ in 0..20_000 {
            while window.has_room() {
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
                let bounds = TIMEOUT_COUNTED_MAX / EARLY_PART..=TIMEOUT_COUNTED_MAX / LATE_PART;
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
