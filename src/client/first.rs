//! Connects to the first available of several endpoints, using staggered parallel attempts. If an
//! attempt is slow, the next endpoint is tried alongside it, so that one unresponsive node cannot
//! use up the timeout.
//!
//! Slow attempts are not cancelled. On a busy machine or through a bastion, every handshake is
//! slow, and starting over elsewhere would only take longer. The cost is a few unused handshakes.
//!
//! Two signals from a running attempt change when the next attempt starts:
//!
//! * [`SILENCE`]: the host has not even accepted the TCP connection. It is probably down, so the
//!   next attempt starts sooner.
//! * [`NODE_REACHED`]: a proxy command has reached its node. This attempt will probably succeed, so
//!   the next one starts later, which avoids another login at the bastion.

use futures::stream::{FuturesUnordered, StreamExt};
use paxos_ssh_interface::transport::client::{NODE_REACHED, SILENCE};
use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The delay before the next endpoint is tried in parallel. It is enough for handshakes with both a
/// nearby bastion and a node, even on a busy machine. It also lets five endpoints be tried within
/// the usual five-second timeout.
const NEXT_AFTER: Duration = Duration::from_secs(1);

/// The maximum number of concurrent attempts.
///
/// A cluster of nine nodes still works with four nodes down, so five attempts are needed to be sure
/// that one goes to a live node. A higher limit could overload a bastion, whose sshd starts
/// dropping connections at ten concurrent logins.
const CONCURRENT_MAX: usize = 5;

/// The result of the attempts: the first success, if any, and the failures before it.
pub struct First<T, E> {
    /// The index of the endpoint that connected, and its connection.
    pub opened: Option<(usize, T)>,
    /// The index and latest error of each endpoint that failed, in order of failure.
    pub closed: Vec<(usize, E)>,
}

/// Tries the endpoints in order, and cancels the other attempts when one succeeds. Each future must
/// have its own timeout.
pub async fn first<T, E, F>(endpoints: impl IntoIterator<Item = F>) -> First<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    first_preferring(endpoints, usize::MAX, |_| None).await
}

/// Like `first`, but only the first `preferred` endpoints are believed to be healthy. The remaining
/// endpoints have failed recently.
///
/// The `SILENCE` signal is ignored if the next endpoint has failed recently. The signal may come
/// from a healthy endpoint that merely has high latency, and that endpoint is still the better
/// choice.
///
/// One hanging attempt could use up the caller's time, although an endpoint that failed at once has
/// recovered since. While an endpoint's first attempt is running, the failed endpoints are
/// therefore tried again every [`NEXT_AFTER`], if `again` returns a new attempt for them.
pub(super) async fn first_preferring<T, E, F>(
    endpoints: impl IntoIterator<Item = F>,
    preferred: usize,
    again: impl Fn(usize) -> Option<F>,
) -> First<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut queued = VecDeque::from_iter(endpoints.into_iter().enumerate());
    let count = queued.len();
    let mut running = FuturesUnordered::new();
    let mut closed = Vec::new();
    let mut to_retry = Vec::new();
    let silence = Arc::new(Notify::new());
    let reached = Arc::new(Notify::new());
    loop {
        if running.len() < CONCURRENT_MAX
            && let Some((index, endpoint)) = queued.pop_front()
        {
            let endpoint = SILENCE.scope(Arc::clone(&silence), endpoint);
            let endpoint = NODE_REACHED.scope(Arc::clone(&reached), endpoint);
            running.push(async move { (index, endpoint.await) });
        }
        if running.is_empty() {
            return First { opened: None, closed };
        }
        let has_next = !queued.is_empty() && running.len() < CONCURRENT_MAX;
        let is_preferred = queued.front().is_some_and(|(index, _)| *index < preferred);
        // `closed` has one entry per endpoint that has failed, so it is shorter than `count` while
        // some endpoint is still on its first attempt.
        let may_repeat = queued.is_empty() && !to_retry.is_empty() && closed.len() < count;
        tokio::select! {
            Some((index, outcome)) = running.next() => match outcome {
                Ok(open) => return First { opened: Some((index, open)), closed },
                Err(why) => {
                    closed.retain(|(earlier, _)| *earlier != index);
                    closed.push((index, why));
                    to_retry.push(index);
                }
            },
            () = silence.notified(), if has_next && is_preferred => {}
            () = no_progress(&reached), if has_next => {}
            () = no_progress(&reached), if may_repeat => {
                queued.extend(to_retry.drain(..).filter_map(|index| Some((index, again(index)?))));
            }
        }
    }
}

/// Waits for [`NEXT_AFTER`], and restarts the wait whenever an attempt reaches its node. The total
/// wait is bounded, because each attempt sends that signal only once.
async fn no_progress(reached: &Notify) {
    while tokio::time::timeout(NEXT_AFTER, reached.notified()).await.is_ok() {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    /// Simulates an attempt that succeeds or fails after `after` milliseconds.
    async fn endpoint(after: u64, opens: bool) -> Result<u64, &'static str> {
        tokio::time::sleep(Duration::from_millis(after)).await;
        if opens { Ok(after) } else { Err("closed") }
    }

    async fn indexes(endpoints: &[(u64, bool)]) -> (Option<usize>, Vec<usize>) {
        let First { opened, closed } =
            first(endpoints.iter().map(|(t, opens)| endpoint(*t, *opens))).await;
        (opened.map(|(index, _)| index), closed.into_iter().map(|(index, _)| index).collect())
    }

    #[tokio::test]
    async fn the_first_in_order_is_taken_while_it_is_quick() {
        assert_eq!(indexes(&[(1, true), (0, true)]).await, (Some(0), vec![]));
        assert_eq!(indexes(&[(1, false), (1, true), (0, true)]).await, (Some(1), vec![0]));
        assert_eq!(indexes(&[(0, false), (1, false)]).await, (None, vec![0, 1]));
        assert_eq!(indexes(&[]).await, (None, vec![]));
    }

    #[tokio::test]
    async fn a_slow_attempt_continues_alongside_the_next() {
        let never = (1_000_000, true);
        let began = Instant::now();
        assert_eq!(indexes(&[never, never, (0, true)]).await, (Some(2), vec![]));
        assert!(began.elapsed() >= NEXT_AFTER * 2, "it was its turn after the two before it");
        // The first endpoint takes longer than `NEXT_AFTER`, but still wins because the second
        // never connects.
        let slow = u64::try_from(NEXT_AFTER.as_millis()).unwrap() + 200;
        assert_eq!(indexes(&[(slow, true), never]).await, (Some(0), vec![]));
    }

    #[tokio::test]
    async fn only_so_many_are_tried_at_once() {
        let never = (1_000_000, true);
        let mut endpoints = vec![never; CONCURRENT_MAX];
        endpoints.push((0, true));
        let limit = NEXT_AFTER * u32::try_from(CONCURRENT_MAX).unwrap() + NEXT_AFTER / 2;
        assert!(tokio::time::timeout(limit, indexes(&endpoints)).await.is_err(), "a crowd");
    }
}
