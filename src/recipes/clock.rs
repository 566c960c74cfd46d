//! The clock by which a holder counts its lease.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// Timers stand still while a machine is suspended, so a sleeper looks at the clock this often.
const LOOK_EVERY: Duration = Duration::from_millis(100);

#[cfg(target_os = "linux")]
const CLOCKS: [ClockId; 2] = [ClockId::MonotonicRaw, ClockId::Boottime];

/// On macOS this clock runs while the machine sleeps; see its clock_gettime(3).
#[cfg(not(target_os = "linux"))]
const CLOCKS: [ClockId; 2] = [ClockId::Monotonic; 2];

/// A time on this machine, by two clocks: time daemons do not slow the first, and the second runs
/// while the machine is suspended. All processes of a machine share them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Moment(pub(crate) [Duration; 2]);

impl Moment {
    pub(crate) fn now() -> Moment {
        let read = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
        Moment(CLOCKS.map(read))
    }

    /// By whichever clock has run further.
    pub(crate) fn elapsed(self) -> Duration {
        let ([raw, boot], [raw_now, boot_now]) = (self.0, Moment::now().0);
        raw_now.saturating_sub(raw).max(boot_now.saturating_sub(boot))
    }

    pub(crate) fn plus(self, span: Duration) -> Moment {
        Moment(self.0.map(|time| time.saturating_add(span)))
    }

    /// The last moment up to this one at which the first clock shows a multiple of `step`.
    pub(crate) fn rounded_down(self, step: Duration) -> Moment {
        let beyond = self.0[0].as_nanos().checked_rem(step.as_nanos()).unwrap_or(0);
        Moment(self.0.map(|time| time.saturating_sub(Duration::from_nanos(beyond as u64))))
    }

    /// Until one of the clocks shows this moment.
    pub(crate) fn left(self) -> Duration {
        let ([raw, boot], [raw_now, boot_now]) = (self.0, Moment::now().0);
        raw.saturating_sub(raw_now).min(boot.saturating_sub(boot_now))
    }

    /// The first of two, by each clock.
    pub(crate) fn earlier(self, other: Moment) -> Moment {
        Moment([0, 1].map(|clock| self.0[clock].min(other.0[clock])))
    }

    /// For another process of this machine: both clocks in microseconds.
    pub(crate) fn to_words(self) -> String {
        let [raw, boot] = self.0.map(|time| time.as_micros());
        format!("{raw} {boot}")
    }

    /// Reads [`Moment::to_words`].
    pub(crate) fn parse(words: &str) -> Option<Moment> {
        let (raw, boot) = words.split_once(' ')?;
        Some(Moment([raw.parse().ok()?, boot.parse().ok()?].map(Duration::from_micros)))
    }

    /// Resolves at the moment that `moment` gives, which may move to a later one meanwhile.
    pub(crate) async fn reach(moment: impl Fn() -> Moment) {
        while let Some(left) = Some(moment().left()).filter(|left| !left.is_zero()) {
            tokio::time::sleep(left.min(LOOK_EVERY)).await;
        }
    }
}
