//! Tests the acknowledgements (*receipts*) on the bulk lane, from which a node learns whether large
//! messages get through.

use crate::fixtures::wait::{spin_until, wait_for};
use crate::transport::fixtures::node::{TestNode, without_timeouts};
use crate::transport::fixtures::pki::TestPki;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::network::Lane;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::sleep;

/// The proxy forwards data in pieces of at most this size.
const PIECE_BYTES: usize = 256;

/// A budget that is enough for the handshakes, and for the rest of any message in the test.
const AMPLE_BYTES: usize = 1 << 20;

/// Forwards connections to `target`. Each byte in that direction uses up a permit of `budget`.
async fn run_proxy(listener: TcpListener, target: SocketAddr, budget: Arc<Semaphore>) {
    while let Ok((client, _)) = listener.accept().await {
        let (mut from_client, mut to_client) = client.into_split();
        let server = TcpStream::connect(target).await.unwrap();
        let (mut from_server, mut to_server) = server.into_split();
        tokio::spawn(async move { io::copy(&mut from_server, &mut to_client).await });
        let budget = budget.clone();
        tokio::spawn(async move {
            let mut piece = [0; PIECE_BYTES];
            while let Ok(length @ 1..) = from_client.read(&mut piece).await {
                budget.acquire_many(length as u32).await.unwrap().forget();
                to_server.write_all(&piece[..length]).await?;
            }
            io::Result::Ok(())
        });
    }
}

/// Starts two nodes, of which the first reaches the second through the proxy. Also returns the
/// proxy's budget.
async fn start_proxied_pair(pki: &TestPki) -> (TestNode, TestNode, Arc<Semaphore>) {
    let node1 = TestNode::start(pki, 1, without_timeouts()).await;
    let node2 = TestNode::start(pki, 2, without_timeouts()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut through_proxy = node2.as_peer();
    through_proxy.address = listener.local_addr().unwrap().to_string();
    let budget = Arc::new(Semaphore::new(AMPLE_BYTES));
    tokio::spawn(run_proxy(listener, node2.address, budget.clone()));
    node2.set_peers(&[&node1]);
    node1.peers.set_members(vec![through_proxy]);
    node1.wait_linked_to(NodeId(2)).await;
    (node1, node2, budget)
}

/// A node that assumed delivery too early would send the message again.
#[tokio::test]
async fn the_bulk_lane_is_busy_until_the_end_of_a_message_has_arrived() {
    let pki = TestPki::new();
    let (node1, node2, budget) = start_proxied_pair(&pki).await;
    let is_busy = || node1.peers.bulk_lane(NodeId(2)).unwrap().is_waiting;

    // The messages end at different distances from the preceding multiple of 32 KiB.
    for (sent, size) in (70_000..140_000).step_by(9_001).enumerate() {
        spin_until("an idle lane", || !is_busy()).await;
        // SSH adds bytes of its own, so this budget is too small for the whole message.
        budget.forget_permits(usize::MAX);
        budget.add_permits(size);
        node1.peers.send(NodeId(2), Lane::Bulk, Bytes::from(vec![5; size]));
        spin_until("the end of the budget", || budget.available_permits() < PIECE_BYTES).await;
        // Give the receipts for the delivered part time to return.
        sleep(Duration::from_millis(100)).await;
        assert_eq!(node2.events.frames().len(), sent);
        assert!(is_busy(), "the lane seems idle before a message of {size} bytes has arrived");
        budget.add_permits(AMPLE_BYTES);
        wait_for("the message", node2.events.wait_frames(sent + 1)).await;
    }
}

/// Small messages get through even if the network drops large packets, so they cannot replace the
/// probe of 4 KiB that is due every five seconds.
#[tokio::test]
async fn small_messages_do_not_postpone_the_probe() {
    let pki = TestPki::new();
    let (node1, _node2, budget) = start_proxied_pair(&pki).await;
    spin_until("the first probe", || !node1.peers.bulk_lane(NodeId(2)).unwrap().is_waiting).await;
    let before = budget.available_permits();
    for _ in 0..7 {
        node1.peers.send(NodeId(2), Lane::Bulk, Bytes::from("small"));
        sleep(Duration::from_secs(1)).await;
    }
    let forwarded = before - budget.available_permits();
    assert!(forwarded >= 4 << 10, "only {forwarded} bytes were sent, so no probe was among them");
}
