//! The encoding of released commands.

use super::store_command::Command;
use crate::wire::DecodeError;
use crate::wire::log::command;
use bytes::Bytes;

pub use command::{publishes_bundle, request_number, written_key};

/// The command as one slot's bytes.
pub fn encode_command(command: &Command) -> Bytes {
    command::encode_command(&command.clone().into(), None)
}

/// Reads a command back. Key and value stay slices of `input`.
///
/// # Errors
/// When the bytes are no command of a known version, break a limit, or hold a newer request.
pub fn decode_command(input: &Bytes) -> Result<Command, DecodeError> {
    let newer = || DecodeError::invalid("command", "its request is newer than this type");
    Command::of(command::decode_command(input)?).ok_or_else(newer)
}
