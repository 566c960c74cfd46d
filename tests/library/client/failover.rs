//! Tests how the client's `Cluster` connects, retries and fails over between nodes. Most
//! importantly, a write without a request id must never be resent if it may have been applied.
//!
//! A `FakeNode` blocks each write to the key `held` until its `gate` gets a permit.

use super::{StoppableNode, TIMEOUT, get, put, wait_for_first_write};
use paxos_ssh_client::cluster::{Cluster, Open, Opens};
use paxos_ssh_client::internal::Submit;
use paxos_ssh_core::store::KeyValue;
use paxos_ssh_core::store::request::Response;
use paxos_ssh_interface::wire::error::Code;
use std::sync::Arc;
use std::time::Duration;
use support::fake_node::{Behaviour, FakeNode};

#[tokio::test]
async fn calls_fail_over_to_another_node() {
    let fake = FakeNode::new();
    let (first, second) = (StoppableNode::new("one", &fake), StoppableNode::new("two", &fake));
    let cluster = Cluster::new(vec![first.clone(), second.clone()]);
    cluster.submit(put("k", "1", None), TIMEOUT).await.unwrap();
    first.stop();
    let Response::Value(KeyValue { value, .. }) = cluster.submit(get("k"), TIMEOUT).await.unwrap()
    else {
        panic!("the response is not a value")
    };
    assert_eq!(value, "1");
    cluster.submit(put("k", "2", None), TIMEOUT).await.unwrap();
    assert_eq!((first.connections_opened(), second.connections_opened()), (1, 1));
}

#[tokio::test]
async fn a_write_that_may_have_been_applied_is_not_sent_again() {
    let fake = FakeNode::new();
    let (first, second) = (StoppableNode::new("one", &fake), StoppableNode::new("two", &fake));
    let cluster = Arc::new(Cluster::new(vec![first.clone(), second]));
    let pending_write = {
        let cluster = cluster.clone();
        tokio::spawn(async move { cluster.submit(put("held", "v", None), TIMEOUT).await })
    };
    wait_for_first_write(&fake).await;
    first.stop();
    let failure = pending_write.await.unwrap().unwrap_err();
    assert_eq!(failure.code, Code::UnknownOutcome);
    assert_eq!(fake.proposed(), 1);
}

#[tokio::test]
async fn a_write_with_a_request_id_is_sent_again_and_applied_once() {
    let fake = FakeNode::new();
    let (first, second) = (StoppableNode::new("one", &fake), StoppableNode::new("two", &fake));
    let cluster = Arc::new(Cluster::new(vec![first.clone(), second]));
    let pending_write = {
        let cluster = cluster.clone();
        tokio::spawn(async move { cluster.submit(put("held", "v", Some("r1")), TIMEOUT).await })
    };
    wait_for_first_write(&fake).await;
    first.stop();
    // Release both the original write and its retry.
    fake.gate.add_permits(2);
    assert_eq!(pending_write.await.unwrap(), Ok(Response::Written { revision: 1 }));
}

#[tokio::test]
async fn a_call_that_was_not_applied_is_retried_until_the_deadline() {
    let fake = FakeNode::new();
    fake.set_behaviour(Behaviour::NoQuorum);
    let cluster = Arc::new(Cluster::new(vec![
        StoppableNode::new("one", &fake),
        StoppableNode::new("two", &fake),
    ]));
    let failure =
        cluster.submit(put("k", "v", None), Duration::from_millis(300)).await.unwrap_err();
    assert_eq!(failure.code, Code::NoQuorum);
    assert!(fake.proposed() > 1, "the write was not retried");
    let pending_write = {
        let cluster = cluster.clone();
        tokio::spawn(async move { cluster.submit(put("k", "v", None), TIMEOUT).await })
    };
    // The write succeeds if the quorum returns while the client is retrying.
    let before = fake.proposed();
    while fake.proposed() == before {
        tokio::task::yield_now().await;
    }
    fake.set_behaviour(Behaviour::Healthy);
    assert!(pending_write.await.unwrap().is_ok());
}

