//! One simulated machine. While its process runs, it has a *driver* (the production event loop), a
//! log and a snapshot worker. Its disk survives restarts.
//!
//! This file builds a process from the production parts. The submodules run the process and its
//! threads.

mod cpu_time;
pub mod environment;
mod event_loop;
mod log_io;
mod process;
pub mod recording_log;
pub mod snapshots;

use crate::world::disk::SimDisk;
use crate::world::node::environment::{MachineState, Offloaded, Outbox, SimPeers, SimRuntime};
use crate::world::node::recording_log::{AppendedRecords, BlockingReadFlag, RecordingLog};
use crate::world::params::{CpuSpeed, Params};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot, VoterGeneration};
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_core::paxos::replica::Replica;
use paxos_ssh_core::store::Store;
use paxos_ssh_server::config::TimeoutBounds;
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::log::reader::Reader;
use paxos_ssh_server::disk::log::writer::{Removal, Step, Writer};
use paxos_ssh_server::disk::log::{DiskLog, LogSettings, open_stepped};
use paxos_ssh_server::disk::snapshots::reader::SnapshotError;
use paxos_ssh_server::disk::snapshots::worker::SnapshotWorker;
use paxos_ssh_server::disk::snapshots::{Loaded, NoSnapshots, Snapshots, thread};
use paxos_ssh_server::disk::{Log, LogError, LogOwner, watched};
use paxos_ssh_server::node::driver::{Driver, Parts, RebuildError};
use paxos_ssh_server::node::rollback::LogDoubts;
use paxos_ssh_server::telemetry::metrics::{ConsensusMetrics, LogMetrics};
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::random::Random;

/// The production event loop, connected to the simulated log, network and clocks.
pub type SimDriver = Driver<RecordingLog<DiskLog>, SimPeers, SimRuntime>;

/// Identifies one of the processes that a machine has run. It changes at every start and kill, so
/// that events scheduled for an earlier process are ignored.
pub type ProcessId = u64;

/// The cluster's name.
const CLUSTER_NAME: &str = "sim";

/// The log directory.
pub const LOG_DIRECTORY: &str = "/log";

/// The snapshot directory.
pub const SNAPSHOT_DIRECTORY: &str = "/store";

/// How long an acceptor waits for its peers after a boot. A minute would outlast a simulation.
pub const BOOT_WAIT: Duration = Duration::from_secs(3);

/// Why a process cannot start.
#[derive(Debug)]
pub enum StartError {
    Log(LogError),
    Snapshots(SnapshotError),
    Store(RebuildError),
}

impl StartError {
    /// Returns whether the error may be transient, so that a retry could succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            StartError::Log(error) => matches!(error, LogError::Io { .. }),
            StartError::Snapshots(error) => matches!(error, SnapshotError::Io { .. }),
            StartError::Store(error) => matches!(error, RebuildError::Unread { .. }),
        }
    }
}

impl std::fmt::Display for StartError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            StartError::Log(error) => write!(f, "{error}"),
            StartError::Snapshots(error) => write!(f, "{error}"),
            StartError::Store(error) => write!(f, "{error}"),
        }
    }
}

