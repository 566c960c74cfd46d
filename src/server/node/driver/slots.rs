//! The methods with which the driver (the node's event loop) applies chosen slots. Each *turn*
//! (iteration of the loop) does a limited amount of work, and the remaining slots wait in a
//! backlog.

use super::Driver;
use crate::disk::Log;
use crate::node::state::applied::Executed;
use crate::node::state::backlog::Pacing;
use crate::node::state::node::Wake;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::store::Store;

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Sets the callback with which other threads wake the driver when they finish work for it.
    pub(crate) fn set_waker(&mut self, wake: Wake) {
        self.node.wake = wake;
    }

    /// Overrides the work limits, so that tests can reach them with little data. Each turn may
    /// spend `turn_work_max` units of work on slots, and the same amount on reads. A slot whose
    /// number is a multiple of `large_every` is treated as large, which means that another thread
    /// applies it.
    pub fn set_pacing(&mut self, turn_work_max: u64, large_every: Option<u64>) {
        self.node.applied.backlog.pacing = Pacing { work_max: turn_work_max, large_every };
        self.queries.reads.work_max = Some(turn_work_max);
    }

    /// Returns whether work is pending, so that the next turn should start without waiting for an
    /// event.
    pub fn has_work(&mut self) -> bool {
        self.node.applied.has_work()
            || self.queries.reads.has_work()
            || self.queries.watches.has_work()
            || self.snapshots.rebuild().is_some_and(|rebuild| rebuild.has_work())
    }

    /// Returns the units of work that the driver's thread spent on slots and reads in the last
    /// turn.
    pub fn turn_work(&self) -> u64 {
        self.turn_work
    }

    pub(super) fn end_iteration(&mut self) {
        self.turn_work =
            self.node.applied.backlog.next_iteration() + self.queries.reads.next_iteration();
    }

    /// Moves newly chosen entries into the backlog.
    pub(super) fn take_chosen(&mut self) {
        let mut chosen = self.node.effects.take_chosen();
        if planted!(AppliedOutOfOrder) {
            chosen.reverse();
        }
        let (Some((first, _)), Some((last, _))) = (chosen.first(), chosen.last()) else { return };
        self.recorder.learned(self.node.wall(), *first, *last);
        self.observer.chosen(*last, self.now());
        self.lag.learned(chosen.iter().map(|(_, entry)| entry.weight()).sum());
        for (slot, entry) in chosen {
            self.node.history.push(&entry);
            self.node.applied.backlog.push(slot, entry);
        }
    }

    /// Applies slots from the backlog, and returns whether it applied any.
    ///
    /// Other threads read the store through a published copy-on-write view. The view is withdrawn
    /// while slots are applied, so that the store can be modified in place instead of being copied.
    pub(super) fn apply_backlog(&mut self) -> bool {
        let applied = &self.node.applied;
        if applied.backlog.next().is_none() || !applied.has_work() {
            return false;
        }
        let before = applied.slot();
        applied.withdraw();
        while let Some(executed) = self.node.apply_next() {
            self.on_slot_applied(executed);
            // Watches read changes from the store's history at the end of each turn. If the history
            // is over its size limit, the next slot will compact it, which could discard changes
            // that the watches have not read. So leave the next slot for the next turn.
            if self.store().is_some_and(Store::is_history_over_limit) {
                self.node.applied.backlog.yield_early();
            }
        }
        self.node.applied.publish();
        self.applied() > before
    }

    fn on_slot_applied(&mut self, Executed { slot, entry, contents, outcome }: Executed) {
        if let Some(rebuild) = self.snapshots.rebuild() {
            rebuild.applied(slot, &entry);
        }
        if let Some(store) = self.node.applied.store() {
            self.queries.watches.follow_slot(store);
        }
        if let Some(batch) = self.node.applied.renewed() {
            self.queries.renewals.applied(batch, &self.node);
            self.service.renewed(batch, self.node.now());
        }
        let Some(command) = contents.as_ref().and_then(|it| it.command.as_ref()) else { return };
        // A command has no outcome if it was ignored, because a deposed leader had proposed it.
        let Some(outcome) = outcome else { return self.proposals.on_ignored(command) };
        if self.admission.needs_applied(command)
            && let Some(store) = self.node.applied.store()
        {
            self.admission.applied(command, outcome, store);
        }
        self.downstreams.applied(command, outcome, self.node.applied.cluster_version());
        self.proposals.applied(command, outcome, &mut self.node);
    }
}
