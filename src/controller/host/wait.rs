//! Helpers for polling a condition with a timeout, and for working on several hosts in parallel.
//!
//! After a stop signal such as SIGINT, the controller normally finishes its current step. The
//! exception is a step that waits for a node to replay its log or to catch up, which may take an
//! hour. Such a wait is aborted shortly after the signal, and the step is left unfinished.

use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Calls `poll` until it returns a value or `limit` has passed. `poll` is called at least once, and
/// one last time after the deadline.
#[expect(clippy::disallowed_methods, reason = "this sleep is the polling interval")]
pub fn poll_until<T, E>(
    limit: Duration,
    interval: Duration,
    mut poll: impl FnMut() -> Result<Option<T>, E>,
) -> Result<Option<T>, E> {
    let deadline = Instant::now() + limit;
    loop {
        // Read the clock before calling `poll`. This guarantees that the function gives up only
        // after a call that started after the deadline.
        let over = Instant::now() >= deadline;
        let seen = poll()?;
        if seen.is_some() || over {
            return Ok(seen);
        }
        std::thread::sleep(interval);
    }
}

/// Polls `poll` and returns whether it became true within `limit`.
pub(crate) fn becomes_true(
    limit: Duration,
    every: Duration,
    mut poll: impl FnMut() -> bool,
) -> bool {
    poll_until(limit, every, || Ok::<_, ()>(poll().then_some(()))) == Ok(Some(()))
}

/// How long a step that changes the cluster may keep waiting after a stop signal. This is long
/// enough for a node with little data to restart. It is also short enough for the controller to
/// exit before a process supervisor would follow up with SIGKILL.
pub(crate) const STOP_GRACE: Duration = Duration::from_secs(10);

/// A stop signal received during the current controller run.
struct Stop {
    signal: &'static str,
    at: Instant,
    /// Whether the signal has aborted a wait.
    has_ended_wait: bool,
}

static STOP: Mutex<Option<Stop>> = Mutex::new(None);

fn stop() -> MutexGuard<'static, Option<Stop>> {
    STOP.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records the stop signal for the current run. Pass `None` at the start of a run to clear it.
pub fn set_stop(signal: Option<&'static str>) {
    *stop() = signal.map(|signal| Stop { signal, at: Instant::now(), has_ended_wait: false });
}

/// Returns whether a stop signal aborted a wait in the latest run, leaving a step unfinished.
pub fn was_cut_short() -> bool {
    stop().as_ref().is_some_and(|stop| stop.has_ended_wait)
}

/// Fails with `interrupted` once `grace` has passed since a stop signal. Call this in every
/// iteration of a long wait.
pub(crate) fn check_stop_signal(grace: Duration) -> Result<(), Failure> {
    let mut stop = stop();
    let Some(stop) = stop.as_mut().filter(|stop| stop.at.elapsed() >= grace) else { return Ok(()) };
    stop.has_ended_wait = true;
    let message = format!("stopped by {} while waiting for nodes", stop.signal);
    Err(Failure::new(Code::Interrupted, message, ctl_hint!("continue with: {}", "resume")))
}

/// Like [`poll_until`], but fails with `interrupted` once `grace` has passed since a stop signal.
pub(crate) fn poll_unless_stopped<T>(
    grace: Duration,
    limit: Duration,
    interval: Duration,
    mut poll: impl FnMut() -> Result<Option<T>, Failure>,
) -> Result<Option<T>, Failure> {
    poll_until(limit, interval, || match poll()? {
        None => check_stop_signal(grace).map(|()| None),
        seen => Ok(seen),
    })
}

/// How many times `poll_while_advancing` tolerates a decrease in progress. Progress decreases when
/// a snapshot transfer restarts, for example.
const SETBACKS_MAX: u32 = 3;

/// Waits for work to finish, for as long as it makes progress. `poll` returns the current progress,
/// or `None` when the work is done.
///
/// Returns `Ok(Err(progress))`, with the last progress value, if that value does not change for the
/// duration `limit`, or decreases too often. Returns `Err(_)` if a stop signal interrupts the wait.
pub(crate) fn poll_while_advancing<P: Ord + Copy>(
    limit: Duration,
    interval: Duration,
    mut poll: impl FnMut() -> Option<P>,
) -> Result<Result<(), P>, Failure> {
    let Some(mut reached) = poll() else { return Ok(Ok(())) };
    let mut setbacks = 0;
    loop {
        let before = reached;
        let is_done = || {
            let progress = poll();
            reached = progress.unwrap_or(reached);
            Ok(progress.is_none().then_some(()))
        };
        if poll_unless_stopped(STOP_GRACE, limit, interval, is_done)?.is_some() {
            return Ok(Ok(()));
        }
        if reached < before {
            setbacks += 1;
        }
        if reached == before || setbacks > SETBACKS_MAX {
            return Ok(Err(reached));
        }
    }
}

/// The maximum number of hosts to work on concurrently. Each host needs a local `ssh` process and
/// possibly a login at a shared bastion, and sshd starts rejecting connections when ten logins are
/// in progress.
const FAN_OUT: usize = 8;

/// Calls `work` for each item, several at a time, and returns the results in order.
///
/// # Panics
/// Panics if `work` panics.
pub fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let results: Vec<Mutex<Option<R>>> = items.iter().map(|_| Mutex::new(None)).collect();
    std::thread::scope(|threads| {
        for _ in 0..FAN_OUT.min(items.len()) {
            threads.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(item) = items.get(at) else { return };
                    let result = work(item);
                    *results[at].lock().expect("the lock is not poisoned") = Some(result);
                }
            });
        }
    });
    let take = |result: Mutex<Option<R>>| {
        result.into_inner().ok().flatten().expect("every item was processed")
    };
    results.into_iter().map(take).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_items_are_processed_and_keep_their_order() {
        let items: Vec<usize> = (0..100).collect();
        assert_eq!(
            in_parallel(&items, |item| item * 2),
            items.iter().map(|i| i * 2).collect::<Vec<_>>()
        );
        assert!(in_parallel(&[] as &[usize], |item| *item).is_empty());
    }

    #[test]
    fn waiting_continues_with_progress_and_tolerates_a_few_setbacks() {
        let wait = |steps: &[u32]| {
            let mut steps = steps.iter().copied();
            poll_while_advancing(Duration::ZERO, Duration::ZERO, || steps.next()).unwrap()
        };
        assert_eq!(wait(&[]), Ok(()));
        assert_eq!(wait(&[1, 2, 3, 4]), Ok(()));
        assert_eq!(wait(&[1, 2, 2, 3]), Err(2));
        assert_eq!(wait(&[5, 1, 5, 1, 5, 1, 5]), Ok(()));
        assert_eq!(wait(&[5, 1, 5, 1, 5, 1, 5, 0, 5]), Err(0));
    }

    #[test]
    fn polling_ends_with_a_result_or_at_the_deadline() {
        let mut polls = 0;
        let mut poll = |wanted: u32| {
            polls += 1;
            Ok::<_, ()>((polls >= wanted).then_some(polls))
        };
        assert_eq!(poll_until(Duration::MAX / 4, Duration::ZERO, || poll(3)), Ok(Some(3)));
        assert_eq!(poll_until(Duration::ZERO, Duration::ZERO, || poll(9)), Ok(None));
        assert_eq!(
            poll_until(Duration::ZERO, Duration::ZERO, || Err::<Option<()>, _>("no")),
            Err("no")
        );
    }
}
