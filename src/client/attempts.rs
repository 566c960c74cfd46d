//! Sends one request until it has a definite result, or its deadline passes.
//!
//! A request is sent again only if that is safe. Reads, and writes with a request id, can always be
//! sent again. Other writes are sent again only if they were definitely not applied.
//!
//! Every attempt may use all of the remaining time. If it has used a share of that time without a
//! response, it is *late*. The client then fails over, and sends the request to the next node too.
//! This is known as *hedging*. The late attempt stays alive, and the first definite result wins. If
//! one attempt is refused while another is still alive, the refusal is not a definite result,
//! because the other attempt may still succeed.
//!
//! Late attempts of polls and local reads are cancelled instead, because their responses could be
//! older than what the next node has already returned. A late renewal is safe to accept, because
//! the holder counts the TTL from before the first attempt.

use super::backoff::Backoff;
use super::cluster::{Cluster, NoChannel, Opens, QUEUED_REASON, left_until};
use super::dialling::failure_at_bastion;
use super::rpc::{GRACE, InFlight, RpcClient, RpcResult};
use super::rpc_error::RpcError;
use paxos_ssh_interface::transport::client::Connection;
use paxos_ssh_interface::wire::client_request::{
    ClientRequest, ClientSequence, Consistency, Effect, Response,
};
use paxos_ssh_interface::wire::error::{Code, Failure, Reason};
use paxos_ssh_interface::wire::rpc::{ClusterId, ClusterTime};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The minimum time before an attempt is late, and the minimum time for a reconnect. It is longer
/// than a leader election.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(500);

/// A poll is late after this time even if its timeout is long, so that a stream leaves a frozen
/// node within 15 s.
const POLL_SILENCE_MAX: Duration = Duration::from_secs(12);

/// An attempt is late after the remaining time divided by the number of nodes, or by this number.
/// A third of the time therefore remains even after two nodes have hung.
const SHARES_MAX: usize = 3;

/// The number of responses that pay for one hedge. A hedged request has two responses, so hedges
/// add at most a fifth to the requests of an overloaded cluster.
const RESPONSES_PER_HEDGE: u32 = 6;

/// How many hedges a client may make before it has paid for them.
const HEDGES_OWED_MAX: u32 = 6;

type Outcome = Result<Response, Failure>;

/// Limits the hedges of one client with a budget: each hedge adds to a debt, and each response
/// repays part of it. A *generation* is the sequence number of one of the client's connections.
#[derive(Default)]
pub(super) struct Hedging {
    /// The number of responses that are owed for earlier hedges.
    debt: u32,
    /// The number of hedges so far.
    pub(super) count: u64,
    /// The newest generation on which a request that needs a quorum has succeeded.
    serving: u64,
    /// The number of such successes on generations that the client had already left.
    late_successes: u64,
}

impl Hedging {
    /// Charges one hedge to the budget. Returns false if the budget is used up.
    fn try_borrow(&mut self) -> bool {
        let may_borrow = self.debt + RESPONSES_PER_HEDGE <= HEDGES_OWED_MAX * RESPONSES_PER_HEDGE;
        if may_borrow {
            self.debt += RESPONSES_PER_HEDGE;
        }
        may_borrow
    }
}

/// How the attempts of a request are treated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    /// A write without a request id, which is never hedged.
    Unrepeatable,
    /// Any other write, or a linearizable read.
    NeedsQuorum,
    Renewal,
    LocalRead,
    /// A poll, and the number of milliseconds for which the node may hold it.
    Poll(u64),
}

impl Class {
    fn of(call: &ClientRequest) -> Class {
        match call.request.properties().effect {
            Effect::Write { .. } if call.request_id.is_none() => Class::Unrepeatable,
            Effect::Renew(_) => Class::Renewal,
            Effect::Watch(poll) => Class::Poll(poll.wait_millis),
            Effect::Read(Consistency::Local) | Effect::Query(Consistency::Local) => {
                Class::LocalRead
            }
            Effect::Stream(scan) if scan.consistency == Consistency::Local => Class::LocalRead,
            _ => Class::NeedsQuorum,
        }
    }

