//! Fixtures for log tests: the owning node, the genesis (first) record, and disk fault injection.

use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::configuration::*;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_server::disk::files::{Handle, Kernel, Storage};
use paxos_ssh_server::disk::log::LogSettings;
use paxos_ssh_server::disk::{LogOwner, watched};
use paxos_ssh_server::telemetry::watchdog::{Beat, Watchdog, Watched};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

/// Settings with small segments, so that tests start quickly and larger tests span several.
pub const SMALL: LogSettings = LogSettings { segment_bytes: 32 * 1024 };

/// The timeout of a wait. Only a test that hangs reaches it.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the cluster and node that own the test logs.
pub fn owner() -> LogOwner {
    LogOwner { cluster_name: "test".into(), node: NodeId(1) }
}

/// Registers a log writer with this watchdog, and returns the writer's heartbeat handle.
pub fn beat_of(watchdog: &Watchdog, limit: Duration) -> Beat {
    watchdog.watch(Watched { limit, ..watched() })
}

/// Returns the first record of a log, for a cluster of one node.
pub fn genesis() -> Record<Bytes> {
    let roles = Roles {
        proposer: Some(ProposerId::new(1).unwrap()),
        acceptor: Some(VoterGeneration(9)),
        learner: true,
    };
    let member = Member { name: "node1".into(), address: "127.0.0.1:1".into(), roles };
    let configuration = Configuration::new(
        ConfigurationNumber(1),
        BTreeMap::from([(NodeId(1), member)]),
        QuorumSystem::majority(1).unwrap(),
    );
    let configuration = configuration.unwrap();
    Record::Genesis {
        genesis: Genesis { cluster: ClusterId(5), configuration, window: 100 },
        generation: Some(VoterGeneration(9)),
    }
}

/// Blocks threads while it is closed.
#[derive(Default)]
pub struct Barrier {
    state: Mutex<BarrierState>,
    changed: Condvar,
}

#[derive(Default)]
struct BarrierState {
    closed: bool,
    waiting: usize,
}

impl Barrier {
    /// Closes or opens the barrier.
    pub fn close(&self, closed: bool) {
        self.state.lock().unwrap().closed = closed;
        self.changed.notify_all();
    }

    /// Blocks while the barrier is closed.
    pub fn pass(&self) {
        let mut state = self.state.lock().unwrap();
        state.waiting += 1;
        self.changed.notify_all();
        let waited = self.changed.wait_timeout_while(state, WAIT_TIMEOUT, |state| state.closed);
        waited.unwrap().0.waiting -= 1;
    }

    /// Waits until a thread is blocked at the barrier.
    pub fn wait_for_one(&self) {
        let state = self.state.lock().unwrap();
        let waited =
            self.changed.wait_timeout_while(state, WAIT_TIMEOUT, |state| state.waiting == 0);
        assert!(!waited.unwrap().1.timed_out(), "no thread reached the barrier");
    }
}

/// Hooks for injecting disk faults. The default methods behave like a healthy disk.
pub trait Faults: Send + Sync + 'static {
    /// Opens an existing file.
    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        Kernel.open(path)
    }

    /// Lists a directory.
    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        Kernel.list(directory)
    }

    /// Creates a file.
    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        Kernel.create(path)
    }

    /// Renames a file.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        Kernel.rename(from, to)
    }

    /// Reserves space for a file.
    fn allocate(&self, file: &dyn Handle, bytes: u64) -> io::Result<()> {
        file.allocate(bytes)
    }

    /// Reads from a file.
    fn read(&self, file: &dyn Handle, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        file.read(buffer, offset)
    }

    /// Writes to a file.
    fn write(&self, file: &dyn Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        file.write(bytes, offset)
    }

    /// Makes a file's contents durable.
    fn sync(&self, file: &dyn Handle) -> io::Result<()> {
        file.sync()
    }

    /// Deletes a file.
    fn remove(&self, path: &Path) -> io::Result<()> {
        Kernel.remove(path)
    }

    /// Makes a directory's entries durable.
    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        Kernel.sync_directory(directory)
    }

    /// Returns the free space, if it is known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

/// Returns real file storage with these faults injected.
pub fn faulty(faults: Arc<impl Faults>) -> Arc<dyn Storage> {
    Arc::new(FaultyStorage(faults))
}

/// Real storage whose operations pass through the hooks of `F`.
struct FaultyStorage<F>(Arc<F>);

struct FaultyFile<F> {
    faults: Arc<F>,
    file: Box<dyn Handle>,
}

impl<F: Faults> FaultyStorage<F> {
    fn wrap(&self, file: Box<dyn Handle>) -> Box<dyn Handle> {
        Box::new(FaultyFile { faults: Arc::clone(&self.0), file })
    }
}

impl<F: Faults> Storage for FaultyStorage<F> {
    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        self.0.list(directory)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        self.0.open(path).map(|file| self.wrap(file))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        self.0.create(path).map(|file| self.wrap(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        self.0.sync_directory(directory)
    }

    fn free_bytes(&self, _: &Path) -> Option<u64> {
        self.0.free_bytes()
    }

    fn seed(&self) -> u64 {
        Kernel.seed()
    }
}

impl<F: Faults> Handle for FaultyFile<F> {
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.faults.allocate(&*self.file, bytes)
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.faults.read(&*self.file, buffer, offset)
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.faults.write(&*self.file, bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.faults.sync(&*self.file)
    }
}
