//! Checks the project's rule that every queue stays within its limit, whatever the network
//! delivers.
//!
//! A node reports the length and limit of each queue through `Driver::depths`. The peak lengths are
//! included in the simulator's statistics.
//!
//! There is one exception. An acceptor that has checked its log with its peers adopts all of their
//! open votes, because dropping one would be unsafe. Until it has caught up with those votes, its
//! bound is the sum of the acceptors' limits.

use super::{Machine, violated};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::replica::Replica;
use std::collections::{BTreeMap, BTreeSet};

/// The name under which the Paxos core reports an acceptor's votes for unchosen slots.
pub const OPEN_VOTES: &str = "open votes";

/// The peak length of each queue.
#[derive(Default)]
pub struct Queues {
    /// Keyed by the address of the queue's name, because comparing strings would slow the
    /// simulation considerably.
    deepest: BTreeMap<(*const u8, usize), (&'static str, usize)>,
    /// The machines whose acceptor was waiting for its peers' votes after its last step.
    waiting: BTreeSet<Machine>,
    /// The last slot for which each machine has adopted a vote.
    adopted: BTreeMap<Machine, Slot>,
}

impl Queues {
    /// Observes a step in which a process has appended `records`. The votes in the step that ends a
    /// wait are the adopted ones.
    pub fn observe_adoption(
        &mut self,
        machine: Machine,
        replica: &Replica<Bytes>,
        records: &[Record<Bytes>],
    ) {
        if replica.waits_for().is_some() {
            self.waiting.insert(machine);
        } else if self.waiting.remove(&machine) {
            let last = self.adopted.entry(machine).or_default();
            for record in records {
                if let Record::Accepted(vote) = record {
                    *last = vote.slot.max(*last);
                }
            }
        }
    }

    /// Checks and records the current length of a queue. The machine knows that the slots up to
    /// `chosen` are chosen, and `acceptors` is the number of nodes that may hold votes.
    pub fn check_length(&mut self, machine: Machine, depth: Depth, chosen: Slot, acceptors: usize) {
        let Depth { queue, length, mut limit } = depth;
        let holds_adopted = || self.adopted.get(&machine).is_some_and(|last| *last > chosen);
        if length > limit && queue == OPEN_VOTES && holds_adopted() {
            limit *= acceptors;
        }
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
