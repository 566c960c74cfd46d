//! Crashes machines while the nodes of a new cluster raise its version. The raise takes only a few
//! round trips, so faults at random times would rarely hit it.

use crate::checks::Machine;
use crate::world::node::SimNode;
use crate::world::{Action, World};
use bytes::Bytes;
use paxos_ssh_core::codec::command::decode_command;
use paxos_ssh_core::paxos::message::Payload;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::versions::SERVING_VERSION;

/// The name under which these crashes are counted.
pub const CRASH_DURING_RAISE: &str = "crash during raise";

/// The range of downtimes.
const DOWNTIME_MICROS: (u64, u64) = (10_000, 500_000);

fn is_vote_for_raise(record: &Record<Bytes>) -> bool {
    let Record::Accepted(vote) = record else { return false };
    let Payload::Command(command) = &vote.entry.payload else { return false };
    decode_command(command).is_ok_and(|command| {
        matches!(command.operation, Operation::RaiseVersion { to: ..=SERVING_VERSION })
    })
}

impl World {
    /// If `voter` has just appended a vote for a raise, may schedule a crash of that or another
    /// machine, within about the time needed to choose the slot.
    pub fn maybe_crash_during_raise(&mut self, voter: Machine, appended: &[Record<Bytes>]) {
        if self.params.crashes_during_raise == 0 || !appended.iter().any(is_vote_for_raise) {
            return;
        }
        self.params.crashes_during_raise -= 1;
        let machine = if self.random.per_mille(500) { voter } else { self.random_machine() };
        let micros = self.random.below(self.params.delay_max_micros + self.params.sync_max_micros);
        self.schedule(micros, Action::CrashDuringRaise(machine));
    }

    /// Crashes the machine, unless all stores have been raised in the meantime.
    pub fn crash_during_raise(&mut self, machine: Machine) {
        let mut stores = self.nodes.values().filter_map(SimNode::store);
        let is_unfinished = stores.any(|store| store.cluster_version() < SERVING_VERSION);
        let micros = self.random.between(DOWNTIME_MICROS.0, DOWNTIME_MICROS.1);
        if is_unfinished && self.faults_enabled && self.crash_for(machine, micros) {
            *self.stats.faults.entry(CRASH_DURING_RAISE).or_default() += 1;
        }
    }
}
