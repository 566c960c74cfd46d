//! Fuzzes log recovery. The input describes one of two kinds of scenario.
//!
//! In the first kind, the real writer produces a valid log. Then the last write is torn, bits are
//! flipped, or files are truncated, deleted or swapped. Recovery must either fail without changing
//! any file, or return a prefix of the records that ends at a write boundary. After a torn write,
//! only that write may be missing. After flipped bits, only the last write may be missing, and only
//! if it was hit. Recovery must never return a record that was not written. Some scenarios truncate
//! the log, after which old segments may be missing or damaged if the remaining log and its
//! snapshots cover them.
//!
//! In the second kind, segments are built directly, with valid checksums over contradictory or
//! invalid records and inconsistent lengths. If the files are well formed, recovery must give
//! exactly the same result as replaying the records in the consensus core.

use super::input::Input;
use super::memory_files::MemoryFiles;
use super::raw_log::{BLOCK_HEADER_BYTES, Lies, RawSegment, SETTINGS};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::configuration::*;
use paxos_ssh_core::paxos::message::{Entry, Payload, Vote};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_server::disk::log::writer::{Step, Writer};
use paxos_ssh_server::disk::log::{DiskLog, open_stepped};
use paxos_ssh_server::disk::{Log, LogError, LogOwner, watched};
use paxos_ssh_server::formats::log::record::{decode_record, encode_record};
use paxos_ssh_server::telemetry::metrics::LogMetrics;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

/// The most steps in a scenario. Longer scenarios add nothing new.
const TURNS_MAX: usize = 48;
const DAMAGES_MAX: usize = 6;
const SEGMENTS_MAX: u64 = 3;
const BLOCKS_MAX: usize = 4;
const RECORDS_MAX: usize = 6;

/// The unit that disks write atomically.
const SECTOR_BYTES: usize = 512;

/// How many times input bytes may be repeated to form a value, which must fit in a segment.
const REPEATED_MAX: usize = 12;

type OpenEndpoint = (DiskLog, Writer, Recovered<Bytes>);

/// Input: one byte for the kind of scenario, followed by the scenario.
///
/// # Panics
/// If a checked property is violated.
pub fn check(data: &[u8]) {
    let mut input = Input::new(data);
    match input.byte() % 4 {
        kind @ (0 | 2) => damaged(&mut input, kind == 2),
        _ => made_by_hand(&mut input),
    }
}

fn owner() -> LogOwner {
    LogOwner { cluster_name: "fuzz".into(), node: NodeId(1) }
}

fn open(files: &MemoryFiles) -> Result<OpenEndpoint, LogError> {
    let beat = Watchdog::default().watch(watched());
    let (owner, metrics) = (owner(), LogMetrics::default());
    open_stepped(Path::new("log"), owner, SETTINGS, Arc::new(files.clone()), metrics, beat)
}

/// Runs the writer until it is idle. Returns the total record count after each write.
fn settle(writer: &mut Writer) -> Vec<u64> {
    let mut ends = Vec::new();
    loop {
        match writer.step().expect("files in memory do not fail") {
            Step::Idle => return ends,
            Step::Durable(position) => ends.push(position.0),
            Step::Written | Step::SegmentFull | Step::Rotated => {}
            Step::NoRoom => panic!("files in memory are never full"),
            Step::Blocked => panic!("files in memory can always be created"),
        }
    }
}

fn replayed(records: &[Record<Bytes>]) -> Recovered<Bytes> {
    let mut recovered = Recovered::default();
    for record in records {
        recovered.replay(record.clone()).expect("these records do not contradict each other");
    }
    recovered
}

