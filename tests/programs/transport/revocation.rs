//! Tests that a change of trusted keys immediately closes the connections that are no longer
//! trusted, and no others. Also tests certificates that expire during or after a login.
//!
//! A node's `disowned` counter is the number of connections that it has closed for this reason.

use crate::fixtures::wait::wait_for;
use crate::transport::fixtures::commands::{ECHO, RUN_UNTIL_CANCELLED, SessionEvent};
use crate::transport::fixtures::node::{
    LINKS_PER_PEER, TestNode, start_linked_pair, without_timeouts,
};
use crate::transport::fixtures::pki::{SERIAL, TestPki, key_id, new_key};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::client;
use paxos_ssh_interface::transport::client::{
    ChannelEvent, ClientIdentity, Connection, DialError, ExecChannel,
};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::transport::pki::trust_bundle::Revocation;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_server::network::Lane;
use russh::keys::PrivateKey;
use std::time::{Duration, Instant};
use support::time_limits;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// The target time for closing a connection. In practice it takes a few milliseconds.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(1);

/// How long to wait before concluding that an event, which would take milliseconds, did not happen.
const QUIET_PERIOD: Duration = Duration::from_millis(300);

/// Starts a command that echoes its input, and so stays open until the node closes it.
async fn start_echo(connection: &Connection) -> ExecChannel {
    let mut channel = connection.exec(ECHO).await.unwrap();
    assert_echoes(&mut channel).await;
    channel
}

/// Asserts that a command from [`start_echo`] is still running.
async fn assert_echoes(channel: &mut ExecChannel) {
    channel.send(Bytes::from_static(b"line\n")).await.unwrap();
    let echo = wait_for("an echo", channel.next()).await;
    assert_eq!(echo, ChannelEvent::Stdout(Bytes::from_static(b"line\n")));
}

/// Asserts that the node closes the channel soon after `since`, although the client sends nothing
/// and no timeout expires.
async fn assert_closed(channel: &mut ExecChannel, since: Instant) {
    let event = wait_for("the end of the connection", channel.next()).await;
    assert!(matches!(event, ChannelEvent::Closed(_)), "{event:?}");
    time_limits::check("closing the connection", since.elapsed(), CLOSE_TIME_MAX);
}

#[tokio::test]
async fn a_revoked_user_is_disconnected_and_other_users_are_not() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, without_timeouts()).await;
    let (alice, bob) = (pki.user("alice"), pki.user("bob"));
    let (alice_connection, bob_connection) =
        (node.dial_as(&alice).await.unwrap(), node.dial_as(&bob).await.unwrap());
    let (mut alice_channel, mut bob_channel) =
        (start_echo(&alice_connection).await, start_echo(&bob_connection).await);
    let mut second_alice_channel = start_echo(&alice_connection).await;

    let started = Instant::now();
    pki.revoke(&[Revocation::KeyId(key_id("alice"))]);
    assert_closed(&mut alice_channel, started).await;
    assert_closed(&mut second_alice_channel, started).await;
    assert!(matches!(node.dial_as(&alice).await, Err(DialError::Denied { .. })));
    assert_echoes(&mut bob_channel).await;
    assert!(node.dial_as(&bob).await.is_ok());
    assert_eq!(node.counters.disowned.value(), 1, "only alice's connection should be closed");
}

#[tokio::test]
async fn a_session_that_is_not_reading_input_is_closed_too() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, without_timeouts()).await;
    let connection = node.dial_as(&pki.user("alice")).await.unwrap();
    let mut channel = connection.exec(RUN_UNTIL_CANCELLED).await.unwrap();
    node.commands.wait_event(SessionEvent::started("alice", RUN_UNTIL_CANCELLED), 1).await;
    pki.revoke(&[Revocation::KeyId(key_id("alice"))]);
    assert_closed(&mut channel, Instant::now()).await;
    // The session's handler is notified too.
    node.commands.wait_event(SessionEvent::ClientGone, 1).await;
}

#[tokio::test]
async fn an_unrelated_revocation_closes_no_connection() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, without_timeouts()).await;
    let carol = pki.listed_key("carol");
    let (alice_connection, carol_connection) =
        (node.dial_as(&pki.user("alice")).await.unwrap(), node.dial_as(&carol).await.unwrap());
    let (mut alice_channel, mut carol_channel) =
        (start_echo(&alice_connection).await, start_echo(&carol_connection).await);
    // Alice's certificate has this serial number too, but is from another CA.
    for _ in 0..3 {
        pki.revoke(&[Revocation::Serial(CaRole::Peer, SERIAL)]);
    }
    tokio::time::sleep(QUIET_PERIOD).await;
    assert_echoes(&mut alice_channel).await;
    assert_echoes(&mut carol_channel).await;
    assert_eq!(node.counters.disowned.value(), 0);
}

