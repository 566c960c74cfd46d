//! Checks that the operations on a few shared keys (registers) are linearizable: there must be an
//! order in which each operation takes effect at one moment between its request and its response.
//!
//! Each register is checked separately, because a history is linearizable if the history of each
//! object is (Herlihy and Wing, "Linearizability: A Correctness Condition for Concurrent Objects"
//! (1990), §2). The search follows Wing and Gong, "Testing and Verifying Concurrent Objects"
//! (1993). It uses the memoization of Lowe, "Testing for linearizability" (2017): each combination
//! of linearized operations and register value is tried only once.
//!
//! An operation with an unknown outcome may take effect at any time after its request, even after
//! all other operations. Such operations make the search expensive, which is why it does not use a
//! library. The search tries completed operations first and unknown operations only when needed. If
//! several unknown operations are indistinguishable, it tries only one.

use super::violated;
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// What a register holds.
pub type Value = Option<u64>;

/// A search is abandoned after this many steps, and counted in `given_up`. A valid history takes
/// about one step per operation.
const STEPS_MAX: u64 = 2_000_000;

/// An operation on a register. `result` is `None` if there was no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// A read that returned this value.
    Read(Value),
    /// An unconditional write.
    Write(u64),
    /// Writes `value` if the register equals `holds`. The result is whether the condition held.
    WriteIf { holds: Value, value: u64, result: Option<bool> },
    /// Deletes the value. The result is whether a value existed.
    Delete { result: Option<bool> },
    /// Deletes the value if the register equals `holds`. The result is whether the condition held.
    DeleteIf { holds: Value, result: Option<bool> },
}

impl Operation {
    /// Returns the register's value after this operation, or `None` if the recorded result is
    /// impossible in `state`.
    fn apply(self, state: Value) -> Option<Value> {
        match self {
            Operation::Read(value) => (value == state).then_some(state),
            Operation::Write(value) => Some(Some(value)),
            Operation::WriteIf { holds, value, result } => {
                let held = holds == state;
                let after = if held { Some(value) } else { state };
                result.is_none_or(|result| result == held).then_some(after)
            }
            Operation::DeleteIf { holds, result } => {
                let held = holds == state;
                let after = if held { None } else { state };
                result.is_none_or(|result| result == held).then_some(after)
            }
            Operation::Delete { result } => {
                result.is_none_or(|result| result == state.is_some()).then_some(None)
            }
        }
    }
}

/// One operation of one client.
#[derive(Debug, Clone, Copy)]
pub struct Event {
    pub operation: Operation,
    pub begun: u64,
    /// None if the outcome is unknown.
    pub ended: Option<u64>,
}

/// A handle to an operation in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OperationId {
    key: u64,
    index: usize,
}

/// The history of all registers.
#[derive(Default)]
pub struct Registers {
    keys: BTreeMap<u64, Vec<Event>>,
    /// The total number of operations checked.
    pub operations: u64,
    /// The number of checked operations with an unknown outcome.
    pub unknown: u64,
    /// Histories whose search took too long.
    pub given_up: u64,
}

impl Registers {
    /// Records the start of an operation.
    pub fn begin(&mut self, key: u64, operation: Operation, now: u64) -> OperationId {
        let events = self.keys.entry(key).or_default();
        events.push(Event { operation, begun: now, ended: None });
        OperationId { key, index: events.len() - 1 }
    }

    /// Records a response. `operation` now includes the result.
    pub fn end(&mut self, id: OperationId, operation: Operation, now: u64) {
        let event = &mut self.keys.get_mut(&id.key).expect("the operation has begun")[id.index];
        *event = Event { operation, ended: Some(now), ..*event };
    }

    /// Discards an operation that definitely had no effect.
    pub fn discard(&mut self, id: OperationId) {
        let event = &mut self.keys.get_mut(&id.key).expect("the operation has begun")[id.index];
        // `check_histories` ignores a read without a response.
        *event = Event { operation: Operation::Read(None), ended: None, ..*event };
    }

