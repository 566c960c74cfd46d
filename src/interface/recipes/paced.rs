//! Sets the pace of a command that makes several writes. It keeps a few of them in flight, and
//! slows down so that a rate limit does not make the command fail halfway.
//!
//! A node admits a write first, and then deducts its cost from the user's rate limit budget. A
//! large transaction can therefore make the budget negative. The user's next write must wait until
//! the budget has refilled, and is refused if that takes longer than the request timeout. A refused
//! write has changed nothing, so it is safe to send again.

use super::{KvClient, PendingResponse, pause};
use crate::wire::client_request::Request;
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::ClusterId;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The most requests that one command has in flight. More would not make it faster.
const IN_FLIGHT_MAX: usize = 8;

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

    /// Runs independent steps, several at a time, and passes the result of each successful step to
    /// `succeeded`.
    ///
    /// After a failure, no further step starts, but those in flight are awaited, so that the caller
    /// learns of every write. An unknown outcome is returned in preference to other failures.
    pub async fn run_all<T>(
        &self,
        mut steps: impl Iterator<Item = impl Future<Output = Result<T, Failure>>>,
        mut succeeded: impl FnMut(T),
    ) -> Result<(), Failure> {
        let mut in_flight = FuturesUnordered::new();
        let mut failed: Option<Failure> = None;
        // A request's timeout includes its wait behind the others. The window therefore grows only
        // while steps take a small part of the timeout, and shrinks on a slow link.
        let quick = self.timeout() / 8;
        let mut window: usize = 1;
        loop {
            if failed.is_none() {
                let room = window.saturating_sub(in_flight.len());
                in_flight.extend(steps.by_ref().take(room).map(timed));
            }
            let Some((result, took)) = in_flight.next().await else {
                return failed.map_or(Ok(()), Err);
            };
            match result {
                Ok(result) => succeeded(result),
                Err(failure) if failed.is_none() || failure.code == Code::UnknownOutcome => {
                    failed = Some(failure);
                }
                Err(_) => {}
            }
            window = if took < quick && !self.is_throttled.load(Relaxed) {
                IN_FLIGHT_MAX.min(window + 1)
            } else {
                window.div_ceil(2)
            };
        }
    }
}

/// Returns the result of `step`, and how long it took.
async fn timed<T>(step: impl Future<Output = T>) -> (T, Duration) {
    let started = tokio::time::Instant::now();
    (step.await, started.elapsed())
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// A client that only supplies its timeout.
    struct Timeout(Duration);

    impl KvClient for Timeout {
        fn send(&self, _: Request, _: Duration) -> PendingResponse<'_> {
            unreachable!("the steps of these tests send nothing")
        }

        fn timeout(&self) -> Duration {
            self.0
        }
    }

    #[tokio::test]
    async fn every_started_step_is_reported_whichever_one_fails() {
        for refused in 0..30 {
            let started = Cell::new(0);
            let step = async |number| {
                started.set(started.get() + 1);
                tokio::task::yield_now().await;
                let code = match number {
                    _ if number == refused => Code::Busy,
                    _ if number == refused + 3 => Code::UnknownOutcome,
                    _ => return Ok(()),
                };
                Err(Failure::new(code, "failed", "retry"))
            };
            let mut succeeded = 0;
            let client = Timeout(Duration::from_hours(1));
            let steps = (0..100).map(&step);
            let result = Paced::new(&client).run_all(steps, |()| succeeded += 1).await;
            let started = started.get();
            assert!(started <= refused + 2 * IN_FLIGHT_MAX, "{started} started");
            let (code, failed) =
                if started > refused + 3 { (Code::UnknownOutcome, 2) } else { (Code::Busy, 1) };
            assert_eq!(result.unwrap_err().code, code);
            assert_eq!(succeeded, started - failed);
        }
    }

    #[tokio::test]
    async fn slow_steps_run_one_at_a_time() {
        let client = Timeout(Duration::from_millis(6));
        let running = Cell::new(0);
        let step = async |_| {
            running.set(running.get() + 1);
            tokio::time::sleep(client.timeout() / 3).await;
            assert_eq!(running.replace(0), 1);
            Ok(())
        };
        let mut succeeded = 0;
        Paced::new(&client).run_all((0..10).map(&step), |()| succeeded += 1).await.unwrap();
        assert_eq!(succeeded, 10);
    }
}
