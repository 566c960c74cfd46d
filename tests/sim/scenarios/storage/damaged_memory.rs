//! Simulates memory corruption that changes a value in one store, and the operator's response.
//!
//! No client uses the corrupted key, so all other checks still apply. The value is changed while
//! the node loads its snapshot, because that is the only time at which the simulator can modify a
//! store.
//!
//! Nodes detect the corruption by comparing digests, and a mismatch is called a *dispute*. A
//! correct store must never be discarded, and the cluster must recover. If no majority of stores
//! agrees, a simulated operator discards the corrupted stores, as `paxos status` recommends.

use crate::checks::{Machine, violated};
use crate::runner::Runner;
use crate::world::World;
use crate::world::faults::FaultKind;
use crate::world::requests::TIMEOUT;
use bytes::Bytes;
use paxos_ssh::disk::snapshots::{Loaded, StoreView};
use paxos_ssh::internal::store::Operation;
use paxos_ssh::paxos::ballot::Slot;
use paxos_ssh::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh::store::command::Condition;
use paxos_ssh::store::engine::{Batch, Change, Engine, ReadEngine, Space};
use std::collections::BTreeSet;

const KEY: Bytes = Bytes::from_static(b"balance");
pub const SOUND: &[u8] = b"amount-1000-euro";
pub const DAMAGED: &[u8] = b"amount-9000-euro";

/// The first cluster version in which a dispute is remembered across restarts.
const NOTES_VERSION: u16 = 4;

/// The status text that a node shows while a dispute blocks writes.
pub const NO_MAJORITY: &str = "there is no majority to decide which is correct";

/// Tracks the memory corruption in one simulation.
#[derive(Default)]
pub struct Memory {
    /// The machines that ever had the damaged value.
    pub tainted: BTreeSet<Machine>,
    /// The machines whose learner role the operator removes temporarily, to discard their stores.
    demoted: BTreeSet<Machine>,
}

/// Corrupts the value of `KEY` in a loaded snapshot, if the key exists.
pub fn damage(loaded: &mut Loaded) {
    let Some(mut rows) = loaded.store.as_ref().map(|store| store.view().rows().clone()) else {
        return;
    };
    let Some(row) = rows.get(Space::Keys, &KEY) else { return };
    let value = [row.strip_suffix(SOUND).unwrap_or(&row[..row.len() - SOUND.len()]), DAMAGED];
    let changes = vec![Change { space: Space::Keys, key: KEY, value: Some(value.concat().into()) }];
    rows.commit(Batch { applied: rows.applied(), changes });
    loaded.store = loaded.store.take().map(|store| store.with_rows(rows));
}

pub fn is_damaged(view: &StoreView) -> bool {
    view.get(&KEY).is_some_and(|found| found.value == DAMAGED)
}

impl World {
    /// Returns the value of `KEY` on this machine, or `None` if the store or the key is missing.
    pub fn balance(&self, machine: Machine) -> Option<Bytes> {
        let store = self.nodes[&machine].driver.as_ref()?.store()?;
        store.view().get(&KEY).map(|found| found.value)
    }

    pub fn write_balance(&mut self, machine: Machine) {
        let value = Bytes::from_static(SOUND);
        let operation = Operation::put(KEY, value, Condition::Absent);
        if self.is_up(machine) {
            self.send_write(machine, operation, None, TIMEOUT);
        }
    }

    /// Restarts the machine, and corrupts the value as its snapshot is loaded.
    pub fn damage_memory_of(&mut self, machine: Machine) {
        self.trace(&format!("memory changes a value at {machine}"));
        self.memory.tainted.insert(machine);
        self.checks.copies.was_memory_damaged = true;
        self.crash(machine);
        self.nodes.get_mut(&machine).unwrap().damages_memory = true;
        self.start(machine);
    }

    /// Corrupts a random store if that is allowed, and returns whether it did. It is allowed once
    /// per simulation, and only if no disk has lost data, so that the correct stores survive.
    pub fn damage_memory(&mut self) -> bool {
        let machine = self.random_machine();
        let store = self.nodes[&machine].driver.as_ref().and_then(|driver| driver.store());
        let is_apt = store.is_some_and(|store| store.cluster_version() >= NOTES_VERSION)
            && self.balance(machine).is_some()
            && self.memory.tainted.is_empty()
            && self.params.member_changes.is_none()
            && self.params.cloned_node.is_none()
            && !self.params.allows_excess_damage
            && !self.damage.has_damage();
        if is_apt {
            self.damage_memory_of(machine);
        }
        is_apt
    }

