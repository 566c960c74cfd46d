//! Tests which reconnections count as breaks. The status reports a link that keeps breaking.

use crate::fixtures::wait::wait_for;
use crate::transport::fixtures::node::{LINKS_PER_PEER, TestNode, without_timeouts};
use crate::transport::fixtures::pki::TestPki;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::pki::trust_bundle::Revocation;
use paxos_ssh_server::network::peers::PeerAddress;
use russh::keys::HashAlg;
use std::sync::Arc;
use std::time::Duration;
use support::free_port;
use support::relay::Relay;

#[tokio::test]
async fn a_cut_connection_counts_as_a_break_and_a_key_rotation_does_not() {
    let pki = TestPki::new();
    let node1 = TestNode::start(&pki, 1, without_timeouts()).await;
    let node2 = TestNode::start(&pki, 2, without_timeouts()).await;
    let port = free_port();
    let relay = Relay::start(port, node2.address.port(), Duration::ZERO);
    let address = format!("127.0.0.1:{port}");
    node1.peers.set_members(vec![PeerAddress { address, ..node2.as_peer() }]);
    let mut links = 0;
    let mut breaks_once_linked = async || {
        links += LINKS_PER_PEER;
        wait_for("new links", node1.events.wait_links_up(NodeId(2), links)).await;
        node1.peers.bulk_lane(NodeId(2)).unwrap().breaks
    };
    assert_eq!(breaks_once_linked().await, 0);
    // The listening node closes the links for the dialling node's key, and vice versa.
    for node in [&node1, &node2, &node1, &node2] {
        let old = node.keys.swap(Arc::new(pki.node_keys(node.id)));
        let fingerprint = old.peer_key.fingerprint(HashAlg::Sha256).to_string();
        pki.revoke(&[Revocation::Fingerprint(fingerprint)]);
        assert_eq!(breaks_once_linked().await, 0, "after a new key for node {}", node.id);
    }
    for cuts in 1..=4 {
        relay.cut();
        assert_eq!(breaks_once_linked().await, cuts);
    }
}