    /// Returns the time after which an attempt is late, given the time `left` until the deadline.
    /// Returns `None` if the attempt cannot become late before the deadline.
    fn late_after(self, left: Duration, nodes: usize) -> Option<Duration> {
        // A renewal is worth a new connection even if there is only one node.
        let shares_min = if self == Class::Renewal { 2 } else { 1 };
        let shares = nodes.clamp(shares_min, SHARES_MAX) as u32;
        let late_after = match self {
            Class::Unrepeatable => return None,
            Class::Poll(millis) => (left / shares)
                .min(POLL_SILENCE_MAX)
                .max(Duration::from_millis(millis).saturating_add(GRACE)),
            _ => (left / shares).max(ATTEMPT_TIME_MIN),
        };
        (late_after < left).then_some(late_after)
    }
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

/// A request that is in flight on one connection.
struct Attempt {
    call: InFlight<RpcClient>,
    /// Keeps the connection open, even if the client fails over.
    connection: Option<Arc<Connection>>,
    generation: u64,
}

/// How far an attempt has come.
enum Step {
    NoChannel(NoChannel),
    Ended { result: RpcResult, generation: u64 },
    Late(Attempt),
}

/// What all attempts of a request have in common.
struct Task<'a, N> {
    cluster: &'a Cluster<N>,
    call: &'a ClientRequest,
    class: Class,
    deadline: Instant,
    /// The cluster time from before a write's first attempt, which all attempts carry. See
    /// `rpc::dates`.
    sent_after: &'a OnceLock<ClusterTime>,
}

impl<N: Opens> Task<'_, N> {
    /// Sends the request to the current node. Reconnects only if at least `connect_time_min`
    /// remains.
    async fn attempt(&self, connect_time_min: Duration) -> Step {
        let Task { cluster, call, class, deadline, .. } = *self;
        let (mut client, connection, generation) =
            match cluster.channel(deadline, connect_time_min).await {
                Ok(channel) => channel,
                Err(error) => return Step::NoChannel(error),
            };
        let mut left = left_until(deadline);
        let mut late_after = class.late_after(left, cluster.node_count());

        let needs_date = call.needs_date();
        let mut dated = None;
        if needs_date {
            let limit = late_after.unwrap_or(left);
            dated = Box::pin(client.dated(call, self.sent_after, limit)).await;
        }
        // Use the separate channel for renewals if it opens in time, and the main one otherwise.
        if class == Class::Renewal {
            let primary = (&client, connection.as_ref());
            let limit = late_after.unwrap_or(left);
            client =
                Box::pin(cluster.link.renewals(primary, generation, limit)).await.unwrap_or(client);
        }
        if class == Class::Renewal || needs_date {
            let spent = left.saturating_sub(left_until(deadline));
            left -= spent;
            late_after = late_after.map(|it| it.saturating_sub(spent));
        }
        let sent = dated.as_deref().unwrap_or(call);
        let attempt = match InFlight::start(client, sent, left, late_after).await {
            Ok(call) => Attempt { call, connection, generation },
            Err(error) => return Step::Ended { result: Err(error), generation },
        };
        let on_time = poll_fn(|context| attempt.call.poll_unless_late(&call.request, context));
        let result = match on_time.await {
            Some(result) => result,
            None => match Box::pin(self.wait_unless_hedged(&attempt)).await {
                Some(result) => result,
                None => return Step::Late(attempt),
            },
        };
        self.record(&attempt, &result);
        Step::Ended { result, generation }
    }

    /// Waits for the result of a late attempt. Returns `None` as soon as it may be hedged.
    async fn wait_unless_hedged(&self, attempt: &Attempt) -> Option<RpcResult> {
        let result = tokio::select! {
            biased;
            result = poll_fn(|it| attempt.call.poll_response(&self.call.request, it)) => result,
            () = self.until_hedge_allowed(attempt) => return None,
        };
        // The node has used up the request's timeout without a result. Fail over, so that later
        // requests do not wait for this node too.
        if matches!(&result, Err(RpcError::Failed(it)) if it.code == Code::UnknownOutcome) {
            self.cluster.fail_over(attempt.generation);
        }
        Some(result)
    }

    /// Waits until the budget allows a hedge. The budget protects an overloaded cluster, so it is
    /// bypassed if the fault lies with the attempt's node: that node is silent, or completes no
    /// requests while a node that was tried later does. Renewals are always hedged.
    async fn until_hedge_allowed(&self, attempt: &Attempt) {
        let link = &self.cluster.link;
        while self.class != Class::Renewal && !link.current().hedging.try_borrow() {
            let late_successes_before = link.current().hedging.late_successes;
            let is_silent = attempt.call.client().is_silent(attempt.connection.as_ref()).await;
            let Hedging { serving, late_successes, .. } = link.current().hedging;
            let later_node_serves = serving > attempt.generation;
            let earlier_nodes_are_stuck = late_successes == late_successes_before;
            if is_silent || (later_node_serves && earlier_nodes_are_stuck) {
                return;
            }
        }
    }

    /// Records what a response shows about its node and its cluster.
    fn record(&self, attempt: &Attempt, result: &RpcResult) {
        // Ignore renewals. They use a separate channel, on which the node's greeting with the
        // cluster ID may not have arrived yet.
        if self.class == Class::Renewal || !matches!(result, Ok(_) | Err(RpcError::Failed(_))) {
            return;
        }
        let cluster_id = attempt.call.client().cluster_id();
        let current = &mut *self.cluster.link.current();
        current.cluster_id = cluster_id;
        let hedging = &mut current.hedging;
        // A poll without events also repays debt, so that a client that only watches regains its
        // budget. Pages of events do not, because a node may push many of them for one request.
        if !matches!(result, Ok(Response::Events(page)) if !page.events.is_empty()) {
            hedging.debt = hedging.debt.saturating_sub(1);
        }
        if result.is_ok() && matches!(self.class, Class::NeedsQuorum | Class::Unrepeatable) {
            hedging.serving = hedging.serving.max(attempt.generation);
            hedging.late_successes += u64::from(attempt.generation < current.generation);
        }
    }
}

