//! Shares the resources of a node or a sidecar fairly among tenants. The operator's guide is
//! `docs/repair/tenants.md`.
//!
//! A *tenant* is a client identity: either a certificate, or one of several users that share a
//! certificate through a proxy (a *sidecar*). Resources are divided first among certificates, and
//! then among the users of each certificate.
//!
//! * [`shares`] tracks each tenant's usage, and decides which tenant has to give up capacity when a
//!   resource is exhausted.
//! * [`fair_queue`] is a queue that serves tenants in round-robin order.
//! * [`pool`] provides permits that cannot be revoked, for example for requests. A single tenant
//!   can never take all of them.
//! * [`revocable`] provides permits for long-lived resources, such as streams. A permit can be
//!   revoked if another tenant needs it.
//! * [`memory`] counts memory in a tree of accounts.
//! * [`buffers`] gives each connection of a node an account, and limits their total.
//! * [`activity`] records each tenant's statistics, and logs its rejected requests.
//!
//! Invariant: no tenant can use so much of a resource that another tenant is starved.

pub mod activity;
pub mod buffers;
pub mod fair_queue;
pub mod memory;
pub mod pool;
pub mod revocable;
pub mod shares;

pub use crate::telemetry::resources::Resource;
pub use paxos_ssh_core::store::tenant::{Tenant, person_name};
use std::sync::{Mutex, MutexGuard, PoisonError};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
