//! Formats the summary of a soak run: which faults were injected, and how long writes paused.

use super::faults::Kind;
use crate::linearizable::Event;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use support::workload::{Outcome, Write};

/// The record of an injected fault.
#[derive(Debug, Clone)]
pub struct InjectedFault {
    pub kind: Kind,
    /// False if the fault had no effect, such as a full disk that no node noticed.
    pub effective: bool,
    pub description: String,
    pub started: Instant,
    /// When all faults of the round had been healed.
    pub healed: Instant,
}

/// A period without an acknowledged write.
struct Pause {
    began: Instant,
    duration: Duration,
}

/// Returns the times at which writes were acknowledged, in order. The other functions of this
/// module take the result as `times`.
pub fn acknowledgements(history: &[Write]) -> Vec<Instant> {
    let applied = history.iter().filter(|write| matches!(write.outcome, Outcome::Applied(_)));
    let mut times: Vec<Instant> = applied.map(|write| write.ended).collect();
    times.sort();
    times
}

/// Returns the longest pause that overlaps the period between `from` and `to`.
fn longest_pause(times: &[Instant], from: Instant, to: Instant) -> Option<Pause> {
    let first = times.partition_point(|time| *time < from).saturating_sub(1);
    let gaps = times[first..].windows(2).take_while(|gap| gap[0] <= to);
    let gaps = gaps.map(|gap| Pause { began: gap[0], duration: gap[1] - gap[0] });
    gaps.max_by_key(|gap| gap.duration)
}

/// Describes each pause that lasted at least `threshold`, with the faults that overlap it.
pub fn long_pauses(
    injected: &[InjectedFault],
    times: &[Instant],
    threshold: Duration,
) -> Vec<String> {
    let gaps = times.windows(2).map(|gap| Pause { began: gap[0], duration: gap[1] - gap[0] });
    let line = |pause: Pause| {
        let faults = overlapping_faults(injected, &pause).join("; ");
        format!("{:.2} s without an acknowledged write: {faults}", pause.duration.as_secs_f64())
    };
    gaps.filter(|pause| pause.duration >= threshold).map(line).collect()
}

/// Returns how many faults of this kind took effect.
pub fn count_effective(injected: &[InjectedFault], kind: Kind) -> usize {
    injected.iter().filter(|fault| fault.kind == kind && fault.effective).count()
}

/// Reports how often each kind of fault occurred, and the longest pause during that kind.
pub fn by_kind(injected: &[InjectedFault], times: &[Instant]) -> Vec<String> {
    let mut kinds: BTreeMap<Kind, (usize, Duration)> = BTreeMap::new();
    let mut ineffective = 0;
    for fault in injected {
        if !fault.effective {
            ineffective += 1;
            continue;
        }
        let pause = longest_pause(times, fault.started, fault.healed).map(|pause| pause.duration);
        let (count, longest) = kinds.entry(fault.kind).or_default();
        *count += 1;
        *longest = (*longest).max(pause.unwrap_or_default());
    }
    let line = |kind: Kind| {
        let (count, longest) = kinds.get(&kind).copied().unwrap_or_default();
        let longest = longest.as_secs_f64();
        format!("  {:18}{count:5}   longest pause {longest:6.2} s", kind.name())
    };
    let ineffective = (ineffective > 0).then(|| format!("  without effect    {ineffective:5}"));
    Kind::all().map(line).chain(ineffective).collect()
}

/// Formats the operations on a key and their results, in order of start time.
pub fn key_history(events: &[Event], key: &str) -> Vec<String> {
    let mut events: Vec<&Event> = events.iter().filter(|event| event.key == key).collect();
    events.sort_by_key(|event| event.begun);
    let Some(first) = events.first().map(|event| event.begun) else { return Vec::new() };
    let seconds = |time: Instant| (time - first).as_secs_f64();
    let line = |event: &&Event| {
        let ended = event.ended.map_or("never".to_owned(), |at| format!("{:.4}", seconds(at)));
        format!("{key} {:.4} to {ended}: {:?}", seconds(event.begun), event.operation)
    };
    events.iter().map(line).collect()
}

/// Returns the descriptions of the faults that overlap a pause.
fn overlapping_faults(injected: &[InjectedFault], pause: &Pause) -> Vec<String> {
    let end = pause.began + pause.duration;
    let overlaps = |fault: &&InjectedFault| fault.started <= end && fault.healed >= pause.began;
    injected.iter().filter(overlaps).map(|fault| fault.description.clone()).collect()
}

#[test]
fn the_longest_pause_that_overlaps_a_period_is_found() {
    let origin = Instant::now();
    let at = |ms| origin + Duration::from_millis(ms);
    let times = [0, 10, 500, 510, 520, 900].map(at);
    let longest =
        |from, to| longest_pause(&times, at(from), at(to)).map(|pause| pause.duration.as_millis());
    assert_eq!(longest(0, 1000), Some(490));
    assert_eq!(longest(200, 300), Some(490), "the period lies within the pause");
    assert_eq!(longest(505, 515), Some(10));
    assert_eq!(longest(515, 600), Some(380));
    assert_eq!(longest(950, 1000), None);
}

#[test]
fn a_fault_without_effect_is_not_counted() {
    let now = Instant::now();
    let fault = |kind, effective| InjectedFault {
        kind,
        effective,
        description: String::new(),
        started: now,
        healed: now,
    };
    let injected =
        [fault(Kind::DiskFull, false), fault(Kind::DiskFull, true), fault(Kind::Frozen, true)];
    assert_eq!(count_effective(&injected, Kind::DiskFull), 1);
    assert_eq!(count_effective(&injected[..1], Kind::DiskFull), 0);
    let lines = by_kind(&injected, &[now]);
    let lines_with = |name: &str| lines.iter().filter(|line| line.contains(name)).count();
    assert_eq!(
        (lines_with("disk full             1 "), lines_with("without effect        1")),
        (1, 1),
        "{lines:?}"
    );
}