/// A machine, with the state of its current process.
pub struct SimNode {
    pub id: NodeId,
    pub disk: SimDisk,
    settings: LogSettings,
    /// The minimum bytes of log entries between two snapshots. This field and the next three are
    /// copied from [`Params`].
    snapshot_after: u64,
    snapshot_chunk_bytes: usize,
    checksums_kept: u64,
    large_stores: bool,
    speed: CpuSpeed,
    /// The node's voter identity in the initial configuration.
    pub generation: Option<VoterGeneration>,
    /// `None` while the machine is down.
    pub driver: Option<SimDriver>,
    /// The log writer, which the simulator runs one step at a time.
    pub writer: Option<Writer>,
    /// Whether the writer's next step is scheduled.
    pub is_writer_scheduled: bool,
    /// The log segments that the current process still has to delete.
    pub removals: Vec<Removal>,
    /// The reader that serves log entries to peers, which the simulator runs one step at a time.
    pub reader: Option<Reader>,
    /// Whether the reader's next step is scheduled.
    pub is_reader_scheduled: bool,
    /// The snapshot worker, which the simulator runs one step at a time.
    pub snapshots: Option<SnapshotWorker>,
    /// Whether the snapshot worker's next step is scheduled.
    pub is_snapshot_scheduled: bool,
    /// How far the snapshot worker's clock has been moved ahead.
    pub snapshot_clock_offset: Duration,
    /// Whether the driver has made a blocking disk read.
    pub made_blocking_read: BlockingReadFlag,
    /// Whether the end of the current batch of events is scheduled.
    pub is_batch_open: bool,
    /// Whether the process is still busy with its last event loop iteration.
    pub is_busy: bool,
    /// The background tasks that the simulator has not started yet.
    pub offloaded: Arc<Mutex<Vec<Offloaded>>>,
    /// The number of background tasks that have started and not yet finished.
    pub running_threads: u64,
    /// The simulation time of the writer's last step, in microseconds.
    pub last_write_micros: u64,
    pub outbox: Outbox,
    pub state: Arc<MachineState>,
    /// The appended records that the checks have not seen yet.
    pub appended: AppendedRecords,
    pub process_id: ProcessId,
    /// Whether the process is stopped, as if by SIGSTOP.
    pub paused: bool,
    /// The number of forwarded reads since the process started. It provides their tokens.
    pub lookups: u64,
    /// The node's metrics, accumulated across restarts.
    pub metrics: ConsensusMetrics,
    /// If set, the next start corrupts a value in the loaded snapshot.
    pub damages_memory: bool,
    /// What the next process finds out from the record of its log's identity.
    pub doubts: LogDoubts,
}

/// A log's handle, its writer, and the recovered state.
type OpenLog = (DiskLog, Writer, Recovered<Bytes>);

/// The snapshot handle, its worker, and the newest usable snapshot.
type OpenSnapshots = (Box<dyn Snapshots>, Option<SnapshotWorker>, Option<Loaded>);

impl SimNode {
    pub fn new(
        id: NodeId,
        generation: Option<VoterGeneration>,
        disk: SimDisk,
        params: &Params,
    ) -> SimNode {
        SimNode {
            id,
            disk,
            settings: LogSettings { segment_bytes: params.segment_bytes },
            snapshot_after: params.snapshot_after,
            snapshot_chunk_bytes: params.snapshot_chunk_bytes,
            checksums_kept: params.checksums_kept,
            large_stores: params.large_stores,
            speed: params.speed,
            generation,
            driver: None,
            writer: None,
            is_writer_scheduled: false,
            removals: Vec::new(),
            reader: None,
            is_reader_scheduled: false,
            snapshots: None,
            is_snapshot_scheduled: false,
            snapshot_clock_offset: Duration::ZERO,
            made_blocking_read: BlockingReadFlag::default(),
            is_batch_open: false,
            is_busy: false,
            offloaded: Arc::default(),
            running_threads: 0,
            last_write_micros: 0,
            outbox: Outbox::default(),
            state: Arc::default(),
            appended: AppendedRecords::default(),
            process_id: 0,
            paused: false,
            lookups: 0,
            metrics: ConsensusMetrics::default(),
            damages_memory: false,
            doubts: LogDoubts::default(),
        }
    }

    /// Returns the store, if the process is running and keeps a store.
    pub fn store(&self) -> Option<&Store<MemoryEngine>> {
        self.driver.as_ref()?.store()
    }

    /// Returns the Paxos state, if the process is running and has any.
    pub fn replica(&self) -> Option<&Replica<Bytes>> {
        self.driver.as_ref()?.replica()
    }

    /// Opens the log as a starting process does, including crash recovery.
    pub(super) fn open(&self) -> Result<OpenLog, LogError> {
        let owner = LogOwner { cluster_name: CLUSTER_NAME.to_owned(), node: self.id };
        let heartbeat = Watchdog::default().watch(watched());
        let storage = Arc::new(self.disk.clone());
        let metrics = LogMetrics::default();
        open_stepped(Path::new(LOG_DIRECTORY), owner, self.settings, storage, metrics, heartbeat)
    }

