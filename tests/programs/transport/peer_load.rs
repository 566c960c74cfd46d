//! Tests the links between nodes under load: a flood of frames in both directions, and a peer that
//! stops reading. A flood lasts 3 seconds, or `PAXOS_FLOOD_SECONDS` if that is set.

use crate::fixtures::wait::{EVENT_TIMEOUT, wait_for};
use crate::transport::fixtures::node::{TestNode, start_linked_pair, without_timeouts};
use crate::transport::fixtures::pki::TestPki;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_server::network::Lane;
use paxos_ssh_server::network::peers::PeerAddress;
use paxos_ssh_server::network::server::LinkDown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use support::time_limits;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The longest pause in a flood on an idle machine. It is well below the default keepalive
/// interval.
const STALL_MAX: Duration = Duration::from_millis(500);

/// Sends frames from one node to another at full speed until `stop` is set. The task returns the
/// number of frames that it sent.
fn spawn_sender(from: &TestNode, to: &TestNode, stop: Arc<AtomicBool>) -> JoinHandle<u64> {
    let (peers, counters, to) = (from.peers.clone(), from.counters.clone(), NodeId(to.id));
    let body = Bytes::from(vec![8; 4000]);
    tokio::spawn(async move {
        let mut sent = 0;
        while !stop.load(Ordering::Relaxed) {
            let dropped = counters.frames_dropped_full.value();
            for _ in 0..64 {
                peers.send(to, Lane::Consensus, body.clone());
                sent += 1;
            }
            // Back off briefly if the send queue was full.
            if counters.frames_dropped_full.value() > dropped {
                tokio::time::sleep(Duration::from_millis(1)).await;
            } else {
                tokio::task::yield_now().await;
            }
        }
        sent
    })
}

