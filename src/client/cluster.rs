//! Sends requests to a cluster, with retries and failover. All requests share one connection, to
//! the first reachable node. When that connection fails, the client moves to the next node.
//!
//! The module `attempts` decides when a request is sent again.
//!
//! Lease renewals use a separate SSH channel on the same connection. A node stops reading a channel
//! that has too much data in flight, and that backpressure must not cause a lease to expire.

use super::attempts::{Attempts, Hedging};
use super::backoff::DialBackoff;
use super::dialling::{LoginError, dial};
use super::endpoint::AskError;
use super::first::{First, first_preferring};
use super::node_errors;
use super::rpc::RpcClient;
use super::ssh_config::Node;
use arc_swap::ArcSwap;
use futures::future::{BoxFuture, FutureExt, Shared};
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::transport::client::Connection;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::client_request::{ClientRequest, Response};
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_interface::wire::rpc::{ClusterId, ClusterTime};
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// The timeout for opening the renewal channel. It equals the longest request timeout.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// A node is dialled again only if this much time remains. A shorter attempt would probably time
/// out, and its error would replace a more useful one.
const REDIAL_TIME_MIN: Duration = Duration::from_millis(500);

/// A node to which an RPC channel can be opened.
pub trait Opens: Send + Sync + 'static {
    /// Opens a channel, taking at most `limit`.
    fn open(&self, limit: Duration) -> impl Future<Output = Result<Open, String>> + Send;

    /// Returns the node's name for error messages.
    fn name(&self) -> &str;

    /// Returns whether the node rejected the client's key on the last connection attempt. A request
    /// fails immediately if every node has rejected the key.
    fn refused_key(&self) -> bool {
        false
    }
}

/// An open RPC channel and its underlying connection.
pub struct Open {
    /// The RPC channel.
    pub client: RpcClient,
    /// The SSH connection, which must stay open while the channel is used. `None` for a local
    /// socket.
    pub connection: Option<Arc<Connection>>,
}

impl Opens for Node {
    async fn open(&self, limit: Duration) -> Result<Open, String> {
        connect(self, None, limit).await.map_err(|login| login.error.to_string())
    }

    fn name(&self) -> &str {
        &self.name
    }
}

/// Reloads the credential files, connects to `node`, and opens an RPC channel.
pub(super) async fn connect(
    node: &Node,
    delegation: Option<Arc<str>>,
    limit: Duration,
) -> Result<Open, LoginError> {
    let mut settings = Settings::default();
    let name = &node.name;
    settings.dial_timeout = (settings.dial_timeout + node.endpoint.start_time()).min(limit);
    let connection = dial(node, &settings).await?;
    let opened = tokio::time::timeout(limit, RpcClient::open_for(&connection, delegation)).await;
    let client = match opened {
        Ok(Ok(client)) => client,
        Ok(Err(error)) => return Err(AskError::Unreachable(error.to_string()).into()),
        Err(_elapsed) => {
            connection.cut();
            let message = format!("{name} did not open the channel within {}", rounded(limit));
            return Err(AskError::Unreachable(message).into());
        }
    };
    Ok(Open { client, connection: Some(connection) })
}

/// An RPC channel, its SSH connection, and the connection's generation (see `Current`).
pub(super) type Channel = (RpcClient, Option<Arc<Connection>>, u64);

/// The reason why no channel is available.
pub(super) enum NoChannel {
    /// Too little time remains before the deadline to reconnect.
    NoTime,
    /// The deadline passed while another request was connecting.
    Queued,
    /// Connecting failed with this message.
    Failed(String),
}

/// The message for [`NoChannel::Queued`].
pub(super) const QUEUED_REASON: &str = "timed out waiting for another request to connect";

/// A set of nodes that is used like a single server.
pub struct Cluster<N> {
    /// The configured nodes (the first `configured` entries), followed by those discovered from the
    /// cluster.
    nodes: ArcSwap<Vec<Arc<N>>>,
    configured: usize,
    pub(super) link: Arc<Link>,
}

/// The connection that all requests share.
///
/// A request's future must never hold the `current` lock or the `connecting` lock across an await.
/// The application may stop polling that future without dropping it, for example in a `select!`
/// loop. The lock would then stay held and block all other requests.
///
/// `Link::connect` may hold the `connecting` lock across an await, because it is not part of a
/// request's future. `Cluster::channel` spawns it as its own task, which the runtime keeps polling
/// even if the application stops polling the request.
#[derive(Default)]
pub(super) struct Link {
    current: Mutex<Current>,
    /// Ensures that only one task connects at a time.
    connecting: tokio::sync::Mutex<Dials>,
    /// Wakes the requests that pause after a failed dial.
    connected: Notify,
}

