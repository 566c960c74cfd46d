//! Waits for the driver's reply to a request of the [`NodeHandle`](super::handle::NodeHandle).

use crate::node::state::events::{Reply, RequestError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How long past a request's deadline to wait before the driver counts as stuck. This grace period
/// gives the driver time to report the timeout itself. The driver's error is more useful, because
/// only the driver knows whether the request may have been applied.
pub(super) const STUCK_AFTER: Duration = Duration::from_millis(500);

/// Why the driver did not respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NoResponse {
    /// The driver has exited.
    Stopped,
    /// The driver did not respond within the grace period after the deadline.
    Stuck,
}

impl NoResponse {
    pub(super) fn describe(self) -> &'static str {
        match self {
            NoResponse::Stopped => "the node stopped",
            NoResponse::Stuck => "the node's thread did not respond in time (see `paxos status`)",
        }
    }
}

/// Converts to the error for a read-only request, which is safe to retry on another node.
impl From<NoResponse> for RequestError {
    fn from(why: NoResponse) -> RequestError {
        RequestError::NoQuorum(format!("{}; use another node", why.describe()))
    }
}

/// Returns a reply callback for the driver, and the receiver that gets its result.
pub(super) fn channel<T: Send + 'static>() -> (Reply<T>, oneshot::Receiver<Result<T, RequestError>>)
{
    let (sender, receiver) = oneshot::channel();
    let reply = move |result| {
        // The receiver is gone when the client went away.
        let _ = sender.send(result);
    };
    (Box::new(reply), receiver)
}

/// Waits for the driver's response, until `STUCK_AFTER` past the deadline.
pub(super) async fn receive<T>(
    response: oneshot::Receiver<T>,
    deadline: Instant,
) -> Result<T, NoResponse> {
    let limit = tokio::time::Instant::from_std(deadline + STUCK_AFTER);
    match tokio::time::timeout_at(limit, response).await {
        Ok(response) => response.map_err(|_| NoResponse::Stopped),
        Err(_elapsed) => Err(NoResponse::Stuck),
    }
}
