//! Sends requests to a cluster, with retries and failover. All requests share one connection, to
//! the first reachable node. When that connection fails, the client moves to the next node.
//!
//! A request is retried only if that is safe. Reads, and writes with a request id, can always be
//! retried. Other writes are retried only if they were definitely not applied. Retries use
//! exponential backoff with jitter, and stop at the request's deadline.
//!
//! Lease renewals use a separate SSH channel on the same connection. A node stops reading a channel
//! that has too much data in flight, and that backpressure must not cause a lease to expire.

use super::backoff::Backoff;
use super::dialling::{LoginError, dial, failure_at_bastion};
use super::endpoint::AskError;
use super::first::{First, first_preferring};
use super::node_errors;
use super::rpc::RpcClient;
use super::rpc_error::RpcError;
use super::slow_renewals::SlowRenewals;
use super::ssh_config::Node;
use crate::advice::rounded;
use crate::transport::client::{self, Connection};
use crate::transport::settings::Settings;
use crate::wire::client_request::{ClientRequest, ClientSequence, Request, Response};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::{self, ClusterId};
use arc_swap::ArcSwap;
use futures::future::{BoxFuture, FutureExt, Shared};
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The minimum time given to an attempt on one node, or to a reconnect. It is longer than a leader
/// election.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(500);

/// The maximum number of parts into which a request's remaining time is divided. Each attempt gets
/// one part, so that one unresponsive node cannot use up all of the time.
const SHARES_MAX: usize = 3;

/// The timeout for opening the renewal channel. It equals the longest request timeout.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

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
    let (name, node) = (&node.name, node.reread());
    settings.dial_timeout = (settings.dial_timeout + node.endpoint.start_time()).min(limit);
    let connection = dial(&node, &settings).await?;
    let is_delegated = delegation.is_some();
    let opened = tokio::time::timeout(limit, RpcClient::open_for(&connection, delegation)).await;
    let client = match opened {
        Ok(Ok(client)) => client,
        Ok(Err(client::ChannelError::Refused { .. })) if is_delegated => {
            let message = format!("{name} is too old to support sidecar users; upgrade the nodes");
            return Err(AskError::Denied(message).into());
        }
        Ok(Err(error)) => return Err(AskError::Unreachable(error.to_string()).into()),
        Err(_elapsed) => {
            connection.cut();
            let message = format!("{name} did not open the channel within {}", rounded(limit));
            return Err(AskError::Unreachable(message).into());
        }
    };
    Ok(Open { client, connection: Some(Arc::new(connection)) })
}

/// An RPC channel, its SSH connection, and the connection's generation (see `Current`).
pub(super) type Channel = (RpcClient, Option<Arc<Connection>>, u64);

/// The reason why no channel is available.
pub(super) enum NoChannel {
    /// Too little time remains before the deadline to reconnect.
    NoTime,
    /// Connecting failed with this message.
    Failed(String),
}

/// A retryable failure of one attempt.
enum RetryReason {
    /// The node reported that it is overloaded.
    Busy(Failure),
    /// No node responded, or none could serve the request. The string gives the reason.
    Unserved(String),
}

impl RetryReason {
    fn reason(&self) -> &str {
        match self {
            RetryReason::Busy(failure) => &failure.message,
            RetryReason::Unserved(reason) => reason,
        }
    }
}

/// A set of nodes that is used like a single server.
pub struct Cluster<N> {
    /// The configured nodes (the first `configured` entries), followed by those discovered from the
    /// cluster.
    nodes: ArcSwap<Vec<Arc<N>>>,
    configured: usize,
    link: Arc<Link>,
}

/// The connection that all requests share.
///
/// A request's future must never hold the `current` lock or the `connecting` lock across an await.
/// The application may stop polling that future without dropping it, for example in a `select!`
/// loop. The lock would then stay held and block all other requests.
#[derive(Default)]
struct Link {
    current: Mutex<Current>,
    /// Ensures that only one task connects at a time.
    connecting: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Current {
    /// The index of the current node, or of the next node to try.
    index: usize,
    open: Option<Open>,
    /// The channel for lease renewals, opened on the first renewal. It resolves to `None` if the
    /// node allows no further channel.
    renewals: Option<Shared<BoxFuture<'static, Option<RpcClient>>>>,
    /// Incremented whenever the connection is replaced, so that several failures on the same
    /// connection cause only one failover.
    generation: u64,
    /// See [`Cluster::id`].
    cluster_id: Option<ClusterId>,
}

impl Link {
    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open(&self) -> Option<Channel> {
        let current = self.current();
        let open = current.open.as_ref().filter(|open| open.client.is_open())?;
        Some((open.client.clone(), open.connection.clone(), current.generation))
    }