#[tokio::test]
async fn a_write_fails_as_not_applied_if_every_node_is_down() {
    let fake = FakeNode::new();
    let (first, second) = (StoppableNode::new("one", &fake), StoppableNode::new("two", &fake));
    first.stop();
    second.stop();
    let cluster = Cluster::new(vec![first, second]);
    let failure =
        cluster.submit(put("k", "v", None), Duration::from_millis(100)).await.unwrap_err();
    assert_eq!((failure.code, fake.proposed()), (Code::NoQuorum, 0));
    assert!(failure.message.contains("connection refused"), "{}", failure.message);
}

/// A node for which every connection attempt uses up its whole timeout.
struct HangingNode;

impl Opens for HangingNode {
    async fn open(&self, limit: Duration) -> Result<Open, String> {
        tokio::time::sleep(limit).await;
        Err("nothing came back".to_owned())
    }

    fn name(&self) -> &str {
        "tarpit"
    }
}

/// An unreachable node that records the timeout of each connection attempt.
#[derive(Clone, Default)]
struct RefusingNode(Arc<std::sync::Mutex<Vec<Duration>>>);

impl Opens for RefusingNode {
    async fn open(&self, limit: Duration) -> Result<Open, String> {
        self.0.lock().unwrap().push(limit);
        Err("connection refused".to_owned())
    }

    fn name(&self) -> &str {
        "gone"
    }
}

/// A handshake that is abandoned a moment later only adds load to a busy node. However, a call
/// whose whole timeout is that short still gets one attempt.
#[tokio::test]
async fn a_call_near_its_deadline_starts_no_handshake() {
    let handshake_time_min = Duration::from_millis(500);
    let node = RefusingNode::default();
    let cluster = Cluster::new(vec![node.clone()]);
    let failure = cluster.submit(get("key"), handshake_time_min * 4).await.unwrap_err();
    assert!(failure.message.contains("connection refused"), "{}", failure.message);
    let limits = std::mem::take(&mut *node.0.lock().unwrap());
    assert!(
        limits.len() > 1 && limits.iter().all(|limit| *limit >= handshake_time_min),
        "{limits:?}"
    );
    // The first client may still be backing off, which all of its calls do together.
    let cluster = Cluster::new(vec![node.clone()]);
    let failure = cluster.submit(get("key"), handshake_time_min / 10).await.unwrap_err();
    assert!(failure.message.contains("connection refused"), "{}", failure.message);
    assert!(!node.0.lock().unwrap().is_empty());
}

#[tokio::test]
async fn callers_that_queue_for_a_connection_keep_their_deadlines() {
    let cluster = Cluster::new(vec![HangingNode]);
    let timeout = Duration::from_millis(500);
    let calls = (0..20).map(|_| cluster.submit(get("key"), timeout));
    let limit = timeout * 4;
    let all = tokio::time::timeout(limit, futures::future::join_all(calls)).await;
    let all = all.expect("all calls finish within four times their timeout");
    assert!(
        all.iter()
            .all(|result| result.as_ref().is_err_and(|failure| failure.code == Code::NoQuorum))
    );
}

/// A node whose handshake needs more than one poll.
struct SlowHandshake(StoppableNode);

impl Opens for SlowHandshake {
    async fn open(&self, limit: Duration) -> Result<Open, String> {
        tokio::task::yield_now().await;
        self.0.open(limit).await
    }

    fn name(&self) -> &str {
        self.0.name()
    }
}

/// For example, a watch in a `select!` is not polled while another branch makes a call.
#[tokio::test]
async fn calls_that_are_not_polled_while_they_connect_do_not_block_other_calls() {
    let node = StoppableNode::new("one", &FakeNode::new());
    let cluster = Cluster::new(vec![SlowHandshake(node.clone())]);
    let mut unpolled = [(); 2].map(|()| Box::pin(cluster.submit(get("key"), TIMEOUT)));
    for call in &mut unpolled {
        assert!(futures::poll!(call).is_pending());
    }
    cluster.submit(put("key", "value", None), TIMEOUT).await.unwrap();
    for call in unpolled {
        call.await.unwrap();
    }
    assert_eq!(node.connections_opened(), 1);
}
