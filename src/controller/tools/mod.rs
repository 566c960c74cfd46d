//! Commands that look at a cluster or use it: [`check`] tests hosts, [`verify`] the roles and
//! [`bench`](mod@bench) the speed. [`status`] says what to do next, and [`backup`] saves the store.

pub mod backup;
pub mod bench;
pub mod check;
pub mod status;
#[cfg(test)]
mod tests;
pub mod verify;
