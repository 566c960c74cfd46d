//! Routes the queries that are served from a store: reads that use the history, transaction
//! results, watches, lease renewals, and checks of writes.
//!
//! A node without a store forwards these queries to a peer. This module runs both on the forwarding
//! node and on the peer. A query may first have to wait for a read index.
//!
//! A query's result is delivered to a reply callback, which cannot access the node's event loop
//! (the driver). If more work is needed, the callback puts the next step in a mailbox, and the
//! driver runs it later.
//!
//! **Checks.** In two cases, a write is sent to a node with a store for validation before it is
//! proposed:
//!
//! * The node that received the write does not know whether the cluster version supports it.
//! * The cluster version is below 5, and the write might exceed the cost limits for transactions,
//!   or use a lease without permission. From version 5 on, such a write is rejected when it is
//!   applied, so no earlier check is needed.

use super::job::{Job, client_result};
use super::reads::Reads;
use super::renewals::Renewals;
use super::upstream::Upstream;
use super::waiting::Requests;
use super::watches::Watches;
use crate::node::state::caller::Caller;
use crate::node::state::events::{Asked, CallResult, Read, Reply, RequestError, Write};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::store::answer::{Answer, Purpose};
use crate::store::leases::{LeaseInfo, holders};
use crate::store::operation::Operation;
use crate::store::outcome::{Outcome, Refusal};
use crate::store::range::LeaseId;
use crate::store::request::{Consistency, Effect, Request, Response};
use crate::store::txn::Txn;
use crate::store::versions::HISTORY_VERSION;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The longest time that a forwarded watch poll may wait for events on the peer that serves it. The
/// peer sends no response during the wait. If the wait were longer, this node would conclude that
/// the peer is stuck, and switch to another peer.
const FORWARDED_WAIT_MAX: Duration = Duration::from_secs(1);

/// A forwarded request has a token (a number) that matches it with its response. The tokens of this
/// module count up from this value, so that they do not collide with the tokens of simple key
/// reads.
const FIRST_TOKEN: u64 = 1 << 62;

/// The timeout of the read that `clear_window` starts. A read that times out is retried.
const CLEARING_TIMEOUT: Duration = Duration::from_secs(5);

/// Identifies a write in the admission queue (`Gate`), by its connection and a serial number.
pub(crate) type Ticket = (u64, u64);

/// A follow-up step that a reply callback leaves for the driver.
pub(crate) enum FollowUp {
    Route(Job),
    /// Run the query now: the store includes every write acknowledged before the query arrived.
    Serve(Job),
    /// A store has reported this cluster version.
    Version(u16),
    /// The write has passed its check.
    Write(Write),
    /// The result of `check_space`: whether the store has space for the queued write with this
    /// ticket.
    SpaceChecked(Ticket, Result<(), RequestError>),
    /// The read started by `clear_window` has finished.
    Cleared {
        has_response: bool,
    },
}

#[derive(Clone, Default)]
struct Mailbox(Arc<Mutex<Vec<FollowUp>>>);

impl Mailbox {
    fn push(&self, next: FollowUp) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(next);
    }
}

/// Returns whether the request needs a store's check when the cluster version is below 5. A *scope*
/// is the set of keys that a restricted caller may write.
pub(crate) fn needs_check(request: &Request, caller: &Caller) -> bool {
    matches!(request, Request::Txn { txn, .. } if txn.may_exceed_budgets())
        || (caller.requester().scope.is_some() && request.is_about_leases())
}

/// The request being checked.
enum Subject {
    Write(Write),
    Renewal(Job),
}

/// The response that a check is waiting for.
enum Stage {
    /// The result of a store's check.
    Check,
    /// The list of keys attached to lease `id`. If the peer is too old to run checks, this node
    /// fetches each lease's keys, and checks for itself that the caller may write them. The leases
    /// in `others` are queried next.
    LeaseKeys { id: LeaseId, others: BTreeSet<LeaseId> },
}

/// A check in progress. It ends with a call to `pass`, `refuse` or `fail`.
struct Check {
    mailbox: Mailbox,
    subject: Subject,
}

impl Subject {
    fn request(&self) -> Option<&Request> {
        match self {
            Subject::Write(write) => write.operation.request(),
            Subject::Renewal(job) => Some(&job.query.request),
        }
    }

