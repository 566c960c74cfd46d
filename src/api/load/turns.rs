//! Turns at work that only a few clients of a node may do at once.

use crate::node::runtime::gentle::spawn_gently;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, oneshot};

/// Large requests or answers that a node processes concurrently. Parsing one can take many times
/// its size in memory.
const TURNS_MAX: usize = 2;

type Line = tokio::sync::Mutex<()>;

/// Each user has one turn at a time, and users take turns in the order of their arrival.
#[derive(Debug)]
pub(in crate::api) struct Turns {
    free: Arc<Semaphore>,
    lines: Mutex<BTreeMap<String, Weak<Line>>>,
}

/// Ends when it is dropped.
pub(in crate::api) struct Turn {
    _of_node: OwnedSemaphorePermit,
    _of_user: OwnedMutexGuard<()>,
}

impl Default for Turns {
    fn default() -> Turns {
        Turns { free: Arc::new(Semaphore::new(TURNS_MAX)), lines: Mutex::default() }
    }
}

impl Turns {
    /// Waits for a turn. Others wait behind this future, so it must be polled or dropped.
    pub(in crate::api) fn take(&self, user: &str) -> impl Future<Output = Turn> + use<> {
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        let line = lines.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            let line = Arc::default();
            lines.retain(|_, line| line.strong_count() > 0);
            lines.insert(user.to_owned(), Arc::downgrade(&line));
            line
        });
        let free = Arc::clone(&self.free);
        async move {
            let of_user = line.lock_owned().await;
            let of_node = free.acquire_owned().await.expect("the semaphore is never closed");
            Turn { _of_node: of_node, _of_user: of_user }
        }
    }

    /// Runs a computation on another thread, in the user's turn. It needs no polling, and is
    /// left out if the future is dropped before its turn.
    pub(in crate::api) fn run<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
        &self,
        user: &str,
        work: W,
    ) -> impl Future<Output = T> + use<T, W> {
        let turn = self.take(user);
        let (mut done, result) = oneshot::channel();
        tokio::spawn(async move {
            let turn = tokio::select! {
                biased;
                () = done.closed() => return,
                turn = turn => turn,
            };
            spawn_gently("large-request", move || {
                // A result that is not wanted any more is freed here too.
                drop(done.send(catch_unwind(AssertUnwindSafe(work))));
                drop(turn);
            });
        });
        async move {
            match result.await {
                Ok(result) => result.unwrap_or_else(|panic| resume_unwind(panic)),
                // The runtime is stopping, or no thread could be started: the client gives up.
                Err(_) => std::future::pending().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn a_user_has_one_turn_and_others_pass_its_further_work() {
        let turns = Turns::default();
        let first = turns.take("greedy").await;
        let mut second = Box::pin(turns.take("greedy"));
        assert!((&mut second).now_or_never().is_none());
        let thread = turns.run("other", || std::thread::current().id()).await;
        assert_ne!(thread, std::thread::current().id());
        drop(first);
        second.await;
    }
}
