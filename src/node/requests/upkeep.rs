//! Maintenance entries that nodes propose on their own, from cluster version 4 on. They bypass
//! admission control.
//!
//! * **Tick entries.** Expiry is based on *replicated time*, which is the timestamp of the latest
//!   log entry. Tick entries advance this time while clients write nothing. Without them, a rolling
//!   restart would lose all the time since the last write, because a restarted node resumes from
//!   the last timestamp in its log.
//! * **The cluster version.** A node without a store cannot tell whether a request to raise the
//!   version succeeded. Nodes with a store therefore keep proposing an entry that states the
//!   version, until such an entry is chosen.
//! * **Old request ids** are dropped when a node needs their memory.
//! * **Lease expiry.** While leases exist, there is a tick entry twice a second, and another as
//!   soon as a lease is due to expire.
//! * **History compaction.** See `compaction`.

use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::store::upkeep::Upkeep;
use crate::wire::log::marks::encode_upkeep;
use std::time::Duration;

/// The interval between timestamps while the store holds anything that can expire. Up to this much
/// replicated time may be lost in a restart.
const TICK_EVERY: Duration = Duration::from_secs(4);

/// The interval between timestamps while leases exist. The store counts at most two seconds of any
/// gap between timestamps towards a lease's age, so longer gaps would make leases expire late.
const LEASE_TICK_EVERY: Duration = Duration::from_millis(500);

/// The interval between timestamps on a leader without a store, which cannot see what is due to
/// expire.
const BLIND_TICK_EVERY: Duration = Duration::from_secs(1);

/// The interval between maintenance commands, which are repeated because they may be lost. Each
/// `DropRequestIds` command removes a thousand request ids. At this interval, that removes ids
/// faster than clients are allowed to add them.
const PROPOSE_EVERY: Duration = Duration::from_millis(100);

/// The maintenance that this node's store needs.
pub(crate) struct Needs {
    /// A compaction of the history or a new history limit, if either is due.
    pub(crate) history: Option<Upkeep>,
    /// Whether the history is so large that writes will soon have to wait for a compaction.
    pub(crate) is_pressing: bool,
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
        let Needs { history, is_pressing, needs_memory_of_ids } = needs;
        if !node.applied.has_marks() {
            return;
        }
        let now = node.now();
        let store = node.applied.store();
        let every = match store {
            Some(store) if store.has_lease_due(node.time()) => Some(Duration::ZERO),
            Some(store) if store.leases().count > 0 => Some(LEASE_TICK_EVERY),
            Some(store) => Some(TICK_EVERY).filter(|_| store.has_sessions()),
            None => Some(BLIND_TICK_EVERY),
        };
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
        let is_due = |every| node.stamped().is_none_or(|stamped| now >= stamped + every);
        if every.is_some_and(is_due)
            && !planted!(NoTicks)
            && let Some((replica, _)) = node.protocol()
        {
            replica.propose_tick();
        }
        // Retry slowly while no slot is being chosen, because copies would only pile up at the
        // leader.
        let slot = node.applied.slot().0;
        let is_due = self.proposed.is_none_or(|(when, before)| {
            let pause = if is_pressing { Duration::ZERO } else { PROPOSE_EVERY };
            now >= when + if slot > before { pause } else { TICK_EVERY }
        });
        if let Some(upkeep) = upkeep.filter(|_| is_due) {
            self.proposed = Some((now, slot));
            node.propose(0, encode_upkeep(upkeep));
        }
    }
}
