//! A wrapper that skips unnecessary polls of a future.
//!
//! The task of a connection waits for data, and also for rare events such as a shutdown or a
//! revoked key. Each time data wakes the task, `select!` polls all of these futures, and most of
//! them take a lock to find out that nothing has happened. The wrapper gives such a future its own
//! waker, so the same check costs one atomic load.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Wraps a long-lived future, so that it is polled again only after it has been woken.
pub fn when_woken<F: Future>(future: F) -> WhenWoken<F> {
    WhenWoken { future: Box::pin(future), wakeup: None }
}

/// The future that [`when_woken`] returns. After completion, it passes every poll through.
pub struct WhenWoken<F> {
    future: Pin<Box<F>>,
    /// The waker of the last poll, if that poll was pending.
    wakeup: Option<Arc<Wakeup>>,
}

/// A waker that records that it was used, and then wakes the task.
struct Wakeup {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Wakeup>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl<F: Future> Future for WhenWoken<F> {
    type Output = F::Output;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if let Some(wakeup) = &self.wakeup
            && !wakeup.is_woken.load(Ordering::Acquire)
            && wakeup.task.will_wake(context.waker())
        {
            return Poll::Pending;
        }
        let task = context.waker().clone();
        let wakeup = Arc::new(Wakeup { is_woken: AtomicBool::new(false), task });
        let waker = Waker::from(Arc::clone(&wakeup));
        let result = self.future.as_mut().poll(&mut Context::from_waker(&waker));
        self.wakeup = result.is_pending().then_some(wakeup);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::{Cell, RefCell};
    use std::future::poll_fn;

    /// Runs every sequence of eight steps. A step is a poll by one of two tasks, or a wakeup.
    #[test]
    fn only_a_wakeup_or_another_task_causes_a_poll() {
        const STEPS: u32 = 8;
        let task = || Wakeup { is_woken: AtomicBool::new(false), task: Waker::noop().clone() };
        let tasks = [Arc::new(task()), Arc::new(task())];
        let wakers = tasks.clone().map(Waker::from);
        for sequence in 0..3_usize.pow(STEPS) {
            let was_polled = Cell::new(false);
            let registered = RefCell::new(None);
            let mut future = when_woken(poll_fn(|context| {
                was_polled.set(true);
                registered.replace(Some(context.waker().clone()));
                Poll::<()>::Pending
            }));
            let mut waiting_task = None;
            for step in (0..STEPS).map(|at| sequence / 3_usize.pow(at) % 3) {
                if let Some(waker) = wakers.get(step) {
                    let result = Pin::new(&mut future).poll(&mut Context::from_waker(waker));
                    assert!(result.is_pending());
                    assert_eq!(was_polled.take(), waiting_task.replace(step) != Some(step));
                } else if let Some(task) = waiting_task.take() {
                    registered.take().unwrap().wake();
                    assert!(tasks[task].is_woken.swap(false, Ordering::Relaxed));
                }
            }
        }
    }

    #[tokio::test]
    async fn a_wakeup_during_a_poll_is_not_lost() {
        let mut polls = 0;
        let mut future = when_woken(poll_fn(|context| {
            polls += 1;
            context.waker().wake_by_ref();
            if polls == 2 { Poll::Ready(()) } else { Poll::Pending }
        }));
        assert!(futures::poll!(&mut future).is_pending());
        assert!(futures::poll!(&mut future).is_ready());
    }
}
