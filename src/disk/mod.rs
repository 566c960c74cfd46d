//! What survives a crash: the acceptor's log, and snapshots of the store.
//!
//! The log is asynchronous. [`Log::append`] hands records over and returns; a thread of the log
//! writes them in order, makes them durable, and says so with [`LogEvent::Durable`]. All that was
//! appended during one write shares the next, so the more there is to do, the fewer syncs each
//! record costs. The core keeps its pledges until their records are durable; nothing here knows
//! what a pledge is.
//!
//! What the log must never do: report as durable what a power cut could take, lose a record that it
//! reported as durable, or go on after a sync failed (the kernel may then have forgotten the dirty
//! pages, and a second sync would report success for data that is not there). It deletes old
//! records once snapshots hold what they say: see `retention` for the order in which that is safe.

pub mod engine;
pub mod files;
mod large_files;
pub mod log;
pub mod read_ahead;
mod scrub;
pub mod snapshots;

#[doc(hidden)]
pub use crate::released::disk::*;

use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::effects::LogRead;
use crate::paxos::message::{Entry, Payload};
use crate::paxos::record::{LogPosition, Record, ReplayError};
use crate::telemetry::watchdog::Watched;
use crate::wire::DecodeError;
use bytes::Bytes;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How long records may stay unwritten if no message waits for them. Losing them costs a restarted
/// node some questions to its peers.
pub const LAZY_SYNC: Duration = Duration::from_secs(1);

/// The longest time that the log's writer may take for one step. No disk in order takes this long
/// for a sync, and the writer looks around at least each [`LAZY_SYNC`] when there is nothing to do.
const WRITER_TURN_MAX: Duration = Duration::from_secs(2);

/// What the log's writer is called where loops are named.
pub const LOG_WRITER_LOOP: &str = "log-writer";

/// How the log's writer is watched.
pub fn watched() -> Watched {
    Watched {
        name: LOG_WRITER_LOOP.to_owned(),
        limit: WRITER_TURN_MAX,
        next: "check the disk of the data directory (dmesg, iostat); the node continues by itself \
               once the disk works",
    }
}

/// The longest time that the log's reader may take for one piece: a mebibyte, which a slow disk
/// reads in a tenth of a second.
const READER_TURN_MAX: Duration = Duration::from_secs(2);

/// How the log's reader is watched.
pub fn watched_reader() -> Watched {
    Watched {
        name: "log-reader".to_owned(),
        limit: READER_TURN_MAX,
        next: "look at the disk of the data directory (dmesg, iostat); peers that lag ask other \
               nodes meanwhile",
    }
}

/// The log as the node's driver sees it.
pub trait Log: Send {
    /// Hands records over and returns at once. They are written in order; durability is reported
    /// later. Nothing is refused here, for the core already counts on them: see [`Log::is_full`].
    fn append(&mut self, records: Vec<Record<Bytes>>);

    /// Makes everything appended so far durable soon, because a message waits for it. Other records
    /// (news of what is chosen) may wait for the next sync, or for [`LAZY_SYNC`], and cost no sync
    /// of their own.
    fn sync(&mut self);

    /// Whether so much waits to be written that the node should take no more proposals.
    fn is_full(&self) -> bool;

    /// Whether there is room for the next file of the log. What is left of the current one is for
    /// deletions: without room, the node should take no more data.
    fn has_room(&self) -> bool {
        true
    }

    /// Chosen entries of `first..=last`, without gaps: as many as fit in `bytes_max`, but at least
    /// one. Waits for the disk, unless the entries were not yet written, so it is for a node that
    /// starts: one that runs uses [`Log::read_for_peer`].
    ///
    /// # Errors
    /// When the log holds no chosen value of `first`, as for each slot below the truncation point,
    /// or its record cannot be read back as it was written.
    fn read(
        &mut self,
        first: Slot,
        last: Slot,
        bytes_max: usize,
    ) -> Result<Vec<Arc<Entry<Bytes>>>, LogError>;

    /// Has entries read for a peer that lags, and returns at once. They come back as
    /// [`LogEvent::ReadBack`], or not at all, as if the network had lost them: the peer asks again,
    /// or asks another node. A log that has nothing to read with does the latter.
    fn read_for_peer(&mut self, _read: LogRead) {}

    /// The cluster is at a version at which logs end. New segments begin with a checkpoint from now
    /// on, so that older ones can go without room for another.
    fn expect_truncation(&mut self) {}

    /// What the log found damaged and still needs.
    fn damage(&self) -> Option<LogDamage> {
        None
    }
}

