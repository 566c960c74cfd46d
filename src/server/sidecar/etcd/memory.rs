//! Memory limits for the etcd API, in bytes.
//!
//! An *account* is a byte counter with a limit. There are accounts at four levels: stream,
//! connection, user, and the whole sidecar. Until a buffer is freed, its size counts against one
//! account at each level.
//!
//! Requests and responses have separate accounts. If an account for requests is full, new requests
//! are rejected. If an account for responses is full, no more responses are produced until clients
//! have read earlier ones. Each user and each connection also has a small reserve, which it can use
//! even when the sidecar's account is full.

pub(super) use crate::tenants::memory::{Account, CHUNK_OVERHEAD_BYTES, Charge};

/// The limits for the whole sidecar and for one connection. The connection limit is lower, so that
/// one connection cannot use all the memory.
pub(super) struct Limits {
    pub(super) sidecar: usize,
    pub(super) connection: usize,
}

/// The memory for calls in progress. Further calls fail with `too many requests`.
pub(super) const REQUESTS: Limits = Limits { sidecar: 256 << 20, connection: 96 << 20 };

/// The memory for responses that clients have not read. No more are produced while it is full.
pub(super) const RESPONSES: Limits = Limits { sidecar: 128 << 20, connection: 32 << 20 };

/// The memory that each user may use even when the sidecar's account is full. It is enough for a
/// few requests of the maximum size.
pub(super) const USER_RESERVE_BYTES: usize = 4 << 20;

/// Returns the memory that each connection may use even when the sidecar's account is full. The
/// reserve is smaller if the listener allows thousands of connections.
pub(super) fn reserve_bytes(connections_max: usize) -> usize {
    (RESPONSES.sidecar / connections_max).clamp(64 << 10, 512 << 10)
}

/// Each connection has a separate reserve for requests that renew a lease or release a lock. Its
/// size is this number times the result of `reserve_bytes`.
pub(super) const LEASE_RESERVES: usize = 2;

/// The limit for the unread responses of one stream. It is enough for a few pages of watch events.
pub(super) const STREAM_BYTES: usize = 1 << 20;

/// The fixed overhead charged for each call and each watch, which covers their tasks and table
/// entries.
pub(super) const CALL_BYTES: usize = 8 << 10;
pub(super) const WATCH_BYTES: usize = 2 << 10;

/// The limits for unauthenticated calls on a port that requires authentication. They have a
/// separate account, so they cannot use up the memory of authenticated calls.
pub(super) const ANONYMOUS: Limits = Limits { connection: 16 << 20, sidecar: 32 << 20 };

/// The memory guaranteed to each connection for unauthenticated calls. It is enough for a few
/// calls.
pub(super) const ANONYMOUS_BYTES: usize = 64 << 10;
