//! Tests clusters of real processes, created by `paxos-ctl deploy`, under load and faults.
//!
//! Every test first takes a [`permit`]. A test that measures the duration of elections, pauses or
//! requests belongs in [`wall_clock`], and checks its limits through [`support::time_limits`]. A
//! test that needs a stable leader uses a [`stable_leader`] cluster.
//!
//! Every feature has a test that `cargo test` runs. Costly variants are ignored with a reason that
//! begins with "long", or with "slow" if their cluster should be on a disk. `.ci/run slow` runs
//! both kinds.
//!
//! The `support` crate creates and removes clusters. [`support::workload`], [`history`] and
//! [`linearizable`] check that clients received correct responses.

mod commands;
mod coordination;
mod deployment;
mod etcd;
mod exit;
mod history;
mod hosts;
mod keys;
mod limits;
mod linearizable;
mod membership;
mod pages;
mod permit;
mod pods;
mod recovery;
mod sidecar;
mod stable_leader;
mod tenants;
mod wall_clock;

/// Returns the number in an environment variable, or `default` if the variable is not set.
fn number_from_environment(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}