/// Sends frames in both directions at full speed, and asserts that both nodes receive data in each
/// tenth of the flood. Returns the throughput as text. The nodes should use [`without_timeouts`],
/// because a keepalive could hide a stall.
async fn flood(node1: &TestNode, node2: &TestNode) -> String {
    let seconds = std::env::var("PAXOS_FLOOD_SECONDS").ok().and_then(|text| text.parse().ok());
    let duration = Duration::from_secs(seconds.unwrap_or(3));
    for node in [node1, node2] {
        node.events.counts_only.store(true, Ordering::Relaxed);
    }
    let stop = Arc::new(AtomicBool::new(false));
    let directions = [(node1, node2), (node2, node1)];
    let senders = directions.map(|(from, to)| spawn_sender(from, to, stop.clone()));
    let started = Instant::now();
    let mut before = [0, 0];
    for tenth in 1..=10 {
        tokio::time::sleep(duration / 10).await;
        let received =
            || [node1, node2].map(|node| node.events.bytes_received.load(Ordering::Relaxed));
        wait_for(&format!("progress in tenth {tenth}"), async {
            // Polls are counted instead of time, because the whole process may be suspended.
            let (interval, mut polls) = (Duration::from_millis(10), 0);
            while received().iter().zip(before).any(|(now, before)| *now == before) {
                time_limits::check("a stall", interval * polls, STALL_MAX);
                polls += 1;
                tokio::time::sleep(interval).await;
            }
        })
        .await;
        before = received();
    }
    let seconds = started.elapsed().as_secs_f64();
    stop.store(true, Ordering::Relaxed);
    let mut sent = Vec::new();
    for sender in senders {
        sent.push(sender.await.unwrap());
    }
    // Every frame was either received or counted as dropped.
    for ((from, to), sent) in directions.into_iter().zip(sent) {
        wait_for("the rest of the flood", async {
            loop {
                let dropped = from.counters.frames_dropped_full.value()
                    + from.counters.frames_dropped_down.value();
                if to.counters.frames_received.value() + dropped == sent {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
    }
    let rate = |bytes: u64| format!("{:.0} MB/s", bytes as f64 / seconds / 1e6);
    format!("{} and {} in {seconds:.1} s", rate(before[0]), rate(before[1]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_in_both_directions_never_stalls() {
    let pki = TestPki::new();
    let (node1, node2) = start_linked_pair(&pki, without_timeouts()).await;
    let report = flood(&node1, &node2).await;
    println!("flood: {report}");
    assert_eq!(node1.counters.links_down.value() + node2.counters.links_down.value(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rekeying_during_a_flood_breaks_no_link() {
    let pki = TestPki::new();
    let settings = Settings { rekey_bytes: 1 << 19, ..without_timeouts() };
    let (node1, node2) = start_linked_pair(&pki, settings).await;
    let report = flood(&node1, &node2).await;
    println!("flood with a key exchange per MiB: {report}");
    assert!(node1.counters.rekeys.value() > 0 && node2.counters.rekeys.value() > 0);
    assert_eq!(node1.counters.links_down.value() + node2.counters.links_down.value(), 0);
}

/// Starts node 3 behind a TCP proxy, and links `node1` to it, in addition to `node2`. Then the
/// proxy stops reading, so node 3 looks like a process that has received SIGSTOP.
async fn add_frozen_node3(pki: &TestPki, node1: &TestNode, node2: &TestNode) {
    let node3 = TestNode::start(pki, 3, Settings::default()).await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = proxy.local_addr().unwrap().to_string();
    node1.peers.set_members(vec![node2.as_peer(), PeerAddress { address, ..node3.as_peer() }]);
    let freeze = CancellationToken::new();
    let frozen = freeze.clone();
    tokio::spawn(async move {
        while let Ok((mut from_node1, _)) = proxy.accept().await {
            let mut to_node3 = TcpStream::connect(node3.address).await.unwrap();
            let frozen = frozen.clone();
            tokio::spawn(async move {
                tokio::select! {
                    _closed = tokio::io::copy_bidirectional(&mut from_node1, &mut to_node3) => {}
                    () = frozen.cancelled() => std::future::pending().await,
                }
            });
        }
        // This moves the whole node into the task, which keeps it running.
        drop(node3);
    });
    node1.wait_linked_to(NodeId(3)).await;
    freeze.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_stops_reading_blocks_no_other_peer() {
    let pki = TestPki::new();
    let (node1, node2) = start_linked_pair(&pki, Settings::default()).await;
    add_frozen_node3(&pki, &node1, &node2).await;
    let started = Instant::now();
    let body = Bytes::from(vec![1; 10_000]);
    let mut sent = 0;
    // Send to both peers until the queue to node 3 overflows.
    while node1.counters.frames_dropped_full.value() == 0 {
        node1.peers.send(NodeId(3), Lane::Consensus, body.clone());
        node1.peers.send(NodeId(2), Lane::Consensus, Bytes::from_static(b"beat"));
        sent += 1;
        tokio::task::yield_now().await;
        assert!(started.elapsed() < EVENT_TIMEOUT, "the queue to the frozen peer has no bound");
    }
    wait_for("all frames to node 2", node2.events.wait_frames(sent)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_is_closed_when_the_peer_reads_nothing_for_the_send_timeout() {
    let pki = TestPki::new();
    let send_timeout = Duration::from_millis(300);
    let settings = Settings { send_timeout, ..Settings::default() };
    let (node1, node2) = start_linked_pair(&pki, settings).await;
    add_frozen_node3(&pki, &node1, &node2).await;
    let started = Instant::now();
    let is_send_timeout = |(peer, down): &(NodeId, LinkDown)| {
        *peer == NodeId(3) && down.error.contains("has not read any data for 300ms")
    };
    while !node1.events.links_down().iter().any(is_send_timeout) {
        node1.peers.send(NodeId(3), Lane::Consensus, Bytes::from(vec![1; 10_000]));
        tokio::task::yield_now().await;
        assert!(started.elapsed() < EVENT_TIMEOUT, "{:?}", node1.events.links_down());
    }
}