/// The attempts of one request.
pub(super) struct Attempts<'a, N> {
    task: Task<'a, N>,
    timeout: Duration,
    results: Results,
}

/// What the attempts of a request have shown so far.
#[derive(Default)]
struct Results {
    /// The late attempts that are still alive, each with the client's cluster when it became late.
    late: Vec<(Attempt, Option<ClusterId>)>,
    /// Whether an earlier attempt may have applied the write.
    may_be_applied: bool,
    last: Option<RetryReason>,
    /// An error that a retry would get too. A late attempt may still succeed.
    refusal: Option<Failure>,
}

impl<'a, N: Opens> Attempts<'a, N> {
    pub(super) fn new(
        cluster: &'a Cluster<N>,
        call: &'a ClientRequest,
        sent_after: &'a OnceLock<ClusterTime>,
        timeout: Duration,
    ) -> Self {
        let deadline = Instant::now() + timeout;
        let task = Task { cluster, call, class: Class::of(call), deadline, sent_after };
        Attempts { task, timeout, results: Results::default() }
    }

    pub(super) async fn run(&mut self) -> Outcome {
        let Attempts { task, timeout, results } = self;
        let mut backoff = Backoff::default();
        let task = &*task;
        let mut connect_time_min = Duration::ZERO;
        loop {
            let step = results.race(task, pin!(task.attempt(connect_time_min))).await;
            let lacks_channel = matches!(step, Ok(Step::NoChannel(_)));
            let definite = match step {
                Ok(step) => results.after(task, step),
                Err(outcome) => Some(outcome),
            };
            if let Some(outcome) = definite {
                return outcome;
            }

            connect_time_min = ATTEMPT_TIME_MIN.min(*timeout / 4);
            let wait = backoff.next_wait();
            // Do not retry a rate-limited write in the last quarter of its timeout. Failing now
            // returns `busy`, which tells the caller that nothing was applied. A retry so close to
            // the deadline could time out instead, and return the less useful `unknown_outcome`.
            let is_throttled = !results.may_be_applied
                && matches!(&results.last, Some(RetryReason::Busy(it)) if it.is_rate_limited());
            let reserve = if is_throttled { *timeout / 4 } else { Duration::ZERO };
            if results.refusal.is_some() || Instant::now() + wait + reserve >= task.deadline {
                return poll_fn(|context| results.poll_last(task, context)).await;
            }
            let mut pause = Box::pin(task.cluster.link.pause(wait, lacks_channel));
            if let Err(outcome) = results.race(task, pause.as_mut()).await {
                return outcome;
            }
        }
    }
}

impl Results {
    /// Runs `work`. If a late attempt has a definite result first, returns that result as `Err`.
    fn race<N: Opens, F: Future>(
        &mut self,
        task: &Task<'_, N>,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = Result<F::Output, Outcome>> {
        poll_fn(move |context| {
            if !self.late.is_empty()
                && let Some(outcome) = self.check_late(task, context)
            {
                return Poll::Ready(Err(outcome));
            }
            work.as_mut().poll(context).map(Ok)
        })
    }