fn genesis() -> Record<Bytes> {
    let proposer = ProposerId::new(1).ok();
    let roles = Roles { proposer, acceptor: Some(VoterGeneration(9)), learner: true };
    let member = Member { name: "n1".into(), address: "h:1".into(), roles };
    let configuration = Configuration::new(
        ConfigurationNumber(1),
        BTreeMap::from([(NodeId(1), member)]),
        QuorumSystem::majority(1).expect("one acceptor is a majority"),
    );
    let configuration = configuration.expect("one node of all roles makes a configuration");
    let genesis = Genesis { cluster: ClusterId(5), configuration, window: 100 };
    Record::Genesis { genesis, generation: Some(VoterGeneration(9)) }
}

fn entry(input: &mut Input<'_>) -> Arc<Entry<Bytes>> {
    let stamp = ClusterTime(u64::from(input.byte()));
    let payload = match input.byte() % 8 {
        0 => Payload::Noop,
        1 => Payload::TruncationPoint(Slot(u64::from(input.byte()))),
        times => {
            let value = input.short_bytes();
            let times = if times == 7 { REPEATED_MAX } else { 1 };
            Payload::Command(Bytes::from(value.repeat(times)))
        }
    };
    Arc::new(Entry { stamp, payload })
}

/// A simple model of what was written.
struct Story {
    records: Vec<Record<Bytes>>,
    state: Recovered<Bytes>,
    /// The total record count after each write.
    ends: Vec<u64>,
}

impl Story {
    /// Generates a record that is consistent with the earlier records.
    fn next_record(&self, input: &mut Input<'_>) -> Record<Bytes> {
        let state = &self.state;
        if state.genesis.is_none() {
            return genesis();
        }
        let above = |ballot: Ballot, step: u64| {
            let number = ProposalNumber::from_raw(ballot.number.value() + step);
            Ballot { number, incarnation: ballot.incarnation }
        };
        match input.byte() % 5 {
            0 => Record::Promised(above(state.promised, u64::from(input.byte()))),
            1 => {
                let ballot = above(state.promised, u64::from(input.byte() % 3));
                let slot = Slot((state.chosen.0 + u64::from(input.byte() % 5)).max(1));
                Record::Accepted(Vote { slot, ballot, entry: entry(input) })
            }
            2 => {
                let slot = Slot((state.chosen.0 + u64::from(input.byte() % 5)).max(1));
                Record::Learned { slot, entry: entry(input) }
            }
            3 => {
                let mut last = state.chosen;
                let known = |slot: Slot| {
                    state.votes.contains_key(&slot) || state.learned.contains_key(&slot)
                };
                while known(last.next()) {
                    last = last.next();
                }
                Record::Chosen(last)
            }
            _ => Record::TruncationPoint(Slot(u64::from(input.byte()).min(state.chosen.0 + 1))),
        }
    }

    fn push(&mut self, record: Record<Bytes>) {
        self.state.replay(record.clone()).expect("it follows from those before it");
        self.records.push(record);
    }

    /// Returns the values chosen within the first `count` records. For each slot, this is the
    /// learned value or else the last vote, as of the moment when the slot was chosen.
    fn chosen_values(&self, count: usize) -> Vec<Arc<Entry<Bytes>>> {
        let (mut votes, mut learned, mut chosen) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for record in &self.records[..count] {
            match record {
                Record::Accepted(vote) => _ = votes.insert(vote.slot.0, vote.entry.clone()),
                Record::Learned { slot, entry } => _ = learned.insert(slot.0, entry.clone()),
                Record::Chosen(up_to) => {
                    for slot in chosen.len() as u64 + 1..=up_to.0 {
                        let value = learned.get(&slot).or_else(|| votes.get(&slot));
                        chosen.push(value.expect("it has a value").clone());
                    }
                }
                Record::Genesis { .. }
                | Record::Promised(_)
                | Record::TruncationPoint(_)
                | Record::Installed(_)
                | Record::Voter(_)
                | Record::Fenced => {}
            }
        }
        chosen
    }

    fn last_write_first(&self) -> u64 {
        self.ends.iter().rev().nth(1).copied().unwrap_or(0)
    }
}

