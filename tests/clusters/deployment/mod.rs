//! Tests deployments: interrupted runs, reloaded settings, and the ways in which nodes run.

pub mod interrupted;
mod reload;
mod system_calls;
mod threads;
mod two_sites;