    /// Returns the renewal channel of the connection with this `generation`, opening it if
    /// necessary. Returns `None` if it is not available within `limit`.
    async fn renewals(
        &self,
        (primary, connection): (&RpcClient, Option<&Arc<Connection>>),
        generation: u64,
        limit: Duration,
    ) -> Option<RpcClient> {
        let connection = connection?;
        let open = || {
            let (connection, delegation) = (Arc::clone(connection), primary.delegation());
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

    /// Acquires the connect lock and connects, unless another task has connected in the meantime.
    async fn connect<N: Opens>(
        self: Arc<Link>,
        nodes: Arc<Vec<Arc<N>>>,
        deadline: Instant,
        least: Duration,
    ) -> Result<Channel, NoChannel> {
        let Ok(_guard) = tokio::time::timeout_at(deadline.into(), self.connecting.lock()).await
        else {
            let reason = "timed out waiting for another request to connect".to_owned();
            return Err(NoChannel::Failed(reason));
        };
        if let Some(channel) = self.open() {
            return Ok(channel);
        }
        let (left, count) = (left_until(deadline), nodes.len());
        if left < least {
            return Err(NoChannel::NoTime);
        }
        let order: Vec<usize> = {
            let mut current = self.current();
            current.generation += 1;
            (current.open, current.renewals) = (None, None);
            (0..count).map(|at| (current.index + at) % count).collect()
        };
        let attempts: Vec<_> = order.iter().map(|at| nodes[*at].open(left)).collect();
        // On a reconnect, the last node in `order` is the node that just failed, so prefer all
        // the others.
        let preferred = count - usize::from(self.current().generation > 1);
        let First { opened, closed } = Box::pin(first_preferring(attempts, preferred)).await;
        let mut current = self.current();
        let Some((position, open)) = opened else {
            current.index = (current.index + 1) % count;
            let why = |(position, why): (usize, String)| {
                format!("{}: {why}", nodes[order[position]].name())
            };
            let why: Vec<String> = closed.into_iter().map(why).collect();
            return Err(NoChannel::Failed(node_errors::combine(&why)));
        };
        current.index = order[position];
        let (client, connection) = (open.client.clone(), open.connection.clone());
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
    #[doc(hidden)] // Internal.
    pub async fn send(&self, call: &ClientRequest, timeout: Duration) -> Result<Response, Failure> {
        if !matches!(call.request, Request::RenewLease(_)) {
            return self.try_nodes(call, timeout, None).await;
        }
        let (deadline, (mut slow, mut renewed)) = (Instant::now() + timeout, SlowRenewals::new());
        let failure = tokio::select! {
            biased;
            Some(response) = renewed.recv() => return Ok(response),
            result = self.try_nodes(call, timeout, Some(&mut slow)) => match result {
                Err(failure) if slow.may_succeed_after(&failure) => failure,
                result => return result,
            },
        };
        tokio::time::timeout_at(deadline.into(), renewed.recv()).await.ok().flatten().ok_or(failure)
    }

    /// Tries one node after another. `slow` is given only for a lease renewal. It keeps an attempt
    /// running while the next node is tried, so that a late response can still be used.
    async fn try_nodes(
        &self,
        call: &ClientRequest,
        timeout: Duration,
        mut slow: Option<&mut SlowRenewals>,
    ) -> Result<Response, Failure> {
        let deadline = Instant::now() + timeout;
        let mut backoff = Backoff::default();
        let mut may_be_applied = false;
        let mut last: Option<RetryReason> = None;
        loop {
            let least =
                if last.is_none() { Duration::ZERO } else { ATTEMPT_TIME_MIN.min(timeout / 4) };
            match self.channel(deadline, least).await {
                // Another request may fail over and drop the shared connection. The reference in
                // `connection` keeps it open until this attempt has finished.
                Ok((client, connection, generation)) => {
                    let left = left_until(deadline);
                    // Reserve time for at least two attempts of a renewal, so that it can be
                    // retried on a new connection even if there is only one node.
                    let shares = self.nodes.load().len().max(1 + usize::from(slow.is_some()));
                    let limit =
                        if call.is_retryable() { attempt_timeout(left, shares) } else { left };
                    let result = if let Some(slow) = &mut slow {
                        let until = deadline - (left - limit);
                        let primary = (&client, connection.as_ref());
                        let own = self.link.renewals(primary, generation, limit).await;
                        let (client, call) = (own.unwrap_or(client), call.clone());
                        slow.attempt(client, connection, call, until, deadline).await
                    } else {
                        let result = client.send(call, limit).await;
                        if matches!(result, Ok(_) | Err(RpcError::Failed(_))) {
                            self.link.current().cluster_id = client.cluster_id();
                        }
                        result
                    };
                    match result {
                        Ok(reply) => return Ok(reply),
                        Err(error) => {
                            let retry =
                                self.classify_error(call, error, generation, &mut may_be_applied);
                            last = Some(retry?);
                        }
                    }
                }
                Err(NoChannel::NoTime) => {}
                Err(NoChannel::Failed(reason)) if self.is_refused() => {
                    return Err(denied(&reason, may_be_applied));
                }
                Err(NoChannel::Failed(reason)) => last = Some(RetryReason::Unserved(reason)),
            }
            let wait = backoff.next_wait();
            // Do not retry a rate-limited write in the last quarter of its timeout. Failing now
            // returns `busy`, which tells the caller that nothing was applied. A retry so close to
            // the deadline could time out instead, and return the less useful `unknown_outcome`.
            let is_throttled = matches!(&last, Some(RetryReason::Busy(it)) if it.is_rate_limited());
            let reserve =
                if is_throttled && !may_be_applied { timeout / 4 } else { Duration::ZERO };
            if Instant::now() + wait + reserve >= deadline {
                return Err(final_error(last, may_be_applied));
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// Returns whether all configured nodes, or all discovered nodes, rejected the key on their
    /// last connection attempt.
    pub(super) fn is_refused(&self) -> bool {
        let nodes = self.nodes.load();
        let refuse = |nodes: &[Arc<N>]| nodes.iter().all(|node| node.refused_key());
        let (configured, discovered) = nodes.split_at(self.configured);
        refuse(configured) || (!discovered.is_empty() && refuse(discovered))
    }

    /// Classifies a failed attempt, and fails over if necessary. Returns `Ok` with the reason if
    /// the request can be retried, or `Err` with the final error.
    fn classify_error(
        &self,
        call: &ClientRequest,
        error: RpcError,
        generation: u64,
        may_be_applied: &mut bool,
    ) -> Result<RetryReason, Failure> {
        match error {
            RpcError::Lost(reason) | RpcError::NotSent(reason) if is_too_old(call, &reason) => {
                let message =
                    "this request needs cluster version 4, but a node runs an older binary";
                let hint = ctl_hint!(
                    "upgrade the nodes, then raise the version: see {}",
                    "upgrade --help"
                );
                Err(Failure::new(Code::ConditionFailed, message, hint))
            }
            RpcError::NotSent(reason) => {
                self.fail_over(generation);
                Ok(RetryReason::Unserved(reason))
            }
            RpcError::Lost(reason) => {
                self.fail_over(generation);
                if !call.is_retryable() {
                    return Err(out_of_time(&reason, true));
                }
                *may_be_applied |= call.writes();
                Ok(RetryReason::Unserved(reason))
            }
            RpcError::Failed(failure) => match failure.code {
                // The request id belongs to an expired client session, so no node will accept it.
                Code::SessionExpired if is_in_session(call) => {
                    Err(if *may_be_applied { out_of_time(&failure.message, true) } else { failure })
                }
                // Nothing was applied, and another node may be able to serve the request.
                Code::NoQuorum | Code::SessionExpired => {
                    self.fail_over(generation);
                    Ok(RetryReason::Unserved(failure.message))
                }
                Code::Busy => Ok(RetryReason::Busy(failure)),
                Code::UnknownOutcome if call.is_retryable() => {
                    *may_be_applied |= call.writes();
                    Ok(RetryReason::Unserved(failure.message))
                }
                Code::Denied | Code::NoSpace if *may_be_applied => {
                    Err(out_of_time(&failure.message, true))
                }
                _ => Err(failure),
            },
        }
    }

    /// Returns the current channel, or connects to the next node. Only one caller connects at a
    /// time. The others wait in a queue, each until its own `deadline` at most.
    ///
    /// A caller does not start to connect unless `least` or more remains until its deadline. The
    /// caller at the front of the queue has waited longest, so it is often almost out of time.
    /// Without this minimum, one caller after another would start a handshake and then abandon it.
    /// That would add load to busy nodes and delay all other callers.
    pub(super) async fn channel(
        &self,
        deadline: Instant,
        least: Duration,
    ) -> Result<Channel, NoChannel> {
        if let Some(channel) = self.link.open() {
            return Ok(channel);
        }
        // The `JoinSet` aborts the task if this future is dropped.
        let mut task = JoinSet::new();
        task.spawn(Arc::clone(&self.link).connect(self.nodes.load_full(), deadline, least));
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
            (current.open, current.renewals) = (None, None);
            current.generation += 1;
            current.index = (current.index + 1) % self.nodes.load().len();
        }
    }
}

/// Returns whether a node running an older release closed the channel because it does not know the
/// request type. Such requests need cluster version 4, which cannot be enabled until that node is
/// upgraded.
fn is_too_old(call: &ClientRequest, reason: &str) -> bool {
    call.request.properties().cluster_version > 1 && rpc::is_unknown_to_node(reason)
}

/// Returns the timeout for an attempt on one node, which is a share of the remaining time `left`. A
/// node that hangs therefore cannot use up all the time: with three or more nodes, at least a third
/// remains even after two nodes have hung.
///
/// `SHARES_MAX` and `ATTEMPT_TIME_MIN` keep the share from becoming too short. Otherwise the client
/// would give up on healthy nodes that are only waiting for a leader election.
fn attempt_timeout(left: Duration, nodes: usize) -> Duration {
    let nodes = nodes.clamp(1, SHARES_MAX);
    let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
    (left / nodes).max(ATTEMPT_TIME_MIN).min(left)
}

fn is_in_session(call: &ClientRequest) -> bool {
    call.request_id.as_deref().and_then(ClientSequence::parse).is_some()
}

fn left_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Builds the error for a request that has no time left for another attempt.
fn final_error(last: Option<RetryReason>, may_be_applied: bool) -> Failure {
    match last {
        Some(RetryReason::Busy(failure)) if !may_be_applied => failure,
        Some(refusal) => out_of_time(refusal.reason(), may_be_applied),
        None => out_of_time("nothing was tried", may_be_applied),
    }
}

/// Builds the error for a request after every node has rejected the key.
fn denied(reason: &str, may_be_applied: bool) -> Failure {
    if may_be_applied {
        out_of_time(reason, true)
    } else if let Some(failure) = failure_at_bastion(reason) {
        failure
    } else {
        Failure::new(
            Code::Denied,
            format!("no node accepts this key: {reason}"),
            ctl_hint!(
                "\"{}\" explains why, and \"{}\" issues a new certificate",
                "keys diagnose KEYFILE",
                "keys issue NAME --role ROLE"
            ),
        )
    }
}

fn out_of_time(last: &str, may_be_applied: bool) -> Failure {
    if may_be_applied {
        Failure::new(
            Code::UnknownOutcome,
            format!("the outcome of the write is not known: {last}"),
            "the write may still be applied, even if a read does not show it yet; retry with the \
             same request id",
        )
    } else {
        Failure::new(
            Code::NoQuorum,
            format!("no node responded in time: {last}"),
            paxos_hint!("nothing was changed; \"{}\" shows what is missing", "status"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_node_is_recognised_by_how_it_refuses_a_newer_request() {
        use crate::wire::client_request::Scan;
        let stderr = "the node ended it with 65 paxos: the stream of requests cannot be read any \
                    further: reading a rpc request failed: there is no kind 5; upgrade this node";
        assert!(is_too_old(&Request::ListLeases.into(), stderr));
        assert!(!is_too_old(&Request::ListLeases.into(), "the connection was reset"));
        assert!(!is_too_old(&Request::List(Scan::default()).into(), stderr));
    }

    /// If the nodes were only overloaded, the error must tell the caller to retry later. It must
    /// not suggest that the cluster has lost its quorum.
    #[test]
    fn a_call_to_busy_nodes_ends_as_busy_unless_it_may_have_been_applied() {
        let busy =
            || Some(RetryReason::Busy(Failure::new(Code::Busy, "too many ids", "come again")));
        let unserved = || Some(RetryReason::Unserved("connection refused".to_owned()));
        assert_eq!(
            final_error(busy(), false),
            Failure::new(Code::Busy, "too many ids", "come again")
        );
        for (last, may_be_applied, code) in [
            (busy(), true, Code::UnknownOutcome),
            (unserved(), true, Code::UnknownOutcome),
            (unserved(), false, Code::NoQuorum),
            (None, false, Code::NoQuorum),
        ] {
            let reason = last.as_ref().map_or("nothing was tried", RetryReason::reason).to_owned();
            let failure = final_error(last, may_be_applied);
            assert_eq!(failure.code, code, "{failure:?}");
            assert!(failure.message.contains(&reason), "{failure:?}");
        }
    }
}
