//! Waiting: always for something that can be looked at, and never without an end.

use std::convert::Infallible;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Looks until there is an answer or `limit` is over; at least once, and a last time at the end.
#[expect(clippy::disallowed_methods, reason = "it sleeps between looks, not for a condition")]
pub fn poll_until<T, E>(
    limit: Duration,
    look_every: Duration,
    mut look: impl FnMut() -> Result<Option<T>, E>,
) -> Result<Option<T>, E> {
    let deadline = Instant::now() + limit;
    loop {
        // Read before the look, so that the last look comes after the deadline.
        let over = Instant::now() >= deadline;
        let seen = look()?;
        if seen.is_some() || over {
            return Ok(seen);
        }
        std::thread::sleep(look_every);
    }
}

/// How often progress may fall back, as when the transfer of a snapshot begins again.
const SETBACKS_MAX: u32 = 3;

/// Polls `look`, which returns `None` when the work is done and otherwise how far it is. The wait
/// goes on for as long as that value changes within each `limit`.
///
/// # Errors
/// The progress at which it stood still, or to which it fell back once too often.
pub(super) fn poll_while_advancing<P: Ord + Copy>(
    limit: Duration,
    look_every: Duration,
    mut look: impl FnMut() -> Option<P>,
) -> Result<(), P> {
    let (Some(mut reached), mut setbacks) = (look(), 0) else { return Ok(()) };
    loop {
        let before = reached;
        let is_done = || {
            let now = look();
            reached = now.unwrap_or(reached);
            Ok::<_, Infallible>(now.is_none().then_some(()))
        };
        if let Ok(Some(())) = poll_until(limit, look_every, is_done) {
            return Ok(());
        }
        setbacks += u32::from(reached < before);
        if reached == before || setbacks > SETBACKS_MAX {
            return Err(reached);
        }
    }
}

/// How many hosts are worked on at a time. Each is an ssh process here, and a login at a bastion
/// that may stand before all of them: sshd begins to turn logins away at ten that are not through.
const FAN_OUT: usize = 8;

/// Calls a function for each item, several at a time, and returns the results in order.
///
/// # Panics
/// When the work does.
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
                    *results[at].lock().expect("no holder of this lock panics") = Some(result);
                }
            });
        }
    });
    let take = |result: Mutex<Option<R>>| {
        result.into_inner().ok().flatten().expect("every item was worked on")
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
            poll_while_advancing(Duration::ZERO, Duration::ZERO, || steps.next())
        };
        assert_eq!(wait(&[]), Ok(()));
        assert_eq!(wait(&[1, 2, 3, 4]), Ok(()));
        assert_eq!(wait(&[1, 2, 2, 3]), Err(2));
        assert_eq!(wait(&[5, 1, 5, 1, 5, 1, 5]), Ok(()));
        assert_eq!(wait(&[5, 1, 5, 1, 5, 1, 5, 0, 5]), Err(0));
    }

    #[test]
    fn polling_ends_with_a_result_or_at_the_deadline() {
        let mut looks = 0;
        let mut look = |wanted: u32| {
            looks += 1;
            Ok::<_, ()>((looks >= wanted).then_some(looks))
        };
        assert_eq!(poll_until(Duration::MAX / 4, Duration::ZERO, || look(3)), Ok(Some(3)));
        assert_eq!(poll_until(Duration::ZERO, Duration::ZERO, || look(9)), Ok(None));
        assert_eq!(
            poll_until(Duration::ZERO, Duration::ZERO, || Err::<Option<()>, _>("no")),
            Err("no")
        );
    }
}
