//! Runs data requests, such as `get` and `put`, from any client interface: checks permissions,
//! submits the request to the node, and converts the result into a response.
//!
//! The code has no branch per command. It branches on the properties that `Request::properties`
//! returns, such as whether the request reads or writes.

use super::access::Access;
use super::executor::{Attempt, Executor, failure, with_deadline};
use super::list;
use super::node::Backend;
use super::refusals::{RequestSummary, refused};
use crate::node::state::events::RequestError;
use crate::tenants::buffers::ConnectionBudget;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::{Effect, Request, Response};
use paxos_ssh_core::store::sessions::ClientSequence;
use paxos_ssh_core::store::txn::Txn;
use paxos_ssh_interface::command::show::answer::not_found;
use paxos_ssh_interface::command::words::data;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Failure;
use std::time::Instant;
use tokio::sync::oneshot;

impl<B: Backend> Executor<B> {
    /// Rejects a request that exceeds a limit or the client's permissions.
    #[inline]
    pub(super) fn admit(&self, access: &Access, request: &ClientRequest) -> Result<(), Failure> {
        request.check()?;
        access.allow(&request.request)
    }

    /// Submits a request that has passed `admit` to the node. If [`needs_task`] holds for the
    /// request, use [`Executor::finish`] instead.
    ///
    /// `done` later receives the result. It is called once, on any thread, and must not block.
    pub(super) fn submit(
        &self,
        access: &Access,
        ClientRequest { mut request, mut request_id, sent_after }: ClientRequest,
        deadline: Instant,
        done: impl FnOnce(Result<Response, Failure>) + Send + 'static,
    ) {
        let as_read = without_checked_writes(&request, request_id.as_deref());
        let is_permission_check = as_read.is_some();
        if let Some(read) = as_read {
            request = read;
            request_id = None;
        }
        if let Request::Txn { txn, .. } = &mut request
            && let Some(narrowed) = access.narrowed_search(txn)
        {
            *txn = narrowed.into();
        }
        let node = self.backend();
        let client = access.caller();
        let subject = RequestSummary::of(&request);
        let facts = request.properties();
        match facts.effect {
            // A simple write: `respond` builds its response from the new revision alone.
            Effect::Write { respond: Some(respond) } => {
                let reply = move |outcome| {
                    done(match outcome {
                        Ok(Outcome::Written { revision } | Outcome::Deleted { revision }) => {
                            Ok(respond(revision))
                        }
                        Ok(outcome) => Err(refused(outcome, &subject)),
                        Err(error) => Err(failure(error, Attempt::Other)),
                    });
                };
                let call = ClientRequest { request, request_id, sent_after };
                node.start_write(client, call, deadline, reply);
            }
            Effect::Read(consistency) => {
                node.start_read(client, facts.key.clone(), consistency, deadline, move |stored| {
                    done(match stored {
                        Ok(Some(stored)) => Ok(Response::Value(stored)),
                        Ok(None) => Err(not_found(&subject.key)),
                        Err(error) => Err(failure(error, Attempt::Read)),
                    });
                });
            }
            Effect::Write { respond: None }
            | Effect::Stream(_)
            | Effect::Query(_)
            | Effect::Watch(_)
            | Effect::Renew(_) => {
                // `attempt` only selects the error's hint, which for a read suggests
                // `--consistency`.
                let is_query = matches!(facts.effect, Effect::Query(_));
                let is_read = is_query && subject.is_about_keys() && !is_permission_check;
                let attempt = if is_read { Attempt::Read } else { Attempt::Other };
                // The outer error comes from the node, and the inner one is the store's refusal.
                let reply = move |result| {
                    done(match result {
                        Ok(Ok(Response::Missing)) => Err(not_found(&subject.key)),
                        Ok(Ok(response)) => Ok(response),
                        Ok(Err(outcome)) => Err(refused(outcome, &subject)),
                        Err(error) => Err(failure(error, attempt)),
                    });
                };
                let call = ClientRequest { request, request_id, sent_after };
                node.start_request(client, call, deadline, reply);
            }
        }
    }

    /// Runs any request that has passed `admit`, and returns the response. A list is collected in
    /// memory, which counts against `budget` if there is one.
    pub(super) async fn finish(
        &self,
        access: &Access,
        request: ClientRequest,
        deadline: Instant,
        budget: Option<&ConnectionBudget>,
    ) -> Result<Response, Failure> {
        if let Some(scan) = request.request.properties().scan() {
            // Box this large future, so that other requests do not pay for its size.
            let listed = Box::pin(async {
                let listing = list::open(self, access, scan.clone(), deadline).await?;
                listing.collect(budget, None).await
            });
            return listed.await.map(|(page, _leases)| Response::Listed(page));
        }
        let mut response = self.wait_for(access, request, deadline).await?;
        if let Response::Lease(lease) = &mut response {
            lease.keys.retain(|key| access.may_read(key));
        }
        Ok(response)
    }

    /// Submits an authorized request to the node and waits for the response.
    pub(super) async fn wait_for(
        &self,
        access: &Access,
        request: ClientRequest,
        deadline: Instant,
    ) -> Result<Response, Failure> {
        let (sender, response) = oneshot::channel();
        let writes = request.writes();
        self.submit(access, request, deadline, |done| _ = sender.send(done));
        let response = with_deadline(deadline, async { response.await.map_err(drop) }, || ()).await;
        response.unwrap_or_else(|()| Err(no_response(writes)))
    }

    /// Checks a request's limits and permissions, runs it, and returns the response.
    pub(super) async fn request(
        &self,
        access: &Access,
        request: ClientRequest,
        deadline: Instant,
    ) -> Result<Response, Failure> {
        self.admit(access, &request)?;
        self.finish(access, request, deadline, None).await
    }
}

/// Turns a permission check into a read, which does not need the log. A *permission check* is a
/// transaction whose writes depend on a condition that is never true (see `Txn::permission_check`).
/// `admit` has already checked the permissions for those writes, so they can be dropped.
///
/// Returns `None` for other requests, and for the first request of a client's session, which opens
/// that session.
#[inline]
fn without_checked_writes(request: &Request, request_id: Option<&str>) -> Option<Request> {
    let Request::Txn { txn, .. } = request else { return None };
    if !txn.is_permission_check() || !txn.may_write() {
        return None;
    }
    if request_id.and_then(ClientSequence::parse).is_some_and(|id| id.sequence == 0) {
        return None;
    }
    Some(Request::txn(Txn { compares: txn.compares.clone(), ..Txn::default() }))
}

/// Returns whether a request needs an async task. This is the case for:
///
/// * a list, which is read page by page;
/// * a request for the keys of a lease, if the response must be filtered by the client's read
///   permissions.
#[inline]
pub(super) fn needs_task(access: &Access, request: &ClientRequest) -> bool {
    request.request.properties().scan().is_some() || access.filters_response(&request.request)
}

/// Returns the command name that labels the request in the metrics.
#[inline]
pub(super) fn name(request: &ClientRequest) -> &'static str {
    data::verb(request.request.properties().kind).spec.name
}

/// Returns the error for a request that got no response because the node's thread is stuck or has
/// exited.
pub(super) fn no_response(writes: bool) -> Failure {
    if writes {
        failure(
            RequestError::UnknownOutcome("the node did not respond to a write".to_owned()),
            Attempt::Other,
        )
    } else {
        failure(
            RequestError::NoQuorum("the node did not respond to a read".to_owned()),
            Attempt::Read,
        )
    }
}
