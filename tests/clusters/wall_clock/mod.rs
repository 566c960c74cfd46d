//! Tests that measure time, and so run alongside at most one other test (see
//! [`beside_one`](crate::beside_one)). The runner starts tests in name order and this module sorts
//! last, so these tests wait only once for the others to finish.

mod gossip;
mod health;
mod of_other_modules;
mod roles;
pub mod soak;
mod three_nodes;
