//! The frozen types of earlier releases: their definitions, their conversions to the current types,
//! and the functions that use them. The package `paxos-ssh` exports them under their released
//! paths.

#![allow(clippy::missing_errors_doc, reason = "the wrapped functions document their errors")]

pub mod renamed;
pub mod store_call;
pub mod store_command;
pub mod v0_4;
pub mod wire_answer;
pub mod wire_command;
pub mod wire_failure;
pub mod wire_member_call;
pub mod wire_peer;
pub mod wire_request;
pub mod wire_rpc;
pub mod wire_verb;
pub mod wire_words;
