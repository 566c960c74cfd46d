//! Reads a node's keys, log and snapshots at startup.
//!
//! Opening the log takes a file lock, which guarantees that no other process is running as this
//! node. The node must therefore open the log before it sends any message. On the first start, this
//! module also copies the genesis file (the cluster's ID and initial membership) into the log.

use super::instruments::Instruments;
use super::sd_notify::{LogProgress, ObservedDisk};
use crate::config::Settings;
use crate::disk::files::Storage;
use crate::disk::log::{self, DiskLog, LogSettings};
use crate::disk::snapshots::reader::SnapshotError;
use crate::disk::snapshots::{Loaded, NoSnapshots, Snapshots, thread};
use crate::disk::{self, LogError, LogEvent, LogOwner};
use crate::network::keyring::Keyring;
use crate::node::rollback::{LogDoubts, identity};
use crate::node::runtime::inbox::Inbox;
use crate::node::start::genesis::{self, GENESIS_FILE, may_pass};
use crate::node::start::restored::SNAPSHOTS;
use crate::node::start::unsafe_recovery;
use crate::node::state::events::Event;
use crate::telemetry::watchdog::Watchdog;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::record::Recovered;
use paxos_ssh_interface::log::warn;
use paxos_ssh_interface::transport::pki::identity::{
    BUNDLE, HOST_CERTIFICATE, NODE_KEY, PEER_CERTIFICATE, ROOT, TrustError,
};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// Converts an error from opening the log into a failure.
///
/// The supervisor does not restart a node that exits with [`Code::Corrupt`] or
/// [`Code::BadSettings`]. Transient errors therefore get other codes. For example, the disk may be
/// full, or the node's previous process may be stuck in a disk write and still hold the log's lock.
fn log_failure(error: &LogError) -> Failure {
    let code = match error {
        LogError::Corrupt { .. } | LogError::Record { .. } => Code::Corrupt,
        LogError::InUse { .. } => Code::Busy,
        LogError::Io { source, .. } if may_pass(source) => Code::Internal,
        _ => Code::BadSettings,
    };
    Failure::of(code, error)
}

/// The capacity of the channel that receives the log's events during startup. Only a few events are
/// expected: disk full, space available again, and record durable.
const STARTUP_EVENTS_MAX: usize = 8;

/// The data that is read before the node is assembled.
pub(crate) struct StartupState {
    pub(super) keyring: Arc<Keyring>,
    pub(crate) log: DiskLog,
    pub(crate) recovered: Recovered<Bytes>,
    pub(crate) snapshots: Box<dyn Snapshots>,
    /// The newest snapshot from which the log can be replayed, if there is one.
    pub(super) loaded: Option<Loaded>,
    pub(super) doubts: LogDoubts,
    pub(super) inbox: Arc<Inbox>,
    pub(super) watchdog: Watchdog,
    pub(crate) progress: Arc<LogProgress>,
}

/// How long to wait for the node's previous process to release the log's lock. Even a killed
/// process holds the lock until its last disk write completes. After the timeout, this process logs
/// who holds the lock and exits, and the supervisor restarts it.
const LOG_WAIT_MAX: Duration = Duration::from_secs(5);

/// How often the log's lock is polled.
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits, for a limited time, until no process has the log open.
pub(super) async fn wait_for_log(directory: &Path) {
    let until = Instant::now() + LOG_WAIT_MAX;
    while log::is_in_use(directory) && Instant::now() < until {
        tokio::time::sleep(LOG_POLL_INTERVAL).await;
    }
}

/// The files that a node requires in its keys directory.
const KEYS_NEEDED: [&str; 5] = [NODE_KEY, ROOT, BUNDLE, HOST_CERTIFICATE, PEER_CERTIFICATE];

/// How often a node checks whether its keys have been delivered. The resulting delay is barely
/// noticeable during a deployment.
const KEYS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits indefinitely for the files that `paxos-ctl deploy` delivers. Calls `report` with the
/// reason for waiting each time the reason changes.
pub(super) async fn wait_for_keys(settings: &Settings, report: impl Fn(&str)) {
    let mut reported = None;
    while let Some(missing) = missing(settings) {
        if reported.as_ref() != Some(&missing) {
            report(&missing);
            reported = Some(missing);
        }
        tokio::time::sleep(KEYS_POLL_INTERVAL).await;
    }
}

