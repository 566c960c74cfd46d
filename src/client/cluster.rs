//! Calls to a cluster: on one node's connection while that works, on another's when it does not;
//! on that of the first that can be reached.
//!
//! A call is repeated only if that cannot do harm: reads and writes with a request id always, other
//! writes only when they were certainly not applied. Waits in between grow and are jittered;
//! everything ends by the call's deadline.
//!
//! Renewals have a channel of their own on the connection. A node reads a channel in order, and
//! stops reading it while it holds large requests or answers, which must not cost a lease.

use super::backoff::Backoff;
use super::dialling::{dial, failure_at_bastion};
use super::endpoint::AskError;
use super::first::{First, first_preferring};
use super::rpc::RpcClient;
use super::rpc_error::RpcError;
use super::slow_renewals::SlowRenewals;
use super::ssh_config::Node;
use crate::transport::client::{self, Connection};
use crate::transport::settings::Settings;
use crate::wire::client_request::{ClientRequest, ClientSequence, Request, Response};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc;
use arc_swap::ArcSwap;
use futures::future::{BoxFuture, FutureExt, Shared};
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The least time that a call at one node, or the way to one, is worth beginning with: longer than
/// an election takes.
const SHARE_MIN: Duration = Duration::from_millis(500);

/// The time is divided among so many nodes at the most.
const SHARES_MAX: usize = 3;

/// How long a node may take to open the channel for renewals: as long as any call waits.
const OPEN_MAX: Duration = Duration::from_secs(60);

/// Opens a channel for calls to one node.
pub trait Opens: Send + Sync + 'static {
    /// Opens it, within that time.
    fn open(&self, limit: Duration) -> impl Future<Output = Result<Open, String>> + Send;

    /// What to call the node in messages.
    fn name(&self) -> &str;

    /// Whether the node refused this program's key when it was last dialled. A call ends at once if
    /// every node did.
    fn refused_key(&self) -> bool {
        false
    }
}

/// An open channel, and the connection that it needs.
pub struct Open {
    /// For calls.
    pub client: RpcClient,
    /// Kept alive with it.
    pub connection: Option<Arc<Connection>>,
}

impl Opens for Node {
    async fn open(&self, limit: Duration) -> Result<Open, String> {
        connect(self, None, limit).await.map_err(|error| error.to_string())
    }

    fn name(&self) -> &str {
        &self.name
    }
}

/// Connects to a node, with the keys that its files hold now, and opens a channel for calls.
pub(super) async fn connect(
    node: &Node,
    delegation: Option<Arc<str>>,
    limit: Duration,
) -> Result<Open, AskError> {
    let mut settings = Settings::default();
    let (name, node) = (&node.name, node.reread());
    settings.dial_timeout = (settings.dial_timeout + node.endpoint.start_time()).min(limit);
    let connection = dial(&node, &settings).await?;
    let is_delegated = delegation.is_some();
    let opened = tokio::time::timeout(limit, RpcClient::open_for(&connection, delegation)).await;
    let client = match opened {
        Ok(Ok(client)) => client,
        Ok(Err(client::ChannelError::Refused { .. })) if is_delegated => {
            let message = format!("{name} is too old for users of a sidecar; upgrade the nodes");
            return Err(AskError::Denied(message));
        }
        Ok(Err(error)) => return Err(AskError::Unreachable(error.to_string())),
        Err(_elapsed) => {
            connection.cut();
            let message = format!("{name} did not open the channel within {limit:?}");
            return Err(AskError::Unreachable(message));
        }
    };
    Ok(Open { client, connection: Some(Arc::new(connection)) })
}

/// A channel, the connection that it needs, and which in the order of connections that is.
pub(super) type Channel = (RpcClient, Option<Arc<Connection>>, u64);

/// Why there is none.
pub(super) enum NoChannel {
    /// There is too little time left to connect anew.
    NoTime,
    /// For this reason.
    Failed(String),
}

/// Why a call was not served this time, and may be repeated.
enum Refusal {
    /// The node said that there is too much to do.
    Busy(Failure),
    /// No node answered, or none that could do it, for this reason.
    Unserved(String),
}

impl Refusal {
    fn reason(&self) -> &str {
        match self {
            Refusal::Busy(failure) => &failure.message,
            Refusal::Unserved(reason) => reason,
        }
    }
}

/// Several nodes, as one to call.
pub struct Cluster<N> {
    /// Those that were given, and then those that were learned from the cluster.
    nodes: ArcSwap<Vec<Arc<N>>>,
    given: usize,
    link: Arc<Link>,
}

