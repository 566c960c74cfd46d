//! Checks the project's rule that every queue stays within its limit, whatever the network
//! delivers.
//!
//! A node reports the length and limit of each queue through `Driver::depths`. The peak lengths are
//! included in the simulator's statistics.

use super::{Machine, violated};
use paxos_ssh_core::paxos::depths::Depth;
use std::collections::BTreeMap;

/// The peak length of each queue.
#[derive(Default)]
pub struct Queues {
    /// Keyed by the address of the queue's name, because comparing strings would slow the
    /// simulation considerably.
    deepest: BTreeMap<(*const u8, usize), (&'static str, usize)>,
}

impl Queues {
    /// Checks and records the current length of a queue.
    pub fn check_length(&mut self, machine: Machine, depth: Depth) {
        let Depth { queue, length, limit } = depth;
        let (_, deepest) = self.deepest.entry((queue.as_ptr(), queue.len())).or_insert((queue, 0));
        *deepest = (*deepest).max(length);
        if length > limit {
            let message =
                format!("{machine} has {length} items in \"{queue}\", whose limit is {limit}");
            violated("queues", &message);
        }
    }

    /// Returns the peak length of each queue.
    pub fn deepest(&self) -> BTreeMap<&'static str, usize> {
        let mut by_name = BTreeMap::new();
        for (queue, length) in self.deepest.values() {
            let deepest = by_name.entry(*queue).or_insert(0);
            *deepest = (*length).max(*deepest);
        }
        by_name
    }
}
