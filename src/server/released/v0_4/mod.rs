//! Frozen copies of the node's types as of version 0.4, kept for backward compatibility. The types
//! with the same names in the parent module belong to earlier versions.

pub mod event;
pub mod handle;
pub mod peers;
pub mod status;

use paxos_ssh_protocol::released::v0_4::{body, report};
