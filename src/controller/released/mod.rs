//! The controller's frozen types of earlier releases, and the functions that use them. The package
//! `paxos-ssh` exports them under their released paths.

#![allow(clippy::missing_errors_doc, reason = "the wrapped functions document their errors")]

pub mod agent_call;
pub mod bench_load;
pub mod calls;
pub mod cli_output;
pub mod cluster;
pub mod host_error;
pub mod inventory;
pub mod keys;
mod membership;
pub mod operations;
pub mod plan;

use paxos_ssh_protocol::released::{wire_answer, wire_failure};
