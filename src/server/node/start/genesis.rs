//! Initializes a new log from the *genesis* file, which holds the cluster's id and first
//! configuration. The genesis is durably appended to the log, and then the file is deleted.
//!
//! A node whose log has no genesis does not take part in any cluster. The genesis in a log is never
//! replaced. If the node finds a genesis file although its log already has a genesis, there are two
//! cases:
//!
//! * The file is for the same cluster. The node crashed before it could delete the file, and
//!   deletes it now.
//! * The file is for a different cluster. This is reported as an error.

use super::restored::first_snapshot;
use crate::disk::files::Storage;
use crate::disk::log::DiskLog;
use crate::disk::snapshots::reader::SnapshotError;
use crate::disk::{Log, LogEvent};
use crate::formats::log::genesis::{BACKUP_FILE, GenesisError, decode_genesis};
use crate::formats::log::recovery_file::RecoveryFileError;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::members::unsafe_recovery::UnsafeRecoveryError;
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_interface::advice::Advise;
use paxos_ssh_interface::log::info;
use paxos_ssh_interface::wire::error::Code;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

/// The name of the genesis file in the data directory.
pub const GENESIS_FILE: &str = "genesis.yaml";

/// The timeout for syncing the records that are appended at startup. If it expires, the node fails
/// to start, and an operator should check the disk.
const FIRST_SYNC_MAX: Duration = Duration::from_secs(60);

/// Returns whether an I/O error may be transient, so that a restart could succeed. Examples are an
/// unresponsive, full or not yet mounted disk, too many open files, and denied access. A missing
/// file and invalid text are permanent errors.
pub fn may_pass(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, IsADirectory, NotADirectory, NotFound};
    let lasts = [NotFound, InvalidData, IsADirectory, NotADirectory];
    !lasts.contains(&error.kind())
}

/// Why the log could not be initialized or recovered.
#[derive(Debug, thiserror::Error)]
pub enum FoundingError {
    /// The file cannot be read or removed.
    #[error("cannot {action} {path}: {source}; {}", self.hint())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The path that it failed on.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file is not a valid genesis.
    #[error("{path}: {source}")]
    Genesis {
        /// The genesis file.
        path: PathBuf,
        /// What is wrong with the file.
        source: GenesisError,
    },
    /// The log and the genesis file belong to different clusters.
    #[error(
        "{path} is for cluster {wanted}, but the log in the same directory belongs to cluster \
         {found}; {}",
        self.hint()
    )]
    OtherCluster {
        /// The genesis file.
        path: PathBuf,
        /// The file's cluster.
        wanted: String,
        /// The log's cluster.
        found: String,
    },
    /// The recovery file cannot be read.
    #[error("{path}: {source}")]
    RecoveryFile {
        /// The recovery file.
        path: PathBuf,
        /// What is wrong with the file.
        source: RecoveryFileError,
    },
    /// The recovery file, which forces a recovery from quorum loss, cannot be applied to this log.
    #[error("{path} was not applied, and the log is unchanged: {source}; {}", self.hint())]
    UnsafeRecovery {
        /// The recovery file.
        path: PathBuf,
        /// Why the recovery cannot be applied.
        source: UnsafeRecoveryError,
    },
    /// The new cluster should start with the data of a backup, but the backup cannot be restored.
    #[error("cannot restore the backup specified in the genesis file: {0}")]
    Backup(SnapshotError),
    /// The disk did not sync the initial or recovery records in time.
    #[error(
        "timed out after {0:?} waiting for the log to sync to disk; {hint}",
        hint = self.hint()
    )]
    Slow(Duration),
    /// The log contradicts itself.
    #[error("cannot initialize the log: {0}")]
    Replay(#[from] paxos_ssh_core::paxos::record::ReplayError),
}

impl Advise for FoundingError {
    fn hint(&self) -> String {
        match self {
            Self::Io { .. } => "check its permissions and its disk".into(),
            Self::OtherCluster { .. } => {
                "remove the file if the log is correct, or give this node its own directory".into()
            }
            Self::UnsafeRecovery { .. } => {
                "remove the file if it is here by mistake; otherwise rerun `paxos-ctl recover`"
                    .into()
            }
            Self::Slow(_) => "check the disk".into(),
            Self::Genesis { source, .. } => source.hint(),
            Self::RecoveryFile { source, .. } => source.hint(),
            Self::Backup(error) => error.hint(),
            Self::Replay(_) => "restore the genesis file that deploy installed on this node".into(),
        }
    }
}

