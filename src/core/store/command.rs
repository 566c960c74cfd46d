//! Size limits for commands, session IDs, and the conditions of conditional writes.

use bytes::Bytes;
use std::fmt;

/// The maximum key length in bytes. Keys are compared in every lookup and repeated in listings, so
/// they are limited to 4 KiB, like a file system path.
pub const KEY_BYTES_MAX: usize = 4 * 1024;

/// The maximum value size in bytes before cluster version 4. A value is sent as one frame and
/// written as one log record, which blocks the connection or the disk for about 1 ms per MiB.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;

/// The maximum value size at cluster version 4 and later. It matches etcd's limit, because
/// Kubernetes stores objects larger than 1 MiB.
pub const LARGE_VALUE_BYTES_MAX: usize = 1536 * 1024;

/// The maximum length in bytes of a principal's name (the name of an authenticated user or node).
pub const PRINCIPAL_BYTES_MAX: usize = 256;

/// The maximum length of a request ID in bytes, enough for a UUID or a short sentence. The ID is
/// stored with the request's outcome.
pub const REQUEST_ID_BYTES_MAX: usize = 128;

/// The maximum length of a scoped request ID: a user name, a separator and the user's request ID.
/// The node that receives a request adds the user name, so that the IDs of different users cannot
/// collide.
pub const SCOPED_ID_BYTES_MAX: usize = PRINCIPAL_BYTES_MAX + 1 + REQUEST_ID_BYTES_MAX;

/// The maximum number of requests in a session whose outcomes the sender has not acknowledged yet.
/// The store keeps each outcome until it is acknowledged. At this limit, the outcomes use about 1
/// MB of memory.
///
/// The limit must be high, because a node uses one session for all its plain `ssh` clients, and
/// their requests accumulate during a leader change. It covers a quarter of a second at 33,000
/// requests per second, which is longer than a leader change takes.
pub const SESSION_WINDOW: usize = 8192;

/// The ID of a session, which is the log slot in which the session was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(pub u64);

impl SessionId {
    /// The session ID in a command that opens a session, and so does not belong to one yet. It
    /// cannot collide with a real ID, because no session is ever opened in slot 0.
    pub const NONE: SessionId = SessionId(0);
}

/// A condition that the key must meet for a write to take effect.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Condition {
    /// The write is unconditional.
    Always,
    /// The key does not exist.
    Absent,
    /// The key holds exactly these bytes.
    Value(Bytes),
    /// The key was last changed at this revision.
    Revision(u64),
}

impl Condition {
    /// Returns the condition that the key was last changed at `revision`. As in responses, revision
    /// 0 means that the key does not exist.
    pub fn unchanged_since(revision: u64) -> Condition {
        if revision == 0 { Condition::Absent } else { Condition::Revision(revision) }
    }
}

/// A length violation that prevents a command from being proposed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LimitError {
    /// A field of the command is too long.
    TooLong {
        /// The name of the field.
        what: &'static str,
        /// The field's length in bytes.
        bytes: usize,
        /// The maximum length in bytes.
        bytes_max: usize,
    },
    /// The key is empty.
    EmptyKey,
}

impl fmt::Display for LimitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LimitError::TooLong { what, bytes, bytes_max } => {
                write!(f, "the {what} has {bytes} bytes; use at most {bytes_max}")
            }
            LimitError::EmptyKey => write!(f, "the key is empty; use at least one byte"),
        }
    }
}

impl std::error::Error for LimitError {}
