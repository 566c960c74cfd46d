//! Requests of cluster version 4 that are answered from a store: reads with history, the results of
//! transactions, watches and renewals.
//!
//! This is the one way by which a node without a store passes them on, and it ends here too at the
//! node that answers. A question may wait for a read round first; replies know nothing of the
//! driver, so what comes after one is left in a mailbox.

use super::renewals::Renewals;
use super::upstream::Upstream;
use super::waiting::Requests;
use super::watches::Watches;
use crate::node::state::event::{Answered, Asked, Read, Reply, RequestError, Write};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::store::answer::Question;
use crate::store::history::HISTORY_VERSION;
use crate::store::leases::LeaseInfo;
use crate::store::operation::Operation;
use crate::store::outcome::Outcome;
use crate::store::outcome::Refusal;
use crate::store::request::{Consistency, Effect, Request, Response};
use crate::store::txn::Txn;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// An answer that looks at more keys and changes than this is made on another thread.
const EFFORT_IN_DRIVER_MAX: u64 = 2048;

/// Such answers under way. Each takes a thread, and keeps a view of the store.
const OFFLOADED_MAX: usize = 32;

/// How long a watch waits at another node: well below the time after which that node counts as
/// stuck.
const PASSED_ON_WAIT_MAX: Duration = Duration::from_secs(1);

/// Tokens of look-ups count up from here, far from those of plain reads.
const FIRST_TOKEN: u64 = 1 << 62;

/// What a store says to a question.
pub(crate) type Answer = Result<Response, Refusal>;

pub(crate) fn refusal_as_outcome(answer: Answer) -> Answered {
    answer.map_err(Outcome::from)
}

/// A question, and who waits for its answer.
pub(crate) struct Job {
    pub(crate) question: Question,
    pub(crate) deadline: Duration,
    pub(crate) reply: Reply<Answer>,
}

/// What follows a reply.
pub(crate) enum Next {
    Ask(Job),
    /// The store is as new as anything that was acknowledged before the question came.
    Answer(Job),
    /// The cluster is at a version that knows this write.
    Write(Write),
}

#[derive(Clone, Default)]
struct Mailbox(Arc<Mutex<Vec<Next>>>);

impl Mailbox {
    fn push(&self, next: Next) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(next);
    }
}

/// See the module's documentation.
#[derive(Default)]
pub(crate) struct Questions {
    pub(crate) watches: Watches,
    pub(crate) renewals: Renewals,
    mailbox: Mailbox,
    /// Each answer on another thread holds a clone.
    offloaded: Arc<()>,
    passed_on: u64,
}

