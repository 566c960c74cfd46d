//! Tests nodes at their limits: a full store, and clients that stop reading.

mod full_store;
mod slow_readers;