    /// Checks that no correct store was discarded.
    pub fn check_discarded(&self) {
        for (machine, node) in &self.nodes {
            let discarded = node.metrics.snapshots.stores_discarded.get();
            if discarded > 0 && !self.memory.tainted.contains(machine) {
                violated("digests", &format!("{machine} discarded a sound store"));
            }
        }
    }

    /// Returns the correct stores if none of them can catch up, because no log still has the
    /// entries that they need. In that case only a corrupted store holds the newest writes, so the
    /// operator must keep it.
    fn stranded_stores(&self) -> Vec<Machine> {
        let replicas = self.nodes.values().filter_map(|node| node.driver.as_ref()?.replica());
        let logs: Vec<_> = replicas.map(|r| r.truncation_point()..=r.status().chosen).collect();
        let end = logs.iter().map(|log| *log.end()).max();
        let is_stranded = |at: &Machine| {
            let next = self.applied(*at).map(Slot::next);
            next <= end && !next.is_some_and(|next| logs.iter().any(|log| log.contains(&next)))
        };
        let is_sound = |at: &Machine| self.balance(*at).is_some_and(|value| value == SOUND);
        let sound: Vec<Machine> = self.nodes.keys().copied().filter(is_sound).collect();
        if sound.iter().all(is_stranded) { sound } else { Vec::new() }
    }

    /// Performs the operator's next step to resolve a dispute. Returns whether more steps may be
    /// needed after the faults are healed.
    pub fn tend_stores(&mut self) -> bool {
        if !self.params.fault_kinds.contains(&FaultKind::MemoryCorruption) {
            return false;
        }
        self.check_discarded();
        let machine = self.random_machine();
        if self.memory.tainted.is_empty() {
            if self.faults_enabled && self.nodes.keys().all(|at| self.balance(*at).is_none()) {
                self.write_balance(machine);
            }
            return false;
        }
        let Some(status) = self.status_at(machine) else { return true };
        let is_refused = status.why.contains(NO_MAJORITY);
        let stranded =
            if is_refused && !self.faults_enabled { self.stranded_stores() } else { Vec::new() };
        self.memory.tainted.extend(&stranded);
        for at in self.memory.tainted.clone() {
            let member = self.checks.members.newest().1.member(at).expect("none is removed");
            let (name, has) = (member.name.clone(), RoleSet::of(member.roles));
            let to = RoleSet { learner: !has.learner, ..has };
            let has_store = self.nodes[&at].driver.as_ref().map(|d| d.store().is_some());
            let is_damaged = self.balance(at).is_some_and(|value| value == DAMAGED);
            let goes = if stranded.is_empty() { is_damaged } else { stranded.contains(&at) };
            if has.learner && is_refused && goes {
                self.memory.demoted.insert(at);
                self.request_change(machine, MemberChange::Demote { name, to });
            } else if !has.learner && has_store == Some(false) && self.memory.demoted.contains(&at)
            {
                self.request_change(machine, MemberChange::Promote { name, to });
            }
        }
        true
    }
}

pub fn damaged_memory_never_outvotes_a_sound_store(runner: &Runner) {
    use crate::world::params::Params;
    use support::random::Random;
    const SEEDS: u64 = 100;
    let began = std::time::Instant::now();
    let total = runner.sum_stats(SEEDS, |seed, trace| {
        let mut random = Random::new(seed);
        let has_stores = |params: &Params| params.roles.iter().filter(|mix| mix.learns).count() > 1;
        let mut drawn = std::iter::repeat_with(|| Params::draw(&mut random));
        let mut params =
            drawn.find(|params| has_stores(params) && params.member_changes.is_none()).unwrap();
        params
            .fault_kinds
            .retain(|kind| !matches!(kind, FaultKind::Damage | FaultKind::SilentLoss));
        params.fault_kinds.extend([FaultKind::MemoryCorruption; 6]);
        (params.version, params.raise_version_at_millis) = (NOTES_VERSION, 0);
        crate::scenarios::histories::history(seed, params, trace)
    });
    total.print(began.elapsed());
    let damaged = total.faults.get(FaultKind::MemoryCorruption.name()).copied().unwrap_or(0);
    assert!(total.seeds < SEEDS || damaged * 4 > total.seeds, "memory was hardly ever damaged");
}