/// Describes the first missing or unusable file. The genesis file is required only if there is no
/// log yet.
fn missing(settings: &Settings) -> Option<String> {
    // If `try_exists` fails, treat the file as present. The later attempt to read the file then
    // fails with a more useful error message.
    let is_absent = |path: &PathBuf| !path.try_exists().unwrap_or(true);
    let mut needed = KEYS_NEEDED.map(|name| settings.keys_dir.join(name)).to_vec();
    if !log::exists(&settings.data_dir.join("log")) {
        needed.push(settings.data_dir.join(GENESIS_FILE));
    }
    if let Some(path) = needed.into_iter().find(is_absent) {
        return Some(format!("there is no {}", path.display()));
    }
    Keyring::open(&settings.keys_dir, &settings.data_dir).err().map(|error| error.to_string())
}

/// Reads the keys, and checks that they belong to this cluster.
fn open_keyring(settings: &Settings) -> Result<Keyring, Failure> {
    let keyring = Keyring::open(&settings.keys_dir, &settings.data_dir);
    let keyring = keyring.map_err(|error| match &error {
        // The disk error may be transient, so use a code that makes the supervisor restart the
        // node.
        TrustError::Read { source, .. } if source.kind() != std::io::ErrorKind::NotFound => {
            Failure::of(Code::Internal, &error)
        }
        _ => Failure::of(Code::BadSettings, &error),
    })?;
    let cluster = keyring.trust().load().cluster().to_owned();
    if cluster != settings.cluster {
        let message = format!(
            "the keys in {} are for cluster {cluster}, but the settings are for {}",
            settings.keys_dir.display(),
            settings.cluster
        );
        return Err(Failure::new(Code::BadSettings, message, "deploy again"));
    }
    Ok(keyring)
}

/// Reads the keys and the log.
pub(crate) fn prepare(
    settings: &Settings,
    instruments: &Instruments,
    progress: Arc<LogProgress>,
    disk: Arc<dyn Storage>,
) -> Result<StartupState, Failure> {
    let keyring = open_keyring(settings)?;
    let owner = LogOwner { cluster_name: settings.cluster.clone(), node: settings.node_id() };
    let inbox = Arc::new(Inbox::default());
    // Startup may append records to the log, and waits on this channel until they are durable. The
    // receiver is dropped afterwards.
    let (startup_sender, startup_events) = mpsc::sync_channel(STARTUP_EVENTS_MAX);
    let on_event = log_events(Arc::clone(&inbox), startup_sender);
    let metrics = &instruments.metrics;
    let directory = settings.data_dir.join("log");
    let watchdog = Watchdog::new(metrics.loops.clone());
    let beat = watchdog.watch(disk::watched());
    let disk: Arc<dyn Storage> = Arc::new(ObservedDisk { disk, progress: Arc::clone(&progress) });
    let log_settings = LogSettings { segment_bytes: settings.log_segment as u64 };
    let counts = metrics.log.clone();
    let opened =
        log::open_with(&directory, owner, log_settings, Arc::clone(&disk), counts, beat, on_event);
    let (mut log, mut recovered) = opened.map_err(|error| log_failure(&error))?;

    let me = settings.node_id();
    let here = (settings.data_dir.as_path(), me);
    let identity_failure = |action| {
        let path = directory.clone();
        move |source| log_failure(&LogError::Io { action, path, source })
    };
    if recovered.genesis.is_none() {
        identity::forget(&directory).map_err(identity_failure("delete the identity of"))?;
    }
    // On the first start, copy the genesis file into the log.
    genesis::found(here, &mut log, &mut recovered, &startup_events, &disk)
        .map_err(|error| Failure::of(error.failure_code(), &error))?;

    progress.begin_loading();
    // Open the snapshots before applying any unsafe recovery (a forced recovery from quorum loss).
    // The recovery may choose new values for the slots after the log's last chosen slot. A snapshot
    // that includes those slots would then be wrong, so `open_snapshots` must delete it first.
    let (snapshots, loaded) = open_snapshots(settings, &recovered, disk, &watchdog, &inbox)?;
    unsafe_recovery::take_up(&settings.data_dir, me, &mut log, &mut recovered, &startup_events)
        .map_err(|error| Failure::of(error.failure_code(), &error))?;
    drop(startup_events);

    let doubts = identity::doubts(&directory).map_err(identity_failure("read the identity of"))?;
    keyring.set_members(member_names(&recovered));
    let keyring = Arc::new(keyring);
    keyring.show_in(metrics);
    Ok(StartupState {
        keyring,
        log,
        recovered,
        snapshots,
        loaded,
        doubts,
        inbox,
        watchdog,
        progress,
    })
}

