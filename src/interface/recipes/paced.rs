//! Slows down a command that makes several writes, so that a rate limit does not make it fail
//! halfway.
//!
//! A node admits a write first, and then deducts its cost from the user's rate limit budget. A
//! large transaction can therefore make the budget negative. The user's next write must wait until
//! the budget has refilled, and is refused if that takes longer than the request timeout. A refused
//! write has changed nothing, so it is safe to send again.

use super::{KvClient, PendingResponse, pause};
use crate::wire::client_request::Request;
use crate::wire::error::Failure;
use crate::wire::rpc::ClusterId;
use futures::future::BoxFuture;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// How long a rate-limited write is retried. This is enough time for the budget to refill after the
/// largest possible request, even with a limit as low as one write per second or 100 bytes per
/// second.
const RATE_WAIT_MAX: Duration = Duration::from_hours(6);

/// After the first refusal, all requests use at least this timeout.
///
/// A rate-limited write waits in a queue on the node. If it times out, its retry starts at the back
/// of that queue. A long timeout makes this less likely, and also leaves the write several seconds
/// to complete after it is admitted.
const THROTTLED_TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// A client wrapper that retries a write if it is refused because of a rate limit. All other errors
/// are returned to the caller.
pub struct Paced<'a> {
    cluster: &'a dyn KvClient,
    /// Whether a rate limit has refused any request of this client.
    is_throttled: AtomicBool,
}

impl<'a> Paced<'a> {
    pub fn new(cluster: &'a dyn KvClient) -> Paced<'a> {
        Paced { cluster, is_throttled: AtomicBool::new(false) }
    }
}

impl KvClient for Paced<'_> {
    fn send(&self, request: Request, mut timeout: Duration) -> PendingResponse<'_> {
        Box::pin(async move {
            let started = Instant::now();
            loop {
                if self.is_throttled.load(Relaxed) {
                    timeout = timeout.max(THROTTLED_TIMEOUT_MIN);
                }
                match self.cluster.send(request.clone(), timeout).await {
                    Err(failure)
                        if failure.is_rate_limited() && started.elapsed() < RATE_WAIT_MAX => {}
                    result => return result,
                }
                if !self.is_throttled.swap(true, Relaxed) {
                    self.notify(
                        "slowing down to stay within this user's rate limit (paxos_limits)",
                    )
                    .await;
                }
                pause().await;
            }
        })
    }

    fn timeout(&self) -> Duration {
        self.cluster.timeout()
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.cluster_id()
    }

    fn is_one_node(&self) -> bool {
        self.cluster.is_one_node()
    }

    fn on_retry(&self, failure: &Failure) {
        self.cluster.on_retry(failure);
    }

    fn notify<'a>(&'a self, text: &'a str) -> BoxFuture<'a, ()> {
        self.cluster.notify(text)
    }

    fn wait_for_holder(&self) -> BoxFuture<'_, ()> {
        self.cluster.wait_for_holder()
    }
}
