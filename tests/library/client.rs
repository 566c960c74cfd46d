//! Tests the Rust client against fake nodes: concurrent calls on one channel, broken channels and
//! unreachable nodes. Most importantly, a write without a request ID must never be resent if it may
//! have been applied.

use bytes::Bytes;
use paxos_ssh::client::cluster::{Cluster, Open, Opens};
use paxos_ssh::client::rpc::{Receives, RpcClient, Sends};
use paxos_ssh::internal::client::{RpcError, Submit};
use paxos_ssh::internal::wire::ClientRequest;
use paxos_ssh::store::KeyValue;
use paxos_ssh::store::request::Response;
use paxos_ssh::transport::client::ChannelEvent;
use paxos_ssh::transport::pki::identity::Principal;
use paxos_ssh::transport::server::Sessions;
use paxos_ssh::transport::server::session::{ExecRequest, ExecSession, OutputEvent};
use paxos_ssh::wire::error::Code;
use paxos_ssh::wire::words::request::Consistency;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use support::fake_node::{Behaviour, FakeNode};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct To(pub(crate) mpsc::Sender<Bytes>);

impl Sends for To {
    async fn send(&mut self, bytes: Bytes) -> bool {
        self.0.send(bytes).await.is_ok()
    }
}

pub(crate) struct From(pub(crate) mpsc::Receiver<ChannelEvent>);

impl Receives for From {
    async fn next(&mut self) -> ChannelEvent {
        self.0.recv().await.unwrap_or_else(|| ChannelEvent::Closed("cut".to_owned()))
    }
}

/// Opens a channel to a fake node. Cancelling `cut` breaks the channel.
fn connect(fake: &FakeNode, cut: CancellationToken) -> RpcClient {
    connect_to(&fake.api(), cut)
}