/// The state that the waiting requests share, so that their number does not affect the dial rate.
#[derive(Default)]
struct Dials {
    backoff: DialBackoff,
    /// When the latest dial began, and why it failed. `None` if it succeeded, or if it only ran out
    /// of its caller's time.
    failure: Option<(Instant, String)>,
}

#[derive(Default)]
pub(super) struct Current {
    /// The index of the current node, or of the next node to try.
    index: usize,
    open: Option<Open>,
    /// The channel for lease renewals, opened on the first renewal. It resolves to `None` if the
    /// node allows no further channel.
    renewals: Option<Shared<BoxFuture<'static, Option<RpcClient>>>>,
    /// Incremented whenever the connection is replaced, so that several failures on the same
    /// connection cause only one failover.
    pub(super) generation: u64,
    /// See [`Cluster::id`].
    pub(super) cluster_id: Option<ClusterId>,
    pub(super) hedging: Hedging,
}

impl Link {
    pub(super) fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the current channel if it is still open.
    fn open(&self) -> Option<Channel> {
        let current = self.current();
        let open = current.open.as_ref().filter(|open| open.client.is_open())?;
        Some((open.client.clone(), open.connection.clone(), current.generation))
    }

    /// Returns the renewal channel of the connection with this `generation`, opening it if
    /// necessary. Returns `None` if it is not available within `limit`.
    pub(super) async fn renewals(
        &self,
        (primary, connection): (&RpcClient, Option<&Arc<Connection>>),
        generation: u64,
        limit: Duration,
    ) -> Option<RpcClient> {
        let connection = connection?;
        let open = || {
            let connection = Arc::clone(connection);
            let delegation = primary.delegation();
            // Use a separate task, so that opening continues even if this renewal is cancelled.
            let opening = tokio::spawn(async move {
                let opening = RpcClient::open_for(&connection, delegation);
                tokio::time::timeout(OPEN_TIMEOUT, opening).await.ok()?.ok()
            });
            opening.map(|opened| opened.ok().flatten()).boxed().shared()
        };
        let opening = {
            let mut current = self.current();
            if current.generation != generation {
                return None;
            }
            current.renewals.get_or_insert_with(open).clone()
        };
        tokio::time::timeout(limit, opening).await.ok()?
    }

    /// Sleeps before a retry. If there is no connection, wakes up as soon as another request has
    /// established one.
    pub(super) async fn pause(&self, wait: Duration, lacks_channel: bool) {
        let connected = self.connected.notified();
        if !lacks_channel {
            tokio::time::sleep(wait).await;
        } else if self.open().is_none() {
            let _ = tokio::time::timeout(wait, connected).await;
        }
    }

    /// Acquires the `connecting` lock and connects, unless another task has dialled in the
    /// meantime. This function must run as its own task, because it holds that lock across awaits.
    async fn connect<N: Opens>(
        self: Arc<Link>,
        nodes: Arc<Vec<Arc<N>>>,
        deadline: Instant,
        connect_time_min: Duration,
    ) -> Result<Channel, NoChannel> {
        let arrived = Instant::now();
        let Ok(mut dials) = tokio::time::timeout_at(deadline.into(), self.connecting.lock()).await
        else {
            return Err(NoChannel::Queued);
        };
        if let Some(channel) = self.open() {
            return Ok(channel);
        }

        let due = dials.backoff.next_dial(Instant::now());
        let has_time = due + connect_time_min < deadline;
        // Share the failure of a dial that began while this caller was waiting for the lock.
        match &dials.failure {
            Some((began, reason)) if *began >= arrived || !has_time => {
                return Err(NoChannel::Failed(reason.clone()));
            }
            _ if !has_time => return Err(NoChannel::NoTime),
            _ => {}
        }

        if !left_until(due).is_zero() {
            tokio::time::sleep_until(due.into()).await;
        }
        let began = Instant::now();
        dials.backoff.record_dial(began);
        let dialled = self.dial(&nodes, deadline).await;
        dials.failure = match &dialled {
            Err(reason) if Instant::now() < deadline => Some((began, reason.clone())),
            _ => None,
        };
        dialled.inspect(|_| self.connected.notify_waiters()).map_err(NoChannel::Failed)
    }

