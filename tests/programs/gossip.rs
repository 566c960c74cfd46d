//! Tests gossip connections: they are opened on demand, carry responses back, and are rate limited.

use crate::transport_fixture::*;
use bytes::{Bytes, BytesMut};
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::transport::Lane;
use paxos_ssh::transport::client::{ChannelEvent, ExecChannel};
use paxos_ssh::transport::peers::gossip::GOSSIP_SUBSYSTEM;
use paxos_ssh::transport::settings::Settings;
use paxos_ssh::wire::frame::{FrameKind, Hello, PROTOCOL_VERSIONS, encode_hello, put_frame};
use std::time::{Duration, Instant};
use support::time_limits;

#[tokio::test]
async fn both_ends_of_an_exchange_use_one_connection() {
    let cluster = Cluster::new();
    let (one, two) = cluster.pair(Settings::default()).await;
    let connections = || two.counters.authenticated.value();
    let before = connections();
    let mut links = one.peers.gossip_links();
    for round in 0..3 {
        links.send(two.as_peer(), Bytes::from(vec![round; 200]));
        let question = within("a question", two.events.take_gossip(1)).await.remove(0);
        assert_eq!((question.from, &question.body[..]), (NodeId(1), &[round; 200][..]));
        question.replies.try_send(Bytes::from_static(b"answer")).unwrap();
        let answer = within("the answer", one.events.take_gossip(1)).await.remove(0);
        assert_eq!((answer.from, &answer.body[..]), (NodeId(2), &b"answer"[..]));
        answer.replies.try_send(Bytes::from_static(b"more")).unwrap();
        let more = within("what is sent in return", two.events.take_gossip(1)).await.remove(0);
        assert_eq!(&more.body[..], b"more");
    }
    assert_eq!(connections(), before + 1);
    drop(links);
    assert!(one.events.frames().is_empty() && two.events.frames().is_empty());
}

/// Opens a channel as node 3 and sends the `Hello` greeting.
pub(crate) async fn greeted(cluster: &Cluster, node: &TestNode, subsystem: &str) -> ExecChannel {
    let connection = node.dial_as(&cluster.peer(3)).await.unwrap();
    let mut channel = connection.subsystem(subsystem).await.unwrap();
    let hello = Hello {
        protocol: PROTOCOL_VERSIONS,
        cluster: "c1".to_owned(),
        node: 3,
        software: "test".to_owned(),
    };
    let mut out = BytesMut::new();
    put_frame(&mut out, FrameKind::Hello, &encode_hello(&hello));
    channel.send(out.freeze()).await.unwrap();
    let greeting = within("a greeting", channel.next()).await;
    assert!(matches!(greeting, ChannelEvent::Stdout(_)), "{greeting:?}");
    // The channel holds its connection open.
    channel
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_gossip_is_read_slowly_and_delays_nothing_else() {
    let cluster = Cluster::new();
    let (one, two) = cluster.pair(Settings::default()).await;
    let channel = greeted(&cluster, &two, GOSSIP_SUBSYSTEM).await;
    let mut piece = BytesMut::new();
    (0..50).for_each(|_| put_frame(&mut piece, FrameKind::Message, &[7; 140]));
    let piece = piece.freeze();
    let (begun, lasts) = (Instant::now(), Duration::from_secs(3));
    let flood = tokio::spawn(tokio::time::timeout(lasts, async move {
        while channel.send(piece.clone()).await.is_ok() {}
    }));
    let mut took = Vec::new();
    for beat in 1.. {
        let sent = Instant::now();
        one.peers.send(NodeId(2), Lane::Consensus, Bytes::from_static(b"beat"));
        within("a heartbeat", two.events.wait_frames(beat)).await;
        took.push(sent.elapsed());
        tokio::time::sleep(Duration::from_millis(10)).await;
        if begun.elapsed() > lasts {
            break;
        }
    }
    assert!(flood.await.unwrap().is_err(), "the connection was cut");
    let (taken, refused) = (two.events.take_gossip(1).await.len(), &two.counters.gossip_refused);
    // If heartbeats were read as slowly as the flood, most would take half a second.
    took.sort();
    let usual = took[took.len() / 2];
    println!("{taken} taken, {} refused; a heartbeat took {usual:?}", refused.value());
    assert!(taken < 20 * 16, "{taken} messages were taken");
    assert!((1..20_000).contains(&refused.value()), "{} were read", refused.value());
    time_limits::check("a heartbeat", usual, Duration::from_millis(250));
}

#[tokio::test]
async fn a_message_that_is_too_long_ends_the_connection_before_it_is_there() {
    let cluster = Cluster::new();
    let node = cluster.node(2, Settings::default()).await;
    let mut channel = greeted(&cluster, &node, GOSSIP_SUBSYSTEM).await;
    let mut long = BytesMut::new();
    put_frame(&mut long, FrameKind::Message, &vec![0; 1 << 20]);
    channel.send(long.freeze().slice(..1000)).await.unwrap();
    let ended = within("the end", channel.next()).await;
    let ChannelEvent::Closed(reason) = ended else { panic!("{ended:?}") };
    assert!(reason.contains("limit is 16384"), "{reason}");
    assert_eq!(node.counters.peer_protocol_errors.value(), 1);
}
