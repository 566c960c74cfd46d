//! The binary formats that only nodes use: [`peer`] for the messages between nodes, and [`log`] for
//! the records of the log. They follow the rules of [`paxos_ssh_core::codec`].

pub mod log;
pub mod peer;
#[cfg(test)]
mod properties;
