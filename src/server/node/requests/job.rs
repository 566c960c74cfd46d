//! A query to a store, together with the client that is waiting for the response.

use crate::node::state::caller::Caller;
use crate::node::state::events::{Asked, CallResult, Reply, RequestError};
use paxos_ssh_core::store::answer::{Answer, Purpose, Question};
use paxos_ssh_core::store::leases::holders::Visibility;
use paxos_ssh_core::store::request::Request;
use std::time::Duration;

pub(crate) struct Job {
    pub(crate) query: Question,
    pub(crate) caller: Caller,
    /// The deadline, on the node's clock.
    pub(crate) deadline: Duration,
    pub(crate) reply: Reply<Answer>,
}

impl Job {
    /// Creates a job. The caller's *visibility* is how much it may see about lease holders. It is
    /// included only in requests about leases and usage, whose responses depend on it.
    pub(crate) fn new(
        request: Request,
        purpose: Purpose,
        caller: Caller,
        deadline: Duration,
        reply: Reply<Answer>,
    ) -> Job {
        let needs_visibility = matches!(
            request,
            Request::ShowLease { .. }
                | Request::ListLeases
                | Request::FindLeases(..)
                | Request::Usage(_)
        );
        let visibility =
            if needs_visibility { caller.visibility().clone() } else { Visibility::Nothing };
        let query = Question::new(request, purpose, caller.requester().clone(), visibility);
        Job { query, caller, deadline, reply }
    }

    /// Creates the job for a client's read, watch or lease renewal.
    pub(crate) fn of(Asked { caller, request, deadline, reply, .. }: Asked) -> Job {
        let reply = Box::new(move |result: Result<_, _>| reply(result.and_then(client_result)));
        Job::new(request, Purpose::Respond, caller, deadline, reply)
    }

    /// Returns whether the deadline has passed or the client has disconnected.
    pub(super) fn is_expired(&self, now: Duration) -> bool {
        self.deadline <= now || self.caller.is_gone()
    }
}

/// Converts a store's response to the result for the client.
///
/// A store responds with `Passed` or `NoSpace` only when it is asked whether a write would be
/// allowed. A client's query never asks that, so these two responses become an internal error.
#[deny(clippy::wildcard_enum_match_arm, reason = "a new variant needs its own arm")]
pub(super) fn client_result(result: Answer) -> Result<CallResult, RequestError> {
    match result {
        Answer::Response(response) => Ok(Ok(response)),
        Answer::Refused(refusal) => Ok(Err(refusal.into())),
        Answer::Passed { .. } | Answer::NoSpace(_) => {
            Err(RequestError::Internal("a peer's response does not match the request".to_owned()))
        }
    }
}
