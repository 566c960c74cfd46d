//! Tests reading from the log: after a restart, across segments, from a damaged file, and on behalf
//! of a peer.
//!
//! Only chosen slots can be read. `read(first, last, limit)` returns the entries of consecutive
//! slots, up to `limit` bytes. `read_for_peer` runs in the background, and delivers the entries in
//! chunks, which its API calls pieces.

use super::{
    accepted, ballot, entry, one_record_of_each_kind, only_segment, open, replayed, segments,
    try_open,
};
use crate::storage::temp_dir;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::effects::LogRead;
use paxos_ssh_core::paxos::record::{LogPosition, Record, Recovered};
use paxos_ssh_server::disk::files::Handle;
use paxos_ssh_server::disk::{Log, LogError};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Instant;
use support::disk::{Barrier, Faults, WAIT_TIMEOUT, faulty, genesis, owner};

#[test]
fn durable_records_are_read_back() {
    let directory = temp_dir();
    let records = one_record_of_each_kind();
    let mut first = open(directory.path());
    assert_eq!(first.recovered, Recovered::default());
    first.write(records.clone());
    drop(first);
    let mut second = open(directory.path());
    assert_eq!(second.recovered, replayed(&records));
    assert_eq!(
        second.log.read(Slot(1), Slot(9), 1 << 20).unwrap(),
        [entry(b"one"), entry(&[0; 100])]
    );
    let more = vec![accepted(4, b"four"), Record::Chosen(Slot(5))];
    second.write(more.clone());
    drop(second);
    let mut third = open(directory.path());
    assert_eq!(third.recovered, replayed(&[records, more].concat()));
    let all = third.log.read(Slot(3), Slot(5), 1 << 20).unwrap();
    assert_eq!(all, [entry(b"three"), entry(b"four"), entry(b"five")]);
}

#[test]
fn dropping_a_log_writes_its_queued_records() {
    let directory = temp_dir();
    open(directory.path()).append(one_record_of_each_kind());
    assert_eq!(open(directory.path()).recovered, replayed(&one_record_of_each_kind()));
}

#[test]
fn entries_are_read_across_segments() {
    let directory = temp_dir();
    let mut fixture = open(directory.path());
    fixture.append(vec![genesis(), Record::Promised(ballot(101))]);
    let value = |slot: u64| vec![slot as u8; 700 + slot as usize];
    for slot in 1..=300u64 {
        fixture.append(vec![accepted(slot, &value(slot)), Record::Chosen(Slot(slot))]);
        if slot % 7 == 0 {
            fixture.wait_durable(fixture.log.end());
        }
    }
    drop(fixture);
    assert!(segments(directory.path()).len() > 6);
    let mut fixture = open(directory.path());
    assert_eq!(fixture.recovered.chosen, Slot(300));
    let mut slot = Slot(1);
    while slot <= Slot(300) {
        let entries = fixture.log.read(slot, Slot(300), 10_000).unwrap();
        assert!(entries.len() > 1, "a read returns several entries");
        for actual in entries {
            assert_eq!(actual, entry(&value(slot.0)));
            slot = slot.next();
        }
    }
}

/// Returns the genesis and three votes, whose values are 500 bytes filled with the slot number.
fn three_votes() -> Vec<Record<Bytes>> {
    let vote = |slot: u8| accepted(u64::from(slot), &[slot; 500]);
    vec![genesis(), vote(1), vote(2), vote(3)]
}

/// If its log is damaged while it runs, a node serves the readable entries and reports the damage.
#[test]
fn entries_before_an_unreadable_one_are_read_and_the_damage_is_counted() {
    let directory = temp_dir();
    let mut fixture = open(directory.path());
    fixture.write(three_votes());
    fixture.write(vec![Record::Chosen(Slot(3))]);
    let path = only_segment(directory.path());
    let original = std::fs::read(&path).unwrap();
    let at = original.windows(500).position(|bytes| bytes == [2; 500]).unwrap();
    File::options().write(true).open(&path).unwrap().write_all_at(&[9], at as u64).unwrap();
    assert_eq!(fixture.metrics.unreadable.get(), 0);
    assert_eq!(fixture.log.read(Slot(1), Slot(3), 1 << 20).unwrap(), [entry(&[1; 500])]);
    assert_eq!(fixture.metrics.unreadable.get(), 1);
    let result = fixture.log.read(Slot(2), Slot(3), 1 << 20);
    assert!(matches!(result, Err(LogError::Corrupt { .. })), "{result:?}");
    assert_eq!(fixture.metrics.unreadable.get(), 2);
    assert_eq!(fixture.log.read(Slot(3), Slot(3), 1 << 20).unwrap(), [entry(&[3; 500])]);
}

