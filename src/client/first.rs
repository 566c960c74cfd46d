//! The first of several endpoints that opens: the next one is tried beside those that are slow, so
//! that neither a node that says nothing nor a way that takes long uses up the time.
//!
//! An endpoint that is slow is not given up for that: on a machine that is busy, or by way of a
//! bastion, every handshake takes long, and to begin another one elsewhere makes it take longer.
//! The cost is a few unused handshakes. A host that does not even accept the connection gets less
//! time: see [`SILENCE`].

use crate::transport::client::SILENCE;
use futures::stream::{FuturesUnordered, StreamExt};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The next endpoint is tried beside one that is not open after this time. Two handshakes, at a
/// bastion and at the node, take less even on a busy machine; with five seconds, the usual timeout,
/// there is time for the fifth endpoint.
const NEXT_AFTER: Duration = Duration::from_secs(1);

/// Endpoints that are tried at once. More would be a crowd at a bastion, whose sshd turns some away
/// when ten come at once; fewer could all be dead in a cluster of nine that serves.
const AT_ONCE: usize = 5;

/// What came of it: which endpoint opened first, if one did, and why others did not until then.
pub struct First<T, E> {
    /// The place of the endpoint, and what it opened to.
    pub opened: Option<(usize, T)>,
    /// The places of endpoints that are known not to open, in the order in which that was known.
    pub closed: Vec<(usize, E)>,
}

/// Tries endpoints in their order, and drops all others when one opens. Each must bound its own
/// time.
pub async fn first<T, E, F>(endpoints: impl IntoIterator<Item = F>) -> First<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    first_preferring(endpoints, usize::MAX).await
}

/// The same, where silence hastens only the turn of so many endpoints. The others have failed, and
/// must not win only because the preferred ones are far away.
pub(super) async fn first_preferring<T, E, F>(
    endpoints: impl IntoIterator<Item = F>,
    preferred: usize,
) -> First<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut waiting = endpoints.into_iter().enumerate().peekable();
    let mut trying = FuturesUnordered::new();
    let mut closed = Vec::new();
    let silence = Arc::new(Notify::new());
    loop {
        if trying.len() < AT_ONCE
            && let Some((place, endpoint)) = waiting.next()
        {
            let endpoint = SILENCE.scope(Arc::clone(&silence), endpoint);
            trying.push(async move { (place, endpoint.await) });
        }
        if trying.is_empty() {
            return First { opened: None, closed };
        }
        let has_next = waiting.peek().is_some() && trying.len() < AT_ONCE;
        let is_preferred = waiting.peek().is_some_and(|(place, _)| *place < preferred);
        tokio::select! {
            Some((place, outcome)) = trying.next() => match outcome {
                Ok(open) => return First { opened: Some((place, open)), closed },
                Err(why) => closed.push((place, why)),
            },
            () = silence.notified(), if has_next && is_preferred => {}
            () = tokio::time::sleep(NEXT_AFTER), if has_next => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    /// Opens or does not, after so many milliseconds.
    async fn endpoint(after: u64, opens: bool) -> Result<u64, &'static str> {
        tokio::time::sleep(Duration::from_millis(after)).await;
        if opens { Ok(after) } else { Err("closed") }
    }

    async fn places(endpoints: &[(u64, bool)]) -> (Option<usize>, Vec<usize>) {
        let First { opened, closed } =
            first(endpoints.iter().map(|(t, opens)| endpoint(*t, *opens))).await;
        (opened.map(|(place, _)| place), closed.into_iter().map(|(place, _)| place).collect())
    }

    #[tokio::test]
    async fn the_first_in_order_is_taken_while_it_is_quick() {
        assert_eq!(places(&[(1, true), (0, true)]).await, (Some(0), vec![]));
        assert_eq!(places(&[(1, false), (1, true), (0, true)]).await, (Some(1), vec![0]));
        assert_eq!(places(&[(0, false), (1, false)]).await, (None, vec![0, 1]));
        assert_eq!(places(&[]).await, (None, vec![]));
    }

    #[tokio::test]
    async fn who_is_slow_is_neither_waited_for_nor_given_up() {
        let never = (1_000_000, true);
        let began = Instant::now();
        assert_eq!(places(&[never, never, (0, true)]).await, (Some(2), vec![]));
        assert!(began.elapsed() >= NEXT_AFTER * 2, "it was its turn after the two before it");
        // Slower than the wait for the next, and the next is no better.
        let slow = u64::try_from(NEXT_AFTER.as_millis()).unwrap() + 200;
        assert_eq!(places(&[(slow, true), never]).await, (Some(0), vec![]));
    }

    #[tokio::test]
    async fn only_so_many_are_tried_at_once() {
        let never = (1_000_000, true);
        let mut endpoints = vec![never; AT_ONCE];
        endpoints.push((0, true));
        let limit = NEXT_AFTER * u32::try_from(AT_ONCE).unwrap() + NEXT_AFTER / 2;
        assert!(tokio::time::timeout(limit, places(&endpoints)).await.is_err(), "a crowd");
    }
}
