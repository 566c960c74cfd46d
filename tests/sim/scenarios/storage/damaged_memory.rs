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
use crate::world::params::Params;
use crate::world::requests::TIMEOUT;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::engine::{Batch, Change, Engine, ReadEngine, Space};
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_server::disk::snapshots::{Loaded, StoreView};
use std::collections::BTreeSet;
use support::random::Random;

/// The key whose value is corrupted.
const KEY: Bytes = Bytes::from_static(b"balance");
pub const CORRECT_VALUE: &[u8] = b"amount-1000-euro";
pub const CORRUPTED_VALUE: &[u8] = b"amount-9000-euro";

/// The status text that a node shows while a dispute blocks writes.
pub const NO_MAJORITY: &str = "there is no majority to decide which is correct";

/// Tracks the memory corruption in one simulation.
#[derive(Default)]
pub struct MemoryCorruption {
    /// The machines whose stores may be discarded: those that ever had the corrupted value, and
    /// those that `stranded_stores` has returned.
    pub corrupted: BTreeSet<Machine>,
    /// The machines whose learner role the operator removes temporarily, to discard their stores.
    demoted: BTreeSet<Machine>,
}

/// Corrupts the value of `KEY` in a loaded snapshot, if the key exists.
pub fn damage(loaded: &mut Loaded) {
    let Some(mut rows) = loaded.store.as_ref().map(|store| store.view().rows().clone()) else {
        return;
    };
    let Some(row) = rows.get(Space::Keys, &KEY) else { return };
    // A row ends with the value. Keep the metadata before it.
    let value = [
        row.strip_suffix(CORRECT_VALUE).unwrap_or(&row[..row.len() - CORRECT_VALUE.len()]),
        CORRUPTED_VALUE,
    ];
    let changes = vec![Change { space: Space::Keys, key: KEY, value: Some(value.concat().into()) }];
    rows.commit(Batch { applied: rows.applied(), changes });
    loaded.store = loaded.store.take().map(|store| store.with_rows(rows));
}

/// Returns whether this store holds the corrupted value.
pub fn is_damaged(view: &StoreView) -> bool {
    view.get(&KEY).is_some_and(|entry| entry.value == CORRUPTED_VALUE)
}

impl World {
    /// Returns the value of `KEY` on this machine, or `None` if the store or the key is missing.
    pub fn balance(&self, machine: Machine) -> Option<Bytes> {
        let store = self.nodes[&machine].driver.as_ref()?.store()?;
        store.view().get(&KEY).map(|entry| entry.value)
    }

    /// Creates `KEY` with the correct value through this machine, without waiting for the response.
    pub fn write_balance(&mut self, machine: Machine) {
        let value = Bytes::from_static(CORRECT_VALUE);
        let operation = Operation::put(KEY, value, Condition::Absent);
        if self.is_up(machine) {
            self.send_write(machine, operation, None, TIMEOUT);
        }
    }

    /// Restarts the machine, and corrupts the value as its snapshot is loaded.
    pub fn damage_memory_of(&mut self, machine: Machine) {
        self.trace(&format!("memory changes a value at {machine}"));
        self.memory.corrupted.insert(machine);
        self.checks.copies.was_memory_damaged = true;
        self.crash(machine);
        self.nodes.get_mut(&machine).unwrap().damages_memory = true;
        self.start(machine);
    }

    /// Corrupts a random store if that is allowed, and returns whether it did. It is allowed once
    /// per simulation, and only if no disk has lost data, so that the correct stores survive.
    pub fn damage_memory(&mut self) -> bool {
        let machine = self.random_machine();
        let is_allowed = self.balance(machine).is_some()
            && self.memory.corrupted.is_empty()
            && self.params.member_changes.is_none()
            && self.params.cloned_node.is_none()
            && !self.params.allows_excess_damage
            && !self.damage.has_damage();
        if is_allowed {
            self.damage_memory_of(machine);
        }
        is_allowed
    }

    /// Checks that no correct store was discarded.
    pub fn check_discarded(&self) {
        for (machine, node) in &self.nodes {
            let discarded = node.metrics.snapshots.stores_discarded.get();
            if discarded > 0 && !self.memory.corrupted.contains(machine) {
                violated("digests", &format!("{machine} discarded a correct store"));
            }
        }
    }

