//! How tenants share a node or a sidecar. `docs/repair/tenants.md` is the manual.
//!
//! Shares nest: by certificate first, and then by the users that it speaks for.
//!
//! * [`shares`] counts what each tenant holds, and says which one gives way to another.
//! * [`turns`] is the queue in which tenants take turns.
//! * [`pool`] has places that are never taken back, such as those of requests. It keeps a reserve.
//! * [`loans`] has places that are kept for long, such as those of streams. They can be lost.
//! * [`memory`] counts bytes, and [`holdings`] does so for the connections of a node.
//! * [`activity`] records what each tenant does, and logs its refusals.
//!
//! What must never happen: one tenant holds so much of something that another gets none of it.

pub(crate) mod activity;
pub(crate) mod holdings;
pub(crate) mod loans;
pub(crate) mod memory;
pub(crate) mod pool;
pub(crate) mod shares;
pub(crate) mod turns;

pub(crate) use crate::store::tenant::Tenant;
pub(crate) use crate::telemetry::resources::Resource;
use std::sync::{Mutex, MutexGuard, PoisonError};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
