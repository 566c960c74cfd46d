//! The shapes of the items in `disk`.

use super::names::*;
use paxos_ssh::disk;

structs! {
    LogOwner { cluster_name: String, node: NodeId }
    ReadBack { to: NodeId, first: Slot, entries: Vec<Arc<MessageEntry<Bytes>>>, chosen: Slot,
        more: bool }
    Kernel {}
    LogSettings { segment_bytes: u64 }
    WriterFailure { action: &'static str, path: PathBuf, error: IoError }
    SnapshotsLoaded { head: SnapshotHead, store: Option<Store<MemoryEngine>>, digest: u64 }
    NoSnapshots {}
    PieceWanted { to: NodeId, slot: Option<Slot>, offset: u64 }
    Snapshot { head: SnapshotHead, store: Option<SnapshotsStoreView> }
    SnapshotHead { cluster: ClusterId, point: SnapshotPoint, time: ClusterTime,
        cluster_version: u16, bundles: Vec<(u64, Bytes)>, counted: u64 }
    SnapshotPiece { slot: Slot, file_bytes: u64, offset: u64, bytes: Bytes }
    ['a] BackupFile<'a> { path: &'a Path, digest: &'a str }
    Checked { head: SnapshotHead, revision: Option<u64>, file_bytes: u64, keys: u64, row_bytes: u64,
        digest: u64 }
}

enums! {
    LogError { Io { action: &'static str, path: PathBuf, source: IoError }, InUse { path: PathBuf,
        holder: Option<String> }, Foreign { path: PathBuf, found: LogOwner, wanted: LogOwner },
        Exposed { path: PathBuf, mode: u32 }, NameTooLong { bytes: usize, bytes_max: usize },
        Corrupt { path: PathBuf, offset: u64, why: String }, Version { path: PathBuf, found: u32,
        known: u32 }, Record { path: PathBuf, offset: u64, error: DecodeError }, Contradiction {
        path: PathBuf, error: ReplayError }, Missing { slot: Slot } }
    LogEvent { Durable { position: LogPosition, took: Duration }, Full, Room, ReadBack { 0: ReadBack
        } }
    WriterStep { Idle, Written, Durable { 0: LogPosition }, SegmentFull, Rotated, NoRoom,
        Blocked }
    RebuildStep { Begin { was_damaged: bool }, LoadOwn { from: Slot }, Done { base: Slot,
        applied: Slot }, Cancel }
    SnapshotEvent { Taken { slot: Slot, digest: u64, bytes: u64, took: Duration }, Failed {
        slot: Slot, why: String }, Damaged { slot: Slot, why: String }, Cleared, Piece { 0: NodeId,
        1: SnapshotPiece }, Received { slot: Slot, next: u64 }, Loaded { 0: Box<SnapshotsLoaded> },
        Refused { slot: Slot, why: String } }
    SnapshotError { Io { action: &'static str, path: PathBuf, source: IoError }, Directory {
        0: LogError }, Corrupt { path: PathBuf, offset: u64, why: String }, Layout { path: PathBuf,
        found: u32 }, ClusterVersion { path: PathBuf, found: u16, runs: (u16, u16) }, Foreign {
        path: PathBuf, found: ClusterId, wanted: ClusterId } }
}

constants! {
    disk::LAZY_SYNC: Duration;
    disk::LOG_WRITER_LOOP: &str;
    disk::snapshots::PIECE_BYTES: usize;
}

functions! {
    [This: Log] This::append(&mut This, Vec<PaxosRecordRecord<Bytes>>) -> ();
    [This: Log] This::sync(&mut This) -> ();
    [This: Log] This::is_full(&This) -> bool;
    [This: Log] This::has_room(&This) -> bool;
    [This: Log] This::lacks_inodes(&This) -> bool;
    [This: Log] This::read(&mut This, Slot, Slot, usize) -> Result<Vec<Arc<MessageEntry<Bytes>>>,
        LogError>;
    [This: Log] This::read_for_peer(&mut This, LogRead) -> ();
    [This: Log] This::expect_truncation(&mut This) -> ();
    [This: Log] This::allow_sparse_segments(&mut This) -> ();
    [This: Log] This::damage(&This) -> Option<LogDamage>;
    MemoryEngine::new() -> MemoryEngine;
    [This: Handle] This::length(&This) -> IoResult<u64>;
    [This: Handle] This::allocate(&This, u64) -> IoResult<()>;
    [This: Handle] This::read(&This, &mut [u8], u64) -> IoResult<()>;
    [This: Handle] This::write(&This, &[u8], u64) -> IoResult<()>;
    [This: Handle] This::sync(&This) -> IoResult<()>;
    [This: Handle] This::drop_cache(&This) -> ();
    [This: Storage] This::list(&This, &Path) -> IoResult<Vec<OsString>>;
    [This: Storage] This::open(&This, &Path) -> IoResult<Box<dyn Handle>>;
    [This: Storage] This::create(&This, &Path) -> IoResult<Box<dyn Handle>>;
    [This: Storage] This::rename(&This, &Path, &Path) -> IoResult<()>;
    [This: Storage] This::link(&This, &Path, &Path) -> IoResult<()>;
    [This: Storage] This::remove(&This, &Path) -> IoResult<()>;
    [This: Storage] This::sync_directory(&This, &Path) -> IoResult<()>;
    [This: Storage] This::seed(&This) -> u64;
    DiskLog::end(&DiskLog) -> LogPosition;
    DiskLog::reader(&DiskLog) -> Reader;
    disk::log::exists(&Path) -> bool;
    disk::log::is_in_use(&Path) -> bool;
    MemoryDisk::new() -> MemoryDisk;
    MemoryDisk::open(&MemoryDisk) -> Result<(MemoryLog, Recovered<Bytes>), ReplayError>;
    MemoryDisk::sync(&MemoryDisk) -> LogPosition;
    MemoryDisk::unsynced(&MemoryDisk) -> usize;
    MemoryDisk::crash(&MemoryDisk, usize) -> ();
    MemoryDisk::set_full(&MemoryDisk, bool) -> ();
    [T0: Fn(LogEvent) + Send + Sync + 'static] disk::log::open(&Path, LogOwner, LogMetrics, Beat,
        T0) -> Result<(DiskLog, Recovered<Bytes>), LogError>;
    disk::log::open_stepped(&Path, LogOwner, LogSettings, Arc<dyn Storage>, LogMetrics, Beat)
        -> Result<(DiskLog, Writer, Recovered<Bytes>), LogError>;
    [T0: Fn(LogEvent) + Send + Sync + 'static] disk::log::open_with(&Path, LogOwner, LogSettings,
        Arc<dyn Storage>, LogMetrics, Beat, T0) -> Result<(DiskLog, Recovered<Bytes>), LogError>;
    Reader::scrub(&mut Reader, Duration) -> bool;
    Reader::is_wanted(&Reader) -> bool;
    Reader::step(&mut Reader) -> Option<ReadBack>;
    disk::log::survey(&Path, &LogOwner) -> Result<Recovered<Bytes>, LogError>;
    Writer::is_at_rest(&Writer) -> bool;
    Writer::is_wanted(&Writer) -> bool;
    Writer::step(&mut Writer) -> Result<WriterStep, WriterFailure>;
    [T0: FnMut(LogEvent)] Writer::report(&mut Writer, WriterStep, Duration, &mut T0) -> ();
    Writer::preparation(&Writer) -> Option<_>;
    Writer::has_room(&Writer) -> bool;
    Writer::provide(&mut Writer, Spare) -> ();
    Writer::removal(&mut Writer) -> Option<Removal>;
    [T: Send, E: Send, T0: FnMut() -> Result<Option<T>, E> + Send, T1: FnMut(T) -> Result<(), E>]
        disk::read_ahead::read_ahead(bool, T0, T1) -> Result<(), E>;
    [This: Snapshots] This::take(&mut This, Snapshot) -> ();
    [This: Snapshots] This::read_for_peer(&mut This, PieceWanted) -> ();
    [This: Snapshots] This::receive(&mut This, SnapshotPiece) -> ();
    [This: Snapshots] This::keep_from(&mut This, Slot) -> ();
    [This: Snapshots] This::logged(&mut This, u64) -> ();
    [This: Snapshots] This::rebuild(&mut This, RebuildStep) -> ();
    [This: Snapshots] This::reject(&mut This, Slot) -> ();
    [This: Snapshots] This::notes(&This) -> _;
    [This: Snapshots] This::note(&mut This, _) -> ();
    identity(SnapshotsStoreView) -> ViewView<<MemoryEngine as Engine>::Snapshot>;
    SnapshotStream::new(Snapshot) -> SnapshotStream;
    disk::snapshots::backup::digest_text(u64) -> String;
    disk::snapshots::backup::is_snapshot(&Path) -> IoResult<bool>;
    disk::snapshots::backup::restore(&Path, SnapshotHead, Option<BackupFile<'_>>, Arc<dyn Storage>)
        -> Result<(), SnapshotError>;
    disk::snapshots::reader::check(&Path) -> Result<Checked, SnapshotError>;
    disk::snapshots::reader::lacks_rows(&[u8]) -> bool;
    DiskSnapshots::load_newest(&DiskSnapshots, Slot) -> Result<Option<SnapshotsLoaded>,
        SnapshotError>;
    DiskSnapshots::remove_after(&DiskSnapshots, Slot) -> Result<(), SnapshotError>;
    [T0: Fn(SnapshotEvent) + Send + 'static] disk::snapshots::thread::open(&Path, ClusterId, bool,
        Arc<dyn Storage>, Beat, T0) -> Result<DiskSnapshots, SnapshotError>;
    disk::snapshots::thread::open_stepped(&Path, ClusterId, bool, Arc<dyn Storage>)
        -> Result<(DiskSnapshots, SnapshotWorker), SnapshotError>;
    disk::snapshots::thread::watched() -> Watched;
    SnapshotWorker::with_parts_of(SnapshotWorker, usize) -> SnapshotWorker;
    SnapshotWorker::is_wanted(&SnapshotWorker) -> bool;
    SnapshotWorker::is_writing(&SnapshotWorker) -> bool;
    SnapshotWorker::step(&mut SnapshotWorker, Duration) -> Option<SnapshotEvent>;
    disk::watched() -> Watched;
    disk::watched_reader() -> Watched;
    Removal::step(&mut Removal) -> IoResult<bool>;
}

traits! {
    LogDamage WriterStep PieceWanted RebuildStep: [Clone + Copy + Eq + PartialEq + Send + Sync +
        Debug];
    LogError: [Send + Sync + ErrorError + Display + Debug];
    LogEvent LogOwner ReadBack SnapshotHead SnapshotPiece: [Clone + Eq + PartialEq + Send + Sync +
        Debug];
    MemoryEngine: [Clone + Default + Send + Sync + ReadEngine + Engine + Debug];
    Kernel: [Clone + Copy + Default + Send + Sync + Storage + Debug];
    DiskLog: [Send + Log];
    LogSettings: [Clone + Copy + Default + Eq + PartialEq + Send + Sync + Debug];
    MemoryDisk: [Clone + Default + Send + Sync + Debug];
    MemoryLog: [Send + Sync + Log + Debug];
    Reader Writer SnapshotWorker Removal Spare: [Send + Sync];
    WriterFailure SnapshotsLoaded SnapshotEvent Checked: [Send + Sync + Debug];
    NoSnapshots: [Clone + Copy + Default + Send + Sync + Snapshots + Debug];
    Snapshot: [Clone + Send + Sync + Debug];
    SnapshotStream: [Iterator + Send + Sync];
    SnapshotError: [From<LogError> + Send + Sync + ErrorError + Display + Debug];
    DiskSnapshots: [Send + Snapshots];
}

impl<This: Log> Log for Implementor<This, 0> {
    fn append(&mut self, _: Vec<PaxosRecordRecord<Bytes>>) {
        any()
    }
    fn sync(&mut self) {
        any()
    }
    fn is_full(&self) -> bool {
        any()
    }
    fn read(
        &mut self,
        _: Slot,
        _: Slot,
        _: usize,
    ) -> Result<Vec<Arc<MessageEntry<Bytes>>>, LogError> {
        any()
    }
}

impl<This: Handle> Handle for Implementor<This, 0> {
    fn length(&self) -> IoResult<u64> {
        any()
    }
    fn allocate(&self, _: u64) -> IoResult<()> {
        any()
    }
    fn read(&self, _: &mut [u8], _: u64) -> IoResult<()> {
        any()
    }
    fn write(&self, _: &[u8], _: u64) -> IoResult<()> {
        any()
    }
    fn sync(&self) -> IoResult<()> {
        any()
    }
}

impl<This: Storage> Storage for Implementor<This, 0> {
    fn list(&self, _: &Path) -> IoResult<Vec<OsString>> {
        any()
    }
    fn open(&self, _: &Path) -> IoResult<Box<dyn Handle>> {
        any()
    }
    fn create(&self, _: &Path) -> IoResult<Box<dyn Handle>> {
        any()
    }
    fn rename(&self, _: &Path, _: &Path) -> IoResult<()> {
        any()
    }
    fn remove(&self, _: &Path) -> IoResult<()> {
        any()
    }
    fn sync_directory(&self, _: &Path) -> IoResult<()> {
        any()
    }
    fn seed(&self) -> u64 {
        any()
    }
}

impl<This: Snapshots> Snapshots for Implementor<This, 0> {
    fn take(&mut self, _: Snapshot) {
        any()
    }
    fn read_for_peer(&mut self, _: PieceWanted) {
        any()
    }
    fn receive(&mut self, _: SnapshotPiece) {
        any()
    }
    fn keep_from(&mut self, _: Slot) {
        any()
    }
}
