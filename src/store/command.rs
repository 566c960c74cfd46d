//! The limits of commands, the names of sessions, and the conditions of writes.

use bytes::Bytes;
use std::fmt;

#[doc(hidden)]
pub use crate::released::store_command::*;

/// The longest key, in bytes. Keys are compared along every path of the tree and repeated in
/// listings; a path of 4 KiB is as long as a file system allows.
pub const KEY_BYTES_MAX: usize = 4 * 1024;

/// The longest value below cluster version 4, in bytes. One value travels in one frame and one log
/// record, and what shares the connection or the disk waits for it meanwhile: 1 MiB takes about a
/// millisecond.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;

/// The longest value from cluster version 4 on, as in etcd: Kubernetes stores objects above 1 MiB.
pub(crate) const LARGE_VALUE_BYTES_MAX: usize = 1536 * 1024;

/// The longest name of a principal, in bytes: a user name and a host name, with room.
pub const PRINCIPAL_BYTES_MAX: usize = 256;

/// The longest request id, in bytes: a UUID or a short sentence. It is kept with the outcome.
pub const REQUEST_ID_BYTES_MAX: usize = 128;

/// The longest request id as a command carries it, in bytes: a person's name, a separator and their
/// id. The node that accepts the request adds the name, so that two people may use one id.
pub const SCOPED_ID_BYTES_MAX: usize = PRINCIPAL_BYTES_MAX + 1 + REQUEST_ID_BYTES_MAX;

/// How far a session's sequence numbers may run ahead of what it acknowledged, hence how many
/// outcomes are kept for it. One node's session carries all plain ssh requests of that node: 8,192
/// is a quarter of a second at 33,000 a second, longer than a change of leader, and about 1 MB.
pub const SESSION_WINDOW: usize = 8192;

/// A client's session, named after the slot in which it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(pub u64);

impl SessionId {
    /// "No session": what a command that opens one carries. Slot 0 is the genesis and opens none.
    pub const NONE: SessionId = SessionId(0);
}

/// What must hold of the key for a change to happen.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Condition {
    /// Nothing.
    Always,
    /// The key does not exist.
    Absent,
    /// The key holds exactly these bytes.
    Value(Bytes),
    /// The key was last changed at this revision.
    Revision(u64),
}

impl Condition {
    /// A key that does not exist was last changed at revision 0, as lists and answers number them.
    pub(crate) fn unchanged_since(revision: u64) -> Condition {
        if revision == 0 { Condition::Absent } else { Condition::Revision(revision) }
    }
}

/// Why a command may not enter the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LimitError {
    /// A part of it is too long.
    TooLong {
        /// Which part.
        what: &'static str,
        /// How many bytes it has.
        bytes: usize,
        /// How many it may have.
        bytes_max: usize,
    },
    /// A key without a byte.
    EmptyKey,
}

impl fmt::Display for LimitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LimitError::TooLong { what, bytes, bytes_max } => {
                write!(f, "the {what} has {bytes} bytes; use at most {bytes_max}")
            }
            LimitError::EmptyKey => write!(f, "the key is empty; give at least one byte"),
        }
    }
}

impl std::error::Error for LimitError {}
