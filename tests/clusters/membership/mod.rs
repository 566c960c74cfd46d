//! Nodes that join, move, leave and are replaced.

pub mod addresses;
pub mod clients;
pub mod dials_out;
pub mod half_connected;
pub mod joining;
pub mod refused_plans;
pub mod removed;
pub mod replaced;
