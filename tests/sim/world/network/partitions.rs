//! The layouts of network partitions.
//!
//! Three of the partitions come from Ng, Haridi, Carbone, "Omni-Paxos: Breaking the Barriers of
//! Partial Connectivity" (EuroSys 2023), §2.2, generalized to any odd number of nodes. In each, all
//! nodes keep running, and a follower called the *hub* can reach a quorum:
//!
//! * **Quorum loss.** Only the hub's links work. The leader can reach the hub but not a quorum. The
//!   hub must take over, even though it still receives the leader's heartbeats.
//! * **Constrained election.** As above, but the leader is completely isolated, and the hub's log
//!   is behind. Only the hub can be elected, so it must fetch the missing entries from the other
//!   nodes.
//! * **Chained.** The nodes form a chain, with the leader at one end and the hub in the middle.
//!   Each node reaches only its nearest neighbours, just enough of them to give the hub a quorum.
//!   The two ends cannot reach each other, and must not depose each other forever.

use crate::world::network::Link;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::collections::BTreeSet;

/// The layout of a network partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Partition {
    /// Two groups.
    Split,
    /// Each node reaches only its two neighbours.
    Ring,
    /// Each node reaches only the hub.
    Star,
    /// Two groups that share one node.
    Bridge,
    /// This variant and the next two are described in the module's documentation.
    QuorumLoss,
    Constrained,
    Chained,
}

impl Partition {
    pub const ALL: [Partition; 7] = [
        Partition::Split,
        Partition::Ring,
        Partition::Star,
        Partition::Bridge,
        Partition::QuorumLoss,
        Partition::Constrained,
        Partition::Chained,
    ];

    /// Returns the links to cut. `order` lists all nodes, with the leader first and the hub last.
    pub fn cuts(self, order: &[NodeId]) -> BTreeSet<Link> {
        let count = order.len();
        let quorum = count / 2 + 1;
        let hub = count - 1;
        let half = count / 2;
        // Build the chain, with the leader at one end and the hub in the middle.
        let mut chain: Vec<usize> = (0..hub).collect();
        chain.insert(hub.div_ceil(2), hub);
        let position = |node: usize| chain.iter().position(|other| *other == node).unwrap_or(0);
        // `a` and `b` are indexes into `order`, so 0 is the leader.
        let connects = |a: usize, b: usize| match self {
            Partition::Split => (a < half) == (b < half),
            Partition::Ring => a.abs_diff(b) == 1 || a.abs_diff(b) == count - 1,
            Partition::Star | Partition::QuorumLoss => a == hub || b == hub,
            Partition::Bridge => a == hub || b == hub || (a < half) == (b < half),
            Partition::Constrained => (a == hub || b == hub) && a != 0 && b != 0,
            Partition::Chained => position(a).abs_diff(position(b)) <= (quorum - 1).div_ceil(2),
        };
        let mut cuts = BTreeSet::new();
        for a in 0..count {
            for b in 0..count {
                if a != b && !connects(a, b) {
                    cuts.insert((order[a], order[b]));
                }
            }
        }
        cuts
    }
}

/// Tests that are registered in `catalog.rs`, because this binary has its own test harness.
pub mod tests {
    use super::*;

    /// Returns how many nodes each node reaches, including itself. The leader is first, and the hub
    /// is last.
    fn reachable_counts(partition: Partition, count: u64) -> Vec<usize> {
        let order: Vec<NodeId> = (1..=count).map(NodeId).collect();
        let cuts = partition.cuts(&order);
        let is_linked = |a: NodeId, b: NodeId| !cuts.contains(&(a, b));
        order.iter().map(|a| order.iter().filter(|b| is_linked(*a, **b)).count()).collect()
    }

    pub fn each_partition_keeps_the_intended_links() {
        for count in [3, 5, 7] {
            let quorum = count as usize / 2 + 1;
            let loss = reachable_counts(Partition::QuorumLoss, count);
            assert_eq!(loss[count as usize - 1], count as usize);
            assert!(loss[0] == 2, "the leader reaches only itself and the hub");
            let constrained = reachable_counts(Partition::Constrained, count);
            assert_eq!((constrained[0], *constrained.last().unwrap()), (1, count as usize - 1));
            let chained = reachable_counts(Partition::Chained, count);
            assert!(chained[count as usize - 1] >= quorum, "{count}: {chained:?}");
            assert!(chained[0] <= quorum, "{count}: {chained:?}");
        }
        assert_eq!(reachable_counts(Partition::Split, 5), [2, 2, 3, 3, 3]);
        assert_eq!(reachable_counts(Partition::Ring, 5), [3; 5]);
        assert_eq!(reachable_counts(Partition::Bridge, 5), [3, 3, 3, 3, 5]);
    }
}
