//! Memory changes a value in one store, and what operators do about it.
//!
//! The value is that of a key which no client uses, so all other checks hold as ever. It changes
//! when the node loads its snapshot, the only time at which the simulator has a store in hand.
//!
//! What must hold: a sound store is never discarded, and the cluster comes back to life. If no
//! majority decides, an operator discards the damaged stores in the way that `paxos status` names.

use crate::checks::{Machine, violated};
use crate::runner::Runner;
use crate::world::World;
use crate::world::faults::Kind;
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

/// The first cluster version at which a dispute outlasts restarts.
const NOTES_VERSION: u16 = 4;

/// What a node says while a dispute stops writes.
pub const NO_MAJORITY: &str = "no majority says which store is right";

/// What happened to the memory of a cluster.
#[derive(Default)]
pub struct Memory {
    /// The machines that ever had the damaged value.
    pub tainted: BTreeSet<Machine>,
    /// Those whose role of learner an operator takes away, to give it back later.
    demoted: BTreeSet<Machine>,
}

/// Changes the value, if the store has it.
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
    /// What the store of this machine has for the key, if it has both.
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

    /// The machine restarts, and its memory changes the value.
    pub fn damage_memory_of(&mut self, machine: Machine) {
        self.note(&format!("memory changes a value at {machine}"));
        self.memory.tainted.insert(machine);
        self.checks.copies.was_memory_damaged = true;
        self.crash(machine);
        self.nodes.get_mut(&machine).unwrap().damages_memory = true;
        self.start(machine);
    }

    /// Once in a history, in which no disk loses anything: the sound stores must last.
    pub fn damage_memory(&mut self) -> bool {
        let machine = self.any_machine();
        let store = self.nodes[&machine].driver.as_ref().and_then(|driver| driver.store());
        let is_apt = store.is_some_and(|store| store.cluster_version() >= NOTES_VERSION)
            && self.balance(machine).is_some()
            && self.memory.tainted.is_empty()
            && self.shape.changes.is_none()
            && self.shape.cloned.is_none()
            && !self.shape.beyond
            && !self.atlas.has_damage();
        if is_apt {
            self.damage_memory_of(machine);
        }
        is_apt
    }

    /// No sound store was discarded.
    pub fn check_discarded(&self) {
        for (machine, node) in &self.nodes {
            let discarded = node.metrics.snapshots.stores_discarded.get();
            if discarded > 0 && !self.memory.tainted.contains(machine) {
                violated("digests", &format!("{machine} discarded a sound store"));
            }
        }
    }

    /// The sound stores, if no log has the next entry of any of them. Only a damaged store holds
    /// the newest writes then, and the operator has to keep it.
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

    /// An operator looks at the stores. Answers whether there may be more to do after the faults.
    pub fn tend_stores(&mut self) -> bool {
        if !self.shape.kinds.contains(&Kind::Memory) {
            return false;
        }
        self.check_discarded();
        let machine = self.any_machine();
        if self.memory.tainted.is_empty() {
            if self.faulty && self.nodes.keys().all(|at| self.balance(*at).is_none()) {
                self.write_balance(machine);
            }
            return false;
        }
        let Some(status) = self.status_at(machine) else { return true };
        let is_refused = status.why.contains(NO_MAJORITY);
        let stranded = if is_refused && !self.faulty { self.stranded_stores() } else { Vec::new() };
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
                self.ask_for(machine, MemberChange::Demote { name, to });
            } else if !has.learner && has_store == Some(false) && self.memory.demoted.contains(&at)
            {
                self.ask_for(machine, MemberChange::Promote { name, to });
            }
        }
        true
    }
}

pub fn damaged_memory_never_outvotes_a_sound_store(runner: &Runner) {
    use crate::random::Random;
    use crate::world::shape::Shape;
    const SEEDS: u64 = 100;
    let began = std::time::Instant::now();
    let total = runner.add_up(SEEDS, |seed, tape| {
        let mut random = Random::new(seed);
        let has_stores = |shape: &Shape| shape.roles.iter().filter(|mix| mix.learns).count() > 1;
        let mut drawn = std::iter::repeat_with(|| Shape::draw(&mut random));
        let mut shape = drawn.find(|shape| has_stores(shape) && shape.changes.is_none()).unwrap();
        shape.kinds.retain(|kind| !matches!(kind, Kind::Damage | Kind::Forget));
        shape.kinds.extend([Kind::Memory; 6]);
        (shape.version, shape.raised_after_millis) = (NOTES_VERSION, 0);
        crate::scenarios::histories::history(seed, shape, tape)
    });
    total.print(began.elapsed());
    let damaged = total.faults.get(Kind::Memory.name()).copied().unwrap_or(0);
    assert!(total.seeds < SEEDS || damaged * 4 > total.seeds, "memory was hardly ever damaged");
}