/// Writes a log with a few records per write, and occasionally reopens it.
fn write_story(input: &mut Input<'_>, files: &MemoryFiles, allows_sparse: bool) -> Story {
    let mut story = Story { records: Vec::new(), state: Recovered::default(), ends: Vec::new() };
    let (mut log, mut writer, _) = open(files).expect("a fresh directory opens");
    for _ in 0..TURNS_MAX {
        let turn = input.byte();
        if turn == 0 {
            break;
        }
        if turn.is_multiple_of(16) {
            drop(log);
            let opened = open(files).expect("what nobody damaged opens");
            assert_eq!(opened.2, story.state, "what was written did not come back");
            (log, writer, _) = opened;
            continue;
        }
        if allows_sparse {
            log.allow_sparse_segments();
        }
        let count = 1 + usize::from(turn) % RECORDS_MAX;
        for _ in 0..count {
            let record = story.next_record(input);
            story.push(record.clone());
            log.append(vec![record]);
        }
        story.ends.extend(settle(&mut writer));
    }
    story
}

/// The kinds of damage that were applied, which determine the allowed results.
#[derive(Default)]
struct Damage {
    /// The last write is incomplete.
    torn: bool,
    /// Bytes of the last write were changed.
    last_hit: bool,
    /// Bytes were changed somewhere in the log.
    flipped: bool,
    /// Files were truncated, deleted or swapped.
    moved: bool,
}

fn damaged(input: &mut Input<'_>, allows_sparse: bool) {
    let files = MemoryFiles::default();
    let story = write_story(input, &files, allows_sparse);
    let mut damage = Damage::default();
    if !story.ends.is_empty() {
        tear(input, &files, &mut damage);
    }
    for _ in 0..DAMAGES_MAX {
        if input.is_empty() {
            break;
        }
        hurt(input, &files, &mut damage);
    }
    let before = files.contents();
    match open(&files) {
        Ok(opened) => check_recovered(opened, &files, &story, &damage),
        Err(error) => {
            assert!(damage.flipped || damage.moved, "a log that was at most torn: {error}");
            assert!(files.contents() == before, "refused, and changed all the same: {error}");
        }
    }
}

fn tear(input: &mut Input<'_>, files: &MemoryFiles, damage: &mut Damage) {
    let Some(write) = files.last_write() else { return };
    let how = input.byte();
    match how % 4 {
        1 => {
            let kept = input.below(write.after.len() + 1);
            files.tear(&write, |at| at < write.offset + kept);
            damage.torn = kept < write.after.len();
        }
        2 => {
            let arrived = u16::from_be_bytes([input.byte(), input.byte()]);
            files.tear(&write, |at| arrived >> (at / SECTOR_BYTES % 16) & 1 == 1);
            damage.torn = true;
        }
        _ => {}
    }
}

fn hurt(input: &mut Input<'_>, files: &MemoryFiles, damage: &mut Damage) {
    let names: Vec<OsString> = files.names();
    let Some(name) = names.get(usize::from(input.byte()) % names.len().max(1)) else { return };
    let what = input.byte();
    let at = input.below(SETTINGS.segment_bytes as usize);
    match what % 8 {
        0..=3 => {
            let bits = input.byte();
            let write = files.last_write();
            files.change(name, |bytes| {
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= bits;
                }
            });
            // This compares offsets and ignores the file, which only makes the check more lenient.
            let range = write.map(|write| write.offset..write.offset + write.after.len());
            damage.last_hit |= range.is_some_and(|range| range.contains(&at));
            damage.flipped |= bits != 0;
        }
        4 => {
            files.change(name, |bytes| bytes.truncate(at));
            damage.moved = true;
        }
        5 => {
            files.remove(name);
            damage.moved = true;
        }
        6 => {
            let other = &names[at % names.len()];
            let contents = files.contents();
            files.put(name, contents[other].clone());
            files.put(other, contents[name].clone());
            damage.moved = true;
        }
        _ => {
            let length = input.below(SETTINGS.segment_bytes as usize);
            files.change(name, |bytes| {
                let end = (at + length).min(bytes.len());
                if let Some(range) = bytes.get_mut(at..end) {
                    range.fill(0);
                }
            });
            damage.moved = true;
        }
    }
}

