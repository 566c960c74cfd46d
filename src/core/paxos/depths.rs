//! Reports the lengths of the queues in the Paxos core. Every queue has a limit, which is reported
//! with its length.

/// The current length and the limit of one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Depth {
    /// The queue's name, which describes its contents.
    pub queue: &'static str,
    /// The current length.
    pub length: usize,
    /// The maximum length.
    pub limit: usize,
}

impl Depth {
    /// Creates the report for the queue named `queue`.
    pub fn new(queue: &'static str, length: usize, limit: usize) -> Depth {
        Depth { queue, length, limit }
    }
}
