//! Whole clusters of real processes, founded by `paxos-ctl deploy` and put under load and faults.
//!
//! A test that measures how long elections, pauses or answers take belongs in [`wall_clock`] and
//! begins with [`alone`]. Any other begins with [`beside_others`].
//!
//! `harness` founds and removes clusters; `workload`, `history` and `linearizable` find out whether
//! clients were told the truth.

mod bench;
mod coordination;
#[allow(dead_code, reason = "tests/library uses more of it")]
#[path = "../library/disk_fixture.rs"]
mod disk_fixture;
mod etcd;
mod faults;
mod full_store;
mod harness;
mod history;
mod homes;
mod hosts;
mod interrupted;
mod keys;
mod linearizable;
mod membership;
#[allow(dead_code, reason = "for the client of etcd that the tests borrow")]
#[path = "../../src/names/mod.rs"]
mod names;
mod pods;
mod progress;
#[allow(dead_code, reason = "tests/sim uses more of it")]
#[path = "../sim/random.rs"]
mod random;
mod recovery;
mod reload;
mod sidecar;
mod sidecar_hosts;
mod signals;
#[path = "../programs/skip.rs"]
mod skip;
mod slow_readers;
mod terminal;
mod threads;
mod top;
mod verify;
mod wall_clock;
mod workload;

use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

static MACHINE: RwLock<()> = RwLock::new(());

/// For a test that measures time: no other runs meanwhile.
fn alone() -> RwLockWriteGuard<'static, ()> {
    MACHINE.write().unwrap_or_else(PoisonError::into_inner)
}

/// For a test that mostly waits: others like it run meanwhile.
fn beside_others() -> RwLockReadGuard<'static, ()> {
    MACHINE.read().unwrap_or_else(PoisonError::into_inner)
}

fn times_from_environment(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}
