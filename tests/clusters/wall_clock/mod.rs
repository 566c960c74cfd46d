//! Tests that measure time, and so run [`beside_one`](crate::beside_one) at most. They stand
//! together, under a name that sorts last, because the runner starts tests by name: the others are
//! waited for once.

mod gossip;
mod health;
mod of_other_modules;
mod roles;
pub mod soak;
mod three_nodes;