/// The channel that calls share. No caller's future holds either lock while it waits: a caller that
/// is not polled for a while, such as a watch in a `select!`, would stop all others.
#[derive(Default)]
struct Link {
    current: Mutex<Current>,
    /// Held by the one task that connects.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Current {
    /// The node to use, or to try next.
    index: usize,
    open: Option<Open>,
    /// The channel for renewals on that connection, from the first renewal on. It resolves to none
    /// if the node has no channel left.
    renewals: Option<Shared<BoxFuture<'static, Option<RpcClient>>>>,
    /// Tells callers that failed together from one that fails later.
    generation: u64,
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

    /// The channel for renewals beside that of this generation, if there is one within `limit`.
    async fn renewals(
        &self,
        (beside, connection): (&RpcClient, Option<&Arc<Connection>>),
        generation: u64,
        limit: Duration,
    ) -> Option<RpcClient> {
        let connection = connection?;
        let open = || {
            let (connection, delegation) = (Arc::clone(connection), beside.delegation());
            // In a task, so that it goes on for later renewals if this one is given up.
            let opening = tokio::spawn(async move {
                let opening = RpcClient::open_for(&connection, delegation);
                tokio::time::timeout(OPEN_MAX, opening).await.ok()?.ok()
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

    /// Waits for its turn, and connects unless a task before it has done so.
    async fn connect<N: Opens>(
        self: Arc<Link>,
        nodes: Arc<Vec<Arc<N>>>,
        deadline: Instant,
        least: Duration,
    ) -> Result<Channel, NoChannel> {
        let Ok(_turn) = tokio::time::timeout_at(deadline.into(), self.turn.lock()).await else {
            let reason = "other calls were connecting all that time".to_owned();
            return Err(NoChannel::Failed(reason));
        };
        if let Some(channel) = self.open() {
            return Ok(channel);
        }
        let (left, count) = (left_until(deadline), nodes.len());
        if left < least {
            return Err(NoChannel::NoTime);
        }
        let in_turn: Vec<usize> = {
            let mut current = self.current();
            current.generation += 1;
            (current.open, current.renewals) = (None, None);
            (0..count).map(|at| (current.index + at) % count).collect()
        };
        let ways: Vec<_> = in_turn.iter().map(|at| nodes[*at].open(left)).collect();
        // After the first connection, the last node in turn is the one that was left.
        let preferred = count - usize::from(self.current().generation > 1);
        let First { opened, closed } = Box::pin(first_preferring(ways, preferred)).await;
        let mut current = self.current();
        let Some((place, open)) = opened else {
            current.index = (current.index + 1) % count;
            let why =
                |(place, why): (usize, String)| format!("{}: {why}", nodes[in_turn[place]].name());
            let why: Vec<String> = closed.into_iter().map(why).collect();
            return Err(NoChannel::Failed(why.join("; ")));
        };
        current.index = in_turn[place];
        let (client, connection) = (open.client.clone(), open.connection.clone());
        current.open = Some(open);
        Ok((client, connection, current.generation))
    }
}

impl<N: Opens> Cluster<N> {
    /// Calls go to the first of `nodes` for as long as it answers.
    ///
    /// # Panics
    /// Without any node.
    pub fn new(nodes: Vec<N>) -> Cluster<N> {
        assert!(!nodes.is_empty(), "a cluster to call has at least one node");
        let given = nodes.len();
        let nodes = ArcSwap::from_pointee(nodes.into_iter().map(Arc::new).collect());
        Cluster { nodes, given, link: Arc::default() }
    }

    pub(super) fn given(&self) -> Vec<Arc<N>> {
        self.nodes.load()[..self.given].to_vec()
    }

    pub(super) fn set_learned(&self, learned: impl Iterator<Item = N>) {
        self.nodes.store(Arc::new(self.given().into_iter().chain(learned.map(Arc::new)).collect()));
    }

    /// Asks the cluster, trying again on other nodes until `timeout` is over.
    ///
    /// # Errors
    /// The cluster's answer, or: `unknown_outcome` if a write may have been applied; if nothing
    /// certainly was, `denied` where every node [refused the key](Opens::refused_key), `busy` where
    /// the last node had too much to do, and else `no_quorum`.
    pub(crate) async fn ask(
        &self,
        call: &ClientRequest,
        timeout: Duration,
    ) -> Result<Response, Failure> {
        if !matches!(call.request, Request::RenewLease(_)) {
            return self.ask_in_turn(call, timeout, None).await;
        }
        let (deadline, (mut slow, mut renewed)) = (Instant::now() + timeout, SlowRenewals::new());
        let failure = tokio::select! {
            biased;
            Some(response) = renewed.recv() => return Ok(response),
            answer = self.ask_in_turn(call, timeout, Some(&mut slow)) => match answer {
                Err(failure) if slow.may_succeed_after(&failure) => failure,
                answer => return answer,
            },
        };
        tokio::time::timeout_at(deadline.into(), renewed.recv()).await.ok().flatten().ok_or(failure)
    }

    /// Asks one node after the other. `slow` is given for a renewal.
    async fn ask_in_turn(
        &self,
        call: &ClientRequest,
        timeout: Duration,
        mut slow: Option<&mut SlowRenewals>,
    ) -> Result<Response, Failure> {
        let deadline = Instant::now() + timeout;
        let mut backoff = Backoff::default();
        let mut may_be_applied = false;
        let mut last: Option<Refusal> = None;
        loop {
            let least = if last.is_none() { Duration::ZERO } else { SHARE_MIN.min(timeout / 4) };
            match self.channel(deadline, least).await {
                // Others may leave the node meanwhile; what is under way there goes on.
                Ok((client, connection, generation)) => {
                    let left = left_until(deadline);
                    // A renewal gets a second connection, also if there is only one node.
                    let shares = self.nodes.load().len().max(1 + usize::from(slow.is_some()));
                    let limit = if call.is_repeatable() { share(left, shares) } else { left };
                    let answer = if let Some(slow) = &mut slow {
                        let until = deadline - (left - limit);
                        let beside = (&client, connection.as_ref());
                        let own = self.link.renewals(beside, generation, limit).await;
                        let (client, call) = (own.unwrap_or(client), call.clone());
                        slow.attempt(client, connection, call, until, deadline).await
                    } else {
                        client.ask(call, limit).await
                    };
                    match answer {
                        Ok(reply) => return Ok(reply),
                        Err(error) => {
                            let judged = self.judge(call, error, generation, &mut may_be_applied);
                            last = Some(judged?);
                        }
                    }
                }
                Err(NoChannel::NoTime) => {}
                Err(NoChannel::Failed(reason)) if self.is_refused() => {
                    return Err(denied(&reason, may_be_applied));
                }
                Err(NoChannel::Failed(reason)) => last = Some(Refusal::Unserved(reason)),
            }
            let wait = backoff.next_wait();
            if Instant::now() + wait >= deadline {
                return Err(given_up(last, may_be_applied));
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// Whether every given node, or every learned one, refused the key when it was last dialled.
    pub(super) fn is_refused(&self) -> bool {
        let nodes = self.nodes.load();
        let refuse = |nodes: &[Arc<N>]| nodes.iter().all(|node| node.refused_key());
        let (given, learned) = nodes.split_at(self.given);
        refuse(given) || (!learned.is_empty() && refuse(learned))
    }

    /// Whether the call may be repeated; if so, answers why it was not served this time.
    fn judge(
        &self,
        call: &ClientRequest,
        error: RpcError,
        generation: u64,
        may_be_applied: &mut bool,
    ) -> Result<Refusal, Failure> {
        match error {
            RpcError::Lost(reason) | RpcError::NotSent(reason) if is_too_old(call, &reason) => {
                let message =
                    "this request needs cluster version 4, and a node runs an older program";
                let hint = ctl_hint!(
                    "upgrade the nodes, then raise the version: see {}",
                    "upgrade --help"
                );
                Err(Failure::new(Code::ConditionFailed, message, hint))
            }
            RpcError::NotSent(reason) => {
                self.leave(generation);
                Ok(Refusal::Unserved(reason))
            }
            RpcError::Lost(reason) => {
                self.leave(generation);
                if !call.is_repeatable() {
                    return Err(out_of_time(&reason, true));
                }
                *may_be_applied |= call.writes();
                Ok(Refusal::Unserved(reason))
            }
            RpcError::Failed(failure) => match failure.code {
                // The client's own session has ended, so no node can serve this id.
                Code::SessionExpired if is_in_session(call) => {
                    Err(if *may_be_applied { out_of_time(&failure.message, true) } else { failure })
                }
                // The node knows that nothing was applied; another may do better.
                Code::NoQuorum | Code::SessionExpired => {
                    self.leave(generation);
                    Ok(Refusal::Unserved(failure.message))
                }
                Code::Busy => Ok(Refusal::Busy(failure)),
                Code::UnknownOutcome if call.is_repeatable() => {
                    *may_be_applied |= call.writes();
                    Ok(Refusal::Unserved(failure.message))
                }
                Code::Denied | Code::NoSpace if *may_be_applied => {
                    Err(out_of_time(&failure.message, true))
                }
                _ => Err(failure),
            },
        }
    }

    /// The channel in use, or a new one to the next node. One caller connects at a time, so the
    /// wait for those before it counts as well.
    ///
    /// A call that has less time left than `least` does not connect: the calls that wait the
    /// longest come first, and one after the other would give up a handshake just begun, which
    /// keeps busy nodes busier and all the other calls waiting.
    pub(super) async fn channel(
        &self,
        deadline: Instant,
        least: Duration,
    ) -> Result<Channel, NoChannel> {
        if let Some(channel) = self.link.open() {
            return Ok(channel);
        }
        // In a set, so that the task ends when its caller is dropped.
        let mut task = JoinSet::new();
        task.spawn(Arc::clone(&self.link).connect(self.nodes.load_full(), deadline, least));
        match task.join_next().await {
            Some(Ok(channel)) => channel,
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            _ => Err(NoChannel::Failed("the client was closed".to_owned())),
        }
    }

    /// Turns to the next node, unless another caller did so already.
    pub(super) fn leave(&self, generation: u64) {
        let mut current = self.link.current();
        if current.generation == generation {
            (current.open, current.renewals) = (None, None);
            current.generation += 1;
            current.index = (current.index + 1) % self.nodes.load().len();
        }
    }
}

/// Whether a node of a released version has ended the channel because it does not know the request.
/// While such a node is a member, the cluster is below version 4.
fn is_too_old(call: &ClientRequest, reason: &str) -> bool {
    call.request.facts().cluster_version > 1 && rpc::is_unknown_to_node(reason)
}

/// The part of the time that one node gets for a call: one that takes the call and then says
/// nothing must not eat all of it. Two such nodes one after the other leave a third of it; to
/// divide by more would turn away from nodes that wait for a new leader as they should.
fn share(left: Duration, nodes: usize) -> Duration {
    let nodes = nodes.clamp(1, SHARES_MAX);
    let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
    (left / nodes).max(SHARE_MIN).min(left)
}

fn is_in_session(call: &ClientRequest) -> bool {
    call.request_id.as_deref().and_then(ClientSequence::parse).is_some()
}

fn left_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// The failure of a call whose deadline comes before its next attempt.
fn given_up(last: Option<Refusal>, may_be_applied: bool) -> Failure {
    match last {
        Some(Refusal::Busy(failure)) if !may_be_applied => failure,
        Some(refusal) => out_of_time(refusal.reason(), may_be_applied),
        None => out_of_time("nothing was tried", may_be_applied),
    }
}

/// The failure of a call when every node refused the key.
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
                "\"{}\" explains why, and \"{}\" makes a new certificate",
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
            "it may still be applied, and a read cannot tell: repeat it under the request id of \
             the first attempt",
        )
    } else {
        Failure::new(
            Code::NoQuorum,
            format!("no node answered in time: {last}"),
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
        let said = "the node ended it with 65 paxos: the stream of requests cannot be read any \
                    further: reading a rpc request failed: there is no kind 5; upgrade this node";
        assert!(is_too_old(&Request::ListLeases.into(), said));
        assert!(!is_too_old(&Request::ListLeases.into(), "the connection was reset"));
        assert!(!is_too_old(&Request::List(Scan::default()).into(), said));
    }

    /// The client has to know that it should come again, and not look for a quorum.
    #[test]
    fn a_call_to_busy_nodes_ends_as_busy_unless_it_may_have_been_applied() {
        let busy = || Some(Refusal::Busy(Failure::new(Code::Busy, "too many ids", "come again")));
        let unserved = || Some(Refusal::Unserved("connection refused".to_owned()));
        assert_eq!(given_up(busy(), false), Failure::new(Code::Busy, "too many ids", "come again"));
        for (last, may_be_applied, code) in [
            (busy(), true, Code::UnknownOutcome),
            (unserved(), true, Code::UnknownOutcome),
            (unserved(), false, Code::NoQuorum),
            (None, false, Code::NoQuorum),
        ] {
            let reason = last.as_ref().map_or("nothing was tried", Refusal::reason).to_owned();
            let failure = given_up(last, may_be_applied);
            assert_eq!(failure.code, code, "{failure:?}");
            assert!(failure.message.contains(&reason), "{failure:?}");
        }
    }
}
