//! How deep the core's queues are, and how deep they may get: every one has a bound, and its depth
//! is reported beside it.

/// One queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Depth {
    /// What waits in it.
    pub queue: &'static str,
    /// How much there is of it now.
    pub length: usize,
    /// There is never more.
    pub limit: usize,
}

impl Depth {
    /// A queue by name.
    pub fn new(queue: &'static str, length: usize, limit: usize) -> Depth {
        Depth { queue, length, limit }
    }
}
