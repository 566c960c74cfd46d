//! Tests clusters of real processes, created by `paxos-ctl deploy`, under load and faults.
//!
//! A test that measures the duration of elections, pauses or requests belongs in [`wall_clock`]. It
//! first calls [`beside_one`], or [`alone`] if it needs all CPUs. Every other test first calls
//! [`beside_others`]. Time limits are checked through [`time_limits`], and a test that needs a
//! stable leader uses a [`steady`] cluster.
//!
//! Every feature has a test that `cargo test` runs. Costly variants are ignored with a reason that
//! begins with "long", or with "slow" if their cluster should be on a disk. `.ci/run slow` runs
//! both kinds.
//!
//! `harness` creates and removes clusters. `workload`, `history` and `linearizable` check that
//! clients received correct responses.

mod bench;
mod coordination;
mod etcd;
mod full_store;
mod history;
mod homes;
mod hosts;
mod interrupted;
mod keys;
mod linearizable;
mod membership;
mod pages;
mod pods;
mod progress;
mod prompts;
mod recovery;
mod reload;
mod sidecar;
mod sidecar_hosts;
mod signals;
mod slow_readers;
mod steady;
mod threads;
mod top;
mod trace;
mod two_sites;
mod verify;
mod wall_clock;

use std::sync::{Condvar, Mutex, PoisonError};
use support::time_limits;

/// The number of permits that tests share if [`time_limits`] are checked. Otherwise no test waits
/// for another, and only `RUST_TEST_THREADS` in `.cargo/config.toml` limits how many run at once.
const PLACES: usize = 6;

static TAKEN: Mutex<usize> = Mutex::new(0);
static FREED: Condvar = Condvar::new();

/// The permits that a test holds, which limit how many tests run at once. Released on drop.
struct Share(usize);

impl Share {
    fn take(places: usize) -> Share {
        let places = if time_limits::are_checked() { places } else { 0 };
        let taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = FREED.wait_while(taken, |taken| *taken + places > PLACES);
        *taken.unwrap_or_else(PoisonError::into_inner) += places;
        Share(places)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        *TAKEN.lock().unwrap_or_else(PoisonError::into_inner) -= self.0;
        FREED.notify_all();
    }
}

/// For a test that keeps all CPUs busy: if [`time_limits`] are checked, no other runs meanwhile.
fn alone() -> Share {
    Share::take(PLACES)
}

/// For a test with [`time_limits`]: if they are checked, only one other such test runs meanwhile.
fn beside_one() -> Share {
    Share::take(PLACES / 2)
}

/// For a test that mostly waits.
fn beside_others() -> Share {
    Share::take(1)
}

fn times_from_environment(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}
