//! Checks whether a history of client operations is linearizable.
//!
//! The search uses the independent Wing-Gong-Lowe checker from `todc-utils`, which is not tuned to
//! this project. This module only supplies the model of a single key. A history is linearizable if
//! the history of each key is.
//!
//! A write with an unknown outcome may take effect at any time after it was sent. That includes
//! after all other operations, where no client observes it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;
use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action, History};
use todc_utils::specifications::Specification;

/// An operation on a key, and its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// A read, with the value that it returned.
    Read(Option<String>),
    /// An unconditional write, whose outcome may be unknown.
    Write(String),
    /// A compare-and-swap. If `expected` is `None`, the key must be absent. `succeeded` is `None`
    /// if there was no response.
    WriteIf { expected: Option<String>, value: String, succeeded: Option<bool> },
    /// A delete. `succeeded` is whether the key existed, or `None` if there was no response.
    Delete { succeeded: Option<bool> },
}

/// One operation of one client.
#[derive(Debug, Clone)]
pub struct Event {
    pub key: String,
    pub operation: Operation,
    pub begun: Instant,
    /// When the response arrived, or `None` if the outcome is unknown.
    pub ended: Option<Instant>,
}

/// The sequential specification of one key. The state is the key's value, if it has one.
struct Key;

impl Specification for Key {
    type State = Option<String>;
    type Operation = Operation;

    fn init() -> Option<String> {
        None
    }

    /// Returns whether the operation's result is possible in `state`, and the next state.
    fn apply(operation: &Operation, state: &Option<String>) -> (bool, Option<String>) {
        match operation {
            Operation::Read(seen) => (seen == state, state.clone()),
            Operation::Write(value) => (true, Some(value.clone())),
            Operation::WriteIf { expected, value, succeeded } => {
                let is_met = expected == state;
                let after = if is_met { Some(value.clone()) } else { state.clone() };
                (succeeded.is_none_or(|succeeded| succeeded == is_met), after)
            }
            Operation::Delete { succeeded } => {
                (succeeded.is_none_or(|succeeded| succeeded == state.is_some()), None)
            }
        }
    }
}

/// Groups events by key, and sorts each group by start time.
pub fn by_key(events: &[Event]) -> BTreeMap<&str, Vec<&Event>> {
    let mut keys: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
    for event in events {
        keys.entry(event.key.as_str()).or_default().push(event);
    }
    for events in keys.values_mut() {
        events.sort_by_key(|event| event.begun);
    }
    keys
}

/// Returns whether the complete history of one key is linearizable.
///
/// Each write with an unknown outcome doubles the search space, so the first attempt omits those
/// that no client observed. If that attempt succeeds, the omitted writes can be ordered last.
pub fn is_linearizable(events: &[&Event]) -> bool {
    let seen: BTreeSet<&str> =
        events.iter().filter_map(|event| observed_value(&event.operation)).collect();
    let was_seen = |event: &&Event| match &event.operation {
        Operation::Write(value) | Operation::WriteIf { value, .. } => seen.contains(value.as_str()),
        Operation::Read(_) | Operation::Delete { .. } => false,
    };
    let is_relevant = |event: &&Event| event.ended.is_some() || was_seen(event);
    let relevant: Vec<&Event> = events.iter().copied().filter(is_relevant).collect();
    has_valid_order(&relevant) || (relevant.len() < events.len() && has_valid_order(events))
}

/// Returns the value that an operation observed.
fn observed_value(operation: &Operation) -> Option<&str> {
    match operation {
        Operation::Read(value)
        | Operation::WriteIf { expected: value, succeeded: Some(true), .. } => value.as_deref(),
        _ => None,
    }
}

