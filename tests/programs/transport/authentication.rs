//! Tests who may log in to a node, what users and peers may open, and how a client verifies a node.

use crate::fixtures::wait::spin_until;
use crate::transport::fixtures::commands::print_and_exit;
use crate::transport::fixtures::node::{TestNode, start_linked_pair};
use crate::transport::fixtures::pki::{TestPki, new_key};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::client;
use paxos_ssh_interface::transport::client::{ClientIdentity, DialError};
use paxos_ssh_interface::transport::pki::identity::PeerExpiry;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_server::network::peers::PeerAddress;
use std::sync::Arc;

#[tokio::test]
async fn unknown_credentials_are_rejected_without_revealing_the_reason() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, Settings::default()).await;
    let listed_key = pki.listed_key("bob");
    assert!(node.dial_as(&listed_key).await.is_ok());

    let unknown_key = ClientIdentity::Key(Arc::new(new_key()));
    let other_pki = TestPki::new();
    let mut messages = Vec::new();
    for identity in [unknown_key, other_pki.user("alice"), pki.user_with_host_certificate("alice")]
    {
        let error = node.dial_as(&identity).await.err().unwrap();
        assert!(matches!(error, DialError::Denied { .. }), "{error}");
        messages.push(error.to_string());
    }
    // As in OpenSSH, a key whose certificate is rejected is retried without the certificate. So the
    // node counts one refusal for the unknown key, two for the other cluster's user, and one for
    // the last user, whose certificate russh itself rejects.
    assert_eq!(node.counters.refused_keys.value(), 4);
    assert_eq!(node.counters.authenticated.value(), 1);
    // The messages are identical, except for the credential that was presented.
    assert!(
        messages.iter().all(|message| message.ends_with("in `paxos-ctl logs`")),
        "{messages:?}"
    );
    assert!(node.dial_as(&pki.user("alice")).await.is_ok());
}

#[tokio::test]
async fn the_client_rejects_a_host_with_the_wrong_name_or_an_untrusted_ca() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, Settings::default()).await;
    let mut endpoint = node.endpoint();
    endpoint.host_principal = "node2.test.paxos".to_string();
    let alice = pki.user("alice");
    let error = client::dial(&endpoint, &alice, &Settings::default()).await.err().unwrap();
    assert!(matches!(error, DialError::Host { .. }), "{error}");

    let mut endpoint = node.endpoint();
    endpoint.check = client::HostCheck::by(vec![new_key().public_key().clone()]);
    let error = client::dial(&endpoint, &alice, &Settings::default()).await.err().unwrap();
    assert!(matches!(error, DialError::Host { .. }), "{error}");

    let mut endpoint = node.endpoint();
    endpoint.check = client::HostCheck::by(vec![pki.host_ca()]);
    assert!(client::dial(&endpoint, &alice, &Settings::default()).await.is_ok());
}

#[tokio::test]
async fn users_cannot_open_peer_links_and_peers_cannot_run_commands() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, Settings::default()).await;
    let alice = node.dial_as(&pki.user("alice")).await.unwrap();
    assert!(alice.subsystem("paxos-consensus").await.is_err());
    assert!(alice.subsystem("paxos-bulk").await.is_err());
    let peer = node.dial_as(&pki.peer(2)).await.unwrap();
    assert!(peer.exec(&print_and_exit(0)).await.is_err());
    assert!(peer.subsystem("paxos-rpc-2").await.is_err());
    assert_eq!(node.counters.refused_requests.value(), 4);
    assert!(node.commands.events().is_empty());
}

#[tokio::test]
async fn no_link_is_made_to_a_peer_with_an_unexpected_id() {
    let pki = TestPki::new();
    let node1 = TestNode::start(&pki, 1, Settings::default()).await;
    let node2 = TestNode::start(&pki, 2, Settings::default()).await;
    // Node 1 has the right name and address for node 2, but expects the ID 3 there.
    node1.peers.set_members(vec![PeerAddress { id: NodeId(3), ..node2.as_peer() }]);
    spin_until("two dials have failed", || node1.counters.dials_failed.value() >= 2).await;
    assert_eq!(node1.counters.links_up.value(), 0);
}

#[tokio::test]
async fn a_member_with_an_expired_certificate_is_linked_by_default() {
    let pki = TestPki::new();
    pki.expire_certificate_of_node2(PeerExpiry::Warn);
    let (_node1, node2) = start_linked_pair(&pki, Settings::default()).await;
    assert_eq!(node2.counters.dials_failed.value(), 0);
}

#[tokio::test]
async fn a_member_with_an_expired_certificate_is_rejected_if_expiry_is_enforced() {
    let pki = TestPki::new();
    pki.expire_certificate_of_node2(PeerExpiry::Enforce);
    let node1 = TestNode::start(&pki, 1, Settings::default()).await;
    let node2 = TestNode::start(&pki, 2, Settings::default()).await;
    node2.set_peers(&[&node1]);
    spin_until("a dial has failed", || node2.counters.dials_failed.value() > 0).await;
    assert_eq!(node2.counters.links_up.value(), 0);
    assert!(node1.counters.refused_keys.value() > 0);
}
