//! Tests clusters of real processes, created by `paxos-ctl deploy`, under load and faults.
//!
//! Every test first takes a [`permit`]. A test that measures the duration of elections, pauses or
//! requests belongs in [`wall_clock`], and checks its limits through [`support::time_limits`]. A
//! test that needs a stable leader uses a [`stable_leader`] cluster.
//!
//! `cargo test` runs at least one test of every feature. Expensive variants are marked `#[ignore]`,
//! and `.ci/run slow` runs them. Their reason begins with "long" if the cluster keeps its data in
//! memory, and with "slow" if it needs a real disk. It also points to a cheaper related test.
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
mod proxy;
mod recovery;
mod sidecar;
mod ssh_client;
mod stable_leader;
mod tenants;
mod wall_clock;

/// Returns the number in an environment variable, or `default` if the variable is not set.
fn number_from_environment(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |text| text.parse().expect("the variable is a number"))
}