impl FoundingError {
    /// Returns the code with which the process exits. After [`Code::BadSettings`] or
    /// `Code::Corrupt`, the node stays down until an operator fixes the problem. After any other
    /// code, the node is restarted automatically.
    pub(crate) fn failure_code(&self) -> Code {
        match self {
            FoundingError::Io { source, .. }
            | FoundingError::Backup(SnapshotError::Io { source, .. })
                if may_pass(source) =>
            {
                Code::Internal
            }
            FoundingError::Backup(SnapshotError::Corrupt { .. }) => Code::Corrupt,
            FoundingError::Slow(_) => Code::Internal,
            _ => Code::BadSettings,
        }
    }
}

/// Initializes the log from the genesis file in `data_dir`, and restores the backup that the file
/// refers to, if any. Both files are then deleted. Does nothing if there is no genesis file.
///
/// # Errors
/// Fails if the file or the backup is unusable, or belongs to a different cluster than the log.
pub fn found(
    (data_dir, me): (&Path, NodeId),
    log: &mut DiskLog,
    recovered: &mut Recovered<Bytes>,
    durable: &Receiver<LogEvent>,
    disk: &Arc<dyn Storage>,
) -> Result<(), FoundingError> {
    let path = data_dir.join(GENESIS_FILE);
    let Some(text) = read_optional(&path)? else { return Ok(()) };
    let (file, revision) = decode_genesis(&text)
        .map_err(|source| FoundingError::Genesis { path: path.clone(), source })?;
    if let Some(genesis) = &recovered.genesis
        && genesis.cluster != file.genesis.cluster
    {
        return Err(FoundingError::OtherCluster {
            path,
            wanted: file.genesis.cluster.to_string(),
            found: genesis.cluster.to_string(),
        });
    }
    // A restore appends two records: `Genesis`, and `Installed` for the backup's snapshot. An
    // earlier attempt may have crashed between the two, so check separately whether each is still
    // needed.
    let snapshot = first_snapshot(data_dir, me, &file, revision, recovered.chosen, disk)?;
    let genesis = recovered
        .genesis
        .is_none()
        .then_some(Record::Genesis { genesis: file.genesis, generation: file.generation });
    let records: Vec<_> = genesis.into_iter().chain(snapshot.map(Record::Installed)).collect();
    if !records.is_empty() {
        append(records, log, recovered, durable)?;
        info!("initialized the log from the genesis file");
    }
    consumed(&data_dir.join(BACKUP_FILE))?;
    consumed(&path)
}

/// Reads a text file, or returns `None` if it does not exist.
pub(super) fn read_optional(path: &Path) -> Result<Option<String>, FoundingError> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(FoundingError::Io { action: "read", path: path.to_owned(), source }),
    }
}

/// Appends records, and waits until they are durable.
pub(crate) fn append(
    records: Vec<Record<Bytes>>,
    log: &mut DiskLog,
    recovered: &mut Recovered<Bytes>,
    durable: &Receiver<LogEvent>,
) -> Result<(), FoundingError> {
    for record in &records {
        recovered.replay(record.clone())?;
    }
    let end = recovered.end;
    log.append(records);
    log.sync();
    let is_durable = |event| match event {
        LogEvent::Durable { position, .. } => position >= end,
        LogEvent::Full | LogEvent::Room | LogEvent::ReadBack(_) => false,
    };
    let mut events = std::iter::from_fn(|| durable.recv_timeout(FIRST_SYNC_MAX).ok());
    if events.any(is_durable) { Ok(()) } else { Err(FoundingError::Slow(FIRST_SYNC_MAX)) }
}

/// Removes a consumed file. A missing file is not an error.
pub(super) fn consumed(path: &Path) -> Result<(), FoundingError> {
    match std::fs::remove_file(path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(FoundingError::Io { action: "remove", path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_need_an_operator_stop_a_node_permanently() {
        let failed = |source: io::Error| {
            FoundingError::Io { action: "read", path: PathBuf::from(GENESIS_FILE), source }
                .failure_code()
        };
        for kind in [
            io::ErrorKind::StorageFull,
            io::ErrorKind::TimedOut,
            io::ErrorKind::Interrupted,
            io::ErrorKind::StaleNetworkFileHandle,
            io::ErrorKind::PermissionDenied,
        ] {
            assert_eq!(failed(kind.into()), Code::Internal, "{kind}");
        }
        let broken_disk = rustix::io::Errno::IO;
        assert_eq!(failed(broken_disk.into()), Code::Internal);
        assert_eq!(FoundingError::Slow(FIRST_SYNC_MAX).failure_code(), Code::Internal);
        assert_eq!(failed(io::ErrorKind::IsADirectory.into()), Code::BadSettings);
        let path = PathBuf::from(GENESIS_FILE);
        let source = decode_genesis("no genesis").unwrap_err();
        assert_eq!(FoundingError::Genesis { path, source }.failure_code(), Code::BadSettings);
    }
}