/// A segment of the log cannot be read back. It is deleted once a snapshot holds its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogDamage {
    /// The highest slot that a peer asked for in vain; 0 if none did.
    pub(crate) unreadable: Slot,
    /// The slot that a snapshot must include for the segment to go; none until a later segment
    /// begins with a checkpoint.
    pub(crate) last: Option<Slot>,
}

/// Whose log it is. A directory that was begun for one owner is refused to any other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOwner {
    /// The cluster's name.
    pub cluster_name: String,
    /// The node.
    pub node: NodeId,
}

/// Chosen entries that were read for a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadBack {
    /// The peer that asked.
    pub to: NodeId,
    /// The slot of the first.
    pub first: Slot,
    /// One for each slot from there on.
    pub entries: Vec<Arc<Entry<Bytes>>>,
    /// The end of the chosen prefix when the peer asked.
    pub chosen: Slot,
    /// Another piece follows without being asked for.
    pub more: bool,
}

/// What the log tells its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogEvent {
    /// Every record before `position` will survive a crash.
    Durable {
        /// How many records are durable.
        position: LogPosition,
        /// How long the sync took, for the disk's health.
        took: Duration,
    },
    /// There is no room. The log keeps what it was given and tries again; nothing becomes durable
    /// meanwhile.
    Full,
    /// There is room again.
    Room,
    /// What [`Log::read_for_peer`] asked for, or a piece of it.
    ReadBack(ReadBack),
}

/// Why a log cannot be opened or read.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The operating system said no.
    #[error(
        "could not {action} {}: {source}; check the disk and the directory's owner",
        path.display()
    )]
    Io {
        /// What was tried, as a verb.
        action: &'static str,
        /// On what.
        path: PathBuf,
        /// What it said.
        source: io::Error,
    },
    /// Another process has the directory open.
    #[error(
        "the log in {} is in use by another process{}; stop that one first",
        path.display(), holder.as_ref().map(|pid| format!(" ({pid})")).unwrap_or_default()
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process id that it left behind.
        holder: Option<String>,
    },
    /// The directory holds the log of another node or cluster.
    #[error(
        "{} is the log of node {} of cluster {}, not of node {} of cluster {}; \
         give this node a directory of its own",
        path.display(), found.node.0, found.cluster_name, wanted.node.0, wanted.cluster_name
    )]
    Foreign {
        /// The file that says so.
        path: PathBuf,
        /// Whose it is.
        found: LogOwner,
        /// The node that was to use it.
        wanted: LogOwner,
    },
    /// Others could write to the log.
    #[error(
        "{} has mode {mode:03o}, so others may write to it; run: chmod 700 {}",
        path.display(), path.display()
    )]
    Exposed {
        /// The directory.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The cluster's name does not fit in a segment's header.
    #[error("the cluster's name has {bytes} bytes; use at most {bytes_max}")]
    NameTooLong {
        /// How many bytes it has.
        bytes: usize,
        /// How many it may have.
        bytes_max: usize,
    },
    /// Bytes that were durable are gone or changed.
    #[error(
        "{} is damaged at byte {offset}: {why}; never repair it, because votes may be missing: \
         move log/ out of the data directory, and have the node begin anew: paxos-ctl deploy \
         --replace NODE",
        path.display()
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Where in it.
        offset: u64,
        /// What is wrong.
        why: String,
    },
    /// The file's layout is that of another program version.
    #[error(
        "{} has layout version {found}, this program knows {known}; run the version that wrote it",
        path.display()
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
        /// The version known.
        known: u32,
    },
    /// An intact record that cannot be understood.
    #[error("{} holds at byte {offset} what this program cannot read: {error}", path.display())]
    Record {
        /// The file.
        path: PathBuf,
        /// Where in it.
        offset: u64,
        /// What is wrong.
        error: DecodeError,
    },
    /// Intact records that contradict each other.
    #[error("the log in {} contradicts itself: {error}; report this fault", path.display())]
    Contradiction {
        /// The directory.
        path: PathBuf,
        /// The contradiction.
        error: ReplayError,
    },
    /// No chosen value is known for this slot, or only a snapshot holds it.
    #[error("the log holds no chosen value of slot {slot}; a snapshot or a peer may have it")]
    Missing {
        /// The slot.
        slot: Slot,
    },
}

/// What an entry adds to the size of an answer; small change beside its command is not counted.
fn command_bytes(entry: &Entry<Bytes>) -> usize {
    match &entry.payload {
        Payload::Command(command) => command.len(),
        Payload::Noop | Payload::Configuration(_) | Payload::TruncationPoint(_) => 0,
    }
}
