//! Everything that one node may send to another.
//!
//! `envelope` is what a frame of kind message holds. Its second byte gives the kind:
//!
//! * `message`: the protocol.
//! * `rollback`: the highest pledge that the sender saw from the receiver.
//! * `store_call`: requests of a node without a store, and the answers. `store_question` lays out
//!   the questions among them.
//! * `trace_call`: recorded events about a slot.
//! * `snapshot_call` and `store_claim`: snapshots and the state of stores.
//! * `member_call`: membership.
//! * `condition`: a node's own faults, and padding that tests a link.
//! * `sites`: distances, and the leader's place.
//!
//! `call_back` has kinds of its own in such frames. `gossip` has connections of its own.

pub mod call_back;
pub mod condition;
pub(crate) mod envelope;
pub mod gossip;
pub mod member_call;
pub mod message;
mod rollback;
pub mod sites;
pub mod snapshot_call;
pub mod store_call;
pub(crate) mod store_claim;
pub(crate) mod store_question;
pub mod trace_call;

#[doc(hidden)]
pub use crate::released::v0_4::body;
#[doc(hidden)]
pub use crate::released::wire_peer::*;