    /// Checks that the history of every register is linearizable.
    pub fn check_histories(&mut self) {
        for (key, events) in &self.keys {
            // A read without a response does not constrain the order.
            let is_relevant = |event: &&Event| {
                event.ended.is_some() || !matches!(event.operation, Operation::Read(_))
            };
            let events: Vec<Event> = events.iter().filter(is_relevant).copied().collect();
            self.operations += events.len() as u64;
            self.unknown += events.iter().filter(|event| event.ended.is_none()).count() as u64;
            match search(&events) {
                Some(true) => {}
                Some(false) => {
                    let message = format!("the history of register {key} is not linearizable:");
                    let lines = events.iter().map(|event| format!("\n  {event:?}"));
                    violated("linearizable", &(message + &lines.collect::<String>()));
                }
                None => self.given_up += 1,
            }
        }
    }
}

/// Returns whether the events are linearizable, or `None` if the search was abandoned.
pub fn search(events: &[Event]) -> Option<bool> {
    let mut search = Search::new(events);
    let is_linearizable = search.can_linearize(None);
    (is_linearizable || search.steps <= STEPS_MAX).then_some(is_linearizable)
}

/// The state of a depth-first search for a valid order.
struct Search {
    events: Vec<Event>,
    /// A bit set of the events that are already placed in the order.
    linearized: Vec<u64>,
    /// The number of events with a response that are not yet placed.
    completed_left: usize,
    /// The combinations of `linearized` and register value that were already tried.
    visited: HashSet<(Vec<u64>, Value)>,
    steps: u64,
}

/// A placeholder for every value that no read or condition refers to. Such values are
/// interchangeable.
const UNOBSERVED: u64 = u64::MAX;

impl Search {
    fn new(events: &[Event]) -> Search {
        let mut observed: BTreeSet<u64> = BTreeSet::new();
        for event in events {
            match event.operation {
                Operation::Read(value) => observed.extend(value),
                Operation::WriteIf { holds, .. } | Operation::DeleteIf { holds, .. } => {
                    observed.extend(holds);
                }
                Operation::Write(_) | Operation::Delete { .. } => {}
            }
        }
        let canonical = |value: u64| if observed.contains(&value) { value } else { UNOBSERVED };
        let mut events = events.to_vec();
        events.sort_by_key(|event| event.begun);
        for event in &mut events {
            match &mut event.operation {
                Operation::Write(value) | Operation::WriteIf { value, .. } => {
                    *value = canonical(*value);
                }
                Operation::Read(_) | Operation::Delete { .. } | Operation::DeleteIf { .. } => {}
            }
        }
        Search {
            linearized: vec![0; events.len().div_ceil(64)],
            completed_left: events.iter().filter(|event| event.ended.is_some()).count(),
            events,
            visited: HashSet::new(),
            steps: 0,
        }
    }

    fn is_linearized(&self, index: usize) -> bool {
        self.linearized[index / 64] & (1 << (index % 64)) != 0
    }

    /// Returns the operations that may be linearized next: those that began before the earliest
    /// response among the remaining operations. Completed operations come first.
    fn candidates(&self) -> Vec<usize> {
        let mut earliest_response = u64::MAX;
        let mut candidates = Vec::new();
        let mut unknown: Vec<usize> = Vec::new();
        for (index, event) in self.events.iter().enumerate() {
            if event.begun > earliest_response {
                break;
            }
            match event.ended {
                _ if self.is_linearized(index) => {}
                Some(ended) => {
                    earliest_response = earliest_response.min(ended);
                    candidates.push(index);
                }
                None => unknown.push(index),
            }
        }
        candidates.retain(|index| self.events[*index].begun <= earliest_response);
        candidates.sort_by_key(|index| self.events[*index].ended);
        // Then add the operations with an unknown outcome, but only one of each that are equal.
        let mut distinct: Vec<Operation> = Vec::new();
        for index in unknown {
            let operation = self.events[index].operation;
            if self.events[index].begun <= earliest_response && !distinct.contains(&operation) {
                distinct.push(operation);
                candidates.push(index);
            }
        }
        candidates
    }

    /// Returns whether the remaining operations can be linearized, starting from `state`.
    fn can_linearize(&mut self, state: Value) -> bool {
        if self.completed_left == 0 {
            return true;
        }
        self.steps += 1;
        if self.steps > STEPS_MAX || !self.visited.insert((self.linearized.clone(), state)) {
            return false;
        }
        for index in self.candidates() {
            let Event { operation, ended, .. } = self.events[index];
            let Some(after) = operation.apply(state) else { continue };
            let is_completed = ended.is_some();
            // An unknown operation that would change nothing here can be left for later, or out.
            if !is_completed && after == state {
                continue;
            }
            self.linearized[index / 64] |= 1 << (index % 64);
            self.completed_left -= usize::from(is_completed);
            if self.can_linearize(after) {
                return true;
            }
            self.linearized[index / 64] &= !(1 << (index % 64));
            self.completed_left += usize::from(is_completed);
        }
        false
    }
}

