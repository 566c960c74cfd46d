//! The frozen types of earlier releases: their definitions, their conversions to the current types,
//! and the functions that use them. The package `paxos-ssh` exports them under their released
//! paths.

#![allow(clippy::missing_errors_doc, reason = "the wrapped functions document their errors")]

pub mod api;
pub mod node_event;
pub mod node_links;
pub mod settings;
pub mod sidecar_ask;
pub mod sidecar_calls;
pub mod sidecar_types;
pub mod v0_4;

use paxos_ssh_protocol::released::{
    store_call, store_command, wire_failure, wire_member_call, wire_peer, wire_request, wire_verb,
};
