//! Maintenance entries that nodes propose without a client's request. They bypass admission
//! control.
//!
//! * **Tick entries.** Leases and sessions expire according to *replicated time*, which is the
//!   timestamp of the latest log entry. A tick entry advances this time when clients write nothing.
//!   This also matters for restarts, because a restarted node resumes its clock at the last
//!   timestamp in its log. Without tick entries, a rolling restart would set the time back to the
//!   last write.
//! * **The cluster version.** A request to raise the cluster version succeeds or fails when it is
//!   applied to the store (a node's copy of the data). A node without a store therefore does not
//!   see the result. To inform such nodes, the nodes with a store propose an entry that states the
//!   current version. They repeat the proposal until such an entry is chosen.
//! * **Old request ids**, which the store keeps to detect retried writes, are dropped when a node
//!   is short of memory.
//! * **Lease expiry.** While leases exist, there is a tick entry twice a second, and another as
//!   soon as a lease is due to expire.
//! * **History compaction.** See `compaction`.

use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::codec::marks::encode_upkeep;
use paxos_ssh_core::store::upkeep::Upkeep;
use std::time::Duration;

/// The interval between tick entries while the store has sessions but no leases. A restart can
/// delay a session's expiry by up to this interval, because the node's clock resumes at the last
/// entry's timestamp.
const TICK_INTERVAL: Duration = Duration::from_secs(4);

/// The interval between tick entries while leases exist. Each log entry reduces a lease's remaining
/// time by at most two seconds, even if more time has passed since the previous entry. An interval
/// above two seconds would therefore make leases expire late.
const LEASE_TICK_INTERVAL: Duration = Duration::from_millis(500);

/// The interval between tick entries if the leader has no store. Such a leader does not know
/// whether anything can expire, so it always proposes ticks.
const NO_STORE_TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between maintenance commands. A proposal may be lost, so a command is repeated for
/// as long as it is needed.
///
/// The interval also determines how fast old request ids are removed, because each `DropRequestIds`
/// command removes a thousand of them. The resulting rate is higher than the rate at which clients
/// are allowed to add ids.
const PROPOSE_INTERVAL: Duration = Duration::from_millis(100);

/// The maintenance that this node's store needs.
pub(crate) struct Needs {
    /// A compaction of the history or a new history limit, if either is due.
    pub(crate) history: Option<Upkeep>,
    /// Whether the history is so large that compactions should run without a pause.
    pub(crate) is_urgent: bool,
    /// Whether old request ids should be dropped, to free memory for new ids.
    pub(crate) needs_memory_of_ids: bool,
}

/// Proposes maintenance entries when they are due.
#[derive(Default)]
pub(crate) struct UpkeepTimer {
    /// When the last command was proposed, and the last applied slot at that time.
    proposed: Option<(Duration, u64)>,
}

impl UpkeepTimer {
    /// Proposes the entries that are due. Called on each tick of the driver.
    pub(crate) fn tick(&mut self, needs: Needs, node: &mut Node<impl World>) {
        let Needs { history, is_urgent, needs_memory_of_ids } = needs;
        // Propose nothing until the cluster has reached `SERVING_VERSION`, the lowest cluster
        // version at which nodes accept writes (see `node::raise`).
        if !node.applied.is_raised() {
            return;
        }
        let now = node.now();
        let store = node.applied.store();
        // The interval between tick entries, or `None` if nothing can expire.
        let tick_interval = match store {
            Some(store) if store.has_lease_due(node.time()) => Some(Duration::ZERO),
            Some(store) if store.leases().count > 0 => Some(LEASE_TICK_INTERVAL),
            Some(store) if store.has_sessions() => Some(TICK_INTERVAL),
            Some(_) => None,
            None => Some(NO_STORE_TICK_INTERVAL),
        };
        // The next maintenance command to propose, if any is needed.
        let upkeep = store.and_then(|store| match history {
            _ if !node.applied.is_version_reported() => {
                Some(Upkeep::Version(store.cluster_version()))
            }
            Some(_) => history,
            // Every node with a store proposes this, because the leader may have no store and so
            // cannot always see that a lease has expired.
            None if store.has_lease_due(store.time()) => Some(Upkeep::EndLeases),
            None => (needs_memory_of_ids && store.has_old_request_ids(store.time()))
                .then_some(Upkeep::DropRequestIds),
        });

        let is_tick_due = |interval| node.stamped().is_none_or(|stamped| now >= stamped + interval);
        if tick_interval.is_some_and(is_tick_due)
            && !planted!(NoTicks)
            && let Some((replica, _)) = node.protocol()
        {
            replica.propose_tick();
        }

        // If no slot has been applied since the last proposal, wait longer before retrying. The
        // cluster is making no progress, so repeated proposals would only pile up in the leader's
        // queue.
        let slot = node.applied.slot().0;
        let is_due = self.proposed.is_none_or(|(when, before)| {
            let pause = if is_urgent { Duration::ZERO } else { PROPOSE_INTERVAL };
            now >= when + if slot > before { pause } else { TICK_INTERVAL }
        });
        if is_due && let Some(upkeep) = upkeep {
            self.proposed = Some((now, slot));
            node.propose(0, encode_upkeep(upkeep));
        }
    }
}