/// Tests that are registered in `catalog.rs`, because this binary has its own test harness.
pub mod tests {
    use super::*;
    use Operation::{Delete, DeleteIf, Read, Write, WriteIf};

    /// Creates an event. An `ended` of 0 means that the outcome is unknown.
    fn event(begun: u64, ended: u64, operation: Operation) -> Event {
        Event { operation, begun, ended: (ended > 0).then_some(ended) }
    }

    #[track_caller]
    fn assert_valid(events: &[Event]) {
        assert_eq!(search(events), Some(true), "{events:?}");
    }

    #[track_caller]
    fn assert_invalid(events: &[Event]) {
        assert_eq!(search(events), Some(false), "{events:?}");
    }

    pub fn a_stale_read_has_no_order() {
        let writes = [event(1, 2, Write(1)), event(3, 4, Write(2))];
        assert_valid(&[writes[0], writes[1], event(5, 6, Read(Some(2)))]);
        assert_invalid(&[writes[0], writes[1], event(5, 6, Read(Some(1)))]);
        assert_valid(&[writes[0], event(3, 9, Write(2)), event(5, 6, Read(Some(1)))]);
        assert_invalid(&[event(1, 2, Read(Some(7)))]);
    }

    pub fn overlapping_operations_may_have_either_order_but_only_one() {
        let both = [event(1, 9, Write(1)), event(1, 9, Write(2))];
        let reads = |a, b| [event(10, 11, Read(Some(a))), event(12, 13, Read(Some(b)))];
        assert_valid(&[both.to_vec(), reads(1, 1).to_vec()].concat());
        assert_valid(&[both.to_vec(), reads(2, 2).to_vec()].concat());
        assert_invalid(&[both.to_vec(), reads(1, 2).to_vec()].concat());
    }

    pub fn a_write_of_unknown_outcome_applies_late_or_never_and_at_most_once() {
        let writes = [event(1, 2, Write(1)), event(3, 0, Write(2))];
        let reads = |values: [u64; 3]| {
            let reads = [5, 7, 9].into_iter().zip(values);
            let reads = reads.map(|(time, value)| event(time, time + 1, Read(Some(value))));
            writes.into_iter().chain(reads).collect::<Vec<_>>()
        };
        assert_valid(&reads([1, 1, 1]));
        assert_valid(&reads([1, 1, 2]));
        assert_valid(&reads([2, 2, 2]));
        assert_invalid(&reads([1, 2, 1]));
    }

    pub fn results_of_conditions_and_deletes_must_match_the_value() {
        let put = event(1, 2, Write(1));
        let put_if = |holds, result| WriteIf { holds, value: 2, result: Some(result) };
        assert_valid(&[put, event(3, 4, put_if(Some(1), true)), event(5, 6, Read(Some(2)))]);
        assert_invalid(&[put, event(3, 4, put_if(None, true))]);
        assert_invalid(&[put, event(3, 4, put_if(Some(1), false))]);
        assert_valid(&[put, event(3, 4, Delete { result: Some(true) }), event(5, 6, Read(None))]);
        assert_invalid(&[put, event(3, 4, Delete { result: Some(false) })]);
        let delete_if = |holds, result| DeleteIf { holds, result: Some(result) };
        assert_valid(&[put, event(3, 4, delete_if(Some(1), true)), event(5, 6, Read(None))]);
        assert_invalid(&[put, event(3, 4, delete_if(Some(1), false))]);
        assert_invalid(&[put, event(3, 4, delete_if(Some(2), true))]);
        // A delete with an unknown outcome can explain why the register is empty.
        assert_valid(&[put, event(3, 0, Delete { result: None }), event(5, 6, put_if(None, true))]);
    }

    pub fn many_unknown_writes_do_not_make_the_search_long() {
        let mut events: Vec<Event> = (0..40).map(|n| event(1 + n, 0, Write(100 + n))).collect();
        events.push(event(50, 51, Write(1)));
        events.push(event(52, 53, Read(Some(2))));
        assert_invalid(&events);
        events.pop();
        events.push(event(52, 53, Read(Some(120))));
        events.push(event(54, 55, Read(Some(1))));
        assert_invalid(&events);
    }
}
