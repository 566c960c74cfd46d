//! Fuzzes snapshot loading with arbitrary blocks under valid checksums and totals. To build such
//! files, this module reimplements the format of `src/server/disk/snapshots/file.rs`.
//!
//! A snapshot that loads must be unchanged after it is written and loaded again.

use super::memory_files::MemoryFiles;
use paxos_ssh_core::paxos::ballot::{ClusterId, Slot};
use paxos_ssh_core::store::RowsDigest;
use paxos_ssh_core::store::engine::Space;
use paxos_ssh_server::disk::snapshots::thread::open_stepped;
use paxos_ssh_server::disk::snapshots::{Loaded, Snapshot, Snapshots};
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The ID of the cluster that loads the snapshot.
pub const CLUSTER: ClusterId = ClusterId(1);
/// The slot of the snapshot.
pub const SLOT: Slot = Slot(7);

const START: &[u8] = b"PAXOSNAP\x01\0\0\0\0\0\0\0";
const BLOCK_HEADER_BYTES: usize = 8;
const END: u8 = 0xff;

/// The name of the file.
pub fn name() -> OsString {
    format!("{:020}.snapshot", SLOT.0).into()
}

/// Input: blocks, each as its kind, the length of its body in two bytes, and its body.
///
/// # Panics
/// If a checked property is violated.
pub fn check(data: &[u8]) {
    let files = MemoryFiles::default();
    files.put(&name(), file(data));
    let opened = open_stepped(Path::new("store"), CLUSTER, true, Arc::new(files));
    let (mut snapshots, mut worker) = opened.expect("files in memory can be read");
    let Ok(Some(Loaded { head, store: Some(store), .. })) = snapshots.load_newest(SLOT) else {
        return;
    };
    snapshots.take(Snapshot { head: head.clone(), store: Some(store.view()) });
    while worker.is_wanted() {
        worker.step(Duration::ZERO);
    }
    let again = snapshots.load_newest(SLOT).expect("what was loaded is sound");
    let again = again.expect("a snapshot was written");
    assert_eq!(again.head, head, "the head is another");
    let again = again.store.expect("a store was written");
    assert_eq!(again.bytes(), store.bytes(), "rows were lost");
    assert_eq!(again.view().list(b"", None, 99), store.view().list(b"", None, 99));
}

fn file(mut blocks: &[u8]) -> Vec<u8> {
    let mut file = START.to_vec();
    let (mut rows, mut keys, mut bytes) = (0_u64, 0_u64, 0_u64);
    let mut digest = RowsDigest::default();
    while let Some(([kind, low, high], rest)) = blocks.split_first_chunk() {
        let length = usize::from(u16::from_le_bytes([*low, *high])).min(rest.len());
        let (mut body, rest) = rest.split_at(length);
        put_block(*kind, body, &mut file);
        blocks = rest;
        let Some(space) = Space::ALL.into_iter().find(|space| *space as u8 == *kind) else {
            continue;
        };
        while let Some((length, rest)) = body.split_first_chunk()
            && let Some((row, rest)) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)
        {
            rows += 1;
            keys += u64::from(space == Space::Keys);
            bytes += row.len().saturating_sub(4) as u64;
            digest.add(space, row);
            body = rest;
        }
    }
    let totals = [rows, keys, bytes, digest.value()].map(u64::to_le_bytes).concat();
    put_block(END, &totals, &mut file);
    file
}

fn put_block(kind: u8, body: &[u8], file: &mut Vec<u8>) {
    let content = [&[kind], body].concat();
    file.extend((content.len() as u32).to_le_bytes());
    file.extend(crc32c::crc32c(&content).to_le_bytes());
    file.extend(content);
}

/// Converts a snapshot file into the fuzzer input that produces it.
pub fn input_of(file: &[u8]) -> Vec<u8> {
    let mut input = Vec::new();
    let mut left = &file[START.len()..];
    while !left.is_empty() {
        let length = u32::from_le_bytes(left[..4].try_into().expect("these are four bytes"));
        let (block, rest) = left.split_at(BLOCK_HEADER_BYTES + length as usize);
        let (kind, body) = (block[BLOCK_HEADER_BYTES], &block[BLOCK_HEADER_BYTES + 1..]);
        if kind != END {
            input.push(kind);
            input.extend((body.len() as u16).to_le_bytes());
            input.extend(body);
        }
        left = rest;
    }
    input
}
