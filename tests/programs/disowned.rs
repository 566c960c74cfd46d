//! Tests that a change of trusted keys immediately closes the connections that lost their trust,
//! and no others. Also tests certificates that expire during or after a login.

use crate::transport_fixture::*;
use bytes::Bytes;
use paxos_ssh::internal::transport::Revocation;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::transport::Lane;
use paxos_ssh::transport::client::{self, ChannelEvent, Connection, DialError, ExecChannel};
use paxos_ssh::transport::pki::bundle::CaRole;
use paxos_ssh::transport::pki::rights::Rights;
use paxos_ssh::transport::settings::Settings;
use std::time::{Duration, Instant, SystemTime};
use support::time_limits;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// The target time for closing a connection. In practice it takes a few milliseconds.
const CUT_MAX: Duration = Duration::from_secs(1);

/// How long to wait before concluding that an event, which would take milliseconds, did not happen.
const NOTHING_HAPPENS: Duration = Duration::from_millis(300);

/// A command that runs until its input ends, as a batch does.
async fn running(connection: &Connection) -> ExecChannel {
    let mut channel = connection.exec("cat").await.unwrap();
    goes_on(&mut channel).await;
    channel
}

async fn goes_on(channel: &mut ExecChannel) {
    channel.send(Bytes::from_static(b"line\n")).await.unwrap();
    let echo = within("an echo", channel.next()).await;
    assert_eq!(echo, ChannelEvent::Stdout(Bytes::from_static(b"line\n")));
}

/// Demands that the node closes the channel, although the client sends nothing and no timeout
/// expires.
async fn is_cut(channel: &mut ExecChannel, since: Instant) {
    let event = within("the end of the connection", channel.next()).await;
    assert!(matches!(event, ChannelEvent::Closed(_)), "{event:?}");
    time_limits::check("the cut", since.elapsed(), CUT_MAX);
}

#[tokio::test]
async fn a_revoked_operator_loses_the_connection_and_others_keep_theirs() {
    let cluster = Cluster::new();
    let node = cluster.node(1, without_timeouts()).await;
    let (alice, bob) = (cluster.person("alice"), cluster.person("bob"));
    let (alices, bobs) = (node.dial_as(&alice).await.unwrap(), node.dial_as(&bob).await.unwrap());
    let (mut alices_batch, mut bobs_batch) = (running(&alices).await, running(&bobs).await);
    let mut alices_second = running(&alices).await;

    let begun = Instant::now();
    cluster.revoke(&[Revocation::KeyId("alice@test/7".to_owned())]);
    is_cut(&mut alices_batch, begun).await;
    is_cut(&mut alices_second, begun).await;
    assert!(matches!(node.dial_as(&alice).await, Err(DialError::Denied { .. })));
    goes_on(&mut bobs_batch).await;
    assert!(node.dial_as(&bob).await.is_ok());
    assert_eq!(node.counters.disowned.value(), 1, "one connection, of one person");
}

#[tokio::test]
async fn a_session_that_does_not_read_is_cut_as_well() {
    let cluster = Cluster::new();
    let node = cluster.node(1, without_timeouts()).await;
    let connection = node.dial_as(&cluster.person("alice")).await.unwrap();
    let mut channel = connection.exec("wait").await.unwrap();
    node.wait_seen("alice Exec(\"wait\")").await;
    cluster.revoke(&[Revocation::KeyId("alice@test/7".to_owned())]);
    is_cut(&mut channel, Instant::now()).await;
    // The session's handler is notified too.
    node.wait_seen("gone").await;
}

#[tokio::test]
async fn a_change_that_takes_nothing_away_ends_no_connection() {
    let cluster = Cluster::new();
    let node = cluster.node(1, without_timeouts()).await;
    let carol = cluster.listed_key("carol");
    let (alices, carols) = (
        node.dial_as(&cluster.person("alice")).await.unwrap(),
        node.dial_as(&carol).await.unwrap(),
    );
    let (mut alices_batch, mut carols_batch) = (running(&alices).await, running(&carols).await);
    for _ in 0..3 {
        cluster.revoke(&[Revocation::Serial(CaRole::Peer, 7)]);
    }
    tokio::time::sleep(NOTHING_HAPPENS).await;
    goes_on(&mut alices_batch).await;
    goes_on(&mut carols_batch).await;
    assert_eq!(node.counters.disowned.value(), 0);
}

/// A certificate is checked at login. A connection outlives its expiry, whatever else changes.
#[tokio::test]
async fn time_that_passes_ends_no_connection() {
    let cluster = Cluster::new();
    let node = cluster.node(1, without_timeouts()).await;
    let dave = cluster.person_for(3, "dave");
    let over = SystemTime::now() + Duration::from_secs(3);
    let connection = node.dial_as(&dave).await.unwrap();
    let mut batch = running(&connection).await;
    let rest = over.duration_since(SystemTime::now()).unwrap_or_default();
    tokio::time::sleep(rest + Duration::from_secs(1)).await;
    cluster.revoke(&[Revocation::KeyId("nobody".to_owned())]);
    assert!(matches!(node.dial_as(&dave).await, Err(DialError::Denied { .. })), "it ran out");
    goes_on(&mut batch).await;
    let begun = Instant::now();
    cluster.revoke(&[Revocation::KeyId("dave@test/7".to_owned())]);
    is_cut(&mut batch, begun).await;
}

