//! Fuzzes the decoding and handling of gossip messages.
//!
//! A decoded message must round-trip. A node must handle any message from a member, and its reply
//! must be decodable.

use super::message::stable;
use bytes::Bytes;
use paxos_ssh_core::gossip::exchange::Gossip;
use paxos_ssh_core::gossip::record::{Health, Report};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::formats::peer::gossip::{decode_gossip, encode_gossip};

const MEMBER: NodeId = NodeId(2);

/// Input: the bytes of one message.
///
/// # Panics
/// If a checked property is violated.
pub fn check(data: &[u8]) {
    let body = Bytes::copy_from_slice(data);
    stable(&body, decode_gossip, encode_gossip);
    let Ok(message) = decode_gossip(&body) else { return };
    let mut node = Gossip::new(NodeId(1), 7, 7);
    node.set_members((1..10).map(|id| (NodeId(id), false)).collect());
    node.linked(MEMBER);
    let (address, program) = ("h:1".to_owned(), "0.1".to_owned());
    node.report(Report { health: Health::Healthy, address, program, applied: None });
    // Deliver the message twice, because a response is processed only after a request was sent.
    for _ in 0..2 {
        if let Some(reply) = node.step(MEMBER, message.clone()) {
            assert_eq!(decode_gossip(&encode_gossip(&reply)), Ok(reply), "its reply is unreadable");
        }
        node.tick();
    }
    assert!(node.seen().all(|seen| seen.record.id.0 < 10), "it keeps the record of a stranger");
}