    /// Returns the correct stores if none of them can catch up, because no log still has the
    /// entries that they need. In that case only a corrupted store holds the newest writes, so the
    /// operator must keep it.
    fn stranded_stores(&self) -> Vec<Machine> {
        let replicas = self.nodes.values().filter_map(|node| node.driver.as_ref()?.replica());
        let logs: Vec<_> =
            replicas.map(|replica| replica.truncation_point()..=replica.status().chosen).collect();
        let end = logs.iter().map(|log| *log.end()).max();
        let is_stranded = |at: &Machine| {
            let next = self.applied(*at).map(Slot::next);
            next <= end && !next.is_some_and(|next| logs.iter().any(|log| log.contains(&next)))
        };
        let is_correct =
            |at: &Machine| self.balance(*at).is_some_and(|value| value == CORRECT_VALUE);
        let correct: Vec<Machine> = self.nodes.keys().copied().filter(is_correct).collect();
        if correct.iter().all(is_stranded) { correct } else { Vec::new() }
    }

    /// Performs the operator's next step to resolve a dispute. Returns whether more steps may be
    /// needed after the faults are healed.
    pub fn repair_corrupted_stores(&mut self) -> bool {
        if !self.params.fault_kinds.contains(&FaultKind::MemoryCorruption) {
            return false;
        }
        self.check_discarded();
        let machine = self.random_machine();
        if self.memory.corrupted.is_empty() {
            // Nothing is corrupted yet. Create the key, so that a later fault can corrupt it.
            if self.faults_enabled && self.nodes.keys().all(|at| self.balance(*at).is_none()) {
                self.write_balance(machine);
            }
            return false;
        }
        let Some(status) = self.status_at(machine) else { return true };
        let is_blocked = status.why.contains(NO_MAJORITY);
        // Normally the corrupted stores are discarded. If the correct stores cannot catch up, those
        // are discarded instead.
        let stranded =
            if is_blocked && !self.faults_enabled { self.stranded_stores() } else { Vec::new() };
        self.memory.corrupted.extend(&stranded);
        // To discard a store, remove its node's learner role. Once the store is gone, restore the
        // role, so that the node copies another store.
        for at in self.memory.corrupted.clone() {
            let member = self.checks.members.newest().1.member(at).expect("no member is removed");
            let (name, roles) = (member.name.clone(), RoleSet::of(member.roles));
            let to = RoleSet { learner: !roles.learner, ..roles };
            let has_store = self.nodes[&at].driver.as_ref().map(|driver| driver.store().is_some());
            let is_damaged = self.balance(at).is_some_and(|value| value == CORRUPTED_VALUE);
            let must_discard =
                if stranded.is_empty() { is_damaged } else { stranded.contains(&at) };
            if roles.learner && is_blocked && must_discard {
                self.memory.demoted.insert(at);
                self.request_change(machine, MemberChange::Demote { name, to });
            } else if !roles.learner
                && has_store == Some(false)
                && self.memory.demoted.contains(&at)
            {
                self.request_change(machine, MemberChange::Promote { name, to });
            }
        }
        true
    }
}

/// Adds memory corruption to random simulations with at least two stores. No correct store may be
/// discarded, and the cluster must recover.
pub fn damaged_memory_never_outvotes_a_sound_store(runner: &Runner) {
    const SEEDS: u64 = 100;
    let began = std::time::Instant::now();
    let total = runner.sum_stats(SEEDS, |seed, trace| {
        let mut random = Random::new(seed);
        let has_stores =
            |params: &Params| params.roles.iter().filter(|roles| roles.learns).count() > 1;
        let mut drawn = std::iter::repeat_with(|| Params::draw(&mut random));
        let mut params =
            drawn.find(|params| has_stores(params) && params.member_changes.is_none()).unwrap();
        params
            .fault_kinds
            .retain(|kind| !matches!(kind, FaultKind::Damage | FaultKind::SilentLoss));
        // Repeat the fault in the list, so that it is drawn more often.
        params.fault_kinds.extend([FaultKind::MemoryCorruption; 6]);
        crate::scenarios::histories::history(seed, params, trace)
    });
    total.print(began.elapsed());
    let damaged = total.faults.get(FaultKind::MemoryCorruption.name()).copied().unwrap_or(0);
    assert!(total.seeds < SEEDS || damaged * 4 > total.seeds, "too few seeds corrupted memory");
}
