//! Checks agreement: no two nodes learn different entries for a slot, and each node learns every
//! slot once, in order.
//!
//! The learned entries are derived from the records that a node appends. A `Chosen` record applies
//! to the values that the log holds at that point. The check therefore compares the value of every
//! slot, not just the resulting stores.
//!
//! Source: Lamport, "Paxos Made Simple" (2001), §2.1: only a single value is chosen, and a process
//! never learns that a value has been chosen unless it has been; §2.3 on learners.

use super::{EntryDigest, Machine, violated};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::message::Entry;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A log entry with its hash, by which entries are compared.
type DigestedEntry = (EntryDigest, Arc<Entry<Bytes>>);

/// The entries that each node holds and has learned.
#[derive(Default)]
pub struct Agreement {
    /// For each slot, the entry that was learned first and the node that learned it.
    learned: BTreeMap<Slot, (EntryDigest, Machine)>,
    nodes: BTreeMap<Machine, NodeLog>,
}

/// A log as the process sees it, and as it would be after a crash.
#[derive(Default)]
struct NodeLog {
    live: LogState,
    durable: LogState,
}

#[derive(Default, Clone)]
struct LogState {
    /// The last value logged for each slot that is not yet known to be chosen.
    unchosen: BTreeMap<Slot, DigestedEntry>,
    /// All slots up to this one are chosen.
    chosen: Slot,
}

impl LogState {
    /// Marks all slots up to `up_to` as chosen, and returns the newly chosen entries.
    fn choose(&mut self, up_to: Slot) -> BTreeMap<Slot, DigestedEntry> {
        self.chosen = self.chosen.max(up_to);
        let later = self.unchosen.split_off(&up_to.next());
        std::mem::replace(&mut self.unchosen, later)
    }
}

impl Agreement {
    /// Resets the machine to its durable state after a restart.
    pub fn on_start(&mut self, machine: Machine) {
        let node = self.nodes.entry(machine).or_default();
        node.live = node.durable.clone();
    }

    /// The end of the prefix that the machine knows to be chosen.
    pub fn chosen_up_to(&self, machine: Machine) -> Slot {
        self.nodes.get(&machine).map_or(Slot(0), |node| node.live.chosen)
    }

    /// Discards the machine's state after its disk has lost data.
    pub fn on_data_loss(&mut self, machine: Machine) {
        self.nodes.remove(&machine);
    }

    /// Records that the machine appended a value for `slot` to its log.
    pub fn record_appended(
        &mut self,
        machine: Machine,
        slot: Slot,
        digest: EntryDigest,
        entry: &Arc<Entry<Bytes>>,
    ) {
        let live = &mut self.nodes.entry(machine).or_default().live;
        if slot > live.chosen {
            live.unchosen.insert(slot, (digest, Arc::clone(entry)));
        }
    }

    /// Records that the machine's value for `slot` became durable.
    pub fn record_durable(&mut self, machine: Machine, slot: Slot, entry: &Arc<Entry<Bytes>>) {
        let durable = &mut self.nodes.entry(machine).or_default().durable;
        if slot > durable.chosen {
            durable.unchosen.insert(slot, (super::entry_digest(entry), Arc::clone(entry)));
        }
    }

    /// Records that the machine durably marked all slots up to `up_to` as chosen.
    pub fn record_durably_chosen(&mut self, machine: Machine, up_to: Slot) {
        self.nodes.entry(machine).or_default().durable.choose(up_to);
    }

    /// Checks the installation of a snapshot: `slot` must be chosen, and must be ahead of the
    /// machine's log.
    pub fn check_installed_snapshot(&mut self, machine: Machine, slot: Slot) {
        let last_chosen = self.learned.last_key_value().map_or(Slot(0), |(last, _)| *last);
        if slot > last_chosen {
            let message =
                format!("{machine} installs slot {slot}, but only {last_chosen} is chosen");
            violated("agreement", &message);
        }
        let live = &mut self.nodes.entry(machine).or_default().live;
        if slot <= live.chosen {
            let message = format!("{machine} installs slot {slot} after learning {}", live.chosen);
            violated("agreement", &message);
        }
        live.choose(slot);
    }

    /// Checks a machine's claim that all slots up to `up_to` are chosen. Returns the entries that
    /// are new to the machine.
    pub fn check_learned(
        &mut self,
        machine: Machine,
        up_to: Slot,
    ) -> Vec<(Slot, EntryDigest, Arc<Entry<Bytes>>)> {
        let live = &mut self.nodes.entry(machine).or_default().live;
        let before = live.chosen;
        if up_to < before {
            let message = format!("{machine} lowers its chosen slot from {before} to {up_to}");
            violated("agreement", &message);
        }
        let mut newly_learned = Vec::new();
        for (slot, (digest, entry)) in live.choose(up_to) {
            let (expected, first_learner) = *self.learned.entry(slot).or_insert((digest, machine));
            if expected != digest {
                let message = format!(
                    "{machine} and {first_learner} learned different entries for slot {slot}"
                );
                violated("agreement", &message);
            }
            newly_learned.push((slot, digest, entry));
        }
        if newly_learned.len() as u64 != up_to.0 - before.0 {
            let message =
                format!("{machine} marks {before} to {up_to} as chosen, but lacks entries");
            violated("agreement", &message);
        }
        newly_learned
    }
}