    /// Removes the late attempts that have ended. Returns the first definite result among them.
    fn check_late<N: Opens>(
        &mut self,
        task: &Task<'_, N>,
        context: &Context<'_>,
    ) -> Option<Outcome> {
        for index in (0..self.late.len()).rev() {
            let polled = self.late[index].0.call.poll_response(&task.call.request, context);
            let Poll::Ready(mut result) = polled else { continue };
            let (attempt, cluster_when_late) = self.late.remove(index);
            // The client may have failed over to a different cluster since the attempt became late.
            let attempt_clusters = [cluster_when_late, attempt.call.client().cluster_id()];
            if !attempt_clusters.contains(&task.cluster.id()) {
                result = Err(RpcError::Lost("the response came from another cluster".to_owned()));
            }
            task.record(&attempt, &result);
            if let Some(outcome) = self.handle_result(task, result, attempt.generation) {
                return Some(outcome);
            }
        }
        None
    }

    /// Waits for the late attempts, when no further attempt is made.
    fn poll_last<N: Opens>(&mut self, task: &Task<'_, N>, context: &Context<'_>) -> Poll<Outcome> {
        match self.check_late(task, context) {
            Some(outcome) => Poll::Ready(outcome),
            None if !self.late.is_empty() => Poll::Pending,
            None => Poll::Ready(Err(match self.refusal.take() {
                Some(refusal) if self.may_be_applied => out_of_time(&refusal.message, true),
                Some(refusal) => refusal,
                None => final_error(self.last.take(), self.may_be_applied),
            })),
        }
    }

    /// Handles the latest attempt. Returns its result if that is definite.
    #[inline]
    fn after<N: Opens>(&mut self, task: &Task<'_, N>, step: Step) -> Option<Outcome> {
        match step {
            Step::Ended { result: Ok(response), .. } => return Some(Ok(response)),
            Step::Ended { result, generation } => {
                return self.handle_result(task, result, generation);
            }
            Step::Late(attempt) => {
                task.cluster.fail_over(attempt.generation);
                task.cluster.link.current().hedging.count += 1;
                self.last = Some(RetryReason::Unserved("the node's response is late".to_owned()));
                if matches!(task.class, Class::NeedsQuorum | Class::Renewal) {
                    self.late.push((attempt, task.cluster.id()));
                }
            }
            Step::NoChannel(NoChannel::NoTime) => {}
            Step::NoChannel(NoChannel::Queued) if task.cluster.is_refused() => {
                self.refusal = Some(denied(QUEUED_REASON));
            }
            // Keep the reason of an earlier attempt, which says what is wrong with the nodes.
            Step::NoChannel(NoChannel::Queued) => {
                self.last.get_or_insert_with(|| RetryReason::Unserved(QUEUED_REASON.to_owned()));
            }
            Step::NoChannel(NoChannel::Failed(reason)) if task.cluster.is_refused() => {
                self.refusal = Some(denied(&reason));
            }
            Step::NoChannel(NoChannel::Failed(reason)) => {
                self.last = Some(RetryReason::Unserved(reason));
            }
        }
        None
    }

    /// Returns the result of an attempt if it is definite. Otherwise, records it, and fails over
    /// from the connection `generation` if another node may do better.
    fn handle_result<N: Opens>(
        &mut self,
        task: &Task<'_, N>,
        result: RpcResult,
        generation: u64,
    ) -> Option<Outcome> {
        let Task { cluster, call, .. } = *task;
        let (reason, is_lost) = match result {
            Ok(response) => return Some(Ok(response)),
            Err(RpcError::Failed(failure)) => {
                return self.handle_failure(task, failure, generation);
            }
            Err(RpcError::Lost(reason)) => (reason, true),
            Err(RpcError::NotSent(reason)) => (reason, false),
        };
        cluster.fail_over(generation);
        if is_lost && task.class == Class::Unrepeatable {
            return Some(Err(out_of_time(&reason, true)));
        }
        self.may_be_applied |= is_lost && call.writes();
        self.last = Some(RetryReason::Unserved(reason));
        None
    }

    /// Returns an error from the node if it is definite. Otherwise, records it, and fails over if
    /// another node may do better.
    fn handle_failure<N: Opens>(
        &mut self,
        task: &Task<'_, N>,
        failure: Failure,
        generation: u64,
    ) -> Option<Outcome> {
        match failure.code {
            // The request id belongs to an expired client session, so no node will accept it.
            Code::SessionExpired if is_in_session(task.call) => self.refusal = Some(failure),
            // Reconnecting to the only node would not help. The caller reports this, and polls
            // again.
            _ if failure.reason == Some(Reason::Behind) && task.cluster.node_count() == 1 => {
                return Some(Err(failure));
            }
            // Nothing was applied, and another node may be able to serve the request.
            Code::NoQuorum | Code::SessionExpired => {
                task.cluster.fail_over(generation);
                self.last = Some(RetryReason::Unserved(failure.message));
            }
            Code::Busy => self.last = Some(RetryReason::Busy(failure)),
            Code::UnknownOutcome if task.class != Class::Unrepeatable => {
                // A node that gives up early has been out of touch, and another may do better.
                if left_until(task.deadline) > ATTEMPT_TIME_MIN {
                    task.cluster.fail_over(generation);
                }
                self.may_be_applied |= task.call.writes();
                self.last = Some(RetryReason::Unserved(failure.message));
            }
            Code::Denied | Code::NoSpace => self.refusal = Some(failure),
            _ => return Some(Err(failure)),
        }
        None
    }
}

