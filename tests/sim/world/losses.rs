//! Decides whether enough undamaged machines are left for the cluster to make progress.
//!
//! `damage.rs` limits damage according to the initial membership. However, the membership can
//! change, and log truncation can leave data on only a few stores. The damage is therefore assessed
//! again after the faults are healed. If too much was lost, the simulation checks safety but not
//! liveness.

use crate::checks::Machine;
use crate::world::World;
use crate::world::params::MemberChanges;
use paxos_ssh::paxos::configuration::Configuration;
use std::time::Duration;

/// Enough time for pending membership changes to be applied or rejected.
const CHANGES_END_WITHIN: Duration = Duration::from_secs(6);

impl World {
    /// Returns whether the damage exceeds what the cluster must tolerate. Call this once, after
    /// healing.
    pub fn has_excess_damage(&mut self) -> bool {
        if !self.damage.has_damage() {
            return false;
        }
        let may_have_changed = matches!(
            self.params.member_changes,
            Some(MemberChanges::Any | MemberChanges::Learners)
        );
        if may_have_changed {
            self.run(self.now() + CHANGES_END_WITHIN, |_| false);
        }
        let is_undamaged = |id: &Machine| !self.damage.is_damaged(*id);
        let can_work = |members: &Configuration| {
            let mut undamaged = members.members().iter().filter(|(id, _)| is_undamaged(id));
            members.acceptors().filter(is_undamaged).count() >= members.quorums().campaign()
                && undamaged.any(|(_, member)| member.roles.proposer.is_some())
        };
        // A newly promoted learner may have no store yet, and no peer that can send it a snapshot.
        let has_store = |id: Machine| {
            !may_have_changed
                || self.nodes[&id].driver.as_ref().is_some_and(|d| d.store().is_some())
        };
        let mut learners = self.checks.members.newest().1.learners().filter(is_undamaged);
        let has_data = learners.any(|id| self.checks.copies.holds_all(id) && has_store(id));
        let is_excessive = !has_data || !self.checks.members.last_two().all(can_work);
        *self.stats.faults.entry("too much lost to go on").or_default() += u64::from(is_excessive);
        is_excessive
    }
}
