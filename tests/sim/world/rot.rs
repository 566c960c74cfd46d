//! A file is damaged at rest, after the clients have gone. No load would replace it in passing, so
//! its node must find it and write a snapshot in its place.

use crate::checks::violated;
use crate::world::World;
use crate::world::node::LOG;
use crate::world::requests::put;
use paxos_ssh::store::command::Outcome;
use std::path::Path;
use std::time::Duration;

/// The value by which the last entry is found in the log.
const LAST: &str = "the last value";

/// By the slowest clock, it is durable within this, and small files are checked within that.
const LOGGED_WITHIN: Duration = Duration::from_secs(3);
const REPLACED_WITHIN: Duration = Duration::from_secs(150);

impl World {
    /// For a cluster that is healed. It does nothing where other damage may be in the way.
    pub fn rot(&mut self) {
        let machine = self.any_machine();
        let is_apt =
            self.is_intact() && self.roles(machine).learner && self.checks.time.has_marks();
        let before = self.applied(machine);
        if !is_apt || !matches!(self.write_at(machine, put("last", LAST)), Ok(Outcome::Put { .. }))
        {
            return;
        }
        self.rest(LOGGED_WITHIN);
        let newest = |world: &World| world.status_at(machine)?.snapshots.slot;
        self.note(&format!("a file of {machine} rots"));
        *self.stats.faults.entry("damage at rest").or_default() += 1;
        if newest(self).is_some() && self.random.per_mille(600) {
            self.damage_snapshots(machine);
        } else {
            self.atlas.damage(machine);
            self.nodes[&machine].disk.flip_bit_in(Path::new(LOG), LAST.as_bytes());
        }
        let bound = self.now() + REPLACED_WITHIN;
        while newest(self) <= before {
            if self.now() > bound {
                violated("snapshots", &format!("{machine} does not replace a damaged file"));
            }
            self.rest(Duration::from_secs(1));
        }
    }
}