/// Returns the key of a user who has a certificate.
fn key_of(user: &ClientIdentity) -> &PrivateKey {
    let ClientIdentity::Certificate { key, .. } = user else { panic!("there is no certificate") };
    key
}

#[tokio::test]
async fn a_connection_is_closed_when_its_certificate_expires_unless_that_was_renewed() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, without_timeouts()).await;
    // Erin's certificate is created first, so it does not expire after Dave's.
    let erin = pki.user_expiring_in(5, "erin");
    let dave = pki.user_expiring_in(5, "dave");
    let dave_connection = node.dial_as(&dave).await.unwrap();
    let erin_connection = node.dial_as(&erin).await.unwrap();
    let mut dave_channel = start_echo(&dave_connection).await;
    let mut erin_channel = start_echo(&erin_connection).await;
    assert!(erin_connection.renew(&pki.user_certificate(key_of(&erin), "erin")).await);

    let event = wait_for("the expiry", dave_channel.next()).await;
    assert!(matches!(event, ChannelEvent::Closed(_)), "{event:?}");
    assert!(dave_connection.exec(ECHO).await.is_err());
    assert!(matches!(node.dial_as(&dave).await, Err(DialError::Denied { .. })));
    // An unrelated revocation makes the node check all of its connections again.
    pki.revoke(&[Revocation::KeyId("nobody".to_owned())]);
    tokio::time::sleep(QUIET_PERIOD).await;
    assert_echoes(&mut erin_channel).await;
    let started = Instant::now();
    pki.revoke(&[Revocation::KeyId(key_id("erin"))]);
    assert_closed(&mut erin_channel, started).await;
}

#[tokio::test]
async fn revoking_the_certificate_of_the_login_closes_a_renewed_connection() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, without_timeouts()).await;
    let alice = pki.user("alice");
    let connection = node.dial_as(&alice).await.unwrap();
    let mut channel = start_echo(&connection).await;
    for _ in 0..2 {
        assert!(connection.renew(&pki.next_certificate(key_of(&alice), "alice")).await);
    }
    assert_echoes(&mut channel).await;
    let started = Instant::now();
    pki.revoke(&[Revocation::KeyId(key_id("alice"))]);
    assert_closed(&mut channel, started).await;
}

#[tokio::test]
async fn only_a_valid_certificate_for_the_same_key_and_user_renews_a_connection() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, without_timeouts()).await;
    let alice = pki.user("alice");
    let connection = node.dial_as(&alice).await.unwrap();
    let key = key_of(&alice);
    for (fault, certificate) in [
        ("another key", pki.user_certificate(&new_key(), "alice")),
        ("another user", pki.user_certificate(key, "bob")),
        ("another CA", TestPki::new().user_certificate(key, "alice")),
        ("other permissions", pki.certificate_with(key, "alice", "read", 3600)),
        ("a past expiry", pki.certificate_with(key, "alice", "admin", -1)),
    ] {
        assert!(!connection.renew(&certificate).await, "a certificate with {fault} was accepted");
    }
    assert!(connection.subsystem("paxos-renew half a certificate").await.is_err());
    assert!(connection.renew(&pki.certificate_with(key, "alice", "admin", 60)).await);
    start_echo(&connection).await;
}

#[tokio::test]
async fn removing_a_ca_closes_the_connections_of_its_certificates() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, without_timeouts()).await;
    let carol = pki.listed_key("carol");
    let (alice_connection, carol_connection) =
        (node.dial_as(&pki.user("alice")).await.unwrap(), node.dial_as(&carol).await.unwrap());
    let (mut alice_channel, mut carol_channel) =
        (start_echo(&alice_connection).await, start_echo(&carol_connection).await);
    let started = Instant::now();
    pki.update_trust(
        |bundle| bundle.ca_keys.retain(|ca| ca.role != CaRole::Operator),
        |_| Rights::all(),
    );
    assert_closed(&mut alice_channel, started).await;
    assert_echoes(&mut carol_channel).await;
}

