//! Tests that measure time. They take [`permit::timed`](crate::permit::timed) or an exclusive
//! permit, so that other tests do not disturb them.

mod autopilot;
mod gossip;
mod health;
mod leader_replacement;
mod revocation;
mod roles;
mod sidecar;
pub mod soak;
mod three_nodes;
