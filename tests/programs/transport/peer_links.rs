//! Tests the links between two nodes: delivery of frames, detection of a dead peer, reconnection,
//! and malformed input. Each lane (consensus, bulk or snapshots) has a link of its own, which is
//! one SSH connection.

use crate::fixtures::wait::{EVENT_TIMEOUT, wait_for};
use crate::transport::fixtures::node::{
    LINKS_PER_PEER, TestNode, start_linked_pair, without_timeouts,
};
use crate::transport::fixtures::peer_events::ReceivedFrame;
use crate::transport::fixtures::pki::TestPki;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::client::ChannelEvent;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::frame;
use paxos_ssh_interface::wire::frame::{FrameKind, Hello};
use paxos_ssh_server::network::Lane;
use std::time::{Duration, Instant};
use support::time_limits;

#[tokio::test]
async fn frames_arrive_complete_and_in_order_with_their_authenticated_sender() {
    let pki = TestPki::new();
    let (node1, node2) = start_linked_pair(&pki, Settings::default()).await;
    // Each frame starts with its sequence number, and the lengths vary.
    for n in 0..1000_u32 {
        let mut body = n.to_be_bytes().to_vec();
        body.resize(4 + (n as usize * 37) % 5000, n as u8);
        node1.peers.send(NodeId(2), Lane::Consensus, Bytes::from(body));
    }
    let received = wait_for("all frames", node2.events.wait_frames(1000)).await;
    for (n, ReceivedFrame { from, lane, body }) in received.iter().enumerate() {
        assert_eq!((*from, *lane), (NodeId(1), Lane::Consensus));
        assert_eq!(body.len(), 4 + (n * 37) % 5000);
        assert_eq!(body[..4], (n as u32).to_be_bytes());
    }

    // A frame of the maximum size is delivered, even if an oversized frame is sent after it.
    let large = Bytes::from(vec![5; frame::BODY_BYTES_MAX]);
    node1.peers.send(NodeId(2), Lane::Bulk, large.clone());
    node1.peers.send(NodeId(2), Lane::Bulk, Bytes::from(vec![5; frame::BODY_BYTES_MAX + 1]));
    let received = wait_for("a large frame", node2.events.wait_frames(1001)).await;
    assert!(received[1000].body == large);
}

