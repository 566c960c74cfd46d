//! Backward-compatible functions that encode and decode the `Command` type of earlier releases.

use super::store_command::Command;
use crate::wire::DecodeError;
use crate::wire::log::command;
use bytes::Bytes;

pub use command::{publishes_bundle, request_number, written_key};

/// Encodes the command as the value of a log slot.
pub fn encode_command(command: &Command) -> Bytes {
    command::encode_command(&command.clone().into(), None)
}

/// Decodes a command. Its key and value are slices of `input` and are not copied.
///
/// # Errors
/// Fails if the input is malformed, has an unknown version, exceeds a limit, or contains a newer
/// kind of request that this `Command` type cannot represent.
pub fn decode_command(input: &Bytes) -> Result<Command, DecodeError> {
    let newer = || DecodeError::invalid("command", "this type cannot represent the request");
    Command::of(command::decode_command(input)?).ok_or_else(newer)
}
