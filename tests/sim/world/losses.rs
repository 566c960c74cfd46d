//! Decides whether enough undamaged machines are left for the cluster to make progress.
//!
//! `atlas.rs` limits damage according to the initial membership. However, the membership can
//! change, and log truncation can leave data on only a few stores. The damage is therefore assessed
//! again after the faults are healed. If too much was lost, the simulation checks safety but not
//! liveness.

use crate::checks::Machine;
use crate::world::World;
use crate::world::shape::Changes;
use paxos_ssh::paxos::configuration::Configuration;
use std::time::Duration;

/// Enough time for pending membership changes to be applied or rejected.
const CHANGES_END_WITHIN: Duration = Duration::from_secs(6);

impl World {
    /// Returns whether the damage exceeds what the cluster must tolerate. Call this once, after
    /// healing.
    pub fn has_lost_too_much(&mut self) -> bool {
        if !self.atlas.has_damage() {
            return false;
        }
        let is_changed = matches!(self.shape.changes, Some(Changes::Any | Changes::Learners));
        if is_changed {
            self.run(self.now() + CHANGES_END_WITHIN, |_| false);
        }
        let is_sound = |id: &Machine| !self.atlas.is_damaged(*id);
        let can_work = |members: &Configuration| {
            let mut sound = members.members().iter().filter(|(id, _)| is_sound(id));
            members.acceptors().filter(is_sound).count() >= members.quorums().campaign()
                && sound.any(|(_, member)| member.roles.proposer.is_some())
        };
        // A newly promoted learner may have no store yet, and no peer that can send it a snapshot.
        let has_store = |id: Machine| {
            !is_changed || self.nodes[&id].driver.as_ref().is_some_and(|d| d.store().is_some())
        };
        let mut learners = self.checks.members.newest().1.learners().filter(is_sound);
        let has_data = learners.any(|id| self.checks.copies.holds_all(id) && has_store(id));
        let is_too_much = !has_data || !self.checks.members.last_two().all(can_work);
        *self.stats.faults.entry("too much lost to go on").or_default() += u64::from(is_too_much);
        is_too_much
    }
}
