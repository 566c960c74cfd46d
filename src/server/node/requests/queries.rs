//! Routes the queries that are served from a store: reads that use the history, transaction
//! results, watches, lease renewals, and checks of the free space for writes.
//!
//! A node without a store forwards these queries to a peer. This module runs both on the forwarding
//! node and on the peer. A query may first have to wait for a read index.
//!
//! A query's result is delivered to a reply callback, which cannot access the node's event loop
//! (the driver). If more work is needed, the callback puts the next step in a mailbox, and the
//! driver runs it later.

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
use paxos_ssh_core::store::answer::{Answer, Purpose};
use paxos_ssh_core::store::leases::LeaseInfo;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::{Consistency, Effect, Request, Response};
use paxos_ssh_core::store::txn::Txn;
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
    /// Pass the query to `Queries::route`.
    Route(Job),
    /// Run the query now: the store includes every write acknowledged before the query arrived.
    Serve(Job),
    /// The result of `check_space`: whether the store has space for the queued write with this
    /// ticket.
    SpaceChecked(Ticket, Result<(), RequestError>),
    /// The read started by `clear_window` has finished.
    Cleared { has_response: bool },
}

#[derive(Clone, Default)]
struct Mailbox(Arc<Mutex<Vec<FollowUp>>>);

impl Mailbox {
    fn push(&self, next: FollowUp) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(next);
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
        let operation = Operation::Request(request.clone());
        let mailbox = self.mailbox.clone();
        let pending = PendingWrite { mailbox, caller: caller.clone(), request, deadline, reply };
        let reply = Box::new(move |outcome| pending.on_outcome(outcome));
        Write { caller, operation, request_id, sent_after, deadline, reply }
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
        let purpose = Purpose::Check { request_id: write.scoped_id() };
        let caller = write.caller.clone();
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
        let request = Request::txn(Txn::default());
        let caller = Caller::named("");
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
        let consistency = match job.query.request.properties().effect {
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
        };
        let is_linearizable = consistency == Consistency::Linearizable;
        // The query may need a revision that this store has not reached. The store may just be
        // lagging, so it must catch up before it refuses the query.
        let may_lag = job.query.revisions().is_some_and(|(_, highest)| store.revision() < highest);
        if !is_linearizable && !may_lag {
            return self.serve(job, node, upstream);
        }
        let mailbox = self.mailbox.clone();
        let deadline = job.deadline;
        let reply = Box::new(move |confirmed| match confirmed {
            Ok(()) => mailbox.push(FollowUp::Serve(job)),
            Err(error) => (job.reply)(Err(error)),
        });
        requests.push_read(Read { deadline, reply });
    }

    /// Serves a query from the current state of the store.
    pub(crate) fn serve(&mut self, job: Job, node: &Node<impl World>, upstream: &mut Upstream) {
        let Some(store) = node.applied.store() else { return self.forward(job, node, upstream) };
        match (job.query.request.properties().effect, &job.query.purpose) {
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