/// Returns a callback that forwards the log's events to the node's inbox. During startup, it also
/// sends them to `startup_sender`.
fn log_events(
    inbox: Arc<Inbox>,
    startup_sender: mpsc::SyncSender<LogEvent>,
) -> impl Fn(LogEvent) + Send + Sync + 'static {
    move |event| {
        if !matches!(event, LogEvent::ReadBack(_)) {
            let _receiver_gone = startup_sender.try_send(event.clone());
        }
        inbox.push_news(match event {
            LogEvent::Durable { position, took } => Event::Persisted(position, took),
            LogEvent::Full => Event::DiskFull(true),
            LogEvent::Room => Event::DiskFull(false),
            LogEvent::ReadBack(read) => Event::ReadBack(read),
        });
    }
}

/// Opens the snapshot directory and loads the newest snapshot from which the log can be replayed.
/// The log's lock also protects the snapshot directory.
fn open_snapshots(
    settings: &Settings,
    recovered: &Recovered<Bytes>,
    disk: Arc<dyn Storage>,
    watchdog: &Watchdog,
    inbox: &Arc<Inbox>,
) -> Result<(Box<dyn Snapshots>, Option<Loaded>), Failure> {
    // A node without a genesis record does not belong to a cluster yet, so it has no snapshots.
    let Some(genesis) = &recovered.genesis else { return Ok((Box::new(NoSnapshots), None)) };
    let members = recovered.members();
    let keeps_store = members.is_some_and(|members| members.keeps_store(settings.node_id()))
        || unsafe_recovery::makes_learner(&settings.data_dir, settings.node_id());
    let events = Arc::clone(inbox);
    let snapshots = thread::open(
        &settings.data_dir.join(SNAPSHOTS),
        genesis.cluster,
        keeps_store,
        disk,
        watchdog.watch(thread::watched()),
        move |event| events.push_news(Event::Snapshot(event)),
    );
    let snapshots = snapshots.map_err(|error| snapshot_failure(&error))?;
    snapshots.remove_after(recovered.chosen).map_err(|error| snapshot_failure(&error))?;
    let loaded = match snapshots.load_newest(recovered.chosen) {
        // Continue without a snapshot, because the log may still reach back to slot 1. If it does
        // not, startup fails later with an error that identifies the required snapshot.
        Err(error @ SnapshotError::Corrupt { .. }) => {
            warn!(%error, "no snapshot can be used");
            None
        }
        // The log has never been truncated, so no snapshot is needed.
        Err(error) if recovered.truncation_point <= Slot(1) => {
            warn!(%error, "rebuilding the store from the log alone");
            None
        }
        loaded => loaded.map_err(|error| snapshot_failure(&error))?,
    };
    Ok((Box::new(snapshots), loaded))
}

/// Converts a snapshot error into a failure, choosing the code by the same rule as [`log_failure`].
fn snapshot_failure(error: &SnapshotError) -> Failure {
    let code = match error {
        SnapshotError::Directory(error) => return log_failure(error),
        SnapshotError::Io { source, .. } if may_pass(source) => Code::Internal,
        _ => Code::BadSettings,
    };
    Failure::of(code, error)
}

fn member_names(recovered: &Recovered<Bytes>) -> BTreeMap<NodeId, String> {
    let members = recovered.members().into_iter().flat_map(Configuration::members);
    members.map(|(id, member)| (*id, member.name.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;

    #[test]
    fn a_transient_error_in_opening_the_log_allows_a_restart() {
        let path = || PathBuf::from("log");
        let io = |kind: io::ErrorKind| {
            log_failure(&LogError::Io { action: "open", path: path(), source: kind.into() }).code
        };
        assert_eq!(io(io::ErrorKind::StorageFull), Code::Internal);
        assert_eq!(io(io::ErrorKind::Other), Code::Internal);
        assert_eq!(io(io::ErrorKind::PermissionDenied), Code::Internal);
        assert_eq!(io(io::ErrorKind::NotADirectory), Code::BadSettings);
        let in_use = LogError::InUse { path: path(), holder: Some("process 7".to_owned()) };
        assert_eq!(log_failure(&in_use).code, Code::Busy);
        let damaged = LogError::Corrupt { path: path(), offset: 1, why: "it is short".to_owned() };
        assert_eq!(log_failure(&damaged).code, Code::Corrupt);
        assert_eq!(
            log_failure(&LogError::Exposed { path: path(), mode: 0o777 }).code,
            Code::BadSettings
        );
    }
}
