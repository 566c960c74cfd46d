//! A node's access to clocks, randomness and threads. These are behind a trait so that the
//! simulator, which tests whole clusters deterministically, can replace them.

use std::time::Duration;

pub use paxos_ssh_core::codec::value::TICK;

/// The result of applying an expensive slot on another thread, before it is delivered to the driver
/// (the node's event loop).
#[non_exhaustive]
pub struct AppliedSlot {
    /// The units of work that applying the slot took. See [`paxos_ssh_core::store::cost`].
    pub work: u64,
    /// Delivers the result to the driver.
    pub deliver: Box<dyn FnOnce() + Send>,
}

/// A task that applies an expensive slot.
pub type SlotTask = Box<dyn FnOnce() -> AppliedSlot + Send>;

/// A node's only source of time and randomness.
pub trait World {
    /// Returns the monotonic time since this node started.
    fn now(&self) -> Duration;
    /// Like [`World::now`], but reads a clock whose rate is not adjusted by a time daemon. The
    /// timestamps of log entries are based on this clock.
    fn steady(&self) -> Duration {
        self.now()
    }

    /// Returns the wall-clock time since the Unix epoch, for display only. Defaults to the
    /// monotonic time.
    fn wall(&self) -> Duration {
        self.now()
    }
    /// Returns 64 random bits. In production they come from the operating system, because unique
    /// ids are made from them.
    fn random(&mut self) -> u64;

    /// Runs work on another thread, so that it does not block the driver. The default
    /// implementation runs it inline.
    fn offload(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    /// Applies an expensive slot on another thread. The simulator overrides this method, and models
    /// the run time by delaying the result in proportion to `AppliedSlot::work`.
    fn offload_slot(&self, apply: SlotTask) {
        self.offload(Box::new(move || (apply().deliver)()));
    }

    /// Runs long work on another thread at low priority, so that it does not take CPU from the
    /// node's main threads.
    fn offload_gently(&self, work: Box<dyn FnOnce() + Send>) {
        self.offload(work);
    }
}
