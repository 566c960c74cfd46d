//! Messages of gossip, as other nodes send them, and what a node does with them.
//!
//! What decodes encodes to something that means the same, as for all messages. A node takes in any
//! message of a member, and its answer is one that the member can read.

use super::message::stable;
use bytes::Bytes;
use paxos_ssh::gossip::exchange::Gossip;
use paxos_ssh::gossip::record::{Health, Report};
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::wire::peer::gossip::{decode_gossip, encode_gossip};

const MEMBER: NodeId = NodeId(2);

/// Input: the bytes of one message.
///
/// # Panics
/// When something does not hold.
pub fn check(data: &[u8]) {
    let body = Bytes::copy_from_slice(data);
    stable(&body, decode_gossip, encode_gossip);
    let Ok(message) = decode_gossip(&body) else { return };
    let mut node = Gossip::new(NodeId(1), 7, 7);
    node.set_members((1..10).map(|id| (NodeId(id), false)).collect());
    node.linked(MEMBER, true);
    let (address, program) = ("h:1".to_owned(), "0.1".to_owned());
    node.report(Report { health: Health::Healthy, address, program, applied: None });
    // Asked twice: an answer counts only after a question.
    for _ in 0..2 {
        if let Some(reply) = node.step(MEMBER, message.clone()) {
            assert_eq!(decode_gossip(&encode_gossip(&reply)), Ok(reply), "its reply is unreadable");
        }
        node.tick();
    }
    assert!(node.seen().all(|seen| seen.record.id.0 < 10), "it keeps the record of a stranger");
}
