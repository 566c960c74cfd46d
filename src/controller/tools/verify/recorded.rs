//! Parses and filters the output of `paxos logs --protocol -o json`, which prints a node's recorder
//! (its buffer of recent protocol events).
//!
//! Events are ordered by their per-node sequence numbers, never by timestamps.

use paxos_ssh_interface::command::show::event::{Moment, ProtocolEvent};

/// The number of characters of an invalid line that an error message quotes.
const LINE_SHOWN: usize = 160;

/// A node's events in order, or the error from fetching them.
pub type Recording = Result<Vec<ProtocolEvent>, String>;

/// Parses one JSON event per line. The error quotes the first invalid line.
pub fn read(text: &str) -> Recording {
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let parse = |line: &str| {
        serde_json::from_str(line).map_err(|error| {
            let start: String = line.chars().take(LINE_SHOWN).collect();
            format!("its response is not a list of events ({error}): {start}")
        })
    };
    lines.map(parse).collect()
}

/// A saved position in a node's event sequence. `None` if there were no events yet.
pub type Mark = Option<Marked>;

/// Identifies an event. Sequence numbers start again from 0 when a node restarts, so the timestamp
/// is needed to tell two events with the same number apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marked {
    seq: u64,
    at: Moment,
}

/// Returns the position of the last event in `events`.
pub fn mark(events: &[ProtocolEvent]) -> Result<Mark, String> {
    let marked = |event: &ProtocolEvent| {
        event.seq.map(|seq| Marked { seq, at: event.at }).ok_or_else(unnumbered)
    };
    events.last().map(marked).transpose()
}

fn unnumbered() -> String {
    "its recorder does not number its events; deploy a newer version there".to_owned()
}

/// Returns the events after `mark`. If the node has restarted since the mark was saved, returns all
/// events. Fails if the recorder has already discarded an event that should be returned.
pub fn after(events: &[ProtocolEvent], mark: Mark) -> Recording {
    let numbers: Vec<u64> =
        events.iter().map(|event| event.seq.ok_or_else(unnumbered)).collect::<Result<_, _>>()?;
    let (Some(first), Some(last)) = (numbers.first(), numbers.last()) else {
        return Ok(Vec::new());
    };
    let lost = |from: u64| {
        let gone = first.saturating_sub(from);
        format!(
            "its recorder has already dropped {gone} events of this check; the node is too busy"
        )
    };
    let Some(mark) = mark else {
        return if *first == 0 { Ok(events.to_vec()) } else { Err(lost(0)) };
    };
    let same = events.iter().find(|event| event.seq == Some(mark.seq));
    // The node has restarted if its sequence numbers are lower than the mark, or if the event with
    // the mark's number has a different timestamp.
    if *last < mark.seq || same.is_some_and(|event| event.at != mark.at) {
        return if *first == 0 { Ok(events.to_vec()) } else { Err(lost(0)) };
    }
    if *first > mark.seq + 1 {
        return Err(lost(mark.seq + 1));
    }
    Ok(events.iter().filter(|event| event.seq > Some(mark.seq)).cloned().collect())
}

/// Returns whether `events` reaches back far enough to include everything after `mark`. Its first
/// event must either be no later than `mark`, or be the first event since the node started.
pub fn reaches(events: &[ProtocolEvent], mark: Mark) -> bool {
    let first = events.first().and_then(|event| event.seq);
    first.is_none_or(|first| first == 0 || mark.is_some_and(|mark| first <= mark.seq))
}

/// Returns the lowest slot in `first..=last` that is not within the slot range of any event.
pub fn uncovered<'a>(
    events: impl Iterator<Item = &'a ProtocolEvent>,
    first: u64,
    last: u64,
) -> Option<u64> {
    let mut runs: Vec<(u64, u64)> =
        events.filter_map(|event| Some((event.first?, event.last?))).collect();
    runs.sort_unstable();
    let mut next = first;
    for (from, to) in runs {
        if from <= next && next <= to {
            next = to.saturating_add(1);
        }
    }
    (next <= last).then_some(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_interface::command::show::event::{Direction, What};

    fn learned(at: u64, first: u64, last: u64) -> ProtocolEvent {
        ProtocolEvent {
            at: Moment(100 - at),
            node: "l1".to_owned(),
            seq: Some(at - 1),
            event: Direction::Local,
            what: What::Learned,
            peers: Vec::new(),
            ballot: None,
            counter: None,
            proposer: None,
            first: Some(first),
            last: Some(last),
            votes: None,
            promised: None,
            detail: None,
        }
    }

    #[test]
    fn events_are_parsed_from_json_lines() {
        let events = [learned(1, 8, 10), learned(2, 11, 11)];
        let text: String =
            events.iter().map(|event| serde_json::to_string(event).unwrap() + "\n\n").collect();
        assert_eq!(read(&text).unwrap(), events);
        let error = read("{\"ok\":false}").unwrap_err();
        assert!(error.contains("{\"ok\":false}"), "{error}");
    }

    #[test]
    fn only_events_after_a_mark_are_returned() {
        let events = [learned(1, 1, 1), learned(2, 2, 2), learned(3, 3, 3)];
        let after = |events, marked| after(events, mark(marked).unwrap());
        assert_eq!(after(&events, &events[..2]).unwrap(), events[2..], "clocks may run backwards");
        assert_eq!(after(&events[1..], &events[..2]).unwrap(), events[2..]);
        assert_eq!(after(&events, &[]).unwrap(), events);
        assert!(after(&events[2..], &events[..1]).unwrap_err().contains("1 events"));
        assert!(reaches(&events[1..], mark(&events[..2]).unwrap()));
        assert!(!reaches(&events[2..], mark(&events[..2]).unwrap()));
        let unnumbered = ProtocolEvent { seq: None, ..learned(1, 1, 1) };
        assert!(mark(&[unnumbered]).is_err());
    }

    #[test]
    fn after_a_restart_all_events_are_new() {
        let before = [learned(1, 1, 1), learned(2, 2, 2)];
        let again = |at| ProtocolEvent { at: Moment(200 + at), ..learned(at, 1, 1) };
        let restarted = [again(1), again(2), again(3)];
        let mark = mark(&before).unwrap();
        assert_eq!(after(&restarted, mark).unwrap(), restarted);
        assert_eq!(after(&restarted[..1], mark).unwrap(), restarted[..1]);
    }

    #[test]
    fn slots_are_covered_by_batches_in_any_order() {
        let runs = [learned(1, 7, 9), learned(2, 1, 5), learned(3, 4, 6)];
        assert_eq!(uncovered(runs.iter(), 2, 9), None);
        assert_eq!(uncovered(runs.iter(), 2, 11), Some(10));
        assert_eq!(uncovered(runs[..2].iter(), 2, 9), Some(6));
        assert_eq!(uncovered([].iter(), 3, 3), Some(3));
    }
}