    /// Connects to the first reachable node.
    async fn dial<N: Opens>(&self, nodes: &[Arc<N>], deadline: Instant) -> Result<Channel, String> {
        let left = left_until(deadline);
        let count = nodes.len();
        let order: Vec<usize> = {
            let mut current = self.current();
            current.generation += 1;
            current.open = None;
            current.renewals = None;
            (0..count).map(|at| (current.index + at) % count).collect()
        };
        let attempts: Vec<_> = order.iter().map(|at| nodes[*at].open(left)).collect();
        // On a reconnect, the last node in `order` is the node that just failed, so prefer all
        // the others.
        let preferred = if self.current().generation > 1 { count - 1 } else { count };
        let redial = |position: usize| {
            let node = &nodes[order[position]];
            let left = left_until(deadline);
            (!node.refused_key() && left >= REDIAL_TIME_MIN).then(|| node.open(left))
        };
        let First { opened, closed } =
            Box::pin(first_preferring(attempts, preferred, redial)).await;

        let mut current = self.current();
        let Some((position, open)) = opened else {
            current.index = (current.index + 1) % count;
            let with_name = |(position, why): (usize, String)| {
                format!("{}: {why}", nodes[order[position]].name())
            };
            let errors: Vec<String> = closed.into_iter().map(with_name).collect();
            return Err(node_errors::combine(&errors));
        };
        current.index = order[position];
        let client = open.client.clone();
        let connection = open.connection.clone();
        current.open = Some(open);
        Ok((client, connection, current.generation))
    }
}

impl<N: Opens> Cluster<N> {
    /// Creates a cluster client that uses the first of `nodes` for as long as that node responds.
    ///
    /// # Panics
    /// If `nodes` is empty.
    pub fn new(nodes: Vec<N>) -> Cluster<N> {
        assert!(!nodes.is_empty(), "a cluster needs at least one node");
        let configured = nodes.len();
        let nodes = ArcSwap::from_pointee(nodes.into_iter().map(Arc::new).collect());
        Cluster { nodes, configured, link: Arc::default() }
    }

    /// Returns the cluster ID reported by the node that sent the latest response, or `None` if that
    /// node has not reported an ID.
    pub(super) fn id(&self) -> Option<ClusterId> {
        self.link.current().cluster_id
    }

    /// Returns whether any configured or discovered node satisfies the predicate `holds`.
    pub(super) fn any_node(&self, holds: impl Fn(&N) -> bool) -> bool {
        self.nodes.load().iter().any(|node| holds(node))
    }

    pub(super) fn configured(&self) -> Vec<Arc<N>> {
        self.nodes.load()[..self.configured].to_vec()
    }

    pub(super) fn set_discovered(&self, discovered: impl Iterator<Item = N>) {
        self.nodes.store(Arc::new(
            self.configured().into_iter().chain(discovered.map(Arc::new)).collect(),
        ));
    }

    /// Sends a request, retrying on other nodes until `timeout` expires.
    ///
    /// # Errors
    /// Any error that the cluster returns, or the first of these that applies:
    ///
    /// * `unknown_outcome` if a write may have been applied.
    /// * `denied` if every node [refused the key](Opens::refused_key).
    /// * `busy` if the last node tried was overloaded.
    /// * `no_quorum` in all other cases.
    #[doc(hidden)]
    pub async fn send(&self, call: &ClientRequest, timeout: Duration) -> Result<Response, Failure> {
        Attempts::new(self, call, &OnceLock::new(), timeout).run().await
    }

    /// Like [`Cluster::send`], but a write carries the cluster time in `sent_after`. If that cell
    /// is empty, the first attempt fills it. See `rpc::dates`.
    pub(super) async fn send_dated(
        &self,
        call: &ClientRequest,
        sent_after: &OnceLock<ClusterTime>,
        timeout: Duration,
    ) -> Result<Response, Failure> {
        Attempts::new(self, call, sent_after, timeout).run().await
    }

    /// Returns whether all configured nodes, or all discovered nodes, rejected the key on their
    /// last connection attempt.
    pub(super) fn is_refused(&self) -> bool {
        let nodes = self.nodes.load();
        let refuse = |nodes: &[Arc<N>]| nodes.iter().all(|node| node.refused_key());
        let (configured, discovered) = nodes.split_at(self.configured);
        refuse(configured) || (!discovered.is_empty() && refuse(discovered))
    }

    /// Returns how many requests were sent again because they were late.
    #[doc(hidden)]
    pub fn hedges(&self) -> u64 {
        self.link.current().hedging.count
    }

    pub(super) fn node_count(&self) -> usize {
        self.nodes.load().len()
    }

