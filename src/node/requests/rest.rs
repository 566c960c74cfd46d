//! After a long slot, a node rests before it sends the next large write.
//!
//! Each node's window lets one large write go. Without a rest the stores would do nothing else,
//! and a renewal would wait for one such write of every node. All stores see the same slots, so
//! all rest together. Each draws its own length: the first one's write is usually chosen before
//! the others wake, and they rest again.

use std::time::Duration;

/// A shorter pause delays others no more than a slow disk does. So imports never rest.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// A longer pause counts as this, so that a rest takes a small part of the default timeout.
const PAUSE_COUNTED_MAX: Duration = Duration::from_millis(500);

/// A rest is as long as the pause before it, and up to so many times that on top.
const SPREAD: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct Rest {
    /// Since when large slots are being applied.
    paused_since: Option<Duration>,
    until: Duration,
}

impl Rest {
    /// Whether large writes must wait now. `is_paused` while a large slot is applied.
    pub(crate) fn follow(
        &mut self,
        is_paused: bool,
        now: Duration,
        random: impl FnOnce() -> u64,
    ) -> bool {
        if is_paused {
            return now >= *self.paused_since.get_or_insert(now) + PAUSE_MIN || now < self.until;
        }
        let pause = self.paused_since.take().map(|since| now.saturating_sub(since));
        if let Some(pause) = pause.filter(|pause| *pause >= PAUSE_MIN) {
            let least = pause.min(PAUSE_COUNTED_MAX);
            let thousandths = (random() % 1000) as u32;
            self.until = now + least + least * SPREAD * thousandths / 1000;
        }
        now < self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Milliseconds of rest after a pause of so many.
    fn rest_after(pause: u64, random: u64) -> usize {
        let mut rest = Rest::default();
        let mut waits =
            |is_paused, at| rest.follow(is_paused, Duration::from_millis(at), || random);
        assert!(!waits(true, 0));
        (pause..).take_while(|at| waits(false, *at)).count()
    }

    #[test]
    fn a_rest_grows_with_the_pause_up_to_a_limit() {
        assert_eq!([10, 200, 60_000].map(|pause| rest_after(pause, 0)), [0, 200, 500]);
        assert_eq!([10, 200, 60_000].map(|pause| rest_after(pause, 750)), [0, 500, 1250]);
    }
}
