//! Decodes a chosen entry before it is applied.

use bytes::Bytes;
use paxos_ssh_core::codec::command::{decode_command, publishes_bundle};
use paxos_ssh_core::codec::marks::{decode_renewal, decode_upkeep, split_mark, split_sent_after};
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::store::machine::Contents;

/// Decodes the parts of an entry that this node needs. A node without a store does not execute
/// clients' commands, so it decodes a `Command` only if that publishes a trust bundle.
#[inline]
pub(super) fn contents(entry: &Entry<Bytes>, has_store: bool) -> Contents {
    let Payload::Command(bytes) = &entry.payload else { return Contents::default() };
    // A command may be prefixed with a mark, which identifies the leader that proposed it, and with
    // a lower bound on when its client sent it.
    let (mark, inner) = split_mark(bytes);
    let (sent_after, _) = split_sent_after(inner);
    // Decoding should never fail, because the submitting node has validated the command. If it does
    // fail, every node treats the command as a no-op.
    let inner = bytes.slice_ref(inner);
    if (has_store || publishes_bundle(&inner))
        && let Ok(command) = decode_command(&inner)
    {
        return Contents { mark, command: Some(command), upkeep: None, renewal: None, sent_after };
    }
    let renewal = decode_renewal(&inner);
    Contents { mark, command: None, upkeep: decode_upkeep(&inner).ok(), renewal, sent_after: None }
}
