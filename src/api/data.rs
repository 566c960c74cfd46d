//! Requests about keys, whichever interface they came by: rights, the way to the store, and the
//! response. Nothing here knows one request from another but by its facts.

use super::access::Access;
use super::backend::Backend;
use super::execute::{Executor, failure, in_time};
use super::list;
use crate::node::state::event::RequestError;
use crate::store::command::Outcome;
use crate::store::request::{Effect, Response, Scan};
use crate::wire::client_request::ClientRequest;
use crate::wire::failure::{Code, Failure};
use crate::wire::show::answer::not_found;
use crate::wire::show::escape::printable;
use crate::wire::words::data;
use std::time::Instant;
use tokio::sync::oneshot;

impl<B: Backend> Executor<B> {
    /// Refuses what is beyond a limit or the client's rights.
    pub(super) fn admit(&self, access: &Access, asked: &ClientRequest) -> Result<(), Failure> {
        asked.check()?;
        access.allow(asked.request.facts().effect)
    }

    /// Begins a request that was admitted. `done` is called once, on any thread, and must not wait.
    /// A stream needs a task, so it is given back, for [`Executor::collect`].
    pub(super) fn start(
        &self,
        access: &Access,
        ClientRequest { request, request_id }: ClientRequest,
        deadline: Instant,
        done: impl FnOnce(Result<Response, Failure>) + Send + 'static,
    ) -> Option<Scan> {
        match request.facts().effect {
            Effect::Write { key, respond, .. } => {
                let key = key.clone();
                let reply = Box::new(move |outcome| done(written(outcome, &key).map(respond)));
                self.backend().start_write(
                    access.shared_name(),
                    request,
                    request_id,
                    deadline,
                    reply,
                );
            }
            Effect::Read { key, consistency, respond } => {
                let asked = key.clone();
                self.backend().start_read(key.clone(), consistency, deadline, move |stored| {
                    let stored = stored.map_err(|error| failure(error, "read"));
                    done(
                        stored.and_then(|stored| {
                            stored.map(respond).ok_or_else(|| not_found(&asked))
                        }),
                    );
                });
            }
            Effect::Stream(scan) => return Some(scan.clone()),
        }
        None
    }

    /// A stream as one response, as far as it fits.
    pub(super) async fn collect(
        &self,
        access: &Access,
        scan: Scan,
        deadline: Instant,
    ) -> Result<Response, Failure> {
        list::open(self, access, scan, deadline).await?.collect().await.map(Response::Listed)
    }

    /// Runs a request to its end, and counts it.
    pub(super) async fn run_data(
        &self,
        access: &Access,
        asked: ClientRequest,
        deadline: Instant,
    ) -> Result<Response, Failure> {
        let (started, name, writes) = (Instant::now(), name(&asked), asked.writes());
        let running = async {
            self.admit(access, &asked)?;
            let (sender, response) = oneshot::channel();
            if let Some(scan) = self.start(access, asked, deadline, |done| _ = sender.send(done)) {
                return Box::pin(self.collect(access, scan, deadline)).await;
            }
            let response = in_time(deadline, async { response.await.map_err(drop) }, || ()).await;
            response.unwrap_or_else(|()| Err(unanswered(writes)))
        };
        let result = running.await;
        self.count(name, started, result.as_ref().err());
        result
    }
}

/// The verb under which the request is counted.
pub(super) fn name(asked: &ClientRequest) -> &'static str {
    data::verb(asked.request.facts().kind).spec.name
}

/// The node's thread is stuck, or has ended.
pub(super) fn unanswered(writes: bool) -> Failure {
    if writes {
        failure(RequestError::UnknownOutcome("the node did not answer a write".to_owned()), "write")
    } else {
        failure(RequestError::NoQuorum("the node did not answer a read".to_owned()), "read")
    }
}

/// The number in the outcome of a write that was made.
fn written(outcome: Result<Outcome, RequestError>, key: &[u8]) -> Result<u64, Failure> {
    match outcome.map_err(|error| failure(error, "write"))? {
        Outcome::Put { revision } | Outcome::Deleted { revision } => Ok(revision),
        Outcome::NotFound => Err(not_found(key)),
        Outcome::ConditionFailed { revision } => Err(condition_failed(key, revision)),
        Outcome::SessionUnknown => Err(Failure::new(
            Code::SessionExpired,
            "the session under which the write was made is over; nothing was written",
            "send it again",
        )),
        Outcome::WindowFull => Err(Failure::new(
            Code::Busy,
            "too many writes wait for their outcome; this one was not made",
            "send it again a little later",
        )),
        Outcome::RequestIdReused => Err(Failure::usage(
            "this request id was used for another request; nothing was written",
            "use another id; one id serves for repeating the very same request",
        )),
        Outcome::RequestIdsFull => Err(Failure::new(
            Code::Busy,
            "the write was not made: its request id is new, and the cluster has no room for more \
             ids of the last minutes",
            "send it again under the same id in a few seconds",
        )),
        Outcome::ClusterVersion(version) => Err(Failure::new(
            Code::ConditionFailed,
            format!(
                "this request needs a newer cluster version than {version}; nothing was written"
            ),
            "raise the version: paxos-ctl upgrade --raise",
        )),
        outcome @ (Outcome::SessionOpened(_)
        | Outcome::SessionClosed
        | Outcome::BundleEpoch(_)
        | Outcome::SequenceAcknowledged) => Err(Failure::new(
            Code::Internal,
            format!("the write got the outcome of another operation: {outcome:?}"),
            "repeat it under the same --request-id, and report this as a defect",
        )),
    }
}

fn condition_failed(key: &[u8], revision: Option<u64>) -> Failure {
    let key = printable(key);
    let now = match revision {
        Some(revision) => format!("it was last changed at revision {revision}"),
        None => "it does not exist".to_owned(),
    };
    let message = format!("the condition on \"{key}\" does not hold: {now}; nothing was written");
    let hint = "read the key again, and retry with what it holds now";
    Failure { revision, ..Failure::new(Code::ConditionFailed, message, hint) }
}
