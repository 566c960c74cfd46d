//! The encodings of all messages between nodes.
//!
//! `envelope` decodes the body of a `FrameKind::Message` frame. The second byte of the body is the
//! message's kind, which selects one of these modules:
//!
//! * `message`: the Paxos protocol.
//! * `rollback`: the check that detects an acceptor whose log was rolled back.
//! * `history`: the check that two nodes have the same chosen entries.
//! * `store_call` and `store_question`: client requests that are forwarded to a node that stores
//!   the data, and their responses.
//! * `trace_call`: the recorded protocol events of a slot.
//! * `snapshot_call` and `store_claim`: snapshot transfer, and reports on the state of a store.
//! * `member_call`: membership.
//! * `condition`: reports of a node's own faults, and padding that tests a link.
//! * `link_test`: measurements of a node's incoming bandwidth.
//! * `sites`: round-trip times and leader placement.
//!
//! Three modules bypass `envelope`. The first two use the same frames, with their own kind bytes:
//!
//! * `call_back` sets up connections to nodes behind NAT.
//! * `presence` identifies the process at the other end of a link.
//! * `gossip` spreads the status of non-voting nodes, over separate connections.

pub mod call_back;
pub mod condition;
pub mod envelope;
pub mod gossip;
pub mod history;
pub mod link_test;
pub mod member_call;
pub mod message;
pub mod presence;
mod rollback;
pub mod sites;
pub mod snapshot_call;
pub mod store_call;
pub mod store_claim;
pub(crate) mod store_question;
pub mod trace_call;
