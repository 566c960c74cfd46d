//! Tests deployments: interrupted and concurrent runs of `paxos-ctl`, upgrades and rollbacks,
//! reloaded settings, and the environments in which nodes run.

pub mod controller;
mod host_locks;
mod killed;
pub mod next_release;
mod old_releases;
mod outdated_copy;
mod reload;
mod rollback;
mod signals;
mod system_calls;
mod threads;
mod two_sites;
mod wrong_address;