    fn caller(&self) -> &Caller {
        let (Subject::Write(Write { caller, .. }) | Subject::Renewal(Job { caller, .. })) = self;
        caller
    }

    fn deadline(&self) -> Duration {
        match self {
            Subject::Write(write) => write.deadline,
            Subject::Renewal(job) => job.deadline,
        }
    }

    /// Returns whether the caller may write all keys that are attached to the lease. If the list of
    /// keys in `lease` is truncated, the caller needs permission to write every key in the store.
    fn may_use(&self, lease: &LeaseInfo) -> bool {
        let Some(scope) = &self.caller().requester().scope else { return true };
        !lease.more_keys && lease.keys.iter().all(|key| scope.contains(key))
    }
}

impl Check {
    fn request_check(self, request_id: Option<String>) {
        let Some(request) = self.subject.request().cloned() else { return self.pass() };
        self.query(request, Purpose::Check { request_id }, Stage::Check);
    }

    /// Fetches the keys of the next lease in `leases`. The check passes if no lease is left, or if
    /// the caller may write all keys.
    fn query_lease_keys(self, mut leases: BTreeSet<LeaseId>) {
        let has_scope = self.subject.caller().requester().scope.is_some();
        let Some(id) = leases.pop_first().filter(|_| has_scope) else { return self.pass() };
        let stage = Stage::LeaseKeys { id, others: leases };
        self.query(Request::ShowLease { id, keys: true }, Purpose::Respond, stage);
    }

    fn query(self, request: Request, purpose: Purpose, stage: Stage) {
        let (caller, deadline) = (self.subject.caller().clone(), self.subject.deadline());
        let mailbox = self.mailbox.clone();
        let reply = Box::new(move |response| self.on_response(stage, response));
        mailbox.push(FollowUp::Route(Job::new(request, purpose, caller, deadline, reply)));
    }

    fn on_response(self, stage: Stage, response: Result<Answer, RequestError>) {
        match (stage, response) {
            (_, Err(error)) => self.fail(error),
            (_, Ok(Answer::NoSpace(why))) => self.fail(RequestError::parse_no_space(&why)),
            (Stage::Check, Ok(Answer::Passed { cluster_version })) => {
                self.mailbox.push(FollowUp::Version(cluster_version));
                self.pass();
            }
            (Stage::Check, Ok(Answer::Refused(refusal))) => self.refuse(refusal),
            // The peer is too old to run checks, and sent an ordinary response. It serves queries,
            // so the cluster is at least at `HISTORY_VERSION`.
            (Stage::Check, Ok(Answer::Response(_))) => {
                self.mailbox.push(FollowUp::Version(HISTORY_VERSION));
                let leases = self.subject.request().map(holders::used_by).unwrap_or_default();
                self.query_lease_keys(leases);
            }
            (Stage::Check, Ok(_)) => {
                self.fail(RequestError::Internal("a check has an unknown result".to_owned()));
            }
            (Stage::LeaseKeys { id, .. }, Ok(Answer::Response(Response::Lease(lease))))
                if !self.subject.may_use(&lease) =>
            {
                self.refuse(Refusal::ForeignLease(id));
            }
            (Stage::LeaseKeys { others, .. }, Ok(_)) => self.query_lease_keys(others),
        }
    }

    fn pass(self) {
        self.mailbox.push(match self.subject {
            Subject::Write(write) => FollowUp::Write(write),
            Subject::Renewal(job) => FollowUp::Route(job),
        });
    }

    fn refuse(self, refusal: Refusal) {
        match self.subject {
            Subject::Write(write) => (write.reply)(Ok(refusal.into())),
            Subject::Renewal(job) => (job.reply)(Ok(Answer::Refused(refusal))),
        }
    }

    fn fail(self, error: RequestError) {
        match self.subject {
            Subject::Write(write) => (write.reply)(Err(error)),
            Subject::Renewal(job) => (job.reply)(Err(error)),
        }
    }
}

/// A client's write that is waiting to be applied. If the write is a transaction, its `Outcome` may
/// lack the results of the individual operations. Those results are then read from the store's
/// history to build the response.
struct PendingWrite {
    mailbox: Mailbox,
    caller: Caller,
    request: Request,
    deadline: Duration,
    reply: Reply<CallResult>,
}