fn check_recovered(opened: OpenEndpoint, files: &MemoryFiles, story: &Story, damage: &Damage) {
    let (mut log, mut writer, recovered) = opened;
    let count = recovered.end.0;
    let total = story.records.len() as u64;
    assert!(count <= total, "{count} records came back of {total}");
    assert!(count == 0 || story.ends.contains(&count), "it ends within a write, at {count}");
    let kept = &story.records[..count as usize];
    assert!(uncut(&recovered) == replayed(kept), "what came back was not written");
    if !damage.moved && count < total {
        assert!(damage.torn || damage.last_hit, "{count} of {total} came back, none was hit");
        assert_eq!(count, story.last_write_first(), "more is gone than the last write");
    }
    let values = story.chosen_values(count as usize);
    let first = recovered.truncation_point;
    check_reads(&mut log, first, &values);

    let mut kept = kept.to_vec();
    if kept.is_empty() {
        kept.push(genesis());
        log.append(vec![genesis()]);
    }
    let number = ProposalNumber::from_raw(u64::MAX);
    let promise = Record::Promised(Ballot { number, ..Ballot::ZERO });
    kept.push(promise.clone());
    log.append(vec![promise]);
    settle(&mut writer);
    check_reads(&mut log, first, &values);
    drop(log);
    let (_, _, recovered) = open(files).expect("what was written after a recovery opens");
    let recovered = uncut(&recovered);
    assert!(recovered == replayed(&kept), "what was written after a recovery did not come back");
}

/// Clears the fields that only a truncated log sets.
fn uncut(recovered: &Recovered<Bytes>) -> Recovered<Bytes> {
    Recovered { is_cut: false, missing: None, ..recovered.clone() }
}

/// Asserts that the chosen values are readable from the slot `first` onwards.
fn check_reads(log: &mut DiskLog, first: Slot, values: &[Arc<Entry<Bytes>>]) {
    let values = &values[first.0 as usize - 1..];
    assert!(log.read(first.previous(), first, 0).is_err(), "slot {first} is not the first");
    let mut slot = first;
    for value in values {
        let read = log.read(slot, slot, 0).expect("a chosen value is read");
        assert!(read.len() == 1 && read[0] == *value, "slot {slot} has another value");
        slot = slot.next();
    }
    assert!(log.read(slot, slot, 0).is_err(), "slot {slot} is not chosen");
    if !values.is_empty() {
        let read = log.read(first, slot, usize::MAX).expect("all are read at once");
        assert!(read == values, "read at once, values are others");
    }
}

/// Generates an arbitrary record, which may be inconsistent or undecodable.
fn any_record(input: &mut Input<'_>) -> Bytes {
    let kind = input.byte();
    if kind % 8 == 7 {
        return Bytes::copy_from_slice(input.short_bytes());
    }
    let slot = match kind {
        0x80.. => Slot(u64::MAX - u64::from(input.byte() % 4)),
        _ => Slot(u64::from(input.byte() % 8)),
    };
    let number = ProposalNumber::from_raw(u64::from(input.byte()));
    let ballot = Ballot { number, incarnation: Incarnation(u64::from(input.byte())) };
    let record = match kind % 8 {
        0 => Record::Promised(ballot),
        1 => Record::Accepted(Vote { slot, ballot, entry: entry(input) }),
        2 => Record::Learned { slot, entry: entry(input) },
        3 => Record::Chosen(slot),
        4 => Record::TruncationPoint(slot),
        5 => genesis(),
        _ => Record::Fenced,
    };
    let mut out = Vec::new();
    encode_record(&record, &mut out);
    Bytes::from(out)
}