impl Questions {
    pub(crate) fn take_mail(&mut self) -> Vec<Next> {
        std::mem::take(&mut self.mailbox.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// A write whose outcome becomes a response, by way of a question where that takes the history.
    pub(crate) fn submission(&self, asked: Asked) -> Write {
        let Asked { principal, request, request_id, deadline, reply } = asked;
        let (operation, mailbox) = (Operation::Request(request.clone()), self.mailbox.clone());
        let settle = move |outcome| {
            let applied = match (outcome, &request) {
                (Ok(Outcome::Txn(applied)), _) => applied,
                (Ok(Outcome::Granted(id)), Request::GrantLease { ttl_seconds, .. }) => {
                    return reply(Ok(Ok(Response::Lease(LeaseInfo::fresh(id, *ttl_seconds)))));
                }
                (Ok(Outcome::Written { revision } | Outcome::Deleted { revision }), _) => {
                    return reply(Ok(Ok(Response::Written { revision })));
                }
                (other, _) => return reply(other.map(Err)),
            };
            let response = request.response_to(applied);
            if let Some(response) = response {
                return reply(Ok(Ok(response)));
            }
            let reply = Box::new(move |answer: Result<Answer, RequestError>| {
                let why = |error| format!("the write's results could not be read ({error})");
                reply(
                    answer
                        .map(refusal_as_outcome)
                        .map_err(|error| RequestError::unknown_outcome(&why(error))),
                );
            });
            let question = Question { request, applied: Some(applied) };
            mailbox.push(Next::Ask(Job { question, deadline, reply }));
        };
        Write { principal, operation, request_id, deadline, reply: Box::new(settle) }
    }

    /// Asks whether the cluster is at the version of this write: this node may not know yet.
    pub(crate) fn check_version(&self, write: Write) {
        let (mailbox, deadline) = (self.mailbox.clone(), write.deadline);
        let reply = Box::new(move |answer: Result<Answer, RequestError>| match answer {
            Ok(Ok(_)) => mailbox.push(Next::Write(write)),
            Ok(Err(refused)) => (write.reply)(Ok(refused.into())),
            Err(error) => (write.reply)(Err(error)),
        });
        let question = Question { request: Request::txn(Txn::default()), applied: None };
        self.mailbox.push(Next::Ask(Job { question, deadline, reply }));
    }

    /// Answers at once, after a read round, or from another node.
    pub(crate) fn ask(
        &mut self,
        job: Job,
        node: &Node<impl World>,
        (requests, upstream): (&mut Requests, &mut Upstream),
    ) {
        let Some(store) = node.applied.store() else { return self.pass_on(job, node, upstream) };
        let is_linearizable = match job.question.request.facts().effect {
            Effect::Read(consistency) | Effect::Query(consistency) => consistency,
            Effect::Stream(scan) => scan.consistency,
            Effect::Write { .. } | Effect::Watch(_) | Effect::Renew(_) => Consistency::Local,
        } == Consistency::Linearizable;
        // "Not yet" is said only by a store that is up to date.
        let may_lag = store.revision() < job.question.revision_needed()
            || store.cluster_version() < HISTORY_VERSION;
        if !is_linearizable && !may_lag {
            return self.answer(job, node, upstream);
        }
        let (mailbox, deadline) = (self.mailbox.clone(), job.deadline);
        let reply = Box::new(move |confirmed| match confirmed {
            Ok(()) => mailbox.push(Next::Answer(job)),
            Err(error) => (job.reply)(Err(error)),
        });
        requests.push_read(Read { deadline, reply });
    }

    /// Answers from the store as it is.
    pub(crate) fn answer(&mut self, job: Job, node: &Node<impl World>, upstream: &mut Upstream) {
        let Some(store) = node.applied.store() else { return self.pass_on(job, node, upstream) };
        let Job { question, deadline, reply } = job;
        match question.request.facts().effect {
            _ if store.cluster_version() < HISTORY_VERSION => {
                return reply(Ok(Err(Refusal::Version(store.cluster_version()))));
            }
            Effect::Watch(poll) => {
                let reply = Box::new(move |answer: Result<Answered, _>| {
                    reply(answer.map(|answer| answer.map_err(refusal_of_watch)));
                });
                return self.watches.poll(poll, (deadline, reply), store, node.now());
            }
            Effect::Renew(id) if planted!(RenewalFromMemory) && store.lease(id).is_some() => {
                return reply(Ok(store.lease(id).map(Response::Lease).ok_or(Refusal::NoLease)));
            }
            Effect::Renew(id) => return self.renewals.push(id, deadline, reply),
            _ => {}
        }
        let view = store.view();
        if view.effort(&question) <= EFFORT_IN_DRIVER_MAX {
            return reply(Ok(view.answer(&question)));
        }
        if Arc::strong_count(&self.offloaded) > OFFLOADED_MAX {
            let why = format!("this node works on {OFFLOADED_MAX} large reads; try again shortly");
            return reply(Err(RequestError::Busy(why)));
        }
        let place = Arc::clone(&self.offloaded);
        node.offload(Box::new(move || {
            let answer = view.answer(&question);
            drop((view, place));
            reply(Ok(answer));
        }));
    }

    fn pass_on(&mut self, job: Job, node: &Node<impl World>, upstream: &mut Upstream) {
        let Job { mut question, deadline, reply } = job;
        if let Request::Watch(poll) = &mut question.request {
            let wait = PASSED_ON_WAIT_MAX.min(deadline.saturating_sub(node.now()) / 2);
            poll.wait_millis = poll.wait_millis.min(wait.as_millis() as u64);
        }
        self.passed_on += 1;
        upstream.ask(FIRST_TOKEN + self.passed_on, question, deadline, reply);
    }
}

fn refusal_of_watch(outcome: Outcome) -> Refusal {
    let Outcome::Refused(refusal) = outcome else { unreachable!("a watch writes nothing") };
    refusal
}