fn is_in_session(call: &ClientRequest) -> bool {
    call.request_id.as_deref().and_then(ClientSequence::parse).is_some()
}

/// Builds the error for a request that has no time left for another attempt.
fn final_error(last: Option<RetryReason>, may_be_applied: bool) -> Failure {
    match last {
        Some(RetryReason::Busy(failure)) if !may_be_applied => failure,
        Some(retry) => out_of_time(retry.reason(), may_be_applied),
        None => out_of_time("nothing was tried", may_be_applied),
    }
}

/// Builds the error for a request after every node has rejected the key.
fn denied(reason: &str) -> Failure {
    if let Some(failure) = failure_at_bastion(reason) {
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
    use crate::cluster::Open;
    use crate::rpc::{Receives, Sends};
    use bytes::Bytes;
    use paxos_ssh_interface::transport::client::ChannelEvent;
    use paxos_ssh_interface::wire::client_request::{LeaseId, LeaseInfo, Request};
    use paxos_ssh_interface::wire::rpc::put_response;
    use tokio::sync::watch;

    /// A fake node. If `responds` is false, it never responds. Otherwise it delays its first
    /// response until the client has sent a retry, to this node or to another.
    #[derive(Clone)]
    struct Node {
        responds: bool,
        requests: watch::Sender<usize>,
    }

    fn lease() -> Response {
        Response::Lease(LeaseInfo::fresh(LeaseId(7), 5))
    }

    impl Sends for Node {
        async fn send(&mut self, _request: Bytes) -> bool {
            self.requests.send_modify(|requests| *requests += 1);
            true
        }
    }

    impl Receives for Node {
        async fn next(&mut self) -> ChannelEvent {
            let is_due = |requests: &usize| self.responds && *requests > 1;
            self.requests.subscribe().wait_for(is_due).await.unwrap();
            self.responds = false;
            let mut reply = Vec::new();
            put_response(1, Ok(&lease()), &mut reply);
            ChannelEvent::Stdout(reply.into())
        }
    }

    impl Opens for Node {
        async fn open(&self, _limit: Duration) -> Result<Open, String> {
            Ok(Open { client: RpcClient::start(self.clone(), self.clone()), connection: None })
        }

        fn name(&self) -> &str {
            "node"
        }
    }

    #[tokio::test]
    async fn a_slow_renewal_is_sent_again_and_still_counts() {
        for nodes in [&[true, false, false][..], &[true]] {
            let requests = watch::Sender::new(0);
            let nodes = nodes
                .iter()
                .map(|responds| Node { responds: *responds, requests: requests.clone() });
            let cluster = Cluster::new(nodes.collect());
            let renewal = Request::RenewLease(LeaseId(7));
            assert_eq!(cluster.send(&renewal.into(), Duration::from_secs(6)).await, Ok(lease()));
        }
    }

    /// A node whose first dial fails after the given time.
    struct Flaky(std::sync::Mutex<Option<Duration>>, Node);

    impl Opens for Flaky {
        async fn open(&self, limit: Duration) -> Result<Open, String> {
            let fails_after = self.0.lock().unwrap().take();
            let Some(after) = fails_after else { return self.1.open(limit).await };
            tokio::time::sleep(after.min(limit)).await;
            Err("unreachable".to_owned())
        }

        fn name(&self) -> &str {
            "node"
        }
    }

    #[tokio::test]
    async fn a_node_is_dialled_again_while_the_dial_of_another_hangs() {
        let node = Node { responds: true, requests: watch::Sender::new(1) };
        let nodes = [Duration::ZERO, Duration::MAX].map(|it| Flaky(Some(it).into(), node.clone()));
        let renewal = Request::RenewLease(LeaseId(7)).into();
        let response = Cluster::new(nodes.into()).send(&renewal, Duration::from_secs(5)).await;
        assert_eq!(response, Ok(lease()));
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
