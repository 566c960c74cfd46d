//! Lets tests create callers and inspect the errors of a node.

use crate::node::start::genesis::FoundingError;
use crate::node::state::caller::Caller;
use bytes::Bytes;
use paxos_ssh_core::store::operation::Command;
use paxos_ssh_interface::wire::error::Code;

/// Creates a caller that has the given user name and permission to write all keys.
pub fn caller(user: &str) -> Caller {
    Caller::named(user)
}

/// Returns the caller's user name.
pub fn user_of(caller: &Caller) -> &str {
    caller.user()
}

/// Returns the error code with which a node exits after `error`.
pub fn failure_code(error: &FoundingError) -> Code {
    error.failure_code()
}

/// Encodes the command as the value of a log slot, without a deadline.
pub fn encode_command(command: &Command) -> Bytes {
    paxos_ssh_core::codec::command::encode_command(command, None)
}
