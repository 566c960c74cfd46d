//! Whether the machines that kept their disks can still do all that is demanded of a cluster.
//!
//! The atlas spares what the founding members need. But members change, and logs drop what a few
//! stores hold, so that is looked at again once the faults have ended. A history that lost too much
//! is still checked for safety.

use crate::checks::Machine;
use crate::world::World;
use crate::world::shape::Changes;
use paxos_ssh::paxos::configuration::Configuration;
use std::time::Duration;

/// Changes that operators asked for before the faults ended are made or refused within this.
const CHANGES_END_WITHIN: Duration = Duration::from_secs(6);

impl World {
    /// To be asked once, after the repair.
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
        // A learner that was promoted may have no store yet, and no peer to get one from.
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