#[test]
fn a_read_returns_only_chosen_entries_within_its_byte_limit_but_at_least_one() {
    let directory = temp_dir();
    let mut fixture = open(directory.path());
    fixture.write(three_votes());
    assert!(matches!(
        fixture.log.read(Slot(1), Slot(1), 1),
        Err(LogError::Missing { slot: Slot(1) })
    ));
    fixture.write(vec![Record::Chosen(Slot(2))]);
    assert_eq!(fixture.log.read(Slot(1), Slot(3), 1).unwrap().len(), 1);
    assert_eq!(fixture.log.read(Slot(1), Slot(3), 999).unwrap().len(), 1);
    assert_eq!(fixture.log.read(Slot(1), Slot(3), 1000).unwrap().len(), 2);
    assert_eq!(fixture.log.read(Slot(1), Slot(1), 1 << 20).unwrap().len(), 1);
    assert!(matches!(
        fixture.log.read(Slot(3), Slot(3), 1),
        Err(LogError::Missing { slot: Slot(3) })
    ));
}

#[test]
fn a_read_for_a_peer_returns_up_to_the_requested_number_of_chunks() {
    let directory = temp_dir();
    let mut fixture = open(directory.path());
    let value = |slot: u64| vec![slot as u8; 25_000];
    fixture.write(vec![genesis()]);
    fixture.write((1..=100).map(|slot| accepted(slot, &value(slot))).collect());
    fixture.write(vec![Record::Chosen(Slot(100))]);
    let (to, chosen) = (NodeId(2), Slot(100));
    for pieces in [1, 2, 9] {
        fixture.log.read_for_peer(LogRead { to, first: Slot(1), chosen, pieces });
        let (mut next, mut more) = (Slot(1), true);
        while more {
            let read = fixture.next_peer_read();
            assert_eq!((read.to, read.first, read.chosen), (to, next, chosen));
            let bytes = read.entries.len() * 25_000;
            assert!(bytes <= 1 << 20, "{bytes} bytes in one chunk");
            for actual in read.entries {
                assert_eq!(actual, entry(&value(next.0)));
                next = next.next();
            }
            more = read.more;
        }
        // A chunk of 1 MiB holds just over 40 of these entries, so only nine chunks reach the end.
        assert!(next.0 > (40 * u64::from(pieces)).min(100), "{pieces} chunks end before {next}");
        assert_eq!(next > chosen, pieces == 9, "the last chunk ends at slot {next}");
    }
    // A read of missing entries produces no event, and later reads still work.
    fixture.log.read_for_peer(LogRead { to, first: Slot(101), chosen: Slot(101), pieces: 1 });
    fixture.log.read_for_peer(LogRead {
        to: NodeId(3),
        first: Slot(9),
        chosen: Slot(9),
        pieces: 1,
    });
    assert_eq!(fixture.next_peer_read().entries, [entry(&value(9))]);
}

/// A peer that has a role requests several chunks at once, and a client node requests one.
#[test]
fn a_multi_chunk_read_uses_small_chunks_while_the_log_grows_slowly() {
    let directory = temp_dir();
    let mut fixture = open(directory.path());
    fixture.write(vec![genesis()]);
    fixture.write((1..=20).map(|slot| accepted(slot, &[0; 25_000])).collect());
    fixture.write(vec![Record::Chosen(Slot(20))]);
    let request = LogRead { to: NodeId(2), first: Slot(1), chosen: Slot(20), pieces: 4 };
    fixture.log.read_for_peer(request);
    let mut read = fixture.next_peer_read();
    assert_eq!(read.entries.len(), (128 << 10) / 25_000);
    while read.more {
        read = fixture.next_peer_read();
    }
    assert_eq!(read.first.0 + read.entries.len() as u64, 21);
    fixture.log.read_for_peer(LogRead { pieces: 1, ..request });
    assert_eq!(
        fixture.next_peer_read().entries.len(),
        20,
        "a single-chunk read gets a large chunk"
    );
}

/// A disk whose reads block while the barrier is closed.
#[derive(Default)]
struct BlockingReads(Barrier);

impl Faults for BlockingReads {
    fn read(&self, file: &dyn Handle, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.pass();
        file.read(buffer, offset)
    }
}

#[test]
fn a_hung_read_blocks_neither_writes_nor_shutdown() {
    let directory = temp_dir();
    let disk = Arc::new(BlockingReads::default());
    let mut fixture = try_open(directory.path(), owner(), faulty(disk.clone())).unwrap();
    fixture.write(three_votes());
    fixture.write(vec![Record::Chosen(Slot(3))]);
    disk.0.close(true);
    let read = LogRead { to: NodeId(2), first: Slot(1), chosen: Slot(3), pieces: 4 };
    fixture.log.read_for_peer(read);
    fixture.write(vec![accepted(4, b"four")]);
    let began = Instant::now();
    drop(fixture);
    assert!(began.elapsed() < WAIT_TIMEOUT / 2, "the log waits for a disk that hangs");
    disk.0.close(false);
    assert_eq!(open(directory.path()).recovered.end, LogPosition(6));
}
