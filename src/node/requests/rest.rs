//! A cooldown for expensive writes. After one slot has paused the store for a long time, a node
//! waits before it submits another expensive write.
//!
//! Each node may have one expensive write in flight. Without a cooldown, the stores would apply
//! such writes back to back, and a lease renewal could wait behind one from every node.
//!
//! All stores apply the same slots, so all nodes start their cooldowns together. Each node picks a
//! random length. The write of the first node to finish is usually chosen before the other nodes
//! finish, and starts a new cooldown for them.

use std::time::Duration;

/// A shorter pause causes no cooldown, because it delays other requests no more than a slow disk
/// does. Imports therefore never cause a cooldown.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// Longer pauses are capped at this value, so that a cooldown takes only a small part of the
/// default timeout.
const PAUSE_COUNTED_MAX: Duration = Duration::from_millis(500);

/// A cooldown lasts between 1 and `1 + SPREAD` times as long as the pause that caused it.
const SPREAD: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct Rest {
    /// When the current pause began.
    paused_since: Option<Duration>,
    until: Duration,
}

impl Rest {
    /// Returns whether expensive writes must wait. `is_paused` is true while an expensive slot is
    /// being applied.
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

    /// Returns the length of the cooldown after a pause, both in milliseconds.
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