/// Searches for a valid sequential order of all these events.
fn has_valid_order(events: &[&Event]) -> bool {
    if events.is_empty() {
        return true;
    }
    let mut points = Vec::with_capacity(events.len() * 2);
    for (index, event) in events.iter().enumerate() {
        points.push((Some(event.begun), index, Action::Call(event.operation.clone())));
        points.push((event.ended, index, Action::Response(event.operation.clone())));
    }
    // Responses that never arrived sort last. On equal timestamps, calls sort before responses, so
    // that the operations count as concurrent.
    points.sort_by_key(|(time, _, action)| {
        (time.is_none(), *time, matches!(action, Action::Response(_)))
    });
    let actions = points.into_iter().map(|(_, index, action)| (index, action));
    WGLChecker::<Key>::is_linearizable(History::from_actions(actions.collect()))
}

/// Returns the keys whose histories are not linearizable.
pub fn non_linearizable_keys(events: &[Event]) -> Vec<&str> {
    let keys = by_key(events);
    keys.into_iter().filter(|(_, events)| !is_linearizable(events)).map(|(key, _)| key).collect()
}

/// Falsifies one read, to test the checker. The read is changed to return an old value, although an
/// earlier read had already returned a newer one. Every value is written only once, so the result
/// cannot be linearizable. Returns the key, or `None` if no read is suitable.
pub fn plant_stale_read(events: &mut [Event]) -> Option<String> {
    for target in 0..events.len() {
        let Some(value) = value_read(&events[target]) else { continue };
        // Find an earlier read of the same value, and before that one a read of an older value.
        let stale = reads_before(events, &events[target])
            .filter(|(_, same)| *same == value)
            .find_map(|(earlier, _)| reads_before(events, earlier).find(|(_, old)| *old != value))
            .map(|(_, old)| old.to_owned());
        if stale.is_some() {
            events[target].operation = Operation::Read(stale);
            return Some(events[target].key.clone());
        }
    }
    None
}

/// Returns the reads of the same key that completed before `later` began, with their values.
fn reads_before<'a>(
    events: &'a [Event],
    later: &'a Event,
) -> impl Iterator<Item = (&'a Event, &'a str)> {
    events
        .iter()
        .filter(|event| event.key == later.key && event.ended.is_some_and(|end| end < later.begun))
        .filter_map(|event| Some((event, value_read(event)?)))
}