#[tokio::test]
async fn the_snapshot_link_is_only_dialled_when_there_is_a_chunk_to_send() {
    let pki = TestPki::new();
    let (node1, node2) = start_linked_pair(&pki, Settings::default()).await;
    let before = node1.counters.links_up.value();
    assert_eq!(before, 2, "only the consensus and bulk links should be up");
    for chunk in ["first", "second"] {
        node1.peers.send(NodeId(2), Lane::Snapshots, Bytes::from(chunk));
    }
    let received = wait_for("both chunks", node2.events.wait_frames(2)).await;
    let expected = ["first", "second"].map(|chunk| ReceivedFrame {
        from: NodeId(1),
        lane: Lane::Snapshots,
        body: chunk.into(),
    });
    assert_eq!(received, expected);
    assert_eq!(node1.counters.links_up.value(), before + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_death_of_a_peer_is_detected_at_once() {
    let pki = TestPki::new();
    // When a link breaks, the node immediately probes the peer's port. Regular redials are
    // disabled, so that only this probe can detect the death.
    let settings = Settings {
        redial_min: EVENT_TIMEOUT * 1000,
        redial_max: EVENT_TIMEOUT * 1000,
        ..without_timeouts()
    };
    let (node1, node2) = start_linked_pair(&pki, settings).await;
    assert!(node1.events.links_down().is_empty());
    let killed_at = Instant::now();
    node2.kill();
    let down = wait_for("the refused probe", node1.events.wait_refused(NodeId(2))).await;
    println!("detected the death after {:?}: {}", killed_at.elapsed(), down.error);
    time_limits::check("noticing the death", killed_at.elapsed(), Duration::from_millis(500));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_come_back_after_a_restart() {
    let pki = TestPki::new();
    let (node1, node2) = start_linked_pair(&pki, Settings::default()).await;
    let address = node2.address;
    node2.kill();
    wait_for("the refused probe", node1.events.wait_refused(NodeId(2))).await;
    let restarted = TestNode::start_at(&pki, 2, &address.to_string(), Settings::default()).await;
    restarted.set_peers(&[&node1]);
    wait_for("a link from node 2", restarted.events.wait_links_up(NodeId(1), 1)).await;
    // The count includes the links from before the restart.
    wait_for("the links to node 2", node1.events.wait_links_up(NodeId(2), 2 * LINKS_PER_PEER))
        .await;
    node1.peers.send(NodeId(2), Lane::Consensus, Bytes::from_static(b"welcome back"));
    let received = wait_for("a frame", restarted.events.wait_frames(1)).await;
    assert_eq!(&received[0].body[..], b"welcome back");
}

/// Encodes the `Hello` frame that must be the first frame on a link. `protocol` is the range of
/// protocol versions that the sender supports.
fn hello(node: u64, protocol: (u16, u16), cluster: &str) -> Vec<u8> {
    let hello = Hello { protocol, cluster: cluster.to_owned(), node, software: "test".to_owned() };
    let mut encoded = bytes::BytesMut::new();
    frame::put_frame(&mut encoded, FrameKind::Hello, &frame::encode_hello(&hello));
    encoded.to_vec()
}

#[tokio::test]
async fn a_malformed_frame_closes_only_its_link() {
    let pki = TestPki::new();
    let (node1, node2) = start_linked_pair(&pki, Settings::default()).await;
    let valid_hello = hello(1, (8, 8), "");
    let after_hello = |bytes: &[u8]| [&valid_hello[..], bytes].concat();
    // Each case has a name, the bytes to send, and a part of the expected error. A frame consists
    // of a 4-byte length, a format version, a kind (1 is `Hello`, 2 is `Message`), and a body.
    let cases: Vec<(&str, Vec<u8>, &str)> = vec![
        ("oversized", after_hello(&[255, 255, 255, 255, 1, 2]), "the limit is"),
        ("undersized", after_hello(&[0, 0, 0, 1, 1, 2]), "too few"),
        ("version", after_hello(&[0, 0, 0, 2, 9, 2]), "format version 9"),
        ("kind", after_hello(&[0, 0, 0, 2, 1, 77]), "unknown kind 77"),
        ("second hello", after_hello(&valid_hello), "unexpected Hello frame"),
        ("no hello", vec![0, 0, 0, 3, 1, 2, 0], "unexpected Message frame"),
        ("broken hello", vec![0, 0, 0, 3, 1, 1, 0], "cannot decode a hello message"),
        ("another id", hello(2, (8, 8), ""), "claims to be n2"),
        ("another cluster", hello(1, (8, 8), "feed"), "belongs to the cluster feed"),
        ("a newer protocol", hello(1, (97, 99), ""), "peer protocols 97 to 99"),
        ("an older protocol", hello(1, (1, 7), ""), "to release 0.7.0 first"),
        ("noise", b"\x00\x00\x01GET / HTTP/1.1\r\n".to_vec(), "format version"),
    ];
    for (n, (name, bytes, expected)) in cases.into_iter().enumerate() {
        // The test opens a second link with the identity of node 1.
        let connection = node2.dial_as(&pki.peer(1)).await.unwrap();
        let mut channel = connection.subsystem("paxos-consensus").await.unwrap();
        channel.send(Bytes::from(bytes)).await.unwrap();
        let close_reason = wait_for(name, async {
            loop {
                if let ChannelEvent::Closed(reason) = channel.next().await {
                    return reason;
                }
            }
        })
        .await;
        assert!(close_reason.contains(expected), "{name}: {close_reason}");
        assert_eq!(node2.counters.peer_protocol_errors.value(), n as u64 + 1, "{name}");
    }
    assert!(node2.events.frames().is_empty(), "a malformed frame was delivered");
    node1.peers.send(NodeId(2), Lane::Consensus, Bytes::from_static(b"still here"));
    wait_for("a frame on node 1's own link", node2.events.wait_frames(1)).await;
    assert_eq!(node1.counters.links_down.value(), 0);
}
