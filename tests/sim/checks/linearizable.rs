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

/// An operation on a register. `told` is the result in the response, or `None` without a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// A read that returned this value.
    Read(Value),
    /// An unconditional write.
    Write(u64),
    /// Writes `value` if the register equals `holds`. The result is whether the condition held.
    WriteIf { holds: Value, value: u64, told: Option<bool> },
    /// Deletes the value. The result is whether a value existed.
    Delete { told: Option<bool> },
    /// Deletes the value if the register equals `holds`. The result is whether the condition held.
    DeleteIf { holds: Value, told: Option<bool> },
}

impl Operation {
    /// Returns the register's value after this operation, or `None` if the recorded result is
    /// impossible in `state`.
    fn step(self, state: Value) -> Option<Value> {
        match self {
            Operation::Read(seen) => (seen == state).then_some(state),
            Operation::Write(value) => Some(Some(value)),
            Operation::WriteIf { holds, value, told } => {
                let held = holds == state;
                told.is_none_or(|told| told == held).then_some(if held {
                    Some(value)
                } else {
                    state
                })
            }
            Operation::DeleteIf { holds, told } => {
                let held = holds == state;
                told.is_none_or(|told| told == held).then_some(if held { None } else { state })
            }
            Operation::Delete { told } => {
                told.is_none_or(|told| told == state.is_some()).then_some(None)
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
pub struct Open {
    key: u64,
    at: usize,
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
    pub fn begin(&mut self, key: u64, operation: Operation, now: u64) -> Open {
        let events = self.keys.entry(key).or_default();
        events.push(Event { operation, begun: now, ended: None });
        Open { key, at: events.len() - 1 }
    }

    /// Records a response. `operation` now includes the result.
    pub fn end(&mut self, open: Open, operation: Operation, now: u64) {
        let event = &mut self.keys.get_mut(&open.key).expect("it was begun")[open.at];
        *event = Event { operation, ended: Some(now), ..*event };
    }

    /// Discards an operation that definitely had no effect.
    pub fn forget(&mut self, open: Open) {
        let event = &mut self.keys.get_mut(&open.key).expect("it was begun")[open.at];
        *event = Event { operation: Operation::Read(None), ended: None, ..*event };
    }

    /// Checks that the history of every register is linearizable.
    pub fn complete(&mut self) {
        for (key, events) in &self.keys {
            // A read without a response does not constrain the order.
            let known = |event: &&Event| {
                event.ended.is_some() || !matches!(event.operation, Operation::Read(_))
            };
            let events: Vec<Event> = events.iter().filter(known).copied().collect();
            self.operations += events.len() as u64;
            self.unknown += events.iter().filter(|event| event.ended.is_none()).count() as u64;
            match search(&events) {
                Some(true) => {}
                Some(false) => {
                    let what = format!("nothing explains the history of register {key}:");
                    let lines = events.iter().map(|event| format!("\n  {event:?}"));
                    violated("linearizable", &(what + &lines.collect::<String>()));
                }
                None => self.given_up += 1,
            }
        }
    }
}

/// Returns whether the events are linearizable, or `None` if the search was abandoned.
pub fn search(events: &[Event]) -> Option<bool> {
    let mut search = Search::new(events);
    let found = search.go_on(None);
    (found || search.steps <= STEPS_MAX).then_some(found)
}

struct Search {
    events: Vec<Event>,
    done: Vec<u64>,
    left: usize,
    seen: HashSet<(Vec<u64>, Value)>,
    steps: u64,
}

/// Replaces every value that no read or condition refers to, because such values are
/// interchangeable.
const UNSEEN: u64 = u64::MAX;

impl Search {
    fn new(events: &[Event]) -> Search {
        let mut looked_for: BTreeSet<u64> = BTreeSet::new();
        for event in events {
            match event.operation {
                Operation::Read(value) => looked_for.extend(value),
                Operation::WriteIf { holds, .. } | Operation::DeleteIf { holds, .. } => {
                    looked_for.extend(holds);
                }
                Operation::Write(_) | Operation::Delete { .. } => {}
            }
        }
        let rename = |value: u64| if looked_for.contains(&value) { value } else { UNSEEN };
        let mut events = events.to_vec();
        events.sort_by_key(|event| event.begun);
        for event in &mut events {
            match &mut event.operation {
                Operation::Write(value) | Operation::WriteIf { value, .. } => {
                    *value = rename(*value);
                }
                Operation::Read(_) | Operation::Delete { .. } | Operation::DeleteIf { .. } => {}
            }
        }
        Search {
            done: vec![0; events.len().div_ceil(64)],
            left: events.iter().filter(|event| event.ended.is_some()).count(),
            events,
            seen: HashSet::new(),
            steps: 0,
        }
    }

    fn is_done(&self, at: usize) -> bool {
        self.done[at / 64] & (1 << (at % 64)) != 0
    }

    /// Returns the operations that may be linearized next: those that began before the earliest
    /// response among the remaining operations. Completed operations come first.
    fn candidates(&self) -> Vec<usize> {
        let mut limit = u64::MAX;
        let mut known = Vec::new();
        let mut unknown: Vec<usize> = Vec::new();
        for (at, event) in self.events.iter().enumerate() {
            if event.begun > limit {
                break;
            }
            match event.ended {
                _ if self.is_done(at) => {}
                Some(ended) => {
                    limit = limit.min(ended);
                    known.push(at);
                }
                None => unknown.push(at),
            }
        }
        known.retain(|at| self.events[*at].begun <= limit);
        known.sort_by_key(|at| self.events[*at].ended);
        let mut distinct: Vec<Operation> = Vec::new();
        for at in unknown {
            let operation = self.events[at].operation;
            if self.events[at].begun <= limit && !distinct.contains(&operation) {
                distinct.push(operation);
                known.push(at);
            }
        }
        known
    }

    /// Returns whether the remaining operations can be linearized, starting from `state`.
    fn go_on(&mut self, state: Value) -> bool {
        if self.left == 0 {
            return true;
        }
        self.steps += 1;
        if self.steps > STEPS_MAX || !self.seen.insert((self.done.clone(), state)) {
            return false;
        }
        for at in self.candidates() {
            let Event { operation, ended, .. } = self.events[at];
            let Some(after) = operation.step(state) else { continue };
            let known = ended.is_some();
            if !known && after == state {
                continue;
            }
            self.done[at / 64] |= 1 << (at % 64);
            self.left -= usize::from(known);
            if self.go_on(after) {
                return true;
            }
            self.done[at / 64] &= !(1 << (at % 64));
            self.left += usize::from(known);
        }
        false
    }
}

/// Tests that are registered in `catalog.rs`, because this binary has its own test harness.
pub mod tests {
    use super::*;
    use Operation::{Delete, DeleteIf, Read, Write, WriteIf};

    fn event(begun: u64, ended: u64, operation: Operation) -> Event {
        Event { operation, begun, ended: (ended > 0).then_some(ended) }
    }

    #[track_caller]
    fn judge(expected: bool, events: &[Event]) {
        assert_eq!(search(events), Some(expected), "{events:?}");
    }

    pub fn a_stale_read_has_no_order() {
        let writes = [event(1, 2, Write(1)), event(3, 4, Write(2))];
        judge(true, &[writes[0], writes[1], event(5, 6, Read(Some(2)))]);
        judge(false, &[writes[0], writes[1], event(5, 6, Read(Some(1)))]);
        judge(true, &[writes[0], event(3, 9, Write(2)), event(5, 6, Read(Some(1)))]);
        judge(false, &[event(1, 2, Read(Some(7)))]);
    }

    pub fn overlapping_operations_may_have_either_order_but_only_one() {
        let both = [event(1, 9, Write(1)), event(1, 9, Write(2))];
        let reads = |a, b| [event(10, 11, Read(Some(a))), event(12, 13, Read(Some(b)))];
        judge(true, &[both.to_vec(), reads(1, 1).to_vec()].concat());
        judge(true, &[both.to_vec(), reads(2, 2).to_vec()].concat());
        judge(false, &[both.to_vec(), reads(1, 2).to_vec()].concat());
    }

    pub fn a_write_of_unknown_outcome_applies_late_or_never_and_at_most_once() {
        let known = [event(1, 2, Write(1)), event(3, 0, Write(2))];
        let reads = |seen: [u64; 3]| {
            let reads = [5, 7, 9].into_iter().zip(seen);
            let reads = reads.map(|(at, seen)| event(at, at + 1, Read(Some(seen))));
            known.into_iter().chain(reads).collect::<Vec<_>>()
        };
        judge(true, &reads([1, 1, 1]));
        judge(true, &reads([1, 1, 2]));
        judge(true, &reads([2, 2, 2]));
        judge(false, &reads([1, 2, 1]));
    }

    pub fn results_of_conditions_and_deletes_must_match_the_value() {
        let put = event(1, 2, Write(1));
        let put_if = |holds, told| WriteIf { holds, value: 2, told: Some(told) };
        judge(true, &[put, event(3, 4, put_if(Some(1), true)), event(5, 6, Read(Some(2)))]);
        judge(false, &[put, event(3, 4, put_if(None, true))]);
        judge(false, &[put, event(3, 4, put_if(Some(1), false))]);
        judge(true, &[put, event(3, 4, Delete { told: Some(true) }), event(5, 6, Read(None))]);
        judge(false, &[put, event(3, 4, Delete { told: Some(false) })]);
        let delete_if = |holds, told| DeleteIf { holds, told: Some(told) };
        judge(true, &[put, event(3, 4, delete_if(Some(1), true)), event(5, 6, Read(None))]);
        judge(false, &[put, event(3, 4, delete_if(Some(1), false))]);
        judge(false, &[put, event(3, 4, delete_if(Some(2), true))]);
        // A delete with an unknown outcome can explain why the register is empty.
        judge(true, &[put, event(3, 0, Delete { told: None }), event(5, 6, put_if(None, true))]);
    }

    pub fn many_unknown_writes_do_not_make_the_search_long() {
        let mut events: Vec<Event> = (0..40).map(|n| event(1 + n, 0, Write(100 + n))).collect();
        events.push(event(50, 51, Write(1)));
        events.push(event(52, 53, Read(Some(2))));
        judge(false, &events);
        events.pop();
        events.push(event(52, 53, Read(Some(120))));
        events.push(event(54, 55, Read(Some(1))));
        judge(false, &events);
    }
}