    /// Returns the current channel, or connects to the next node. Only one caller connects at a
    /// time. The others wait in a queue, each until its own `deadline` at most, and share the
    /// result of the next dial.
    ///
    /// A caller does not start to connect unless `connect_time_min` or more remains until its
    /// deadline. The caller at the front of the queue has waited longest, so it is often almost out
    /// of time. Without this minimum, one caller after another would start a handshake and then
    /// abandon it. That would add load to busy nodes and delay all other callers.
    pub(super) async fn channel(
        &self,
        deadline: Instant,
        connect_time_min: Duration,
    ) -> Result<Channel, NoChannel> {
        if let Some(channel) = self.link.open() {
            return Ok(channel);
        }
        // The `JoinSet` aborts the task if this future is dropped.
        let mut task = JoinSet::new();
        task.spawn(Arc::clone(&self.link).connect(
            self.nodes.load_full(),
            deadline,
            connect_time_min,
        ));
        match task.join_next().await {
            Some(Ok(channel)) => channel,
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            _ => Err(NoChannel::Failed("the client was closed".to_owned())),
        }
    }

    /// Fails over to the next node, unless the connection of `generation` was already replaced.
    pub(super) fn fail_over(&self, generation: u64) {
        let mut current = self.link.current();
        if current.generation == generation {
            current.open = None;
            current.renewals = None;
            current.generation += 1;
            current.index = (current.index + 1) % self.nodes.load().len();
        }
    }
}

pub(super) fn left_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_interface::wire::client_request::Request;
    use paxos_ssh_interface::wire::error::Code;
    use std::sync::atomic::{AtomicU32, Ordering};

    /// A node that refuses every connection, and counts them.
    struct Down(Arc<AtomicU32>);

    impl Opens for Down {
        async fn open(&self, _limit: Duration) -> Result<Open, String> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Err("connection refused".to_owned())
        }

        fn name(&self) -> &str {
            "node"
        }
    }

    #[tokio::test]
    async fn waiting_requests_share_their_dials() {
        let dials = Arc::new(AtomicU32::new(0));
        let cluster = Cluster::new(vec![Down(Arc::clone(&dials))]);
        let call = Request::ListLeases.into();
        let requests = (0..200).map(|_| cluster.send(&call, Duration::from_secs(1)));
        for result in futures::future::join_all(requests).await {
            assert_eq!(result.unwrap_err().code, Code::NoQuorum);
        }
        // The backoff allows nine dials in a second. A busy machine only lowers the number.
        assert!((1..=10).contains(&dials.load(Ordering::Relaxed)), "{dials:?}");
    }

    /// A node that refuses a dial with little time at once, and never responds to other dials.
    struct RefusesOrHangs;

    impl Opens for RefusesOrHangs {
        async fn open(&self, limit: Duration) -> Result<Open, String> {
            if limit > Duration::from_secs(10) {
                tokio::time::sleep(limit).await;
            }
            Err("connection refused".to_owned())
        }

        fn name(&self) -> &str {
            "node"
        }
    }

    #[tokio::test]
    async fn a_request_that_times_out_behind_another_reports_why_its_own_dial_failed() {
        let cluster = Cluster::new(vec![RefusesOrHangs]);
        let call = Request::ListLeases.into();
        let hanging = async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            cluster.send(&call, Duration::from_secs(60)).await
        };
        let failure = tokio::select! {
            biased;
            result = cluster.send(&call, Duration::from_secs(2)) => result.unwrap_err(),
            _ = hanging => panic!("the second request should still be dialling"),
        };
        assert!(failure.message.contains("connection refused"), "{}", failure.message);
    }

    /// A node that has rejected the key before, and responds to no further dial.
    struct HasRejectedKey;

    impl Opens for HasRejectedKey {
        async fn open(&self, _limit: Duration) -> Result<Open, String> {
            std::future::pending().await
        }

        fn name(&self) -> &str {
            "node"
        }

        fn refused_key(&self) -> bool {
            true
        }
    }

    #[tokio::test]
    async fn a_request_that_times_out_behind_another_reports_a_rejected_key() {
        let cluster = Cluster::new(vec![HasRejectedKey]);
        let call = Request::ListLeases.into();
        let failure = tokio::select! {
            biased;
            _ = cluster.send(&call, Duration::from_secs(60)) => panic!("it should be dialling"),
            result = cluster.send(&call, Duration::from_millis(100)) => result.unwrap_err(),
        };
        assert_eq!(failure.code, Code::Denied, "{}", failure.message);
    }
}
