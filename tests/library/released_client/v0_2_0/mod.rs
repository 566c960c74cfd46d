//! The client of version 0.2.0 (commit `4be30c0`).

mod blocking;
mod calls;
mod data;
mod errors;
mod layers;
mod reachable;
mod traits;