    /// Opens the snapshots that belong to the recovered log, as a starting process does.
    fn open_snapshots(&self, recovered: &Recovered<Bytes>) -> Result<OpenSnapshots, StartError> {
        let Some(genesis) = &recovered.genesis else {
            return Ok((Box::new(NoSnapshots), None, None));
        };
        let members = recovered.members();
        let keeps_store = members.is_some_and(|members| members.keeps_store(self.id));
        let (directory, storage) = (Path::new(SNAPSHOT_DIRECTORY), Arc::new(self.disk.clone()));
        let opened = thread::open_stepped(directory, genesis.cluster, keeps_store, storage);
        let (snapshots, worker) = opened.map_err(StartError::Snapshots)?;
        snapshots.remove_after(recovered.chosen).map_err(StartError::Snapshots)?;
        let loaded = match snapshots.load_newest(recovered.chosen) {
            // No snapshot is needed, because the log has never been truncated.
            Err(_) if recovered.truncation_point <= Slot(1) => None,
            loaded => loaded.map_err(StartError::Snapshots)?,
        };
        Ok((Box::new(snapshots), Some(worker.with_parts_of(self.snapshot_chunk_bytes)), loaded))
    }

    /// Initializes an empty disk by durably writing the first log record.
    pub fn initialize(&mut self, genesis: Record<Bytes>) {
        let (mut log, mut writer, _) = self.open().expect("a new disk has no faults");
        log.append(vec![genesis]);
        while writer.step().expect("a new disk has no faults") != Step::Idle {}
    }

    /// Starts the process from the disk's current contents, and returns what it recovered from its
    /// log.
    pub fn start(&mut self, random: &mut Random) -> Result<Recovered<Bytes>, StartError> {
        assert!(self.driver.is_none(), "{} is already running", self.id);
        self.process_id += 1;
        let (log, writer, recovered) = self.open().map_err(StartError::Log)?;
        let (snapshots, worker, mut loaded) = self.open_snapshots(&recovered)?;
        if std::mem::take(&mut self.damages_memory) {
            loaded.iter_mut().for_each(crate::scenarios::storage::damaged_memory::damage);
        }
        self.paused = false;
        self.lookups = 0;
        self.is_writer_scheduled = false;
        self.is_reader_scheduled = false;
        self.is_snapshot_scheduled = false;
        self.is_batch_open = false;
        self.is_busy = false;
        self.offloaded = Arc::default();
        self.outbox = Outbox::default();
        self.appended = AppendedRecords::default();
        let recovered_copy = recovered.clone();
        let reader = log.reader();
        let parts = Parts {
            id: self.id,
            cluster: CLUSTER_NAME.to_owned(),
            log: RecordingLog::new(
                log,
                Arc::clone(&self.appended),
                Arc::clone(&self.made_blocking_read),
            ),
            recovered,
            peers: SimPeers { outbox: Arc::clone(&self.outbox), state: Arc::clone(&self.state) },
            world: SimRuntime {
                state: Arc::clone(&self.state),
                started_micros: self.state.monotonic_micros.load(Ordering::Relaxed),
                random: Random::new(random.next()),
                offloaded: Arc::clone(&self.offloaded),
            },
            metrics: self.metrics.clone(),
            bounds: TimeoutBounds { min: Duration::from_millis(250), max: Duration::from_secs(2) },
            judge: Box::new(|_, _| None),
            snapshots,
            loaded,
            snapshot_after: self.snapshot_after,
        };
        let driver = self.driver.insert(Driver::new(parts).map_err(StartError::Store)?);
        driver.distrust_log(self.doubts, BOOT_WAIT);
        driver.set_checksums_kept(self.checksums_kept);
        if self.large_stores {
            // With a threshold of 0 bytes, every store counts as large.
            driver.set_large_store(0);
        }
        if let Some(turn_work_max) = self.speed.turn_work_max {
            // Vary the interval, so that nodes apply different slots on a background thread.
            let every = self.speed.large_slot_every.map(|every| every + random.below(2));
            driver.set_pacing(turn_work_max, every);
        }
        self.writer = Some(writer);
        self.reader = Some(reader);
        self.snapshots = worker;
        // Ignore the log reads made during startup, because they block no request.
        self.made_blocking_read.store(false, Ordering::Relaxed);
        Ok(recovered_copy)
    }

    /// Stops the process. The caller decides what happens to unsynced data on the disk.
    pub fn kill(&mut self) {
        if let Some(driver) = self.driver.take() {
            self.doubts = *driver.log_doubts().borrow();
        }
        self.running_threads = 0;
        self.writer = None;
        self.removals.clear();
        self.reader = None;
        self.snapshots = None;
        self.process_id += 1;
    }
}
