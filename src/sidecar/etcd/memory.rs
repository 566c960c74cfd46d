//! Bounds on the memory of calls, in bytes.
//!
//! Each stream, each connection, each user and the sidecar have an account, and bytes count in all
//! of them for as long as they are held. A request that finds an account full is refused. An answer
//! counts until its client has taken it, and no more answers are made for a full account. A user or
//! a connection that holds little goes on while the sidecar's account is full.

pub(super) use crate::tenants::memory::{Account, Charge, PIECE_BYTES};

/// When an account is full. One connection can fill only a part of the sidecar's.
pub(super) struct Limits {
    pub(super) sidecar: usize,
    pub(super) connection: usize,
}

pub(super) const REQUESTS: Limits = Limits { sidecar: 256 << 20, connection: 96 << 20 };
pub(super) const ANSWERS: Limits = Limits { sidecar: 128 << 20, connection: 32 << 20 };

/// What each user may hold although the sidecar's account is full: a few of the largest requests.
pub(super) const USER_RESERVE_BYTES: usize = 4 << 20;

/// The same for each connection of a listener with this limit: less where there are thousands.
pub(super) fn reserve_bytes(connections_max: usize) -> usize {
    (ANSWERS.sidecar / connections_max).clamp(64 << 10, 512 << 10)
}

/// What the renewals and releases of a connection may hold whatever its other calls do, in
/// multiples of that.
pub(super) const HOLDER_RESERVES: usize = 2;

/// Of the answers of one stream: a few pages of events.
pub(super) const STREAM_BYTES: usize = 1 << 20;

/// What a call and a watch count beside their bytes: their tasks and tables.
pub(super) const CALL_BYTES: usize = 8 << 10;
pub(super) const WATCH_BYTES: usize = 2 << 10;

/// Calls at a guarded port that have no login. They take nothing from those that have one.
pub(super) const STRANGERS: Limits = Limits { connection: 16 << 20, sidecar: 32 << 20 };

/// What each connection may hold of those, whatever others do: a few calls.
pub(super) const STRANGER_BYTES: usize = 64 << 10;
