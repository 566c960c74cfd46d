//! Nodes that join, move, leave and are replaced.

pub mod addresses;
pub mod autopilot;
pub mod joining;
pub mod members;
pub mod removed;
pub mod replaced;
