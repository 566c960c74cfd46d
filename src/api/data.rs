//! Requests about keys, whichever interface they came by: rights, the way to the store, and the
//! response. Nothing here knows one request from another but by its facts.

use super::access::Access;
use super::executor::{Attempt, Executor, failure, in_time};
use super::list;
use super::node::Backend;
use super::refusals::{Subject, refused};
use crate::node::state::events::RequestError;
use crate::store::outcome::Outcome;
use crate::store::request::{Effect, Response};
use crate::wire::client_request::ClientRequest;
use crate::wire::error::Failure;
use crate::wire::show::answer::not_found;
use crate::wire::words::data;
use std::time::Instant;
use tokio::sync::oneshot;

impl<B: Backend> Executor<B> {
    /// Refuses what is beyond a limit or the client's rights.
    pub(super) fn admit(&self, access: &Access, asked: &ClientRequest) -> Result<(), Failure> {
        asked.check()?;
        access.allow(&asked.request)
    }

    /// Begins a request that was admitted. `done` is called once, on any thread, and must not wait.
    /// One that needs a task is given back, for [`Executor::finish`].
    pub(super) fn start(
        &self,
        access: &Access,
        asked: ClientRequest,
        deadline: Instant,
        done: impl FnOnce(Result<Response, Failure>) + Send + 'static,
    ) -> Option<Box<ClientRequest>> {
        if needs_task(access, &asked) {
            return Some(Box::new(asked));
        }
        self.hand_on(access, asked, deadline, done);
        None
    }

    /// The same for a request that needs no task.
    pub(super) fn hand_on(
        &self,
        access: &Access,
        ClientRequest { request, request_id }: ClientRequest,
        deadline: Instant,
        done: impl FnOnce(Result<Response, Failure>) + Send + 'static,
    ) {
        let (node, client, subject) = (self.backend(), access.caller(), Subject::of(&request));
        let facts = request.facts();
        match facts.effect {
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
                node.start_write(client, ClientRequest { request, request_id }, deadline, reply);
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
                let is_query = matches!(facts.effect, Effect::Query(_));
                let is_read = is_query && subject.is_about_keys();
                let attempt = if is_read { Attempt::Read } else { Attempt::Other };
                let reply = move |answered| {
                    done(match answered {
                        Ok(Ok(Response::Missing)) => Err(not_found(&subject.key)),
                        Ok(Ok(response)) => Ok(response),
                        Ok(Err(outcome)) => Err(refused(outcome, &subject)),
                        Err(error) => Err(failure(error, attempt)),
                    });
                };
                node.start_request(client, ClientRequest { request, request_id }, deadline, reply);
            }
        }
    }

    /// Runs a request that [`Executor::start`] gave back.
    pub(super) async fn finish(
        &self,
        access: &Access,
        asked: ClientRequest,
        deadline: Instant,
    ) -> Result<Response, Failure> {
        if let Some(scan) = asked.request.facts().scan() {
            let listing = list::open(self, access, scan.clone(), deadline).await?;
            return listing.collect().await.map(Response::Listed);
        }
        let mut response = self.wait_for(access, asked, deadline).await?;
        if let Response::Lease(lease) = &mut response {
            lease.keys.retain(|key| access.may_read(key));
        }
        Ok(response)
    }

    /// The node's response to a request whose rights are checked.
    pub(super) async fn wait_for(
        &self,
        access: &Access,
        asked: ClientRequest,
        deadline: Instant,
    ) -> Result<Response, Failure> {
        let ((sender, response), writes) = (oneshot::channel(), asked.writes());
        self.hand_on(access, asked, deadline, |done| _ = sender.send(done));
        let response = in_time(deadline, async { response.await.map_err(drop) }, || ()).await;
        response.unwrap_or_else(|()| Err(unanswered(writes)))
    }

    /// Runs a request to its end.
    pub(super) async fn ask(
        &self,
        access: &Access,
        asked: ClientRequest,
        deadline: Instant,
    ) -> Result<Response, Failure> {
        self.admit(access, &asked)?;
        if needs_task(access, &asked) {
            return Box::pin(self.finish(access, asked, deadline)).await;
        }
        self.wait_for(access, asked, deadline).await
    }

    /// The same, and counts it.
    pub(super) async fn run_data(
        &self,
        access: &Access,
        asked: ClientRequest,
        deadline: Instant,
    ) -> Result<Response, Failure> {
        let (started, name) = (Instant::now(), name(&asked));
        let result = self.ask(access, asked, deadline).await;
        self.count(name, started, result.as_ref().err());
        result
    }
}

/// Whether more is to be done than to pass on the node's response.
pub(super) fn needs_task(access: &Access, asked: &ClientRequest) -> bool {
    asked.request.facts().scan().is_some() || access.filters_answer(&asked.request)
}

/// The verb under which the request is counted.
pub(super) fn name(asked: &ClientRequest) -> &'static str {
    data::verb(asked.request.facts().kind).spec.name
}

/// The node's thread is stuck, or has ended.
pub(super) fn unanswered(writes: bool) -> Failure {
    if writes {
        failure(
            RequestError::UnknownOutcome("the node did not answer a write".to_owned()),
            Attempt::Other,
        )
    } else {
        failure(RequestError::NoQuorum("the node did not answer a read".to_owned()), Attempt::Read)
    }
}
