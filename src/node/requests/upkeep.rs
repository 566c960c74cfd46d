//! Entries that nodes propose by themselves, from cluster version 4 on. No limit refuses them.
//!
//! * **Ticks** carry replicated time while clients write nothing. A node that restarts knows only
//!   the last stamp of its log, so without them a rolling restart would lose all time since.
//! * **The cluster version.** A node without a store cannot tell whether a request to raise it
//!   succeeded. Stores report it until the log shows it.
//! * **Old request ids** are dropped when a node needs their memory.
//! * **Leases** get a tick twice a second, and one as soon as a lease is due.
//! * **The history** is compacted: see `compaction`.

use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::store::upkeep::Upkeep;
use crate::wire::log::marks::encode_upkeep;
use std::time::Duration;

/// Between two stamps while anything waits to expire. This much time may be lost in a restart.
const TICK_EVERY: Duration = Duration::from_secs(4);

/// The same while there are leases: a longer gap than two seconds does not count for them.
const LEASE_TICK_EVERY: Duration = Duration::from_millis(500);

/// The same for a leader without a store, which cannot know what waits.
const BLIND_TICK_EVERY: Duration = Duration::from_secs(1);

/// A command is proposed again after this, for it may be lost. One drops a thousand request ids,
/// so ids go faster than clients may add them.
const PROPOSE_EVERY: Duration = Duration::from_millis(100);

/// What the store of a node needs.
pub(crate) struct Needs {
    /// A compaction, or a new limit.
    pub(crate) history: Option<Upkeep>,
    /// Whether writes will soon have to wait for that.
    pub(crate) is_pressing: bool,
    pub(crate) needs_memory_of_ids: bool,
}

/// Proposes these entries when they are due.
#[derive(Default)]
pub(crate) struct UpkeepTimer {
    /// When a command was proposed last, and the last slot that was applied then.
    proposed: Option<(Duration, u64)>,
}

impl UpkeepTimer {
    /// A tick of the node's clock passed.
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
            // A leader without a store does not know.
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
        // While no slot is chosen, copies would only pile up at the leader.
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
