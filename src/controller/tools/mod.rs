//! Commands that inspect or use a cluster. [`check`] tests the hosts, [`verify`] tests the Paxos
//! roles, and [`bench`](mod@bench) measures performance. [`status`] reports health and suggests
//! fixes, and [`backup`] saves a snapshot of the store.

pub mod backup;
pub mod bench;
pub mod check;
pub mod status;
#[cfg(test)]
mod tests;
pub mod verify;
