//! What a node needs from the world: a clock, randomness, threads. The simulator brings its own.

use std::time::Duration;

#[doc(hidden)]
pub use crate::released::v0_4::peers::Peers;

/// Real time between two ticks of the core. Timeouts are whole ticks, so this is their resolution;
/// at 100 wake-ups a second an idle node costs well under one percent of a core.
pub const TICK: Duration = Duration::from_millis(10);

/// A large slot that another thread has applied, and that the driver cannot see yet.
#[non_exhaustive]
pub struct AppliedSlot {
    /// What that took: see [`crate::store::cost`].
    pub work: u64,
    /// Shows it to the driver.
    pub deliver: Box<dyn FnOnce() + Send>,
}

/// Applies a large slot.
pub type SlotTask = Box<dyn FnOnce() -> AppliedSlot + Send>;

/// The only clock and the only randomness of a node.
pub trait World {
    /// Monotonic time since this node started.
    fn now(&self) -> Duration;
    /// Like [`World::now`], from a clock whose rate no time daemon adjusts: replicated time is
    /// measured with it.
    fn steady(&self) -> Duration {
        self.now()
    }

    /// The time of day, since the Unix epoch: shown to people, and input to nothing. Where there is
    /// none, the node's own time stands in.
    fn wall(&self) -> Duration {
        self.now()
    }
    /// 64 random bits, from the operating system in production: identities are made of them.
    fn random(&mut self) -> u64;

    /// Does work that would hold the node's thread up on another one, where there are threads.
    fn offload(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    /// The same for a large slot. A simulation lets the time of its work pass before it delivers.
    fn offload_slot(&self, apply: SlotTask) {
        self.offload(Box::new(move || (apply().deliver)()));
    }

    /// The same for work that may last long, and must leave the processors to the node's threads.
    fn offload_gently(&self, work: Box<dyn FnOnce() + Send>) {
        self.offload(work);
    }
}