pub(crate) fn connect_to(api: &impl Sessions, cut: CancellationToken) -> RpcClient {
    let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
    let request = ExecRequest::Subsystem("paxos-rpc".to_owned());
    let (session, mut far) = ExecSession::detached(Principal::Local, nowhere, request);
    api.start(session);
    let (to, mut input) = mpsc::channel::<Bytes>(4);
    let (events, from) = mpsc::channel(4);
    tokio::spawn(async move {
        let (feed, mut output) = far.streams();
        let give = async {
            while let Some(bytes) = input.recv().await {
                feed.push(&bytes).await;
            }
            feed.end();
            std::future::pending::<()>().await;
        };
        let take = async {
            while let Some(event) = output.next().await {
                let event = match event {
                    OutputEvent::Stdout(bytes) => ChannelEvent::Stdout(bytes),
                    OutputEvent::Stderr(bytes) => ChannelEvent::Stderr(bytes),
                    OutputEvent::Exit(exit) => ChannelEvent::Exit(exit),
                };
                if events.send(event).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = give => {}
            () = take => {}
            () = cut.cancelled() => {}
        }
    });
    RpcClient::start(To(to), From(from))
}

/// A node that can be unreachable.
#[derive(Clone)]
pub(crate) struct Node {
    name: &'static str,
    fake: FakeNode,
    is_down: Arc<AtomicBool>,
    opened: Arc<AtomicUsize>,
    cut: Arc<std::sync::Mutex<CancellationToken>>,
}

impl Node {
    pub(crate) fn new(name: &'static str, fake: &FakeNode) -> Node {
        let (is_down, opened, cut) = Default::default();
        Node { name, fake: fake.clone(), is_down, opened, cut }
    }

    fn stop(&self) {
        self.is_down.store(true, Ordering::Relaxed);
        self.cut.lock().unwrap().cancel();
    }
}

impl Opens for Node {
    async fn open(&self, _limit: Duration) -> Result<Open, String> {
        if self.is_down.load(Ordering::Relaxed) {
            return Err("connection refused".to_owned());
        }
        self.opened.fetch_add(1, Ordering::Relaxed);
        let cut = CancellationToken::new();
        *self.cut.lock().unwrap() = cut.clone();
        Ok(Open { client: connect(&self.fake, cut), connection: None })
    }

    fn name(&self) -> &str {
        self.name
    }
}

pub(crate) fn put(key: &str, value: &str, request_id: Option<&str>) -> ClientRequest {
    ClientRequest::put(
        Bytes::copy_from_slice(key.as_bytes()),
        Bytes::copy_from_slice(value.as_bytes()),
    )
    .with_id(request_id.map(str::to_owned))
}

fn get(key: &str) -> ClientRequest {
    let key = Bytes::copy_from_slice(key.as_bytes());
    ClientRequest::get(key, Consistency::Linearizable)
}

#[tokio::test]
async fn many_calls_share_a_channel() {
    let fake = FakeNode::new();
    let client = connect(&fake, CancellationToken::new());
    let calls = (0..3000).map(|n| {
        let client = client.clone();
        tokio::spawn(async move { client.submit(put(&format!("k{n}"), "v", None), TIMEOUT).await })
    });
    let calls: Vec<_> = calls.collect();
    for call in calls {
        assert!(matches!(call.await.unwrap(), Ok(Response::Written { .. })));
    }
    assert_eq!(fake.proposed(), 3000);
    let missing = client.submit(get("missing"), TIMEOUT).await;
    assert!(matches!(missing, Err(RpcError::Failed(failure)) if failure.code == Code::NotFound));
}

#[tokio::test]
async fn a_broken_channel_ends_every_call_and_takes_no_more() {
    let fake = FakeNode::new();
    let cut = CancellationToken::new();
    let client = connect(&fake, cut.clone());
    let waiting = {
        let client = client.clone();
        tokio::spawn(async move { client.submit(put("held", "v", None), TIMEOUT).await })
    };
    while fake.proposed() == 0 {
        tokio::task::yield_now().await;
    }
    cut.cancel();
    assert!(matches!(waiting.await.unwrap(), Err(RpcError::Lost(_))));
    assert!(!client.is_open());
    assert!(matches!(client.submit(get("k"), TIMEOUT).await, Err(RpcError::NotSent(_))));
}

#[tokio::test]
async fn a_silent_node_is_given_up() {
    let fake = FakeNode::new();
    fake.set_behaviour(Behaviour::Silent);
    let client = connect(&fake, CancellationToken::new());
    let call = client.submit(put("k", "v", None), Duration::from_millis(1)).await;
    assert!(matches!(call, Err(RpcError::Lost(_))), "{call:?}");
}

#[tokio::test]
async fn calls_go_on_at_another_node() {
    let fake = FakeNode::new();
    let (one, two) = (Node::new("one", &fake), Node::new("two", &fake));
    let cluster = Cluster::new(vec![one.clone(), two.clone()]);
    cluster.submit(put("k", "1", None), TIMEOUT).await.unwrap();
    one.stop();
    let Response::Value(KeyValue { value, .. }) = cluster.submit(get("k"), TIMEOUT).await.unwrap()
    else {
        panic!("no value")
    };
    assert_eq!(value, "1");
    cluster.submit(put("k", "2", None), TIMEOUT).await.unwrap();
    assert_eq!((one.opened.load(Ordering::Relaxed), two.opened.load(Ordering::Relaxed)), (1, 1));
}

#[tokio::test]
async fn a_write_that_may_have_been_applied_is_not_sent_again() {
    let fake = FakeNode::new();
    let (one, two) = (Node::new("one", &fake), Node::new("two", &fake));
    let cluster = Arc::new(Cluster::new(vec![one.clone(), two]));
    let writing = {
        let cluster = cluster.clone();
        tokio::spawn(async move { cluster.submit(put("held", "v", None), TIMEOUT).await })
    };
    while fake.proposed() == 0 {
        tokio::task::yield_now().await;
    }
    one.stop();
    let failure = writing.await.unwrap().unwrap_err();
    assert_eq!(failure.code, Code::UnknownOutcome);
    assert_eq!(fake.proposed(), 1);
}

#[tokio::test]
async fn a_write_with_a_request_id_is_sent_again_and_applied_once() {
    let fake = FakeNode::new();
    let (one, two) = (Node::new("one", &fake), Node::new("two", &fake));
    let cluster = Arc::new(Cluster::new(vec![one.clone(), two]));
    let writing = {
        let cluster = cluster.clone();
        tokio::spawn(async move { cluster.submit(put("held", "v", Some("r1")), TIMEOUT).await })
    };
    while fake.proposed() == 0 {
        tokio::task::yield_now().await;
    }
    one.stop();
    fake.gate.add_permits(2);
    assert_eq!(writing.await.unwrap(), Ok(Response::Written { revision: 1 }));
}

#[tokio::test]
async fn a_call_that_was_not_applied_is_retried_until_the_deadline() {
    let fake = FakeNode::new();
    fake.set_behaviour(Behaviour::NoQuorum);
    let cluster = Arc::new(Cluster::new(vec![Node::new("one", &fake), Node::new("two", &fake)]));
    let failure =
        cluster.submit(put("k", "v", None), Duration::from_millis(300)).await.unwrap_err();
    assert_eq!(failure.code, Code::NoQuorum);
    assert!(fake.proposed() > 1, "it was not tried again");
    let writing = {
        let cluster = cluster.clone();
        tokio::spawn(async move { cluster.submit(put("k", "v", None), TIMEOUT).await })
    };
    let before = fake.proposed();
    while fake.proposed() == before {
        tokio::task::yield_now().await;
    }
    fake.set_behaviour(Behaviour::Healthy);
    assert!(writing.await.unwrap().is_ok());
}

#[tokio::test]
async fn with_every_node_gone_nothing_was_applied() {
    let fake = FakeNode::new();
    let (one, two) = (Node::new("one", &fake), Node::new("two", &fake));
    one.stop();
    two.stop();
    let cluster = Cluster::new(vec![one, two]);
    let failure =
        cluster.submit(put("k", "v", None), Duration::from_millis(100)).await.unwrap_err();
    assert_eq!((failure.code, fake.proposed()), (Code::NoQuorum, 0));
    assert!(failure.message.contains("connection refused"), "{}", failure.message);
}

/// A node for which every connection attempt uses up its whole timeout.
struct Tarpit;

impl Opens for Tarpit {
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
struct Gone(Arc<std::sync::Mutex<Vec<Duration>>>);

impl Opens for Gone {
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
async fn a_call_near_its_deadline_begins_no_handshake() {
    let enough = Duration::from_millis(500);
    let gone = Gone::default();
    let cluster = Cluster::new(vec![gone.clone()]);
    let failure = cluster.submit(get("key"), enough * 4).await.unwrap_err();
    assert!(failure.message.contains("connection refused"), "{}", failure.message);
    let limits = std::mem::take(&mut *gone.0.lock().unwrap());
    assert!(limits.len() > 1 && limits.iter().all(|limit| *limit >= enough), "{limits:?}");
    let failure = cluster.submit(get("key"), enough / 10).await.unwrap_err();
    assert!(failure.message.contains("connection refused"), "{}", failure.message);
    assert!(!gone.0.lock().unwrap().is_empty());
}

#[tokio::test]
async fn callers_that_queue_for_a_connection_keep_their_deadlines() {
    let cluster = Cluster::new(vec![Tarpit]);
    let timeout = Duration::from_millis(500);
    let calls = (0..20).map(|_| cluster.submit(get("key"), timeout));
    let limit = timeout * 4;
    let all = tokio::time::timeout(limit, futures::future::join_all(calls)).await;
    let all = all.expect("they wait for one another");
    assert!(all.iter().all(|ended| ended.as_ref().is_err_and(|f| f.code == Code::NoQuorum)));
}

/// A node whose handshake is not done at its first poll.
struct Distant(Node);

impl Opens for Distant {
    async fn open(&self, limit: Duration) -> Result<Open, String> {
        tokio::task::yield_now().await;
        self.0.open(limit).await
    }

    fn name(&self) -> &str {
        self.0.name()
    }
}

/// This happens to a watch in a `select!`, which is not polled while another branch makes a call.
#[tokio::test]
async fn calls_that_are_not_polled_while_they_connect_hold_up_no_other() {
    let node = Node::new("one", &FakeNode::new());
    let cluster = Cluster::new(vec![Distant(node.clone())]);
    let mut parked = [(); 2].map(|()| Box::pin(cluster.submit(get("key"), TIMEOUT)));
    for call in &mut parked {
        assert!(futures::poll!(call).is_pending());
    }
    cluster.submit(put("key", "value", None), TIMEOUT).await.unwrap();
    for call in parked {
        call.await.unwrap();
    }
    assert_eq!(node.opened.load(Ordering::Relaxed), 1);
}

/// Starts more than twice as many calls as the channel's queue holds.
#[tokio::test]
async fn calls_that_are_not_polled_while_they_queue_hold_up_no_other() {
    let client = connect(&FakeNode::new(), CancellationToken::new());
    let mut parked: Vec<_> =
        (0..3000).map(|_| Box::pin(client.submit(get("key"), TIMEOUT))).collect();
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(parked.iter_mut().all(|call| call.as_mut().poll(&mut context).is_pending()));
    client.submit(put("other", "value", None), TIMEOUT).await.unwrap();
}