fn any_lies(input: &mut Input<'_>) -> Lies {
    let which = input.byte();
    // Most blocks get correct headers, or few segments would be read to the end.
    if which < 0xc0 {
        return Lies::default();
    }
    let number = match which & 0x10 {
        0 => u64::from(input.byte()),
        _ => u64::MAX - u64::from(input.byte()),
    };
    let mut lies = Lies::default();
    match which % 4 {
        0 => lies.block_bytes = Some(number as u32),
        1 => lies.frames_bytes = Some(number as u32),
        2 => lies.records = Some(number as u32),
        _ => lies.first = Some(number),
    }
    lies
}

/// The expected result of recovery when the files are well formed.
#[derive(Debug, PartialEq)]
enum Verdict {
    Opens,
    NoRecord,
    Contradiction,
}

fn verdict(records: &[Bytes], state: &mut Recovered<Bytes>) -> Verdict {
    for record in records {
        let Ok(record) = decode_record(record) else { return Verdict::NoRecord };
        if state.replay(record).is_err() {
            return Verdict::Contradiction;
        }
    }
    Verdict::Opens
}

fn made_by_hand(input: &mut Input<'_>) {
    let files = MemoryFiles::default();
    let mut records: Vec<Bytes> = Vec::new();
    let mut honest = true;
    let segments = 1 + u64::from(input.byte()) % SEGMENTS_MAX;
    let begun = input.byte() % 8 != 7;
    for number in 1..=segments {
        let length = SETTINGS.segment_bytes as usize;
        // Sometimes use an invalid segment length.
        let odd = usize::from(input.byte());
        let length = if odd >= 0xf0 { length + odd - 0xef } else { length };
        honest &= odd < 0xf0;
        let first = records.len() as u64;
        let mut segment = RawSegment::new(&owner(), number, first, number * 77, length);
        for block in 0..usize::from(input.byte()) % (BLOCKS_MAX + 1) {
            let first = records.len() as u64;
            let mut own: Vec<Bytes> = Vec::new();
            if first == 0 && block == 0 && begun {
                let mut out = Vec::new();
                encode_record(&genesis(), &mut out);
                own.push(Bytes::from(out));
            }
            let count = usize::from(input.byte()) % RECORDS_MAX;
            own.extend((0..count).map(|_| any_record(input)));
            let lies = any_lies(input);
            if segment.block(&own, first, lies) {
                honest &= lies.is_honest();
                records.extend(own);
            }
        }
        let end = segment.end();
        let mut bytes = segment.into_bytes();
        // Append garbage, which may look like the start of a torn write.
        let tail = input.short_bytes();
        if tail.len() > BLOCK_HEADER_BYTES {
            for (byte, bits) in bytes[end..].iter_mut().zip(tail) {
                *byte ^= bits;
            }
            honest = false;
        }
        files.put(&OsString::from(format!("{number:020}.log")), bytes);
    }
    check_made_by_hand(&files, &records, honest);
}

fn check_made_by_hand(files: &MemoryFiles, records: &[Bytes], honest: bool) {
    let before = files.contents();
    let mut state = Recovered::default();
    let wanted = verdict(records, &mut state);
    match open(files) {
        Ok((log, mut writer, recovered)) => {
            if honest {
                assert_eq!(wanted, Verdict::Opens);
                assert!(recovered == state, "the records mean something else to the log");
            }
            assert!(settle(&mut writer).is_empty(), "nothing was appended");
            drop(log);
            let (_, _, again) = open(files).expect("a log that opened opens again");
            assert!(again == recovered, "opened again, it holds something else");
        }
        Err(error) => {
            if honest {
                let found = match error {
                    LogError::Record { .. } => Verdict::NoRecord,
                    LogError::Contradiction { .. } => Verdict::Contradiction,
                    error => panic!("files that are as they should be: {error}"),
                };
                assert_eq!(found, wanted);
            }
            assert!(files.contents() == before, "refused, and changed all the same");
        }
    }
}