impl PendingWrite {
    fn on_outcome(self, outcome: Result<Outcome, RequestError>) {
        let response = match (outcome, &self.request) {
            (Ok(Outcome::Txn(applied)), request) => match request.response_to(applied) {
                Some(response) => response,
                None => return self.query_results(Purpose::Results(applied)),
            },
            (Ok(Outcome::Granted(id)), Request::GrantLease { ttl_seconds, .. }) => {
                Response::Lease(LeaseInfo::fresh(id, *ttl_seconds))
            }
            (Ok(Outcome::Written { revision } | Outcome::Deleted { revision }), _) => {
                Response::Written { revision }
            }
            (other, _) => return (self.reply)(other.map(Err)),
        };
        (self.reply)(Ok(Ok(response)));
    }

    fn query_results(self, purpose: Purpose) {
        let PendingWrite { mailbox, caller, request, deadline, reply } = self;
        let reply = Box::new(move |response| reply(results_in(response)));
        mailbox.push(FollowUp::Route(Job::new(request, purpose, caller, deadline, reply)));
    }
}

/// Converts the response to a query for a write's results. Any error is reported as an unknown
/// outcome. The write has already been applied, so the client must not get an error that implies
/// otherwise.
fn results_in(response: Result<Answer, RequestError>) -> Result<CallResult, RequestError> {
    response.and_then(client_result).map_err(|error| {
        RequestError::unknown_outcome(&format!("the write's results could not be read ({error})"))
    })
}

/// The pending queries on this node, grouped by kind.
#[derive(Default)]
pub(crate) struct Queries {
    pub(crate) watches: Watches,
    pub(crate) renewals: Renewals,
    pub(crate) reads: Reads,
    mailbox: Mailbox,
    /// The number of queries forwarded so far, from which their tokens are derived.
    forwarded: u64,
}

