//! The messages between clients and nodes, and their binary encoding, which follows the rules of
//! [`paxos_ssh_core::codec`].

pub mod agent_frame;
pub mod build;
pub mod client_request;
pub mod error;
mod event_frame;
pub mod frame;
pub mod local;
pub mod rpc;
pub mod rpc_size;
pub mod start_lines;
