//! The cluster version at which each feature is enabled.
//!
//! The cluster version is part of the replicated state. These numbers never change, and a new
//! feature gets a new version. See `docs/internals/formats.md`.

/// Request IDs are retained for a minimum time. Earlier versions keep only a fixed number of the
/// newest IDs.
pub const TIMED_IDS_VERSION: u16 = 2;

/// Snapshots, log truncation and membership changes are enabled.
pub const SNAPSHOTS_VERSION: u16 = 3;

/// The store keeps earlier trust bundles as well as the latest one.
pub const BUNDLES_VERSION: u16 = 3;

/// The store has history, transactions and leases.
pub const HISTORY_VERSION: u16 = 4;

/// Log entries record the ballot that first proposed them. In addition, the leader advances the
/// cluster's clock, which is replicated through the log, even when there are no writes.
pub const COORDINATION_VERSION: u16 = 4;

/// A forced recovery from quorum loss can skip revision numbers. Such a recovery may lose writes,
/// and skipping prevents new writes from reusing their revisions.
pub(crate) const REVISION_JUMP_VERSION: u16 = 4;

/// The state machine enforces transaction cost limits, lease permissions and the history's size
/// limit.
pub const BUDGET_VERSION: u16 = 5;

/// The steps of an import are recorded in the log.
pub const IMPORT_STEPS_VERSION: u16 = 5;

/// Every node can read sparse segments, the log file layout that is used for large values.
pub const SPARSE_SEGMENTS_VERSION: u16 = 5;

/// Nodes measure the links between them, and report the results to the leader.
pub const SITES_VERSION: u16 = 6;

/// A lease granted through a sidecar records which of the sidecar's users requested it.
pub const TENANTS_VERSION: u16 = 6;

/// The record of a completed import includes the addresses of the source store.
pub const IMPORT_SOURCES_VERSION: u16 = 6;

/// A single command can grant a lease and use it to join a lock's queue.
pub(crate) const CONTEND_VERSION: u16 = 6;

/// Every node can read a trust bundle that revokes certificates by name.
pub const REVOKED_NAMES_VERSION: u16 = 7;

/// The store refuses a delayed write if it may have dropped that write's request ID.
pub const LATE_WRITES_VERSION: u16 = 8;

/// The highest cluster version that this release supports.
pub(crate) const NEWEST: u16 = 8;
