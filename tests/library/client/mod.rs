//! Tests the Rust client against fake nodes. This file has the fixtures, which connect the client
//! to a node through in-memory channels instead of SSH.

mod channel;
mod failover;
mod failover_cases;
mod hedging;

use bytes::Bytes;
use paxos_ssh_client::cluster::{Open, Opens};
use paxos_ssh_client::rpc::{Receives, RpcClient, Sends};
use paxos_ssh_interface::command::words::request::Consistency;
use paxos_ssh_interface::transport::client::ChannelEvent;
use paxos_ssh_interface::transport::pki::identity::Principal;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_server::network::server::Sessions;
use paxos_ssh_server::network::server::session::{ExecRequest, ExecSession, OutputEvent};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use support::fake_node::FakeNode;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The sending half of an in-memory channel, which leads to the node.
pub(crate) struct To(pub(crate) mpsc::Sender<Bytes>);

impl Sends for To {
    async fn send(&mut self, bytes: Bytes) -> bool {
        self.0.send(bytes).await.is_ok()
    }
}

/// The receiving half of an in-memory channel, which comes from the node.
pub(crate) struct From(pub(crate) mpsc::Receiver<ChannelEvent>);

impl Receives for From {
    async fn next(&mut self) -> ChannelEvent {
        self.0.recv().await.unwrap_or_else(|| ChannelEvent::Closed("cut".to_owned()))
    }
}

/// Opens a channel to a fake node. Cancelling `disconnect` breaks the channel.
fn connect(fake: &FakeNode, disconnect: CancellationToken) -> RpcClient {
    connect_to(&fake.api(), disconnect)
}

/// Like `connect`, for any implementation of the client API.
pub(crate) fn connect_to(api: &impl Sessions, disconnect: CancellationToken) -> RpcClient {
    let source = SocketAddr::from(([0, 0, 0, 0], 0));
    let request = ExecRequest::Subsystem("paxos-rpc-2".to_owned());
    let (session, mut attachment) = ExecSession::detached(Principal::Local, source, request);
    api.start(session);
    let (to, mut input) = mpsc::channel::<Bytes>(4);
    let (events, from) = mpsc::channel(4);
    tokio::spawn(async move {
        let (session_input, mut output) = attachment.streams();
        let forward_requests = async {
            while let Some(bytes) = input.recv().await {
                session_input.push(&bytes).await;
            }
            session_input.end();
            std::future::pending::<()>().await;
        };
        let forward_responses = async {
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
            () = forward_requests => {}
            () = forward_responses => {}
            () = disconnect.cancelled() => {}
        }
    });
    RpcClient::start(To(to), From(from))
}

/// An endpoint that connects to a fake node until the test stops it. Several endpoints can share
/// one fake node, and then behave like the nodes of one cluster.
#[derive(Clone)]
struct StoppableNode {
    name: &'static str,
    fake: FakeNode,
    is_down: Arc<AtomicBool>,
    connections_opened: Arc<AtomicUsize>,
    /// Breaks the most recently opened channel.
    disconnect: Arc<std::sync::Mutex<CancellationToken>>,
}

impl StoppableNode {
    fn new(name: &'static str, fake: &FakeNode) -> StoppableNode {
        let (is_down, connections_opened, disconnect) = Default::default();
        StoppableNode { name, fake: fake.clone(), is_down, connections_opened, disconnect }
    }

    fn connections_opened(&self) -> usize {
        self.connections_opened.load(Ordering::Relaxed)
    }

    /// Breaks the open channel, and refuses new connections.
    fn stop(&self) {
        self.is_down.store(true, Ordering::Relaxed);
        self.disconnect.lock().unwrap().cancel();
    }
}

impl Opens for StoppableNode {
    async fn open(&self, _limit: Duration) -> Result<Open, String> {
        if self.is_down.load(Ordering::Relaxed) {
            return Err("connection refused".to_owned());
        }
        self.connections_opened.fetch_add(1, Ordering::Relaxed);
        let disconnect = CancellationToken::new();
        *self.disconnect.lock().unwrap() = disconnect.clone();
        Ok(Open { client: connect(&self.fake, disconnect), connection: None })
    }

    fn name(&self) -> &str {
        self.name
    }
}

fn put(key: &str, value: &str, request_id: Option<&str>) -> ClientRequest {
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

/// Waits until a write has reached the node.
async fn wait_for_first_write(fake: &FakeNode) {
    while fake.proposed() == 0 {
        tokio::task::yield_now().await;
    }
}
