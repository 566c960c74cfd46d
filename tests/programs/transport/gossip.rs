//! Tests the connections on which nodes exchange gossip. They are opened on demand, carry responses
//! in the other direction, and are rate limited.

use crate::fixtures::wait::wait_for;
use crate::transport::fixtures::node::{TestNode, open_link_as_node3, start_linked_pair};
use crate::transport::fixtures::pki::TestPki;
use bytes::{Bytes, BytesMut};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::client::ChannelEvent;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::frame::{FrameKind, put_frame};
use paxos_ssh_server::network::Lane;
use paxos_ssh_server::network::peers::gossip::GOSSIP_SUBSYSTEM;
use std::time::{Duration, Instant};
use support::time_limits;

#[tokio::test]
async fn requests_and_responses_share_one_connection() {
    let pki = TestPki::new();
    let (node1, node2) = start_linked_pair(&pki, Settings::default()).await;
    let connections = || node2.counters.authenticated.value();
    let before = connections();
    let mut links = node1.peers.gossip_links();
    for round in 0..3 {
        links.send(node2.as_peer(), Bytes::from(vec![round; 200]));
        let request = wait_for("the request", node2.events.take_gossip(1)).await.remove(0);
        assert_eq!((request.from, &request.body[..]), (NodeId(1), &[round; 200][..]));
        request.replies.try_send(Bytes::from_static(b"answer")).unwrap();
        let response = wait_for("the response", node1.events.take_gossip(1)).await.remove(0);
        assert_eq!((response.from, &response.body[..]), (NodeId(2), &b"answer"[..]));
        response.replies.try_send(Bytes::from_static(b"more")).unwrap();
        let follow_up = wait_for("the follow-up", node2.events.take_gossip(1)).await.remove(0);
        assert_eq!(&follow_up.body[..], b"more");
    }
    assert_eq!(connections(), before + 1);
    drop(links);
    // No gossip was delivered as an ordinary frame.
    assert!(node1.events.frames().is_empty() && node2.events.frames().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_gossip_is_rate_limited_and_does_not_delay_heartbeats() {
    let pki = TestPki::new();
    let (node1, node2) = start_linked_pair(&pki, Settings::default()).await;
    let channel = open_link_as_node3(&pki, &node2, GOSSIP_SUBSYSTEM).await;
    let mut batch = BytesMut::new();
    (0..50).for_each(|_| put_frame(&mut batch, FrameKind::Message, &[7; 140]));
    let batch = batch.freeze();
    let (started, duration) = (Instant::now(), Duration::from_secs(3));
    let flood = tokio::spawn(tokio::time::timeout(duration, async move {
        while channel.send(batch.clone()).await.is_ok() {}
    }));

    // During the flood, measure how long heartbeats take on the consensus lane.
    let mut latencies = Vec::new();
    for count in 1.. {
        let sent = Instant::now();
        node1.peers.send(NodeId(2), Lane::Consensus, Bytes::from_static(b"beat"));
        wait_for("a heartbeat", node2.events.wait_frames(count)).await;
        latencies.push(sent.elapsed());
        tokio::time::sleep(Duration::from_millis(10)).await;
        if started.elapsed() > duration {
            break;
        }
    }
    let ran_until_timeout = flood.await.unwrap().is_err();
    assert!(ran_until_timeout, "the node should keep the flooding connection open");
    let (accepted, refused) =
        (node2.events.take_gossip(1).await.len(), &node2.counters.gossip_refused);
    latencies.sort();
    let median = latencies[latencies.len() / 2];
    println!("{accepted} accepted, {} refused; a heartbeat took {median:?}", refused.value());
    // A node accepts 16 gossip messages a second; the bound allows for a burst, and for a slow
    // machine. The node also pauses reading, so it does not even see most of the flood.
    assert!(accepted < 20 * 16, "{accepted} messages were accepted");
    assert!((1..20_000).contains(&refused.value()), "{} were refused", refused.value());
    // If heartbeats were read as slowly as the flood, most would take half a second.
    time_limits::check("a heartbeat", median, Duration::from_millis(250));
}

#[tokio::test]
async fn an_oversized_message_closes_the_connection_before_its_body_has_arrived() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 2, Settings::default()).await;
    let mut channel = open_link_as_node3(&pki, &node, GOSSIP_SUBSYSTEM).await;
    let mut oversized = BytesMut::new();
    put_frame(&mut oversized, FrameKind::Message, &vec![0; 1 << 20]);
    channel.send(oversized.freeze().slice(..1000)).await.unwrap();
    let event = wait_for("the node to close the connection", channel.next()).await;
    let ChannelEvent::Closed(reason) = event else { panic!("{event:?}") };
    assert!(reason.contains("limit is 16384"), "{reason}");
    assert_eq!(node.counters.peer_protocol_errors.value(), 1);
}