impl Queries {
    pub(crate) fn take_follow_ups(&mut self) -> Vec<FollowUp> {
        std::mem::take(&mut self.mailbox.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Converts a client's request to a `Write`. Once the write is applied, its callback builds the
    /// client's response from the outcome, and queries the history for any missing results.
    pub(crate) fn write_of(&self, call: Asked) -> Write {
        let Asked { caller, request, request_id, sent_after, deadline, reply } = call;
        let (operation, mailbox) = (Operation::Request(request.clone()), self.mailbox.clone());
        let pending = PendingWrite { mailbox, caller: caller.clone(), request, deadline, reply };
        let reply = Box::new(move |outcome| pending.on_outcome(outcome));
        Write { caller, operation, request_id, sent_after, deadline, reply }
    }

    /// Sends a client's write to a store for checking. The write proceeds if it passes.
    pub(crate) fn check(&self, write: Write) {
        let (mailbox, request_id) = (self.mailbox.clone(), write.scoped_id());
        Check { mailbox, subject: Subject::Write(write) }.request_check(request_id);
    }

    /// Checks the permission for a lease renewal before it is forwarded, because a peer with an
    /// older version would not check it.
    pub(crate) fn check_renewal(&self, job: Job) {
        Check { mailbox: self.mailbox.clone(), subject: Subject::Renewal(job) }.request_check(None);
    }

    /// Asks a node with a store whether the store has space for `write`. The write waits in the
    /// admission queue meanwhile.
    pub(crate) fn check_space(&self, ticket: Ticket, write: &Write) {
        let Some(request) = write.operation.request().cloned() else { return };
        let mailbox = self.mailbox.clone();
        let reply = Box::new(move |response: Result<Answer, RequestError>| {
            let result = match response {
                Ok(Answer::NoSpace(why)) => Err(RequestError::parse_no_space(&why)),
                other => other.map(drop),
            };
            mailbox.push(FollowUp::SpaceChecked(ticket, result));
        });
        let (purpose, caller) =
            (Purpose::Check { request_id: write.scoped_id() }, write.caller.clone());
        self.mailbox.push(FollowUp::Route(Job::new(
            request,
            purpose,
            caller,
            write.deadline,
            reply,
        )));
    }

    /// Starts an empty linearizable read, in order to free capacity in the write window (the limit
    /// on writes in flight).
    ///
    /// Writes that timed out still count against the window, because the stores may yet have to
    /// apply them. Once this read completes, a store has applied every write that was chosen before
    /// the read. The timed-out writes can then be removed from the window.
    pub(crate) fn clear_window(&self, now: Duration) {
        let mailbox = self.mailbox.clone();
        let reply = Box::new(move |response: Result<Answer, RequestError>| {
            mailbox.push(FollowUp::Cleared { has_response: response.is_ok() });
        });
        let (request, caller) = (Request::txn(Txn::default()), Caller::named(""));
        let job = Job::new(request, Purpose::Respond, caller, now + CLEARING_TIMEOUT, reply);
        self.mailbox.push(FollowUp::Route(job));
    }

    /// Routes a query: serves it at once, waits for a read index first, or forwards it to a node
    /// with a store.
    pub(crate) fn route(
        &mut self,
        job: Job,
        node: &Node<impl World>,
        requests: &mut Requests,
        upstream: &mut Upstream,
    ) {
        let Some(store) = node.applied.store() else { return self.forward(job, node, upstream) };
        let is_linearizable = match job.query.request.properties().effect {
            // If the local store shows that the caller may renew the lease, skip the read index,
            // even though the store may be stale. The `renewals` module does the same. With a read
            // index, the renewal might have to wait until an expensive write has been applied.
            Effect::Renew(id) if store.may_renew(id, job.caller.requester()) == Some(true) => {
                Consistency::Local
            }
            _ if matches!(job.query.purpose, Purpose::Check { .. }) => Consistency::Linearizable,
            Effect::Read(consistency) | Effect::Query(consistency) => consistency,
            Effect::Stream(scan) => scan.consistency,
            Effect::Write { .. } | Effect::Watch(_) | Effect::Renew(_) => Consistency::Local,
        } == Consistency::Linearizable;
        // The query may need a revision or cluster version that this store has not reached. The
        // store may just be lagging, so it must catch up before it refuses the query.
        let may_lag = job.query.revisions().is_some_and(|(_, highest)| store.revision() < highest)
            || store.cluster_version() < HISTORY_VERSION;
        if !is_linearizable && !may_lag {
            return self.serve(job, node, upstream);
        }
        let (mailbox, deadline) = (self.mailbox.clone(), job.deadline);
        let reply = Box::new(move |confirmed| match confirmed {
            Ok(()) => mailbox.push(FollowUp::Serve(job)),
            Err(error) => (job.reply)(Err(error)),
        });
        requests.push_read(Read { deadline, reply });
    }

    /// Serves a query from the current state of the store.
    pub(crate) fn serve(&mut self, job: Job, node: &Node<impl World>, upstream: &mut Upstream) {
        let Some(store) = node.applied.store() else { return self.forward(job, node, upstream) };
        let version = store.cluster_version();
        match (job.query.request.properties().effect, &job.query.purpose) {
            // All of these queries need the history, transactions or leases, which older cluster
            // versions lack.
            _ if version < HISTORY_VERSION => {
                (job.reply)(Ok(Answer::Refused(Refusal::Version(version))))
            }
            (Effect::Watch(poll), Purpose::Respond) => {
                let reply = job.reply;
                let reply = Box::new(move |response: Result<CallResult, _>| {
                    reply(response.map(watch_response))
                });
                self.watches.poll(poll, job.caller.lane(), job.deadline, reply, store, node.now());
            }
            (Effect::Renew(id), Purpose::Respond) => self.renewals.push(id, job, store),
            _ => self.reads.push(job, &store.view(), node),
        }
    }

    fn forward(&mut self, mut job: Job, node: &Node<impl World>, upstream: &mut Upstream) {
        if let Request::Watch(poll) = &mut job.query.request {
            if self.watches.stale.refuses(job.caller.lane(), node.now()) {
                return (job.reply)(Err(RequestError::Behind));
            }
            let wait = FORWARDED_WAIT_MAX.min(job.deadline.saturating_sub(node.now()) / 2);
            poll.wait_millis = poll.wait_millis.min(wait.as_millis() as u64);
        }
        self.forwarded += 1;
        upstream.query(FIRST_TOKEN + self.forwarded, job);
    }
}

fn watch_response(result: CallResult) -> Answer {
    match result {
        Ok(response) => Answer::Response(response),
        Err(Outcome::Refused(refusal)) => Answer::Refused(refusal),
        Err(_) => unreachable!("a watch writes nothing"),
    }
}
