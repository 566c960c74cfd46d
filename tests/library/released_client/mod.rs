//! Programs that were written for a released client still work with today's.
//!
//! Each `v…` module declares the documented Rust client of a release, or what that release added,
//! and the compiler checks it. Never change such a module to make it compile: keep the old item,
//! as `docs/internals/architecture.md` describes. A new release gets a module of its own.

#![allow(dead_code, reason = "to compile it is the test")]

#[macro_use]
mod checks;
mod python;
mod v0_2_0;
mod v0_3_0;
mod v0_4_0;
mod v0_6_0;
