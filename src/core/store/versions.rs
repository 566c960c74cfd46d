//! Cluster versions, and the rules by which the store applies entries at each of them.
//!
//! The cluster version is part of the replicated state. Every log begins at version 1, and the
//! nodes raise it to [`SERVING_VERSION`] before they accept writes (see `node::raise`).
//! Higher versions are the operator's decision. See `docs/internals/formats.md`.
//!
//! A node rebuilds its store by replaying the log, and must arrive at the same rows and digest as
//! the release that wrote the entries. The rules of the lower versions are therefore part of the
//! stored format, and must never change. This is the complete list:
//!
//! | below | rule | where |
//! |---|---|---|
//! | 2 | request IDs are dropped by count, and their time of use is not stored | `sessions` |
//! | 3 | earlier trust bundles are kept in memory, and not in rows | `bundles`, `writer` |
//! | 3 | no snapshot is taken | `node::snapshots::{schedule, repair}` |
//! | 4 | there is no history, and request IDs cannot refer to sessions | `machine`, `sessions` |
//! | 4 | revision jumps are ignored | `upkeep` |
//! | 4 | an old leader's late entries are applied, not ignored | `order`, `node::state::applied` |
//! | 4 | snapshots are due sooner, and never on request | `node::snapshots::schedule` |
//! | 4 | a snapshot file has no history and no time | `disk::snapshots::file` |
//! | 5 | outcomes are stored with the earlier codes | `outcome::code` |
//! | 5 | the costs of transactions and the permissions for leases are not checked | `keys` |
//! | 5 | a lease has no holder, and outlives the key that it was made for | `leases` |
//! | 5 | limits on the history are ignored | `upkeep` |
//! | 6 | sessions are limited only in total, and not per client | `sessions` |
//! | 6 | the holder of a lease does not include the user of a sidecar | `leases` |
//! | 8 | the time of the newest dropped request ID is not stored | `sessions` |
//! | 8 | obsolete trust bundles are kept, up to `BUNDLES_MAX` | `bundles` |

/// Request IDs are retained for a minimum time. Earlier versions keep only a fixed number of the
/// newest IDs.
pub const TIMED_IDS_VERSION: u16 = 2;

/// Nodes take snapshots, and truncate their logs.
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

/// A lease granted through a sidecar records which of the sidecar's users requested it.
pub const TENANTS_VERSION: u16 = 6;

/// The lowest version at which a node accepts writes and queries. Every peer that a node connects
/// to supports this version, so the node may raise the cluster to it without asking.
pub const SERVING_VERSION: u16 = 8;

/// The store refuses a delayed write if it may have dropped that write's request ID.
pub const LATE_WRITES_VERSION: u16 = 8;

/// The store keeps only the last few trust bundles, and each bundle that replaced the root key. A
/// node that still trusts the old root key needs such a bundle to verify the later ones.
pub const FEW_BUNDLES_VERSION: u16 = 8;

/// Sidecars issue salted tokens for etcd's API, which those of release 0.7.0 would refuse. Nothing
/// changes in the log or the store.
pub const SALTED_TOKENS_VERSION: u16 = 9;

/// The highest cluster version that this release supports.
pub const NEWEST: u16 = 9;