/// Returns the value of a completed read that found its key.
fn value_read(event: &Event) -> Option<&str> {
    match (&event.operation, event.ended) {
        (Operation::Read(value), Some(_)) => value.as_deref(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// The end time of an operation that got no response.
    const NEVER: u64 = 0;

    /// Builds an event on the key "k" from its start and end times in milliseconds.
    fn event(from: u64, to: u64, operation: Operation) -> Event {
        static ORIGIN: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
        let at = |ms| *ORIGIN.get_or_init(Instant::now) + Duration::from_millis(ms);
        let ended = (to != NEVER).then(|| at(to));
        Event { key: "k".to_owned(), operation, begun: at(from), ended }
    }

    /// Builds a read. Here and in `write_if`, an empty string stands for an absent key.
    fn read(value: &str) -> Operation {
        Operation::Read((!value.is_empty()).then(|| value.to_owned()))
    }

    fn write(value: &str) -> Operation {
        Operation::Write(value.to_owned())
    }

    fn write_if(expected: &str, value: &str, succeeded: Option<bool>) -> Operation {
        let expected = (!expected.is_empty()).then(|| expected.to_owned());
        Operation::WriteIf { expected, value: value.to_owned(), succeeded }
    }

    #[track_caller]
    fn assert_accepted(events: &[Event]) {
        assert_eq!(non_linearizable_keys(events), Vec::<&str>::new());
    }

    #[track_caller]
    fn assert_rejected(events: &[Event]) {
        assert_eq!(non_linearizable_keys(events), ["k"]);
    }

    #[test]
    fn sequential_operations_keep_their_order() {
        assert_accepted(&[
            event(1, 2, read("")),
            event(3, 4, write("a")),
            event(5, 6, read("a")),
            event(7, 8, Operation::Delete { succeeded: Some(true) }),
            event(9, 10, Operation::Delete { succeeded: Some(false) }),
        ]);
        assert_rejected(&[event(1, 2, write("a")), event(3, 4, read(""))]);
        assert_rejected(&[
            event(1, 2, write("a")),
            event(3, 4, write("b")),
            event(5, 6, read("a")),
        ]);
        assert_rejected(&[event(1, 2, Operation::Delete { succeeded: Some(true) })]);
    }

    #[test]
    fn overlapping_operations_may_have_either_order_but_only_one() {
        let writes = [event(1, 9, write("a")), event(1, 9, write("b"))];
        let with_reads = |seen: [&str; 2]| {
            let reads = [event(10, 11, read(seen[0])), event(12, 13, read(seen[1]))];
            [writes.clone().to_vec(), reads.to_vec()].concat()
        };
        assert_accepted(&with_reads(["a", "a"]));
        assert_accepted(&with_reads(["b", "b"]));
        assert_rejected(&with_reads(["a", "b"]));
        // Once a read has observed a write, later reads must too, even if the write is still
        // pending.
        assert_rejected(&[event(1, 9, write("a")), event(2, 3, read("a")), event(4, 5, read(""))]);
    }

    #[test]
    fn the_result_of_a_condition_must_match_the_value() {
        let put = event(1, 2, write("a"));
        assert_accepted(&[
            put.clone(),
            event(3, 4, write_if("a", "b", Some(true))),
            event(5, 6, read("b")),
        ]);
        assert_accepted(&[
            put.clone(),
            event(3, 4, write_if("", "b", Some(false))),
            event(5, 6, read("a")),
        ]);
        assert_rejected(&[put.clone(), event(3, 4, write_if("", "b", Some(true)))]);
        assert_rejected(&[put.clone(), event(3, 4, write_if("a", "b", Some(false)))]);
        // Only one of two writes that expect the same value may succeed.
        let both = |succeeded| {
            let second = event(3, 9, write_if("a", "c", Some(succeeded)));
            [put.clone(), event(3, 9, write_if("a", "b", Some(true))), second]
        };
        assert_accepted(&both(false));
        assert_rejected(&both(true));
    }

    #[test]
    fn a_write_of_unknown_outcome_applies_late_or_never_and_at_most_once() {
        let put = event(1, 2, write("a"));
        let unknown = event(3, NEVER, write("b"));
        let with_reads = |seen: [&str; 3]| {
            let reads = [5, 7, 9].into_iter().zip(seen);
            let reads = reads.map(|(at, seen)| event(at, at + 1, read(seen)));
            [put.clone(), unknown.clone()].into_iter().chain(reads).collect::<Vec<_>>()
        };
        assert_accepted(&with_reads(["a", "a", "a"]));
        assert_accepted(&with_reads(["a", "b", "b"]));
        assert_rejected(&with_reads(["a", "b", "a"]));
        assert_rejected(&[event(1, 2, read("b")), unknown.clone()]);
        // No read observed the write, but the condition can only have failed because of it.
        let unseen = event(5, 6, write_if("a", "c", Some(false)));
        assert_accepted(&[put.clone(), unknown.clone(), unseen.clone()]);
        assert_rejected(&[put.clone(), unseen]);
        let conditional = event(3, NEVER, write_if("x", "c", None));
        assert_accepted(&[put.clone(), conditional.clone(), event(5, 6, read("a"))]);
        assert_rejected(&[put, conditional, event(5, 6, read("c"))]);
    }

    #[test]
    fn a_planted_stale_read_is_detected() {
        let mut events = vec![
            event(1, 2, write("a")),
            event(3, 4, read("a")),
            event(5, 6, write("b")),
            event(7, 8, read("b")),
            event(9, 10, read("b")),
        ];
        assert_accepted(&events);
        assert_eq!(plant_stale_read(&mut events).as_deref(), Some("k"));
        assert_eq!(events[4].operation, read("a"));
        assert_rejected(&events);
        let mut too_few = events[..3].to_vec();
        assert_eq!(plant_stale_read(&mut too_few), None);
    }
}
