//! The table of cluster versions: the first one at which each feature is on.
//!
//! The cluster version is part of the replicated state. A number here never changes, and a new
//! feature takes a new one; see `docs/internals/formats.md`.

/// Request ids are kept by time.
pub const TIMED_IDS_VERSION: u16 = 2;

/// Nodes take snapshots, logs are truncated, and members change.
pub const SNAPSHOTS_VERSION: u16 = 3;

/// The store's rows hold all trust bundles.
pub const BUNDLES_VERSION: u16 = 3;

/// The store has history, transactions and leases.
pub(crate) const HISTORY_VERSION: u16 = 4;

/// Entries name the ballot that first proposed them, and the leader keeps replicated time running.
pub(crate) const COORDINATION_VERSION: u16 = 4;

/// Revisions can jump.
pub(crate) const REVISION_JUMP_VERSION: u16 = 4;

/// The store itself enforces the budgets, judges the right to a lease and bounds its history.
pub(crate) const BUDGET_VERSION: u16 = 5;

/// The log holds the steps of an import.
pub(crate) const IMPORT_STEPS_VERSION: u16 = 5;

/// Every node can read sparse segments of the log.
pub(crate) const SPARSE_SEGMENTS_VERSION: u16 = 5;

/// Nodes measure the lines between them, and tell the leader.
pub(crate) const SITES_VERSION: u16 = 6;

/// A lease records the user of a sidecar that was granted it.
pub(crate) const TENANTS_VERSION: u16 = 6;

/// The record of an import says where its source was serving.
pub(crate) const IMPORT_SOURCES_VERSION: u16 = 6;

/// One command grants a lease and joins the queue of a lock under it.
pub(crate) const CONTEND_VERSION: u16 = 6;

/// The highest of them.
pub(crate) const NEWEST: u16 = 6;
