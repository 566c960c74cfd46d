//! The shapes of the items in `disk` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::{disk, node};

functions! {
    [This: Handle] This::identity(&This) -> Option<(u64, u64)>;
    identity(disk::memory::MemoryDisk) -> MemoryDisk;
    identity(disk::memory::MemoryLog) -> MemoryLog;
    identity(disk::reader::Reader) -> Reader;
    identity(disk::writer::Failure) -> WriterFailure;
    identity(disk::writer::Step) -> WriterStep;
    identity(disk::writer::Writer) -> Writer;
    ['a] identity(disk::backup::BackupFile<'a>) -> BackupFile<'a>;
    identity(disk::backup::SnapshotStream) -> SnapshotStream;
    identity(node::handle::SnapshotStream) -> SnapshotStream;
    identity(node::runtime::handle::SnapshotStream) -> SnapshotStream;
    identity(disk::snapshot_reader::Checked) -> Checked;
    identity(disk::snapshot_reader::SnapshotError) -> SnapshotError;
    identity(disk::snapshot_thread::DiskSnapshots) -> DiskSnapshots;
    identity(disk::snapshot_worker::SnapshotWorker) -> SnapshotWorker;
    identity(disk::log::writer::Removal) -> Removal;
    identity(disk::log::writer::Spare) -> Spare;
}

traits! {
    MemoryEngine: [Engine<Snapshot = MemoryEngine>];
    File: [Handle];
    SnapshotStream: [Iterator<Item = Bytes>];
}

implementations! {
    [This: Log] This: [Send];
    [This: Handle] This: [Send + Sync];
    [This: Storage] This: ['static + Send + Sync];
    [This: Snapshots] This: [Send];
    ['a] BackupFile<'a>: [Clone + Copy + Debug + Send + Sync];
}