#[tokio::test]
async fn a_listed_key_must_log_in_again_when_its_permissions_change() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, without_timeouts()).await;
    let (carol, dan) = (pki.listed_key("carol"), pki.listed_key("dan"));
    let (carol_connection, dan_connection) =
        (node.dial_as(&carol).await.unwrap(), node.dial_as(&dan).await.unwrap());
    let (mut carol_channel, mut dan_channel) =
        (start_echo(&carol_connection).await, start_echo(&dan_connection).await);
    let started = Instant::now();
    let rights_of = |name: &str| match name {
        "carol" => "read".parse().unwrap(),
        _ => Rights::all(),
    };
    pki.update_trust(|_| (), rights_of);
    assert_closed(&mut carol_channel, started).await;
    assert!(node.dial_as(&carol).await.is_ok(), "carol cannot log in again");
    assert_echoes(&mut dan_channel).await;
}

#[tokio::test]
async fn only_the_links_to_and_from_a_revoked_node_are_closed() {
    let pki = TestPki::new();
    let node2_fingerprint = pki.prepare_node_keys(2);
    let settings = without_timeouts();
    let (node1, node2) = start_linked_pair(&pki, settings.clone()).await;
    let node3 = TestNode::start(&pki, 3, settings).await;
    node1.set_peers(&[&node2, &node3]);
    node3.set_peers(&[&node1]);
    node1.wait_linked_to(NodeId(3)).await;
    node3.wait_linked_to(NodeId(1)).await;

    pki.revoke(&[Revocation::Fingerprint(node2_fingerprint)]);
    let started = Instant::now();
    // Both the outgoing and the incoming links must close.
    wait_for("the links to close", node1.events.wait_links_down(NodeId(2), LINKS_PER_PEER)).await;
    wait_for("the links to close", node2.events.wait_links_down(NodeId(1), LINKS_PER_PEER)).await;
    time_limits::check("closing the links", started.elapsed(), CLOSE_TIME_MAX);
    // Node 1 closed two outgoing and two incoming connections.
    assert!(node1.counters.disowned.value() >= 4, "{}", node1.counters.disowned.value());

    // Node 1 receives frames from node 3, but not from node 2.
    let frames_before = node1.events.frames().len();
    node2.peers.send(NodeId(1), Lane::Consensus, Bytes::from_static(b"lost"));
    node3.peers.send(NodeId(1), Lane::Consensus, Bytes::from_static(b"heard"));
    let frames = wait_for("a frame", node1.events.wait_frames(frames_before + 1)).await;
    assert_eq!(frames[frames_before].from, NodeId(3));
    for (node, peer) in [(&node1, NodeId(3)), (&node3, NodeId(1))] {
        assert!(
            node.events.links_down().iter().all(|(id, _)| *id != peer),
            "lost a link to {peer}"
        );
    }
}

/// Forwards what a server sends up to the end of the key exchange, which is not encrypted.
async fn forward_key_exchange(
    server: &mut (impl AsyncBufReadExt + Unpin),
    client: &mut (impl AsyncWriteExt + Unpin),
) {
    /// RFC 4253, section 12.
    const MSG_NEWKEYS: u8 = 21;
    let mut version = Vec::new();
    server.read_until(b'\n', &mut version).await.unwrap();
    client.write_all(&version).await.unwrap();
    loop {
        let length = server.read_u32().await.unwrap();
        let mut packet = vec![0; length as usize];
        server.read_exact(&mut packet).await.unwrap();
        client.write_all(&[&length.to_be_bytes()[..], &packet].concat()).await.unwrap();
        // The message type follows the padding length.
        if packet[1] == MSG_NEWKEYS {
            return;
        }
    }
}

#[tokio::test]
async fn a_certificate_that_expires_during_the_login_is_reported_as_expired() {
    const VALID_SECONDS: u8 = 2;
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, without_timeouts()).await;
    let proxy = TcpListener::bind((node.address.ip(), 0)).await.unwrap();
    let (address, port) = (node.address, proxy.local_addr().unwrap().port());
    // The proxy stalls the login after the key exchange, until the certificate has expired.
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = proxy.accept().await.unwrap().0.into_split();
        let (from_node, mut to_node) = TcpStream::connect(address).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_node).await });
        let mut from_node = BufReader::new(from_node);
        forward_key_exchange(&mut from_node, &mut to_client).await;
        tokio::time::sleep(Duration::from_secs(VALID_SECONDS.into())).await;
        tokio::io::copy(&mut from_node, &mut to_client).await
    });
    let alice = pki.user_expiring_in(VALID_SECONDS.into(), "alice");
    let endpoint = client::Endpoint { port, ..node.endpoint() };
    let error = client::dial(&endpoint, &alice, &Settings::default()).await.err().unwrap();
    assert!(error.to_string().contains("which expired at"), "{error}");
}
