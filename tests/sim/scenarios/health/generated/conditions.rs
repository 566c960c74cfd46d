//! The state of the links, disks and processes that a plan prescribes at one time. The simulator
//! and `scripts/nemesis` both apply these conditions, so they interpret a plan in the same way.

use super::plan::{Fault, Kind, Plan};
use crate::world::network::Link;
use crate::world::tcp::paths::Path;
use paxos_ssh_core::paxos::ballot::NodeId;
use serde::Serialize;

/// The state of one node's disk and process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct NodeConditions {
    // The time that each sync takes, or 0 for a normal disk. All times are in milliseconds.
    pub sync_millis: u64,
    /// The time until which syncs do not finish.
    pub syncs_hang_until: Option<u64>,
    pub is_log_deleted: bool,
    pub is_paused: bool,
    pub is_killed: bool,
    pub is_restarting: bool,
}

impl Plan {
    pub fn node_conditions(&self, node: NodeId, now: u64) -> NodeConditions {
        // Returns when the node's active faults of this kind end, or `None` if none is active.
        let until = |kind| {
            let faults =
                self.faults.iter().filter(|fault| fault.kind == kind && fault.affects_node(node));
            faults.filter_map(|fault| fault.active_until(now)).max()
        };
        NodeConditions {
            sync_millis: self.sync_millis(node, |fault: &Fault| fault.is_active(now)),
            syncs_hang_until: until(Kind::HangingSyncs),
            is_log_deleted: until(Kind::DeletedLog).is_some(),
            is_paused: until(Kind::Pause).is_some(),
            is_killed: until(Kind::Crash).is_some(),
            is_restarting: until(Kind::Restart).is_some(),
        }
    }

    pub fn link_conditions(&self, link: Link, now: u64) -> Path {
        self.path(link, |fault: &Fault| fault.is_active(now))
    }
}