#[tokio::test]
async fn removing_a_ca_closes_the_connections_of_its_certificates() {
    let cluster = Cluster::new();
    let node = cluster.node(1, without_timeouts()).await;
    let carol = cluster.listed_key("carol");
    let (alices, carols) = (
        node.dial_as(&cluster.person("alice")).await.unwrap(),
        node.dial_as(&carol).await.unwrap(),
    );
    let (mut alices_batch, mut carols_batch) = (running(&alices).await, running(&carols).await);
    let begun = Instant::now();
    cluster.believe(
        |bundle| bundle.ca_keys.retain(|known| known.role != CaRole::Operator),
        |_| Rights::all(),
    );
    is_cut(&mut alices_batch, begun).await;
    goes_on(&mut carols_batch).await;
}

#[tokio::test]
async fn a_plain_key_with_other_rights_has_to_log_in_again() {
    let cluster = Cluster::new();
    let node = cluster.node(1, without_timeouts()).await;
    let (carol, dan) = (cluster.listed_key("carol"), cluster.listed_key("dan"));
    let (carols, dans) = (node.dial_as(&carol).await.unwrap(), node.dial_as(&dan).await.unwrap());
    let (mut carols_batch, mut dans_batch) = (running(&carols).await, running(&dans).await);
    let begun = Instant::now();
    let rights = |name: &str| match name {
        "carol" => "read".parse().unwrap(),
        _ => Rights::all(),
    };
    cluster.believe(|_| (), rights);
    is_cut(&mut carols_batch, begun).await;
    assert!(node.dial_as(&carol).await.is_ok(), "with what it may do now");
    goes_on(&mut dans_batch).await;
}

#[tokio::test]
async fn links_with_a_revoked_node_end_both_ways_and_the_others_stay() {
    let cluster = Cluster::new();
    let print = cluster.prepare(2);
    let settings = without_timeouts();
    let (one, two) = cluster.pair(settings.clone()).await;
    let three = cluster.node(3, settings).await;
    one.know(&[&two, &three]);
    three.know(&[&one]);
    within("links", one.events.wait_ups(NodeId(3), 2)).await;
    within("links", three.events.wait_ups(NodeId(1), 2)).await;

    cluster.revoke(&[Revocation::Fingerprint(print)]);
    let begun = Instant::now();
    // Both the outgoing and the incoming links must close.
    within("links to end", one.events.wait_downs(NodeId(2), 2)).await;
    within("links to end", two.events.wait_downs(NodeId(1), 2)).await;
    time_limits::check("the cut", begun.elapsed(), CUT_MAX);
    // Node 1 closed two outgoing and two incoming connections.
    assert!(one.counters.disowned.value() >= 4, "{}", one.counters.disowned.value());
    let heard = one.events.frames().len();
    two.peers.send(NodeId(1), Lane::Consensus, Bytes::from_static(b"lost"));
    three.peers.send(NodeId(1), Lane::Consensus, Bytes::from_static(b"heard"));
    let frames = within("a frame", one.events.wait_frames(heard + 1)).await;
    assert_eq!(frames[heard].0, NodeId(3));
    for (node, peer) in [(&one, NodeId(3)), (&three, NodeId(1))] {
        assert!(node.events.downs().iter().all(|(id, _)| *id != peer), "{peer} was cut as well");
    }
}

/// Passes on what a server sends up to the end of the key exchange, which is not encrypted.
async fn pass_key_exchange(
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
        if packet[1] == MSG_NEWKEYS {
            return;
        }
    }
}

#[tokio::test]
async fn a_certificate_that_expires_during_the_login_is_named_as_expired() {
    const VALID_SECONDS: u8 = 2;
    let cluster = Cluster::new();
    let node = cluster.node(1, without_timeouts()).await;
    let proxy = TcpListener::bind((node.address.ip(), 0)).await.unwrap();
    let (address, port) = (node.address, proxy.local_addr().unwrap().port());
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = proxy.accept().await.unwrap().0.into_split();
        let (from_node, mut to_node) = TcpStream::connect(address).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_node).await });
        let mut from_node = BufReader::new(from_node);
        pass_key_exchange(&mut from_node, &mut to_client).await;
        tokio::time::sleep(Duration::from_secs(VALID_SECONDS.into())).await;
        tokio::io::copy(&mut from_node, &mut to_client).await
    });
    let alice = cluster.person_for(VALID_SECONDS.into(), "alice");
    let endpoint = client::Endpoint { port, ..node.endpoint() };
    let error = client::dial(&endpoint, &alice, &Settings::default()).await.err().unwrap();
    assert!(error.to_string().contains("which expired at"), "{error}");
}
