//! A cooldown between expensive writes.
//!
//! While a store applies an expensive write, it can apply nothing else. This is called a *pause*.
//! After a long pause, a node waits before it submits another expensive write. This wait is the
//! *cooldown*.
//!
//! Each node may have one expensive write in flight. Without a cooldown, the stores would apply
//! these writes back to back. In a cluster of five nodes, a lease renewal could then be queued
//! behind five expensive writes.
//!
//! All stores apply the same writes, so all nodes start their cooldowns at the same time. Each
//! cooldown has a random length, so that the nodes do not all submit their next writes at once.
//! Usually only the node with the shortest cooldown gets to submit. Its write causes a new pause,
//! after which every node starts a new cooldown.

use std::time::Duration;

/// The shortest pause that causes a cooldown. A shorter pause delays other requests no more than a
/// slow disk does. The writes of a bulk import stay below this threshold, so cooldowns do not slow
/// an import down.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// The length of a pause is capped at this value before the cooldown is computed from it. This
/// keeps the cooldown well below the default request timeout.
const PAUSE_COUNTED_MAX: Duration = Duration::from_millis(500);

/// A cooldown lasts between 1 and `1 + SPREAD` times as long as the pause that caused it.
const SPREAD: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct Cooldown {
    /// When the current pause began.
    paused_since: Option<Duration>,
    /// When the current cooldown ends.
    until: Duration,
}

impl Cooldown {
    /// Returns whether expensive writes must wait. `is_paused` is true while an expensive slot is
    /// being applied.
    pub(crate) fn update(
        &mut self,
        is_paused: bool,
        now: Duration,
        random: impl FnOnce() -> u64,
    ) -> bool {
        if is_paused {
            let paused_since = *self.paused_since.get_or_insert(now);
            return now >= paused_since + PAUSE_MIN || now < self.until;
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
    fn cooldown_after(pause: u64, random: u64) -> usize {
        let mut cooldown = Cooldown::default();
        let mut waits =
            |is_paused, at| cooldown.update(is_paused, Duration::from_millis(at), || random);
        assert!(!waits(true, 0));
        (pause..).take_while(|at| waits(false, *at)).count()
    }

    #[test]
    fn a_cooldown_grows_with_the_pause_up_to_a_limit() {
        assert_eq!([10, 200, 60_000].map(|pause| cooldown_after(pause, 0)), [0, 200, 500]);
        assert_eq!([10, 200, 60_000].map(|pause| cooldown_after(pause, 750)), [0, 500, 1250]);
    }
}
